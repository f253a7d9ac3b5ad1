//! Limits that do not depend on the amount of data: the time to open a store, its private
//! memory, and the times of a count and of a page of a list. Also: how large the file gets
//! compared with its content.
//!
//! Memory and sizes are asserted. Times are printed and asserted with a wide margin, because
//! machines differ.
//!
//! For larger runs, use a release build. Set `VARVE_TEST_KEYS=10000000` for the test of the open
//! time, and `VARVE_TEST_SECONDS=600` for the test of the file size under overwrites.
//! `VARVE_TEST_OVERWRITE_SECONDS=3600` gives the overwrite rate that the size target assumes.

use std::env;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use varve_engine::conformance::Random;
use varve_engine::db::{Db, Options, WriteBatch};
use varve_types::{KeyRange, RangeRequest};

const MIB: u64 = 1 << 20;

const CHILD_PATH: &str = "VARVE_TEST_CHILD_PATH";
const KEYS: &str = "VARVE_TEST_KEYS";
const SECONDS: &str = "VARVE_TEST_SECONDS";
const OVERWRITE_SECONDS: &str = "VARVE_TEST_OVERWRITE_SECONDS";

fn variable(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Returns the memory of this process that is not backed by a file.
fn anonymous_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("its status");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = line.expect("RssAnon").trim().trim_end_matches(" kB");
    kib.parse::<u64>().expect("a number") << 10
}

/// Returns a key. The keys are not created in sorted order.
fn key(number: u64) -> [u8; 16] {
    let mut key = *b"/keys/..........";
    let mixed = (number as u32).wrapping_mul(0x9e37_79b1);
    for (place, digit) in key[6..].iter_mut().enumerate() {
        *digit = b'0' + (mixed / 10_u32.pow(9 - place as u32) % 10) as u8;
    }
    key
}

fn fill(path: &Path, keys: u64) {
    let db = Db::open(path, Options::default()).expect("a new store");
    let mut batch = WriteBatch::new();
    let mut last = None;
    for number in 0..keys {
        batch.put(key(number), [b'v'; 100]).expect("put");
        if batch.len() == 2000 || number + 1 == keys {
            last = Some(db.submit(&batch).expect("submitted"));
            batch.clear();
        }
    }
    last.expect("keys").wait().expect("written");
    let live = db.view().count(KeyRange::From(b""), 0).expect("count");
    assert_eq!(live as u64, keys, "keys are distinct");
    // One more key stays in the log, to be replayed.
    db.checkpoint().expect("checkpoint");
    db.put(b"/last", b"1").expect("put");
}

/// Runs in a process of its own, so that the memory is the store's.
fn open_and_measure(path: &Path) {
    let keys = variable(KEYS, 0);
    let before = anonymous_bytes();
    let started = Instant::now();
    let db = Db::open(path, Options::default()).expect("opens");
    let found = db.get(b"/last").expect("get");
    println!("@open_us {}", started.elapsed().as_micros());
    assert_eq!(found.expect("what was put last").value, b"1");
    println!("@memory {}", anonymous_bytes().saturating_sub(before));

    let first = b"/keys/0".to_vec();
    let middle = b"/keys/21".to_vec();
    let last = b"/keys/42".to_vec();
    let view = db.view();
    let range = KeyRange::Between(b"/keys/", b"/keys0");
    // Takes the best of several runs, because other processes compete for the CPU.
    let mut best = Duration::MAX;
    for _ in 0..20 {
        let started = Instant::now();
        let count = view.count(range, 0).expect("count");
        best = best.min(started.elapsed());
        assert_eq!(count as u64, keys);
    }
    println!("@count_us {}", best.as_micros());

    // Pages of 500 keys, at the start, in the middle and at the end of the list.
    let page = |from: &[u8]| {
        let request = RangeRequest {
            key: from,
            range_end: b"/keys0",
            limit: 500,
            ..RangeRequest::default()
        };
        let mut best = Duration::MAX;
        for _ in 0..20 {
            let started = Instant::now();
            let answer = db.range(&request).expect("range");
            best = best.min(started.elapsed());
            assert!(answer.kvs.len() == 500 && answer.more && answer.count > 500);
        }
        best
    };
    let pages = [page(&first), page(&middle), page(&last)];
    println!("@pages_us {pages:?}");
    let least = pages.iter().min();
    let most = pages.iter().max();
    let least = least.expect("pages");
    let most = most.expect("pages");
    assert!(
        *most < *least * 10,
        "a page costs by where it is: {pages:?}"
    );

    // Scanning everything keeps nothing in memory.
    let scanned = db.iter(KeyRange::From(b""), 0).map(Result::unwrap).count();
    assert_eq!(scanned as u64, keys + 1);
    println!("@scan_memory {}", anonymous_bytes().saturating_sub(before));
}

fn report(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.split_once(name));
    let (_, figure) = line.unwrap_or_else(|| panic!("no {name} in {text}"));
    figure.trim().parse().expect("a number")
}

#[test]
#[ignore = "slow"]
fn the_memory_use_and_the_times_to_open_and_to_count_stay_bounded_as_the_number_of_keys_grows() {
    if let Some(path) = env::var_os(CHILD_PATH) {
        return open_and_measure(Path::new(&path));
    }
    let most = variable(KEYS, 400_000);
    for keys in [most / 10, most] {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = folder.path().join("store");
        fill(&path, keys);
        let output = Command::new(env::current_exe().expect("own path"))
            .args(["--exact", "--include-ignored", "--nocapture"])
            .arg(std::thread::current().name().expect("the test's name"))
            .env(CHILD_PATH, &path)
            .env(KEYS, keys.to_string())
            .output()
            .expect("starts");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{text}{errors}");
        let [open, memory, count, scan] = ["@open_us ", "@memory ", "@count_us ", "@scan_memory "]
            .map(|name| report(&text, name));
        let pages = text
            .lines()
            .find_map(|line| line.strip_prefix("@pages_us "));
        println!(
            "{keys} keys: open to first read {open} us, {memory} bytes of memory, \
             {scan} after a scan of all; count {count} us; pages {}",
            pages.unwrap_or_default()
        );
        assert!(memory < 32 * MIB, "{memory} bytes of memory");
        assert!(scan < 48 * MIB, "{scan} bytes of memory after a scan");
        // The targets are 200 ms to open and 1 ms to count. The limits here leave a wide margin.
        assert!(open < 10_000_000, "{open} us to open");
        assert!(count < 100_000, "{count} us to count");
    }
}

/// Returns the bytes that the file system has allocated for the store's file.
fn file_bytes(db: &Db) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let file = db.path().join("tree.btree");
    std::fs::metadata(file).expect("the store's file").blocks() * 512
}

/// All keys are overwritten again and again, old revisions are compacted, and nobody starts a
/// vacuum.
#[test]
#[ignore = "slow"]
fn the_file_size_stays_proportional_to_the_live_data_under_overwrites() {
    const VALUE_BYTES: usize = 200;
    const RETENTION: Duration = Duration::from_secs(2);
    let seconds = variable(SECONDS, 12);
    // The target for the file size applies to 64 MiB of values, which only a long run writes.
    let keys = if seconds > 60 { 327_680 } else { 81_920 };
    let live = keys * (16 + VALUE_BYTES as u64);
    let folder = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        checkpoint_log_bytes: 64 * MIB,
        ..Options::default()
    };
    let db = Db::open(folder.path().join("store"), options).expect("a new store");
    let mut random = Random::new(1);
    let mut batch = WriteBatch::new();
    let mut value = vec![0; VALUE_BYTES];
    let mut put = |batch: &mut WriteBatch, random: &mut Random, number: u64| {
        value.fill_with(|| random.number() as u8);
        batch.put(key(number), &value).expect("put");
    };
    for number in 0..keys {
        put(&mut batch, &mut random, number);
        if batch.len() == 1024 {
            db.write(&batch).expect("written");
            batch.clear();
        }
    }
    // The revision of each second is noted, and compacted after the retention time. The size target
    // assumes that all keys are overwritten once an hour. A short run would show nothing at that
    // pace, so the default is once in 16 seconds.
    let overwrite_seconds = variable(OVERWRITE_SECONDS, 16);
    let per_second = keys / overwrite_seconds;
    // The file may be larger at a high overwrite rate, because all values may be replaced between
    // two checkpoints, and again during one: see `Space::holds_many_freed_pages`.
    let promise = if overwrite_seconds < 60 { 3.0 } else { 1.3 };
    let started = Instant::now();
    let mut revisions = std::collections::VecDeque::new();
    let mut worst = 0.0_f64;
    let mut largest = 0;
    let mut samples = 0;
    for second in 1..=seconds {
        let mut left = per_second;
        while left > 0 {
            batch.clear();
            let puts = left.min(64);
            left -= puts;
            for _ in 0..puts {
                let number = random.number() % keys;
                put(&mut batch, &mut random, number);
            }
            db.write(&batch).expect("written");
        }
        revisions.push_back((Instant::now(), db.revision()));
        while let Some((at, revision)) = revisions.front()
            && at.elapsed() > RETENTION
        {
            let _ = db.compact(*revision);
            revisions.pop_front();
        }
        // A short run goes twice as fast.
        let due = Duration::from_millis(if seconds > 60 { 1000 } else { 500 } * second);
        std::thread::sleep(due.saturating_sub(started.elapsed()));
        // The size is sampled only after a warm-up, when the effects of filling the store are gone.
        let is_settled = second > if seconds > 60 { 120 } else { 8 };
        if is_settled {
            let retained = (revisions.len() as u64 + 1) * per_second * (16 + VALUE_BYTES as u64);
            let held = (live + retained) as f64;
            worst = worst.max(file_bytes(&db) as f64 / held);
            largest = largest.max(file_bytes(&db));
            samples += 1;
            assert!(
                (file_bytes(&db) as f64) < promise * held + 64.0 * MIB as f64,
                "second {second}: {} MiB of file for {} live and {} retained",
                file_bytes(&db) / MIB,
                live / MIB,
                retained / MIB
            );
        }
    }
    println!(
        "{seconds} s, {} MiB live, {samples} samples\n\n\
         | overwritten in | largest file, MiB | times its live and retained data |\n\
         | -------------- | ----------------: | -------------------------------: |\n\
         | {overwrite_seconds} s | {} | {worst:.2} |\n",
        live / MIB,
        largest / MIB
    );
    assert!(samples > 0);
    // An idle store shrinks by itself, except for the free space in leaves that were filled in
    // random order. Each entry there also has a checksum, and the fields of its record.
    db.compact(db.revision()).expect("compacted");
    let deadline = Instant::now() + Duration::from_secs(60);
    while file_bytes(&db) as f64 > 1.8 * live as f64 {
        let now = file_bytes(&db);
        assert!(
            Instant::now() < deadline,
            "{now} bytes for {live} live ones: {:?}",
            db.stats()
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    println!(
        "settled at {:.2} times after {:?}",
        file_bytes(&db) as f64 / live as f64,
        started.elapsed()
    );
    db.check().expect("the check passes");
}

/// A burst leaves pages that wait for a checkpoint. The few writes after it never fill the log,
/// but the store is never idle either. Nobody requests a checkpoint.
#[test]
#[ignore = "slow"]
fn the_file_shrinks_after_a_write_burst_even_if_slow_writes_continue() {
    const KEYS: u64 = 40_000;
    const VALUE: [u8; 200] = [b'v'; 200];
    let folder = tempfile::tempdir().expect("a temporary directory");
    let db = Db::open(folder.path().join("store"), Options::default()).expect("a new store");
    let put_all = |keys: std::ops::Range<u64>| {
        let mut batch = WriteBatch::new();
        for number in keys {
            batch.put(key(number), VALUE).expect("put");
        }
        db.write(&batch).expect("written");
    };
    let overwrite = || (0..KEYS / 100).for_each(|part| put_all(part * 100..(part + 1) * 100));
    for _ in 0..2 {
        overwrite();
        db.checkpoint().expect("checkpoint");
    }
    overwrite();
    db.compact(db.revision()).expect("compacted");
    let burst = file_bytes(&db);

    let mut random = Random::new(1);
    let deadline = Instant::now() + Duration::from_secs(60);
    while 4 * file_bytes(&db) > 3 * burst {
        let now = file_bytes(&db);
        let stats = db.stats();
        assert!(
            Instant::now() < deadline,
            "{now} bytes, {burst} after the burst: {stats:?}"
        );
        let first = random.number() % (KEYS - 20);
        put_all(first..first + 20);
        std::thread::sleep(Duration::from_millis(20));
    }
}
