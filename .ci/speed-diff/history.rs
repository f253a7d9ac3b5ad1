//! Times the readers of old revisions on one node: watches that resume, and a list in pages.

use std::path::Path;
use std::time::{Duration, Instant};

use varve_client::{Client, ClientConfig};
use varve_harness::cluster::LocalCluster;
use varve_harness::speed_verdict::Better;
use varve_protocol::WatchRequest;
use varve_types::{KeyRange, PutRequest, RangeRequest, RequestOp, TxnRequest};

use crate::Result;
use crate::verdict::Figure;

const KEYS: usize = 20_000;
/// Each watch has one of the keys.
const WATCHES: usize = 2_000;
const PAGE_KEYS: i64 = 500;
const PUTS_AT_ONCE: usize = 100;
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs both loads on the node in the folder `build`.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn measure(build: &Path) -> Result<Vec<Figure>> {
    let (_node, client) = start(&build.join("varve")).await?;
    let keys = Vec::from_iter((0..KEYS).map(|number| format!("key/{number:06}")));
    let old = put_all(&client, &keys).await?;
    put_all(&client, &keys).await?;
    Ok(vec![
        timed("resumed watches, ms", resume(&client, &keys, old)).await?,
        timed("old pages, ms", list_in_pages(&client, old)).await?,
    ])
}

async fn start(program: &Path) -> Result<(LocalCluster, Client)> {
    let mut node = LocalCluster::of_one(program, &[])?;
    let endpoint = node.members[0].addresses.endpoint();
    let client = Client::new(&[endpoint], ClientConfig::default())?;
    let answers = async |_: &_| {
        client
            .get(b"none")
            .await
            .map(drop)
            .map_err(|it| it.to_string())
    };
    node.wait_healthy(START_TIMEOUT, answers).await?;
    Ok((node, client))
}

async fn timed(name: &str, load: impl Future<Output = Result<()>>) -> Result<Figure> {
    let started = Instant::now();
    load.await?;
    Ok(Figure {
        name: name.to_owned(),
        value: started.elapsed().as_secs_f64() * 1e3,
        better: Better::Lower,
    })
}

/// Puts all keys. Returns the revision after that.
async fn put_all(client: &Client, keys: &[String]) -> Result<i64> {
    let mut revision = 0;
    for group in keys.chunks(PUTS_AT_ONCE) {
        let puts = group
            .iter()
            .map(|key| PutRequest::new(key.as_bytes(), &[b'v'; 200]));
        let txn = TxnRequest {
            success: puts.map(RequestOp::Put).collect(),
            ..TxnRequest::default()
        };
        revision = client.txn(txn).await?.header.revision;
    }
    Ok(revision)
}

/// Opens watches that have each missed one event since the revision `old`, and waits for those events.
async fn resume(client: &Client, keys: &[String], old: i64) -> Result<()> {
    let mut watches = tokio::task::JoinSet::new();
    for key in keys.iter().step_by(KEYS / WATCHES) {
        let mut watch = client.watch(&WatchRequest {
            key: key.as_bytes(),
            start_revision: old + 1,
            ..WatchRequest::default()
        });
        watches.spawn(async move { watch.next().await });
    }
    for update in watches.join_all().await {
        if update.ok_or("a watch has ended")??.events.len() != 1 {
            return Err("a resumed watch has not got exactly its event".into());
        }
    }
    Ok(())
}

async fn list_in_pages(client: &Client, revision: i64) -> Result<()> {
    let mut key = b"key/".to_vec();
    let end = KeyRange::prefix_end(&key);
    for left in (1..=KEYS).rev().step_by(PAGE_KEYS as usize) {
        let request = RangeRequest {
            key: &key,
            range_end: &end,
            limit: PAGE_KEYS,
            revision,
            ..RangeRequest::default()
        };
        let page = client.range(&request).await?.body;
        let last = page.kvs.last().filter(|_| page.count == left as i64);
        key = [&last.ok_or("a page has the wrong count")?.key[..], b"\0"].concat();
    }
    Ok(())
}
