//! The heavy operations (*jobs*), such as backups and compactions, and the store on which they run.
//!
//! The store's keys form a queue: a deletion removes the oldest keys, and new keys refill the
//! store. So the remaining keys lie at the end of the file, and a vacuum has to move them.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use serde_json::json;
use tokio::time::{sleep, timeout};
use varve_harness::http::Metrics;
use varve_harness::process::{ended, log_tail, start_logged};
use varve_harness::{Error, Result};

use super::ballast::Ballast;
use super::outcome::{BigJob, Done, JobOutcome};
use super::{InterferenceArgs, Subject};
use crate::drivers::system::{Program, TargetKind};
use crate::drivers::{Chore, REVISION};
use crate::output::summary;
use crate::runs::cluster::Cluster;
use crate::runs::runner::Runner;
use crate::runs::session::LoadSession;
use crate::tuning::{
    JOIN_DELAY, JOIN_POLL_INTERVAL, LOAD_AFTER_JOB, SHRINK_POLL_INTERVAL, SHRINK_TIMEOUT,
};
use crate::usage::name_of;
use crate::workload::description::OpMix;
use crate::workload::shape::LoadShape;

/// The load generator's flags for the fixed-rate load that runs during each heavy operation under test. The
/// many clients let it keep sending through most long stalls.
const STEADY: &str = "--keys 1000 --clients 6000 --conns 6";
const LEASE: i64 = 1;

fn shape(flags: &str) -> LoadShape {
    LoadShape::of(&format!("--value-size 1024 {flags}"))
}

/// The cluster on which the heavy operations (*jobs*) run, with the state of its preloaded keys.
struct JobSite<'a> {
    args: &'a InterferenceArgs,
    subject: &'a Subject,
    cluster: Cluster,
    ballast: Ballast,
    /// The numbers of the preloaded keys that currently exist in the store.
    live: Range<u32>,
    /// The revision of the last range deletion of preloaded keys, up to which the next compaction goes.
    /// `None` if no deletion awaits compaction.
    deletion: Option<i64>,
}

/// Runs jobs on one cluster, each beside the steady load. A job that fails does not stop the
/// others.
pub(super) async fn measure(
    args: &InterferenceArgs,
    runner: &mut Runner,
    subject: &Subject,
    jobs: &[BigJob],
    outcomes: &mut Vec<JobOutcome>,
) -> Result<()> {
    let program = &subject.program;
    let usual = if jobs[0] < BigJob::Overload { 1 } else { 3 };
    let cluster = runner.start(program, args.nodes.unwrap_or(usual)).await?;
    let steady = shape(&format!("{STEADY} --rate {}", args.rate));
    let mut session =
        LoadSession::open(program.target, cluster.endpoints(), &steady, false).await?;
    let mut site = JobSite {
        args,
        subject,
        ballast: Ballast::new(&cluster, args.value_size as usize),
        cluster,
        live: 0..0,
        deletion: None,
    };
    for job in jobs {
        let label = format!("{} {}", subject.name, name_of(*job));
        match site.measure(*job, &mut session, &steady).await {
            Ok(Some(outcome)) => {
                println!("{label}: {}", outcome.summary());
                runner.check_answers(&label, outcome.is_right);
                runner.keep("runs", json!(outcome))?;
                outcomes.push(outcome);
            }
            Ok(None) => println!("{label}: no tool beside the node can do this"),
            Err(error) => {
                eprintln!("varve-bench: {label}: {error}");
                runner.fail(format!("{label}: {error}"));
            }
        }
    }
    site.cluster.check_alive()?;
    runner.check_answers(&subject.name, session.verify(&subject.name, &steady).await?);
    Ok(())
}

impl JobSite<'_> {
    /// Measures the fixed-rate load before and during a job. Returns `None` if the store does not
    /// support the job.
    async fn measure(
        &mut self,
        job: BigJob,
        session: &mut LoadSession,
        steady: &LoadShape,
    ) -> Result<Option<JobOutcome>> {
        if !self.prepare(job).boxed_local().await? {
            return Ok(None);
        }
        session.settle().await?;
        let work = async {
            let began = Instant::now();
            sleep(self.args.before).await;
            let quiet = began..Instant::now();
            let mut done = self.run(job).await?;
            sleep(LOAD_AFTER_JOB).await;
            if matches!(job, BigJob::Compact | BigJob::Defrag) {
                done.figures.extend(self.megabytes().await?);
            }
            Ok((quiet, done))
        };
        let (counts, (quiet, done)) = session.beside(steady, work.boxed_local()).await?;
        let name = &self.subject.name;
        summary::print_trouble(&format!("{name} {}", name_of(job)), &counts);
        Ok(Some(JobOutcome::new(job, name, &quiet, done, &counts)))
    }

    /// Brings the store into the state that a job needs. Returns whether the store supports the
    /// job.
    async fn prepare(&mut self, job: BigJob) -> Result<bool> {
        match job {
            BigJob::Snapshot if !self.tool_knows("save") => return Ok(false),
            BigJob::Incremental if !self.tool_knows("--since") => return Ok(false),
            BigJob::Snapshot | BigJob::Delete | BigJob::Crash => self.fill().await?,
            BigJob::Incremental => {
                self.fill().await?;
                if !self.file("full").exists() {
                    self.save("full", None).await?;
                }
                let changes = self.live.len() / 100;
                self.ballast.overwrite(self.live.clone(), changes).await?;
            }
            BigJob::Join => tokio::join!(self.fill(), sleep(JOIN_DELAY)).0?,
            BigJob::Revoke => {
                self.fill().await?;
                self.ballast.perform(Chore::Grant(LEASE)).await?;
                let keys = self.live.end..self.live.end + self.subject.keys / 10;
                self.ballast.write(keys, LEASE).await?;
            }
            BigJob::Compact | BigJob::Defrag | BigJob::Stop if self.deletion.is_none() => {
                self.fill().await?;
                self.delete().await?;
            }
            BigJob::Compact | BigJob::Defrag | BigJob::Stop | BigJob::Overload => {}
        }
        Ok(true)
    }

    async fn run(&mut self, job: BigJob) -> Result<Done> {
        match job {
            BigJob::Snapshot => self.save("full", None).await,
            BigJob::Incremental => self.save("changes", Some("full")).await,
            BigJob::Revoke => Done::of(self.ballast.perform(Chore::Revoke(LEASE))).await,
            BigJob::Delete => Done::of(self.delete()).await,
            BigJob::Compact => Done::of(self.compact()).await,
            BigJob::Defrag => {
                self.compact().await?;
                let started = Instant::now();
                let defrag = self.ballast.perform(Chore::Defragment);
                let answer = timeout(self.args.patience, defrag).await.ok().transpose()?;
                Ok(Done::since(started, answer.is_some()))
            }
            BigJob::Stop => self.stop().await,
            BigJob::Crash => self.crash().await,
            BigJob::Overload => self.overload().await,
            BigJob::Join => self.join().await,
        }
    }

    async fn fill(&mut self) -> Result<()> {
        let end = self.live.start + self.subject.keys;
        self.ballast.write(self.live.end..end, 0).await?;
        self.live.end = end;
        Ok(())
    }

    async fn delete(&mut self) -> Result<()> {
        let first = self.live.start;
        self.live.start += self.subject.keys / 4 * 3;
        self.deletion = Some(self.ballast.delete(first..self.live.start).await?);
        Ok(())
    }

    async fn compact(&mut self) -> Result<i64> {
        let revision = self.deletion.take().unwrap_or_default();
        self.ballast.compact(revision).await
    }

    async fn megabytes(&self) -> Result<[(&'static str, f64); 3]> {
        let (file, used) = self.ballast.sizes().await?;
        let values = (self.live.len() * self.ballast.value_size) as f64;
        let bytes = [
            ("file MB", file),
            ("in use MB", used),
            ("values MB", values),
        ];
        Ok(bytes.map(|(name, bytes)| (name, bytes / 1e6)))
    }

    async fn stop(&mut self) -> Result<Done> {
        self.compact().await?;
        let before = self.megabytes().await?;
        let compacted = Instant::now();
        let mut now = before;
        while now[0].1 >= before[0].1 && compacted.elapsed() < SHRINK_TIMEOUT {
            sleep(SHRINK_POLL_INTERVAL).await;
            now = self.megabytes().await?;
        }
        let started = Instant::now();
        let has_ended = self.cluster.terminate(self.args.patience).await;
        let mut done = Done::since(started, has_ended);
        let restart = self.cluster.crash().await?;
        done.figures.extend(now);
        done.figures.push(first_read(restart));
        Ok(done)
    }

    async fn crash(&mut self) -> Result<Done> {
        let writes = self.ballast.overwrite(self.live.clone(), usize::MAX);
        timeout(self.args.duration, writes)
            .await
            .unwrap_or(Ok(()))?;
        let started = Instant::now();
        let restart = self.cluster.crash().await?;
        let mut done = Done::since(started, true);
        done.figures.push(first_read(restart));
        Ok(done)
    }

    /// Finds the peak put throughput with few clients, and then runs the load with all clients.
    async fn overload(&mut self) -> Result<Done> {
        let load = |clients: u32, duration| LoadShape {
            duration,
            ..shape(&format!("--clients {} --conns 300", clients.max(300)))
        };
        let clients = self.args.clients;
        let duration = self.args.duration;
        let flood = load(clients, duration);
        let members = self.cluster.endpoints();
        let mut session = LoadSession::open(self.ballast.target, members, &flood, false).await?;
        let mut best = 0.0_f64;
        let mut early_errors = 0;
        let mut violations = 0;
        for few in [clients / 100, clients / 10] {
            let few = load(few, duration / 3);
            let counts = session.measure(OpMix::Put, &few).await?;
            best = best.max(counts.measured as f64 / few.duration.as_secs_f64());
            early_errors += counts.errors;
            violations += counts.violations;
        }
        let leaders = self.leader_changes().await?;
        let started = Instant::now();
        let counts = session.measure(OpMix::Put, &flood).await?;
        let mut done = Done::since(started, true);
        done.is_right = violations + counts.violations == 0;
        let rate = counts.measured as f64 / duration.as_secs_f64();
        let count = |texts: &[&str]| {
            let messages = counts.messages.iter();
            let found = messages.filter(|(message, _)| texts.iter().any(|it| message.contains(it)));
            found.map(|(_, count)| count).sum::<u64>() as f64
        };
        let refused = count(&["too many requests"]);
        let timeouts = count(&["timed out", "no answer"]);
        done.figures.extend([
            ("best puts/s", best),
            ("errors with fewer clients", early_errors as f64),
            ("puts/s", rate),
            ("% of the best", rate / best.max(1.0) * 100.0),
            ("refused", refused),
            ("timeouts", timeouts),
            ("other errors", counts.errors as f64 - refused - timeouts),
            ("elections", self.leader_changes().await? - leaders),
        ]);
        Ok(done)
    }

    /// Adds a learner, and waits until it has caught up: its revision must reach the one that the
    /// cluster had one poll interval earlier.
    async fn join(&mut self) -> Result<Done> {
        let leaders = self.leader_changes().await?;
        let (_, used) = self.ballast.sizes().await?;
        let started = Instant::now();
        let mut has_caught_up = false;
        let learner = self.cluster.add_learner().await?;
        while !has_caught_up && started.elapsed() < self.args.patience {
            self.cluster.check_alive()?;
            let goal = self.ballast.perform(REVISION).await;
            sleep(JOIN_POLL_INTERVAL).await;
            // Ignore errors: the learner may not listen yet, and an election may fail the read.
            if let (Ok(goal), Ok(metrics)) = (goal, Metrics::read(&learner).await) {
                let revision = metrics.find("etcd_debugging_mvcc_current_revision");
                has_caught_up = revision >= Some(goal as f64);
            }
        }
        let mut done = Done::since(started, has_caught_up);
        let rate = used / 1e6 / started.elapsed().as_secs_f64();
        let elections = self.leader_changes().await? - leaders;
        done.figures.push(("in use MB", used / 1e6));
        done.figures.extend(has_caught_up.then_some(("MB/s", rate)));
        done.figures.push(("elections", elections));
        Ok(done)
    }

    async fn leader_changes(&self) -> Result<f64> {
        let metrics = Metrics::read(&self.ballast.endpoint).await?;
        metrics.get("etcd_server_leader_changes_seen_total")
    }

    fn file(&self, name: &str) -> PathBuf {
        self.cluster.path().join(name)
    }

    /// Returns the `snapshot save` command of the CLI tool that lies beside the node's binary.
    fn tool(&self) -> Command {
        let Program { target, binary, .. } = &self.subject.program;
        let mut command = Command::new(tool_beside(*target, binary));
        command.args(["--endpoints", &self.ballast.endpoint, "snapshot", "save"]);
        command
    }

    fn tool_knows(&self, word: &str) -> bool {
        let help = self.tool().arg("--help").stdin(Stdio::null()).output();
        help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains(word))
    }

    async fn save(&self, name: &str, since: Option<&str>) -> Result<Done> {
        let mut command = self.tool();
        let file = self.file(name);
        let log = self.file("save.log");
        if let Some(older) = since {
            command.arg("--since").arg(self.file(older));
        }
        command.arg(&file);
        let started = Instant::now();
        let status = ended(&mut start_logged(&mut command, &log)?, self.args.patience).await;
        let mut done = Done::since(started, status.is_some());
        if status.is_some_and(|status| !status.success()) {
            return Err(Error::failed("snapshot save", log_tail(&log)));
        }
        let size = file.metadata().map(|file| file.len() as f64 / 1e6);
        done.figures.extend(size.map(|size| ("backup MB", size)));
        Ok(done)
    }
}

fn first_read(restart: Duration) -> (&'static str, f64) {
    ("start to first read, ms", restart.as_secs_f64() * 1e3)
}

/// Returns the command-line tool that belongs to a node's binary, such as `varvectl-old` for
/// `varve-old`.
fn tool_beside(target: TargetKind, node: &Path) -> PathBuf {
    let name = node.file_name().unwrap_or_default().to_string_lossy();
    let suffix = name.strip_prefix(target.name()).unwrap_or_default();
    node.with_file_name(match target {
        TargetKind::Etcd => format!("etcdctl{suffix}"),
        _ => format!("varvectl{suffix}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backup_job_uses_the_varvectl_or_etcdctl_in_the_server_binarys_directory() {
        for (target, node, tool) in [
            (TargetKind::Varve, "/a/varve-old", "/a/varvectl-old"),
            (TargetKind::Varve, "/a/node", "/a/varvectl"),
            (TargetKind::VarveEtcd, "/a/varve-etcd", "/a/varvectl"),
            (TargetKind::Etcd, "/b/etcd", "/b/etcdctl"),
        ] {
            assert_eq!(tool_beside(target, Path::new(node)), Path::new(tool));
        }
    }
}
