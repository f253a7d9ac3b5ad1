//! The three-member cluster of one run of a failover scenario, and each member's initial Raft role.

use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};
use varve_harness::cluster::Fault;
use varve_harness::{Error, Result};

use super::outcome::{FailoverJob, FailoverOutcome};
use super::traffic::{KEYS, Traffic};
use crate::drivers::balancer::Balancer;
use crate::drivers::leader::{await_leader, leading_term};
use crate::drivers::system::Program;
use crate::drivers::{Admin, Chore};
use crate::runs::cluster::{Cluster, SpawnArgs};
use crate::tuning::{DISTANT_RTT, LOAD_BEFORE_FAULT, VERIFY_PAGE_TIMEOUT};

pub(super) const MEMBERS: [usize; 3] = [0, 1, 2];

pub(super) struct FailoverTrial {
    pub(super) cluster: Cluster,
    pub(super) leader: usize,
    pub(super) followers: [usize; 2],
}

impl FailoverTrial {
    /// Starts a cluster. It has proxies and slow disks only if the job or the flags need them.
    pub(super) async fn start(
        job: FailoverJob,
        program: &Program,
        args: &SpawnArgs,
    ) -> Result<Self> {
        let mut args = args.clone();
        match job {
            FailoverJob::Kill | FailoverJob::Pause => {}
            FailoverJob::LostHost | FailoverJob::CutLink | FailoverJob::Isolated => {
                args.can_cut_links = true;
            }
            FailoverJob::SlowDisk => args.can_slow_disks = true,
            FailoverJob::Distance => args.profile.set_rtt(DISTANT_RTT),
        }
        let cluster = Box::pin(Cluster::start(program, MEMBERS.len(), &args)).await?;
        let leader = await_leader(program.target, &cluster.endpoints()).await;
        let leader = leader.ok_or_else(|| Error::failed("the new cluster", "no member leads"))?;
        Ok(Self {
            cluster,
            leader,
            followers: [1, 2].map(|step| (leader + step) % MEMBERS.len()),
        })
    }

    /// Connects a client to some members.
    pub(super) async fn client(&self, members: &[usize]) -> Result<Balancer> {
        Balancer::connect(&self.endpoints(members)).await
    }

    fn endpoints(&self, members: &[usize]) -> Vec<String> {
        let all = self.cluster.endpoints();
        members.iter().map(|at| all[*at].clone()).collect()
    }

    /// Lets the load run before the fault. Fails if the roles have changed by then.
    pub(super) async fn await_fault_time(&self) -> Result<()> {
        sleep(LOAD_BEFORE_FAULT).await;
        self.check_roles().await
    }

    /// Fails unless the initial leader is still the leader.
    pub(super) async fn check_roles(&self) -> Result<()> {
        let endpoint = &self.cluster.endpoints()[self.leader];
        if leading_term(self.cluster.program.target, endpoint)
            .await
            .is_some()
        {
            return Ok(());
        }
        let what = "stopped leading without a fault: repeat the job on a quiet machine";
        Err(Error::failed(format!("node n{}", self.leader + 1), what))
    }

    /// Returns the time until one of the initial followers becomes leader, or `None` after a
    /// timeout.
    pub(super) async fn await_new_leader(&self) -> Option<Duration> {
        let started = Instant::now();
        let followers = self.endpoints(&self.followers);
        let found = await_leader(self.cluster.program.target, &followers).await;
        found.map(|_| started.elapsed())
    }

    pub(super) async fn inject(&mut self, fault: Fault) -> Result<()> {
        self.cluster.local.inject(&fault).await
    }

    /// Reads all writes back from `members`, records the result in `outcome`, and stops the
    /// cluster.
    pub(super) async fn finish(
        mut self,
        members: &[usize],
        traffic: &Traffic,
        outcome: &mut FailoverOutcome,
    ) -> Result<()> {
        let endpoints = self.cluster.endpoints();
        for endpoint in members.iter().map(|member| &endpoints[*member]) {
            let all = Chore::Range(KEYS.start, KEYS.end, 0);
            let read = Admin::once(self.cluster.program.target, endpoint, all);
            let what = format!("does not return its keys within {VERIFY_PAGE_TIMEOUT:?}");
            let page = timeout(VERIFY_PAGE_TIMEOUT, read).await;
            let page = page.map_err(|_| Error::failed(endpoint, what))??;
            traffic.check_store(endpoint, &page.kvs);
        }
        outcome.acknowledged += traffic.acknowledged.borrow().len();
        outcome.problems.extend(traffic.problems.take());
        // Use SIGKILL: after SIGTERM, a leader would wait to hand over to a member that is gone.
        self.cluster.local.kill_all();
        Ok(())
    }
}
