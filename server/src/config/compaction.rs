//! `--auto-compaction-mode`, `--auto-compaction-retention` and `--early-compaction`.

use std::fmt;
use std::time::Duration;

use super::values::{duration, number};
use super::{Called, Config};

/// How much history automatic compaction keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
pub enum AutoCompaction {
    /// Keeps all history.
    #[default]
    Off,
    /// Keeps at least the history of this period.
    Periodic(Duration),
    /// Keeps at least the given number of revisions.
    Revisions(i64),
}

/// Why the retention does not suit `--auto-compaction-mode`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RetentionError {
    #[error(
        "--auto-compaction-retention {0:?} is not a number of revisions, such as 1000; 0 turns \
         automatic compaction off"
    )]
    NoRevisions(String),
    #[error(
        "--auto-compaction-retention {0:?} is not a period, such as 30m or 1h; 0 turns \
         automatic compaction off"
    )]
    NoPeriod(String),
}

/// Derives how much history the node keeps. A retention that the operator names is a guarantee, because a
/// write that the quota rejects can be retried, but compacted history cannot be recovered. Without one,
/// history stays until the quota is nearly used.
pub(super) fn finish(config: &mut Config, given: &[&str]) -> Result<(), RetentionError> {
    let is_named = given.contains(&"auto-compaction-retention");
    config.early_compaction &= !is_named || given.contains(&"early-compaction");
    // etcd has no default retention, so its users expect none.
    let has_default = config.compacts_by_period && config.called == Called::Varve;
    let is_unbounded = !config.early_compaction || config.quota_bytes == 0;
    if is_named || has_default && is_unbounded {
        config.auto_compaction =
            AutoCompaction::parse(config.compacts_by_period, &config.compaction_retention)?;
    }
    Ok(())
}

impl AutoCompaction {
    /// Returns whether this policy is certain to keep all history that `other` keeps.
    pub(crate) fn covers(self, other: Self) -> bool {
        match (self, other) {
            (Self::Periodic(own), Self::Periodic(other)) => own >= other,
            (Self::Revisions(own), Self::Revisions(other)) => own >= other,
            _ => self == Self::Off,
        }
    }

    /// Interprets both flags as etcd does: a bare number is a number of hours or of revisions.
    pub(super) fn parse(is_periodic: bool, retention: &str) -> Result<Self, RetentionError> {
        let number = number::<i64>(retention).ok().filter(|number| *number >= 0);
        Ok(match (is_periodic, number) {
            (_, Some(0)) => Self::Off,
            (false, Some(revisions)) => Self::Revisions(revisions),
            (false, None) => return Err(RetentionError::NoRevisions(retention.to_owned())),
            (true, number) => {
                let period = match number {
                    Some(hours) => (hours as u64).checked_mul(3600).map(Duration::from_secs),
                    None => duration(retention).ok(),
                };
                match period {
                    Some(Duration::ZERO) => Self::Off,
                    Some(period) => Self::Periodic(period),
                    None => return Err(RetentionError::NoPeriod(retention.to_owned())),
                }
            }
        })
    }
}

impl fmt::Display for AutoCompaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => {
                f.write_str("automatic compaction is off: history grows until a compaction")
            }
            Self::Periodic(period) => {
                f.write_str("automatic compaction keeps the history of the last ")?;
                match (period.as_secs(), period.subsec_nanos()) {
                    (seconds, 0) if seconds % 3600 == 0 => write!(f, "{}h", seconds / 3600),
                    (seconds, 0) if seconds % 60 == 0 => write!(f, "{}m", seconds / 60),
                    _ => write!(f, "{period:?}"),
                }
            }
            Self::Revisions(count) => {
                write!(f, "automatic compaction keeps the last {count} revisions")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_is_parsed_as_hours_a_duration_or_a_revision_count() {
        let hours = |hours: u64| Ok(AutoCompaction::Periodic(Duration::from_secs(3600 * hours)));
        assert_eq!(AutoCompaction::parse(true, "1"), hours(1));
        assert_eq!(AutoCompaction::parse(true, "72h"), hours(72));
        let short = AutoCompaction::Periodic(Duration::from_millis(90_500));
        assert_eq!(AutoCompaction::parse(true, "1m30.5s"), Ok(short));
        let some = AutoCompaction::Revisions(1000);
        assert_eq!(AutoCompaction::parse(false, "1000"), Ok(some));
        for (is_periodic, text) in [(true, "0"), (true, "0s"), (false, "0")] {
            let parsed = AutoCompaction::parse(is_periodic, text);
            assert_eq!(parsed, Ok(AutoCompaction::Off), "{text}");
        }
        for (is_periodic, text) in [
            (true, "-1"),
            (true, "1d"),
            (true, ""),
            (true, "9223372036854775807"),
            (false, "1h"),
            (false, "-5"),
        ] {
            let error = AutoCompaction::parse(is_periodic, text)
                .unwrap_err()
                .to_string();
            assert!(error.contains(&format!("{text:?} is not a")), "{error}");
        }
    }
}
