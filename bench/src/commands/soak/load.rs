//! The clients of a soak test: Kubernetes' writes, events with leases, watches, bursts of locks,
//! and logins.
//!
//! A failed call is counted and not retried. Restarts cause some failures. So do real delays of
//! milliseconds, which last seconds on the members' accelerated clock.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use itertools::Itertools;
use tokio::time::{MissedTickBehavior, interval, sleep};
use varve_client::{Client, ClientConfig, ClientError, Credentials, Request, WatchRequest};
use varve_protocol::{LockRequest, LockResponse};
use varve_types::{
    ApiError, AuthChange, Compare, CompareTarget, PutRequest, RangeRequest, RequestOp, ResponseOp,
    TxnRequest,
};

use super::clock::{FastClock, HOUR};
use crate::random::Random;
use crate::tuning::{HEALTH_TIMEOUT, SOAK_POLL_INTERVAL};

pub(super) const ROOT: &str = "root";
pub(super) const PASSWORD: &str = "soak";

/// Number of writers. Each updates its own objects in turn.
const WRITERS: u32 = 200;
const OBJECTS_OF_A_WRITER: usize = 10;
/// The ratio of all objects to pods: one object in this many is a pod. The others are leases of Kubernetes
/// nodes.
const POD_EVERY: usize = 100;
const POD_BYTES: usize = 4000;
const NODE_LEASE_BYTES: usize = 200;

const EVENT_INTERVAL: Duration = Duration::from_secs(60);
const LOGIN_INTERVAL: Duration = Duration::from_secs(10 * 60);
const LOCKS_AT_A_TIME: usize = 300;

/// The number of values that a soak test writes once and never reads. One of them, [`canary`], gets the bit
/// flips that the background scrub must detect.
const COLD_VALUES: u64 = 101;

/// Returns bytes that do not compress.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut random = Random::new(seed);
    std::iter::repeat_with(|| random.next_u64() as u8)
        .take(length)
        .collect()
}

fn cold_value(number: u64) -> Vec<u8> {
    noise(u64::MAX - number, POD_BYTES)
}

/// Returns a stored value that no client reads.
pub(super) fn canary() -> Vec<u8> {
    cold_value(COLD_VALUES / 2)
}

pub(super) struct Load {
    client: Client,
    /// A client of each member, for a watch that stays there. A member keeps recent events in
    /// memory from its first watch on. If that came in the middle of a run, it would look like a leak.
    member_clients: Vec<Client>,
    clock: FastClock,
    pub(super) writes: Cell<u64>,
    pub(super) events: Cell<u64>,
    pub(super) locks: Cell<u64>,
    pub(super) logins: Cell<u64>,
    pub(super) failed_calls: Cell<u64>,
}

impl Load {
    /// Writes the values that no client reads, and enables authentication.
    pub(super) async fn prepare(
        endpoints: &[String],
        clock: FastClock,
    ) -> Result<Self, ClientError> {
        let config = ClientConfig {
            credentials: Some(Credentials::new(ROOT, PASSWORD)),
            ..ClientConfig::default()
        };
        let client_of = |endpoints| Client::new(endpoints, config.clone());
        let client = client_of(endpoints)?;
        let member_clients = endpoints.chunks(1).map(client_of).try_collect()?;
        for number in 0..COLD_VALUES {
            let key = format!("/cold/{number:03}");
            let value = cold_value(number);
            let put = PutRequest::new(key.as_bytes(), &value);
            insist(async || client.put(&put).await.map(drop)).await?;
        }
        let root = || ROOT.to_owned();
        for change in [
            AuthChange::AddUser {
                name: root(),
                password: PASSWORD.to_owned(),
            },
            AuthChange::GrantRole {
                user: root(),
                role: root(),
            },
            AuthChange::Enable { secret: Vec::new() },
        ] {
            insist(async || match client.change_auth(change.clone()).await {
                Err(error) if error.api() != Some(ApiError::UserExists) => Err(error),
                _ => Ok(()),
            })
            .await?;
        }
        Ok(Self {
            client,
            member_clients,
            clock,
            writes: Cell::default(),
            events: Cell::default(),
            locks: Cell::default(),
            logins: Cell::default(),
            failed_calls: Cell::default(),
        })
    }

    /// Runs all clients, with at most `rate` updates per second of the members' time.
    pub(super) async fn run(&self, rate: u32) -> ! {
        let period = self.clock.real(Duration::from_secs(WRITERS.into())) / rate;
        let writers = (0..WRITERS).map(|writer| self.update_objects(writer, period).boxed_local());
        let mut clients: FuturesUnordered<_> = writers.collect();
        let watchers = self.member_clients.iter().chain([&self.client]);
        clients.extend(watchers.map(|client| self.watch(client).boxed_local()));
        clients.extend([
            self.every(EVENT_INTERVAL, Self::record_event).boxed_local(),
            self.every(HOUR, Self::take_locks).boxed_local(),
            self.every(LOGIN_INTERVAL, Self::log_in).boxed_local(),
        ]);
        clients.next().await.expect("a run has clients")
    }

    /// Counts the leases that exist.
    pub(super) async fn leases(&self) -> Option<usize> {
        Some(self.client.lease_list().await.ok()?.body.ids.len())
    }

    async fn every(
        &self,
        time: Duration,
        work: impl AsyncFn(&Self) -> Result<(), ClientError>,
    ) -> ! {
        loop {
            self.clock.sleep(time).await;
            if work(self).await.is_err() {
                add(&self.failed_calls, 1);
            }
        }
    }

    async fn update_objects(&self, writer: u32, period: Duration) -> ! {
        let mut ticks = interval(period.max(Duration::from_millis(1)));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut revisions = [0; OBJECTS_OF_A_WRITER];
        let mut value = noise(writer.into(), POD_BYTES);
        if writer < WRITERS / 2 {
            // Make the value compressible. Each version resembles the previous one, and gradually
            // diverges from its delta base.
            value.iter_mut().for_each(|byte| *byte %= 16);
        }
        loop {
            for (slot, revision) in revisions.iter_mut().enumerate() {
                ticks.tick().await;
                let number = writer as usize * OBJECTS_OF_A_WRITER + slot;
                let (prefix, bytes) = if number.is_multiple_of(POD_EVERY) {
                    ("/registry/pods/default/web", POD_BYTES)
                } else {
                    ("/registry/leases/kube-node-lease/node", NODE_LEASE_BYTES)
                };
                value.rotate_left(1);
                let key = format!("{prefix}-{number:05}");
                match self
                    .update(key.as_bytes(), &value[..bytes], *revision)
                    .await
                {
                    Ok(newest) => *revision = newest,
                    Err(_) => add(&self.failed_calls, 1),
                }
            }
        }
    }

    /// Replaces an object if its mod revision is `revision`, as a Kubernetes API server does.
    /// Returns the object's newest mod revision.
    async fn update(&self, key: &[u8], value: &[u8], revision: i64) -> Result<i64, ClientError> {
        let txn = TxnRequest {
            compare: vec![Compare::equal(key, CompareTarget::Mod(revision))],
            success: vec![RequestOp::Put(PutRequest::new(key, value))],
            failure: vec![RequestOp::Range(RangeRequest::key(key))],
        };
        let answer = self.client.txn(txn).await?;
        if let Some(ResponseOp::Range(found)) = answer.body.responses.first() {
            return Ok(found.kvs.first().map_or(0, |kv| kv.mod_revision));
        }
        add(&self.writes, 1);
        Ok(answer.header.revision)
    }

    /// Watches the pods, and reopens the watch after an error.
    async fn watch(&self, client: &Client) -> ! {
        loop {
            let mut watch =
                client.watch(&WatchRequest::new(b"/registry/pods/", b"/registry/pods0"));
            while let Some(Ok(update)) = watch.next().await {
                add(&self.events, update.events.len());
            }
            add(&self.failed_calls, 1);
            self.clock.sleep(EVENT_INTERVAL).await;
        }
    }

    /// Writes an event with a lease of an hour, which nobody renews.
    async fn record_event(&self) -> Result<(), ClientError> {
        let lease = self.grant_an_hour().await?;
        let key = format!(
            "/registry/events/default/{:016}",
            self.clock.now().as_secs()
        );
        let put = PutRequest {
            lease,
            ..PutRequest::new(key.as_bytes(), b"scheduled")
        };
        self.client.put(&put).await.map(drop)
    }

    /// Acquires many locks with new names concurrently, and releases them by revoking their lease.
    async fn take_locks(&self) -> Result<(), ClientError> {
        let lease = self.grant_an_hour().await?;
        let lock = async |number| {
            let name = format!("/jobs/{lease:x}/{number}").into_bytes();
            let request = Request::Lock(LockRequest { name, lease });
            self.client.call::<LockResponse>(&request).await
        };
        let taken = join_all((0..LOCKS_AT_A_TIME).map(lock)).await;
        add(&self.locks, taken.iter().flatten().count());
        self.client.lease_revoke(lease).await.map(drop)
    }

    async fn grant_an_hour(&self) -> Result<i64, ClientError> {
        let granted = self.client.lease_grant(HOUR.as_secs() as i64, 0).await?;
        Ok(granted.body.id)
    }

    async fn log_in(&self) -> Result<(), ClientError> {
        self.client.authenticate(ROOT, PASSWORD).await?;
        add(&self.logins, 1);
        Ok(())
    }
}

/// Retries a setup call, because with the accelerated clock even a short delay causes a timeout.
async fn insist(call: impl AsyncFn() -> Result<(), ClientError>) -> Result<(), ClientError> {
    let started = Instant::now();
    loop {
        match call().await {
            Err(_) if started.elapsed() < HEALTH_TIMEOUT => sleep(SOAK_POLL_INTERVAL).await,
            outcome => return outcome,
        }
    }
}

fn add(counter: &Cell<u64>, count: usize) {
    counter.update(|it| it + count as u64);
}
