//! Operates the cluster of a soak test: measures the members each hour, restarts them, corrupts
//! their stores, and records each failed check.
//!
//! | part of the run | the members |
//! |---|---|
//! | the first tenth | restart in turn |
//! | until 55 % | stay up. Growth of their processes shows only here |
//! | the rest | restart in turn, more often than the scrub's interval, and get a flipped bit |

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use varve_harness::machine::proc_bytes;
use varve_harness::{Error, Result, http};

use super::backup::Backup;
use super::clock::{DAY, FastClock, HOUR, days};
use super::damage;
use super::load::Load;
use super::vitals::{Vital, Vitals, files_below, mib};
use crate::host::noise;
use crate::runs::cluster::Cluster;
use crate::tuning::{
    RECOVERY_TIMEOUT, SOAK_BACKUP_AGE_MAX, SOAK_POLL_INTERVAL, SOAK_RESTART_INTERVAL,
    SOAK_SCRUB_DEADLINE, SOAK_THREADS_MAX, SOAK_TRUE_SLACK,
};

/// The period of a soak test in which no member is restarted, as fractions of the test's length.
const UPTIME: Range<f64> = 0.1..0.55;

/// The result of a soak.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) vitals: Vitals,
    /// The description of the first failure of each check, keyed by the check's subject, such as a member's
    /// thread count.
    pub(super) faults: BTreeMap<String, String>,
    pub(super) restarts: usize,
    pub(super) scrubs: u64,
    /// The number of values that were stored as deltas, and of unused delta bases that were
    /// removed.
    pub(super) deltas: u64,
    pub(super) removed_bases: u64,
    /// For each injected bit flip, the time until the member detected it, in days of its accelerated clock.
    pub(super) days_to_find: Vec<f64>,
}

/// The most recent measurements of a member.
#[derive(Clone, Copy, Default)]
struct Readings {
    cpu_nanos: u64,
    writes: u64,
    most_threads: usize,
    scrubs: u64,
    scrubbed_at: Duration,
    deltas: u64,
    removed_bases: u64,
}

pub(super) struct Keeper<'a> {
    cluster: &'a mut Cluster,
    load: &'a Load,
    backup: &'a Backup,
    clock: FastClock,
    length: Duration,
    findings: &'a mut Findings,
    readings: Vec<Readings>,
    /// The index of the member whose injected bit flip is still undetected, and the time of the flip.
    damaged: Option<(usize, Duration)>,
}

impl<'a> Keeper<'a> {
    pub(super) fn new(
        cluster: &'a mut Cluster,
        load: &'a Load,
        backup: &'a Backup,
        clock: FastClock,
        length: Duration,
        findings: &'a mut Findings,
    ) -> Self {
        Self {
            readings: vec![Readings::default(); cluster.endpoints().len()],
            cluster,
            load,
            backup,
            clock,
            length,
            findings,
            damaged: None,
        }
    }

    /// Operates the cluster until the end of the run. Fails if a member exits or does not restart.
    pub(super) async fn run(&mut self) -> Result<()> {
        let mut next_restart = SOAK_RESTART_INTERVAL;
        while self.clock.now() < self.length {
            self.count_threads_for(HOUR).await;
            self.cluster.check_alive()?;
            for member in 0..self.readings.len() {
                self.measure_process(member);
                self.check_jobs(member).await;
            }
            self.measure_cluster().await;
            self.check_damage().await?;
            if self.clock.now() >= next_restart && !self.is_uptime() {
                self.restart_next().await?;
                next_restart = self.clock.now() + SOAK_RESTART_INTERVAL;
            }
        }
        if self
            .backup
            .age()
            .is_none_or(|age| age > SOAK_BACKUP_AGE_MAX)
        {
            self.fault(
                "the backup",
                "has not followed to the end: see backup.log, with --keep",
            );
        }
        Ok(())
    }

    fn is_uptime(&self) -> bool {
        UPTIME.contains(&self.clock.now().div_duration_f64(self.length))
    }

    /// Returns `limit`, in the members' time, plus the real time that a busy machine may add.
    fn with_slack(&self, limit: Duration) -> Duration {
        limit + self.clock.fast(SOAK_TRUE_SLACK)
    }

    fn data_dir(&self, member: usize) -> PathBuf {
        self.cluster.local.members[member].data_dir.clone()
    }

    fn fault(&mut self, subject: &str, what: &str) {
        let day = days(self.clock.now());
        self.findings
            .faults
            .entry(subject.to_owned())
            .or_insert_with(|| {
                let text = format!("day {day:.1}: {subject} {what}");
                println!("{text}");
                text
            });
    }

    /// Polls each member's thread count for `time`, and records the peak. Polling is continuous,
    /// because some threads live only for milliseconds.
    async fn count_threads_for(&mut self, time: Duration) {
        let end = self.clock.now() + time;
        while self.clock.now() < end {
            for (member, readings) in self.readings.iter_mut().enumerate() {
                let pid = self.cluster.local.members[member].pid().unwrap_or(0);
                readings.most_threads = readings.most_threads.max(noise::thread_count(pid));
            }
            sleep(SOAK_POLL_INTERVAL).await;
        }
    }

    fn measure_process(&mut self, member: usize) {
        let pid = self.cluster.local.members[member].pid().unwrap_or(0);
        let before = self.readings[member];
        let now = Readings {
            cpu_nanos: noise::cpu_nanos(pid),
            writes: self.load.writes.get(),
            most_threads: 0,
            ..before
        };
        self.readings[member] = now;
        let cpu_micros = now.cpu_nanos.saturating_sub(before.cpu_nanos) as f64 / 1e3;
        let memory = proc_bytes(&format!("/proc/{pid}/status"), "RssAnon").unwrap_or(0);
        let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count);
        let (files, file_mib) = files_below(&self.data_dir(member));
        let is_uptime = self.is_uptime();
        for (vital, value) in [
            (Vital::Memory, mib(memory)),
            (Vital::Threads, before.most_threads as f64),
            (Vital::Descriptors, descriptors as f64),
            (
                Vital::CpuTime,
                cpu_micros / (now.writes - before.writes).max(1) as f64,
            ),
        ] {
            self.note(vital, &name(member), value, is_uptime);
        }
        self.note_lasting(Vital::Files, &name(member), files);
        self.note_lasting(Vital::FileBytes, &name(member), file_mib);
        if before.most_threads > SOAK_THREADS_MAX {
            self.fault(
                &format!("the threads of {}", name(member)),
                &format!("are {}", before.most_threads),
            );
        }
    }

    async fn measure_cluster(&mut self) {
        self.note_lasting(
            Vital::BackupBytes,
            "backup",
            files_below(&self.backup.directory).1,
        );
        if let Some(leases) = self.load.leases().await {
            self.note_lasting(Vital::Leases, "cluster", leases as f64);
        }
    }

    fn note(&mut self, vital: Vital, of: &str, value: f64, is_judged: bool) {
        let day = days(self.clock.now());
        self.findings.vitals.add(vital, of, day, value, is_judged);
    }

    /// Records a metric that restarts do not reset. The leak check ignores the first day, in which
    /// the history and the backup fill up.
    fn note_lasting(&mut self, vital: Vital, of: &str, value: f64) {
        self.note(vital, of, value, self.clock.now() > DAY);
    }

    /// Checks that the member's background jobs meet their deadlines. Also checks that its scrub
    /// completes passes in time, using a counter that earlier releases export too.
    async fn check_jobs(&mut self, member: usize) {
        let Ok((_, page)) = http::get(&self.cluster.endpoints()[member], "/metrics").await else {
            return;
        };
        let now = self.clock.now();
        for (series, value) in page.lines().filter_map(|line| line.rsplit_once(' ')) {
            let value: u64 = value.parse().unwrap_or(0);
            let readings = &mut self.readings[member];
            let growth = |last: &mut u64| value.saturating_sub(std::mem::replace(last, value));
            if series == "varve_store_deltas_total" {
                self.findings.deltas += growth(&mut readings.deltas);
            } else if series == "varve_store_removed_bases_total" {
                self.findings.removed_bases += growth(&mut readings.removed_bases);
            } else if series == "varve_scrub_passes_total" {
                let new = growth(&mut readings.scrubs);
                self.findings.scrubs += new;
                if new > 0 {
                    readings.scrubbed_at = now;
                }
            } else if let Some(task) = series.strip_prefix("varve_job_overdue_seconds")
                && Duration::from_secs(value) > self.with_slack(Duration::ZERO)
            {
                self.fault(&format!("the job {task} of {}", name(member)), "is overdue");
            }
        }
        let since = now - self.readings[member].scrubbed_at;
        if since > self.with_slack(SOAK_SCRUB_DEADLINE) {
            let what = format!("has completed no pass for {:.1} days", days(since));
            self.fault(&format!("the scrub of {}", name(member)), &what);
        }
    }

    /// Checks whether the flipped bit was detected. The only member of a cluster cannot repair
    /// itself from a peer, so its bit is flipped back.
    async fn check_damage(&mut self) -> Result<()> {
        let Some((member, flipped_at)) = self.damaged else {
            return Ok(());
        };
        let age = self.clock.now() - flipped_at;
        let data_dir = &self.data_dir(member);
        if !self.has_found_damage(member).await {
            if age > self.with_slack(SOAK_SCRUB_DEADLINE) {
                let what = format!("is not found after {:.1} days", days(age));
                self.fault(&format!("the flipped bit of {}", name(member)), &what);
            }
            return Ok(());
        }
        self.findings.days_to_find.push(days(age));
        self.damaged = None;
        if self.readings.len() == 1 {
            self.cluster.stop(member).await;
            damage::repair(data_dir)?;
            self.start(member).await?;
        }
        self.cluster.wait_healthy(RECOVERY_TIMEOUT).await?;
        damage::remove_set_aside(data_dir);
        self.readings[member].scrubbed_at = self.clock.now();
        Ok(())
    }

    async fn has_found_damage(&self, member: usize) -> bool {
        let Ok(metrics) = http::Metrics::read(&self.cluster.endpoints()[member]).await else {
            return false;
        };
        let signs = ["varve_damaged_places", "varve_healing"];
        signs.iter().any(|it| metrics.find(it) > Some(0.0))
            || damage::has_set_aside(&self.data_dir(member))
    }

    /// Restarts the next member, alternating between a kill and a graceful shutdown.
    async fn restart_next(&mut self) -> Result<()> {
        let turn = self.findings.restarts;
        let member = turn % self.readings.len();
        self.findings.restarts += 1;
        if turn.is_multiple_of(2) {
            self.cluster.local.members[member].kill();
        } else {
            self.cluster.stop(member).await;
        }
        let now = self.clock.now();
        let is_last_part = now.div_duration_f64(self.length) >= UPTIME.end;
        if is_last_part && self.damaged.is_none() {
            damage::flip(&self.data_dir(member))?;
            self.damaged = Some((member, now));
        }
        self.start(member).await
    }

    /// Starts a member, and measures the real time until it serves a linearizable read.
    async fn start(&mut self, member: usize) -> Result<()> {
        let started = Instant::now();
        self.cluster.local.restart(member)?;
        let endpoint = &self.cluster.endpoints()[member];
        while !matches!(
            http::get(endpoint, "/readyz/linearizable_read").await,
            Ok((200, _))
        ) {
            // The accelerated clock shrinks the startup timeouts to a few real milliseconds, so a
            // member that exits early is started again.
            match self.cluster.check_alive() {
                Err(_) if started.elapsed() < SOAK_TRUE_SLACK => {
                    self.cluster.local.revive(member)?
                }
                alive => alive?,
            }
            if started.elapsed() > RECOVERY_TIMEOUT {
                return Err(Error::failed(
                    name(member),
                    "does not serve after its restart",
                ));
            }
            sleep(SOAK_POLL_INTERVAL).await;
        }
        self.note(
            Vital::StartTime,
            "all members",
            started.elapsed().as_secs_f64() * 1e3,
            true,
        );
        let readings = &mut self.readings[member];
        readings.cpu_nanos = 0;
        readings.scrubs = 0;
        Ok(())
    }
}

fn name(member: usize) -> String {
    format!("n{}", member + 1)
}
