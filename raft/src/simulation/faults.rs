//! Random faults of networks, disks and processes, and their repair.

use std::path::{Path, PathBuf};

use varve_engine::disk::sim::FaultOn;
use varve_engine::disk::{Disk, OpenMode};

use super::event::{Event, Repair};
use super::host::{self, Condition, EIO, fault};
use super::network::Link;
use super::node::Planned;
use super::node::SimNode;
use super::plan::Profile;
use super::schedule::{Micros, SECOND};
use super::world::World;
use crate::consensus::io::TurnInput;

/// Space that a full disk has left.
const SPACE_LEFT_BYTES: u64 = 8 << 10;

impl World {
    /// Begins a random fault of the run's profile and schedules the next one.
    pub(super) fn fault(&mut self) {
        if self.is_healing {
            return;
        }
        self.after_about(self.plan.fault_us, Event::Fault);
        let ids: Vec<u64> = self.hosts.keys().copied().collect();
        let Some(id) = self.pick(&ids) else {
            return;
        };
        // Prefer the leader, because faults there find more bugs.
        let leader = self.leader().filter(|_| self.rng.chance(30));
        let id = leader.unwrap_or(id);
        match self.plan.profile {
            Profile::Fair | Profile::Crowded => {}
            Profile::SlowDisks => self.slow_disk_for_a_sync(id),
            Profile::StuckDisks => self.stick_one_disk(leader.or(self.leader()).unwrap_or(id)),
            Profile::FullStores => self.stall_one_store(leader.or(self.leader()).unwrap_or(id)),
            Profile::Pauses => self.pause_one(id),
            Profile::Failovers => self.fail_one(id),
            Profile::BadLinks => self.spoil_links(id),
            Profile::Network => self.network_fault(id),
            Profile::Disks | Profile::Single => self.disk_fault(id),
            Profile::BitRot if self.rng.chance(25) => self.flip_bits(id),
            _ if self.rng.chance(50) => self.network_fault(id),
            _ => self.disk_fault(id),
        }
    }

    pub(super) fn leader(&self) -> Option<u64> {
        let leader = self.nodes().find(|node| node.replica().raft.is_leader());
        leader.map(|node| node.id)
    }

    fn network_fault(&mut self, id: u64) {
        let others: Vec<u64> = self.hosts.keys().copied().filter(|o| *o != id).collect();
        let long = self.random_delay(2 * SECOND);
        match self.rng.below(12) {
            0 => self.cut_off(id, long),
            1 => {
                self.count_fault("partition");
                let mut links = Vec::new();
                let ids = self.hosts.keys().copied();
                let (left, right): (Vec<_>, Vec<_>) = ids.partition(|_| self.rng.chance(50));
                for one in left {
                    links.extend(right.iter().flat_map(|&other| [(one, other), (other, one)]));
                }
                self.cut(links, long);
            }
            2 => {
                self.count_fault("member cannot send");
                self.cut(others.iter().map(|other| (id, *other)).collect(), long);
            }
            3 => {
                self.count_fault("member cannot receive");
                self.cut(others.iter().map(|other| (*other, id)).collect(), long);
            }
            4 => {
                self.count_fault("one-way link cut");
                if let Some(other) = self.pick(&others) {
                    self.cut(vec![(id, other)], long);
                }
            }
            5 => {
                self.count_fault("slow link");
                if let Some(other) = self.pick(&others) {
                    let factor = 10 + self.rng.below(200);
                    self.network.slow((id, other), factor);
                    self.schedule
                        .after(long, Event::Repair(Repair::LinkSpeed((id, other))));
                }
            }
            6 => {
                self.count_fault("connections broken");
                for other in others {
                    self.reset((id, other));
                    self.reset((other, id));
                    // A proxy or a firewall may refuse the next connection.
                    if self.rng.chance(30) {
                        self.input(other, TurnInput::Down(id));
                    }
                }
            }
            7 => self.pause(id),
            8 => self.send_nonsense(id),
            9 => {
                self.count_fault("links stalled");
                for other in others {
                    let until = self.schedule.now() + self.random_delay(SECOND);
                    self.network.stall((other, id), until);
                }
            }
            10 => {
                self.count_fault("narrow link");
                if let Some(other) = self.pick(&others) {
                    let rate = 30_000 + self.rng.below(300_000);
                    self.narrow((id, other), rate, long);
                }
            }
            _ => {
                self.count_fault("clock drift");
                let tick_us = host::drifted(&self.plan, &mut self.rng);
                self.with_host(id, |host| host.tick_us = tick_us);
            }
        }
    }

    /// Cuts all links of a member, in both directions.
    pub(super) fn cut_off(&mut self, id: u64, long: Micros) {
        self.count_fault("member cut off");
        let others = self.hosts.keys().filter(|other| **other != id);
        let links = others.flat_map(|other| [(id, *other), (*other, id)]);
        self.cut(links.collect(), long);
    }

    pub(super) fn cut(&mut self, links: Vec<Link>, long: Micros) {
        self.network.cut(&links);
        self.schedule
            .after(long, Event::Repair(Repair::Links(links)));
    }

    fn disk_fault(&mut self, id: u64) {
        match self.rng.below(13) {
            0..=3 => {
                self.count_fault("power loss");
                self.lose_power(id);
            }
            4 => {
                self.count_fault("power loss of all");
                for id in self.running() {
                    self.lose_power(id);
                }
            }
            5 if self.rng.chance(50) => {
                self.count_fault("orderly stop");
                self.with_node(id, SimNode::stop);
                self.kill(id);
            }
            5 => {
                self.count_fault("kill");
                self.kill(id);
            }
            6 => self.slow_disk(id),
            7 => {
                self.count_fault("disk stuck");
                let until = self.schedule.now() + self.random_delay(3 * SECOND);
                self.with_host(id, |host| host.disk_stuck_until = until);
            }
            8 => self.disk_error(id),
            9 if self.rng.chance(50) => {
                self.count_fault("log full");
                // Keep the fault for 10 s, because the log takes a while to fill its last segment.
                self.with_faulty_disk_for(id, 10 * SECOND, host::Host::fill_log);
            }
            9 => {
                self.count_fault("disk full");
                self.with_faulty_disk(id, |host| {
                    let used = host.disk.used_bytes();
                    host.disk.set_capacity(Some(used + SPACE_LEFT_BYTES));
                });
            }
            10 => {
                self.count_fault("leadership handed over");
                self.input(id, TurnInput::HandOver);
            }
            11 => {
                self.count_fault("store full");
                self.with_faulty_disk(id, host::Host::fill_store);
            }
            _ => self.pause(id),
        }
    }

    fn slow_disk(&mut self, id: u64) {
        self.count_fault("slow disk");
        let factor = 10 + self.rng.below(100);
        let long = self.random_delay(3 * SECOND);
        if let Some(host) = self.hosts.get_mut(&id) {
            host.disk_factor = factor;
            let repair = Event::Repair(Repair::DiskSpeed(id));
            self.schedule.after(long, repair);
        }
    }

    fn disk_error(&mut self, id: u64) {
        let on = [FaultOn::Sync, FaultOn::Write, FaultOn::SyncDir][self.rng.below(3) as usize];
        let path = ["wal", "store-", ""][self.rng.below(3) as usize];
        let after = self.rng.below(10);
        self.count_fault("disk error");
        self.with_faulty_disk(id, |host| {
            host.disk.inject(fault(on, after, path, EIO));
            host.note_sync_failure(on, path);
        });
    }

    fn with_faulty_disk(&mut self, id: u64, act: impl FnOnce(&mut host::Host)) {
        self.with_faulty_disk_for(id, 2 * SECOND, act);
    }

    fn with_faulty_disk_for(&mut self, id: u64, mean: Micros, act: impl FnOnce(&mut host::Host)) {
        let long = self.random_delay(mean);
        if let Some(host) = self.hosts.get_mut(&id) {
            host.has_disk_fault = true;
            host.had_disk_fault = true;
            act(host);
            self.schedule.after(long, Event::Repair(Repair::Disk(id)));
        }
    }

    /// Stops a member and flips bits in its files. This happens once in a run, because the others
    /// can replace only one damaged member. Does nothing while the member has a log write in
    /// progress, because recovery could not tell the flipped bits from a torn write.
    fn flip_bits(&mut self, id: u64) {
        let has_enough_members = self.current().is_some_and(|current| current.len() >= 3);
        let is_first = !self.faults.contains_key("bit rot");
        let Some(host) = self.hosts.get_mut(&id) else {
            return;
        };
        let Some(node) = host.node.as_mut().filter(|node| !node.is_syncing) else {
            return;
        };
        if !has_enough_members || !is_first || host.had_disk_fault {
            return;
        }
        node.mark();
        let disk = host.disk.clone();
        self.count_fault("bit rot");
        self.kill(id);
        let mut files = Vec::new();
        for dir in ["/data", "/data/wal"] {
            let dir = Path::new(dir);
            for name in disk.list(dir).unwrap_or_default() {
                let path: PathBuf = dir.join(name);
                let file = disk.open(&path, OpenMode::Existing);
                if let Ok(length) = file.and_then(|file| file.len())
                    && length > 0
                {
                    files.push((path, length));
                }
            }
        }
        for _ in 0..=self.rng.below(4) {
            let position = self.rng.below(files.len().max(1) as u64) as usize;
            let Some((path, length)) = files.get(position) else {
                continue;
            };
            // Most of a file is empty, so prefer its beginning.
            let within = if self.rng.chance(50) {
                *length
            } else {
                (*length).min(32 << 10)
            };
            let offset = self.rng.below(within);
            let xor = 1 + self.rng.below(255) as u8;
            self.trace(|_| format!("flip bits of {} at {offset}", path.display()));
            if disk.corrupt(path, offset, xor).is_ok()
                && let Some(host) = self.hosts.get_mut(&id)
            {
                host.has_bit_rot = true;
            }
        }
    }

    /// Cuts the power of a member's machine, and restarts the member later.
    pub(super) fn lose_power(&mut self, id: u64) {
        self.break_streams(id);
        let now = self.now();
        if let Some(host) = self.hosts.get_mut(&id)
            && !matches!(host.condition, Condition::Damaged(_))
        {
            host.lose_power(&mut self.rng, now);
            self.restart_later(id);
        }
    }

    /// Kills a member's process, and restarts it later.
    fn kill(&mut self, id: u64) {
        if self.node(id).is_some() {
            self.end_process(id);
            self.restart_later(id);
        }
    }

    /// Kills a member's process. Its machine keeps running, and refuses connections.
    pub(super) fn end_process(&mut self, id: u64) {
        self.break_streams(id);
        self.break_connections(id);
        let now = self.now();
        self.with_host(id, |host| host.kill(now));
    }

    fn restart_later(&mut self, id: u64) {
        self.forget_requests(id);
        let long = [50_000, SECOND, 8 * SECOND][self.rng.below(3) as usize];
        self.after_about(long, Event::Start(id, self.hosts[&id].lives));
    }

    pub(super) fn repair(&mut self, repair: Repair) {
        match repair {
            Repair::Links(links) => self.network.restore(&links),
            Repair::LinkSpeed(link) => self.network.slow(link, 1),
            Repair::LinkRate(link) => self.network.set_rate(link, None),
            Repair::Disk(id) => self.with_host(id, host::Host::repair_disk),
            Repair::DiskSpeed(id) => self.with_host(id, |host| host.disk_factor = 1),
        }
    }

    /// Ends all faults and starts all members.
    pub(super) fn heal(&mut self) {
        self.is_healing = true;
        self.network.heal();
        self.plan.loss_permille = 0;
        let ids: Vec<u64> = self.hosts.keys().copied().collect();
        for id in ids {
            if let Some(host) = self.hosts.get_mut(&id) {
                host.repair_disk();
                host.disk_factor = 1;
                host.disk_stuck_until = 0;
                host.store_stuck_until = 0;
                host.paused_until = 0;
                // Some tasks were scheduled to run at the end of a pause, so reschedule them.
                if let Some(node) = &mut host.node {
                    node.planned = Planned::default();
                }
            }
            self.start(id);
        }
    }
}
