//! The engine's intervals, timeouts and thresholds.
//!
//! They decide how fast a store is and how much space it takes, but never its content, so members
//! may differ in them. Constants of a format, and limits that decide a reply, stand with their code.
//! A `_PART` is a divisor: 8 means an eighth. `bench/TUTORIAL.md` shows how to measure a change.

use std::time::Duration;

// ---- The write-ahead log ----

/// Zeroes written ahead of the log at a time. A group may wait for them: 2 ms on a volume of 125 MB/s.
pub(crate) const LOG_ZEROING_STEP_BYTES: u64 = 256 << 10;
/// Groups of this mean size get no zeroes. For shorter ones, the file system's journal takes nearly as
/// many bytes as the zeroes, and more time.
pub(crate) const LOG_LONG_GROUP_BYTES: u64 = 32 << 10;
/// The newest group counts for this part of that mean.
pub(crate) const LOG_GROUP_MEAN_PART: u64 = 64;
/// The log keeps as many spares as it has needed segments in this time. That is more than the time between
/// two checkpoints, each of which releases several.
pub(crate) const LOG_BUSY_TIME: Duration = Duration::from_secs(40);
/// The time between two checks whether there are more.
pub(crate) const LOG_SPARE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// These are truncated by so much at a time. A disk that discards the blocks takes no writes meanwhile.
pub(crate) const LOG_REMOVAL_STEP_BYTES: u64 = 4 << 20;
/// The pause after such a step.
pub(crate) const LOG_REMOVAL_PAUSE: Duration = Duration::from_millis(50);
/// The bytes of the next log segment that an open searches for records, while the last has no seal.
pub(crate) const LOG_UNSEALED_SEARCH_BYTES: u64 = 1 << 20;
/// The most spares that closing the log removes, because each may take tens of milliseconds. The
/// next open finds the others.
pub(crate) const LOG_CLOSING_REMOVALS: usize = 4;
/// A growing log keeps no spares on a disk with less free space: the store may need it.
pub(crate) const LOG_TIGHT_DISK_BYTES: u64 = 256 << 20;
/// The most bytes of merged groups. A larger group is written alone.
pub(crate) const GROUP_COMMIT_BYTES: usize = 4 << 20;
/// The time without a batch after which an embedded store marks its log
/// ([`Wal::sync_mark`](crate::wal::Wal::sync_mark)).
pub(crate) const LOG_MARK_DELAY: Duration = Duration::from_millis(500);

// ---- The applier ----

/// Under load, one step of background maintenance follows at most this many batches.
pub(crate) const BATCHES_PER_MAINTENANCE_STEP: u32 = 8;
/// The time between two attempts on a full disk.
pub(crate) const FULL_DISK_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The time without a job after which the applier counts as idle. Also the time between two checks for
/// background maintenance.
pub(crate) const APPLIER_IDLE_TIME: Duration = Duration::from_secs(1);
/// How long an applier polls for a job that it expects. This covers a client's turn and a fast sync.
pub(crate) const APPLIER_POLLING_TIME: Duration = Duration::from_micros(400);

// ---- Checkpoints (`papers/value-log.md`) ----

/// The least time between two checkpoints that the storage engine asks for.
pub(crate) const ENGINE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// The least time between two checkpoints that are due to the number of entries.
pub(crate) const ENTRIES_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// The least time from a checkpoint to the next one that only frees pages.
pub(crate) const FREEING_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);
/// That time is also at least this many times the duration of the last checkpoint, so that such
/// checkpoints use at most a sixteenth of the disk's time.
pub(crate) const FREEING_CHECKPOINT_PART: u32 = 16;
/// Freed pages that may wait for a checkpoint in a store that is written to, in addition to twice the
/// pages in use: 64 MiB.
pub(crate) const MOST_WAITING_PAGES: u64 = 16_384;
/// New pages without a log entry that make a checkpoint due: 128 MiB. No log grows with them, so
/// gigabytes could pile up, and writes of the log would wait when the kernel flushes them.
pub(crate) const MOST_UNLOGGED_PAGES: u64 = 32_768;
/// A store that is not all in memory wants a checkpoint once new pages fill this part of the memory.
pub(crate) const DIRTY_MEMORY_PART: u64 = 20;
/// It wants none for fewer bytes of new pages.
pub(crate) const LEAST_DIRTY_BYTES: u64 = 32 << 20;
/// The most stretches of 1 MiB in a step of a checkpoint's write-back. The log's syncs wait for a step.
pub(crate) const WRITE_BACK_STEP_STRETCHES: u64 = 16;
/// The longest time between two such steps. A stop waits for its end.
pub(crate) const WRITE_BACK_LONGEST_PAUSE: Duration = Duration::from_millis(50);
/// The time that a store which is about to be closed still gives to checkpoints.
pub(crate) const CLOSING_CHECKPOINT_TIMEOUT: Duration = Duration::from_millis(200);
/// A checkpoint with no more stretches left is finished even after that time.
pub(crate) const CLOSING_CHECKPOINT_STRETCHES: usize = 32;

// ---- Garbage collection of the value log (`papers/value-log.md`) ----

/// Dead bytes that do not justify a garbage collection.
pub(crate) const GC_LEAST_DEAD_BYTES: u64 = 256 << 10;
/// A pass visits so many bytes of values for each byte that is appended. A higher pace keeps the file
/// smaller, and lets writes wait longer during a pass.
pub(crate) const GC_PACE: u64 = 12;
/// The least bytes that a step visits before a batch.
pub(crate) const GC_LEAST_STEP_BYTES: u64 = 256 << 10;
/// The most bytes that a step visits. The batch waits for it.
pub(crate) const GC_MOST_STEP_BYTES: u64 = 4 << 20;
/// Closing an embedded store makes a vacuum if dead values exceed the bytes in use by this much.
pub(crate) const CLOSING_DEAD_BYTES: u64 = 1 << 20;
/// With more expected writes for each value segment, reads verify whole segments instead of pages. A cloud
/// volume limits the number of reads, and hardly their size.
pub(crate) const DENSE_WRITES_PER_SEGMENT: u64 = 4;
/// After more full segments in a row without a trailer, whole segments are read ahead. An earlier release
/// has probably written the store.
pub(crate) const MOST_MISSING_TRAILERS: u32 = 4;

// ---- Growth, vacuum and truncation of the file (`papers/free-space.md`) ----

/// The file grows by this part of its size.
pub(crate) const GROWTH_PART: u64 = 64;
/// It grows by at least 1 MiB, or doubles if it is smaller.
pub(crate) const LEAST_GROWTH_PAGES: u64 = 256;
/// It grows by at most 64 MiB.
pub(crate) const MOST_GROWTH_PAGES: u64 = 16_384;
/// Spare pages that do not justify a vacuum: 4 MiB.
pub(crate) const VACUUM_LEAST_SPARE_PAGES: u64 = 1024;
/// Free pages that a vacuum leaves for the next batches.
pub(crate) const VACUUM_SLACK_PAGES: u64 = 256;
/// A vacuum ends after this many checkpoints. It makes a new pass after every second one.
/// Readers hold whatever it could not free by then.
pub(crate) const VACUUM_CHECKPOINTS: u32 = 8;
/// Pages that a vacuum moves before it waits for a checkpoint: 64 MiB. This keeps checkpoints
/// short, and a stop waits for them.
pub(crate) const VACUUM_MOST_MOVED_PAGES: u64 = 16_384;
/// Bytes of pages and values that a step of a vacuum visits. It moves a quarter of that at most.
pub(crate) const VACUUM_STEP_BYTES: u64 = 4 << 20;
/// The time between two questions to the engine whether a vacuum pays.
pub(crate) const VACUUM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two checks doubles after each vacuum that frees nothing, at most so many times.
pub(crate) const VACUUM_BACKOFF_DOUBLINGS: u32 = 6;
/// The time between two checks of the applier while a vacuum waits for the next checkpoint.
pub(crate) const VACUUM_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time between two turns of the task for checkpoints while a caller waits for a vacuum, which
/// needs many.
pub(crate) const AWAITED_VACUUM_INTERVAL: Duration = Duration::from_millis(50);
/// The time between two checks of a caller that waits for a vacuum.
pub(crate) const VACUUM_CALLER_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The bytes that a step of a truncation cuts after a write. The file system holds up syncs meanwhile.
pub(crate) const TRUNCATION_LEAST_STEP_BYTES: u64 = 1 << 20;
/// The bytes of a step while nothing is written. These steps have no pauses.
pub(crate) const TRUNCATION_MOST_STEP_BYTES: u64 = 16 << 20;
/// The pause after a smaller step, relative to its duration.
pub(crate) const TRUNCATION_PAUSE_PART: u32 = 2;

// ---- Full disks ----

/// The least room that an embedded store leaves on the disk for its log, which must still take a
/// deletion.
pub(crate) const LEAST_LOG_ROOM_BYTES: u64 = 512 << 10;
/// It also leaves this part of its own size.
pub(crate) const LOG_ROOM_PART: u64 = 32;
/// The most that it leaves: four of the largest batches.
pub(crate) const MOST_LOG_ROOM_BYTES: u64 = 16 << 20;
/// The most that stays free in the file for one more batch: 16 MiB.
pub(crate) const RESERVED_BATCH_PAGES: u64 = 4096;
/// If overwriting a file may need new space, it is overwritten only while this much is free.
pub(crate) const OVERWRITE_ROOM_BYTES: u64 = 32 << 20;
/// Such files grow only while this much stays free. So free pages in a file can still be used
/// after it has stopped growing, to delete entries and to truncate it.
pub(crate) const GROWTH_ROOM_BYTES: u64 = 2 * OVERWRITE_ROOM_BYTES;

// ---- Loads and backups of embedded stores ----

/// The most bytes of entries that are published together.
pub(crate) const LOAD_BATCH_BYTES: usize = 4 << 20;
/// The bytes of entries between two checkpoints. This bounds the memory for changed pages.
pub(crate) const LOAD_CHECKPOINT_BYTES: usize = 64 << 20;

// ---- Large deletions ----

/// The tallies of a survey are dropped this long after its last step, because the deletion has not
/// come.
pub(crate) const SURVEY_TIMEOUT: Duration = Duration::from_secs(60);

// ---- The time of revisions ----

/// The clocks of two leaders may differ by so much. A greater step back means that one is wrong.
pub(crate) const CLOCK_SKEW_SECONDS: i64 = 2;
/// A clock that has gone back is believed after this time at the latest.
pub(crate) const CLOCK_TRUST_SECONDS: i64 = 600;

// ---- The log of slow requests ----

/// A step of background work that is shorter explains no slow request.
pub(crate) const LEAST_NOTED_ACTIVITY: Duration = Duration::from_millis(5);

// ---- The scrub ----

/// The bytes that the scrub reads in one step, approximately.
pub(crate) const SCRUB_STEP_BYTES: u64 = 256 << 10;
/// The least time between two steps of the scrub. It leaves the disk to others even if a pass is late.
pub(crate) const SCRUB_LEAST_STEP_INTERVAL: Duration = Duration::from_millis(5);
/// Time from opening to the first step of the scrub. A starting node needs the disk for other reads.
pub(crate) const SCRUB_START_DELAY: Duration = Duration::from_secs(60);
/// The first step of the scrub waits at most for its interval divided by this: a minute of a day.
pub(crate) const SCRUB_START_DIVISOR: u32 = 24 * 60;
/// The share of its interval over which a pass of the scrub is spread. The rest is for a store that grows.
pub(crate) const SCRUB_PASS_SHARE: f64 = 0.8;

// ---- Traces ----

/// A trace notes the time again once so much has passed. A replay cannot sleep more exactly.
pub(crate) const TRACE_TIME_STEP: Duration = Duration::from_micros(100);
/// The memory of a trace beyond its limit. No call is as long.
pub(crate) const TRACE_SLACK_BYTES: usize = 1 << 20;

const _: () = {
    assert!(LOG_LONG_GROUP_BYTES < LOG_ZEROING_STEP_BYTES);
    assert!(GC_LEAST_STEP_BYTES <= GC_MOST_STEP_BYTES);
    assert!(LEAST_GROWTH_PAGES <= MOST_GROWTH_PAGES);
    assert!(TRUNCATION_LEAST_STEP_BYTES <= TRUNCATION_MOST_STEP_BYTES);
    assert!(LEAST_LOG_ROOM_BYTES <= MOST_LOG_ROOM_BYTES);
    assert!(LOAD_BATCH_BYTES <= LOAD_CHECKPOINT_BYTES);
    // Otherwise the pages that a vacuum leaves would justify the next one.
    assert!(VACUUM_SLACK_PAGES < VACUUM_LEAST_SPARE_PAGES);
    // A closing checkpoint must get to its next step before it gives up.
    assert!(WRITE_BACK_LONGEST_PAUSE.as_millis() < CLOSING_CHECKPOINT_TIMEOUT.as_millis());
    // A file that has stopped growing can still be overwritten.
    assert!(OVERWRITE_ROOM_BYTES < GROWTH_ROOM_BYTES);
};
