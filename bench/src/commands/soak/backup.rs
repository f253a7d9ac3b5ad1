//! The continuous backup that runs during a soak test. Its process runs on the real clock, with
//! shorter intervals to compensate.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use varve_harness::Result;
use varve_harness::node::NodeProcess;
use varve_harness::process::start_logged;

use super::clock::{DAY, FastClock, HOUR};
use super::load::{PASSWORD, ROOT};

pub(super) struct Backup {
    _process: NodeProcess,
    pub(super) directory: PathBuf,
    metrics_file: PathBuf,
}

impl Backup {
    /// Starts `varvectl snapshot follow`, with its files in `folder`.
    pub(super) fn start(
        varvectl: &Path,
        endpoints: &[String],
        folder: &Path,
        clock: FastClock,
    ) -> Result<Self> {
        let directory = folder.join("backup");
        let metrics_file = folder.join("backup.prom");
        let mut command = NodeProcess::command(varvectl);
        command.args(["snapshot", "follow"]).arg(&directory);
        command.arg("--metrics-file").arg(&metrics_file);
        command.arg(format!("--endpoints={}", endpoints.join(",")));
        command.arg(format!("--user={ROOT}:{PASSWORD}"));
        // Use at least 2 s, because backup file names have a resolution of one second.
        let whole = |time| clock.real(time).max(Duration::from_secs(2));
        for (flag, time) in [
            ("interval", clock.real(HOUR / 4)),
            ("full-interval", whole(4 * HOUR)),
            ("retention", whole(DAY / 2)),
        ] {
            command.arg(format!("--{flag}={}ms", time.as_millis()));
        }
        Ok(Self {
            _process: NodeProcess(start_logged(&mut command, &folder.join("backup.log"))?),
            directory,
            metrics_file,
        })
    }

    /// Returns the age, in real time, of the newest state that the backup can restore.
    pub(super) fn age(&self) -> Option<Duration> {
        let page = std::fs::read_to_string(&self.metrics_file).ok()?;
        let mut values = page
            .lines()
            .filter_map(|it| it.strip_prefix("varve_backup_timestamp_seconds "));
        let saved = UNIX_EPOCH + Duration::from_secs(values.next()?.parse().ok()?);
        Some(SystemTime::now().duration_since(saved).unwrap_or_default())
    }
}
