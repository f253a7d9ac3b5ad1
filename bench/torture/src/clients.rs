//! Clients that read and write all the time. Each waits for an answer before its next request,
//! and records both.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::watch;
use tokio::task::JoinSet;
use varve_client::{Answer, Client, ClientError};
use varve_engine::disk::sim::Rng;
use varve_engine::mvcc::{CommandResponse, Reply};
use varve_protocol::ErrorCode;
use varve_raft::simulation::history::{Action, Condition, Outcome, Version};
use varve_raft::simulation::requests::{self, all_keys};
use varve_types::{ApiError, Command, RangeRequest};

use crate::args::TortureArgs;
use crate::bulk;
use crate::cluster::Cluster;
use crate::record::RunRecord;
use crate::tuning::{
    BULK_REQUEST_TIMEOUT, CLIENT_TIMEOUTS, COMPACTION_INTERVAL, KEY_ROTATION_INTERVAL,
    MEAN_REQUEST_INTERVAL,
};

/// The prefix of the clients' keys.
const PREFIX: &str = "t/";
/// Number of keys in use at a time. It is small, so that operations conflict.
const KEYS: u64 = 48;
/// Number of newest revisions that a client's compaction request keeps, so that lagging watchers lose no
/// events.
const KEPT_REVISIONS: i64 = 2_000;
/// The length from which an update is logged as a delta.
const LONG_VALUE_BYTES: usize = 1024;
/// The length from which a value without a delta is logged as a zstd frame.
const FRAMED_VALUE_BYTES: u64 = 16 << 10;

/// The running clients.
pub(crate) struct Clients {
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

pub(crate) fn start(args: &TortureArgs, cluster: &Cluster, record: &Arc<RunRecord>) -> Clients {
    let (stop, stopped) = watch::channel(false);
    let mut tasks = JoinSet::new();
    for number in 0..args.clients {
        let timeout = CLIENT_TIMEOUTS[number % CLIENT_TIMEOUTS.len()];
        let task = ClientTask {
            client: cluster.client(number, timeout),
            record: record.clone(),
            rng: Rng::new(args.seed ^ (number as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15)),
            seen: HashMap::new(),
            started: Instant::now(),
            // Some clients only read, because a client blocked on a write would miss stale reads.
            only_reads: number % 4 >= 2,
            compacts_at: (number == 0).then(|| Instant::now() + COMPACTION_INTERVAL),
        };
        tasks.spawn(task.run(stopped.clone()));
    }
    let client = cluster.client(1, BULK_REQUEST_TIMEOUT);
    let rng = Rng::new(!args.seed);
    tasks.spawn(bulk::delete_ranges(client, record.clone(), rng, stopped));
    Clients { stop, tasks }
}

impl Clients {
    /// Stops each client after its current request.
    pub(crate) async fn end(mut self) {
        self.stop.send_replace(true);
        while self.tasks.join_next().await.is_some() {}
    }
}

struct ClientTask {
    client: Client,
    record: Arc<RunRecord>,
    rng: Rng,
    /// The last version of each key that this client read.
    seen: HashMap<Vec<u8>, Version>,
    started: Instant,
    only_reads: bool,
    /// The time of the next compaction. `None` for all but the one client that compacts.
    compacts_at: Option<Instant>,
}

impl ClientTask {
    async fn run(mut self, stopped: watch::Receiver<bool>) {
        while !*stopped.borrow() {
            let choice = self.choose();
            let (action, outcome) = perform(&self.client, &self.record, choice).await;
            self.remember(&action, &outcome);
            let pause = MEAN_REQUEST_INTERVAL.mul_f64(self.rng.below(2000) as f64 / 1000.0);
            tokio::time::sleep(pause).await;
        }
    }

    fn key(&mut self) -> Vec<u8> {
        let age = self.started.elapsed().as_millis() / KEY_ROTATION_INTERVAL.as_millis();
        format!("{PREFIX}{age:04}/{:02}", self.rng.below(KEYS)).into_bytes()
    }

    /// Chooses the next request. Returns a function that builds it from its operation number, which
    /// determines the written value.
    fn choose(&mut self) -> impl FnOnce(u64) -> Action + use<> {
        let key = self.key();
        // Some values are long, and an update of such a value is long too. So the store and the log
        // get deltas.
        let is_long = (self.seen.get(&key)).is_some_and(|it| it.value.len() > LONG_VALUE_BYTES);
        let least = LONG_VALUE_BYTES * usize::from(is_long && self.rng.chance(70));
        let most = match self.rng.below(200) {
            0 => 2 * FRAMED_VALUE_BYTES,
            1..20 => 2000,
            _ => 100,
        };
        let padding = least + self.rng.below(most) as usize;
        let value = move |number: u64| {
            let mut value = number.to_be_bytes().to_vec();
            value.resize(8 + padding, b'.');
            value
        };
        let kind = if self.only_reads {
            650 + self.rng.below(350)
        } else {
            self.rng.below(1000)
        };
        let serializable = self.rng.chance(20);
        let mut keys = vec![key.clone()];
        let condition = match (self.rng.below(4), self.seen.get(&key)) {
            (0, Some(seen)) => Condition::Modified(seen.modified),
            (1, Some(seen)) => Condition::Value(seen.value.clone()),
            (2, _) => Condition::Absent,
            _ => Condition::Exists,
        };
        let other = self.key();
        if other != key && self.rng.chance(50) {
            keys.push(other);
        }
        let compact = self
            .compacts_at
            .filter(|at| *at <= Instant::now())
            .map(|_| self.record.ledger.lock().last() - KEPT_REVISIONS)
            .filter(|revision| *revision > 1);
        if compact.is_some() {
            self.compacts_at = Some(Instant::now() + COMPACTION_INTERVAL);
        }
        move |number| match (compact, kind) {
            (Some(revision), _) => Action::Compact { revision },
            (None, 0..400) => Action::Put {
                key,
                value: value(number),
            },
            (None, 400..480) => Action::Delete { key },
            (None, 480..650) => Action::Txn {
                condition,
                keys,
                value: value(number),
            },
            (None, 650..999) => Action::Get {
                key,
                serializable,
                revision: 0,
            },
            _ => Action::Range { serializable },
        }
    }

    fn remember(&mut self, action: &Action, outcome: &Outcome) {
        let (Action::Get { key, .. }, Outcome::Read(_, found)) = (action, outcome) else {
            return;
        };
        match found {
            Some(version) => self.seen.insert(key.clone(), version.clone()),
            None => self.seen.remove(key),
        };
    }
}

/// Builds a request by calling `choice` with its number, sends it, and records it with its outcome.
pub(crate) async fn perform(
    client: &Client,
    record: &RunRecord,
    choice: impl FnOnce(u64) -> Action,
) -> (Action, Outcome) {
    let (number, action) = record.begin(choice);
    let outcome = send(client, &action).await;
    let outcome = outcome.unwrap_or_else(|error| outcome_of(&error, &action));
    record.end(number, outcome.clone());
    (action, outcome)
}

/// Sends the request of an action and returns its outcome.
async fn send(client: &Client, action: &Action) -> Result<Outcome, ClientError> {
    Ok(match action {
        Action::Get {
            key, serializable, ..
        } => {
            let request = RangeRequest {
                serializable: *serializable,
                ..RangeRequest::key(key)
            };
            let answer = client.range(&request).await?;
            let found = answer.body.kvs.first().map(Version::of);
            Outcome::Read(answer.header.revision, found)
        }
        Action::Range { serializable } => {
            let request = RangeRequest {
                serializable: *serializable,
                ..all_keys(0)
            };
            let answer = client.range(&request).await?;
            let kvs = answer.body.kvs;
            let found = kvs.iter().map(|kv| (kv.key.clone(), Version::of(kv)));
            Outcome::Ranged(answer.header.revision, found.collect())
        }
        _ => {
            let reply = match requests::command(action) {
                Command::Put(put) => reply(client.put(&put).await?, CommandResponse::Put),
                Command::Txn(txn) => reply(client.txn(txn).await?, CommandResponse::Txn),
                Command::DeleteRange(it) => reply(
                    client.delete_range(&it).await?,
                    CommandResponse::DeleteRange,
                ),
                Command::Compaction(it) => {
                    reply(client.compact(&it).await?, |()| CommandResponse::Compaction)
                }
                other => unreachable!("no action has the command {other:?}"),
            };
            requests::outcome_of(action, reply)
        }
    })
}

fn reply<T>(answer: Answer<T>, response: impl FnOnce(T) -> CommandResponse) -> Reply {
    Reply {
        revision: answer.header.revision,
        result: Ok(response(answer.body)),
    }
}

/// Maps an error to an operation's outcome. A write counts as not applied only if the node rejected
/// it before proposing it to Raft.
fn outcome_of(error: &ClientError, action: &Action) -> Outcome {
    let ClientError::Server(answer) = error else {
        return Outcome::Unknown;
    };
    match answer.code {
        ErrorCode::Api(
            error @ (ApiError::NoLeader
            | ApiError::NoSpace
            | ApiError::TooManyRequests
            | ApiError::TooManyFiles
            | ApiError::RequestTooLarge),
        ) => Outcome::NotDone(error),
        ErrorCode::ShuttingDown => Outcome::NotDone(ApiError::Stopped),
        ErrorCode::Api(error @ (ApiError::Compacted | ApiError::FutureRevision)) => {
            Outcome::Refused(error)
        }
        ErrorCode::Internal if !action.is_write() => Outcome::Failed(answer.to_string()),
        _ => Outcome::Unknown,
    }
}
