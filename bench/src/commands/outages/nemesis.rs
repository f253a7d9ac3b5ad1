//! Injects the faults of a schedule, and lets the cluster and its watches recover after each.

use std::time::{Duration, Instant};

use itertools::Itertools;
use tokio::time::{sleep, timeout};
use varve_etcd_api::RangeResponse;
use varve_harness::cluster::{Fault, MemberPair, both_ways};
use varve_harness::member::node_name;
use varve_harness::{Error, Result};

use super::ballast;
use super::bystanders::Bystander;
use super::journal::HarmKind;
use super::scene::{MEMBERS, QUIET_KEY, Scene, ask, put, retry, revision_of};
use super::schedule::{FaultKind, FaultTarget, PlannedFault};
use crate::drivers::etcd::{self, RANGE};
use crate::drivers::leader::await_leader;
use crate::runs::cluster::Cluster;
use crate::tuning::{
    CALM_TIME, DISK_PAUSE_STEP, FAULT_REPEAT_PAUSE, HEALTH_TIMEOUT, HOLD_BEFORE_RESTART,
    OUTAGE_CHORE_TIMEOUT, OUTAGE_POLL_INTERVAL, PROBE_TIMEOUT, QUIET_PUT_INTERVAL,
    WATCH_RECOVERY_TIMEOUT,
};

/// The rate of each direction of a throttled link: 16 Mbit/s.
const NARROW_BYTES_PER_SECOND: u64 = 2_000_000;
/// The bandwidth from a member under the fault `crawl` to each of the two others: 100 kbit/s in
/// total.
const CRAWLING_BYTES_PER_SECOND: u64 = 6_250;

pub(super) struct Nemesis<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) scene: &'a Scene<'a>,
    pub(super) bystanders: &'a [Bystander],
}

impl Nemesis<'_> {
    /// Injects one fault after the other. Fails if a member exits, or the cluster does not recover.
    pub(super) async fn run(&mut self, faults: &[PlannedFault]) -> Result<()> {
        self.recover().await?;
        for fault in faults {
            retry("a compaction", async || self.scene.compact().await).await?;
            self.scene.is_calm.set(false);
            self.inflict(fault).await?;
            self.recover().await?;
        }
        Ok(())
    }

    async fn inflict(&mut self, fault: &PlannedFault) -> Result<()> {
        let leader = self.leader().await?;
        let follower = (leader + fault.follower_step) % MEMBERS.len();
        let links = &links_of(fault.target, leader, follower);
        self.scene
            .journal
            .note_fault(fault, describe(links, leader));
        for repeat in 0..fault.repeats {
            if repeat > 0 {
                sleep(FAULT_REPEAT_PAUSE).await;
            }
            self.inflict_once(fault, leader, follower).await?;
        }
        Ok(())
    }

    async fn inflict_once(
        &mut self,
        fault: &PlannedFault,
        leader: usize,
        follower: usize,
    ) -> Result<()> {
        let links = links_of(fault.target, leader, follower);
        let member = match fault.target {
            FaultTarget::Leader => leader,
            _ => follower,
        };
        let members = match fault.target {
            FaultTarget::All => MEMBERS.to_vec(),
            _ => vec![member],
        };
        let length = fault.length;
        let simple = match fault.kind {
            FaultKind::Drop => Fault::Cut(both_ways(&links)),
            FaultKind::Reject => Fault::Reject(links),
            FaultKind::Reset => Fault::Reset(links),
            FaultKind::Dead => Fault::BlackHole(links),
            FaultKind::Pause => Fault::Pause(members),
            FaultKind::Kill => Fault::Kill(members),
            FaultKind::Narrow => return self.under_ballast(narrow(&links), leader, length).await,
            FaultKind::Crawl => return self.crawl(member, length).await,
            FaultKind::FullDisk => return self.fill_disk(member, length).await,
            FaultKind::DiskPause => return self.pause_disks(members, length).await,
            FaultKind::ResetRestart => return self.reset_and_restart(links, length).await,
            FaultKind::CatchUp => return self.catch_up(&links, follower, length).await,
            FaultKind::Restarts => return self.restart_all(length).await,
        };
        self.hold(simple, length).await
    }

    /// Injects a fault, and repairs it after `length`.
    async fn hold(&mut self, fault: Fault, length: Duration) -> Result<()> {
        if let Fault::Pause(members) | Fault::Kill(members) = &fault {
            self.scene.stopped.replace(members.clone());
        }
        self.cluster.local.hold(fault, length).await
    }

    /// Holds a fault for `length`, while large puts go to `member`.
    async fn under_ballast(&mut self, fault: Fault, member: usize, length: Duration) -> Result<()> {
        self.cluster.local.inject(&fault).await?;
        ballast::put_for(self.scene, member, length).await;
        self.cluster.local.repair(&fault).await?;
        ballast::delete(self.scene).await
    }

    async fn crawl(&mut self, member: usize, length: Duration) -> Result<()> {
        let uplinks = self.cluster.local.links_from(member);
        let fault = Fault::Throttle(uplinks, CRAWLING_BYTES_PER_SECOND);
        self.under_ballast(fault, member, length).await
    }

    /// Keeps a member's disk full for `length`. Then restarts the member if it has exited, because
    /// etcd exits on a full disk.
    async fn fill_disk(&mut self, member: usize, length: Duration) -> Result<()> {
        self.scene.stopped.replace(vec![member]);
        let fault = Fault::FullDisk(member);
        let other = (member + 1) % MEMBERS.len();
        self.under_ballast(fault, other, length).await?;
        self.cluster.local.revive(member)
    }

    /// Lets each sync that begins within `length` last until the end of that time.
    async fn pause_disks(&mut self, members: Vec<usize>, length: Duration) -> Result<()> {
        let slow_syncs = |time| Fault::SlowSyncs(members.clone(), time);
        let end = Instant::now() + length;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            self.cluster.local.inject(&slow_syncs(left)).await?;
            sleep(DISK_PAUSE_STEP).await;
        }
        self.cluster.local.repair(&slow_syncs(length)).await
    }

    async fn restart_all(&mut self, pause: Duration) -> Result<()> {
        for member in MEMBERS {
            self.stop(member).await;
            self.cluster.local.restart(member)?;
            self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
            sleep(pause).await;
        }
        Ok(())
    }

    async fn reset_and_restart(&mut self, links: Vec<MemberPair>, delay: Duration) -> Result<()> {
        self.hold(Fault::Reset(links), HOLD_BEFORE_RESTART).await?;
        sleep(delay).await;
        let leader = self.leader().await?;
        self.stop(leader).await;
        self.cluster.local.restart(leader)
    }

    /// Keeps the links throttled until the follower has received its backlog, but no longer than
    /// `limit`.
    async fn catch_up(
        &mut self,
        links: &[MemberPair],
        follower: usize,
        limit: Duration,
    ) -> Result<()> {
        self.stop(follower).await;
        let leader = self.leader().await?;
        let revision = ballast::put_backlog(self.scene, leader).await?;
        let fault = narrow(links);
        self.cluster.local.inject(&fault).await?;
        self.cluster.local.restart(follower)?;
        let started = Instant::now();
        let outcome = match timeout(limit, self.await_revision(follower, revision)).await {
            Ok(()) => "has caught up",
            Err(_) => "has not caught up",
        };
        let time = started.elapsed();
        let name = node_name(follower);
        self.scene.journal.note_catch_up(time);
        self.scene
            .journal
            .print(format_args!("  {name} {outcome} after {time:.1?}"));
        self.cluster.local.repair(&fault).await?;
        ballast::delete(self.scene).await
    }

    async fn stop(&mut self, member: usize) {
        self.scene
            .journal
            .print(format_args!("  stopping {}", node_name(member)));
        self.scene.stopped.replace(vec![member]);
        self.cluster.stop(member).await;
    }

    async fn await_revision(&self, member: usize, revision: i64) {
        loop {
            let request = etcd::range_request(QUIET_KEY.as_bytes(), b"", 0, true);
            let read = ask(&self.scene.members[member], PROBE_TIMEOUT, RANGE, request).await;
            if read.is_ok_and(|it: RangeResponse| revision_of(it.header) >= revision) {
                return;
            }
            sleep(OUTAGE_POLL_INTERVAL).await;
        }
    }

    /// Returns the member that leads in the highest term.
    async fn leader(&self) -> Result<usize> {
        let found = await_leader(self.cluster.program.target, &self.scene.endpoints).await;
        found.ok_or_else(|| Error::failed("the search for the leader", "no member leads"))
    }

    /// Waits until the members are healthy and the watches have recovered, and then pauses before
    /// the next fault.
    async fn recover(&mut self) -> Result<()> {
        self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        self.scene.is_calm.set(true);
        self.await_watches().await?;
        sleep(CALM_TIME).await;
        self.scene.stopped.take();
        Ok(())
    }

    /// Waits until each watch has printed a new event, and notes those that stay silent.
    /// `QUIET_KEY` is written repeatedly, because a watch that has just been started may miss the
    /// first put.
    async fn await_watches(&self) -> Result<()> {
        let put_quiet =
            async || put(&self.scene.anywhere, OUTAGE_CHORE_TIMEOUT, QUIET_KEY, b"x").await;
        let revision = retry("a put", put_quiet).await?;
        let started = Instant::now();
        let lagging = || self.bystanders.iter().filter(|it| it.lags_behind(revision));
        while started.elapsed() < WATCH_RECOVERY_TIMEOUT {
            sleep(QUIET_PUT_INTERVAL).await;
            if lagging().next().is_none() {
                return Ok(());
            }
            retry("a put", put_quiet).await?;
        }
        for watch in lagging() {
            let detail =
                format!("no event from revision {revision} on in {WATCH_RECOVERY_TIMEOUT:?}");
            self.scene
                .journal
                .note_harm(HarmKind::EventMissed, &watch.name, detail);
        }
        Ok(())
    }
}

fn narrow(links: &[MemberPair]) -> Fault {
    Fault::Throttle(both_ways(links), NARROW_BYTES_PER_SECOND)
}

fn links_of(target: FaultTarget, leader: usize, follower: usize) -> Vec<MemberPair> {
    let is_hit = |(one, other): &MemberPair| {
        let has = |member| [*one, *other].contains(&member);
        match target {
            FaultTarget::Leader => has(leader),
            FaultTarget::Follower => has(follower),
            FaultTarget::Link => has(leader) && has(follower),
            FaultTarget::All => true,
        }
    };
    [(0, 1), (0, 2), (1, 2)]
        .into_iter()
        .filter(is_hit)
        .collect()
}

fn describe(links: &[MemberPair], leader: usize) -> String {
    let name = |(one, other): &MemberPair| format!("{}-{}", node_name(*one), node_name(*other));
    let links = links.iter().map(name).join(" ");
    format!("links {links}, {} leads", node_name(leader))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_target_selects_links_by_the_members_raft_roles() {
        let links = |target| links_of(target, 2, 0);
        assert_eq!(links(FaultTarget::Leader), [(0, 2), (1, 2)]);
        assert_eq!(links(FaultTarget::Follower), [(0, 1), (0, 2)]);
        assert_eq!(links(FaultTarget::Link), [(0, 2)]);
        assert_eq!(links(FaultTarget::All).len(), 3);
    }
}
