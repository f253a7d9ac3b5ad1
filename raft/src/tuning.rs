//! The timeouts, intervals and thresholds of a member that no setting changes.
//!
//! The settings and their defaults are in [`Config`](crate::Config). Limits of formats and protocols
//! are with their code.

use std::time::Duration;

// Time, and the turns of the core

/// Ticks in a heartbeat interval. With several, members seldom stand for election at the same tick.
pub(crate) const TICKS_PER_HEARTBEAT: u32 = 10;

/// The shortest tick, whatever the heartbeat interval.
pub(crate) const MIN_TICK: Duration = Duration::from_millis(1);

/// The most ticks in one turn: one heartbeat interval.
pub(crate) const MAX_TICKS_PER_TURN: usize = 10;

const _: () = assert!(MAX_TICKS_PER_TURN == TICKS_PER_HEARTBEAT as usize);

/// The most inputs in one turn, so that many inputs do not delay the ticks.
pub(crate) const MAX_INPUTS_PER_TURN: usize = 4096;

/// A request times out after this and two election timeouts, as in etcd.
pub(crate) const BASE_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A log write may always take this long before the disk counts as stuck. A healthy disk stays
/// below it even under heavy load.
pub(crate) const MIN_DISK_STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a node that stops checks whether its requests are answered and another member leads.
pub(crate) const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(2);

// Elections and replication

/// The fewest ticks in one voter's part of the range of election timeouts. Half a part must be more
/// than the ticks of two members differ by.
pub(crate) const MIN_ELECTION_SLOT_TICKS: u64 = 4;

/// A member whose store is stuck stands for election so many election timeouts later than others.
pub(crate) const STUCK_STORE_ELECTION_TIMEOUTS: usize = 2;

/// Messages can raise a member's term by this much within a heartbeat interval. An election raises
/// it by one, so no cluster needs more. A hostile sender would need ten thousand years to reach the
/// last term, after which there could be no election.
pub(crate) const MAX_TERM_STEP: u64 = 1 << 20;

/// Appends that may be on their way to a follower. Each has up to 1 MiB, or one longer entry.
pub(crate) const MAX_APPENDS_IN_FLIGHT: usize = 512;

/// Maximum MiB of appends in flight to a follower that is far behind.
pub(crate) const MAX_APPEND_WINDOW_MIB: usize = 8;

const _: () = assert!(MAX_APPEND_WINDOW_MIB <= MAX_APPENDS_IN_FLIGHT);

/// Half-life of the count of acknowledged bytes that sets a follower's window of appends. A heartbeat
/// waits about twice as long behind a full window. With longer round trips the window does not grow.
pub(crate) const APPEND_WINDOW_HALF_LIFE_MICROS: u64 = 250_000;

/// How many bytes of other members' messages may wait for the core. Further ones are dropped, which
/// Raft tolerates.
pub(crate) const MAX_QUEUED_PEER_BYTES: usize = 256 << 20;

// Who leads. These times are in tenths of an election timeout.

/// How long candidates give way to each other after the leader's process has ended.
pub(crate) const QUICK_ELECTION_TENTHS: u64 = 5;

/// The interval between two reports of a voter.
pub(crate) const REPORT_ELECTION_TENTHS: u64 = 3;

/// How long a leader waits for a member to take over, before it asks the next.
pub(crate) const OFFER_ELECTION_TENTHS: u64 = 5;

/// How long a leader that stops or is to be removed looks for a successor.
pub(crate) const STEP_ASIDE_ELECTION_TENTHS: u64 = 10;

const _: () = assert!(2 * OFFER_ELECTION_TENTHS <= STEP_ASIDE_ELECTION_TENTHS);

/// When a leader acts on a reason that can wait.
pub(crate) struct HandOverPace {
    /// How long the reason must hold.
    pub(crate) wait: u64,
    /// How long ago this member's last hand-over must be.
    pub(crate) rest: u64,
}

/// Below cluster version 4, damaged members do not know of each other, and pass leadership around.
pub(crate) const DAMAGE_PACE: HandOverPace = HandOverPace { wait: 0, rest: 50 };

/// A follower's clients wait meanwhile. But two members notice the failure of a third at different
/// times, by up to the age of a report.
pub(crate) const CUT_LINK_PACE: HandOverPace = HandOverPace { wait: 10, rest: 20 };

const _: () = assert!(3 * REPORT_ELECTION_TENTHS <= CUT_LINK_PACE.wait);

/// For a faster disk or a higher priority. All members serve meanwhile.
pub(crate) const PREFERENCE_PACE: HandOverPace = HandOverPace {
    wait: 30,
    rest: 300,
};

/// The time of log writes is the median of so many periods, each of one election timeout.
pub(crate) const WRITE_TIME_PERIODS: usize = 5;

/// One member's log writes are slower than another's if they differ by all of these.
#[derive(Clone, Copy)]
pub(crate) struct Slowness {
    pub(crate) factor: u64,
    pub(crate) micros: u64,
    pub(crate) ticks: u64,
}

/// A leader that is so much slower hands over. Busy CPUs and a cloud's volumes stay below it.
pub(crate) const MUCH_SLOWER: Slowness = Slowness {
    factor: 3,
    micros: 20_000,
    ticks: 2,
};

/// A member that is so much slower gets no leadership for its priority. It would soon give it back.
pub(crate) const SLOWER: Slowness = Slowness {
    factor: 2,
    micros: 10_000,
    ticks: 1,
};

const _: () = assert!(SLOWER.factor < MUCH_SLOWER.factor && SLOWER.micros < MUCH_SLOWER.micros);

/// Minimum election timeout for the times of isolation and for the grace period of leases. A shorter
/// one is meant to give quick elections, and no refusals after each hiccup.
pub(crate) const MIN_ISOLATION_UNIT_MICROS: u64 = 1_000_000;

/// A member that hears neither a leader nor a quorum for so long sends its clients away. A shorter
/// silence causes no election either, and they lose nothing by waiting.
pub(crate) const ISOLATION_ELECTION_TENTHS: u64 = 15;

/// A member does not count for that if its reports have said for so long that it does not hear this one.
pub(crate) const DEAF_ELECTION_TENTHS: u64 = 2 * REPORT_ELECTION_TENTHS;

/// A member also sends its clients away after so long without a leader. An election, or the hand-over
/// after a cut link, takes less.
pub(crate) const LEADERLESS_ELECTION_TENTHS: u64 = 40;

// Admission control

/// How long a proposal may wait for room in the window. Clients wait 5 s for its answer.
pub(crate) const ADMISSION_TIMEOUT_MICROS: u64 = 2_000_000;

const _: () = assert!((ADMISSION_TIMEOUT_MICROS as u128) < BASE_REQUEST_TIMEOUT.as_micros());

/// The windows of all members together are the bytes that may wait in one, divided by this: 8 MiB.
/// That keeps logs and appliers busy, and is far less than a link holds.
pub(crate) const WINDOW_DIVISOR: usize = 8;

/// Entries that may be committed but not applied before proposals are refused, as in etcd.
pub(crate) const MAX_APPLY_GAP: u64 = 5000;

/// The most dropped proposals whose refusal is delayed.
pub(crate) const MAX_DELAYED_REFUSALS: usize = 100_000;

/// A proposal that is larger counts as this for its turn. Else it would never get one beside many
/// busy clients.
pub(crate) const MAX_TURN_BYTES: usize = 16 << 10;

/// A client is light while no more than this waits for it, beside one command. Long queues of
/// others raise the bound.
pub(crate) const LIGHT_CLIENT_BYTES: usize = 64 << 10;

/// The bytes of other clients count so many times. An equal share would be too little for a light
/// client beside hundreds of them.
pub(crate) const HEAVY_CLIENT_FACTOR: usize = 16;

/// Bytes that count for each command beside its own: its reply, and the work for any key.
pub(crate) const COMMAND_OVERHEAD_BYTES: usize = 128;

// Backpressure, and the size of entries

/// The backlog may have the bytes of proposals that may wait, divided by this: 32 MiB. That is four
/// times the windows of all members, so only a member that falls behind the quorum reaches it.
pub(crate) const BACKLOG_DIVISOR: usize = 2;

const _: () = assert!(WINDOW_DIVISOR >= 4 * BACKLOG_DIVISOR);

/// Batches of the leader's own entries that may wait for its disk. Proposals that come in meanwhile
/// share the next batch.
pub(crate) const MAX_OWN_BATCHES: usize = 2;

/// Entries of this member in one batch.
pub(crate) const MAX_OWN_BATCH_ENTRIES: usize = 4;

/// The most bytes of commands in an entry with several proposals.
pub(crate) const ENTRY_TARGET_BYTES: usize = 1 << 20;

/// The most bytes of keys and values in the replies to an entry with several proposals. The applier
/// holds all of them in memory at once.
pub(crate) const ENTRY_REPLY_BYTES: usize = varve_types::MAX_REPLY_BYTES;

/// The number of proposals up to which all that are queued share an entry. Beyond it, an entry
/// takes at most half of the waiting proposals: one half is applied while the other is logged. With
/// all of them in one entry, the log and the applier would wait for each other in turns.
pub(crate) const MIN_ENTRY_PROPOSALS: usize = 16;

// The log

/// A group with several entries holds at most this many bytes.
pub(crate) const GROUP_TARGET_BYTES: usize = 4 << 20;

const _: () = assert!(ENTRY_TARGET_BYTES <= GROUP_TARGET_BYTES);

/// Groups kept for reuse.
pub(crate) const SPARE_GROUPS: usize = 8;

/// Messages that may wait for one write. Each heartbeat can add one while the disk hangs. Further
/// ones are dropped, which Raft tolerates.
pub(crate) const MAX_MESSAGES_PER_LOG_WRITE: usize = 1024;

/// The time without a log write after which the log is marked
/// ([`Wal::sync_mark`](varve_engine::wal::Wal::sync_mark)).
pub(crate) const LOG_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// A start reads up to a log segment divided by this, rather than skip it by a summary: 8 MiB.
pub(crate) const SUMMARY_SEGMENT_DIVISOR: u64 = 8;

/// Largest number of finished fetches that raft-rs has not read yet.
pub(crate) const MAX_UNREAD_FETCHES: usize = 16;

// Apply

/// Bytes of committed entries that may wait in memory for the applier. It reads further ones from
/// the log.
pub(crate) const MAX_APPLY_BYTES: usize = 64 << 20;

/// Entries after which a batch ends. While a member applies a long backlog, readers see it grow.
pub(crate) const MAX_APPLY_BATCH_ENTRIES: usize = 4096;

/// Bytes of keys and values in replies after which a batch ends. All replies stay in memory until
/// the batch is published. The proposer bounds the replies of a single entry.
pub(crate) const APPLY_BATCH_REPLY_BYTES: usize = varve_types::MAX_REPLY_BYTES / 2;

/// Commands after which a batch ends if it contains proposals of this member's clients. They get
/// their replies, and can send the next requests, while the next batch is applied.
pub(crate) const AWAITED_BATCH_COMMANDS: u64 = 64;

/// At most one log line about slow batches per interval.
pub(crate) const SLOW_APPLY_LOG_INTERVAL: Duration = Duration::from_secs(1);

// Polling

/// The core polls after so many proposals of one client in a row.
pub(crate) const POLLING_PROPOSALS: u32 = 4;

/// They may be this far apart.
pub(crate) const POLLING_PROPOSAL_GAP: Duration = Duration::from_micros(700);

/// How long the core then polls its queue before it sleeps. This covers a durable write of the log, or
/// the client's turn.
pub const SPIN_BEFORE_SLEEP: Duration = Duration::from_micros(250);

/// A yield between two polls that took longer let another thread run on this CPU, so the spin ends.
pub const MAX_SPIN_YIELD: Duration = Duration::from_micros(10);

const _: () = assert!(MAX_SPIN_YIELD.as_nanos() < SPIN_BEFORE_SLEEP.as_nanos());

// Linearizable reads

/// Time after which an unanswered ReadIndex request is repeated, as in etcd.
pub(crate) const READ_INDEX_RETRY_INTERVAL: Duration = Duration::from_millis(500);

const _: () = assert!(READ_INDEX_RETRY_INTERVAL.as_nanos() < BASE_REQUEST_TIMEOUT.as_nanos());

/// ReadIndex rounds that may always be without an answer. Further readers share the next one.
pub(crate) const MIN_READ_ROUNDS: usize = 2;

/// Further rounds that may begin in one tick, while answers take less than that. On busy CPUs, more would
/// only make each round smaller.
pub(crate) const QUICK_READ_ROUNDS_PER_TICK: usize = 4;

/// The same while they take longer.
pub(crate) const READ_ROUNDS_PER_TICK: usize = 16;

/// The most rounds without an answer.
pub(crate) const MAX_READ_ROUNDS: usize = 256;

/// The most waiting readers.
pub(crate) const MAX_WAITING_READERS: usize = 100_000;

/// Requests for a read index that wait for a new leader's first commit.
pub(crate) const MAX_HELD_READS: usize = 64;

// Leases

/// Leases stop ageing once a leader has heard no quorum, or a follower no leader, for this many
/// heartbeat intervals.
pub(crate) const LEASE_SILENCE_HEARTBEATS: u64 = 3;

/// After an outage of about an election timeout or more, leases stand still for this many more tenths of
/// an election timeout. Links and clients come back only after their backoff.
pub(crate) const LEASE_GRACE_ELECTION_TENTHS: u64 = 20;

/// Requests of clients that wait for the leader's answer.
pub(crate) const MAX_LEASE_REQUESTS: usize = 100_000;

/// Leases in one message about deadlines.
pub(crate) const MAX_LEASES_PER_INQUIRY: usize = 10_000;

/// Leases that a leader ends in a second. More at a time would delay other writes.
pub(crate) const LEASE_EXPIRIES_PER_SECOND: u64 = 50_000;

// Membership changes

/// Changes that may wait at one member.
pub(crate) const MAX_WAITING_CHANGES: usize = 64;

/// Applied changes that are remembered, to recognise a repeated request.
pub(crate) const MAX_REMEMBERED_CHANGES: usize = 256;

/// A learner that lacks no more entries than this may be promoted, and a voter may be preferred as
/// the leader.
pub(crate) const MAX_PROMOTION_LAG: u64 = 100;

/// Rounds of catching up in a row, each shorter than an election timeout, that a promotion needs.
pub(crate) const PROMOTION_ROUNDS: u32 = 2;

// Snapshots

/// How long a broken snapshot transfer may be resumed. Until then its state holds pages that the
/// store could reuse.
pub(crate) const SNAPSHOT_RESUME_TIMEOUT: Duration = Duration::from_secs(120);

/// After this time without a transfer that resumes it, a partial store is removed.
pub(crate) const PARTIAL_STORE_TIMEOUT: Duration = Duration::from_secs(600);

// The receiver keeps its part for as long as the sender can resume.
const _: () = assert!(SNAPSHOT_RESUME_TIMEOUT.as_nanos() <= PARTIAL_STORE_TIMEOUT.as_nanos());

/// Election timeouts for which the log is kept after a transfer ended, and after the member last
/// made progress.
pub(crate) const LOG_HOLD_ELECTION_TIMEOUTS: u64 = 120;

/// How many times more log is kept for transfers than for slow followers.
pub(crate) const TRANSFER_CATCHUP_FACTOR: u64 = 16;

/// Divides the bytes that the only member keeps for followers: a new one gets a snapshot. These
/// bytes serve a store that has to open at the checkpoint before its last.
pub(crate) const SINGLE_MEMBER_CATCHUP_DIVISOR: u64 = 16;

// Comparison of the members' states

/// Rounds whose answers may still come.
pub(crate) const MAX_COMPARISON_ROUNDS: usize = 16;

/// Rounds in a row without a majority before the alarm is raised for no member by name. Members
/// that are slow or away may decide it earlier.
pub(crate) const UNDECIDED_ROUNDS_BEFORE_ALARM: u32 = 10;

/// Election timeouts after which an alarm is proposed again.
pub(crate) const ALARM_RETRY_ELECTION_TIMEOUTS: u64 = 5;

// Background maintenance

/// How often the maintenance thread checks whether a checkpoint is due.
pub(crate) const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(200);

/// How long a physical compaction waits for clients that still read the old history.
pub(crate) const COMPACTION_READER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the members of a cluster keep compacted history for watches that a failing member ends.
/// It covers the time until that member notices its isolation, and the client's reconnection.
pub(crate) const WATCH_RESUME_PERIOD: Duration = Duration::from_secs(5);

/// Readers keep compacted history until all stored history is as large as the quota, or as this if
/// the quota is smaller. Otherwise a slow reader could fill the disk.
pub(crate) const MIN_READER_HISTORY_BYTES: u64 = 64 << 20;

/// A store up to this size is removed at once. A larger one is truncated in steps, because its
/// removal takes seconds.
pub(crate) const SMALL_STORE_BYTES: u64 = 16 << 20;

// Deadlines of background jobs. A job that misses one goes on, and the metrics show it as overdue.

/// The time by which a checkpoint or a comparison of states may exceed its interval.
pub(crate) const PERIODIC_JOB_DELAY: Duration = Duration::from_secs(10 * 60);

/// The time for the removal of compacted history.
pub(crate) const COMPACTION_DEADLINE: Duration = Duration::from_secs(30 * 60);

/// The time for a vacuum, which may move the whole store.
pub(crate) const VACUUM_DEADLINE: Duration = Duration::from_secs(2 * 60 * 60);
