//! The settings of an embedded store's log and checkpoints. They follow the name in
//! [`Options::engine`], among those of the engine: `btree:wal_group_window_us=200:gc_pace=3`.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use super::options::Options;
use crate::backend::{self, BackendError, Settings};
use crate::disk::psync::PsyncDisk;
use crate::disk::uring::UringDisk;
use crate::disk::{self, Disk};
use crate::pipeline::CheckpointPolicy;
use crate::wal::{GroupCommit, WalConfig};

const DISK: &str = "disk";
const GROUP_WINDOW: &str = "wal_group_window_us";
const GROUP_SIZE: &str = "wal_group_kib";
const SEGMENT_SIZE: &str = "wal_segment_mib";
const CHECKPOINT_INTERVAL: &str = "checkpoint_interval_s";
const NAMES: [&str; 5] = [
    DISK,
    GROUP_WINDOW,
    GROUP_SIZE,
    SEGMENT_SIZE,
    CHECKPOINT_INTERVAL,
];

/// Splits the text of [`Options::engine`] into the engine with its own settings, and the settings
/// of the store around it.
pub fn split_engine(text: &str) -> (String, Settings) {
    let (engine, all) = Settings::split(text);
    let mut of_engine = Settings::default();
    let mut of_store = Settings::default();
    for (name, value) in all.iter() {
        if NAMES.contains(&name) {
            of_store.set(name, value);
        } else {
            of_engine.set(name, value);
        }
    }
    (format!("{engine}{of_engine}"), of_store)
}

/// The settings for which [`Options`] has no field.
#[derive(Debug)]
pub(super) struct StoreSettings {
    /// The disk that was chosen, or `None` for the fastest.
    disk: Option<Arc<dyn Disk>>,
    pub(super) group_commit: GroupCommit,
    pub(super) checkpoints: CheckpointPolicy,
}

impl StoreSettings {
    /// Returns the settings, and the options in which the engine has only its own. Fails if a value
    /// is invalid.
    pub(super) fn take_from(options: &Options) -> backend::Result<(Self, Options)> {
        let (engine, settings) = split_engine(&options.engine);
        let number = |name, range: RangeInclusive<u32>| {
            settings.number(name, (*range.start()).into()..=(*range.end()).into())
        };
        let mut options = Options {
            engine,
            ..options.clone()
        };
        if let Some(mib) = number(SEGMENT_SIZE, WalConfig::SEGMENT_MIB)? {
            options.wal.segment_bytes = mib << 20;
        }
        let mut group_commit = GroupCommit::default();
        if let Some(micros) = number(GROUP_WINDOW, GroupCommit::WINDOW_MICROS)? {
            group_commit.window = Duration::from_micros(micros);
        }
        if let Some(kib) = number(GROUP_SIZE, GroupCommit::MAX_KIB)? {
            group_commit.max_bytes = (kib as usize) << 10;
        }
        let mut checkpoints = CheckpointPolicy::ONLY_ON_REQUEST;
        if let Some(seconds) = number(CHECKPOINT_INTERVAL, CheckpointPolicy::INTERVAL_SECONDS)? {
            checkpoints.interval = Duration::from_secs(seconds);
        }
        let own = Self {
            disk: settings.get(DISK).map_or(Ok(None), disk_named)?,
            group_commit,
            checkpoints,
        };
        Ok((own, options))
    }

    /// Returns the disk for a store that is opened for writing.
    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone().unwrap_or_else(|| {
            let opened = disk::open_fastest();
            if let Some(reason) = &opened.fallback {
                tracing::info!("disk: {}, as {reason}", opened.disk.name());
            }
            opened.disk
        })
    }
}

/// Returns the disk with this name, or `None` for `auto`. Fails if the system forbids it.
fn disk_named(name: &str) -> backend::Result<Option<Arc<dyn Disk>>> {
    let refused = |what: String| BackendError::Setting {
        setting: format!("{DISK}={name}"),
        what,
    };
    match name {
        "auto" => Ok(None),
        "psync" => Ok(Some(Arc::new(PsyncDisk::new()))),
        "uring" => match UringDisk::probe() {
            Ok(disk) => Ok(Some(Arc::new(disk))),
            Err(why) => Err(refused(format!(
                "the system does not allow io_uring ({why}); give auto or psync"
            ))),
        },
        _ => Err(refused("give auto, uring or psync".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(engine: &str) -> backend::Result<(StoreSettings, Options)> {
        StoreSettings::take_from(&Options {
            engine: engine.to_owned(),
            ..Options::default()
        })
    }

    #[test]
    fn the_store_takes_its_settings_and_leaves_the_others_to_the_engine() {
        let all = "btree:wal_group_window_us=200:gc_pace=3:wal_group_kib=64:wal_segment_mib=4:\
            disk=psync:checkpoint_interval_s=5";
        let (settings, options) = take(all).unwrap();
        assert_eq!(options.engine, "btree:gc_pace=3");
        assert_eq!(options.wal.segment_bytes, 4 << 20);
        assert_eq!(settings.group_commit.window, Duration::from_micros(200));
        assert_eq!(settings.group_commit.max_bytes, 64 << 10);
        assert_eq!(settings.checkpoints.interval, Duration::from_secs(5));
        assert_eq!(settings.disk().name(), "psync");
    }

    #[test]
    fn an_invalid_value_is_refused_with_the_valid_ones() {
        for (setting, advice) in [
            ("wal_group_window_us=1ms", "from 0 to 100000"),
            ("wal_group_kib=0", "from 4 to 32768"),
            ("wal_segment_mib=1", "from 4 to 1024"),
            ("checkpoint_interval_s=0", "from 1 to 86400"),
            ("disk=aio", "auto, uring or psync"),
        ] {
            let error = take(&format!("memory:{setting}")).unwrap_err().to_string();
            assert!(error.contains(setting) && error.contains(advice), "{error}");
        }
    }
}
