//! Positions in the log, its owner, and the findings of a recovery.

/// A position in the log: a byte offset in the stream of all records ever written. A new log
/// starts at `FIRST_LSN`.
pub type Lsn = u64;

/// The first position of a new log. 0 is not a position.
pub(crate) const FIRST_LSN: Lsn = 4096;

/// The owner of a log. Opening a log with another identity fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster id.
    pub cluster_id: u64,
    /// The member id.
    pub member_id: u64,
}

/// The state in which recovery found the log: see the table in `recovery.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Case {
    /// There was no log, and a new one was created.
    New,
    /// The log ends with an intact group, followed by zeroes.
    CleanEnd,
    /// The log ends with an intact group, followed by old bytes of a reused segment.
    StaleRecords,
    /// The last group was not written completely, and its first record is bad.
    TornTail,
    /// The last group was not written completely, and some of its records are intact.
    TornGroup,
    /// The next segment was being prepared.
    HalfPreparedSegment,
    /// A group that had been durable is damaged.
    DamagedMiddle,
    /// The header of a segment is damaged, and this is not the prepared next segment.
    DamagedHeader,
    /// A segment is missing.
    MissingSegment,
    /// The log belongs to another cluster.
    ForeignCluster,
    /// The log belongs to another member.
    ForeignMember,
    /// An older version wrote the log, and this version cannot read it.
    OlderVersion,
    /// A newer version wrote the log.
    NewerVersion,
}
