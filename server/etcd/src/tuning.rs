//! The timeouts of the gRPC frontend, and of a move from etcd.

use std::time::Duration;

/// Timeout for the next bytes of a partly received gRPC message. It applies only while memory is scarce,
/// because a slow link may be busy with the client's other calls.
pub(crate) const MESSAGE_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Time without a byte of any of a connection's long writes in progress, after which they give up their turn.
/// A proxy may carry the calls of stalled clients and of others over one connection.
pub(crate) const UPLOAD_SILENCE: Duration = Duration::from_secs(2);

/// The shortest interval at which a paused write checks whether it has waited for too long.
pub(crate) const MIN_TURN_WAIT: Duration = Duration::from_millis(100);

/// How long a client gets to close the connection after the node has closed its side.
pub(crate) const CONNECTION_LINGER_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a stalled or isolated member delays the HTTP/2 handshake (`SETTINGS`) of a new connection, so
/// that the client prefers another member. It must fit into the 1 s timeout of a Kubernetes probe.
pub(crate) const SETTINGS_HOLD_PERIOD: Duration = Duration::from_millis(250);

/// Time allowed for a client's already queued gRPC calls to arrive at a stalled or isolated member. It
/// applies after a delayed HTTP/2 handshake, and before the client is redirected with GOAWAY.
pub(crate) const FIRST_CALLS_PERIOD: Duration = Duration::from_millis(50);

/// The share of its time that a read keeps for a retry at another member, if this one is out of service.
/// That is half a second of etcdctl's 5 s, and etcd's client retries after about 25 ms.
pub(crate) const READ_RETRY_DIVISOR: u32 = 10;

/// Time within which a client that was sent away with GOAWAY is expected to reconnect.
pub(crate) const RETURN_PERIOD: Duration = Duration::from_secs(1);

/// How long a client that seems to reach no other member is exempt from being redirected with GOAWAY. The
/// exemption ends because another member may become reachable.
pub(crate) const STAY_PERIOD: Duration = Duration::from_secs(5);

/// Timeout for connecting to etcd, for a call to etcd, and for a stream's next message when one is
/// expected.
pub(crate) const ETCD_CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeout for the next watch fragment of a large revision. etcd needs quadratic time to fill a
/// fragment with short events.
pub(crate) const FRAGMENT_TIMEOUT: Duration = Duration::from_secs(120);

/// Interval at which the commands of a move poll etcd for the next signal. The write pause of a
/// switch includes three such waits.
pub(crate) const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(40);

/// Time for which `move copy` collects watch events into one batch. It applies while the command
/// compares its keys with etcd's, or while etcd is fenced.
pub(crate) const HURRIED_BATCH_PERIOD: Duration = Duration::from_millis(5);

/// Interval at which `move copy` polls etcd for changes that cause no watch events, and renews the
/// lease that shows its readiness.
pub(crate) const COPY_SURVEY_INTERVAL: Duration = Duration::from_secs(1);

/// Time to live of the lease with which a copy shows that it is ready, in seconds.
pub(crate) const READY_LEASE_TTL: i64 = 5;

/// How long etcd keeps running after a switch is decided, so that its leader replicates the
/// decision to all members.
pub(crate) const DECISION_SPREAD_PERIOD: Duration = Duration::from_millis(100);

/// Time for which a move waits until Varve serves, in addition to the timeout of the switch.
pub(crate) const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which it asks meanwhile.
pub(crate) const SUCCESSOR_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a switch counts the client port of a member as hidden from its host.
pub(crate) const MEMBER_PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Time that a unit gets to report the settings of its next start. It allows for a slow wrapper.
pub(crate) const INQUIRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Backoff of a move after etcd has failed to answer.
pub(crate) const ETCD_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Interval at which `move copy` scans new entries of etcd's log. The remaining entries are scanned
/// during the write pause.
pub(crate) const LOG_REVIEW_INTERVAL: Duration = Duration::from_secs(10);

/// Base of the default timeout after which a switch is aborted and etcd accepts writes again. A
/// multiple of etcd's write latency is added.
pub(crate) const SWITCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Multiple of etcd's write latency that is added to the default timeout of a switch. A switch
/// needs about a quarter of that.
pub(crate) const SWITCH_TIMEOUT_WRITES: u32 = 50;

/// Base of the estimated write pause of a move: the pause if syncs took no time.
pub(crate) const PAUSE_BASE: Duration = Duration::from_millis(800);
/// Multiple of etcd's write latency that is added to the estimated write pause of a move.
/// `varve-bench move` measures the base and this factor.
pub(crate) const PAUSE_WRITES: u32 = 30;

/// Time for which the calls of a connection share one timer, before each sets its own for its deadline.
pub(crate) const SHARED_TIMER_PERIOD: Duration = Duration::from_millis(100);
