//! The timeouts, intervals and thresholds of a member that no setting changes.
//!
//! The settings and their defaults are in [`Config`](crate::Config). Limits of formats and protocols
//! are with their code.

use std::time::Duration;

// Time, and the iterations of the Raft event loop

/// Ticks of Raft's logical clock per heartbeat interval. Finer ticks make it rarer that two members start an
/// election at the same time.
pub(crate) const TICKS_PER_HEARTBEAT: u32 = 10;

/// The shortest tick, whatever the heartbeat interval.
pub(crate) const MIN_TICK: Duration = Duration::from_millis(1);

/// Maximum ticks that the Raft event loop handles in one iteration: one heartbeat interval.
pub(crate) const MAX_TICKS_PER_TURN: usize = 10;

const _: () = assert!(MAX_TICKS_PER_TURN == TICKS_PER_HEARTBEAT as usize);

/// Maximum inputs that the Raft event loop handles in one iteration, so that a flood does not delay the
/// ticks.
pub(crate) const MAX_INPUTS_PER_TURN: usize = 4096;

/// Rate of writes above which the Raft event loop counts as busy. Below it, writes rarely meet in a batch,
/// so each input is handled at once, on the thread that is awake.
pub(crate) const BUSY_COMMANDS_PER_SECOND: f64 = 2000.0;

/// The fixed part of the timeout of a client's request. Two election timeouts are added to it, as
/// in etcd. The sum has two other uses. A leader that replicates nothing to a quorum for this long
/// may step down. And a partly received message counts as a heartbeat only if its whole transfer
/// fits into this time.
pub(crate) const BASE_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum timeout of a log write, after which the disk counts as stuck. A healthy disk stays below it
/// even under heavy load.
pub(crate) const MIN_DISK_STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the other voters must report working disks before a member with a stuck disk counts as
/// stalled, in tenths of an election timeout. Disks that pause together do not resume in the same instant.
pub(crate) const STALL_ELECTION_TENTHS: u64 = 5;

/// How often a node that stops checks whether its requests are answered and another member leads.
pub(crate) const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(2);

// Elections and replication

/// To avoid split votes, each voter draws its election timeout from its own slice of the range.
/// This is the minimum width of a slice, in ticks. Half a slice must exceed the members' tick skew.
/// If the slices would be narrower, all voters draw their timeouts from the whole range.
pub(crate) const MIN_ELECTION_SLOT_TICKS: u64 = 4;

/// Extra delay, in election timeouts, before a member whose store is stuck stands for election.
pub(crate) const STUCK_STORE_ELECTION_TIMEOUTS: usize = 2;

/// Maximum increase of a member's term that messages can cause within a heartbeat interval. An election
/// raises it by one, so no cluster needs more. A hostile sender would need ten thousand years to reach
/// the last term, after which there could be no election.
pub(crate) const MAX_TERM_STEP: u64 = 1 << 20;

/// Maximum appends in flight to a follower. Each has up to 1 MiB, or one longer entry.
pub(crate) const MAX_APPENDS_IN_FLIGHT: usize = 512;

/// Maximum MiB of appends in flight to a follower that is far behind.
pub(crate) const MAX_APPEND_WINDOW_MIB: usize = 8;

const _: () = assert!(MAX_APPEND_WINDOW_MIB <= MAX_APPENDS_IN_FLIGHT);

/// Half-life, in microseconds, of the decaying sum of acknowledged bytes that sizes the leader's send window
/// to a follower. A full window delays a heartbeat by about two half-lives. The window does not grow on links
/// with longer round trips.
pub(crate) const APPEND_WINDOW_HALF_LIFE_MICROS: u64 = 250_000;

/// Size from which a probe (the first append to a follower) counts as large, in bytes of entries
/// that the follower lacks. A leader resends a large probe only after an election timeout. The
/// follower's sync may be slow, and each copy would occupy a slow link for seconds.
pub(crate) const LONG_PROBE_BYTES: u64 = 64 << 10;

/// Maximum bytes of other members' messages that may wait for the Raft event loop. Further ones are
/// dropped, which Raft tolerates.
pub(crate) const MAX_QUEUED_PEER_BYTES: usize = 256 << 20;

// Leadership. These times are in tenths of an election timeout.

/// Length of the fast election phase after the leader's process dies, in tenths of an election
/// timeout. All followers campaign at once, so in this phase a candidate yields to one with a
/// longer log or, on a tie, an earlier place in the term's order of voters, to avoid a split vote.
pub(crate) const QUICK_ELECTION_TENTHS: u64 = 5;

/// Heartbeat intervals for which a member that starts listens for a leader, before it asks for pre-votes.
pub(crate) const FIRST_ELECTION_HEARTBEATS: u64 = 2;

/// Interval between two health reports of a voter, in tenths of an election timeout.
pub(crate) const REPORT_ELECTION_TENTHS: u64 = 3;

/// Timeout of a leadership transfer, in tenths of an election timeout. The leader then tries the next
/// member.
pub(crate) const OFFER_ELECTION_TENTHS: u64 = 5;

/// How long a leader that stops or is to be removed looks for a successor, in tenths of an election
/// timeout.
pub(crate) const STEP_ASIDE_ELECTION_TENTHS: u64 = 10;

const _: () = assert!(2 * OFFER_ELECTION_TENTHS <= STEP_ASIDE_ELECTION_TENTHS);

/// The delay and cooldown of a leadership transfer whose reason is not urgent.
pub(crate) struct HandOverPace {
    /// How long the reason for a leadership transfer must persist, in tenths of an election timeout.
    pub(crate) wait: u64,
    /// Minimum time between two leadership transfers by this member, in tenths of an election timeout.
    pub(crate) rest: u64,
}

/// Delay and cooldown of a leadership transfer away from a leader with damaged files or a full disk. The
/// cooldown keeps such members from passing leadership back and forth if they cannot see each other's health
/// (cluster versions below 4).
pub(crate) const DAMAGE_PACE: HandOverPace = HandOverPace { wait: 0, rest: 50 };

/// Delay and cooldown of a leadership transfer because the leader cannot reach a follower. The delay is
/// short, because that follower's clients wait meanwhile. It is not zero, because two members notice the
/// failure of a third at different times, by up to the age of a health report.
pub(crate) const CUT_LINK_PACE: HandOverPace = HandOverPace { wait: 10, rest: 20 };

const _: () = assert!(3 * REPORT_ELECTION_TENTHS <= CUT_LINK_PACE.wait);

/// Delay and cooldown of a leadership transfer to a member with a faster disk or a higher priority. Both
/// can be long, because all members serve meanwhile.
pub(crate) const PREFERENCE_PACE: HandOverPace = HandOverPace {
    wait: 30,
    rest: 300,
};

/// Number of periods, each of one election timeout, over which the median latency of log writes is taken.
pub(crate) const WRITE_TIME_PERIODS: usize = 5;

/// The margins that must all be exceeded for one member's log writes to count as slower than
/// another's.
#[derive(Clone, Copy)]
pub(crate) struct Slowness {
    pub(crate) factor: u64,
    pub(crate) micros: u64,
    pub(crate) ticks: u64,
}

/// Margin of log write latency by which the leader counts as much slower than another member, and transfers
/// leadership. The jitter of busy CPUs and cloud volumes stays below it.
pub(crate) const MUCH_SLOWER: Slowness = Slowness {
    factor: 3,
    micros: 20_000,
    ticks: 2,
};

/// Margin of log write latency by which a member counts as slower than the leader. Such a member is not made
/// leader for its higher priority, because it would soon transfer leadership back.
pub(crate) const SLOWER: Slowness = Slowness {
    factor: 2,
    micros: 10_000,
    ticks: 1,
};

const _: () = assert!(SLOWER.factor < MUCH_SLOWER.factor && SLOWER.micros < MUCH_SLOWER.micros);

/// Lower bound, in microseconds, of the election timeout from which the isolation timeouts and the grace
/// period of leases are computed. A shorter election timeout should speed up elections, not make members
/// refuse clients after each brief delay.
pub(crate) const MIN_ISOLATION_UNIT_MICROS: u64 = 1_000_000;

/// Time without hearing a leader or a quorum after which a member is isolated and refuses its clients, in
/// tenths of an election timeout or of 1 s, whichever is longer. A shorter silence causes no election
/// either, so clients lose nothing by waiting.
pub(crate) const ISOLATION_ELECTION_TENTHS: u64 = 15;

/// Timeout for a one-way link failure: a peer that reports for this long that it cannot hear this member
/// counts as unreachable. The unit is a tenth of the election timeout, but at least 100 ms.
pub(crate) const DEAF_ELECTION_TENTHS: u64 = 2 * REPORT_ELECTION_TENTHS;

/// Time without a leader after which a member refuses its clients, in tenths of an election timeout or of
/// 1 s, whichever is longer. An election, or the leadership transfer after a link failure, takes less.
pub(crate) const LEADERLESS_ELECTION_TENTHS: u64 = 40;

// Admission control

/// The part of `Config::max_pending_bytes` from which the limits on entries in flight are derived.
/// Any further bytes only let a longer burst wait for admission.
pub(crate) const MAX_PIPELINE_BYTES: usize = 64 << 20;

/// Divides the bytes of the pipeline to give the bytes of proposals that all voters together may have in
/// flight: 8 MiB by default. That keeps logs and appliers busy, and is far less than a peer link buffers.
pub(crate) const WINDOW_DIVISOR: usize = 8;

/// Entries that may be committed but not applied before proposals are refused, as in etcd.
pub(crate) const MAX_APPLY_GAP: u64 = 5000;

/// Maximum number of dropped proposals whose refusal is delayed to slow down their clients' retries.
pub(crate) const MAX_DELAYED_REFUSALS: usize = 100_000;

/// Maximum bytes that fair queueing charges for one proposal. Without the cap, a large proposal would
/// starve beside many busy clients.
pub(crate) const MAX_TURN_BYTES: usize = 16 << 10;

/// A client counts as light, and gets priority in admission control, if it has at most this many
/// bytes queued behind its next command. The threshold rises up to fourfold when the clients'
/// average queue is long.
pub(crate) const LIGHT_CLIENT_BYTES: usize = 64 << 10;

/// Factor by which fair queueing multiplies the bytes of a heavy client, one with a long queue. An equal
/// share would be too little for a light client beside hundreds of heavy ones.
pub(crate) const HEAVY_CLIENT_FACTOR: usize = 16;

/// Bytes that admission control charges for each command on top of its length. They stand for its reply,
/// and for the work that any key causes.
pub(crate) const COMMAND_OVERHEAD_BYTES: usize = 128;

// Backpressure, and the size of entries

/// Divides the bytes of the pipeline to give the bytes of unwritten and unapplied entries at which
/// backpressure begins: 32 MiB by default. That is four times the cluster's limit on proposals in flight, so
/// only a member that lags behind the quorum reaches it.
pub(crate) const BACKLOG_DIVISOR: usize = 2;

const _: () = assert!(WINDOW_DIVISOR >= 4 * BACKLOG_DIVISOR);

/// Maximum batches of proposals from the leader's own clients that may wait for its disk. Proposals that
/// come in meanwhile share the next batch.
pub(crate) const MAX_OWN_BATCHES: usize = 2;

/// Maximum log entries with proposals of this member's clients that are passed to Raft in one batch.
pub(crate) const MAX_OWN_BATCH_ENTRIES: usize = 4;

/// Maximum bytes of commands in an entry with several proposals, before compression.
pub(crate) const ENTRY_TARGET_BYTES: usize = 1 << 20;

/// Maximum bytes of keys and values in the replies to an entry with several proposals. The applier holds
/// all of them in memory at once.
pub(crate) const ENTRY_REPLY_BYTES: usize = varve_types::MAX_REPLY_BYTES;

/// Number of proposals that may always share one log entry. Beyond it, an entry takes at most half
/// of the waiting proposals, so that one half is applied while the other is logged.
pub(crate) const MIN_ENTRY_PROPOSALS: usize = 16;

// The log

/// Maximum bytes of one log write with several entries. A single larger entry is not split.
pub(crate) const GROUP_TARGET_BYTES: usize = 4 << 20;

const _: () = assert!(ENTRY_TARGET_BYTES <= GROUP_TARGET_BYTES);

/// Capacity of the pool of buffers (`Group`) that log writes reuse.
pub(crate) const SPARE_GROUPS: usize = 8;

/// Maximum outgoing messages that may wait for one log write to become durable. Each heartbeat can add
/// one while the disk hangs. Further ones are dropped, which Raft tolerates.
pub(crate) const MAX_MESSAGES_PER_LOG_WRITE: usize = 1024;

/// The idle time after which the log appends a record that proves all earlier ones durable, so that crash
/// recovery does not take damage for a torn write ([`Wal::sync_mark`](varve_engine::wal::Wal::sync_mark)).
pub(crate) const LOG_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// The log's summary file, an index that speeds up startup, is written only if it covers at least the log
/// segment size divided by this number: 8 MiB by default.
pub(crate) const SUMMARY_SEGMENT_DIVISOR: u64 = 8;

/// Bytes at the end of each log segment that are kept for the marker which releases older segments on a
/// full disk. A marker holds the membership, and usually takes 4 KiB.
pub(crate) const RELEASE_ROOM_BYTES: u64 = 64 << 10;

/// A log segment reserves at most its size divided by this number for the marker that releases
/// older segments. This caps `RELEASE_ROOM_BYTES` for small segments.
pub(crate) const RELEASE_ROOM_DIVISOR: u64 = 16;

/// How long a leader with a full disk keeps its oldest log segment for a member that lacks entries
/// in it, in election timeouts. After this time that member needs a snapshot, for which its own
/// disk may be too full.
pub(crate) const FULL_DISK_HOLD_ELECTION_TIMEOUTS: u64 = 3;

/// Maximum completed reads of log entries from disk that raft-rs has not picked up yet.
pub(crate) const MAX_UNREAD_FETCHES: usize = 16;

// Apply

/// Bytes of committed entries that may wait in memory for the applier. It reads further ones from
/// the log. It also ends a batch once decompression has added this many bytes.
pub(crate) const MAX_APPLY_BYTES: usize = 64 << 20;

/// Maximum entries in one batch of the applier. With the limit, readers see progress while a member
/// applies a long backlog.
pub(crate) const MAX_APPLY_BATCH_ENTRIES: usize = 4096;

/// Bytes of keys and values in replies after which the applier ends a batch. All replies stay in memory
/// until the batch is published. The proposer bounds the replies of a single entry.
pub(crate) const APPLY_BATCH_REPLY_BYTES: usize = varve_types::MAX_REPLY_BYTES / 2;

/// Number of commands at which the applier ends a batch if clients of this member wait for it. They then get
/// their replies, and can send new requests, while the next batch is applied.
pub(crate) const AWAITED_BATCH_COMMANDS: u64 = 64;

/// Number of waiting commands above which the applier saves time rather than space. At the rates of
/// real clusters, a batch has one or a few.
pub(crate) const BUSY_APPLIER_COMMANDS: usize = 16;

/// Microseconds for which a member on which no client waits collects committed entries into one batch.
/// They are rounded down to whole ticks.
pub(crate) const DEFERRAL_MICROS: u64 = 30_000;

/// Maximum commands and bytes in deferred entries. A larger batch would save little more.
pub(crate) const MAX_DEFERRED_COMMANDS: usize = 8;
pub(crate) const MAX_DEFERRED_BYTES: usize = 64 << 10;

/// Maximum compares and operations in a deferred transaction. Kubernetes' transactions have three.
pub(crate) const MAX_DEFERRED_TXN_PARTS: usize = 4;

// Deferral alone must not make the applier give up space.
const _: () = assert!(2 * MAX_DEFERRED_COMMANDS <= BUSY_APPLIER_COMMANDS);

/// Heartbeat intervals in which a member defers no entries, after a read that was linearizable or has met
/// deferred entries.
pub(crate) const OBSERVED_HEARTBEATS: u64 = 5;

/// Maximum time for which a reader waits for deferred entries, which usually take a fraction of a
/// millisecond. The reader then gets an older state, as from any member that lags.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(10);

/// How often that reader checks whether the entries are applied.
pub(crate) const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_micros(50);

/// Minimum time between two warnings about batches that were slow to apply.
pub(crate) const SLOW_APPLY_LOG_INTERVAL: Duration = Duration::from_secs(1);

// Polling

/// Number of back-to-back proposals of one client after which the Raft event loop busy-polls its queue.
pub(crate) const POLLING_PROPOSALS: u32 = 4;

/// Maximum time between two proposals of one client for them to count as back to back. A run of such
/// proposals makes the Raft event loop busy-poll instead of sleeping.
pub(crate) const POLLING_PROPOSAL_GAP: Duration = Duration::from_micros(700);

/// Maximum time between two proposals of one client for them to count as back to back, if over two
/// proposals of other clients came in between. The client has then waited for two group commits.
pub(crate) const POLLING_SHARED_GAP: Duration = Duration::from_micros(1400);

/// How long the Raft event loop busy-polls its queue before it sleeps, while a few clients write back to
/// back. This covers a durable write of the log, or the time until the client's next request.
pub const SPIN_BEFORE_SLEEP: Duration = Duration::from_micros(250);

/// Maximum duration of a thread yield during busy polling. A longer yield means that another thread
/// needs this CPU, so the polling stops.
pub const MAX_SPIN_YIELD: Duration = Duration::from_micros(10);

const _: () = assert!(MAX_SPIN_YIELD.as_nanos() < SPIN_BEFORE_SLEEP.as_nanos());

// Linearizable reads

/// Time after which an unanswered ReadIndex request is repeated, as in etcd.
pub(crate) const READ_INDEX_RETRY_INTERVAL: Duration = Duration::from_millis(500);

const _: () = assert!(READ_INDEX_RETRY_INTERVAL.as_nanos() < BASE_REQUEST_TIMEOUT.as_nanos());

/// Number of ReadIndex requests that may be in flight before the per-tick rate limit applies. Reads that the
/// limit holds back are batched into the next request.
pub(crate) const MIN_READ_ROUNDS: usize = 2;

/// Rate limit on ReadIndex requests per tick while answers take less than a tick. On busy CPUs, a
/// higher rate would only spread the same reads over more requests. A request is exempt while fewer
/// than `MIN_READ_ROUNDS` are in flight.
pub(crate) const QUICK_READ_ROUNDS_PER_TICK: usize = 4;

/// Rate limit on ReadIndex requests per tick while answers take longer than a tick. A request is exempt while
/// fewer than `MIN_READ_ROUNDS` are in flight.
pub(crate) const READ_ROUNDS_PER_TICK: usize = 16;

/// Maximum ReadIndex rounds in flight.
pub(crate) const MAX_READ_ROUNDS: usize = 256;

/// Maximum linearizable reads that may wait at one member.
pub(crate) const MAX_WAITING_READERS: usize = 100_000;

/// Maximum ReadIndex requests that a new leader holds until its first commit.
pub(crate) const MAX_HELD_READS: usize = 64;

// Leases

/// Time, in heartbeat intervals, after which no lease expires if a leader hears no quorum, or a follower
/// no leader. It is capped at one election timeout.
pub(crate) const LEASE_SILENCE_HEARTBEATS: u64 = 3;

/// Grace period in which leases do not age, in tenths of an election timeout or of 1 s, whichever is
/// longer. It follows an outage that paused the leases for over half an election timeout, because peers and
/// clients reconnect only after their backoff.
pub(crate) const LEASE_GRACE_ELECTION_TENTHS: u64 = 20;

/// Maximum time by which a leader delays lease expiry while a long message arrives, in tenths of an
/// election timeout or of 1 s, whichever is longer. Keep-alives may wait behind that message.
pub(crate) const LEASE_HOLD_ELECTION_TENTHS: u64 = 30;

/// Maximum lease requests that may wait for the leader's answer.
pub(crate) const MAX_LEASE_REQUESTS: usize = 100_000;

/// Maximum leases in one message that asks for their deadlines.
pub(crate) const MAX_LEASES_PER_INQUIRY: usize = 10_000;

/// Maximum leases that a leader expires per second. More at a time would delay other writes.
pub(crate) const LEASE_EXPIRIES_PER_SECOND: u64 = 50_000;

// Membership changes

/// Maximum membership changes that may wait at one member.
pub(crate) const MAX_WAITING_CHANGES: usize = 64;

/// Maximum applied membership changes that are remembered, to recognise a repeated request.
pub(crate) const MAX_REMEMBERED_CHANGES: usize = 256;

/// Maximum lag, in entries, at which a learner may be promoted, or a voter may be preferred as the
/// leader.
pub(crate) const MAX_PROMOTION_LAG: u64 = 100;

/// Number of consecutive catch-up rounds, each shorter than an election timeout, that a learner needs for
/// its promotion.
pub(crate) const PROMOTION_ROUNDS: u32 = 2;

// Snapshots

/// How long an interrupted snapshot transfer may be resumed. Until then the sender's snapshot pins pages
/// that the store could reuse.
pub(crate) const SNAPSHOT_RESUME_TIMEOUT: Duration = Duration::from_secs(120);

/// Timeout after which a partly received snapshot is removed, unless a transfer resumes it.
pub(crate) const PARTIAL_STORE_TIMEOUT: Duration = Duration::from_secs(600);

// The receiver keeps a partly loaded snapshot for as long as the sender can resume it.
const _: () = assert!(SNAPSHOT_RESUME_TIMEOUT.as_nanos() <= PARTIAL_STORE_TIMEOUT.as_nanos());

/// How long the leader retains the log entries that a snapshot's receiver needs to catch up, in election
/// timeouts. The timer starts when the transfer ends, and restarts whenever the receiver makes progress.
pub(crate) const LOG_HOLD_ELECTION_TIMEOUTS: u64 = 120;

/// Multiplies `Config::snapshot_catchup_bytes` to give the maximum bytes of log that a leader retains for
/// the receiver of a snapshot.
pub(crate) const TRANSFER_CATCHUP_FACTOR: u64 = 16;

/// Divisor that reduces the retained log (`Config::snapshot_catchup_bytes`) in a single-member cluster, where
/// a new member gets a snapshot anyway. Some log is still kept, so that crash recovery can fall back to the
/// previous checkpoint.
pub(crate) const SINGLE_MEMBER_CATCHUP_DIVISOR: u64 = 16;

// Comparison of the members' states

/// The number of most recent state hash comparisons for which the leader still accepts answers.
pub(crate) const MAX_COMPARISON_ROUNDS: usize = 16;

/// Number of consecutive state hash comparisons without an agreeing majority after which the CORRUPT alarm is
/// raised without naming a member. The wait lets slow or absent members break the tie.
pub(crate) const UNDECIDED_ROUNDS_BEFORE_ALARM: u32 = 10;

/// Minimum time, in election timeouts, before the CORRUPT alarm is proposed again for the same member.
pub(crate) const ALARM_RETRY_ELECTION_TIMEOUTS: u64 = 5;

// Background maintenance

/// How often the maintenance thread checks whether a checkpoint is due.
pub(crate) const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(200);

/// How long a physical compaction waits for clients that still read the old history.
pub(crate) const COMPACTION_READER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a defragmentation waits for such clients. It then frees what it can, and fails.
pub(crate) const VACUUM_READER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long members retain compacted history so that the watches of a failing member can resume on another.
/// It covers the time until that member notices its isolation, and the client's reconnection.
pub(crate) const WATCH_RESUME_PERIOD: Duration = Duration::from_secs(5);

/// Lower bound, in bytes, of the budget for compacted MVCC history that is retained for active readers. The
/// budget is the larger of this and the storage quota, and keeps a slow reader from filling the disk.
pub(crate) const MIN_READER_HISTORY_BYTES: u64 = 64 << 20;

/// Maximum bytes of an obsolete B+tree store file that is deleted at once. A larger one is truncated
/// gradually, because deleting it takes seconds.
pub(crate) const SMALL_STORE_BYTES: u64 = 16 << 20;

// Deadlines of background jobs. A job that misses one goes on, and the metrics show it as overdue.

/// Time by which a periodic checkpoint or state hash comparison may be late before the metrics show it as
/// overdue.
pub(crate) const PERIODIC_JOB_DELAY: Duration = Duration::from_secs(10 * 60);

/// Time after which the metrics show the removal of compacted history as overdue.
pub(crate) const COMPACTION_DEADLINE: Duration = Duration::from_secs(30 * 60);

/// Time after which the metrics show a vacuum as overdue. A vacuum may move the whole store.
pub(crate) const VACUUM_DEADLINE: Duration = Duration::from_secs(2 * 60 * 60);
