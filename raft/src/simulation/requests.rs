//! Requests of the simulated clients: encodes them, sends them to a member and decodes the
//! answers. `varve-bench torture` sends the same commands.

use varve_engine::mvcc::{CommandResponse, MvccError, Reply, View};
use varve_types::{
    ApiError, Command, CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest,
    RequestOp, ResponseOp, TxnRequest, opcode,
};

use super::history::{Action, Outcome, Version};
use super::inbox::Inbox;
use super::script::{Found, Step};
use crate::node::handle::NodeHandle;
use crate::responder::{Proposal, ReadView, Replies, Responder};

/// Answers of members: operation number and outcome.
pub(super) type Answers = Inbox<(usize, Outcome)>;

fn outcome_of_write(action: &Action, answer: Result<Replies, ApiError>) -> Outcome {
    let mut replies = match answer {
        Ok(answer) => answer.replies.into_iter(),
        // After these errors the write may still be applied; see `Responder::respond`.
        Err(
            ApiError::Timeout
            | ApiError::TimeoutLeaderFailure
            | ApiError::TimeoutConnectionLost
            | ApiError::Stopped,
        ) => return Outcome::Unknown,
        Err(error) => return Outcome::NotDone(error),
    };
    match (replies.next(), replies.next()) {
        (Some(reply), None) => outcome_of(action, reply),
        _ => Outcome::Failed("one command did not get exactly one reply".to_owned()),
    }
}

/// Returns the outcome of a write.
pub fn outcome_of(action: &Action, Reply { revision, result }: Reply) -> Outcome {
    let version = |kv: &Option<varve_types::KeyValue>| kv.as_ref().map(Version::of);
    match result {
        Err(error) => Outcome::Refused(error),
        Ok(CommandResponse::DeleteRange(deleted)) if matches!(action, Action::Script { .. }) => {
            played(revision, &[ResponseOp::DeleteRange(deleted)])
        }
        Ok(CommandResponse::Txn(txn)) if matches!(action, Action::Script { .. }) => {
            played(revision, &txn.responses)
        }
        Ok(CommandResponse::Put(put)) => Outcome::Put(revision, version(&put.prev_kv)),
        Ok(CommandResponse::DeleteRange(deleted)) => {
            let versions = deleted.prev_kvs.iter().map(Version::of).collect();
            Outcome::Deleted(revision, versions)
        }
        Ok(CommandResponse::Txn(txn)) if txn.succeeded => {
            let put = |response: &ResponseOp| match response {
                ResponseOp::Put(put) => version(&put.prev_kv),
                _ => None,
            };
            Outcome::Swapped(revision, txn.responses.iter().map(put).collect())
        }
        Ok(CommandResponse::Txn(txn)) => match &txn.responses[..] {
            [ResponseOp::Range(range)] => {
                Outcome::NotSwapped(revision, range.kvs.first().map(Version::of))
            }
            _ => Outcome::Failed(format!("{txn:?}")),
        },
        Ok(CommandResponse::Compaction) => Outcome::Compacted,
        Ok(_) => Outcome::Failed("the reply of another command".to_owned()),
    }
}

fn played(revision: i64, responses: &[ResponseOp]) -> Outcome {
    Outcome::Played(revision, responses.iter().map(Found::of).collect())
}

/// Returns a request for all keys. Revision 0 is the newest.
pub fn all_keys<'a>(revision: i64) -> RangeRequest<'a> {
    RangeRequest {
        revision,
        ..RangeRequest::new(&[0], &[0])
    }
}

/// Reads all keys of a view. Revision 0 is the newest.
pub(super) fn keys_at(view: &View, revision: i64) -> Result<Vec<(Vec<u8>, Version)>, MvccError> {
    Ok(Found::of(&ResponseOp::Range(view.range(&all_keys(revision))?)).keys)
}

/// Reads from a view.
pub(super) fn read(view: &View, action: &Action) -> Outcome {
    let revision = view.revision();
    let result = match action {
        Action::Get {
            key, revision: at, ..
        } => view
            .get_at(key, *at, |kv| Version::of(&kv.to_owned()))
            .map(|found| Outcome::Read(revision, found)),
        Action::Script { steps, .. } => {
            let txn = transaction(steps, &[]);
            let responses = match &txn.success[..] {
                [RequestOp::Range(range)] => {
                    view.range(range).map(|it| vec![ResponseOp::Range(it)])
                }
                _ => view.read_txn(&txn).map(|txn| txn.responses),
            };
            responses.map(|responses| played(revision, &responses))
        }
        _ => keys_at(view, 0).map(|all| Outcome::Ranged(revision, all)),
    };
    let any = |is_missing: &dyn Fn(i64) -> bool| old_revisions(action).into_iter().any(is_missing);
    result.unwrap_or_else(|error| match error.api() {
        Some(error @ ApiError::Compacted) if any(&|at| at < view.compacted()) => {
            Outcome::Refused(error)
        }
        Some(error @ ApiError::FutureRevision) if any(&|at| at > revision) => {
            Outcome::Refused(error)
        }
        _ => Outcome::Failed(error.to_string()),
    })
}

/// Returns the explicit revisions at which an action reads or compacts.
pub(super) fn old_revisions(action: &Action) -> Vec<i64> {
    let of_step = |step: &Step| match step {
        Step::Read { revision, .. } => *revision,
        _ => 0,
    };
    let mut revisions = match action {
        Action::Get { revision, .. } | Action::Compact { revision } => vec![*revision],
        Action::Script { steps, .. } => steps.iter().map(of_step).collect(),
        _ => Vec::new(),
    };
    revisions.retain(|revision| *revision > 0);
    revisions
}

/// Sends a write or a linearizable read to a member. Writes are fair-queued by `connection`, and
/// `abandoned` says whether the client has given up.
pub(super) fn send(
    node: &NodeHandle,
    (connection, abandoned): (u64, impl Fn() -> Vec<usize> + Send + 'static),
    number: usize,
    action: &Action,
    answers: &Answers,
) {
    let answers = answers.clone();
    let sent = action.clone();
    if action.is_write() {
        let respond = move |answer| answers.push((number, outcome_of_write(&sent, answer)));
        let responder = Responder::new(respond).with_abandoned(abandoned);
        let proposal = match compress(node, action) {
            Some(body) => Proposal::of_encoded(opcode::COMPRESSED_TXN, &body, responder),
            None => Proposal::of(&command(action), responder),
        };
        return node.propose_for(connection, proposal);
    }
    node.read(Responder::new(move |answer| {
        let outcome = match answer {
            Ok(ReadView { view, .. }) => read(&view, &sent),
            Err(error) => Outcome::NotDone(error),
        };
        answers.push((number, outcome));
    }));
}

/// Returns the body of the compressed write, if the member would propose one.
fn compress(node: &NodeHandle, write: &Action) -> Option<Vec<u8>> {
    let Command::Txn(txn) = command(write) else {
        return None;
    };
    let mut plain = Vec::new();
    txn.encode(&mut plain);
    node.compress(&txn, plain.len())
}

/// Announces the range deletions among `steps`, as the server does for large ones. Calls `then`
/// once the member has pre-read their keys.
pub(super) fn announce(
    node: &NodeHandle,
    steps: &[Step],
    then: impl FnOnce(Result<(), ApiError>) + Send + 'static,
) {
    let mut failure = transaction(steps, &[]).success;
    failure.retain(|op| matches!(op, RequestOp::DeleteRange(_)));
    let announcement = Command::Txn(TxnRequest {
        failure,
        ..TxnRequest::default()
    });
    let handle = node.clone();
    propose(node, &announcement, move |answer| match answer {
        Ok(_) => handle.await_survey(Responder::new(then)),
        Err(error) => then(Err(error)),
    });
}

/// Sends a member a command that bypasses admission control.
pub(super) fn propose(
    node: &NodeHandle,
    command: &Command<'_>,
    respond: impl FnOnce(Result<Replies, ApiError>) + Send + 'static,
) {
    node.propose(Proposal::of(command, Responder::new(respond)));
}

fn transaction<'a>(steps: &'a [Step], value: &'a [u8]) -> TxnRequest<'a> {
    TxnRequest {
        success: steps.iter().map(|step| step.request(value)).collect(),
        ..TxnRequest::default()
    }
}

/// Returns the command of a write, or the transaction of a script that only reads.
pub fn command(action: &Action) -> Command<'_> {
    let put = |key, value| PutRequest {
        prev_kv: true,
        ..PutRequest::new(key, value)
    };
    match action {
        Action::Put { key, value } => Command::Put(put(key, value)),
        Action::Delete { key } => Command::DeleteRange(DeleteRangeRequest {
            prev_kv: true,
            ..DeleteRangeRequest::key(key)
        }),
        Action::Txn {
            condition,
            keys,
            value,
        } => {
            let (result, target) = condition.comparison();
            let range = RangeRequest::key(&keys[0]);
            Command::Txn(TxnRequest {
                compare: vec![Compare {
                    result,
                    ..Compare::equal(&keys[0], target)
                }],
                success: keys
                    .iter()
                    .map(|key| RequestOp::Put(put(key, value)))
                    .collect(),
                failure: vec![RequestOp::Range(range)],
            })
        }
        Action::Compact { revision } => Command::Compaction(CompactionRequest {
            revision: *revision,
            ..CompactionRequest::default()
        }),
        Action::Script { steps, value } => {
            let txn = transaction(steps, value);
            match txn.success[..] {
                [RequestOp::DeleteRange(delete)] => Command::DeleteRange(delete),
                _ => Command::Txn(txn),
            }
        }
        Action::Get { .. } | Action::Range { .. } => unreachable!("a read is no command"),
    }
}
