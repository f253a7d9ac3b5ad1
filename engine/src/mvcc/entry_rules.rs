//! The rules by which the store applies a log entry.
//!
//! They depend on the cluster version at the entry's position in the log. They cannot be replaced once at an
//! upgrade: only an election decides which log tail is committed, and a lagging member receives old entries
//! afterwards. No other file of the engine asks for a cluster version.

use varve_types::{ClusterVersion, Rule};

/// The rules of one cluster version. Each field describes the old behaviour that applies without it.
#[derive(Debug, Clone, Copy)]
pub(super) struct EntryRules {
    /// Without it, a put of a key over [`MAX_KEY_BYTES`](super::MAX_KEY_BYTES) is rejected.
    pub(super) allows_long_keys: bool,
    /// Without it, previous values may also fit the limit of a reply by their stored size.
    pub(super) limits_plain_replies: bool,
    /// Without it, a negative revision in a transaction is the newest one, and a large range is truncated.
    pub(super) reads_ranges_as_etcd: bool,
    /// Without it, a transaction whose reply is too large takes effect, and then fails.
    pub(super) rehearses_txns: bool,
    /// Without it, the keys of a lease are deleted in several revisions.
    pub(super) ends_leases_at_once: bool,
    /// Without it, history may take only half of the room that the live bytes leave in the quota.
    pub(super) keeps_long_history: bool,
}

impl EntryRules {
    pub(super) fn of(version: ClusterVersion) -> Self {
        Self {
            allows_long_keys: version.has(Rule::LongKeys),
            limits_plain_replies: version.has(Rule::PlainReplyLimit),
            reads_ranges_as_etcd: version.has(Rule::TxnRangesAsInEtcd),
            rehearses_txns: version.has(Rule::RehearsedTxns),
            ends_leases_at_once: version.has(Rule::AtomicLeaseEnd),
            keeps_long_history: version.has(Rule::LongHistory),
        }
    }

    pub(super) fn newest() -> Self {
        Self::of(ClusterVersion::NEWEST)
    }

    /// Returns the rules of an embedded store. Its log records no cluster version, so they must stay those by
    /// which a released record was applied.
    pub(super) fn embedded() -> Self {
        Self::of(ClusterVersion(7))
    }
}
