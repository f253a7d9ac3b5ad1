//! Scripts: requests that put keys, delete ranges and read old revisions, and a model of their
//! effect. A script with several steps is a transaction without compares.

use std::collections::BTreeMap;

use varve_types::{
    DeleteRangeRequest, KeyRange, KeyValue, PutRequest, RangeRequest, RequestOp, ResponseOp,
};

use super::history::{Event, Ledger, Version};

/// One operation of a script. `key` and `end` select keys as in [`KeyRange`].
#[derive(Debug, Clone)]
pub enum Step {
    /// Puts the script's value.
    Put { key: Vec<u8> },
    Delete {
        key: Vec<u8>,
        end: Vec<u8>,
        prev_kv: bool,
    },
    Read {
        key: Vec<u8>,
        end: Vec<u8>,
        /// The revision to read at. 0 reads the newest revision, with the changes of the script's earlier
        /// operations.
        revision: i64,
        /// Maximum number of keys to return, or 0 for all.
        limit: i64,
    },
}

/// The reply to one operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Found {
    /// The number of keys that one operation of a script has put, deleted or counted.
    pub count: i64,
    /// The keys and values that the operation has read or, for a write, their previous values.
    pub keys: Vec<(Vec<u8>, Version)>,
    pub more: bool,
}

impl Step {
    /// Returns the step as an operation of a transaction.
    pub fn request<'a>(&'a self, value: &'a [u8]) -> RequestOp<'a> {
        match self {
            Self::Put { key } => RequestOp::Put(PutRequest {
                prev_kv: true,
                ..PutRequest::new(key, value)
            }),
            Self::Delete { key, end, prev_kv } => RequestOp::DeleteRange(DeleteRangeRequest {
                prev_kv: *prev_kv,
                ..DeleteRangeRequest::new(key, end)
            }),
            Self::Read {
                key,
                end,
                revision,
                limit,
            } => RequestOp::Range(RangeRequest {
                revision: *revision,
                limit: *limit,
                ..RangeRequest::new(key, end)
            }),
        }
    }

    pub fn range(&self) -> KeyRange<'_> {
        match self {
            Self::Put { key } => KeyRange::One(key),
            Self::Delete { key, end, .. } | Self::Read { key, end, .. } => KeyRange::new(key, end),
        }
    }

    pub fn is_write(&self) -> bool {
        !matches!(self, Self::Read { .. })
    }

    /// Returns whether a transaction with this step must not also contain `other`. A transaction
    /// must not write a key that it also puts, except by deleting an open-ended range.
    pub(super) fn excludes(&self, other: &Self) -> bool {
        let is_bounded = self.is_write() && !matches!(self.range(), KeyRange::From(_));
        matches!(other, Self::Put { key } if is_bounded && self.range().contains(key))
    }
}

impl Found {
    pub fn of(response: &ResponseOp) -> Self {
        let (count, kvs, more): (_, &[KeyValue], _) = match response {
            ResponseOp::Put(put) => (1, put.prev_kv.as_slice(), false),
            ResponseOp::DeleteRange(delete) => (delete.deleted, &delete.prev_kvs, false),
            ResponseOp::Range(range) => (range.count, &range.kvs, range.more),
            // No step produces this reply, so the comparison with the model fails.
            ResponseOp::Txn(_) => (-1, &[], false),
        };
        let keys = kvs.iter().map(|kv| (kv.key.clone(), Version::of(kv)));
        let keys = keys.collect();
        Self { count, keys, more }
    }
}

/// Returns the replies and the events that a script must have if it runs after revision `before`.
pub(super) fn model(
    ledger: &Ledger,
    before: i64,
    steps: &[Step],
    value: &[u8],
) -> (Vec<Found>, Vec<Event>) {
    let mut replies = Vec::new();
    let mut events = Vec::<Event>::new();
    for step in steps {
        let (at, own) = match step {
            Step::Read { revision, .. } if *revision > 0 => (*revision, &[][..]),
            _ => (before, &events[..]),
        };
        let mut keys: BTreeMap<_, _> = ledger.within(step.range(), at).collect();
        for event in own.iter().filter(|it| step.range().contains(&it.key)) {
            match &event.put {
                Some(version) => keys.insert(&event.key, version),
                None => keys.remove(&event.key[..]),
            };
        }
        let change = |key: &[u8], put| Event {
            key: key.to_vec(),
            put,
            revision: before + 1,
            replaced: keys.get(key).map(|old| old.modified),
        };
        let (count, shown, changes) = match step {
            Step::Put { key } => {
                let version = Version::after(keys.get(&key[..]).copied(), value, before + 1);
                (1, 1, vec![change(key, Some(version))])
            }
            Step::Delete { prev_kv, .. } => {
                let changes = keys.keys().map(|key| change(key, None)).collect();
                (keys.len(), if *prev_kv { keys.len() } else { 0 }, changes)
            }
            Step::Read { limit: 0, .. } => (keys.len(), keys.len(), Vec::new()),
            Step::Read { limit, .. } => (keys.len(), *limit as usize, Vec::new()),
        };
        let keys = keys.into_iter().take(shown);
        replies.push(Found {
            count: count as i64,
            keys: keys.map(|(key, old)| (key.to_vec(), old.clone())).collect(),
            more: !step.is_write() && shown < count,
        });
        events.extend(changes);
    }
    (replies, events)
}
