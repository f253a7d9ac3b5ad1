//! Runs a short-lived node with an empty store, beside the etcd that the real node will replace.
//!
//! A system call filter shows its effect only at a forbidden call, and the calls of a node depend on
//! its libraries and its architecture. So the trial node does each kind of work once. It listens on
//! loopback, and knows no other member.

use std::error::Error;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use tokio::signal::unix::{SignalKind, signal};
use varve_client::http::{HttpClient, Method};
use varve_client::{Client, ClientConfig, PutRequest, WatchRequest};
use varve_types::{CompactionRequest, DeleteRangeRequest};

use super::node::RunningNode;
use super::open_files;
use super::takeover::etcd_dir;
use crate::config::{self, Config, Invocation};
use crate::tuning::{TRIAL_NODE_TIMEOUT, TRIAL_VALUE_BYTES};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// Starts a trial node with the storage settings of `real`, uses it, and starts it a second time.
/// Fails if a step does. Must be called on a multi-threaded tokio runtime.
pub(super) async fn run(real: &Config) -> Outcome {
    let dir = etcd_dir(real);
    dir.remove_trial()?;
    let outcome = run_in(real, &dir.trial()).await;
    dir.remove_trial()?;
    outcome
}

async fn run_in(real: &Config, dir: &Path) -> Outcome {
    varve_engine::disk::sigbus::install()?;
    open_files::raise();
    // The handler outlives this listener, so the signal must be one that stops no process.
    drop(signal(SignalKind::child())?);
    let config = settings(real, dir)?;
    let url = config.listen_client_urls[0].to_string();
    // The second start reads the log and the store.
    for _ in 0..2 {
        let node = RunningNode::start(&config).await?;
        let name = config.name.clone();
        let urls = config.advertise_client_urls.clone();
        let work = async {
            RunningNode::publish(node.handle().clone(), name, urls).await;
            node.service().ready().await;
            use_node(&url).await
        };
        let used = tokio::time::timeout(TRIAL_NODE_TIMEOUT, work).await;
        node.stop().await?;
        used.map_err(|_| format!("it does not serve at {url}"))??;
    }
    Ok(())
}

fn settings(real: &Config, dir: &Path) -> Outcome<Config> {
    let [client, peer] = free_urls()?;
    let flags = [
        format!("--data-dir={}", dir.display()),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
    ];
    let Invocation::Run(mut config) = config::load_as(real.called, &flags, std::iter::empty())?
    else {
        return Err("its flags start no node".into());
    };
    config.engine = real.engine;
    config.disk = real.disk;
    config.disk_auto = real.disk_auto;
    config.unsafe_no_fsync = real.unsafe_no_fsync;
    config.memory_mlock = real.memory_mlock;
    Ok(*config)
}

fn free_urls() -> Outcome<[String; 2]> {
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let client = bind()?;
    let peer = bind()?;
    Ok([client.local_addr()?, peer.local_addr()?].map(|address| format!("http://{address}")))
}

async fn use_node(url: &str) -> Outcome {
    // Members may have host names, and the resolver makes calls of its own. Its answer does not matter.
    drop(tokio::net::lookup_host(("localhost", 0)).await);
    let client = Client::connect(&[url], ClientConfig::default()).await?;
    let key = b"trial";
    let value = vec![1; TRIAL_VALUE_BYTES];
    let put = PutRequest {
        lease: client.lease_grant(60, 0).await?.body.id,
        ..PutRequest::new(key, &value)
    };
    let watch = WatchRequest {
        key,
        start_revision: client.put(&put).await?.header.revision,
        ..WatchRequest::default()
    };
    client.watch(&watch).next().await.transpose()?;
    client.get(key).await?;
    let mut snapshot = client.snapshot(url).await?;
    while snapshot.next().await?.is_some() {}

    let deletion = DeleteRangeRequest {
        key,
        ..DeleteRangeRequest::default()
    };
    let compaction = CompactionRequest {
        revision: client.delete_range(&deletion).await?.header.revision,
        physical: true,
    };
    client.compact(&compaction).await?;
    client.defragment(url).await?;
    let http = HttpClient::new(TRIAL_NODE_TIMEOUT);
    let metrics = format!("{url}/metrics");
    http.send(Method::GET, &metrics, "", String::new()).await?;
    Ok(())
}
