//! The behaviour that depends on the cluster version.

use crate::ClusterVersion;

/// A rule that a member may follow only once all members support it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rule {
    /// History is compacted early to stay within the quota.
    EarlyCompaction,
    /// A transaction may delete an open range and put a key in it.
    PutAfterOpenDeletion,
    /// The version is part of the membership, and members announce it in their handshake.
    AnnouncedVersions,
    /// Keys may have 16 KiB, and requests 32 MiB.
    LongRequests,
    /// The limit for previous values counts them before compression.
    PlainReplyLimit,
    /// A negative revision in a transaction counts as compacted, and no range is truncated.
    TxnRangesAsInEtcd,
    /// A transaction whose reply would be truncated is rejected before its first write.
    RehearsedTxns,
    /// With three voters, the leader and one follower commit entries and confirm reads.
    QuorumOfTwo,
    /// A proposal may be appended only in the term in which it was sent.
    TermBoundProposals,
    /// Each entry has the leader's timestamp.
    DatedEntries,
    /// A refused connection to the leader starts an election.
    QuickElections,
    /// Voters report their health and their links to all members.
    Reports,
    /// A member that starts gets the deadlines of leases from the leader.
    KeptLeaseDeadlines,
    /// A member answers while it receives a long message, so silence means a dead connection.
    PromptPingAnswers,
    /// The key that signs tokens is random, and each member checks the revocation of tokens.
    RevocableTokens,
    /// Links between members and snapshot files are compressed.
    CompressedStreams,
    /// The member that proposes a transaction compresses its values.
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
        match self {
            Self::EarlyCompaction | Self::PutAfterOpenDeletion => ClusterVersion::SECOND,
            Self::AnnouncedVersions
            | Self::LongRequests
            | Self::PlainReplyLimit
            | Self::TxnRangesAsInEtcd => ClusterVersion::THIRD,
            Self::RehearsedTxns
            | Self::QuorumOfTwo
            | Self::TermBoundProposals
            | Self::DatedEntries
            | Self::QuickElections
            | Self::Reports => ClusterVersion::FOURTH,
            Self::KeptLeaseDeadlines | Self::PromptPingAnswers | Self::RevocableTokens => {
                ClusterVersion::FIFTH
            }
            Self::CompressedStreams => ClusterVersion::SIXTH,
            Self::CompressedTxns => ClusterVersion::SEVENTH,
            Self::LongHistory
            | Self::AtomicLeaseEnd
            | Self::V2Prefix
            | Self::ExplicitGuests
            | Self::PrivateTokenKey
            | Self::DataId => ClusterVersion::EIGHTH,
        }
    }
}

impl ClusterVersion {
    /// Returns whether members follow `rule` at this version.
    #[inline]
    pub fn has(self, rule: Rule) -> bool {
        self >= rule.since()
    }
}
