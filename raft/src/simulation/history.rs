//! The history of all clients, and a check that it is linearizable.
//!
//! The store gives each change a revision, so the order of all changes is known. [`judge`] compares
//! it with the clients' answers:
//!
//! 1. Every acknowledged change is in the reference history (`Ledger`) at its revision.
//! 2. Every read returned the state of its revision.
//! 3. An operation that began after another one ended does not have a lower revision.

use std::collections::BTreeMap;
use std::iter::zip;

use varve_types::{
    ApiError, CompareResult, CompareTarget, EventKind, EventRef, KeyRange, KeyValue,
};

use super::promises;
use super::script::{self, Found, Step};

/// The value of a key at a revision.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Version {
    pub value: Vec<u8>,
    pub create: i64,
    pub modified: i64,
    pub version: i64,
}

impl Version {
    pub fn of(kv: &KeyValue) -> Self {
        Self {
            value: kv.value.clone(),
            create: kv.create_revision,
            modified: kv.mod_revision,
            version: kv.version,
        }
    }

    /// Returns the version that results from a put at `revision` over the `old` version.
    pub(super) fn after(old: Option<&Self>, value: &[u8], revision: i64) -> Self {
        Self {
            value: value.to_vec(),
            create: old.map_or(revision, |old| old.create),
            modified: revision,
            version: old.map_or(0, |old| old.version) + 1,
        }
    }
}

/// A change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub key: Vec<u8>,
    /// The version that was put, or `None` for a deletion.
    pub put: Option<Version>,
    pub revision: i64,
    /// Mod revision of the replaced value.
    pub replaced: Option<i64>,
}

impl Event {
    pub fn of(event: &EventRef<'_>) -> Self {
        Self {
            key: event.kv.key.to_vec(),
            put: (event.kind == EventKind::Put).then(|| Version::of(&event.kv.to_owned())),
            revision: event.kv.mod_revision,
            replaced: event.prev_kv.map(|kv| kv.mod_revision),
        }
    }
}

/// The condition of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    Exists,
    Absent,
    Modified(i64),
    Value(Vec<u8>),
}

impl Condition {
    /// Returns the condition as a comparison of a transaction.
    pub fn comparison(&self) -> (CompareResult, CompareTarget<'_>) {
        match self {
            Self::Exists => (CompareResult::Greater, CompareTarget::Version(0)),
            Self::Absent => (CompareResult::Equal, CompareTarget::Version(0)),
            Self::Modified(at) => (CompareResult::Equal, CompareTarget::Mod(*at)),
            Self::Value(value) => (CompareResult::Equal, CompareTarget::Value(value)),
        }
    }

    fn holds(&self, version: Option<&Version>) -> bool {
        match self {
            Self::Exists => version.is_some(),
            Self::Absent => version.is_none(),
            Self::Modified(revision) => version.map_or(0, |v| v.modified) == *revision,
            // As in etcd, a comparison with the value of an absent key fails.
            Self::Value(value) => version.is_some_and(|v| v.value == *value),
        }
    }
}

/// A client's request. Values are unique, because they begin with the operation's number.
#[derive(Debug, Clone)]
pub enum Action {
    Put {
        key: Vec<u8>,
        value: Vec<u8>,
    },
    Delete {
        key: Vec<u8>,
    },
    /// Puts all keys if the condition holds for the first one. Otherwise reads the first one.
    Txn {
        condition: Condition,
        keys: Vec<Vec<u8>>,
        value: Vec<u8>,
    },
    Get {
        key: Vec<u8>,
        serializable: bool,
        /// The revision to read at, or 0 for the newest.
        revision: i64,
    },
    Range {
        serializable: bool,
    },
    Compact {
        revision: i64,
    },
    /// A transaction of several puts, deletions and reads, without compares. It is always
    /// linearizable.
    Script {
        steps: Vec<Step>,
        value: Vec<u8>,
    },
}

impl Action {
    /// Returns whether the action goes through the log.
    pub fn is_write(&self) -> bool {
        match self {
            Self::Script { steps, .. } => steps.iter().any(Step::is_write),
            _ => !matches!(self, Self::Get { .. } | Self::Range { .. }),
        }
    }

    /// Returns whether a member answers the action without asking the others.
    pub fn is_serializable(&self) -> bool {
        matches!(self, Self::Get { serializable, .. } | Self::Range { serializable } if *serializable)
    }

    /// Returns the action's name in reports.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Put { .. } => "put",
            Self::Delete { .. } => "delete",
            Self::Txn { .. } => "txn",
            Self::Compact { .. } => "compaction",
            _ if self.is_write() => "script",
            _ if self.is_serializable() => "serializable read",
            _ => "linearizable read",
        }
    }
}

/// The result of an operation. The first number is the store's revision.
#[derive(Debug, Clone, Hash)]
pub enum Outcome {
    /// A put succeeded: its revision, and the replaced value.
    Put(i64, Option<Version>),
    Deleted(i64, Vec<Version>),
    /// The condition held. Contains the value that each put replaced.
    Swapped(i64, Vec<Option<Version>>),
    /// The condition did not hold. Contains the value of the first key.
    NotSwapped(i64, Option<Version>),
    Read(i64, Option<Version>),
    Ranged(i64, Vec<(Vec<u8>, Version)>),
    Compacted,
    /// A multi-operation transaction (a script) succeeded: its revision, and the reply to each
    /// operation.
    Played(i64, Vec<Found>),
    /// The store refused the operation and changed nothing.
    Refused(ApiError),
    /// A member could not read its store.
    Failed(String),
    /// The operation was not applied and never will be.
    NotDone(ApiError),
    /// It is unknown whether the operation was or will be applied.
    Unknown,
}

/// A request with its time and its result.
#[derive(Debug)]
pub struct Operation {
    pub action: Action,
    /// The simulation step at which the client sent the operation.
    pub invoked: u64,
    /// The simulation step at which the client got the answer, if it got one.
    pub returned: Option<u64>,
    pub outcome: Outcome,
}

impl Operation {
    pub fn value(&self) -> Option<&[u8]> {
        match &self.action {
            Action::Put { value, .. }
            | Action::Txn { value, .. }
            | Action::Script { value, .. } => Some(value),
            _ => None,
        }
    }

    /// Returns the operations of an answered multi-operation transaction, each with its reply.
    pub fn steps(&self) -> impl Iterator<Item = (&Step, &Found)> {
        match (&self.action, &self.outcome) {
            (Action::Script { steps, .. }, Outcome::Played(_, found)) => steps.iter().zip(found),
            _ => [].iter().zip(&[]),
        }
    }

    /// Returns the revision in the operation's reply, and whether the operation itself created that
    /// revision.
    pub fn revision(&self) -> Option<(i64, bool)> {
        Some(match &self.outcome {
            Outcome::Put(revision, _) | Outcome::Swapped(revision, _) => (*revision, true),
            Outcome::Deleted(revision, deleted) => (*revision, !deleted.is_empty()),
            Outcome::NotSwapped(revision, _)
            | Outcome::Read(revision, _)
            | Outcome::Ranged(revision, _) => (*revision, false),
            Outcome::Played(revision, _) => {
                let mut writes = self.steps().filter(|(step, _)| step.is_write());
                (*revision, writes.any(|(_, found)| found.count > 0))
            }
            _ => return None,
        })
    }
}

/// The reference history: all changes in revision order, as the members applied them. Each member
/// must apply the same ones.
#[derive(Debug, Default)]
pub struct Ledger {
    by_revision: BTreeMap<i64, Vec<Event>>,
    by_key: BTreeMap<Vec<u8>, Vec<(i64, Option<Version>)>>,
}

impl Ledger {
    /// Adds the events of a batch. Fails if they contradict the known ones.
    pub fn take(&mut self, events: &[Event]) -> Result<(), String> {
        for events in events.chunk_by(|a, b| a.revision == b.revision) {
            let revision = events[0].revision;
            let last = self.last();
            if let Some(known) = self.by_revision.get(&revision) {
                if known != events {
                    return Err(format!(
                        "revision {revision} is {known:?}, but a member has {events:?}"
                    ));
                }
                continue;
            }
            if revision != last + 1 {
                return Err(format!("revision {revision} follows {last}"));
            }
            for event in events {
                let versions = self.by_key.entry(event.key.clone()).or_default();
                let before = versions.last().and_then(|(_, v)| v.as_ref());
                if before.map(|v| v.modified) != event.replaced {
                    return Err(format!("{event:?} replaced {before:?}"));
                }
                let put = event.put.as_ref();
                let expected = put.map(|put| Version::after(before, &put.value, revision));
                if expected != event.put || (event.put.is_none() && before.is_none()) {
                    return Err(format!("{event:?} after {before:?}"));
                }
                versions.push((revision, expected));
            }
            self.by_revision.insert(revision, events.to_vec());
        }
        Ok(())
    }

    /// Returns the newest revision. It is 1 before the first change.
    pub fn last(&self) -> i64 {
        self.by_revision.last_key_value().map_or(1, |(r, _)| *r)
    }

    /// Returns the events from `revision` on.
    pub fn from(&self, revision: i64) -> impl Iterator<Item = &Event> {
        self.by_revision.range(revision..).flat_map(|(_, e)| e)
    }

    /// Returns the value of a key at a revision.
    pub fn at(&self, key: &[u8], revision: i64) -> Option<&Version> {
        let versions = self.by_key.get(key)?;
        let count = versions.partition_point(|(r, _)| *r <= revision);
        versions[..count].last()?.1.as_ref()
    }

    /// Returns the keys of `range` with their values at a revision.
    pub(super) fn within<'a>(
        &'a self,
        range: KeyRange<'a>,
        revision: i64,
    ) -> impl Iterator<Item = (&'a [u8], &'a Version)> {
        let keys = self.by_key.range::<[u8], _>(range.bounds());
        keys.filter_map(move |(key, _)| Some((&key[..], self.at(key, revision)?)))
    }

    /// Returns all keys with their values at a revision.
    pub fn all_at(&self, revision: i64) -> Vec<(Vec<u8>, Version)> {
        let all = self.within(KeyRange::From(&[]), revision);
        all.map(|(key, old)| (key.to_vec(), old.clone())).collect()
    }

    /// Fails unless `found` are all keys with their values at a revision.
    pub(super) fn expect(&self, revision: i64, found: &[(Vec<u8>, Version)]) -> Result<(), String> {
        match self.all_at(revision) {
            expected if expected == found && revision <= self.last() => Ok(()),
            expected => Err(format!(
                "revision {revision} has {found:?} instead of {expected:?}"
            )),
        }
    }
}

/// Checks that a history is linearizable in the order of revisions.
pub fn judge(ledger: &Ledger, operations: &[Operation]) -> Result<(), String> {
    for (number, operation) in operations.iter().enumerate() {
        judge_one(ledger, operation)
            .map_err(|what| format!("operation {number}: {what}: {operation:?}"))?;
    }
    judge_values(ledger, operations)?;
    judge_times(operations)
}

fn judge_one(ledger: &Ledger, operation: &Operation) -> Result<(), String> {
    let Some((revision, own)) = operation.revision() else {
        return Ok(());
    };
    if revision > ledger.last() {
        return Err(format!("the newest revision is {}", ledger.last()));
    }
    let made = ledger.by_revision.get(&revision).filter(|_| own);
    let made: Vec<&Event> = made.into_iter().flatten().collect();
    let put = |event: &&Event, key: &[u8], value: &[u8]| {
        event.key == key && event.put.as_ref().is_some_and(|put| put.value == value)
    };
    let before = |key: &[u8]| ledger.at(key, revision - 1).cloned();
    let fine = match (&operation.action, &operation.outcome) {
        (Action::Put { key, value }, Outcome::Put(_, replaced)) => {
            matches!(&made[..], [event] if put(event, key, value)) && *replaced == before(key)
        }
        (Action::Delete { key }, Outcome::Deleted(_, deleted)) => match &deleted[..] {
            [] => ledger.at(key, revision).is_none(),
            [version] => {
                matches!(&made[..], [event] if event.key == *key && event.put.is_none())
                    && Some(version) == before(key).as_ref()
            }
            _ => false,
        },
        (
            Action::Txn {
                condition,
                keys,
                value,
            },
            Outcome::Swapped(_, replaced),
        ) => {
            condition.holds(before(&keys[0]).as_ref())
                && made.len() == keys.len()
                && zip(&made, keys).all(|(event, key)| put(event, key, value))
                && zip(replaced, keys).all(|(old, key)| *old == before(key))
        }
        (
            Action::Txn {
                condition, keys, ..
            },
            Outcome::NotSwapped(_, found),
        ) => {
            let version = ledger.at(&keys[0], revision);
            !condition.holds(version) && found.as_ref() == version
        }
        (
            Action::Get {
                key, revision: at, ..
            },
            Outcome::Read(_, found),
        ) => {
            let at = if *at == 0 { revision } else { *at };
            at <= revision && found.as_ref() == ledger.at(key, at)
        }
        (Action::Range { .. }, Outcome::Ranged(_, found)) => *found == ledger.all_at(revision),
        (Action::Script { steps, value }, Outcome::Played(_, found)) => {
            let (replies, events) = script::model(ledger, revision - i64::from(own), steps, value);
            if let Some(at) = (0..steps.len()).find(|at| found.get(*at) != replies.get(*at)) {
                return Err(format!("step {at} must find {:?}", replies[at]));
            }
            events.iter().eq(made.iter().copied())
        }
        _ => false,
    };
    if fine {
        Ok(())
    } else {
        Err(format!("revision {revision} is {made:?}"))
    }
}

/// Checks that each value in the applied changes was put once, by an operation that was not
/// refused.
fn judge_values(ledger: &Ledger, operations: &[Operation]) -> Result<(), String> {
    let mut made: BTreeMap<u64, i64> = BTreeMap::new();
    for event in ledger.from(0).filter(|it| !promises::owns_key(&it.key)) {
        let Some(put) = &event.put else {
            continue;
        };
        let number = number_of(&put.value);
        let operation = number.and_then(|number| operations.get(number as usize));
        let Some((number, operation)) = number.zip(operation) else {
            return Err(format!("{event:?}: no client put it"));
        };
        if operation.value() != Some(&put.value[..]) {
            return Err(format!("{event:?} differs from the request: {operation:?}"));
        }
        if *made.entry(number).or_insert(event.revision) != event.revision {
            return Err(format!("operation {number} was applied twice: {event:?}"));
        }
        if let Outcome::Refused(_) | Outcome::NotDone(_) | Outcome::NotSwapped(..) =
            operation.outcome
        {
            return Err(format!(
                "{event:?} was applied, but the client got a refusal: {operation:?}"
            ));
        }
    }
    Ok(())
}

/// Returns the number of the operation that put a value.
pub(crate) fn number_of(value: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(value.get(..8)?.try_into().ok()?))
}

/// Checks that an operation does not have a lower revision than one that ended before it began.
fn judge_times(operations: &[Operation]) -> Result<(), String> {
    let mut ended: Vec<(u64, i64, usize)> = Vec::new();
    for (number, operation) in operations.iter().enumerate() {
        if let (Some(returned), Some((revision, _))) = (operation.returned, operation.revision()) {
            ended.push((returned, revision, number));
        }
    }
    ended.sort_unstable();
    let mut begun: Vec<usize> = (0..operations.len()).collect();
    begun.sort_unstable_by_key(|number| operations[*number].invoked);
    let mut floor = 0;
    let mut by = 0;
    let mut position = 0;
    for number in begun {
        let operation = &operations[number];
        while position < ended.len() && ended[position].0 < operation.invoked {
            if ended[position].1 > floor {
                floor = ended[position].1;
                by = ended[position].2;
            }
            position += 1;
        }
        let Some((revision, own)) = operation.revision() else {
            continue;
        };
        let serializable = operation.action.is_serializable();
        if !serializable && (revision < floor || (own && revision == floor)) {
            return Err(format!(
                "operation {number} {operation:?} has revision {revision}, but operation {by} had \
                 ended with revision {floor} before it began: {:?}",
                operations[by]
            ));
        }
    }
    Ok(())
}
