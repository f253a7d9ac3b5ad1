//! The timeouts, intervals and backoffs of the commands.

use std::time::Duration;

// All commands.

/// Default timeout of a command, including retries (`--command-timeout`). A node with default settings gives
/// up after 7 s, and its error tells more than a timeout of the client.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(8);

/// Default timeout of a command (`--command-timeout`) when the program is invoked as `etcdctl` or
/// `etcdutl`. It equals etcdctl's, because existing health probes and retry loops depend on that
/// value.
pub(crate) const ETCDCTL_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout of each diagnostic request that checks for a lost quorum after a command has timed out. It allows
/// for the second that the queried node waits for its peers.
pub(crate) const QUORUM_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

// Continuous backups.

/// How long before each multiple of the backup interval a continuous backup polls for changes. File
/// names have timestamps in whole seconds, so a file then holds the state near the end of the
/// second in its name.
pub(crate) const BACKUP_ROUND_LEAD: Duration = Duration::from_millis(30);

/// Timeout after which the backup process switches from a silent member to another one.
pub(crate) const BACKUP_SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum interval between two checks for backup chains that are past their retention.
pub(crate) const BACKUP_CLEANUP_INTERVAL_MAX: Duration = Duration::from_mins(10);

/// Interval between two status reports of the backup process, while nothing else happens.
pub(crate) const BACKUP_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Interval between two writes of the backup process's Prometheus metrics file (`--metrics-file`).
pub(crate) const BACKUP_METRICS_INTERVAL: Duration = Duration::from_secs(5);

/// Seconds after which a backup chain gets a new file even without changes, as a heartbeat.
pub(crate) const BACKUP_QUIET_SECONDS: i64 = 60;

/// Gap in seconds between two answered polls of the backup above which it counts as a possible outage of the backup. A
/// restore to a time inside such a gap fails if a change in the gap has no reliable time.
pub(crate) const BACKUP_AWAY_SECONDS: i64 = 2;

/// Tolerated clock skew between the leader and the backup process, in seconds.
pub(crate) const BACKUP_CLOCK_SKEW_SECONDS: i64 = 10;

/// Divergence of the wall clock from the monotonic clock above which it counts as a clock jump.
pub(crate) const BACKUP_CLOCK_JUMP: Duration = Duration::from_secs(2);

/// How long a jump of the wall clock must last before the backup process accepts the new time.
pub(crate) const BACKUP_CLOCK_TRUST_TIME: Duration = Duration::from_secs(60);

// Other commands.

/// Time after which a backup that systemd has started exits, unless a member has answered.
pub(crate) const BACKUP_START_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval at which `bundle install` polls its node for readiness.
pub(crate) const BUNDLE_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Timeout after which `bundle install` counts a host as unresponsive. It allows for two lost
/// connection attempts.
pub(crate) const BUNDLE_REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Time that a unit gets to report the settings of its next start. It allows for a slow wrapper.
pub(crate) const INQUIRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Difference between the clocks of two hosts above which `bundle install` warns.
pub(crate) const BUNDLE_CLOCK_SKEW_SECONDS: i64 = 10;

/// Time by which new certificates are backdated, to tolerate clock skew.
pub(crate) const CERTIFICATE_CLOCK_SKEW: Duration = Duration::from_secs(60 * 60);

/// Timeout of each cleanup request after `varvectl check`: deleting its test keys, compacting and
/// defragmenting.
pub(crate) const CHECK_CLEANUP_TIMEOUT: Duration = Duration::from_secs(600);

/// How long `compaction --physical` waits without `--command-timeout`. Removing gigabytes takes minutes.
pub(crate) const PHYSICAL_COMPACTION_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Interval at which `defrag` polls the size of the store.
pub(crate) const DEFRAG_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long `defrag` waits for the store's sizes to change before it gives up, without `--command-timeout`.
pub(crate) const DEFRAG_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Time to live of the lease of `elect`: the leadership expires this long after the last
/// keep-alive.
pub(crate) const ELECTION_TTL: Duration = Duration::from_secs(60);

/// How long the child process of `varvectl lock` gets to exit after the lock is lost, before it is killed.
pub(crate) const LOST_LOCK_KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which `make-mirror` prints the number of mirrored changes, as in etcdctl.
pub(crate) const MIRROR_REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Initial backoff before `varvectl make-mirror` retries after a failure.
pub(crate) const MIRROR_BACKOFF_MIN: Duration = Duration::from_millis(250);
pub(crate) const MIRROR_BACKOFF_MAX: Duration = Duration::from_secs(15);

/// Minimum refresh interval of `top`, because load statistics are collected from the members at most every
/// half second.
pub(crate) const TOP_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Timeout of the watch with which `top` fetches the most recent key changes.
pub(crate) const TOP_CHANGES_TIMEOUT: Duration = Duration::from_millis(500);

/// Interval between two checks of `cluster-health --forever`.
pub(crate) const HEALTH_POLL_INTERVAL: Duration = Duration::from_secs(10);

// Compile-time checks of the relations between the constants above.

const fn is_shorter(one: Duration, other: Duration) -> bool {
    one.as_nanos() < other.as_nanos()
}

const _: () = assert!(is_shorter(MIRROR_BACKOFF_MIN, MIRROR_BACKOFF_MAX));
// The sizes are read several times before the command gives up.
const _: () = assert!(is_shorter(DEFRAG_POLL_INTERVAL, DEFRAG_STALL_TIMEOUT));
