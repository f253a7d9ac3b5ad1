//! A session with one cluster: fills it with keys, measures phases of load, and reads everything
//! back.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_util::FutureExt;
use futures_util::future::join_all;
use varve_harness::{Error, Result};

use crate::drivers::system::TargetKind;
use crate::drivers::{Admin, Chore, REVISION, leader};
use crate::generator::team::Team;
use crate::generator::verify::{Baseline, Verification, verify};
use crate::generator::{LoadPhase, Memory, Work};
use crate::output::summary::{self, Run};
use crate::runs::cluster::Cluster;
use crate::tuning::{CATCH_UP_POLL_INTERVAL, CATCH_UP_TIMEOUT, MAX_JOB_TIME, SETTLE_INTERVAL};
use crate::usage::name_of;
use crate::workload::counts::Counts;
use crate::workload::description::OpMix;
use crate::workload::ledger::Ledger;
use crate::workload::properties::Properties;
use crate::workload::shape::{LoadShape, Spread};

/// Number of pauses that let a store settle between two load phases. Before each, etcd gets a dummy lease
/// write, because version 3.4 reads slowly after a burst of writes until two more commits have happened.
const SETTLE_ROUNDS: usize = 3;

/// One cluster under load.
pub(crate) struct LoadSession {
    pub(crate) target: TargetKind,
    /// The name of the system in results.
    pub(crate) name: &'static str,
    pub(crate) members: Vec<String>,
    /// The endpoints of the members to which the load is sent.
    loaded: Vec<String>,
    memory: Memory,
    baseline: Baseline,
    is_filled: bool,
    is_only_writer: bool,
    /// The number of incorrect responses, such as stale or damaged values, in all load phases of this
    /// session.
    violations: u64,
    /// The connections to the other generators of this load, if there are any.
    pub(crate) team: Option<Arc<Team>>,
}

impl LoadSession {
    /// Reads the state of the cluster before the load. `is_only_writer` says that nothing else
    /// writes to the cluster, which allows stricter checks.
    pub(crate) async fn open(
        target: TargetKind,
        members: Vec<String>,
        shape: &LoadShape,
        is_only_writer: bool,
    ) -> Result<Self> {
        let first = members
            .first()
            .ok_or_else(|| Error::Usage("--endpoints must name at least one".into()))?;
        let space = shape.key_space()?;
        let baseline = if target.speaks_etcd() {
            Baseline::read(target, first, shape.value_size, space).await?
        } else {
            Baseline::default()
        };
        let loaded = match shape.to {
            Spread::All => members.clone(),
            Spread::Leader => vec![find_leader(target, &members).await?],
        };
        // Sequence numbers grow from run to run, so that a value of an old run is not mistaken
        // for one of this run.
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
        let nanos = since_1970.map_or(1, |since| since.as_nanos() as u64);
        let memory = Memory {
            ledger: Ledger::of(space),
            sequence: shape.value_size.first_sequence(nanos),
            phases: 0,
        };
        Ok(Self {
            target,
            name: target.name(),
            members,
            loaded,
            memory,
            baseline,
            is_filled: false,
            violations: 0,
            is_only_writer,
            team: None,
        })
    }

    /// Opens a session with a new cluster that gets no other writes.
    pub(crate) async fn alone(cluster: &Cluster, shape: &LoadShape) -> Result<Self> {
        if let Some(corpus) = shape.value_size.corpus {
            corpus.rewind();
        }
        let target = cluster.program.target;
        let name = cluster.program.name;
        let session = Self::open(target, cluster.endpoints(), shape, true).await?;
        Ok(Self { name, ..session })
    }

    /// Writes every key once. Does nothing the second time.
    pub(crate) async fn fill(&mut self, shape: &LoadShape) -> Result<()> {
        if self.is_filled {
            return Ok(());
        }
        let keys = u64::from(shape.keys);
        let counts = self.phase(Work::Fill, shape, "prefill").await?;
        if counts.violations > 0 || counts.completed < keys {
            let done = counts.completed;
            let what = format!("prefill stopped after {done} of {keys} keys: see above");
            return Err(Error::failed(self.name, what));
        }
        self.is_filled = true;
        if let Some(time) = self.peer_warmup() {
            let mut shape = shape.clone();
            let work = Work::Measure(OpMix::Mixed);
            shape.duration = time;
            shape.rate = 0.0;
            shape.properties = Properties::default();
            self.phase(work, &shape, "warm-up").await?;
        }
        self.settle().await
    }

    fn peer_warmup(&self) -> Option<Duration> {
        self.target.peer()?.warmup
    }

    /// Preloads every key if the flags, the system or the operation require existing keys.
    pub(crate) async fn prepare(&mut self, op: OpMix, shape: &LoadShape) -> Result<()> {
        if shape.prefill
            || self.peer_warmup().is_some()
            || shape.describe(op).needs_keys() && !shape.no_prefill
        {
            self.fill(shape).boxed_local().await?;
        }
        Ok(())
    }

    /// Measures one operation. The keys are preloaded first if the operation reads them.
    pub(crate) async fn measure(&mut self, op: OpMix, shape: &LoadShape) -> Result<Counts> {
        self.prepare(op, shape).await?;
        let target = self.target;
        let member = self.members[0].clone();
        let name = name_of(op);
        let compacts = self.team.as_deref().is_none_or(Team::is_first);
        let compact_every = shape.compact_every.filter(|_| compacts);
        tokio::select! {
            counts = self.phase(Work::Measure(op), shape, &name) => counts,
            Err(error) = keep_compacting(target, &member, compact_every) => Err(error),
        }
    }

    /// Measures one operation, and records in the counts which member was the leader.
    pub(crate) async fn measure_with_roles(
        &mut self,
        op: OpMix,
        shape: &LoadShape,
    ) -> Result<Counts> {
        let before = self.leadership().await;
        let mut counts = self.measure(op, shape).await?;
        let after = self.leadership().await;
        for (member, (before, after)) in counts.members.iter_mut().zip(before.iter().zip(after)) {
            member.leads = before.zip(after).map(Into::into);
        }
        Ok(counts)
    }

    /// Returns whether each member under load is the leader, or `None` for a member that does not
    /// answer. The list is empty if only one member gets load.
    async fn leadership(&self) -> Vec<Option<bool>> {
        if self.loaded.len() == 1 {
            return Vec::new();
        }
        let leads = async |member: &String| Some(leader::status(self.target, member).await?.leads);
        join_all(self.loaded.iter().map(leads)).await
    }

    /// Waits for the other generators, if there are any.
    pub(crate) async fn wait_for_team(&self) -> Result<()> {
        match &self.team {
            Some(team) => team.wait_for_all().await,
            None => Ok(()),
        }
    }

    /// Returns the summary of a measurement of this cluster.
    pub(crate) fn run(&self, op: OpMix, shape: &LoadShape, counts: &Counts) -> Run {
        let whole = shape.times(self.team.as_deref().map_or(1, Team::size));
        Run::new(self.name, self.members.len(), op, &whole, counts)
    }

    /// Records the timing of puts and gets at the rate of `shape` while `job` runs. Operations that
    /// were due before the job finished are still sent, so that a final stall counts in full.
    pub(crate) async fn beside<T>(
        &mut self,
        shape: &LoadShape,
        job: impl Future<Output = Result<T>>,
    ) -> Result<(Counts, T)> {
        self.fill(shape).await?;
        let mut shape = shape.clone();
        shape.warmup = Duration::ZERO;
        shape.duration = MAX_JOB_TIME;
        let phase = LoadPhase::new(self.target, &self.loaded, &shape, Work::Trace);
        let job = async {
            let started = Instant::now();
            let done = job.await;
            let due = started.elapsed().as_secs_f64();
            let ended = Instant::now();
            let answered = || phase.control.counts().iter().sum::<u64>() as f64;
            while answered() < due * shape.rate && ended.elapsed() < CATCH_UP_TIMEOUT {
                tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
            }
            phase.control.stop();
            done
        };
        let (counts, done) = tokio::join!(phase.run(&mut self.memory), job);
        Ok((counts?, done?))
    }

    /// Waits until the cluster has finished its work for the last phase, so that the next one
    /// does not pay for it.
    pub(crate) async fn settle(&self) -> Result<()> {
        for _ in 0..SETTLE_ROUNDS {
            // etcd 3.4 copies the buffer of its last batch of writes for every read, which makes reads
            // four times slower. It drops the buffer when a later batch writes something other than keys.
            if matches!(self.target, TargetKind::Etcd | TargetKind::VarveEtcd) {
                // Random, because another generator may do the same.
                let id = (RandomState::new().hash_one(()) >> 1) as i64;
                Admin::once(self.target, &self.members[0], Chore::Grant(id)).await?;
                Admin::once(self.target, &self.members[0], Chore::Revoke(id)).await?;
            }
            tokio::time::sleep(SETTLE_INTERVAL).await;
        }
        Ok(())
    }

    /// Reads every key back unless the flags say not to, and prints the result. Returns whether every
    /// answer of the session was right, and no acknowledged write is missing, for all generators.
    pub(crate) async fn verify(&mut self, label: &str, shape: &LoadShape) -> Result<bool> {
        let is_right = self.verify_own_keys(label, shape).await?;
        match &self.team {
            Some(team) => Ok(!team.exchange(&is_right).await?.contains(&false)),
            None => Ok(is_right),
        }
    }

    async fn verify_own_keys(&mut self, label: &str, shape: &LoadShape) -> Result<bool> {
        if shape.no_verify {
            return Ok(self.violations == 0);
        }
        let verdict = self.verdict(shape).boxed_local().await?;
        summary::print_verdict(label, &verdict);
        Ok(self.violations == 0 && verdict.is_clean())
    }

    async fn verdict(&mut self, shape: &LoadShape) -> Result<Verification> {
        if !self.target.speaks_etcd() {
            return self.read_back(shape).await;
        }
        verify(
            self.target,
            &self.members,
            shape.value_size,
            &self.memory.ledger,
            &self.baseline,
            self.is_only_writer,
        )
        .await
    }

    /// Verifies a third-party system with one get per key. Only etcd and Varve have the range reads
    /// that the full verification needs.
    async fn read_back(&mut self, shape: &LoadShape) -> Result<Verification> {
        let counts = self.phase(Work::ReadBack, shape, "verify").await?;
        let (issued, acknowledged) = self.memory.ledger.totals();
        Ok(Verification {
            members: 1,
            keys: counts.completed,
            acknowledged,
            unacknowledged: issued - acknowledged,
            lost: counts.violations,
            examples: counts.examples,
            ..Verification::default()
        })
    }

    async fn phase(&mut self, work: Work, shape: &LoadShape, label: &str) -> Result<Counts> {
        let phase = LoadPhase::new(self.target, &self.loaded, shape, work);
        let label = format!("{} {label}", self.name);
        let memory = &mut self.memory;
        let counts = match (&self.team, &phase.work) {
            (Some(team), Work::Measure(_)) => {
                phase.show_with(team, &label, memory).boxed_local().await?
            }
            _ => phase.show(&label, memory).boxed_local().await?,
        };
        summary::print_trouble(&label, &counts);
        self.violations += counts.violations;
        Ok(counts)
    }
}

/// Compacts up to the newest revision at each interval. Returns only on an error.
async fn keep_compacting(target: TargetKind, member: &str, every: Option<Duration>) -> Result<!> {
    let Some(every) = every else {
        return std::future::pending().await;
    };
    let perform = |chore| Admin::once(target, member, chore);
    let mut compacted = perform(REVISION).await?.revision;
    loop {
        tokio::time::sleep(every).await;
        let revision = perform(REVISION).await?.revision;
        // Compacting the same revision twice is an error.
        if revision > compacted {
            let physical = false;
            perform(Chore::Compact { revision, physical }).await?;
            compacted = revision;
        }
    }
}

async fn find_leader(target: TargetKind, members: &[String]) -> Result<String> {
    let found = leader::await_leader(target, members).await;
    found.map(|at| members[at].clone()).ok_or_else(|| {
        let members = members.join(", ");
        Error::Usage(format!("--to leader: none of {members} is the leader"))
    })
}
