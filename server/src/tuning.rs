//! The node's timeouts, intervals and backoffs.
//!
//! Flags set some more, see [`Config`](crate::config::Config). Limits of sizes stay with their code.

use std::time::Duration;

// The life cycle of the process.

/// Timeout for locking the data directory, which a process that is still stopping may hold.
pub(crate) const DATA_DIR_LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node that takes over from etcd waits for etcd's ports to be free.
pub(crate) const ETCD_PORTS_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between attempts to lock the data directory while another process holds it.
pub(crate) const DATA_DIR_LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Interval between attempts to open a data directory on a full disk.
pub(crate) const FULL_DISK_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between attempts to publish this member's name and URLs.
pub(crate) const PUBLISH_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Interval at which a member with corrupt data checks whether the others have a quorum without it, so that
/// it can go offline for repair.
pub(crate) const LEAVE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Interval between checks whether a node with `--force-new-cluster` has become the only member.
pub(crate) const FORCED_MEMBER_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long the other members get to answer before `--force-new-cluster` removes them. They may
/// have been started at the same time.
pub(crate) const FORCE_NEW_CLUSTER_PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval between probes of the other members before `--force-new-cluster` removes them.
pub(crate) const FORCE_NEW_CLUSTER_PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Time after which a node that is not ready tells systemd that it has started anyway. The boot of a machine
/// waits for its units, and must end even if the other members are down.
pub(crate) const SYSTEMD_READY_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between the attempts of a starting member to reach a leader.
pub(crate) const READY_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How long a request waits for a newly started member to catch up with a leader. It is below the usual
/// client timeout of 5 s, so that clients receive an error with the reason.
pub(crate) const FIRST_LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a stopping member waits for its clients to leave after it has told them to use other members.
pub(crate) const SEND_AWAY_TIMEOUT: Duration = Duration::from_secs(1);

/// Grace period in which a stopping member keeps reading requests, so that those already in transit get an
/// explicit refusal.
pub(crate) const STOP_REFUSAL_PERIOD: Duration = Duration::from_millis(50);

/// Time that a stopping node waits so that finished replies can be sent to their clients.
pub(crate) const STOP_FLUSH_PERIOD: Duration = Duration::from_millis(100);

/// How long a failed node may take to stop. One of its threads may hang.
pub(crate) const FAILED_STOP_TIMEOUT: Duration = Duration::from_secs(10);

// Forming and joining a cluster, and healing.

/// Initial backoff after a temporary failure of discovery.
pub(crate) const DISCOVERY_BACKOFF_MIN: Duration = Duration::from_secs(1);
pub(crate) const DISCOVERY_BACKOFF_MAX: Duration = Duration::from_secs(16);

/// Maximum interval between two reads of the discovery registry while a node waits for the others.
pub(crate) const DISCOVERY_POLL_INTERVAL: Duration = Duration::from_secs(30);

/// How long a peer's host name may fail to resolve, as in etcd. The name of a new container can appear late.
pub(crate) const PEER_DNS_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between DNS lookups of a peer's host name that does not resolve yet.
pub(crate) const PEER_DNS_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long a joining node retries while the member lists of its peers contradict its flags. A peer may not
/// have applied the latest membership change yet.
pub(crate) const JOIN_MISMATCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval at which a new member polls the other members.
pub(crate) const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a member with `--initial-cluster-state existing` waits for the first answer from another one. All
/// members may start at once.
pub(crate) const JOIN_FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval between log lines that explain why a new member has not joined its cluster yet.
pub(crate) const JOIN_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Increment of the linear backoff with which a new node polls its `--join` addresses to form or join a
/// cluster.
pub(crate) const FORMATION_BACKOFF_STEP: Duration = Duration::from_millis(50);
pub(crate) const FORMATION_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Time after which a new node behind NAT assumes that it cannot reach its own URL.
pub(crate) const OUTER_URL_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout of the DNS lookups that validate a node's request to join the cluster. No other node can join
/// through this member meanwhile.
pub(crate) const JOIN_DNS_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum interval at which the leader looks for members that DNS no longer lists.
pub(crate) const SCALE_DOWN_POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Maximum interval at which the leader looks for members that DNS no longer lists.
pub(crate) const SCALE_DOWN_POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// Minimum interval between log lines about failures to find the members that DNS no longer lists.
pub(crate) const SCALE_DOWN_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Interval at which a member without a leader asks the others whether it was removed.
pub(crate) const REMOVAL_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum age of a new data directory whose writes may be discarded automatically. It applies when a node
/// lost its data, bootstrapped a new cluster, and then finds its former cluster.
pub(crate) const YOUNG_DATA_DIR_AGE: Duration = Duration::from_secs(60);

/// How long a node that is about to rejoin its former cluster waits for that cluster to elect a leader.
pub(crate) const FORMER_CLUSTER_LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for this node to apply its Raft log, before it decides whether a connecting member is from the
/// cluster that it belonged to before losing its data.
pub(crate) const FORMER_CLUSTER_APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between checks whether this node has applied its Raft log. Only then can it tell whether a
/// connecting peer is from a cluster that it belonged to before losing its data.
pub(crate) const FORMER_CLUSTER_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Interval at which a member with corrupt data retries its request to rejoin the cluster under a new id.
pub(crate) const HEAL_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Interval at which a node checks that its log and its store still have their names. Each write
/// checks only the store and the newest segment.
pub(crate) const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Delay before a member with corrupt data tries to leave the cluster to be rebuilt. Random jitter of up to
/// the same length is added.
pub(crate) const LEAVE_DELAY: Duration = Duration::from_millis(500);

/// How long a voter is bound by its promise to stay online, which preserves the quorum while a member with
/// corrupt data leaves for repair. By then that member has stopped or given up.
pub(crate) const STAY_PROMISE_TTL: Duration = Duration::from_secs(20);

/// Timeout for a member with corrupt data to get a quorum of voters to promise to stay online during its
/// repair. It is shorter than such a promise lasts.
pub(crate) const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for fetching the member list from another member.
pub(crate) const MEMBER_LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout of the request with which a starting node checks that it is reachable at its registered
/// peer URL, if its flags advertise the same URL. It is short because the node contacts no other
/// member meanwhile.
pub(crate) const OWN_URL_TIMEOUT: Duration = Duration::from_millis(300);

/// Interval at which a node calls its own peer URL again, until it reaches itself there.
pub(crate) const OWN_URL_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a login waits for the first leader of an imported cluster to replace the token signing
/// key.
pub(crate) const TOKEN_KEY_TIMEOUT: Duration = Duration::from_secs(4);

/// Time for which a member stays *retired* after `varvectl member keep` has left it off the list of
/// members to keep. A member that stops within this time removes itself from the cluster.
pub(crate) const RETIREMENT_PERIOD: Duration = Duration::from_secs(600);

/// How long a retired member tries to leave its cluster at shutdown. It fits into the termination
/// grace period of the Helm chart's pods.
pub(crate) const RETIREMENT_TIMEOUT: Duration = Duration::from_secs(45);

/// Backoff of a retired member after the cluster has refused its removal.
pub(crate) const RETIREMENT_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout of the linearizable read that confirms the list of members.
pub(crate) const MEMBER_LIST_CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for a request to another member to change the membership. It exceeds that member's own request
/// timeout only if the election timeout is under 5 s.
pub(crate) const MEMBER_CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeout for small HTTP queries to another member, such as for its load statistics, features or recently
/// used auth tokens. A late answer is useless.
pub(crate) const MEMBER_LOAD_TIMEOUT: Duration = Duration::from_secs(1);

// Background maintenance.

/// Initial backoff between attempts to negotiate the cluster version and cluster-wide settings. The backoff
/// is reset when the leader, the membership or the operator's cap on the cluster version changes.
pub(crate) const AGREEMENT_BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Maximum backoff between the rounds in which the members agree on the cluster's version and settings.
pub(crate) const AGREEMENT_BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Minimum interval between warnings from each of these background tasks: quota monitoring, automatic
/// compaction, and negotiation of cluster-wide settings.
pub(crate) const MAINTENANCE_WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// Maximum interval between two automatic compactions.
pub(crate) const AUTO_COMPACTION_INTERVAL_MAX: Duration = Duration::from_secs(300);

/// The room on a member's disk below which history without a retention is compacted, even without writes.
pub(crate) const DISK_ROOM_LEAST_BYTES: u64 = 64 << 20;

/// The room on a member's disk from which no history is compacted, at any rate of writes. It holds a few
/// log segments, and the pages of a checkpoint.
pub(crate) const DISK_ROOM_MOST_BYTES: u64 = 256 << 20;

/// Interval at which a member with much history measures the room on its disk.
pub(crate) const DISK_ROOM_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The number of polls for which the room on a disk must last at the current rate of writes.
pub(crate) const DISK_ROOM_POLLS_AHEAD: u64 = 10;

/// The number of polls after which space that another program has taken counts as lost.
pub(crate) const DISK_ROOM_POLLS_REMEMBERED: usize = 30;

/// The bytes of history up to which none is compacted for room on a disk. Something else has filled it then.
pub(crate) const HISTORY_KEPT_ON_TIGHT_DISK_BYTES: u64 = 64 << 20;

/// Interval at which an idle wait of `/v2` checks that the cluster still has the same key prefix.
pub(crate) const V2_PREFIX_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Interval at which automatic compaction compares the number of revisions with its limit.
pub(crate) const REVISION_COUNT_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Safety margin added to the retention period when automatic compaction looks up a revision by timestamp.
/// Revisions replayed after a restart have no timestamp, so they can seem too old by a little over one
/// checkpoint interval.
pub(crate) const REVISION_TIME_TOLERANCE: Duration = Duration::from_secs(60);

/// Interval between checks how much of the quota is used.
pub(crate) const QUOTA_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum time since the previous quota-triggered compaction for a new one to be logged. A series of them is
/// thus logged only once.
pub(crate) const EARLY_COMPACTION_QUIET_PERIOD: Duration = Duration::from_secs(24 * 3600);

/// Time over which the growth of the used quota is measured.
pub(crate) const QUOTA_GROWTH_WINDOW: Duration = Duration::from_secs(300);

/// Interval between two samples of the used quota.
pub(crate) const QUOTA_SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// How long a stalled watch or range read can delay the removal of the compacted revisions that it needs.
pub(crate) const HISTORY_READER_TIMEOUT: Duration = Duration::from_secs(120);

/// The same for a range read while a defragmentation waits to erase them. Most clients never ask for the rest
/// of a list with a limit. A watch gets no shorter time, because socket buffers hide its progress.
pub(crate) const DEFRAG_PAGING_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum interval between two scans of all watches and paged reads for the oldest revision in use.
pub(crate) const HISTORY_READER_POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// Interval between checks whether a snapshot that a client reads too slowly must be aborted.
pub(crate) const SLOW_SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Grace period after its regular interval before monitoring reports an automatic compaction as overdue.
pub(crate) const AUTO_COMPACTION_DELAY: Duration = Duration::from_secs(30 * 60);

/// Delay from startup to the first automatic compaction, unless its interval is shorter. Usually there is a
/// leader by then.
pub(crate) const AUTO_COMPACTION_START_DELAY: Duration = Duration::from_secs(10);

// Connections of clients.

/// Interval between accepts that fail, for example because file descriptors have run out.
pub(crate) const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Interval between two polls of a socket for the rest of the HTTP/2 preface.
pub(crate) const PREFACE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a client may take for the handshake of TLS.
pub(crate) const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a socket is drained before it is closed, so that the client can read why it was refused. It
/// applies after a failed TLS handshake, and on a node that does not serve clients yet.
pub(crate) const TLS_LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long input is discarded after an error, so that the client can read the error before the
/// connection is reset.
pub(crate) const CONNECTION_LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// Time slice after which a connection of the binary protocol yields its thread. It is checked only between
/// operations, so it can be exceeded.
pub(crate) const POLL_TIME_SLICE: Duration = Duration::from_millis(1);

/// How long a client may take to send the head of its request, and each further part of the body. While
/// memory is scarce, it must send the whole body in that time. An idle connection is closed after the same
/// time.
pub(crate) const HTTP_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Idle timeout of an HTTP connection on the client port, which also limits the wait for request headers. It
/// avoids 10, 30 and 60 seconds, the intervals at which many programs reuse a connection.
pub(crate) const HTTP_CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(75);

/// Cap on a request's `Grpc-Timeout`, so that adding it to the clock cannot overflow.
pub(crate) const MAX_HTTP_DEADLINE: Duration = Duration::from_hours(100 * 365 * 24);

/// How long a client gets to read the end of a WebSocket and to close the connection.
pub(crate) const WEBSOCKET_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a stopping member keeps its client streams open, so that in-flight replies can be delivered.
pub(crate) const STREAM_DRAIN_PERIOD: Duration = Duration::from_millis(200);

/// Time after a request within which an EOF from the client counts as a TCP half-close, so that the reply is
/// still sent. A later EOF counts as a disconnect.
pub(crate) const HALF_CLOSE_WINDOW: Duration = Duration::from_millis(100);

/// How long an HTTP request keeps running if the client half-closed its connection right after sending it.
pub(crate) const HTTP_HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the gateway may take to connect to one endpoint.
pub(crate) const GATEWAY_DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between TCP keepalive probes on the gateway's connections to clients and members.
pub(crate) const GATEWAY_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

// Client memory and admission control.

/// How long a request may wait for reply memory or for a permit to run an expensive read. It matches the
/// usual client timeout.
pub(crate) const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for reserving memory for the next chunk of a streamed reply. The reply fails when it expires.
pub(crate) const REPLY_MEMORY_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between attempts to reserve memory from the exhausted client memory budget. It keeps thousands of
/// waiting watches from retrying at every small release.
pub(crate) const MEMORY_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// How long an HTTP or gRPC client may leave its replies unread while memory is scarce, before it is
/// disconnected.
pub(crate) const OUTPUT_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Period over which the progress of a client of the binary protocol is measured. While memory is scarce, a
/// client that stalls a request or reply for this long is disconnected.
pub(crate) const CONNECTION_STALL_PERIOD: Duration = Duration::from_secs(10);

// Requests.

/// Timeout of the store read that a health check performs.
pub(crate) const HEALTH_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a status request waits for a newly started member to catch up with the leader, before it is
/// answered anyway.
pub(crate) const STATUS_CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the load statistics fetched from other members are cached.
pub(crate) const LOAD_CACHE_TTL: Duration = Duration::from_millis(500);

/// Interval between checks whether the cluster version has risen.
pub(crate) const CLUSTER_VERSION_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Interval between two checks whether the keys of a revoked lease are gone.
pub(crate) const REVOCATION_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Timeout of a lease revocation that makes no progress in deleting its keys.
pub(crate) const REVOCATION_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Backoff before a read, write or watch for a client's lock or election is retried after a temporary
/// failure.
pub(crate) const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Interval at which a wait for a lock or an election checks for a Raft leader. The wait ends when the member
/// has none at two checks.
pub(crate) const LOCK_LEADER_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Interval at which a stalled member cancels all its watches, so that their clients move to another member.
pub(crate) const DISMISSAL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a stalled or isolated member keeps the watches whose clients may not resume them. With the
/// 1.5 s that it needs to notice an isolation, this stays below the 5 s for which the other members keep
/// compacted history.
pub(crate) const SHORT_OUTAGE: Duration = Duration::from_secs(3);

/// Interval at which a member that cannot serve, and is holding back its error reply to an HTTP
/// request, checks whether it has recovered or other members can serve.
pub(crate) const ABSENCE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Shortest interval between two progress notifications of a watch, as in etcd.
pub(crate) const WATCH_PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Minimum interval at which an active connection refreshes the last-use time of its auth token, so that the
/// token is still valid at a reconnect.
pub(crate) const TOKEN_USE_INTERVAL: Duration = Duration::from_millis(250);

/// Minimum interval between two polls of the other members for recently used auth tokens. It limits the
/// traffic that clients can cause by presenting expired tokens.
pub(crate) const TOKEN_QUERY_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// Minimum interval between the periodic polls of the other members for recently used auth tokens.
pub(crate) const TOKEN_SHARE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Bounds for the number of threads that stand in for network threads during a scan, and do short
/// blocking work. While all of them wait for the disk, a further scan stalls its network thread.
pub(crate) const MIN_BLOCKING_THREADS: usize = 12;
pub(crate) const MAX_BLOCKING_THREADS: usize = 64;

/// Memory of the machine or container for each such thread, which can keep about 2 MiB of heap.
pub(crate) const BLOCKING_THREAD_MEMORY_BYTES: usize = 32 << 20;

/// Maximum number of threads that fetch values from the disk or transfer snapshots.
pub(crate) const MAX_WAITING_THREADS: usize = 64;

/// Maximum number of times that a connection is polled in a row because it has woken itself.
pub(crate) const MAX_POLLS_IN_A_ROW: usize = 4;

/// Maximum number of keys in a range scan that runs inline on a network thread, without first
/// moving that thread's other tasks to another thread. The keys must be in memory.
pub(crate) const SHORT_SCAN_KEYS: usize = 256;

/// Maximum number of keys in the ranges of a transaction that runs inline on a network thread. With 256, a
/// connection with 200 such transactions in flight made the writes of others ten times slower.
pub(crate) const SHORT_TXN_KEYS: usize = 32;

/// Maximum bytes of keys and values in a range scan that runs inline on a network thread, without
/// first moving that thread's other tasks to another thread.
pub(crate) const SHORT_SCAN_BYTES: usize = 256 << 10;

// Connections between members.

/// Timeout for connecting to another member, for the handshake with it, for writing a short frame to it,
/// or for any answer after a ping. etcd keeps a silent connection, and the writes in it, just as long.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// Initial backoff between two attempts to connect to another member.
pub(crate) const RECONNECT_BACKOFF_MIN: Duration = Duration::from_millis(20);
pub(crate) const RECONNECT_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Maximum reconnect backoff while a member's host refuses connections because its process is down. It is
/// short because a member that restarts without its data may learn of its cluster only from an incoming
/// connection.
pub(crate) const PROCESS_DOWN_BACKOFF_MAX: Duration = Duration::from_millis(100);

/// Time after losing a peer connection during which each refused reconnect tells Raft that the peer is down.
/// The report is repeated because a late message from the peer could cancel it. The period is
/// limited because the refusals may come from a firewall.
pub(crate) const PROCESS_DOWN_NEWS_PERIOD: Duration = Duration::from_millis(500);

/// Interval between liveness pings on a connection that carries Raft messages to another member.
pub(crate) const PEER_PING_INTERVAL: Duration = Duration::from_secs(1);

/// Lower bound of the timeout for a ping to another member, as a multiple of the Raft election timeout.
pub(crate) const PEER_ANSWER_ELECTION_TIMEOUTS: u32 = 3;

/// Interval at which a member sends unsolicited ping replies while it receives data from a peer. They keep
/// the peer from timing out when its ping is queued behind a large message.
pub(crate) const PEER_RECEIPT_INTERVAL: Duration = Duration::from_millis(1500);

/// Minimum interval at which the local Raft replica is told that a peer is alive, while a large frame from
/// that peer is still arriving.
pub(crate) const PEER_ARRIVAL_INTERVAL: Duration = Duration::from_millis(20);

/// Raft messages of this many bytes are written by the task of their connection, so that their sender does
/// not spend that time.
pub(crate) const LINK_LONG_FRAME_BYTES: usize = 16 << 10;

/// Timeout for TCP acknowledgements of sent bytes, after which a peer's host counts as dead.
pub(crate) const PEER_ACK_TIMEOUT: Duration = Duration::from_secs(5);

/// Idle time of a peer connection before the kernel sends the first TCP keepalive probe.
pub(crate) const PEER_KEEPALIVE_IDLE: Duration = Duration::from_secs(5);

/// Interval between TCP keepalive probes on a peer connection.
pub(crate) const PEER_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// How long an unused reverse connection stays open before it is replaced. A node opens one to each member,
/// in case that member cannot connect to it.
pub(crate) const OFFER_LIFETIME: Duration = Duration::from_secs(20);

/// Backoff after a failure to open a reverse connection, which a member uses if it cannot connect to this
/// node. The regular connection to that member logs the reason.
pub(crate) const OFFER_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Burst allowance of the snapshot rate limiter, as a duration: an idle sender saves up at most this much
/// time's worth of bytes.
pub(crate) const SNAPSHOT_BURST_PERIOD: Duration = Duration::from_millis(100);

/// How long the sender of a snapshot may be silent.
pub(crate) const SNAPSHOT_SENDER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long an incoming snapshot waits while another one is being loaded. The other one's connection may have
/// broken unnoticed.
pub(crate) const SNAPSHOT_BUSY_TIMEOUT: Duration = Duration::from_secs(15);

/// Interval between checks whether another snapshot is still being loaded.
pub(crate) const SNAPSHOT_BUSY_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Minimum delay before a failed snapshot transfer is reported to Raft, which then retries it.
pub(crate) const SNAPSHOT_FAILURE_DELAY: Duration = Duration::from_millis(500);

/// Backoff after a member refuses a snapshot, as a multiple of the transfer's duration. A retry resends the
/// whole snapshot, and may fill the receiver's disk again.
pub(crate) const SNAPSHOT_REFUSAL_BACKOFF: u32 = 10;

/// Maximum backoff before a snapshot is sent again to a member that refused it. It is capped because the
/// sender pins a read view of its store while it waits.
pub(crate) const SNAPSHOT_REFUSAL_DELAY_MAX: Duration = Duration::from_secs(120);

/// Timeout for sending one snapshot chunk to a member, and for its acknowledgement that a chunk is loaded.
pub(crate) const SNAPSHOT_PART_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the receiver may take to install the snapshot.
pub(crate) const SNAPSHOT_INSTALL_TIMEOUT: Duration = Duration::from_secs(300);

// The diagnostic log and the audit log.

/// Minimum interval between log lines of the same kind about refused or failed connections and requests,
/// failed health checks and dropped lines.
pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(5);

/// Minimum interval between log lines about expired tokens.
pub(crate) const ENDED_TOKEN_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Minimum interval between log lines about slow requests.
pub(crate) const SLOW_REQUEST_LOG_INTERVAL: Duration = Duration::from_millis(100);

/// Timeout for opening a diagnostic or audit log file at startup.
pub(crate) const LOG_OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for flushing the outputs of the diagnostic log when the process exits.
pub(crate) const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for flushing the audit log when the node stops.
pub(crate) const AUDIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Threshold below which a duration setting without a unit causes a warning. Such a number is read as
/// nanoseconds, but was probably meant as seconds.
pub(crate) const SHORTEST_MEANT_DURATION: Duration = Duration::from_millis(10);

// The trial node of a move.

/// Time for the requests of a trial node. Both of its starts fit into the time that a unit gets to answer.
pub(crate) const TRIAL_NODE_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of the value that a trial node stores. Long values take other paths to the disk and to a socket.
pub(crate) const TRIAL_VALUE_BYTES: usize = 256 << 10;

// Relations between the constants.

const fn is_shorter(one: Duration, other: Duration) -> bool {
    one.as_nanos() < other.as_nanos()
}

// A member confirms its member list before the requesting node times out.
const _: () = assert!(is_shorter(MEMBER_LIST_CONFIRM_TIMEOUT, MEMBER_LIST_TIMEOUT));
// A member stops relying on a promise to stay online before the promise expires.
const _: () = assert!(is_shorter(LEAVE_TIMEOUT, STAY_PROMISE_TTL));
// A member answers that DNS is slow before the joining node gives up.
const _: () = assert!(is_shorter(JOIN_DNS_TIMEOUT, MEMBER_CHANGE_TIMEOUT));
// A ping on a working connection is answered before the timeout, and an idle connection needs no
// unsolicited ping replies.
const _: () = assert!(is_shorter(PEER_PING_INTERVAL, PEER_RECEIPT_INTERVAL));
const _: () = assert!(is_shorter(PEER_RECEIPT_INTERVAL, PEER_TIMEOUT));
// A chunk of a reply gets more than one attempt to reserve memory.
const _: () = assert!(is_shorter(MEMORY_RETRY_INTERVAL, REPLY_MEMORY_TIMEOUT));
// Growth is measured over several samples.
const _: () = assert!(is_shorter(QUOTA_SAMPLE_INTERVAL, QUOTA_GROWTH_WINDOW));
// Each minimum is below its maximum. `Duration::clamp` panics otherwise.
const _: () = assert!(is_shorter(
    SCALE_DOWN_POLL_INTERVAL_MIN,
    SCALE_DOWN_POLL_INTERVAL_MAX
));
const _: () = assert!(is_shorter(DISCOVERY_BACKOFF_MIN, DISCOVERY_BACKOFF_MAX));
const _: () = assert!(is_shorter(AGREEMENT_BACKOFF_MIN, AGREEMENT_BACKOFF_MAX));
const _: () = assert!(is_shorter(RECONNECT_BACKOFF_MIN, PROCESS_DOWN_BACKOFF_MAX));
const _: () = assert!(is_shorter(PROCESS_DOWN_BACKOFF_MAX, RECONNECT_BACKOFF_MAX));

/// A thread notes the use of a token once in its time to live divided by this. So a token may expire
/// that much early.
pub(crate) const TOKEN_USE_DIVISOR: u32 = 1000;

/// The fewest socket threads by default. With one, each page fault would stall all connections.
pub(crate) const MIN_WORKERS: usize = 2;
/// Memory of the machine or container for each socket thread by default.
pub(crate) const WORKER_MEMORY_BYTES: usize = 64 << 20;
