//! The big jobs, and the store that they share.
//!
//! The store's keys are a queue: a deletion takes the oldest, and new ones fill it up again. So the
//! keys that stay lie at the end of the file, and a vacuum has to move them.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use serde::Serialize;
use tokio::time::{sleep, timeout};
use varve_harness::http::Metrics;
use varve_harness::process::{ended, log_tail, start_logged};
use varve_harness::{Error, Result};

use super::outcome::{Done, Outcome};
use super::{InterferenceArgs, Subject};
use crate::ballast::Ballast;
use crate::cli::{CompareArgs, LoadShape, OpMix, TargetKind};
use crate::cluster::Cluster;
use crate::report;
use crate::session::Session;
use crate::target::Chore;
use crate::upkeep::sizes;

/// The steady load has so many clients that a long pause seldom leaves it without a free one.
const STEADY: &str = "--keys 1000 --clients 6000 --conns 6";
/// The steady load goes on for this long after a job, for work that follows the answer.
const AFTER: Duration = Duration::from_secs(2);
/// A store gets this long to begin to return space on its own.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(2);
const LEASE: i64 = 1;

/// A big job. They run in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Job {
    /// `snapshot save` to the disk of the store.
    Snapshot,
    /// `snapshot save --since`, after 1 % of the keys have changed.
    Incremental,
    /// Revoke a lease that has a tenth as many keys as the store.
    Revoke,
    /// Delete 75 % of the keys with one request.
    Delete,
    /// Compact at the revision of this deletion.
    Compact,
    /// Defragment after such a compaction.
    Defrag,
    /// SIGTERM after such a compaction, while space is being returned.
    Stop,
    /// `kill -9` during writes at full speed, and a new start.
    Crash,
    /// Far more clients than three nodes can serve.
    Overload,
}

impl Job {
    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(super) fn nodes(self) -> usize {
        if self == Self::Overload { 3 } else { 1 }
    }
}

fn shape(flags: &str) -> LoadShape {
    CompareArgs::parse_from(format!("compare --value-size 1024 {flags}").split(' ')).shape
}

/// A cluster with its steady load.
pub(super) struct Store<'a> {
    session: Session,
    steady: LoadShape,
    site: Site<'a>,
}

/// A cluster as the jobs see it.
struct Site<'a> {
    args: &'a InterferenceArgs,
    subject: &'a Subject,
    cluster: Cluster,
    ballast: Ballast,
    /// The keys that exist.
    live: Range<u32>,
    /// The revision of the last deletion, until it is compacted.
    deletion: Option<i64>,
}

impl<'a> Store<'a> {
    pub(super) async fn start(
        args: &'a InterferenceArgs,
        subject: &'a Subject,
        nodes: usize,
    ) -> Result<Self> {
        let target = subject.target;
        let cluster = Cluster::start(target, &subject.binary, nodes, &args.spawn).await?;
        let steady = shape(&format!("{STEADY} --rate {}", args.rate));
        let ballast = Ballast {
            target,
            endpoint: cluster.endpoints().remove(0),
            value_size: args.value_size as usize,
        };
        Ok(Self {
            session: Session::open(target, cluster.endpoints(), &steady, false).await?,
            steady,
            site: Site {
                args,
                subject,
                cluster,
                ballast,
                live: 0..0,
                deletion: None,
            },
        })
    }

    /// Measures the steady load before and beside a job. Returns `None` if the store cannot do it.
    pub(super) async fn measure(&mut self, job: Job) -> Result<Option<Outcome>> {
        let site = &mut self.site;
        if !site.prepare(job).await? {
            return Ok(None);
        }
        self.session.settle().await?;
        let work = async {
            let began = Instant::now();
            sleep(site.args.before).await;
            let quiet = began..Instant::now();
            let mut done = site.run(job).await?;
            sleep(AFTER).await;
            if matches!(job, Job::Compact | Job::Defrag) {
                done.figures.extend(site.megabytes().await?);
            }
            Ok((quiet, done))
        };
        let (counts, (quiet, done)) = self.session.beside(&self.steady, work).await?;
        let name = &site.subject.name;
        report::print_trouble(&format!("{name} {}", job.name()), &counts);
        Ok(Some(Outcome::new(job, name, &quiet, done, &counts)))
    }

    /// Returns whether every acknowledged write of the steady load is there.
    pub(super) async fn verify(&mut self) -> Result<bool> {
        self.site.cluster.check_alive()?;
        let verdict = self.session.verify(&self.steady).await?;
        report::print_verdict(&self.site.subject.name, &verdict);
        Ok(verdict.is_clean())
    }
}

impl Site<'_> {
    /// Brings the store into the state that a job needs. Returns whether it can do the job.
    async fn prepare(&mut self, job: Job) -> Result<bool> {
        match job {
            Job::Snapshot if !self.tool_knows("save") => return Ok(false),
            Job::Incremental if !self.tool_knows("--since") => return Ok(false),
            Job::Snapshot | Job::Delete | Job::Crash => self.fill().await?,
            Job::Incremental => {
                self.fill().await?;
                if !self.file("full").exists() {
                    self.save("full", None).await?;
                }
                let changes = self.live.len() / 100;
                self.ballast.overwrite(self.live.clone(), changes).await?;
            }
            Job::Revoke => {
                self.fill().await?;
                self.ballast.perform(Chore::Grant(LEASE)).await?;
                let keys = self.live.end..self.live.end + self.subject.keys / 10;
                self.ballast.write(keys, LEASE).await?;
            }
            Job::Compact | Job::Defrag | Job::Stop if self.deletion.is_none() => {
                self.fill().await?;
                self.delete().await?;
            }
            Job::Compact | Job::Defrag | Job::Stop | Job::Overload => {}
        }
        Ok(true)
    }

    async fn run(&mut self, job: Job) -> Result<Done> {
        match job {
            Job::Snapshot => self.save("full", None).await,
            Job::Incremental => self.save("changes", Some("full")).await,
            Job::Revoke => Done::of(self.ballast.perform(Chore::Revoke(LEASE))).await,
            Job::Delete => Done::of(self.delete()).await,
            Job::Compact => Done::of(self.compact()).await,
            Job::Defrag => {
                self.compact().await?;
                let started = Instant::now();
                let defrag = self.ballast.perform(Chore::Defragment);
                let answer = timeout(self.args.patience, defrag).await.ok().transpose()?;
                Ok(Done::since(started, answer.is_some()))
            }
            Job::Stop => self.stop().await,
            Job::Crash => self.crash().await,
            Job::Overload => self.overload().await,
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
        let (revision, physical) = (self.deletion.take().unwrap_or_default(), true);
        let compact = Chore::Compact { revision, physical };
        self.ballast.perform(compact).await
    }

    async fn megabytes(&self) -> Result<[(&'static str, f64); 3]> {
        let (file, used) = sizes(&self.ballast.endpoint).await?;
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
        let (before, compacted) = (self.megabytes().await?, Instant::now());
        let mut now = before;
        while now[0].1 >= before[0].1 && compacted.elapsed() < SHRINK_TIMEOUT {
            sleep(Duration::from_millis(10)).await;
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

    /// Finds the best rate of puts with few clients, and then offers all of them.
    async fn overload(&mut self) -> Result<Done> {
        let load = |clients: u32, duration| LoadShape {
            duration,
            ..shape(&format!("--clients {} --conns 300", clients.max(300)))
        };
        let (clients, duration) = (self.args.clients, self.args.duration);
        let (flood, members) = (load(clients, duration), self.cluster.endpoints());
        let mut session = Session::open(self.subject.target, members, &flood, false).await?;
        let (mut best, mut early_errors, mut violations) = (0.0_f64, 0, 0);
        for few in [clients / 100, clients / 10] {
            let few = load(few, duration / 3);
            let counts = session.measure(OpMix::Put, &few).await?;
            best = best.max(counts.measured as f64 / few.duration.as_secs_f64());
            early_errors += counts.errors;
            violations += counts.violations;
        }
        let (leaders, started) = (self.leader_changes().await?, Instant::now());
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

    async fn leader_changes(&self) -> Result<f64> {
        let metrics = Metrics::read(&self.ballast.endpoint).await?;
        metrics.get("etcd_server_leader_changes_seen_total")
    }

    fn file(&self, name: &str) -> PathBuf {
        self.cluster.path().join(name)
    }

    /// Returns `snapshot save` of the tool beside the node.
    fn tool(&self) -> Command {
        let mut command = Command::new(tool_beside(self.subject.target, &self.subject.binary));
        command.args(["--endpoints", &self.ballast.endpoint, "snapshot", "save"]);
        command
    }

    fn tool_knows(&self, word: &str) -> bool {
        let help = self.tool().arg("--help").stdin(Stdio::null()).output();
        help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains(word))
    }

    async fn save(&self, name: &str, since: Option<&str>) -> Result<Done> {
        let (mut command, file, log) = (self.tool(), self.file(name), self.file("save.log"));
        if let Some(older) = since {
            command.arg("--since").arg(self.file(older));
        }
        command.arg(&file);
        let started = Instant::now();
        let status = ended(&mut start_logged(command, &log)?, self.args.patience).await;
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

/// Returns the command-line tool of a node's program. That of `varve-old` is `varvectl-old`.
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
    fn each_build_is_saved_by_its_own_tool() {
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
