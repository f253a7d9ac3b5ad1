//! The nemesis: inflicts one fault after another on the cluster and repairs each.

use std::sync::Arc;
use std::time::{Duration, Instant};

use varve_client::{Client, ClientError};
use varve_engine::disk::sim::Rng;
use varve_harness::process::Signal;
use varve_types::ApiError;

use crate::args::TortureArgs;
use crate::cluster::Cluster;
use crate::fault::Fault;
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
    only: Vec<Fault>,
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
        let is_wanted = |fault: &Fault| {
            is_available(*fault, cluster) && (self.only.is_empty() || self.only.contains(fault))
        };
        // Inject each kind once, then choose by weight.
        let mut first = Fault::kinds();
        first.retain(is_wanted);
        if first.is_empty() {
            return Err("this machine allows none of the requested faults".to_owned());
        }
        let mut weighted = Fault::weighted();
        weighted.retain(is_wanted);
        let with_restarts = first.contains(&Fault::RollingRestart);
        while self.started.elapsed() < duration {
            let fault = match (first.len(), weighted.len()) {
                (0, 0) => Fault::RollingRestart,
                (0, _) if with_restarts && self.rng.chance(4) => Fault::RollingRestart,
                (0, count) => weighted[self.rng.below(count as u64) as usize],
                (count, _) => first.swap_remove(self.rng.below(count as u64) as usize),
            };
            cluster.read_counters().await;
            let victim = self.victim(cluster).await;
            let victim_name = cluster.members[victim].node.name.clone();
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
        fault: Fault,
        victim: usize,
    ) -> Result<(), String> {
        let all = 0..cluster.count();
        let others: Vec<usize> = all.clone().filter(|other| *other != victim).collect();
        let to_victim = others.iter().map(|other| (*other, victim));
        let from_victim = others.iter().map(|other| (victim, *other));
        match fault {
            Fault::Kill => {
                cluster.kill(victim).await;
                self.pause(1500).await;
                cluster.spawn(victim)
            }
            Fault::KillAll => {
                for index in all.clone() {
                    cluster.signal(index, Signal::KILL);
                }
                for index in all.clone() {
                    cluster.kill(index).await;
                }
                self.pause(300).await;
                all.into_iter().try_for_each(|index| cluster.spawn(index))
            }
            Fault::LateWrite => {
                let slow = cluster.slow_writes(victim)?;
                self.pause(1500).await;
                // Lift the throttle if the kill times out: a process cannot exit during a sync, and
                // a large throttled sync would take minutes.
                let killed = tokio::time::timeout(KILL_IN_SYNC_TIMEOUT, cluster.kill(victim));
                if killed.await.is_err() {
                    slow.lift().map_err(|error| error.to_string())?;
                    cluster.wait_for_exit(victim).await?;
                }
                cluster.spawn(victim)
            }
            Fault::PowerLoss => self.lose_power(cluster, &[victim]).await,
            Fault::PowerLossOfAll => self.lose_power(cluster, &all.collect::<Vec<_>>()).await,
            Fault::Pause => {
                cluster.signal(victim, Signal::STOP);
                self.pause(2500).await;
                cluster.signal(victim, Signal::CONT);
                Ok(())
            }
            Fault::LinkDown => {
                cluster.network.set_link(victim, false).await?;
                self.pause(2500).await;
                cluster.network.set_link(victim, true).await
            }
            Fault::OneWayDrops => {
                let other = others[self.rng.below(others.len() as u64) as usize];
                self.cut(cluster, vec![(victim, other)]).await
            }
            Fault::OnlyHears => self.cut(cluster, from_victim.collect()).await,
            Fault::OnlySpeaks => self.cut(cluster, to_victim.collect()).await,
            Fault::CutOff => {
                self.cut(cluster, from_victim.chain(to_victim).collect())
                    .await
            }
            Fault::DiskFull => {
                cluster.disks[victim].fill()?;
                self.pause(3000).await;
                cluster.disks[victim].empty()
            }
            Fault::DiskHangs => {
                cluster.disks[victim].freeze().await?;
                tokio::time::sleep(MIN_DISK_HANG).await;
                self.pause(2000).await;
                cluster.disks[victim].thaw().await
            }
            Fault::DiskSpike => {
                cluster.disks[victim].freeze().await?;
                tokio::time::sleep(DISK_SPIKE).await;
                cluster.disks[victim].thaw().await
            }
            Fault::RollingRestart => {
                for index in all {
                    restart(cluster, index).await?;
                    cluster.wait_ready().await?;
                }
                Ok(())
            }
            Fault::MoveLeader => self.move_leader(cluster).await,
            Fault::ReplaceMember => self.replace(cluster, victim).await,
        }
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
            members.iter().try_for_each(|index| cluster.spawn(*index))?;
            if !self.rng.chance(25) {
                return Ok(());
            }
            self.pause(400).await;
            self.say("power loss again");
        }
    }

    async fn cut(&mut self, cluster: &Cluster, links: Vec<(usize, usize)>) -> Result<(), String> {
        for (from, to) in &links {
            cluster.network.set_cut(*from, *to, true).await?;
        }
        self.pause(2500).await;
        for (from, to) in &links {
            cluster.network.set_cut(*from, *to, false).await?;
        }
        Ok(())
    }

    /// Asks the leader to hand over to another member. The cluster may refuse.
    async fn move_leader(&mut self, cluster: &Cluster) -> Result<(), String> {
        let Some(leader) = cluster.leader().await else {
            return Ok(());
        };
        let count = cluster.count();
        let to = (leader + 1 + self.rng.below(count as u64 - 1) as usize) % count;
        let client = cluster.client(leader, MOVE_LEADER_TIMEOUT);
        let endpoint = |index: usize| cluster.members[index].place.client.clone();
        let Ok(status) = client.status(&endpoint(to)).await else {
            return Ok(());
        };
        let moved = client
            .move_leader(&endpoint(leader), status.header.member_id)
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
        let url = format!("http://{}", cluster.members[victim].place.advertised_peer);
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
        std::fs::remove_dir_all(&cluster.members[victim].data_dir)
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
        let initial_cluster = initial_cluster(&client, &cluster.members[victim].node.name).await;
        let initial_cluster = initial_cluster.map_err(|error| error.to_string())?;
        cluster.spawn_joining(victim, initial_cluster)?;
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

    /// Sleeps between half and one and a half times `mean_ms`.
    async fn pause(&mut self, mean_ms: u64) {
        let time = mean_ms / 2 + self.rng.below(mean_ms);
        tokio::time::sleep(Duration::from_millis(time)).await;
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

/// Stops a member with SIGTERM and starts it again.
async fn restart(cluster: &mut Cluster, index: usize) -> Result<(), String> {
    cluster.signal(index, Signal::TERM);
    match cluster.wait_for_exit(index).await? {
        Some(0) => cluster.spawn(index),
        code => Err(format!(
            "{} exited with {code:?} after SIGTERM",
            cluster.members[index].node.name
        )),
    }
}

/// Returns whether this machine allows a fault.
fn is_available(fault: Fault, cluster: &Cluster) -> bool {
    match fault {
        Fault::PowerLoss | Fault::PowerLossOfAll => cluster.can_lose_power(),
        Fault::LateWrite => cluster.can_write_late(),
        Fault::DiskFull | Fault::DiskHangs | Fault::DiskSpike => !cluster.disks.is_empty(),
        Fault::LinkDown => cluster.network.has_interfaces(),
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
