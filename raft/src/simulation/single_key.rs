//! Checks that the history of each key is linearizable, without looking at revisions.
//!
//! This is the search of Wing and Gong with the cache of Lowe ("Testing for linearizability",
//! 2017), like in Porcupine. It picks an operation that could come first, continues with the
//! others, and goes back if that fails. It never visits the same set of operations with the same
//! value twice.
//!
//! An operation with an unknown outcome has no end time, so it can come at any point after its
//! beginning. An unknown put whose value no client ever saw is left out. That is safe, because
//! every reply that depends on a value also contains that value.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::history::{Action, Condition, Operation, Outcome, Version, number_of};
use super::script::Step;

/// Maximum states that the linearizability search visits before it gives up.
const MAX_STATES: usize = 200_000;

/// The number of the operation that put the key's present value. `None` if there is no value.
type Writer = Option<u64>;

#[derive(Debug, Clone, Copy)]
enum Effect {
    /// Replaces the value. Returns the old one unless the outcome is unknown.
    Put(u64, Option<Writer>),
    /// Removes the value. Returns the old one unless the outcome is unknown.
    Delete(Option<Writer>),
    Read(Writer),
    /// The operation returned a result that no value of the key allows.
    Impossible,
}

#[derive(Debug, Clone, Copy)]
struct KeyOp {
    number: usize,
    invoked: u64,
    returned: u64,
    effect: Effect,
}

/// The result of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SearchResult {
    Linearizable,
    NotLinearizable,
    /// The search exceeded its limit on visited states.
    GivenUp,
}

/// Checks the history of each key. Returns for how many keys the search gave up. Fails at the first
/// key whose history is not linearizable.
pub fn judge(operations: &[Operation]) -> Result<u64, String> {
    let mut keys: BTreeMap<&[u8], Vec<KeyOp>> = BTreeMap::new();
    let mut known = BTreeSet::new();
    for (number, operation) in operations.iter().enumerate() {
        let effects = effects(number, operation, &BTreeSet::new());
        known.extend(effects.into_iter().map(|(key, _)| key));
    }
    for (number, operation) in operations.iter().enumerate() {
        for (key, effect) in effects(number, operation, &known) {
            keys.entry(key).or_default().push(KeyOp {
                number,
                invoked: operation.invoked,
                returned: match operation.outcome {
                    Outcome::Unknown => u64::MAX,
                    _ => operation.returned.unwrap_or(u64::MAX),
                },
                effect,
            });
        }
    }
    let mut given_up = 0;
    for (key, entries) in keys {
        let entries = without_unseen(entries);
        match search(&entries) {
            SearchResult::Linearizable => {}
            SearchResult::GivenUp => given_up += 1,
            SearchResult::NotLinearizable => {
                let text: Vec<String> = entries.iter().map(|entry| format!("{entry:?}")).collect();
                return Err(format!(
                    "the history of key {key:?} is not linearizable:\n{}",
                    text.join("\n")
                ));
            }
        }
    }
    Ok(given_up)
}

fn writer_of(version: Option<&Version>) -> Writer {
    version.and_then(|version| number_of(&version.value))
}

/// Returns the effect of an operation on each of its keys. A deletion of a range affects the `known`
/// keys in it.
fn effects<'a>(
    number: usize,
    operation: &'a Operation,
    known: &BTreeSet<&'a [u8]>,
) -> Vec<(&'a [u8], Effect)> {
    let own = number as u64;
    match (&operation.action, &operation.outcome) {
        (Action::Put { key, .. }, Outcome::Put(_, old)) => {
            vec![(key, Effect::Put(own, Some(writer_of(old.as_ref()))))]
        }
        (Action::Put { key, .. }, Outcome::Unknown) => vec![(key, Effect::Put(own, None))],
        (Action::Delete { key }, Outcome::Deleted(_, old)) => {
            vec![(key, Effect::Delete(Some(writer_of(old.first()))))]
        }
        (Action::Delete { key }, Outcome::Unknown) => vec![(key, Effect::Delete(None))],
        (
            Action::Txn {
                keys, condition, ..
            },
            Outcome::Swapped(_, old),
        ) => {
            let mut effects = Vec::new();
            for (index, (key, old)) in keys.iter().zip(old).enumerate() {
                let seen = writer_of(old.as_ref());
                let fits = index > 0
                    || match condition {
                        Condition::Exists => seen.is_some(),
                        Condition::Absent => seen.is_none(),
                        Condition::Value(value) => seen == number_of(value),
                        Condition::Modified(_) => true,
                    };
                let effect = if fits {
                    Effect::Put(own, Some(seen))
                } else {
                    Effect::Impossible
                };
                effects.push((&key[..], effect));
            }
            effects
        }
        (Action::Txn { keys, .. }, Outcome::NotSwapped(_, found)) => {
            vec![(&keys[0], Effect::Read(writer_of(found.as_ref())))]
        }
        (Action::Txn { keys, .. }, Outcome::Unknown) => keys
            .iter()
            .map(|key| (&key[..], Effect::Put(own, None)))
            .collect(),
        (
            Action::Get {
                key,
                serializable: false,
                revision: 0,
            },
            Outcome::Read(_, found),
        ) => vec![(key, Effect::Read(writer_of(found.as_ref())))],
        (Action::Script { steps, .. }, Outcome::Played(..) | Outcome::Unknown) => {
            let mut effects = Vec::new();
            let mut replies = operation.steps();
            for step in steps {
                let found = replies.next().map(|(_, found)| &found.keys);
                let old = |key: &[u8]| {
                    let found = found?;
                    let at = found.binary_search_by(|(it, _)| it[..].cmp(key));
                    Some(writer_of(at.ok().map(|at| &found[at].1)))
                };
                match step {
                    Step::Put { key } => effects.push((&key[..], Effect::Put(own, old(key)))),
                    Step::Delete { prev_kv, .. } => {
                        let keys = known.range::<[u8], _>(step.range().bounds());
                        let old = |key| prev_kv.then(|| old(key)).flatten();
                        effects.extend(keys.map(|key| (*key, Effect::Delete(old(key)))));
                    }
                    Step::Read { .. } => {}
                }
            }
            effects
        }
        _ => Vec::new(),
    }
}

/// Removes the puts with unknown outcome whose value no client saw. Each other put with unknown
/// outcome gets an end time: the earliest end of an operation that saw its value.
fn without_unseen(entries: Vec<KeyOp>) -> Vec<KeyOp> {
    let mut seen: BTreeMap<u64, u64> = BTreeMap::new();
    for entry in &entries {
        if let Effect::Put(_, Some(Some(value)))
        | Effect::Delete(Some(Some(value)))
        | Effect::Read(Some(value)) = entry.effect
        {
            let first = seen.entry(value).or_insert(u64::MAX);
            *first = entry.returned.min(*first);
        }
    }
    let if_seen = |mut entry: KeyOp| {
        if let Effect::Put(own, None) = entry.effect {
            entry.returned = *seen.get(&own)?;
        }
        Some(entry)
    };
    entries.into_iter().filter_map(if_seen).collect()
}

/// Returns the operation whose value the key holds after `effect`, or `None` if the effect is
/// impossible in `state`.
fn after(effect: Effect, state: Writer) -> Option<Writer> {
    match effect {
        Effect::Put(own, old) => old.is_none_or(|old| old == state).then_some(Some(own)),
        Effect::Delete(old) => old.is_none_or(|old| old == state).then_some(None),
        Effect::Read(value) => (value == state).then_some(state),
        Effect::Impossible => None,
    }
}

fn search(entries: &[KeyOp]) -> SearchResult {
    let mut order: Vec<&KeyOp> = entries.iter().collect();
    order.sort_unstable_by_key(|entry| (entry.invoked, entry.number));
    let mut done = vec![0u64; order.len().div_ceil(64)];
    let is_done = |done: &[u64], at: usize| done[at / 64] >> (at % 64) & 1 == 1;
    let mut state: Writer = None;
    let mut tried: HashSet<(Vec<u64>, Writer)> = HashSet::new();
    // The operations chosen so far, each with the state before it.
    let mut path: Vec<(usize, Writer)> = Vec::new();
    let mut from = 0;
    let mut first_open = 0;
    loop {
        while first_open < order.len() && is_done(&done, first_open) {
            first_open += 1;
        }
        if first_open == order.len() {
            return SearchResult::Linearizable;
        }
        // The next operation in the order must have begun before any other unordered operation
        // finished.
        let mut deadline = u64::MAX;
        let mut chosen = None;
        for (at, entry) in order.iter().enumerate().skip(first_open) {
            if entry.invoked > deadline {
                break;
            }
            if !is_done(&done, at) {
                deadline = deadline.min(entry.returned);
            }
        }
        for (at, entry) in order.iter().enumerate().skip(first_open.max(from)) {
            if entry.invoked > deadline {
                break;
            }
            if !is_done(&done, at)
                && let Some(next) = after(entry.effect, state)
            {
                done[at / 64] |= 1 << (at % 64);
                if tried.insert((done.clone(), next)) {
                    chosen = Some((at, next));
                    break;
                }
                done[at / 64] &= !(1 << (at % 64));
            }
        }
        if tried.len() > MAX_STATES {
            return SearchResult::GivenUp;
        }
        match chosen {
            Some((at, next)) => {
                path.push((at, state));
                state = next;
                from = 0;
            }
            None => {
                let Some((at, before)) = path.pop() else {
                    return SearchResult::NotLinearizable;
                };
                done[at / 64] &= !(1 << (at % 64));
                state = before;
                from = at + 1;
                first_open = first_open.min(at);
            }
        }
    }
}
