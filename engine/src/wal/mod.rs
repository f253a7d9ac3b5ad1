//! The write-ahead log.
//!
//! - The log is an endless stream of bytes. A [`Lsn`] is a position in it.
//! - The stream is stored in *segments*: files that are allocated in advance.
//! - A *record* has a kind and a payload. Each record has the checksum of the one before it.
//! - A [`Group`] holds the records that one durable write commits.
//!
//! # Invariants
//! 1. No two acknowledged records have the same position.
//! 2. After a crash, a group is there completely or not at all, and an acknowledged group is
//!    always there.
//! 3. Recovery never removes anything acknowledged. It removes at most the one group that was being
//!    written when the power failed.
//! 4. After a failed write or sync, the log rejects all writes ([`WalError::Latched`]). If the disk
//!    is only full, the log resumes once there is room ([`WalError::NoSpace`]): with the whole
//!    group that failed, or with another one in its place.
//! 5. A log with [`Anchors`] acknowledges no group that the next start would not find by name, and
//!    none once a survey has missed an older segment. It waits for its files to return, as it
//!    waits for room.

mod anchors;
mod error;
mod group;
mod group_commit;
pub mod inspect;
mod lending;
mod log;
mod reader;
pub mod record;
mod recovery;
mod salvage;
mod scan;
mod scrub;
mod segment;
mod segment_pool;
mod stats;
#[cfg(test)]
mod tests;
mod types;
mod writer;
mod zeroing;

pub use anchors::Anchors;
pub use error::{Result, WalError};
pub use group::Group;
pub use group_commit::GroupCommit;
pub use log::{Committed, EarlyRelease, Wal};
pub use reader::WalReader;
pub use record::{FIRST_MAX_PAYLOAD_BYTES, MAX_GROUP_BYTES, MAX_KIND, MAX_PAYLOAD_BYTES};
pub use recovery::Recovered;
pub use salvage::{Salvaged, salvage};
pub(crate) use scrub::{LogScrub, LogScrubStep};
pub use segment::{is_segment_name, is_spare_name};
pub(crate) use segment_pool::GROWING_FREE_DIVISOR;
pub use stats::{Histogram, WalStats};
pub(crate) use types::FIRST_LSN;
pub use types::{Case, Identity, Lsn};
pub use writer::{Completion, LogQueue, LogRequest, LogWriter};

/// Options of a log.
#[derive(Debug, Clone)]
pub struct WalConfig {
    /// The maximum size of a segment file, unless a group is larger. Within this limit, a segment
    /// has about a quarter of the log's length, and at least 8 MiB. The segments of an embedded
    /// database begin at 64 KiB.
    pub segment_bytes: u64,
    /// How many released segments are kept to be used again. With `prepare_in_background`, more are
    /// kept if the log has needed more in the last 40 seconds.
    pub spare_segments: usize,
    /// Whether a thread prepares the next segment. If not, the commit that needs it does, which
    /// makes simulations repeatable.
    pub prepare_in_background: bool,
}

impl WalConfig {
    /// The values of `segment_bytes` that a flag or a setting accepts, in MiB.
    #[doc(hidden)]
    pub const SEGMENT_MIB: std::ops::RangeInclusive<u32> = 4..=1024;
}

impl Default for WalConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            spare_segments: 2,
            prepare_in_background: true,
        }
    }
}
