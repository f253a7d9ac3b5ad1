//! The rules for applying log entries that depend on the cluster version.

use crate::ClusterVersion;

/// A rule that a member may follow only once all members support it.
///
/// No running cluster lacks a rule of [`ClusterVersion::OLDEST`]. But the log of an earlier release may have
/// entries from before a rule began, and each member must apply those as that release did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rule {
    /// Keys may have 16 KiB.
    LongKeys,
    /// The limit for previous values counts them before compression.
    PlainReplyLimit,
    /// A negative revision in a transaction counts as compacted, and no range is truncated.
    TxnRangesAsInEtcd,
    /// A transaction whose reply would be truncated is rejected before its first write.
    RehearsedTxns,
    /// Disabling authentication revokes all tokens.
    RevocableTokens,
    /// The member that proposes a transaction may compress its values.
    CompressedTxns,
    /// History is compacted early only when the quota is nearly used.
    LongHistory,
    /// All keys of a lease are deleted in one revision.
    AtomicLeaseEnd,
    /// The store names the key prefix of the v2 API.
    V2Prefix,
    /// Anonymous requests are allowed only if the v2 API has enabled authentication.
    ExplicitGuests,
    /// The key that signs tokens is one that no backup contains.
    PrivateTokenKey,
    /// The store has a random id, which tells it from an earlier store of a cluster with the same flags.
    DataId,
}

impl Rule {
    /// Returns the first cluster version with this rule.
    pub const fn since(self) -> ClusterVersion {
        ClusterVersion(match self {
            Self::LongKeys | Self::PlainReplyLimit | Self::TxnRangesAsInEtcd => 3,
            Self::RehearsedTxns => 4,
            Self::RevocableTokens => 5,
            Self::CompressedTxns => 7,
            Self::LongHistory
            | Self::AtomicLeaseEnd
            | Self::V2Prefix
            | Self::ExplicitGuests
            | Self::PrivateTokenKey
            | Self::DataId => 8,
        })
    }
}

impl ClusterVersion {
    /// Returns whether members follow `rule` at this version.
    #[inline]
    pub fn has(self, rule: Rule) -> bool {
        self >= rule.since()
    }
}
