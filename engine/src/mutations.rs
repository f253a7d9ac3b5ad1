//! Deliberate bugs, which are switched on to prove that the tests detect them.
//!
//! They exist only with the feature `mutations`. Without that feature, [`is_on`] is always false.
//! With it, a test can switch one bug on for its thread or for the whole process.

/// A deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// The log reports a group as durable without a sync.
    AckBeforeSync,
    /// The hard state is stored without the vote.
    VoteNotPersisted,
    /// A restarted member forgets its term and continues with that of the last entry.
    TermForgotten,
    /// A follower acknowledges entries before they are durable.
    EarlyAppendResponse,
    /// A leader answers linearizable reads without confirming its leadership.
    StaleRead,
    /// Watchers miss the last event of a batch with several events.
    LostWatchEvent,
    /// A restarted member drops the last entry of its log.
    TruncatedLog,
    /// A batch is stored with the applied index of the batch before.
    AppliedNotStored,
    /// Loading a snapshot loses a key.
    SnapshotMissesKey,
    /// Applying several log entries skips the last one.
    EntrySkipped,
    /// A member does not notice that its disk hangs.
    StuckDiskUnnoticed,
    /// A leader announces a committed membership change before it has stored it durably.
    UnsettledCommit,
    /// A leader answers renewals of leases before a quorum has acknowledged them, so a deposed
    /// leader renews leases that its successor revokes.
    DeposedRenewal,
    /// A member skips the revocation of a lease, unless the revocation is the only entry that it
    /// applies.
    RevokeSkipped,
    /// The reuse of freed pages reads the durable state before it reads the states that readers
    /// have pinned, instead of afterwards.
    DurableBeforePins,
    /// A batch updates leaves in place although a checkpoint has sealed them meanwhile.
    SealIgnored,
    /// New value-log positions may reach a reader before the updates that record the old positions.
    PositionsBeforeUpdates,
    /// A checkpoint does not write the values that were appended to an older value segment.
    TailNotWritten,
    /// The log opens before the kernel has finished the writes of the process that used it last.
    LateWriteIgnored,
    /// On real files, only group commits are synced.
    FilesNotSynced,
    /// On real files, directories are never synced.
    NamesNotSynced,
    /// A range read at an old revision wastes half of its transaction's read budget.
    BudgetHalved,
    /// A retried ReadIndex request reuses the context of the first attempt, so late answers to that
    /// attempt confirm it.
    ContextRepeated,
    /// A leader holds back its own proposals while it writes those of other members.
    LeaderStarved,
    /// A leader whose store is full stays leader.
    FullLeaderLeads,
    /// A leader revokes a lease while a renewal of that lease is waiting.
    WaitingRenewalIgnored,
    /// A member accepts entries although its log or its store does not keep up.
    UnboundedBacklog,
    /// The store's file may end in the middle of a mapped kernel page, and grows from there.
    GrowsInsidePage,
    /// A store opens at the checkpoint before a damaged meta page, without checking that no changes
    /// are lost.
    OlderMetaTrusted,
    /// A value outside its leaf is returned without being verified.
    ReadUnverified,
    /// A deletion on a full disk may use no more of the reserved space than a put.
    NoRoomToDelete,
    /// A member appends or forwards a proposal that is valid only in another term.
    ProposalUnbound,
    /// A member resends its proposals as soon as it has lost its leader, without knowing that they
    /// are lost.
    RepeatedTooEarly,
    /// A member resends a proposal although a snapshot may already contain it.
    RepeatedAfterSnapshot,
    /// A follower advances its commit index to a read index, although the leader may only have
    /// announced its sync of that entry, and not committed it.
    ReadIndexCommitted,
    /// A read index does not cover the entries that a follower may have committed early.
    AnnouncementNotRead,
    /// A leader announces entries that it has not synced.
    AnnouncedBeforeSync,
    /// A leader and one follower count as a quorum however many voters there are.
    PairOfFive,
    /// Followers wait for the election timeout although the leader's process is down.
    DownLeaderAwaited,
    /// A leader without a link to a follower stays leader.
    CutLinkIgnored,
    /// A leader with a much slower disk than the others stays leader.
    SlowLeaderLeads,
    /// A member that reaches no other member makes its clients wait instead of rejecting their
    /// requests.
    IsolationUnnoticed,
    /// A member sends a write although its caller has given up.
    AbandonedSent,
    /// A member sends a lost write again although a later one has taken effect.
    OvertakenRepeated,
    /// Writes that a broken connection may have lost stay in the admission window.
    LostWritesFillWindow,
    /// A member counts as unreachable although the bytes of a long message are still arriving from
    /// it.
    ArrivingBytesUnheard,
    /// The lease clock keeps running without a quorum.
    LeasesAgeWithoutQuorum,
    /// A leader keeps its leadership, however long its messages take to reach the followers.
    CrawlingLeaderLeads,
    /// No lease expires while long messages keep arriving at the leader.
    LeasesHeldForEver,
    /// If a vacuum is requested during a step of another vacuum, the new vacuum takes over that
    /// step's result, and truncates the file at page 0.
    VacuumReplaced,
    /// A bulk load does not wait for the batches that were submitted before it.
    LoadOvertakes,
    /// Commits without a sync are logged after a later write that bypasses the log.
    UnsyncedReplayedLate,
}

impl Mutation {
    /// The deliberately injected bugs that the simulation must detect, each with its command-line name. Other
    /// injected bugs are left to the B+tree's model and crash tests, to `tests/mvcc/agreement.rs`
    /// (`BudgetHalved`), and to `tests/mvcc/hardships.rs` (large kernel pages, corruption, full disks).
    pub const ALL: [(&'static str, Self); 38] = [
        ("ack-before-sync", Self::AckBeforeSync),
        ("vote-not-persisted", Self::VoteNotPersisted),
        ("term-forgotten", Self::TermForgotten),
        ("early-append-response", Self::EarlyAppendResponse),
        ("stale-read", Self::StaleRead),
        ("lost-watch-event", Self::LostWatchEvent),
        ("truncated-log", Self::TruncatedLog),
        ("applied-not-stored", Self::AppliedNotStored),
        ("snapshot-misses-key", Self::SnapshotMissesKey),
        ("entry-skipped", Self::EntrySkipped),
        ("stuck-disk-unnoticed", Self::StuckDiskUnnoticed),
        ("unsettled-commit", Self::UnsettledCommit),
        ("deposed-renewal", Self::DeposedRenewal),
        ("revoke-skipped", Self::RevokeSkipped),
        ("late-write-ignored", Self::LateWriteIgnored),
        ("context-repeated", Self::ContextRepeated),
        ("leader-starved", Self::LeaderStarved),
        ("full-leader-leads", Self::FullLeaderLeads),
        ("waiting-renewal-ignored", Self::WaitingRenewalIgnored),
        ("unbounded-backlog", Self::UnboundedBacklog),
        ("proposal-unbound", Self::ProposalUnbound),
        ("repeated-too-early", Self::RepeatedTooEarly),
        ("repeated-after-snapshot", Self::RepeatedAfterSnapshot),
        ("read-index-committed", Self::ReadIndexCommitted),
        ("announcement-not-read", Self::AnnouncementNotRead),
        ("announced-before-sync", Self::AnnouncedBeforeSync),
        ("pair-of-five", Self::PairOfFive),
        ("down-leader-awaited", Self::DownLeaderAwaited),
        ("cut-link-ignored", Self::CutLinkIgnored),
        ("slow-leader-leads", Self::SlowLeaderLeads),
        ("isolation-unnoticed", Self::IsolationUnnoticed),
        ("abandoned-sent", Self::AbandonedSent),
        ("overtaken-repeated", Self::OvertakenRepeated),
        ("lost-writes-fill-window", Self::LostWritesFillWindow),
        ("arriving-bytes-unheard", Self::ArrivingBytesUnheard),
        ("leases-age-without-quorum", Self::LeasesAgeWithoutQuorum),
        ("crawling-leader-leads", Self::CrawlingLeaderLeads),
        ("leases-held-for-ever", Self::LeasesHeldForEver),
    ];

    /// The deliberately injected bugs that show only after a power loss on real files, each with its name.
    /// `varve-bench torture` or the tests of `varve-power` detect them.
    pub const ON_REAL_FILES: [(&'static str, Self); 3] = [
        ("ack-before-sync", Self::AckBeforeSync),
        ("files-not-synced", Self::FilesNotSynced),
        ("names-not-synced", Self::NamesNotSynced),
    ];
}

#[cfg(feature = "mutations")]
thread_local! {
    static ON: std::cell::Cell<Option<Mutation>> = const { std::cell::Cell::new(None) };
}

#[cfg(feature = "mutations")]
static ON_EVERYWHERE: std::sync::OnceLock<Mutation> = std::sync::OnceLock::new();

/// Switches a bug on for all threads of this process. It stays on, and no second one can
/// be switched on.
#[cfg(feature = "mutations")]
pub fn switch_on_everywhere(mutation: Mutation) {
    // Only the first call counts.
    let _ = ON_EVERYWHERE.set(mutation);
}

/// Switches a bug on for this thread. `None` switches this thread's bug off.
#[cfg(feature = "mutations")]
pub fn switch_on(mutation: Option<Mutation>) {
    ON.set(mutation);
}

/// Returns whether the deliberate bug `mutation` is switched on.
#[cfg(feature = "mutations")]
pub fn is_on(mutation: Mutation) -> bool {
    ON.get() == Some(mutation) || ON_EVERYWHERE.get() == Some(&mutation)
}

/// Returns false, because this build has no deliberate bugs.
#[cfg(not(feature = "mutations"))]
#[inline(always)]
pub const fn is_on(_mutation: Mutation) -> bool {
    false
}
