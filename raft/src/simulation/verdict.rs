//! The end of a run: ends all faults, waits until the cluster works again, and judges the run.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use varve_engine::mvcc::{MvccError, View};
use varve_types::{ApiError, KeyRange};

use super::history::{self, Action, Operation, Outcome};
use super::plan::Profile;
use super::requests;
use super::schedule::{Micros, SECOND};
use super::script::Step;
use super::world::{Checked, World};
use super::{Report, single_key};

/// Time after the end of all faults within which every client must complete a write.
const ANSWER_WITHIN_US: Micros = 60 * SECOND;

/// Time within which all members must agree, once every client has completed a write after the faults.
const AGREE_WITHIN_US: Micros = 120 * SECOND;

/// The number of simulated events between two checks whether the members' states have converged.
const LOOK_EVERY: u64 = 50;

impl World {
    /// Ends all faults, waits until the cluster answers and agrees, and judges the run.
    pub(super) fn finish(&mut self) {
        let is_healthy = matches!(
            self.plan.profile,
            Profile::Fair | Profile::Crowded | Profile::SlowDisks
        );
        if is_healthy && self.invariants.terms_led() > 1 {
            self.violation("leadership moved in a healthy cluster");
        }
        // Wait for the time that the cluster is allowed for recovering from the last failure.
        while self.plan.profile == Profile::Failovers && !self.is_calm(0) {
            self.step();
        }
        if self.plan.profile == Profile::Degraded {
            self.check_liveness();
        }
        self.heal();
        // A stalled connection's delayed messages are already scheduled, so wait until the stall is
        // over.
        while self.schedule.now() < self.network.stalled_until() {
            self.step_to_heal();
        }
        for client in &mut self.clients {
            client.done_since_heal = 0;
        }
        let start = self.schedule.now();
        while !self.clients.iter().all(|client| client.done_since_heal > 0) {
            self.step_to_heal();
            if self.schedule.now() > start + ANSWER_WITHIN_US {
                if self.waits_at_former_members() {
                    break;
                }
                let why = if self.needs_removed_member() {
                    ": the quorum needs the vote of a removed member"
                } else {
                    ""
                };
                let states = self.states();
                self.violation(&format!(
                    "clients get no answers after the faults{why}: {states}"
                ));
            }
        }
        self.is_closing = true;
        let start = self.schedule.now();
        let mut next_look = 0;
        loop {
            self.step_to_heal();
            if self.steps >= next_look {
                next_look = self.steps + LOOK_EVERY;
                if self.has_settled() {
                    break;
                }
            }
            if self.schedule.now() > start + AGREE_WITHIN_US {
                let states = self.states();
                self.violation(&format!("the members do not agree: {states}"));
            }
        }
        self.judge();
    }

    pub(super) fn step_to_heal(&mut self) {
        if self.steps.is_multiple_of(500) {
            self.start_missing();
            let ids: Vec<u64> = self.hosts.keys().copied().collect();
            for id in ids {
                self.start(id);
            }
        }
        self.step();
    }

    /// Returns whether the members agree, no leases remain, no client or defragmentation waits, and
    /// all watchers have all events.
    fn has_settled(&mut self) -> bool {
        let Some(current) = self.current() else {
            return false;
        };
        let mut nodes = current.iter().filter_map(|id| self.hosts[id].node.as_ref());
        self.clients.iter().all(|client| client.waits_for.is_none())
            && !nodes.clone().any(|node| node.is_defragmenting)
            && self.members_agree(&current)
            // Ignore errors here, because the store's integrity check reports damage.
            && nodes.all(|node| node.view().leases().unwrap_or_default().is_empty())
            && self.watchers.iter().all(|w| w.next > self.ledger.last())
    }

    /// Returns whether all clients without an answer have asked a removed member. Such a member
    /// cannot learn of its removal if it knows only other removed members.
    fn waits_at_former_members(&self) -> bool {
        let Some(current) = self.current() else {
            return false;
        };
        let mut waiting = self.clients.iter().filter(|c| c.done_since_heal == 0);
        waiting.all(|client| {
            let asked = client.waits_for.map(|(_, member)| member);
            asked.is_some_and(|member| !current.contains(&member))
        })
    }

    /// Returns whether a quorum needs the vote of a removed member that has stopped. This happens
    /// if the other members tell a member of its removal, and then forget that removal in a power
    /// loss.
    fn needs_removed_member(&self) -> bool {
        self.nodes().any(|node| {
            let conf = node.replica().raft.conf_state();
            let voters = || conf.voters.iter();
            let up = voters().filter(|id| self.node(**id).is_some()).count();
            let gone = voters().filter(|id| self.gone.contains(id)).count();
            2 * up <= conf.voters.len() && 2 * (up + gone) > conf.voters.len()
        })
    }

    /// Describes all members, clients and watchers.
    pub(super) fn states(&self) -> String {
        let mut text = String::new();
        for (id, host) in &self.hosts {
            let status = host.node.as_ref().map(|node| node.replica().status());
            text += &format!("\n{id:x} {:?}: {status:?}", host.condition);
        }
        let waiting = self.clients.iter().filter_map(|it| it.waits_for).count();
        let watchers: Vec<i64> = self.watchers.iter().map(|w| w.next).collect();
        let last = self.ledger.last();
        text + &format!("\n{waiting} clients wait; watchers at {watchers:?} of {last}")
    }

    /// Checks a store's trees, and compares its keys at `revision` with the reference history.
    pub(super) fn check_store(&self, view: &View, revision: i64) -> Checked {
        view.check()?;
        let found = requests::keys_at(view, revision)?;
        Ok(self.ledger.expect(revision, &found)?)
    }

    /// Checks a member's engine and store.
    pub(super) fn check_member(&self, id: u64) {
        if let Some(node) = &self.hosts[&id].node {
            let view = node.view();
            let engine = node.machine().backend().check();
            let checked = engine.map_err(|error| MvccError::from(error).into());
            let checked = checked.and_then(|_| self.check_store(&view, view.revision()));
            self.require_of_store(id, "the store", checked);
        }
    }

    /// Checks the stores of all members, then the clients' history.
    fn judge(&mut self) {
        let last = self.ledger.last();
        let expected = self.ledger.all_at(last);
        for id in self.current().unwrap_or_default() {
            let Some(node) = self.hosts.get(&id).and_then(|host| host.node.as_ref()) else {
                continue;
            };
            let has_bit_rot = self.hosts[&id].has_bit_rot;
            self.check_member(id);
            if node.view().revision() != last {
                self.violation(&format!("{id:x} is not at revision {last}"));
            }
            let compressed = self.counts.entry("compressed value stored");
            *compressed.or_default() += self.hosts[&id].compressed_values();
            if node.view().hash() != self.hash_of_others(id) && !has_bit_rot {
                self.violation(&format!("{id:x} has a different hash"));
            }
            if *node.members() != *node.replica().raft.membership {
                self.violation(&format!("{id:x} knows two memberships"));
            }
        }
        self.judge_history();
        let mut hasher = DefaultHasher::new();
        format!("{expected:?}").hash(&mut hasher);
        self.digest.write_u64(hasher.finish());
    }

    fn judge_history(&mut self) {
        if let Some(what) = self.wrong_change() {
            self.violation(&what);
        }
        self.require(history::judge(&self.ledger, &self.operations));
        self.judge_refusals();
        self.judge_pipelines();
        match single_key::judge(&self.operations) {
            Ok(0) => {}
            Ok(given_up) => *self.faults.entry("(search given up)").or_default() += given_up,
            Err(what) => self.violation(&what),
        }
    }

    /// Checks that the store has refused only requests that it had a reason to refuse.
    fn judge_refusals(&self) {
        let compacted = self.nodes().map(|node| node.view().compacted()).max();
        for operation in &self.operations {
            let Outcome::Refused(error) = operation.outcome else {
                continue;
            };
            let has_reason = match error {
                ApiError::Compacted => {
                    let oldest = requests::old_revisions(&operation.action).into_iter().min();
                    oldest.is_some() && oldest <= compacted
                }
                ApiError::FutureRevision => matches!(operation.action, Action::Get { .. }),
                ApiError::NoSpace => self.nodes().any(|node| node.members().quota().is_some()),
                // A long key is rejected until the cluster version allows it.
                ApiError::RequestTooLarge => self.plan.keys > 7,
                _ => false,
            };
            if !has_reason {
                self.violation(&format!("there is no reason to refuse {operation:?}"));
            }
        }
    }

    /// Checks that the writes of a connection took effect in the order sent, including those that
    /// waited for admission. Skips multi-member runs with a leader change, because a write that a
    /// former leader forwards may arrive late.
    fn judge_pipelines(&self) {
        if self.invariants.terms_led() > 1 && self.plan.profile != Profile::Single {
            return;
        }
        for pipeline in self.pipelines.values() {
            let writes = pipeline.iter().map(|number| &self.operations[*number]);
            let revisions = writes.filter_map(|write| Some(write.revision()?.0));
            if !revisions.is_sorted() {
                self.violation(&format!("one of the writes {pipeline:?} overtook another"));
            }
        }
    }

    fn hash_of_others(&self, id: u64) -> u128 {
        let others = self.current().unwrap_or_default();
        let other = others.iter().find(|other| **other != id).unwrap_or(&id);
        self.node(*other).map_or(0, |node| node.view().hash())
    }

    /// Returns the result so far.
    pub(super) fn report(&self) -> Report {
        let mut operations: BTreeMap<String, u64> = BTreeMap::new();
        let mut count = |name: &str, more: u64| *operations.entry(name.into()).or_default() += more;
        for operation in &self.operations {
            let outcome = match operation.outcome {
                Outcome::Unknown => "unknown",
                Outcome::NotDone(_) => "not done",
                Outcome::Refused(_) => "refused",
                _ => "done",
            };
            count(&format!("{} {outcome}", operation.action.name()), 1);
            for name in reached_by(operation) {
                count(name, 1);
            }
        }
        let outcomes = self.outcomes.lock();
        for (text, times) in outcomes.iter() {
            count(text, *times);
        }
        for (name, times) in self.sessions.promises.counts.iter().chain(&self.counts) {
            count(name, *times);
        }
        for watcher in &self.watchers {
            count("events watched", watcher.seen);
            count("watches resumed", watcher.resumed);
        }
        count("terms led", self.invariants.terms_led());
        count("starts", self.hosts.values().map(|h| h.lives).sum());
        let mut faults: BTreeMap<String, u64> = BTreeMap::new();
        for (name, times) in &self.faults {
            faults.insert((*name).to_owned(), *times);
        }
        faults.insert("message lost".to_owned(), self.network.lost);
        faults.insert("message sent twice".to_owned(), self.network.duplicated);
        let mut report = Report {
            digest: self.digest.finish(),
            steps: self.steps,
            simulated_us: self.schedule.now(),
            faults,
            operations,
            ..Report::default()
        };
        report.list_mechanisms(self.plan.profile);
        report
    }
}

/// Returns the tracked code paths that an operation has exercised, judging by its answer.
fn reached_by(operation: &Operation) -> Vec<&'static str> {
    if let Outcome::NotDone(ApiError::TooManyRequests) = operation.outcome {
        return vec!["write refused by the window"];
    }
    let is_txn = operation.steps().count() > 1;
    let newest = operation.revision();
    let mut names = Vec::new();
    let mut deleted = Vec::<KeyRange<'_>>::new();
    for (step, found) in operation.steps() {
        names.push(match step {
            Step::Delete { .. } if found.count > 1 => {
                deleted.push(step.range());
                if is_txn {
                    "range deleted in a transaction"
                } else {
                    "range deleted"
                }
            }
            Step::Put { key } if deleted.iter().any(|range| range.contains(key)) => {
                "key put into a deleted range"
            }
            Step::Read { revision, .. }
                if newest.is_some_and(|it| (1..it.0).contains(revision)) =>
            {
                if is_txn {
                    "old revision read in a transaction"
                } else {
                    "old revision read"
                }
            }
            _ => continue,
        });
    }
    names
}
