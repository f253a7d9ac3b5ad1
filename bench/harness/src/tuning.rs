//! The timeouts and intervals of the harness.

use std::time::Duration;

/// How long a node may take to answer `/health` or `/metrics`.
pub(crate) const HTTP_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a process is polled for its exit. This bounds the error of a measured shutdown.
pub(crate) const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// How long a process may take to exit after SIGKILL. It cannot exit during a sync.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a starting node is polled for its health.
pub(crate) const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long a proxy tries to reach its member. A member whose network interface is down neither
/// accepts nor refuses.
pub(crate) const PROXY_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The time between two attempts of a proxy to connect to its member while that member is unreachable.
pub(crate) const PROXY_RETRY_BACKOFF: Duration = Duration::from_millis(5);

const _: () = assert!(PROXY_RETRY_BACKOFF.as_nanos() < PROXY_CONNECT_TIMEOUT.as_nanos());

/// Maximum bytes that one connection sends over a throttled link before another connection may send. At 16
/// Mbit/s, they take 8 ms.
pub(crate) const NARROW_TURN_BYTES: usize = 16 << 10;

/// Minimum number of time slots per second on a throttled link. With longer slots, a very slow link
/// would look like a cut one.
pub(crate) const NARROW_TURNS_PER_SECOND: u64 = 20;

/// Burst allowance of a throttled link: after idling, it may send at once as many bytes as its rate
/// allows in this period. That keeps the rate accurate when threads wake up late.
pub(crate) const NARROW_BURST_PERIOD: Duration = Duration::from_millis(50);

/// Maximum simulated network round trip (`--rtt`) or disk sync time (`--sync-time`). No cluster elects a
/// leader with a longer one.
pub(crate) const MAX_DELAY: Duration = Duration::from_secs(10);

/// The backoff after an unmount that failed.
pub(crate) const UNMOUNT_BACKOFF: Duration = Duration::from_millis(100);
