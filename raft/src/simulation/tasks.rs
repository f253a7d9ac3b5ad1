//! Runs the members' tasks in virtual time: schedules each run, and carries out its outputs.

use std::hash::Hasher;

use varve_engine::pipeline::Next;
use varve_types::AlarmKind;

use super::event::Event;
use super::invariants::hash_of;
use super::node::{SimNode, Transmission, TurnFailure};
use super::plan::Profile;
use super::schedule::Micros;
use super::world::World;
use crate::consensus::io::TurnInput;

impl World {
    /// Schedules a run of each task that has something in its queue.
    pub(super) fn plan_turns(&mut self) {
        let now = self.now();
        for (&id, host) in &mut self.hosts {
            let Some(node) = host.node.as_mut() else {
                continue;
            };
            let life = node.life;
            if !node.planned.core && node.is_woken() {
                node.planned.core = true;
                let delay = 10 + self.rng.below(100);
                self.schedule.after(delay, Event::Turn(id, life));
            }
            if !node.planned.apply && node.has_jobs() {
                node.planned.apply = true;
                let delay = 1 + self.rng.below(2 * self.plan.apply_us);
                self.schedule.after(delay, Event::Apply(id, life));
            }
            if !node.planned.fetch && node.has_fetches() {
                node.planned.fetch = true;
                let delay = 1 + self.rng.below(2 * self.plan.sync_us);
                self.schedule.after(delay, Event::Fetch(id, life));
            }
            if node.begin_sync(now) {
                let mean = self.plan.sync_us * host.disk_factor;
                let end = self.schedule.now() + mean / 2 + self.rng.below(mean + 1);
                let end = end.max(host.disk_stuck_until);
                self.schedule.at(end, Event::SyncEnd(id, life));
            }
        }
    }

    pub(super) fn tick(&mut self, id: u64, life: u64) {
        let now = self.schedule.now();
        let Some(host) = self.hosts.get_mut(&id) else {
            return;
        };
        self.schedule.after(host.tick_us, Event::Tick(id, life));
        let is_deferred =
            host.missed_ticks == 0 && host.node.as_mut().is_some_and(SimNode::defer_tick);
        if !host.is_awake(now) {
            // Count the missed tick. Like a real node, the member later catches up on at most one
            // heartbeat interval of ticks.
            let missed = host.missed_ticks + u64::from(!is_deferred);
            host.missed_ticks = missed.min(self.plan.heartbeat_ticks);
            return;
        }
        let ticks = 1 + std::mem::take(&mut host.missed_ticks);
        if is_deferred {
            *self.counts.entry("tick deferred").or_default() += 1;
        } else {
            (0..ticks).for_each(|_| self.input(id, TurnInput::Tick));
        }
        self.with_node(id, |node| node.count_disk_ticks(ticks));
        self.check_stalled_leader(id);
    }

    /// Runs a member's core and sends its messages.
    pub(super) fn turn(&mut self, id: u64) {
        self.hold_old_version(id);
        let Some(node) = self.hosts.get_mut(&id).and_then(|host| host.node.as_mut()) else {
            return;
        };
        let turn = node.turn(&mut self.invariants);
        let life = node.life;
        let sent = node.take_sent();
        match turn {
            Ok(()) => {}
            Err(TurnFailure::Member(error)) => return self.failed(id, &error),
            Err(TurnFailure::Violation(what)) => self.violation(&what),
        }
        self.check_commit_is_durable(id);
        for (to, payload) in sent {
            match payload {
                Transmission::Messages(messages) => {
                    for bytes in messages {
                        self.digest.write_u64(hash_of(&bytes));
                        self.send(id, life, to, bytes);
                    }
                }
                Transmission::Snapshot(stream) => self.send_snapshot(id, to, stream),
            }
        }
        self.end_if_removed(id);
    }

    /// Checks that a quorum has synced the last entry that a member counts as committed. A member
    /// that is down is assumed to have synced it. The check is skipped in profiles that change the
    /// membership, because an entry's voters are unknown there.
    fn check_commit_is_durable(&self, id: u64) {
        let Some(node) = self.node(id) else { return };
        let index = node.replica().raft.commit_index();
        let term = node.replica().raft.log().term_at(index);
        let lacks = |node: &&SimNode| {
            let log = node.replica().raft.log();
            let is_synced = log.slot(index).is_some_and(|slot| slot.lsn != 0);
            index >= log.first() && !(is_synced && log.term_at(index) == term)
        };
        let is_fixed = !matches!(self.plan.profile, Profile::Membership | Profile::BitRot);
        if is_fixed && 2 * self.nodes().filter(lacks).count() >= self.hosts.len() {
            self.violation(&format!(
                "member {id:x} has committed entry {index}, which no quorum has synced"
            ));
        }
    }

    pub(super) fn sync_end(&mut self, id: u64, life: u64) {
        let stuck = self.hosts[&id].disk_stuck_until;
        if stuck > self.schedule.now() {
            return self.schedule.at(stuck, Event::SyncEnd(id, life));
        }
        let now = self.now();
        let mut waits = false;
        self.with_node(id, |node| {
            waits = node.end_sync(now);
            node.is_syncing = waits;
        });
        if waits {
            self.schedule.after(500_000, Event::SyncEnd(id, life));
        }
        let is_quiet = self.node(id).is_some_and(|node| node.is_quiet(now));
        if is_quiet && self.rng.chance(50) {
            self.count("turn run by the log's thread");
            self.turn(id);
        }
    }

    /// Runs a member's applier and checks the state that it reached.
    pub(super) fn apply(&mut self, id: u64, life: u64) {
        let now = self.now();
        let Some(host) = self.hosts.get_mut(&id) else {
            return;
        };
        host.set_clock(self.schedule.now());
        let Some(node) = host.node.as_mut() else {
            return;
        };
        match node.apply(now) {
            // The disk is full: try again later.
            Ok(Next::Within(delay)) if node.has_jobs() => {
                node.planned.apply = true;
                let delay = delay.as_micros() as Micros + 1;
                self.schedule.after(delay, Event::Apply(id, life));
            }
            Ok(_) => {}
            Err(error) => return self.failed(id, &error),
        }
        if node.has_inputs() && !node.is_woken() {
            self.count("batch applied without waking the core");
        }
        self.notify_watchers(id);
        self.check_applied(id);
    }

    pub(super) fn fetch(&mut self, id: u64) {
        self.count("entries read back from the log");
        if self.rng.chance(10) {
            self.count("unreadable entry replaced by a snapshot");
            self.with_node(id, SimNode::fail_fetch);
        }
        let now = self.now();
        let mut done = Ok(());
        self.with_node(id, |node| done = node.fetch(now));
        if let Err(error) = done {
            self.failed(id, &error);
        }
    }

    pub(super) fn check_applied(&mut self, id: u64) {
        if let Some(node) = self.hosts.get(&id).and_then(|host| host.node.as_ref()) {
            let mut checked = if self.skips_state_check {
                Ok(())
            } else {
                self.invariants.after_apply(node)
            };
            let members = node.members();
            let mut alarms = members.alarms();
            if let Some(alarm) = alarms.find(|alarm| alarm.kind == AlarmKind::Corrupt) {
                checked = checked.and(Err(format!(
                    "the members found that their states differ: {alarm:x?}"
                )));
            }
            self.require(checked);
        }
    }

    /// Returns the time until the next run of the maintenance task. As in a node, a defragmentation
    /// shortens this time.
    fn maintenance_delay(&mut self, id: u64, mean: Micros) -> Micros {
        let node = self.hosts[&id].node.as_ref();
        let is_awaited = node.is_some_and(|node| node.is_defragmenting);
        self.random_delay(if is_awaited { 50_000 } else { mean })
    }

    pub(super) fn checkpoint(&mut self, id: u64, life: u64) {
        let delay = self.maintenance_delay(id, self.plan.checkpoint_us);
        self.schedule.after(delay, Event::Checkpoint(id, life));
        let now = self.now();
        let mut done = Ok(());
        self.with_node(id, |node| done = node.checkpoint(now));
        if let Err(error) = done {
            self.failed(id, &error);
        }
    }

    pub(super) fn idle_turn(&mut self, id: u64, life: u64) {
        let delay = self.maintenance_delay(id, 300_000);
        self.schedule.after(delay, Event::IdleTurn(id, life));
        let now = self.now();
        let mut done = Ok(());
        self.with_node(id, |node| done = node.idle_turn(now));
        self.publish_member(id);
        self.raise_version(id);
        if let Err(error) = done {
            self.failed(id, &error);
        }
    }
}
