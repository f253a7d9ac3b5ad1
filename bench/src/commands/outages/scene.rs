//! The state that the faults and the clients of one run share, and the calls that several of them make.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use tokio::time::sleep;
use varve_etcd_api::{CompactionRequest, PutResponse, RangeResponse, ResponseHeader};
use varve_harness::{Error, Result};

use super::journal::Journal;
use crate::drivers::balancer::{Balancer, Repeats};
use crate::drivers::etcd::{self, COMPACT, PUT, RANGE, framed};
use crate::tuning::{HEALTH_TIMEOUT, OUTAGE_CHORE_TIMEOUT, OUTAGE_POLL_INTERVAL};

pub(super) const MEMBERS: [usize; 3] = [0, 1, 2];

/// The key that `outages` writes many times a second, to detect write stalls and lost writes.
pub(super) const BUSY_KEY: &str = "busy";
/// The key that `outages` writes only after each fault, to check that idle watches still get events.
pub(super) const QUIET_KEY: &str = "quiet";

/// The answer to a call, or its error message.
pub(super) type Reply<T> = std::result::Result<T, String>;

pub(super) struct Scene<'a> {
    pub(super) journal: &'a Journal,
    pub(super) endpoints: Vec<String>,
    /// One client for each member, which connects only to that member.
    pub(super) members: Vec<Balancer>,
    /// A client that spreads its calls round-robin over all members.
    pub(super) anywhere: Balancer,
    /// Whether the run is between two faults: the last one has ended, and all members have recovered.
    pub(super) is_calm: Cell<bool>,
    /// The members that the current fault has stopped. They stay listed after the restart, so
    /// that health probes treat the downtime as planned.
    pub(super) stopped: RefCell<Vec<usize>>,
}

/// Returns a client that retries a call which a GOAWAY has marked as unprocessed, as gRPC clients
/// do.
pub(super) async fn connect(endpoints: &[String]) -> Result<Balancer> {
    let mut client = Balancer::connect(endpoints).await?;
    client.repeats = Repeats::Refused;
    Ok(client)
}

impl<'a> Scene<'a> {
    pub(super) async fn connect(journal: &'a Journal, endpoints: Vec<String>) -> Result<Self> {
        let mut members = Vec::new();
        for endpoint in endpoints.chunks(1) {
            members.push(connect(endpoint).await?);
        }
        Ok(Self {
            journal,
            members,
            anywhere: connect(&endpoints).await?,
            endpoints,
            is_calm: Cell::new(true),
            stopped: RefCell::default(),
        })
    }

    pub(super) async fn await_calm(&self) {
        while !self.is_calm.get() {
            sleep(OUTAGE_POLL_INTERVAL).await;
        }
    }

    /// Compacts the history up to the newest revision.
    pub(super) async fn compact(&self) -> Reply<()> {
        let read = etcd::range_request(QUIET_KEY.as_bytes(), b"", 0, false);
        let read: RangeResponse = ask(&self.anywhere, OUTAGE_CHORE_TIMEOUT, RANGE, read).await?;
        let request = framed(&CompactionRequest {
            revision: revision_of(read.header),
            physical: false,
        });
        ask(&self.anywhere, OUTAGE_CHORE_TIMEOUT, COMPACT, request).await
    }
}

/// Makes a call with a deadline, and decodes its answer.
pub(super) async fn ask<T: Message + Default>(
    client: &Balancer,
    deadline: Duration,
    path: &str,
    request: Bytes,
) -> Reply<T> {
    let answer = client.call_within(deadline, path, request).await?;
    T::decode(answer).map_err(|error| format!("malformed answer: {error}"))
}

/// Puts a key, and returns the revision of the put.
pub(super) async fn put(
    client: &Balancer,
    deadline: Duration,
    key: &str,
    value: &[u8],
) -> Reply<i64> {
    let request = etcd::put_request(key.as_bytes(), value);
    let answer: PutResponse = ask(client, deadline, PUT, request).await?;
    Ok(revision_of(answer.header))
}

/// Repeats `attempt` until it succeeds. Fails with the last error after the time in which a cluster
/// should have recovered.
pub(super) async fn retry<T>(subject: &str, attempt: impl AsyncFn() -> Reply<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Ok(answer) => return Ok(answer),
            Err(error) if started.elapsed() > HEALTH_TIMEOUT => {
                return Err(Error::failed(
                    subject,
                    format!("fails for {HEALTH_TIMEOUT:?}: {error}"),
                ));
            }
            Err(_) => sleep(OUTAGE_POLL_INTERVAL).await,
        }
    }
}

pub(super) fn revision_of(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
