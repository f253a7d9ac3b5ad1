//! The simulated clients. Each runs one operation after another, at any member.

use std::hash::Hash;

use varve_engine::disk::sim::Rng;
use varve_types::{ApiError, KeyRange};

use super::event::Event;
use super::history::{Action, Condition, Operation, Outcome};
use super::plan::Profile;
use super::requests;
use super::schedule::Micros;
use super::script::Step;
use super::world::World;

/// Number of connections to each member. The clients share them, so that their writes are pipelined.
const CONNECTIONS: usize = 3;

/// The deadline of an impatient client. It is shorter than an election.
const SHORT_TIMEOUT_US: Micros = 300_000;

/// The lengths of objects, whose updates are proposed as deltas. A long one is created from a frame.
const OBJECT_BYTES: [usize; 2] = [1_100, 16_500];

impl World {
    /// Schedules the delivery of the members' answers to their clients.
    pub(super) fn deliver_answers(&mut self) {
        for (operation, outcome) in self.answers.take() {
            if matches!(outcome, Outcome::Refused(ApiError::Timeout)) {
                self.count("abandoned write left out");
            }
            let outcome = Box::new(outcome);
            self.after_about(self.plan.latency_us, Event::Response(operation, outcome));
        }
    }

    /// Lets a client begin its next operation.
    pub(super) fn client(&mut self, client: usize) {
        if self.is_closing || self.clients[client].waits_for.is_some() {
            return;
        }
        let running = self.running();
        let Some(member) = self.pick(&running) else {
            return self.after_about(100_000, Event::Client(client));
        };
        match self.rng.below(1000) {
            0..250 => self.read_slowly(member),
            250..270 => self.back_up(member),
            270..272 => self.defragment(member),
            _ => {}
        }
        let action = self.choose_action();
        let operation = self.operations.len();
        self.operations.push(Operation {
            action,
            invoked: self.steps,
            returned: None,
            outcome: Outcome::Unknown,
        });
        self.client_of.push(client);
        self.clients[client].waits_for = Some((operation, member));
        let life = self.hosts[&member].lives;
        let request = Event::Request(operation, member, life);
        self.after_about(self.plan.latency_us, request);
        let timeout = match self.plan.profile.impatience_interval() {
            Some(interval) if operation.is_multiple_of(interval) => SHORT_TIMEOUT_US,
            _ => self.plan.request_timeout_us,
        };
        self.schedule.after(timeout, Event::GiveUp(operation));
    }

    /// Makes a client abandon an operation. The member that got the request can detect that.
    pub(super) fn give_up(&mut self, operation: usize) {
        if self.operations[operation].returned.is_none() {
            self.callers.give_up(operation);
            self.response(operation, Outcome::Unknown);
        }
    }

    /// Delivers a request to its member.
    pub(super) fn request(&mut self, number: usize, member: u64, life: u64) {
        if !self.is_alive(member, life) {
            let refused = Outcome::NotDone(ApiError::Stopped);
            return self.response(number, refused);
        }
        let Some(node) = &self.hosts[&member].node else {
            return;
        };
        let action = &self.operations[number].action;
        let connection = (self.client_of[number] % CONNECTIONS) as u64;
        let caller = (connection, self.callers.abandoned(number));
        let deletes = |step: &Step| matches!(step, Step::Delete { .. });
        match action {
            _ if action.is_serializable() => {
                // The reader does not wait, as if its catch-up had timed out.
                let is_behind = node.handle.shared.ask_for_deferred().is_some();
                let outcome = requests::read(&node.view(), action);
                if is_behind {
                    self.count("deferred entries released for a reader");
                }
                self.response(number, outcome);
            }
            Action::Script { steps, .. } if steps.iter().any(deletes) && self.rng.chance(20) => {
                let handle = node.handle.clone();
                let answers = self.answers.clone();
                let action = action.clone();
                requests::announce(&node.handle, steps, move |surveyed| match surveyed {
                    Ok(()) => requests::send(&handle, caller, number, &action, &answers),
                    Err(error) => answers.push((number, Outcome::NotDone(error))),
                });
            }
            _ => {
                requests::send(&node.handle, caller, number, action, &self.answers);
                if action.is_write() {
                    let pipeline = self.pipelines.entry((member, life, connection));
                    pipeline.or_default().push(number);
                }
                if let Action::Txn {
                    condition: Condition::Modified(revision),
                    value,
                    ..
                } = action
                    && OBJECT_BYTES.contains(&value.len())
                    && *revision > node.view().revision()
                {
                    self.count("update at a member that lacks the former version");
                }
            }
        }
    }

    /// Delivers an answer to its client and records the outcome.
    pub(super) fn response(&mut self, number: usize, outcome: Outcome) {
        let client = self.client_of[number];
        let awaited = self.clients[client].waits_for;
        let Some((_, member)) = awaited.filter(|(waits, _)| *waits == number) else {
            return; // the client has abandoned this operation
        };
        if let Outcome::Failed(what) = &outcome {
            let had_bit_rot = self.hosts.get(&member).is_none_or(|host| host.has_bit_rot);
            if !had_bit_rot {
                self.violation(&format!("operation {number}: {what}"));
            }
        }
        self.trace(|_| format!("operation {number}: {outcome:?}"));
        outcome.hash(&mut self.digest);
        self.clients[client].waits_for = None;
        let is_done = !matches!(outcome, Outcome::Unknown | Outcome::NotDone(_));
        if is_done && self.operations[number].action.is_write() {
            self.callers.acknowledge(number);
            let now = self.schedule.now();
            let term = self.invariants.terms_led();
            self.sessions.promises.served(now, term);
            self.clients[client].done_since_heal += u64::from(self.is_healing);
        }
        self.operations[number].outcome = outcome;
        self.operations[number].returned = Some(self.steps);
        self.after_about(self.plan.think_us, Event::Client(client));
    }

    fn choose_action(&mut self) -> Action {
        let key = self.random_key();
        let last = self.ledger.last();
        let serializable = self.rng.chance(40);
        match self.rng.below(100) {
            0..=5 => self.choose_update(key),
            6..=33 => Action::Put {
                key,
                value: self.choose_value(),
            },
            34..=37 => Action::Delete { key },
            38..=50 => {
                let condition = self.choose_condition(&key);
                let mut keys = vec![key];
                if self.rng.chance(30) {
                    keys.push(self.random_key());
                    keys.dedup();
                }
                let value = self.choose_value();
                Action::Txn {
                    condition,
                    keys,
                    value,
                }
            }
            51..=62 => Action::Script {
                steps: self.choose_steps(),
                value: self.choose_value(),
            },
            63..=86 => Action::Get {
                key,
                serializable,
                revision: 0,
            },
            87..=90 => Action::Get {
                key,
                serializable,
                revision: 1 + self.rng.below(last as u64 + 1) as i64,
            },
            91..=97 => Action::Range { serializable },
            _ => Action::Compact {
                revision: self.recent_revision(20),
            },
        }
    }

    /// Returns a write as Kubernetes makes it: a small change of an object, if its revision is the
    /// expected one. If no key has an object, `key` gets one.
    fn choose_update(&mut self, key: Vec<u8>) -> Action {
        let last = self.ledger.last();
        let mut newest = self.ledger.within(KeyRange::From(b"x"), last);
        let object = newest.find(|(_, version)| OBJECT_BYTES.contains(&version.value.len()));
        let mut value = (self.operations.len() as u64).to_be_bytes().to_vec();
        let key = object.map_or(key, |(key, _)| key.to_vec());
        if let Some((_, former)) = object {
            value.extend_from_slice(&former.value[value.len()..]);
        } else {
            let length = OBJECT_BYTES[usize::from(self.rng.chance(10))];
            value.resize_with(length, || self.rng.below(16) as u8);
        }
        Action::Txn {
            condition: Condition::Modified(self.ledger.at(&key, last).map_or(0, |it| it.modified)),
            keys: vec![key],
            value,
        }
    }

    /// Returns the value for the next operation. Some values resemble those of nearby operations,
    /// and a few are long enough for LZ4.
    fn choose_value(&mut self) -> Vec<u8> {
        let number = self.operations.len() as u64;
        let mut value = number.to_be_bytes().to_vec();
        if self.has_bulky_values() {
            let length = self.rng.below(4_000);
            value.extend((0..length).map(|_| self.rng.below(256) as u8));
            return value;
        }
        if self.rng.chance(15) {
            let mut text = Rng::new(number / 50 + self.rng.below(2));
            let length = 200 + self.rng.below(1_200);
            value.extend((0..length).map(|_| text.below(16) as u8));
            return value;
        }
        let long = if self.rng.below(40) == 0 { 6_000 } else { 160 };
        value.resize(8 + self.rng.below(long) as usize, number as u8);
        value
    }

    /// Returns whether this run uses long, incompressible values. Without them, few runs would
    /// leave enough dead values to trigger value-log garbage collection.
    fn has_bulky_values(&self) -> bool {
        self.plan.profile == Profile::Everything && self.seed % 7 == 6
    }

    fn recent_revision(&mut self, most_behind: u64) -> i64 {
        (self.ledger.last() - self.rng.below(most_behind) as i64).max(1)
    }

    /// Returns the operations of a random transaction (a script). A few transactions are long, to
    /// exercise the budget that their reads share.
    fn choose_steps(&mut self) -> Vec<Step> {
        let count = [1, 1, 1, 1, 2, 2, 3, 4, 6, 40][self.rng.below(10) as usize];
        let mut steps = Vec::<Step>::new();
        let old = self.recent_revision(8);
        while steps.len() < count {
            let one = self.random_key();
            let other = self.random_key();
            let (key, end) = if self.rng.chance(25) {
                (one, vec![0])
            } else {
                (
                    one.clone().min(other.clone()),
                    [one.max(other), vec![0]].concat(),
                )
            };
            let step = match self.rng.below(if steps.len() < 6 { 10 } else { 4 }) {
                kind @ 0..4 => Step::Read {
                    key,
                    end,
                    revision: if kind == 0 { 0 } else { old },
                    limit: self.rng.below(3) as i64,
                },
                4..7 => Step::Put { key },
                kind => Step::Delete {
                    key,
                    end,
                    prev_kv: kind > 7,
                },
            };
            let conflicts = |other: &Step| step.excludes(other) || other.excludes(&step);
            if !steps.iter().any(conflicts) {
                steps.push(step);
            }
        }
        steps
    }

    fn choose_condition(&mut self, key: &[u8]) -> Condition {
        let version = self.ledger.at(key, self.ledger.last()).cloned();
        match (self.rng.below(4), version) {
            (0, _) => Condition::Exists,
            (1, _) => Condition::Absent,
            (2, Some(version)) => Condition::Value(version.value),
            (_, version) => Condition::Modified(version.map_or(0, |v| v.modified)),
        }
    }
}
