//! The bounds of a model checker run, and the safety conditions (guards) that it can disable.

use crate::members::Membership;

/// The bounds of one search. Pauses, crashes, and late, lost or repeated messages have no bound.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The cluster's members, and the membership change that a leader may propose.
    pub membership: Membership,
    /// Maximum number of leader terms that the model checker explores, up to 4. Each new leader appends one
    /// entry, which counts towards the model's limit of 8 entries per log.
    pub terms: u8,
    /// Maximum number of client writes in all terms together. A new leader's first entry does not count.
    pub writes: u8,
    /// Whether clients read, all the time and at all members.
    pub has_reads: bool,
    /// Whether a client makes one proposal, at any member.
    pub has_proposal: bool,
    /// Whether entries are durable as soon as they are appended. That shrinks the state space, so a search
    /// can cover more terms and writes.
    pub has_instant_sync: bool,
}

impl Scenario {
    /// Returns a scenario without clients.
    pub const fn new(membership: Membership, terms: u8) -> Self {
        Self {
            membership,
            terms,
            writes: 0,
            has_reads: false,
            has_proposal: false,
            has_instant_sync: false,
        }
    }

    /// Sets the number of writes that the scenario allows.
    pub const fn with_writes(mut self, writes: u8) -> Self {
        self.writes = writes;
        self
    }

    /// Lets clients send linearizable reads to all members.
    pub const fn with_reads(mut self) -> Self {
        self.has_reads = true;
        self
    }

    /// Lets a client make one proposal, which its member may resend.
    pub const fn with_proposal(mut self) -> Self {
        self.has_proposal = true;
        self
    }

    /// Leaves out the states in which an entry is not durable yet.
    pub const fn with_instant_sync(mut self) -> Self {
        self.has_instant_sync = true;
        self
    }
}

/// A safety condition of the protocol, which a test can disable to show that it is needed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Guard {
    /// Only the leader of the term in which a proposal was sent appends it.
    ProposalBoundToTerm,
    /// A member repeats a proposal only after it has applied an entry of a later term.
    RepeatAfterLaterCommit,
    /// A member never repeats a proposal that a snapshot may contain.
    NoRepeatAfterSnapshot,

    /// The leader skips the heartbeat round only if the read request carries the leader's own term.
    ReadTermsEqual,
    /// A member puts into its read index request the term that it has after the read has arrived.
    ReadTermAfterArrival,
    /// The leader skips the heartbeat round only after it has committed an entry of its term.
    ReadAfterCommitInTerm,
    /// The leader skips the heartbeat round only for a read request from a voter.
    ReadSenderVotes,
    /// The leader skips the heartbeat round only if two voters are a quorum.
    ReadPairIsQuorum,
    /// A read index given without a heartbeat round is at least the leader's announced durable
    /// index.
    QuickReadCoversAnnounced,
    /// A read index confirmed by a heartbeat round is at least the leader's announced durable
    /// index.
    RoundCoversAnnounced,
    /// The leader's answer to a read index request does not raise the reader's commit index.
    AnswerDoesNotCommit,

    /// A leader announces only its durable entries.
    AnnounceOnlyDurable,
    /// A leader announces its durable index only to voters.
    AnnounceOnlyToVoters,
    /// A leader announces its durable index only if two voters are a quorum.
    AnnouncePairIsQuorum,
    /// A leader does not announce its durable index while its log has an unapplied membership
    /// change.
    AnnounceWithoutPendingChange,
    /// A follower ignores a durable index that was announced in an earlier term.
    EarlyCommitTermsEqual,
    /// A follower commits early only its durable entries.
    EarlyCommitOnlyDurable,
    /// A follower commits early only at an entry of the announced term.
    EarlyCommitEntryHasTerm,
}

/// A scenario, and the safety condition (guard) that is disabled in it, if any.
#[derive(Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) scenario: Scenario,
    pub(crate) missing_guard: Option<Guard>,
}

impl Rules {
    pub(crate) fn has(&self, guard: Guard) -> bool {
        self.missing_guard != Some(guard)
    }

    /// Returns whether a guard allows a step: its condition holds, or the guard is disabled.
    pub(crate) fn passes(&self, guard: Guard, condition: bool) -> bool {
        condition || !self.has(guard)
    }
}
