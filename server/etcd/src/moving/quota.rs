//! Compares a loaded copy of etcd's data with the quota that Varve will have.
//!
//! etcd's own figures do not tell whether the data fits. Varve counts other bytes for leases and
//! history, and etcd 3.7 omits the leases from a list of keys.

use std::fmt;
use std::str::FromStr;

use varve::config::Config;
use varve_migrate::in_place::Usage;

use super::check::megabytes;
use super::rehearsal::HOW_TO_CHANGE;

/// The quota in the settings of a node.
#[derive(Clone, Copy)]
pub(super) struct Quota {
    /// The limit, or 0 for none.
    bytes: u64,
    /// Whether old revisions are compacted to make room. If not, they count too.
    compacts_early: bool,
}

impl Quota {
    pub(super) fn of(config: &Config) -> Self {
        Self {
            bytes: config.quota_bytes,
            compacts_early: config.early_compaction,
        }
    }

    /// Describes why Varve would refuse writes after the move, if it would.
    pub(super) fn problem(self, usage: Usage) -> Option<String> {
        let counted = if self.compacts_early {
            usage.live_bytes
        } else {
            usage.all_bytes
        };
        // After a rejected write, writes resume only once a tenth of the quota is free.
        let is_short = (1..counted + counted / 9).contains(&self.bytes);
        is_short.then(|| {
            format!(
                "{}, so Varve would soon refuse writes: {}. {HOW_TO_CHANGE}",
                self.share(counted),
                advice(usage)
            )
        })
    }

    /// Describes the loss of old revisions that the quota may cause.
    pub(super) fn note(self, usage: Usage) -> Option<String> {
        let is_short = self.compacts_early && (1..2 * usage.all_bytes).contains(&self.bytes);
        is_short.then(|| {
            format!(
                "{}, so old revisions may be compacted early. To keep them, {}",
                self.share(usage.all_bytes),
                advice(usage)
            )
        })
    }

    fn share(self, bytes: u64) -> String {
        let quota = megabytes(self.bytes);
        format!("the data counts {} of a quota of {quota}", megabytes(bytes))
    }
}

fn advice(usage: Usage) -> String {
    format!("give Varve --quota-backend-bytes={}", 2 * usage.all_bytes)
}

/// The form in which the rehearsal's process reports the quota.
impl fmt::Display for Quota {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.bytes, self.compacts_early)
    }
}

impl FromStr for Quota {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (bytes, compacts_early) = text.split_once(' ').ok_or(())?;
        Ok(Self {
            bytes: bytes.parse().map_err(drop)?,
            compacts_early: compacts_early.parse().map_err(drop)?,
        })
    }
}
