//! Requests of the simulated clients: encodes them, sends them to a member and decodes the
//! answers.

use std::ops::ControlFlow;

use varve_engine::mvcc::{CommandResponse, MvccError, Reply, View};
use varve_types::{
    ApiError, Command, CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest,
    RequestOp, ResponseOp, TxnRequest,
};

use super::history::{Action, Outcome, Version};
use super::node::Inbox;
use crate::log::entry::push_command;
use crate::node::handle::NodeHandle;
use crate::node::responder::{Proposal, ReadView, Replies, Responder};

/// Answers of members: operation number and outcome.
pub(super) type Answers = Inbox<(usize, Outcome)>;

fn outcome_of_write(answer: Result<Replies, ApiError>) -> Outcome {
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
        (Some(reply), None) => outcome_of(reply),
        _ => Outcome::Failed("one command did not get exactly one reply".to_owned()),
    }
}

fn outcome_of(Reply { revision, result }: Reply) -> Outcome {
    let version = |kv: &Option<varve_types::KeyValue>| kv.as_ref().map(Version::of);
    match result {
        Err(error) => Outcome::Refused(error),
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

/// Reads from a view.
pub(super) fn read(view: &View, action: &Action) -> Outcome {
    let revision = view.revision();
    let result = match action {
        Action::Get {
            key, revision: at, ..
        } => view
            .get_at(key, *at, |kv| Version::of(&kv.to_owned()))
            .map(|found| Outcome::Read(revision, found)),
        _ => {
            let mut all = Vec::new();
            let request = RangeRequest {
                key: &[0],
                range_end: &[0],
                ..RangeRequest::default()
            };
            let visit = &mut |kv: varve_types::KeyValueRef<'_>| {
                all.push((kv.key.to_vec(), Version::of(&kv.to_owned())));
                ControlFlow::Continue(())
            };
            view.range_with(&request, visit)
                .map(|_| Outcome::Ranged(revision, all))
        }
    };
    match (result, action) {
        (Ok(outcome), _) => outcome,
        (Err(error), Action::Get { revision: at, .. }) => match error.api() {
            Some(error @ ApiError::Compacted) if *at < view.compacted() => Outcome::Refused(error),
            Some(error @ ApiError::FutureRevision) if *at > revision => Outcome::Refused(error),
            _ => failed(&error),
        },
        (Err(error), _) => failed(&error),
    }
}

fn failed(error: &MvccError) -> Outcome {
    Outcome::Failed(error.to_string())
}

/// Returns whether an action goes through the log.
pub(super) fn is_write(action: &Action) -> bool {
    !matches!(action, Action::Get { .. } | Action::Range { .. })
}

/// Returns whether a member answers an action without asking the others.
pub(super) fn is_serializable(action: &Action) -> bool {
    matches!(
        action,
        Action::Get {
            serializable: true,
            ..
        } | Action::Range { serializable: true }
    )
}

/// Sends a write or a linearizable read to a member.
pub(super) fn send(node: &NodeHandle, number: usize, action: &Action, answers: &Answers) {
    let (answers, action) = (answers.clone(), action.clone());
    if is_write(&action) {
        let respond = move |answer| answers.push((number, outcome_of_write(answer)));
        return with_command(&action, |command| propose(node, command, respond));
    }
    node.read(Responder::new(move |answer| {
        let outcome = match answer {
            Ok(ReadView { view, .. }) => read(&view, &action),
            Err(error) => Outcome::NotDone(error),
        };
        answers.push((number, outcome));
    }));
}

/// Sends a command to a member.
pub(super) fn propose(
    node: &NodeHandle,
    command: &Command<'_>,
    respond: impl FnOnce(Result<Replies, ApiError>) + Send + 'static,
) {
    let (mut body, mut commands) = (Vec::new(), Vec::new());
    command.encode_body(&mut body);
    push_command(&mut commands, command.opcode(), &body);
    node.propose(Proposal {
        commands: commands.into(),
        count: 1,
        reply_bytes: 0,
        responder: Responder::new(respond),
    });
}

fn with_command<T>(action: &Action, encode: impl FnOnce(&Command<'_>) -> T) -> T {
    let put = |key, value| PutRequest {
        key,
        value,
        prev_kv: true,
        ..PutRequest::default()
    };
    match action {
        Action::Put { key, value } => encode(&Command::Put(put(key, value))),
        Action::Delete { key } => encode(&Command::DeleteRange(DeleteRangeRequest {
            key,
            // Only the deletion of a range is written out later.
            range_end: &[&key[..], &[0]].concat(),
            prev_kv: true,
            ..DeleteRangeRequest::default()
        })),
        Action::Txn {
            condition,
            keys,
            value,
        } => {
            let (result, target) = condition.comparison();
            let range = RangeRequest {
                key: &keys[0],
                ..RangeRequest::default()
            };
            encode(&Command::Txn(TxnRequest {
                compare: vec![Compare {
                    result,
                    target,
                    key: &keys[0],
                    range_end: &[],
                }],
                success: keys
                    .iter()
                    .map(|key| RequestOp::Put(put(key, value)))
                    .collect(),
                failure: vec![RequestOp::Range(range)],
            }))
        }
        Action::Compact { revision } => encode(&Command::Compaction(CompactionRequest {
            revision: *revision,
            ..CompactionRequest::default()
        })),
        // Never called: reads do not go through the log.
        Action::Get { .. } | Action::Range { .. } => {
            encode(&Command::Compaction(CompactionRequest::default()))
        }
    }
}
