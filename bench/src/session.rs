//! A session with one cluster: fills it with keys, measures phases of load, and reads everything
//! back.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use varve_harness::interrupt::{interrupted, unless_interrupted};
use varve_harness::{Error, Result};

use crate::cli::{LoadShape, OpMix, Spread, TargetKind};
use crate::generator::counts::Counts;
use crate::generator::ledger::Ledger;
use crate::generator::progress::{self, Progress, Total};
use crate::generator::verify::{Baseline, Verdict, verify};
use crate::generator::{Control, Memory, Phase, Work, run_phase};
use crate::report;
use crate::target::{Admin, Chore};

/// etcd 3.4 drops the buffer of a burst of writes at the second commit after it.
const SETTLE_ROUNDS: usize = 3;
/// Longer than etcd's commit interval of 100 ms.
const SETTLE_PAUSE: Duration = Duration::from_millis(250);

/// No job beside a load takes this long.
const LONGEST_JOB: Duration = Duration::from_secs(24 * 3600);
/// How long a load may take for the operations that were due during a job.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// One cluster under load.
pub(crate) struct Session {
    target: TargetKind,
    members: Vec<String>,
    /// The members that get the load.
    loaded: Vec<String>,
    memory: Memory,
    baseline: Baseline,
    is_filled: bool,
    is_only_writer: bool,
}

impl Session {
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
        let baseline = match target.speaks_etcd() {
            true => Baseline::read(target, first, shape.value_size).await?,
            false => Baseline::default(),
        };
        let loaded = match shape.to {
            Spread::All => members.clone(),
            Spread::Leader => vec![find_leader(target, &members).await?],
        };
        // Sequence numbers grow from run to run, so that a value of an old run is not mistaken
        // for one of this run.
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
        let memory = Memory {
            ledger: Ledger::new(shape.keys),
            sequence: since_1970.map_or(1, |since| since.as_nanos() as u64),
        };
        Ok(Self {
            target,
            members,
            loaded,
            memory,
            baseline,
            is_filled: false,
            is_only_writer,
        })
    }

    /// Writes every key once. Does nothing the second time.
    pub(crate) async fn fill(&mut self, shape: &LoadShape) -> Result<()> {
        if self.is_filled {
            return Ok(());
        }
        let keys = u64::from(shape.keys);
        let total = Total::Operations(keys);
        let counts = self.phase(Work::Fill, shape, "prefill", total).await?;
        report::print_trouble(&format!("{} prefill", self.target.name()), &counts);
        if counts.violations > 0 || counts.completed < keys {
            let done = counts.completed;
            let what = format!("prefill stopped after {done} of {keys} keys: see above");
            return Err(Error::failed(self.target.name(), what));
        }
        self.is_filled = true;
        self.settle().await
    }

    /// Measures one operation, on filled keys if it reads.
    pub(crate) async fn measure(&mut self, op: OpMix, shape: &LoadShape) -> Result<Counts> {
        // ZooKeeper changes only keys that exist.
        let must_exist = self.target == TargetKind::ZooKeeper;
        if shape.prefill || must_exist || op.reads() && !shape.no_prefill {
            self.fill(shape).await?;
        }
        let total = Total::Time(shape.warmup + shape.duration);
        let counts = self
            .phase(Work::Measure(op), shape, op.name(), total)
            .await?;
        report::print_trouble(&format!("{} {}", self.target.name(), op.name()), &counts);
        Ok(counts)
    }

    /// Traces puts and gets at the rate of `shape` for as long as `job` runs. Operations that were due
    /// by then are still sent, so that a pause at the end counts in full.
    pub(crate) async fn beside<T>(
        &mut self,
        shape: &LoadShape,
        job: impl Future<Output = Result<T>>,
    ) -> Result<(Counts, T)> {
        self.fill(shape).await?;
        let mut shape = shape.clone();
        (shape.warmup, shape.duration) = (Duration::ZERO, LONGEST_JOB);
        let phase = Phase {
            target: self.target,
            endpoints: self.loaded.clone(),
            shape,
            work: Work::Measure(OpMix::Mixed),
            is_traced: true,
        };
        let control = Arc::new(Control::default());
        let job = async {
            let started = Instant::now();
            let done = job.await;
            let (due, ended) = (started.elapsed().as_secs_f64(), Instant::now());
            let answered =
                || control.done.load(Ordering::Relaxed) + control.failed.load(Ordering::Relaxed);
            while (answered() as f64) < due * phase.shape.rate && ended.elapsed() < CATCH_UP_TIMEOUT
            {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            control.stop();
            done
        };
        let (counts, done) = tokio::join!(run_phase(&phase, &mut self.memory, &control), job);
        Ok((counts?, done?))
    }

    /// Waits until the cluster has finished its work for the last phase, so that the next one
    /// does not pay for it.
    pub(crate) async fn settle(&self) -> Result<()> {
        unless_interrupted(async {
            for _ in 0..SETTLE_ROUNDS {
                if self.target.speaks_etcd() {
                    let mut admin = Admin::connect(self.target, &self.members[0]).await?;
                    admin.settle().await?;
                }
                tokio::time::sleep(SETTLE_PAUSE).await;
            }
            Ok(())
        })
        .await
    }

    /// Reads every key back from every member and checks it.
    pub(crate) async fn verify(&mut self, shape: &LoadShape) -> Result<Verdict> {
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

    /// Reads every key once. Other systems than etcd and Varve have no ranges that could show more.
    async fn read_back(&mut self, shape: &LoadShape) -> Result<Verdict> {
        let total = Total::Operations(self.memory.ledger.end().into());
        let counts = self.phase(Work::ReadBack, shape, "verify", total).await?;
        let (issued, acknowledged) = self.memory.ledger.totals();
        Ok(Verdict {
            members: 1,
            keys: counts.completed,
            acknowledged,
            unacknowledged: issued - acknowledged,
            lost: counts.violations,
            examples: counts.examples,
            ..Verdict::default()
        })
    }

    async fn phase(
        &mut self,
        work: Work,
        shape: &LoadShape,
        label: &str,
        total: Total,
    ) -> Result<Counts> {
        let phase = Phase {
            target: self.target,
            endpoints: self.loaded.clone(),
            shape: shape.clone(),
            work,
            is_traced: false,
        };
        let control = Arc::new(Control::default());
        let mut progress = Progress::new(format!("{} {label}", self.target.name()), total);
        let mut tick = tokio::time::interval(progress::interval());
        tick.tick().await;
        let compact_every = shape.compact_every;
        let compact_every = compact_every.filter(|_| matches!(work, Work::Measure(_)));
        let compaction = keep_compacting(self.target, &self.members[0], compact_every);
        let mut load = std::pin::pin!(run_phase(&phase, &mut self.memory, &control));
        let mut compaction = std::pin::pin!(compaction);
        let mut interrupt = std::pin::pin!(interrupted());
        let mut is_stopping = false;
        loop {
            tokio::select! {
                counts = &mut load => {
                    return if is_stopping { Err(Error::Interrupted) } else { counts };
                }
                _ = tick.tick() => progress.show(&control),
                Err(error) = &mut compaction, if !is_stopping => return Err(error),
                () = &mut interrupt, if !is_stopping => {
                    control.stop();
                    is_stopping = true;
                }
            }
        }
    }
}

/// Compacts up to the newest revision at each interval. Never returns without an error.
async fn keep_compacting(
    target: TargetKind,
    member: &str,
    every: Option<Duration>,
) -> Result<Infallible> {
    let Some(every) = every else {
        return std::future::pending().await;
    };
    let mut admin = Admin::connect(target, member).await?;
    let mut compacted = admin.range(b"compact", b"", 1).await?.revision;
    loop {
        tokio::time::sleep(every).await;
        let revision = admin.range(b"compact", b"", 1).await?.revision;
        // Compacting the same revision twice is an error.
        if revision > compacted {
            let physical = false;
            admin.perform(Chore::Compact { revision, physical }).await?;
            compacted = revision;
        }
    }
}

async fn find_leader(target: TargetKind, members: &[String]) -> Result<String> {
    for member in members {
        if Admin::connect(target, member).await?.leads().await? {
            return Ok(member.clone());
        }
    }
    Err(Error::Usage(format!(
        "--to leader: none of {} is the leader",
        members.join(", ")
    )))
}
