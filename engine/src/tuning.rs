//! The engine's intervals, timeouts and thresholds.
//!
//! They decide how fast a store is and how much space it takes, but never its content, so members
//! may differ in them. Constants of a format, and limits that decide a reply, are defined next to
//! their code. A `_DIVISOR` of 8 means an eighth. `bench/TUTORIAL.md` shows how to measure a
//! change.

use std::time::Duration;

use crate::page_size::{PAGE_BYTES, pages_for};

/// Returns `usual`, or `small` in builds that explore thread schedules. There, a store must reach
/// every stage of every background job within a few hundred KiB.
const fn scaled(usual: u64, small: u64) -> u64 {
    if cfg!(shuttle) { small } else { usual }
}

// ---- The write-ahead log ----

/// Bytes of zeroes written ahead of the log's end at a time. A group commit may wait for them: 2 ms
/// on a volume of 125 MB/s.
pub(crate) const LOG_ZEROING_STEP_BYTES: u64 = 256 << 10;
/// Average group commit size in bytes at which the WAL stops zero-filling its file ahead of writes.
/// Zero-filling lets a commit avoid file system journaling. That speeds up smaller commits at
/// little extra I/O.
pub(crate) const LOG_LONG_GROUP_BYTES: u64 = 32 << 10;
/// Smoothing of the moving average of group commit sizes: the newest has a weight of 1 divided by this.
pub(crate) const LOG_GROUP_MEAN_DIVISOR: u64 = 64;
/// Size of a node's log segments while its log is short, unless the configured maximum is less. On
/// a full disk, the unused part of the current segment is the log's reserved space.
pub(crate) const LOG_LEAST_SEGMENT_BYTES: u64 = 8 << 20;
/// The size of a new log segment is the log's length divided by this, rounded down to a power of
/// two.
pub(crate) const LOG_SEGMENT_DIVISOR: u64 = 4;
/// The time window for sizing the pool of recycled WAL segments: the log keeps as many files as it
/// needed at its peak within this window. The window exceeds the checkpoint interval, because each
/// checkpoint releases several segments at once.
pub(crate) const LOG_BUSY_TIME: Duration = Duration::from_secs(40);
/// Interval between checks for surplus spare log segments.
pub(crate) const LOG_SPARE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Bytes truncated from a surplus spare log segment at a time. A disk that discards the blocks takes
/// no writes meanwhile.
pub(crate) const LOG_REMOVAL_STEP_BYTES: u64 = 4 << 20;
/// The pause between two steps of truncating a surplus spare log segment.
pub(crate) const LOG_REMOVAL_PAUSE: Duration = Duration::from_millis(50);
/// Bytes of the preallocated next WAL segment that recovery searches for records if the last segment lacks
/// its end-of-segment record.
pub(crate) const LOG_UNSEALED_SEARCH_BYTES: u64 = 1 << 20;
/// Maximum number of spare segments that closing the log removes, because each may take tens of
/// milliseconds. The next open finds the others.
pub(crate) const LOG_CLOSING_REMOVALS: usize = 4;
/// Free disk space in bytes below which the WAL deletes its spare segment files to leave room for the store.
/// A node's WAL still keeps `WalConfig::spare_segments` of them.
pub(crate) const LOG_TIGHT_DISK_BYTES: u64 = 256 << 20;
/// Default of the maximum bytes merged into one group commit. A larger group of records is written alone.
pub(crate) const GROUP_COMMIT_BYTES: usize = 4 << 20;
/// The longest window of a group commit that can be configured. It stays far below the time after
/// which a node takes its disk for stalled.
pub(crate) const MAX_GROUP_COMMIT_WINDOW_MICROS: u32 = 100_000;
/// Idle time after which an embedded store appends a marker record to its WAL, which proves that the
/// records before it were durable ([`Wal::sync_mark`](crate::wal::Wal::sync_mark)).
pub(crate) const LOG_MARK_DELAY: Duration = Duration::from_millis(500);
/// Maximum size of a batch that its caller applies itself. A larger one gains less from that than other
/// writers lose, because they cannot use the log meanwhile.
pub(crate) const MAX_DIRECT_BYTES: usize = 64 << 10;
/// Age at which commits without a sync are logged. An idle store notices it within [`APPLIER_IDLE_TIME`].
pub(crate) const UNSYNCED_LOG_DELAY: Duration = Duration::from_millis(200);
/// Bytes of commits without a sync at which they are logged. A larger commit is synced.
pub(crate) const MAX_UNSYNCED_BYTES: usize = scaled(1 << 20, 256 << 10) as usize;

// ---- The applier ----

/// Maximum number of batches between two steps of background maintenance under load.
pub const BATCHES_PER_MAINTENANCE_STEP: u32 = 8;
/// Retry interval of a write that has found the disk full.
pub(crate) const FULL_DISK_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a batch of an embedded store may wait for disk space without progress, if it frees space or
/// holds up a batch that does. It then fails. The time covers a checkpoint and the start of a vacuum.
pub(crate) const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(10);
/// The time without a job after which the applier counts as idle. Also the time between two checks for
/// background maintenance.
pub(crate) const APPLIER_IDLE_TIME: Duration = Duration::from_secs(1);
/// How long the thread that applies log entries busy-waits for expected work before it sleeps. This covers a
/// client's round trip and a fast sync.
pub(crate) const APPLIER_POLLING_TIME: Duration = Duration::from_micros(400);

// ---- Checkpoints (`papers/engine.md`) ----

/// Bytes of batches after which an embedded store asks its engine whether a checkpoint is due.
pub(crate) const CHECKPOINT_CHECK_BYTES: usize = scaled(4 << 20, 64 << 10) as usize;
/// Minimum time between two checkpoints that the storage engine asks for.
pub(crate) const ENGINE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time after a checkpoint before the count of applied log entries may trigger the next one.
pub(crate) const ENTRIES_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum time from a checkpoint to the next one that only frees pages.
pub(crate) const FREEING_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum time before a checkpoint that only frees pages, as a multiple of the last checkpoint's
/// duration. Such checkpoints then use at most a sixteenth of the disk's time.
pub(crate) const FREEING_CHECKPOINT_FACTOR: u32 = 16;
/// A busy store makes a checkpoint that only frees pages once the size of these pages is at most
/// this multiple of the log's length, plus [`FREEING_CHECKPOINT_SLACK_BYTES`]. The checkpoint
/// writes about as many pages as it frees, so this bounds write amplification.
pub(crate) const FREEING_CHECKPOINT_LOG_FACTOR: u64 = 2;
/// Bytes of replaced pages that a checkpoint may free without waiting for the log to grow.
pub(crate) const FREEING_CHECKPOINT_SLACK_BYTES: u64 = 16 << 20;
/// Maximum time for which a checkpoint that only frees pages waits for the log to grow.
pub(crate) const FREEING_CHECKPOINT_PATIENCE: Duration = Duration::from_secs(30);
/// Base limit on freed pages that await a checkpoint to become reusable: 64 MiB. A busy store makes
/// a checkpoint once more than `limit + 2 * used_pages` pages wait, or more than
/// `limit / 2 + used_pages / 12` pages of the value log.
pub(crate) const MAX_WAITING_PAGES: u64 = pages_for(scaled(64 << 20, 256 << 10));
/// Number of pages dirtied by unlogged work, such as compaction, that triggers a checkpoint (128 MiB), if
/// they are at least half of all dirty pages. Otherwise gigabytes could pile up, and stall WAL writes when
/// the kernel flushes them.
pub(crate) const MAX_UNLOGGED_PAGES: u64 = pages_for(scaled(128 << 20, 192 << 10));
/// Divisor of the memory size that gives the dirty bytes above which a checkpoint starts. It applies only
/// while writes miss the page cache.
pub(crate) const DIRTY_MEMORY_DIVISOR: u64 = 20;
/// Minimum dirty bytes before memory pressure triggers a checkpoint.
pub(crate) const MIN_DIRTY_BYTES: u64 = 32 << 20;
/// Maximum MiB of the file that a checkpoint writes back at a time. The log's syncs wait for each such
/// write.
pub(crate) const WRITE_BACK_STEP_ZONES: u64 = 16;
/// Maximum pause between two steps of a checkpoint's write-back. A shutdown waits for the pause to end.
pub(crate) const WRITE_BACK_LONGEST_PAUSE: Duration = Duration::from_millis(50);
/// Grace period for checkpoints once the store begins to shut down. After it, a checkpoint with much left to
/// write is abandoned.
pub(crate) const CLOSING_CHECKPOINT_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum MiB that a checkpoint may have left to write and still finish once the shutdown timeout has
/// expired. With more left, it is abandoned.
pub(crate) const CLOSING_CHECKPOINT_ZONES: usize = 32;

// ---- Garbage collection of the value log (`papers/engine.md`) ----

/// Bytes of garbage that the value log tolerates, on top of a fraction of its live bytes, before garbage
/// collection starts. The allowance is 32 times larger for collections triggered by deletions.
pub(crate) const GC_MIN_DEAD_BYTES: u64 = scaled(256 << 10, 16 << 10);
/// Dead bytes of the value log, in percent of its live bytes, above which writes start a garbage collection.
/// A pass frees a third of them.
pub(crate) const GC_DEAD_PERCENT: u64 = 38;
/// Bytes of values that a garbage collection pass visits for each byte that is appended. A higher
/// pace keeps the file smaller, and lets writes wait longer during a pass.
pub(crate) const GC_PACE: u64 = 12;
/// Minimum bytes that one step of value-log garbage collection scans. Steps run between write batches.
pub(crate) const GC_MIN_STEP_BYTES: u64 = scaled(256 << 10, 16 << 10);
/// Maximum bytes that a step of garbage collection visits. The next batch waits for the step.
pub(crate) const GC_MAX_STEP_BYTES: u64 = scaled(4 << 20, 64 << 10);
/// Number of checkpoints after the start of a garbage collection for which a busy store keeps free
/// space for another collection.
pub(crate) const GC_ROOM_CHECKPOINTS: u32 = 8;

/// Keys that an iterator of an embedded store reads at first. Each further read takes four times as many.
pub(crate) const FIRST_READ_AHEAD_KEYS: usize = 10;
pub(crate) const MAX_READ_AHEAD_KEYS: usize = 256;
/// Such a read also ends after this many bytes for each of these keys.
pub(crate) const READ_AHEAD_BYTES_PER_KEY: usize = 256;

/// Bytes of the log that each open of an embedded store may replay. After a longer replay, the open makes a
/// checkpoint.
pub(crate) const REPEATED_REPLAY_BYTES: u64 = 1 << 20;
/// Margin in bytes for vacuuming an embedded store on close: it is vacuumed if its value-log garbage exceeds
/// its live data by more than this.
pub(crate) const CLOSING_DEAD_BYTES: u64 = scaled(1 << 20, 16 << 10);
/// Number of expected writes per value-log segment above which the values to be overwritten are read
/// a whole segment at a time. Large reads are faster on cloud volumes, which mainly limit IOPS.
pub(crate) const DENSE_WRITES_PER_SEGMENT: u64 = 4;

// ---- The warm-up of a cold store (`papers/engine.md`) ----

/// The smallest size to which the kernel is expected to truncate a read-ahead request. If the
/// kernel's limit is lower, page faults must read the rest of each request. A power of two.
pub(crate) const LEAST_ADVICE_BYTES: usize = 64 << 10;
/// Pages of overflow runs that a thread reads between two checks whether a run is in the page cache: 512 KiB.
/// This bounds the single-page reads after an eviction. A run of this length is checked at each read.
pub(crate) const RUN_LOOK_PAGES: u64 = pages_for(512 << 10);
/// Minimum number of page-cache misses within `WARM_UP_MISS_WINDOW` that start a warm-up.
pub(crate) const WARM_UP_MIN_MISSES: u64 = 64;
/// A larger file needs more page-cache misses to start a warm-up: one more per this many pages (1
/// MiB). On a volume of 3,000 reads a second and 125 MB/s, these misses take a 25th of the time of
/// the warm-up.
pub(crate) const WARM_UP_PAGES_PER_MISS: u64 = pages_for(1 << 20);
/// The time within which page-cache misses count toward a warm-up.
pub(crate) const WARM_UP_MISS_WINDOW: Duration = Duration::from_secs(10);
/// Minimum interval at which the warm-up thread polls the count of page-cache misses, once there
/// has been a miss.
pub(crate) const WARM_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum size of a store that gets a warm-up, in percent of the memory that is left for the page cache.
pub(crate) const WARM_UP_FIT_PERCENT: u64 = 80;
/// Maximum pages of one read of the warm-up: 512 KiB, or 4 ms of a volume of 125 MB/s.
pub(crate) const WARM_UP_STEP_PAGES: u64 = pages_for(512 << 10);
/// The warm-up's pause for each page if it cannot wait for its reads, as before Linux 5.14: a pace
/// of 125 MB/s.
pub(crate) const WARM_UP_BLIND_PAGE_TIME: Duration = Duration::from_nanos(8 * PAGE_BYTES as u64);
/// A warm-up counts as ineffective if more than `store size / WARM_UP_LOST_DIVISOR` is missing from
/// the page cache right after it.
pub(crate) const WARM_UP_LOST_DIVISOR: u64 = 8;
/// The time, beyond its own duration, for which a warm-up of the whole store must prevent
/// page-cache misses to count as effective. A partial warm-up needs a proportional part of this
/// time.
pub(crate) const WARM_UP_USEFUL_TIME: Duration = Duration::from_secs(30);
/// Maximum pause after a warm-up that was ineffective.
pub(crate) const WARM_UP_MAX_PAUSE: Duration = Duration::from_secs(600);
/// The backoff between two warm-ups is cancelled once the memory for the page cache has grown by
/// its size divided by this.
pub(crate) const WARM_UP_GROWTH_DIVISOR: u64 = 8;

// ---- Growth, vacuum and truncation of the file (`papers/engine.md`) ----

/// The store's file grows in steps of its size divided by this.
pub(crate) const GROWTH_DIVISOR: u64 = 64;
/// Minimum growth step of the store's file: 1 MiB. A smaller file doubles instead.
pub(crate) const MIN_GROWTH_PAGES: u64 = pages_for(scaled(1 << 20, 64 << 10));
/// Maximum growth step of the store's file, unless one allocation needs more: 64 MiB.
pub(crate) const MAX_GROWTH_PAGES: u64 = pages_for(64 << 20);
/// Base threshold of surplus free pages in the store's file: 4 MiB. A vacuum is worthwhile once they exceed
/// this plus an eighth of the used pages.
pub(crate) const VACUUM_MIN_SPARE_PAGES: u64 = pages_for(scaled(4 << 20, 128 << 10));
/// Number of free pages that a vacuum leaves in the store's file for upcoming writes.
pub(crate) const VACUUM_SLACK_PAGES: u64 = pages_for(scaled(1 << 20, 32 << 10));
/// A vacuum of all free space gathers scattered pages, or adds a pass, if the file would otherwise keep more
/// needless pages than the used ones divided by this.
pub(crate) const VACUUM_GATHERING_DIVISOR: u64 = 64;
/// Maximum number of passes in which a vacuum tries to empty the end of the file. Pages still in use after
/// that are pinned by readers, or fit into no hole.
pub(crate) const VACUUM_MAX_PASSES: u32 = 6;
/// Number of pages that a vacuum moves before it pauses for a checkpoint (64 MiB), if they are at least half
/// of all dirty pages. This keeps checkpoints short, so that they do not delay a shutdown.
pub(crate) const VACUUM_MAX_MOVED_PAGES: u64 = pages_for(scaled(64 << 20, 256 << 10));
/// While a vacuum packs leaves, it pauses for a checkpoint after writing
/// `VACUUM_MIN_SPARE_PAGES + used_pages / divisor` pages. That bounds the growth of the file.
pub(crate) const VACUUM_PACKING_DIVISOR: u64 = 64;
/// Bytes of pages and values that one vacuum step scans. The step relocates about a quarter of this
/// amount. This is also about how many bytes a step of vacuum or garbage collection may read to
/// relocate values.
pub(crate) const VACUUM_STEP_BYTES: u64 = scaled(4 << 20, 128 << 10);
/// Number of segments whose unused ends one step of a vacuum reads and zeroes.
pub(crate) const SWEEP_STEP_SEGMENTS: u64 = scaled(64, 2);
/// Number of free pages that one step of a vacuum reads and zeroes: 1 MiB.
pub(crate) const SWEEP_STEP_PAGES: u64 = pages_for(scaled(1 << 20, 64 << 10));
/// Maximum time for which a vacuum waits for readers whose states may hold removed values.
pub(crate) const VACUUM_READER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of steps of that wait without a write between them. The applier needs the same time for
/// them. This bound serves callers that step without a pause, or by a simulated clock.
pub(crate) const VACUUM_READER_POLLS: u32 = scaled(500, 4) as u32;
/// Interval between checks whether a vacuum is worthwhile, before any backoff.
pub(crate) const VACUUM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum exponent of the backoff between vacuum checks. The interval doubles after each vacuum that
/// frees nothing.
pub(crate) const VACUUM_BACKOFF_DOUBLINGS: u32 = 6;
/// The applier's polling interval while a vacuum waits for the next checkpoint.
pub(crate) const VACUUM_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The checkpoint task's polling interval while a caller waits for a vacuum, which needs many checkpoints. It
/// is also the applier's first one, if no writes arrive.
pub(crate) const AWAITED_VACUUM_INTERVAL: Duration = Duration::from_millis(1);
/// The polling interval of a caller that waits for a vacuum.
pub(crate) const VACUUM_CALLER_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Bytes that one step truncates from a file while the store is being written. The file system blocks
/// syncs during a step.
pub(crate) const TRUNCATION_MIN_STEP_BYTES: u64 = scaled(1 << 20, 64 << 10);
/// Maximum bytes that one step truncates from a file. While the store is idle, the step size doubles up to
/// this limit, at which steps run without pauses.
pub(crate) const TRUNCATION_MAX_STEP_BYTES: u64 = 16 << 20;
/// The pause between two steps of shrinking a file, as a multiple of the last step's duration. No pause
/// follows a step of `TRUNCATION_MAX_STEP_BYTES`.
pub(crate) const TRUNCATION_PAUSE_FACTOR: u32 = 2;

// ---- Full disks ----

/// Free bytes from which a process that runs as root does not add ext4's reserve for root to the
/// free space. No default threshold for free space is higher, and determining the reserve means
/// reading several files.
pub(crate) const AMPLE_DISK_BYTES: u64 = 16 << 30;
/// Upper bounds on the block clusters that ext4 reports as free but reserves for itself, used if
/// `/sys` does not give their number. Each pair is a divisor of the file system's size, and a
/// maximum. Linux keeps a 50th of a small device, and some kernels a 256th of a large one. The
/// divisors are lower, because the size that `statfs` shows lacks the journal and the inode tables.
pub(crate) const EXT4_OWN_CLUSTERS: [(u64, u64); 2] = [(32, 4096), (224, 131_072)];
/// Minimum bytes of free disk space that an embedded store leaves for its WAL, so that a deletion can still
/// be logged. Writes that make room, such as deletions, need to leave only half of it.
pub(crate) const MIN_LOG_ROOM_BYTES: u64 = 512 << 10;
/// Divisor of an embedded store's file size that gives the disk space to keep free for its WAL: 512 KiB plus
/// `file_size / divisor`, up to 16 MiB.
pub(crate) const LOG_ROOM_DIVISOR: u64 = 32;
/// Maximum free space that an embedded store leaves on the disk for its log: four of the largest batches.
pub(crate) const MAX_LOG_ROOM_BYTES: u64 = 16 << 20;
/// After a vacuum, an embedded store keeps a log segment of its own size divided by this, and prepares a
/// second one. If the disk then fills up, deletions need that room.
pub(crate) const VACUUMED_LOG_DIVISOR: u64 = 32;
/// The least size of that segment, unless the deletion of each key needs less: room for the largest batch.
pub(crate) const VACUUMED_LOG_BYTES: u64 = (4 << 20) + (64 << 10);
/// Upper bound of the log bytes that a deletion takes besides its key.
pub(crate) const DELETION_LOG_BYTES: u64 = 32;
/// Divisor of `LOG_LEAST_SEGMENT_BYTES` that gives the size of a loan (512 KiB): the disk space
/// that a node's log hands to its store at a time when the disk is full. The store leaves that much
/// free when it grows for puts, so puts cannot use a loan.
pub(crate) const LOG_LOAN_DIVISOR: u64 = 16;
/// A node rejects deletions once its log can make no more than this many loans of disk space to the
/// store. The last loans are for the writes in flight, and for a compaction.
pub(crate) const LOG_LAST_LOANS: u64 = 2;
/// Maximum number of pages kept free in the store's file, so that a batch that is already logged can still be
/// applied when the disk fills up: 16 MiB.
pub(crate) const RESERVED_BATCH_PAGES: u64 = pages_for(16 << 20);
/// Minimum free disk space for overwriting a file on a copy-on-write file system, which may need new
/// space for that.
pub(crate) const OVERWRITE_ROOM_BYTES: u64 = 32 << 20;
/// Bytes of disk space that must stay free when a file grows on a copy-on-write file system. Overwrites need
/// new space there, and must remain possible so that a full store can delete entries and shrink.
pub(crate) const GROWTH_ROOM_BYTES: u64 = 2 * OVERWRITE_ROOM_BYTES;
/// Minimum free disk space for garbage collection and erasure on a copy-on-write file system. They stop
/// early enough to leave room for deletions.
pub(crate) const REWRITE_ROOM_BYTES: u64 = OVERWRITE_ROOM_BYTES.midpoint(GROWTH_ROOM_BYTES);
/// Bytes that a probe for a disk quota asks for. Half of that still covers each threshold for a tight disk.
pub(crate) const PROBE_BYTES: u64 = 2 * LOG_TIGHT_DISK_BYTES;
/// The same without a working fallocate. The probe then writes, so it covers only the room for the log.
pub(crate) const WRITTEN_PROBE_BYTES: u64 = MAX_LOG_ROOM_BYTES;
/// The resolution of a probe on a nearly full disk: half of the least room for the log.
pub(crate) const PROBE_STEP_BYTES: u64 = MIN_LOG_ROOM_BYTES / 2;
/// A probe may miss this fraction of the free space. Each refusal costs btrfs a transaction commit.
pub(crate) const PROBE_PRECISION_DIVISOR: u64 = 8;
/// The result of a probe holds for as long as writes at this rate need to use up its space, and at
/// least for a second.
pub(crate) const PROBE_BYTES_PER_SECOND: u64 = 64 << 20;

// ---- Loads and backups of embedded stores ----

/// Bytes of keys and values at which a bulk load or a backup commits its current write batch.
pub(crate) const LOAD_BATCH_BYTES: usize = 4 << 20;
/// The bytes of entries between two checkpoints of a bulk load or a backup. This bounds the memory
/// for changed pages.
pub(crate) const LOAD_CHECKPOINT_BYTES: usize = 64 << 20;

// ---- Compression (`papers/engine.md`) ----

/// Minimum length of a value that is compressed, alone or as a delta. A shorter value saves too few
/// bytes to justify the CPU time.
pub(crate) const MIN_DELTA_BYTES: usize = 256;

/// Minimum length of a value that is compressed alone with zstd, except in a `Kv`. A shorter one gets
/// LZ4, which is several times as fast, and saves nearly as much of it.
pub(crate) const MIN_ZSTD_BYTES: usize = 4 << 10;

/// Maximum length of a value that is stored as a delta, and of a base. It is above etcd's limit for a request.
pub(crate) const MAX_BASE_BYTES: usize = 2 << 20;

/// A value is compressed alone if its delta is longer than this percentage of the value, plus
/// [`DELTA_SLACK_BYTES`]. A lower percentage makes more bases, which cost time and cache. A higher
/// one makes each later version longer.
pub(crate) const DELTA_PERCENT: usize = 10;

/// The same percentage for an update in a `Kv`. It keeps no history, so a longer delta is stored only once.
pub(crate) const SOLE_DELTA_PERCENT: usize = 30;

/// Further bytes that a delta may have, because a short value compresses badly alone.
pub(crate) const DELTA_SLACK_BYTES: usize = 192;

/// Minimum length of a value that its proposer compresses with zstd, if it has no short delta. A
/// busy member would store a shorter one plain, which is faster than any decoding of a frame.
pub(crate) const MIN_PROPOSED_FRAME_BYTES: usize = 16 << 10;

/// Compression counts as failed unless it shrinks its input to this percentage or less. A smaller
/// saving is not worth the time.
pub(crate) const MAX_COMPRESSED_PERCENT: usize = 67;

/// Maximum memory for decoded delta bases in each store.
pub(crate) const BASE_CACHE_BYTES: usize = 32 << 20;

/// Maximum memory for the delta bases that a scrub or a check decodes for itself.
pub(crate) const SCRUB_BASE_CACHE_BYTES: usize = 4 << 20;

/// Decoded delta bases take at most the memory of the machine or container divided by this.
pub(crate) const BASE_CACHE_MEMORY_DIVISOR: u64 = 16;

/// The level of zstd for values and snapshots. It is the fastest one with
/// entropy coding.
pub(crate) const ZSTD_LEVEL: i32 = 1;

/// After each run of this many failed attempts at compression, one more input is skipped between two attempts.
pub(crate) const COMPRESSION_FAILURES_PER_SKIP: u32 = 8;

/// Maximum number of inputs that are skipped between two attempts at compression.
pub(crate) const MAX_COMPRESSION_SKIPS: u32 = 127;

/// Minimum total bytes of delta bases for an automatic sweep of unused bases, unless the disk is
/// full.
pub(crate) const MIN_SWEEP_BYTES: u64 = 256 << 10;

/// A sweep of unused delta bases reads all values, so it starts automatically only if it could free
/// at least `store size / divisor` bytes.
pub(crate) const SWEEP_STORE_DIVISOR: u64 = 32;

/// If a busy store's delta bases do not grow, it sweeps the unused ones once the bytes of dropped
/// values reach this multiple of the store's size. Dropped bytes count before compression, so that
/// is about one sweep for each rewrite of the store.
pub(crate) const SWEEP_TURNOVERS: u64 = 8;

/// An idle store sweeps its unused delta bases once the bytes of dropped values reach the size of
/// the bases divided by this.
pub(crate) const IDLE_SWEEP_DIVISOR: u64 = 8;

/// Maximum number of recent puts that enlarge one step of a sweep of unused delta bases. The step
/// reads two more entries for each put, and the next batch waits for the step.
pub(crate) const MAX_SWEEP_STEP_PUTS: usize = 8192;

/// Values or bases that a step of a sweep of unused delta bases reads, besides two for each put
/// since the step before.
pub(crate) const SWEEP_STEP_ENTRIES: usize = 512;

/// A sweep that encodes a value again counts one more entry for each this many bytes.
pub(crate) const SWEEP_ENTRY_BYTES: usize = 1024;

/// Maximum number of sweeps in one vacuum. On a nearly full disk, each frees the room for the next.
pub(crate) const MAX_ERASING_SWEEPS: u32 = 32;

/// The free space that a sweep leaves for clients' writes when it encodes a value again.
pub(crate) const SWEEP_SPARE_BYTES: usize = 256 << 10;

// ---- Values in leaves ----

/// Maximum combined bytes of key and value for which `Placement::Near` keeps the value in its leaf.
/// Larger entries are stored as by a normal put.
pub(crate) const MAX_NEAR_BYTES: usize = 512;

// ---- Ranges at an old revision ----

/// The bytes of values that a scan reads in the time of one lookup of a key that is in the CPU's cache.
pub(crate) const LOOKUP_COST_BYTES: usize = 512;
/// Bytes of newer values that a range at an old revision may read in vain, before it looks up only the values
/// that it needs.
pub(crate) const MAX_WASTED_SCAN_BYTES: usize = 16 << 10;

// ---- Large deletions ----

/// Idle time after which the hashes and sizes precomputed for an expected large range deletion are discarded,
/// counted from the last precomputation step.
pub(crate) const SURVEY_TIMEOUT: Duration = Duration::from_secs(60);

// ---- The time of revisions ----

/// Maximum tolerated clock skew between two leaders. A greater step back means that one clock is wrong.
pub(crate) const CLOCK_SKEW_SECONDS: i64 = 2;
/// Maximum seconds for which new revisions get no timestamp after the leader's clock has jumped back. After
/// that, the clock is trusted again.
pub(crate) const CLOCK_TRUST_SECONDS: i64 = 600;

// ---- The log of slow requests ----

/// Minimum duration of a step of background work to be reported as a possible cause of a slow request.
pub(crate) const MIN_NOTED_ACTIVITY: Duration = Duration::from_millis(5);

// ---- The scrub ----

/// Approximate bytes that the scrub reads between two pauses. Steps get larger once a pass has read more than
/// the store's estimated size, so that it ends even under constant writes.
pub(crate) const SCRUB_STEP_BYTES: u64 = scaled(256 << 10, 32 << 10);
/// Minimum time between two steps of the scrub. It leaves the disk to others even if a scrub pass
/// is late.
pub(crate) const SCRUB_MIN_STEP_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum delay between opening the store and starting the background checksum scrub. The delay leaves the
/// disk to the other reads of a starting node.
pub(crate) const SCRUB_START_DELAY: Duration = Duration::from_secs(60);
/// Ratio of the scrub interval to the scrub's delay at startup: one minute of delay per day of interval.
/// `SCRUB_START_DELAY` caps the result.
pub(crate) const SCRUB_START_DIVISOR: u32 = 24 * 60;
/// The fraction of the scrub interval within which one pass is paced to finish. The remaining time is slack
/// in case the store grows meanwhile.
pub(crate) const SCRUB_PASS_SHARE: f64 = 0.8;

// ---- Traces ----

/// Resolution of the timestamps in a trace. A replay cannot sleep more exactly.
pub(crate) const TRACE_TIME_STEP: Duration = Duration::from_micros(100);
/// Bytes that a trace's buffer has beyond the trace's size limit, so that the last recorded engine call fits
/// without a reallocation. It exceeds the size of any recorded call.
pub(crate) const TRACE_SLACK_BYTES: usize = 1 << 20;

const _: () = {
    assert!(LOG_LONG_GROUP_BYTES < LOG_ZEROING_STEP_BYTES);
    assert!(GC_MIN_STEP_BYTES <= GC_MAX_STEP_BYTES);
    assert!(MIN_GROWTH_PAGES <= MAX_GROWTH_PAGES);
    assert!(TRUNCATION_MIN_STEP_BYTES <= TRUNCATION_MAX_STEP_BYTES);
    assert!(MIN_LOG_ROOM_BYTES <= MAX_LOG_ROOM_BYTES);
    assert!(LOAD_BATCH_BYTES <= LOAD_CHECKPOINT_BYTES);
    // The free pages that a vacuum leaves must be too few to trigger the next vacuum.
    assert!(VACUUM_SLACK_PAGES < VACUUM_MIN_SPARE_PAGES);
    // During a shutdown, a checkpoint must reach its next write-back step before the timeout
    // expires.
    assert!(WRITE_BACK_LONGEST_PAUSE.as_millis() < CLOSING_CHECKPOINT_TIMEOUT.as_millis());
    // A file that has stopped growing can still be overwritten.
    assert!(OVERWRITE_ROOM_BYTES < GROWTH_ROOM_BYTES);
};
