//! The nemesis: inflicts one fault after another on the cluster and repairs each.

use std::sync::Arc;
use std::time::{Duration, Instant};

use varve_client::{Client, ClientError};
use varve_engine::disk::sim::Rng;
use varve_harness::cluster::Fault;
use varve_harness::process::Signal;
use varve_types::ApiError;

use crate::args::TortureArgs;
use crate::cluster::Cluster;
use crate::fault_kind::FaultKind;
use crate::record::RunRecord;
use crate::tuning::{
    CHANGE_REQUEST_TIMEOUT, CHANGE_RETRY_BACKOFF, CHANGE_TIMEOUT, DISK_SPIKE, KILL_IN_SYNC_TIMEOUT,
    MIN_DISK_HANG, MOVE_LEADER_TIMEOUT,
};

/// Inflicts faults in an order that depends on the seed.
pub(crate) struct Nemesis {
    rng: Rng,
    record: Arc<RunRecord>,
    is_verbose: bool,
    started: Instant,
    /// The kinds of faults to which the user has limited the run. Empty for all.
    only: Vec<FaultKind>,
}

impl Nemesis {
    pub(crate) fn new(args: &TortureArgs, record: Arc<RunRecord>) -> Self {
        Self {
            rng: Rng::new(args.seed),
            record,
            is_verbose: args.verbose,
            started: Instant::now(),
            only: args.fault.clone(),
        }
    }

    /// Inflicts faults for `duration`. Fails if the cluster does not recover from one.
    pub(crate) async fn run(
        &mut self,
        cluster: &mut Cluster,
        duration: Duration,
    ) -> Result<(), String> {
        self.started = Instant::now();
        self.pause(1500).await;
        let is_wanted = |fault: &FaultKind| {
            is_available(*fault, cluster) && (self.only.is_empty() || self.only.contains(fault))
        };
        // Inject each kind once, then choose by weight.
        let mut first = FaultKind::kinds();
        first.retain(is_wanted);
        if first.is_empty() {
            return Err("this machine allows none of the requested faults".to_owned());
        }
        let mut weighted = FaultKind::weighted();
        weighted.retain(is_wanted);
        let with_restarts = first.contains(&FaultKind::RollingRestart);
        while self.started.elapsed() < duration {
            let fault = match (first.len(), weighted.len()) {
                (0, 0) => FaultKind::RollingRestart,
                (0, _) if with_restarts && self.rng.chance(4) => FaultKind::RollingRestart,
                (0, count) => weighted[self.rng.below(count as u64) as usize],
                (count, _) => first.swap_remove(self.rng.below(count as u64) as usize),
            };
            cluster.read_counters().await;
            let victim = self.victim(cluster).await;
            let victim_name = cluster.local.members[victim].name.clone();
            self.record.fault_is_near.notify_waiters();
            let mean_ms = [10, 40, 200][self.rng.below(3) as usize];
            self.pause(mean_ms).await;
            self.say(&format!("{} ({victim_name})", fault.name()));
            self.record.note_fault(fault.name());
            let outcome = self.inflict(cluster, fault, victim).await;
            outcome.map_err(|what| format!("{} of {victim_name}: {what}", fault.name()))?;
            cluster.wait_ready().await?;
            self.pause(700).await;
            cluster.check_alive()?;
            cluster.check_undamaged()?;
        }
        Ok(())
    }

    /// Picks the member for a fault: the leader in more than half of the cases, because a fault of
    /// the leader is the most disruptive.
    async fn victim(&mut self, cluster: &Cluster) -> usize {
        let any = self.rng.below(cluster.count() as u64) as usize;
        if self.rng.chance(50) {
            return cluster.leader().await.unwrap_or(any);
        }
        any
    }

    /// Inflicts a fault, waits, and repairs it.
    async fn inflict(
        &mut self,
        cluster: &mut Cluster,
        kind: FaultKind,
        victim: usize,
    ) -> Result<(), String> {
        let all = Vec::from_iter(0..cluster.count());
        let from_victim = cluster.local.links_from(victim);
        let (fault, length) = match kind {
            FaultKind::Kill => (Fault::Kill(vec![victim]), self.about(1500)),
            FaultKind::KillAll => (Fault::Kill(all), self.about(300)),
            FaultKind::Pause => (Fault::Pause(vec![victim]), self.about(2500)),
            FaultKind::LinkDown => (Fault::InterfaceDown(victim), self.about(2500)),
            FaultKind::OneWayDrops => {
                let link = from_victim[self.rng.below(from_victim.len() as u64) as usize];
                (Fault::Cut(vec![link]), self.about(2500))
            }
            FaultKind::OnlyHears => (Fault::Cut(from_victim), self.about(2500)),
            FaultKind::OnlySpeaks => {
                let to_victim = from_victim.iter().map(|(_, other)| (*other, victim));
                (Fault::Cut(to_victim.collect()), self.about(2500))
            }
            FaultKind::CutOff => (cluster.local.isolation(victim), self.about(2500)),
            FaultKind::DiskFull => (Fault::FullDisk(victim), self.about(3000)),
            FaultKind::DiskHangs => (Fault::FrozenDisk(victim), MIN_DISK_HANG + self.about(2000)),
            FaultKind::DiskSpike => (Fault::FrozenDisk(victim), DISK_SPIKE),
            FaultKind::LateWrite => return self.kill_during_write(cluster, victim).await,
            FaultKind::PowerLoss => return self.lose_power(cluster, &[victim]).await,
            FaultKind::PowerLossOfAll => return self.lose_power(cluster, &all).await,
            FaultKind::RollingRestart => return restart_all(cluster).await,
            FaultKind::MoveLeader => return self.move_leader(cluster).await,
            FaultKind::ReplaceMember => return self.replace(cluster, victim).await,
        };
        let held = cluster.local.hold(fault, length).await;
        held.map_err(|error| error.to_string())
    }

    /// Kills a member whose writes are throttled, and starts it again at once.
    async fn kill_during_write(
        &mut self,
        cluster: &mut Cluster,
        victim: usize,
    ) -> Result<(), String> {
        let slow = cluster.slow_writes(victim)?;
        self.pause(1500).await;
        cluster.signal(victim, Signal::KILL);
        // Lift the throttle if the kill times out: a process cannot exit during a sync, and a large
        // throttled sync would take minutes.
        let exited = cluster.local.members[victim].wait_for_exit(KILL_IN_SYNC_TIMEOUT);
        if exited.await.is_err() {
            slow.lift().map_err(|error| error.to_string())?;
            cluster.wait_for_exit(victim).await?;
        }
        cluster.restart(victim)
    }

    /// Cuts the power of these members, sometimes again while they recover.
    async fn lose_power(&mut self, cluster: &mut Cluster, members: &[usize]) -> Result<(), String> {
        loop {
            // With a shared seed, each member loses about the same fraction of its unsynced data.
            // With separate seeds, the member that kept the most restores the others.
            let shared = self.rng.chance(50).then(|| self.rng.next_u64());
            let seeds = members.iter().map(|index| {
                let seed = shared.unwrap_or_else(|| self.rng.next_u64());
                (*index, seed)
            });
            let seeds: Vec<_> = seeds.collect();
            let lost = cluster.lose_power(&seeds).await?;
            self.record.note_power_loss(lost);
            self.say(&format!(
                "lost: {} bytes, {} changes of names",
                lost.bytes, lost.names
            ));
            self.pause(300).await;
            members
                .iter()
                .try_for_each(|index| cluster.restart(*index))?;
            if !self.rng.chance(25) {
                return Ok(());
            }
            self.pause(400).await;
            self.say("power loss again");
        }
    }

    /// Asks the leader to hand over to another member. The cluster may refuse.
    async fn move_leader(&mut self, cluster: &Cluster) -> Result<(), String> {
        let Some(leader) = cluster.leader().await else {
            return Ok(());
        };
        let count = cluster.count();
        let to = (leader + 1 + self.rng.below(count as u64 - 1) as usize) % count;
        let client = cluster.client(leader, MOVE_LEADER_TIMEOUT);
        let Ok(status) = client.status(&cluster.endpoint(to)).await else {
            return Ok(());
        };
        let moved = client
            .move_leader(&cluster.endpoint(leader), status.header.member_id)
            .await;
        if let Err(error) = moved {
            self.say(&format!("leadership stays: {error}"));
        }
        Ok(())
    }

    /// Removes a member, deletes its data, adds it again as a learner, and promotes it.
    async fn replace(&mut self, cluster: &mut Cluster, victim: usize) -> Result<(), String> {
        let other = (victim + 1) % cluster.count();
        let client = cluster.client(other, CHANGE_REQUEST_TIMEOUT);
        let url = cluster.local.members[victim].addresses.peer_url();
        let deadline = Instant::now() + CHANGE_TIMEOUT;

        // Each step lists the members first, because a membership change may have taken effect
        // despite an error.
        loop {
            match find_member(&client, &url).await {
                Ok(None) => break,
                Ok(Some(member)) => self.note(client.member_remove(member.id).await.err()),
                Err(error) => self.note(Some(error)),
            }
            wait_a_little(deadline, "the member is not removed").await?;
        }
        match cluster.wait_for_exit(victim).await? {
            Some(0) | None => {}
            Some(code) => return Err(format!("the removed member exited with code {code}")),
        }
        std::fs::remove_dir_all(&cluster.local.members[victim].data_dir)
            .map_err(|error| error.to_string())?;
        loop {
            match find_member(&client, &url).await {
                Ok(Some(_)) => break,
                Ok(None) => {
                    let added = client.member_add(std::slice::from_ref(&url), true).await;
                    self.note(added.err());
                }
                Err(error) => self.note(Some(error)),
            }
            wait_a_little(deadline, "the member is not added again").await?;
        }
        let initial_cluster = initial_cluster(&client, &cluster.local.members[victim].name).await;
        let initial_cluster = initial_cluster.map_err(|error| error.to_string())?;
        cluster.launch(victim, Some(&initial_cluster))?;
        loop {
            match find_member(&client, &url).await {
                Ok(Some(member)) if !member.is_learner => return Ok(()),
                Ok(Some(member)) => self.note(client.member_promote(member.id).await.err()),
                Ok(None) => return Err("the new member disappeared".to_owned()),
                Err(error) => self.note(Some(error)),
            }
            cluster.check_alive()?;
            wait_a_little(deadline, "the member is not promoted").await?;
        }
    }

    /// Prints the error of a membership change that will be retried.
    fn note(&self, error: Option<ClientError>) {
        if let Some(error) = error
            && error.api() != Some(ApiError::LearnerNotReady)
        {
            self.say(&format!("retrying after: {error}"));
        }
    }

    /// Returns a time between half and one and a half times `mean_ms`.
    fn about(&mut self, mean_ms: u64) -> Duration {
        Duration::from_millis(mean_ms / 2 + self.rng.below(mean_ms))
    }

    async fn pause(&mut self, mean_ms: u64) {
        tokio::time::sleep(self.about(mean_ms)).await;
    }

    fn say(&self, what: &str) {
        if self.is_verbose {
            eprintln!("{:8.2} s  {what}", self.started.elapsed().as_secs_f64());
        }
    }
}

/// Returns the member with this peer URL, if there is one.
async fn find_member(
    client: &Client,
    url: &str,
) -> Result<Option<varve_protocol::Member>, ClientError> {
    let members = client.member_list(true).await?.body.members;
    let has_url = |member: &varve_protocol::Member| member.peer_urls.iter().any(|u| u == url);
    Ok(members.into_iter().find(has_url))
}

/// Returns the `--initial-cluster` of a new member, which has no name in the member list yet.
async fn initial_cluster(client: &Client, new_name: &str) -> Result<String, ClientError> {
    let members = client.member_list(true).await?.body.members;
    let entries = members.iter().flat_map(|member| {
        let name = match &member.name[..] {
            "" => new_name,
            name => name,
        };
        let urls = member.peer_urls.iter();
        urls.map(move |url| format!("{name}={url}"))
    });
    Ok(entries.collect::<Vec<_>>().join(","))
}

async fn restart_all(cluster: &mut Cluster) -> Result<(), String> {
    for index in 0..cluster.count() {
        restart(cluster, index).await?;
        cluster.wait_ready().await?;
    }
    Ok(())
}

/// Stops a member with SIGTERM and starts it again.
async fn restart(cluster: &mut Cluster, index: usize) -> Result<(), String> {
    cluster.signal(index, Signal::TERM);
    match cluster.wait_for_exit(index).await? {
        Some(0) => cluster.restart(index),
        code => Err(format!(
            "{} exited with {code:?} after SIGTERM",
            cluster.local.members[index].name
        )),
    }
}

/// Returns whether this machine allows a fault.
fn is_available(fault: FaultKind, cluster: &Cluster) -> bool {
    match fault {
        FaultKind::PowerLoss | FaultKind::PowerLossOfAll => cluster.can_lose_power(),
        FaultKind::LateWrite => cluster.can_write_late(),
        FaultKind::DiskFull | FaultKind::DiskHangs | FaultKind::DiskSpike => {
            cluster.has_small_disks()
        }
        FaultKind::LinkDown => cluster.local.network.has_interfaces(),
        _ => true,
    }
}

/// Sleeps before the next try, or fails with `problem` after the deadline.
async fn wait_a_little(deadline: Instant, problem: &str) -> Result<(), String> {
    if Instant::now() >= deadline {
        return Err(format!("{problem} after {CHANGE_TIMEOUT:?}"));
    }
    tokio::time::sleep(CHANGE_RETRY_BACKOFF).await;
    Ok(())
}
