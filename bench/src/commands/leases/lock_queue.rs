//! Many clients that queue for one lock. Each has a lease of its own. The owner releases the lock
//! at once, and queues again.

use std::time::{Duration, Instant};

use varve_client::RawConnection;
use varve_harness::Result;
use varve_protocol::{LockRequest, LockResponse, Request, UnlockRequest, decode_reply};

use super::requests::{Grants, LONG_TTL};
use super::trial::{LeaseTrial, shared};
use crate::drivers::script::Script;
use crate::generator::Work;
use crate::tuning::LOCK_QUEUE_WARMUP;

const NAME: &[u8] = b"varve-bench";

/// A load script of clients that contend for one lock. Each request is tagged with its lease's
/// number, which is negated for an unlock. The load generator keeps at most one request in flight
/// per client. So whenever it asks for a request, either an idle client can lock or the lock's
/// owner can unlock.
#[derive(Default)]
struct LockQueue {
    /// Leases of clients that neither wait for the lock nor have it.
    idle: Vec<i64>,
    /// The response that granted the lock to its current owner, until the unlock request is sent.
    owner: Option<LockResponse>,
    /// The lock grant for which the last unlock request was sent. It is kept to retry if the node refuses
    /// the request.
    releasing: Option<LockResponse>,
    last_token: i64,
}

impl Script for LockQueue {
    fn send(&mut self, request: u64, _due: Instant, link: &mut RawConnection) -> i64 {
        if let Some(owner) = self.owner.take() {
            let key = owner.key.clone();
            link.queue(request, &Request::Unlock(UnlockRequest { key }));
            return -self.releasing.insert(owner).lease;
        }
        let lease = self.idle.pop().unwrap_or_default();
        let name = NAME.to_vec();
        link.queue(request, &Request::Lock(LockRequest { name, lease }));
        lease
    }

    fn refused(&mut self, number: i64) {
        match number {
            ..0 => self.owner = self.releasing.take(),
            lease => self.idle.push(lease),
        }
    }

    fn check(&mut self, number: i64, body: &[u8], _: Instant) -> std::result::Result<(), String> {
        if number < 0 {
            self.idle.push(-number);
            return Ok(());
        }
        let (_, lock) = decode_reply::<LockResponse>(body).map_err(|error| error.to_string())?;

        let token = lock.revision;
        let last = self.last_token;
        self.last_token = token;
        match self.owner.replace(lock) {
            None if token > last => Ok(()),
            other => Err(format!(
                "token {token} after {last}, and {other:?} has the lock"
            )),
        }
    }
}

pub(super) async fn measure(trial: &mut LeaseTrial<'_>) -> Result<()> {
    let clients = i64::from(trial.args.clients);
    let time = trial.args.duration;
    let ttl = LONG_TTL;
    let grants = shared(Grants { last: 0, ttl });
    trial.send("grant", clients, grants).await?;
    let before = trial.puts("put", Duration::ZERO, time).await?;
    let queue = shared(LockQueue::default());
    queue.lock().idle.extend(1..=clients);
    let mut shape = trial.shape(0.0, LOCK_QUEUE_WARMUP);
    shape.clients = clients as usize;
    shape.patience = Duration::ZERO;
    shape.conns = shape.conns.min(shape.clients);
    let locks = trial.run("lock", &shape, Work::Script(queue, None));
    let ((done, rate), during) =
        tokio::try_join!(locks, trial.puts("put meanwhile", LOCK_QUEUE_WARMUP, time))?;
    trial.note("clients in the queue", "clients", clients);
    // Every second answer is to an unlock request.
    trial.note("locks granted/s", "locks_per_sec", rate / 2.0);
    trial.note("refused", "refused", done.errors);
    trial.note("put p99 before, ms", "put_p99_before_ms", before);
    trial.note("put p99 meanwhile, ms", "put_p99_during_ms", during);
    trial.cluster.check_alive()
}
