//! The processes of the members: how they start, fail and stop for good.

use super::event::Event;
use super::history::Outcome;
use super::host::Condition;
use super::schedule::SECOND;
use super::world::World;
use crate::data_dir::summary_file::SummaryFile;
use crate::error::RaftError;

impl World {
    /// Starts a member from its disk, unless it runs or its files are damaged.
    pub(super) fn start(&mut self, id: u64) {
        let now = self.now();
        let Some(host) = self.hosts.get_mut(&id).filter(|host| host.node.is_none()) else {
            return;
        };
        if let Condition::Damaged(_) = host.condition {
            return;
        }
        match host.start(&self.plan, now) {
            Ok(()) => {
                let life = host.lives;
                let tick_us = host.tick_us;
                let identity = host.node.as_ref().map(|node| node.handle.shared.identity);
                if identity.is_some_and(|it| SummaryFile::new(&host.config, it).read().is_some()) {
                    self.count("start from a summary of the log");
                }
                let first = self.rng.below(tick_us) + 1;
                self.schedule.after(first, Event::Tick(id, life));
                self.after_about(self.plan.checkpoint_us, Event::Checkpoint(id, life));
                self.after_about(200_000, Event::IdleTurn(id, life));
                self.trace(|world| {
                    let status = world.hosts[&id].node.as_ref().map(|n| n.replica().status());
                    format!("{id:x} starts: {status:?}")
                });
                self.check_applied(id);
            }
            Err(RaftError::Removed { .. }) => self.end(id),
            Err(error) => self.failed(id, &error),
        }
    }

    /// Handles a member's error. An error without a fault that explains it is a violation.
    pub(super) fn failed(&mut self, id: u64, error: &RaftError) {
        self.trace(|_| format!("{id:x} fails: {error}"));
        self.end_process(id);
        let Some(host) = self.hosts.get_mut(&id) else {
            return;
        };
        let life = host.lives;
        if host.has_bit_rot {
            // A real node heals only if it recognizes the error as damage.
            let is_recognized = error.is_damage() || matches!(error, RaftError::Inconsistent(_));
            let is_missed = !is_recognized && !host.had_disk_fault;
            host.condition = Condition::Damaged(error.to_string());
            self.count_fault("member refused damaged files");
            self.schedule.after(2 * SECOND, Event::Replace(id));
            if is_missed {
                self.violation(&format!(
                    "member {id:x} does not recognize its damage: {error}"
                ));
            }
        } else if host.had_disk_fault {
            self.count_fault("member stopped on disk error");
            self.schedule.after(SECOND, Event::Start(id, life));
        } else {
            self.violation(&format!("member {id:x} failed without a fault: {error}"));
        }
        self.forget_requests(id);
    }

    /// Fails all pending requests to a member whose process has exited. Their outcome is unknown.
    pub(super) fn forget_requests(&mut self, id: u64) {
        for client in 0..self.clients.len() {
            if let Some((operation, member)) = self.clients[client].waits_for
                && member == id
            {
                let outcome = Box::new(Outcome::Unknown);
                self.after_about(self.plan.latency_us, Event::Response(operation, outcome));
            }
        }
    }

    /// Stops a member that has been removed and does not lead any more.
    pub(super) fn end_if_removed(&mut self, id: u64) {
        let status = self.node(id).map(|node| node.replica().status());
        if status.is_some_and(|status| status.is_removed && !status.is_leader) {
            self.end(id);
        }
    }

    /// Stops a removed member for good.
    fn end(&mut self, id: u64) {
        self.trace(|_| format!("{id:x} stops: it was removed"));
        self.break_streams(id);
        self.hosts.remove(&id);
        self.gone.insert(id);
        self.forget_requests(id);
        // Sometimes cut the power of another member: the members that reported this removal must
        // still know of it afterwards.
        let running = self.running();
        if !self.is_healing
            && self.rng.chance(25)
            && let Some(other) = self.pick(&running)
        {
            self.count_fault("power loss after a removal");
            self.lose_power(other);
        }
    }
}
