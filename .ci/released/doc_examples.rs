//! The examples in the API docs of 0.5.0, with their hidden lines.

fn bench_plot_1() {
    use varve_bench::plot::{Axis, Estimate, Plot};

    let x = Axis::log("keys");
    let y = Axis::linear("updates per second");
    let mut plot = Plot::curves("Updates", "One thread. Median and range of 5 rounds.", x, y);
    plot.add("btree", 1e6, Estimate::new(500.0, 480.0, 530.0));
    plot.add("btree", 1e7, Estimate::new(300.0, 290.0, 320.0));
    assert!(plot.svg().contains("btree"));
}

fn engine_db_entries_1() -> Result<(), impl std::fmt::Debug> {
    use varve_engine::backend::Direction;
    use varve_engine::db::*;
    let dir = tempfile::tempdir()?;
    let kv = Kv::open(&dir, Options::default())?;
    kv.load_sorted([("a", "1"), ("b", "22")])?;
    let mut cursor = kv.range(..)?;
    let mut bytes = 0;
    while let Some((_key, value)) = cursor.step(Direction::Forward)? {
        bytes += value.len();
    }
    assert_eq!(bytes, 3);
    Ok::<(), Box<dyn std::error::Error>>(())
}

fn engine_db_keys_1() -> Result<(), impl std::fmt::Debug> {
    use varve_engine::db::{Keys, Kv, Options};

    let dir = tempfile::tempdir()?;
    let kv = Kv::open(dir.path(), Options::default())?;
    for key in ["group/staff", "user/ada", "user/grace"] {
        kv.put(key.as_bytes(), b"")?;
    }
    assert_eq!(kv.range("group".."user/b")?.count(), 2);
    assert_eq!(kv.range(..="user/grace")?.count(), 3);
    kv.delete_range(Keys::prefix("user/"))?;
    assert_eq!(kv.range(..)?.count(), 1);
    Ok::<(), Box<dyn std::error::Error>>(())
}

fn engine_db_kv_1() -> Result<(), impl std::fmt::Debug> {
    use varve_engine::db::{DbError, Kv, Options};
    let dir = tempfile::tempdir()?;
    Kv::open(&dir, Options::default())?.put(b"key", b"value")?;

    let kv = Kv::open_read_only(&dir, Options::default())?;
    assert_eq!(kv.get(b"key")?.unwrap(), b"value");
    assert!(matches!(kv.delete(b"key"), Err(DbError::ReadOnly)));
    Ok::<(), Box<dyn std::error::Error>>(())
}

fn engine_db_kv_2() -> Result<(), impl std::fmt::Debug> {
    use varve_engine::db::*;
    let dir = tempfile::tempdir()?;
    let kv = Kv::open(&dir, Options::default())?;
    let transaction = kv.begin_write()?;
    let mut users = transaction.open_table("users")?;
    let mut by_year = transaction.open_table("by year")?;
    users.put(b"ada", b"1815")?;
    by_year.put(b"1815", b"ada")?;
    assert_eq!(users.get(b"ada")?.unwrap(), b"1815");
    transaction.commit()?;
    Ok::<(), Box<dyn std::error::Error>>(())
}

fn engine_db_kv_3() -> Result<(), impl std::fmt::Debug> {
    use varve_engine::db::*;
    let dir = tempfile::tempdir()?;
    let kv = Kv::open(&dir, Options::default())?;
    kv.put(b"name", b"Varve")?;
    assert_eq!(kv.get(b"name")?.unwrap(), b"Varve");
    Ok::<(), Box<dyn std::error::Error>>(())
}

fn engine_db_kv_4() -> Result<(), impl std::fmt::Debug> {
    use varve_engine::db::*;
    let dir = tempfile::tempdir()?;
    let kv = Kv::open(&dir, Options::default())?;
    let mut batch = WriteBatch::new();
    batch.delete(b"old")?;
    batch.put(b"new", b"value")?;
    kv.write(&batch)?;
    Ok::<(), Box<dyn std::error::Error>>(())
}

fn engine_db_kv_5() -> Result<(), impl std::fmt::Debug> {
    use varve_engine::db::*;
    let dir = tempfile::tempdir()?;
    let kv = Kv::open(&dir, Options::default())?;
    kv.put(b"key", b"old")?;
    let snapshot = kv.snapshot()?;
    kv.put(b"key", b"new")?;
    assert_eq!(*snapshot.get(b"key")?.unwrap(), *b"old");
    Ok::<(), Box<dyn std::error::Error>>(())
}

fn engine_db_kv_6() -> Result<(), impl std::fmt::Debug> {
    use varve_engine::db::*;
    let dir = tempfile::tempdir()?;
    let kv = Kv::open(&dir, Options::default())?;
    kv.load_sorted([("a", "1"), ("b", "2"), ("c", "3")])?;
    let (key, value) = kv.range("a".."c")?.next_back().unwrap()?;
    assert_eq!((&key[..], &value[..]), (&b"b"[..], &b"2"[..]));
    Ok::<(), Box<dyn std::error::Error>>(())
}

mod engine_db_1 {
    use varve_engine::db::{Db, Options, WriteBatch};
    use varve_engine::types::{KeyRange, RangeRequest};

    fn main() -> Result<(), Box<dyn std::error::Error>> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("store");
        let db = Db::open(&path, Options::default())?;

        // Durable when the call returns. Threads that write at the same time share a sync.
        let first = db.put(b"name", b"varve")?;
        db.put(b"name", b"Varve")?;

        // A batch needs one write and one sync, and becomes visible as a whole.
        let mut batch = WriteBatch::new();
        for number in 0..1000 {
            batch.put(format!("key/{number:04}").as_bytes(), b"value")?;
        }
        db.write(&batch)?;

        // Every revision can be read until it is compacted.
        assert_eq!(db.get(b"name")?.unwrap().value, b"Varve");
        assert_eq!(db.get_at(b"name", first)?.unwrap().value, b"varve");
        let range = db.range(&RangeRequest {
            key: b"key/",
            range_end: &KeyRange::prefix_end(b"key/"),
            limit: 10,
            ..RangeRequest::default()
        })?;
        assert_eq!((range.kvs.len(), range.count), (10, 1000));
        for entry in db.iter("key/0990".., 0).take(5) {
            assert!(entry?.key.starts_with(b"key/099"));
        }
        db.compact(db.revision())?;
        assert!(db.get_at(b"name", first).is_err());
        db.close()?;

        let db = Db::open(&path, Options::default())?;
        assert_eq!(db.get(b"name")?.unwrap().version, 2);
        Ok(())
    }
}

mod engine_db_2 {
    use varve_engine::db::{Kv, Options};

    fn main() -> Result<(), Box<dyn std::error::Error>> {
        let directory = tempfile::tempdir()?;
        let map = Kv::open(directory.path().join("map"), Options::default())?;
        let sorted = (0..1000_u32).map(|number| (number.to_be_bytes(), "value"));
        assert_eq!(map.load_sorted(sorted)?, 1000);
        assert_eq!(map.get(&7_u32.to_be_bytes())?.unwrap(), b"value");
        Ok(())
    }
}

fn engine_db_revisioned_1() -> Result<(), impl std::fmt::Debug> {
    use varve_engine::db::*;
    let dir = tempfile::tempdir()?;
    let db = Db::open(&dir, Options::default())?;
    let revision = db.put(b"name", b"Varve")?;
    assert_eq!(db.get(b"name")?.unwrap().mod_revision, revision);
    Ok::<(), Box<dyn std::error::Error>>(())
}

fn engine_db_revisioned_2() -> Result<(), impl std::fmt::Debug> {
    use varve_engine::db::*;
    let dir = tempfile::tempdir()?;
    let db = Db::open(&dir, Options::default())?;
    let first = db.put(b"key", b"old")?;
    db.put(b"key", b"new")?;
    assert_eq!(db.get_at(b"key", first)?.unwrap().value, b"old");
    Ok::<(), Box<dyn std::error::Error>>(())
}

fn engine_db_revisioned_3() -> Result<(), impl std::fmt::Debug> {
    use varve_engine::db::*;
    let dir = tempfile::tempdir()?;
    let db = Db::open(&dir, Options::default())?;
    db.put(b"user/ada", b"1815")?;
    for entry in db.iter(Keys::prefix("user/"), 0) {
        assert_eq!(entry?.value, b"1815");
    }
    Ok::<(), Box<dyn std::error::Error>>(())
}

fn engine_db_revisioned_4() -> Result<(), impl std::fmt::Debug> {
    use varve_engine::db::*;
    let dir = tempfile::tempdir()?;
    let db = Db::open(&dir, Options::default())?;
    let elsewhere = tempfile::tempdir()?;
    let to = elsewhere.path().join("backup");
    db.put(b"key", b"value")?;
    db.backup(&to)?;
    let copy = Db::open_read_only(&to, Options::default())?;
    assert_eq!(copy.revision(), db.revision());
    Ok::<(), Box<dyn std::error::Error>>(())
}

fn engine_db_transaction_1() -> Result<(), impl std::fmt::Debug> {
    use varve_engine::db::*;
    let dir = tempfile::tempdir()?;
    let kv = Kv::open(&dir, Options::default())?;
    let transaction = kv.begin_write()?;
    transaction.open_table("")?.put(b"visits", b"1")?;
    transaction.commit_unsynced()?;
    assert_eq!(kv.get(b"visits")?.unwrap(), b"1");
    kv.write(&WriteBatch::new())?; // Now it is durable.
    Ok::<(), Box<dyn std::error::Error>>(())
}

fn engine_db_transaction_2() -> Result<(), impl std::fmt::Debug> {
    use varve_engine::db::*;
    let dir = tempfile::tempdir()?;
    let kv = Kv::open(&dir, Options::default())?;
    kv.load_sorted([("a", "done"), ("b", "open"), ("c", "open")])?;
    let transaction = kv.begin_write()?;
    let mut jobs = transaction.open_table("")?;
    jobs.retain(|_, state| state == b"open")?;
    assert_eq!(jobs.pop_first()?.unwrap().0, b"b");
    assert_eq!(jobs.len()?, 1);
    Ok::<(), Box<dyn std::error::Error>>(())
}

mod engine_lib_1 {
    use varve_engine::db::{Kv, Options};

    fn main() -> Result<(), Box<dyn std::error::Error>> {
        let dir = tempfile::tempdir()?;
        let kv = Kv::open(dir.path().join("store"), Options::default())?;

        let transaction = kv.begin_write()?;
        let mut born = transaction.open_table("born")?;
        born.put(b"ada", b"1815")?;
        born.put(b"grace", b"1906")?;
        assert_eq!(born.get(b"ada")?.unwrap(), b"1815");
        transaction.commit()?; // durable from here on

        for entry in kv.snapshot()?.open_table("born")?.iter() {
            let (name, year) = entry?;
            println!("{}: {}", name.escape_ascii(), year.escape_ascii());
        }
        kv.backup(dir.path().join("backup"))?;
        Ok(kv.close()?)
    }
}

mod client_1 {
    use varve_client::*;
    async fn example(client: Client) -> Result<(), ClientError> {
        let endpoints = ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"];
        let client = Client::connect(&endpoints, ClientConfig::default()).await?;
        Ok(())
    }
}

mod client_2 {
    use varve_client::*;
    async fn example(client: Client) -> Result<(), ClientError> {
        let end = types::KeyRange::prefix_end(b"user/");
        let request = RangeRequest::new(b"user/", &end);
        let users = client.range(&request).await?.body.kvs;
        Ok(())
    }
}

mod client_3 {
    use varve_client::*;
    async fn example(client: Client) -> Result<(), ClientError> {
        if let Some(found) = client.get(b"greeting").await? {
            println!(
                "{} at revision {}",
                found.value.escape_ascii(),
                found.mod_revision
            );
        }
        Ok(())
    }
}

mod client_4 {
    use varve_client::*;
    async fn example(client: Client) -> Result<(), ClientError> {
        let request = PutRequest::new(b"greeting", b"hello");
        let revision = client.put(&request).await?.header.revision;
        Ok(())
    }
}

mod client_5 {
    use varve_client::*;
    async fn example(client: Client) -> Result<(), ClientError> {
        let request = DeleteRangeRequest::key(b"greeting");
        let existed = client.delete_range(&request).await?.body.deleted > 0;
        Ok(())
    }
}

mod client_6 {
    use varve_client::*;
    async fn example(client: Client) -> Result<(), ClientError> {
        use types::{Compare, CompareTarget, RequestOp};

        let request = TxnRequest {
            compare: vec![Compare::equal(b"owner", CompareTarget::Version(0))],
            success: vec![RequestOp::Put(PutRequest::new(b"owner", b"me"))],
            failure: Vec::new(),
        };
        let is_mine = client.txn(request).await?.body.succeeded;
        Ok(())
    }
}

mod client_7 {
    use varve_client::*;
    async fn example(client: Client) -> Result<(), ClientError> {
        let mut request = PutRequest::new(b"visitor", b"gone in a minute");
        request.lease = client.lease_grant(60, 0).await?.body.id;
        client.put(&request).await?;
        Ok(())
    }
}

mod client_8 {
    use varve_client::*;
    async fn example(client: Client) -> Result<(), ClientError> {
        let mut watch = client.watch(&WatchRequest::new(b"greeting", b""));
        while let Some(update) = watch.next().await {
            println!("{:?}", update?.events);
        }
        Ok(())
    }
}

mod client_coordination_lock_1 {
    use varve_client::*;
    async fn example(client: Client) -> Result<(), ClientError> {
        let session = Session::open(&client, std::time::Duration::from_secs(10)).await?;
        let lock = Lock::acquire(&session, "reports").await?;
        println!("fencing token {}", lock.token());
        lock.release().await?;
        Ok(())
    }
}
