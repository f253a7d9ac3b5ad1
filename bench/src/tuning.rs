//! The benchmarks' fixed timeouts and intervals, which no flag changes.
//!
//! A poll interval bounds the error of the time that its loop measures. Goals, and the numbers that
//! define a workload, are defined in the modules of their commands.

use std::time::Duration;

// Nodes and other processes

/// How long a cluster may take to elect a leader and serve.
pub(crate) const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);

/// How long crash recovery may take. The limit is generous, so that a slow recovery is measured
/// instead of failing the run.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);

/// The timeout of one readiness check of a third-party system under test, such as Redis or NATS.
pub(crate) const PEER_GREETING_TIMEOUT: Duration = Duration::from_secs(3);

const _: () = assert!(PEER_GREETING_TIMEOUT.as_nanos() < HEALTH_TIMEOUT.as_nanos());

/// How long a node may take to shut down before it is killed.
pub(crate) const NODE_STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a benchmark process that `report` started may take to stop its nodes after an interrupt.
pub(crate) const STEP_STOP_TIMEOUT: Duration = Duration::from_secs(30);

const _: () = assert!(NODE_STOP_TIMEOUT.as_nanos() < STEP_STOP_TIMEOUT.as_nanos());

/// How often a child process of the benchmark is polled for its exit.
pub(crate) const CHILD_POLL_INTERVAL: Duration = Duration::from_millis(20);

// The load generator

/// How long one attempt to connect to Varve may take.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a benchmark client keeps trying to connect to a server before the run fails.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a generator waits for the first line of another one.
pub(crate) const GENERATOR_GREETING_TIMEOUT: Duration = Duration::from_secs(30);

/// The backoff after a lost connection or a refused operation.
pub(crate) const RETRY_BACKOFF: Duration = Duration::from_millis(20);

const _: () = assert!(RETRY_BACKOFF.as_nanos() < CONNECT_TIMEOUT.as_nanos());

/// How long a load phase without a time limit, such as writing every key once, may get no answer before it
/// fails.
pub(crate) const FILL_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit of a load that ends after `operationcount` operations and has no `maxexecutiontime`.
pub(crate) const MAX_COUNTED_TIME: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// Initial length of the intervals in the time series of a load that ends after a number of operations.
pub(crate) const COUNTED_INTERVAL: Duration = Duration::from_millis(10);

/// How often each load generator thread publishes its operation counts and checks whether to stop.
pub(crate) const WORKER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long the load generator waits for outstanding answers after it was told to stop early.
pub(crate) const STOPPED_PHASE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a member may take for one answer while all keys are read back.
pub(crate) const VERIFY_PAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Minimum length of a phase that gets a progress bar. In a shorter one, it would only flicker.
pub(crate) const MIN_PROGRESS_BAR_TIME: Duration = Duration::from_secs(1);

/// The time between two updates of the progress bar.
pub(crate) const PROGRESS_BAR_INTERVAL: Duration = Duration::from_millis(200);

/// The time between two lines of progress, without a terminal.
pub(crate) const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Minimum length of a stall that is printed. Shorter ones happen on any busy machine.
pub(crate) const MIN_PRINTED_STALL: Duration = Duration::from_millis(500);

// The phases of a session

/// The length of each pause that lets a store settle between two load phases. It is longer than etcd's
/// commit interval of 100 ms.
pub(crate) const SETTLE_INTERVAL: Duration = Duration::from_millis(250);

/// How long a member may take to answer a status request. The timeout is needed because a member of
/// an externally started cluster may be down.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The effectively unlimited duration given to a load that runs until a concurrent job, such as a backup,
/// ends. It also caps the duration of the `outages` benchmark.
pub(crate) const MAX_JOB_TIME: Duration = Duration::from_secs(24 * 3600);

/// How long a fixed-rate load may take to clear the backlog that built up during a job such as a backup.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a benchmark checks whether the requests that queued up during a job, such as a backup, have been
/// answered.
pub(crate) const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);

// `compare-builds`, `growth`, `engines` and `big`

/// The time slice of `compare-builds`, after which the load changes from one build to the other.
pub(crate) const BUILD_SLICE: Duration = Duration::from_millis(250);

/// The time between two samples of the heap size.
pub(crate) const HEAP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum time for which the `growth` benchmark measures reads at each store size. It can be short, because
/// reads need not be averaged over several checkpoints.
pub(crate) const MAX_GET_TIME: Duration = Duration::from_secs(3);

/// How often an engine is asked whether its background maintenance has ended.
pub(crate) const ENGINE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The default duration for which the `engines` benchmark runs each mix of operations.
pub(crate) const MIX_TIME: Duration = Duration::from_secs(10);

/// Minimum time between two samples of an engine benchmark's time series. Each sample lists the store's
/// files.
pub(crate) const MIN_SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum time between two samples of an engine benchmark's time series.
pub(crate) const MAX_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// How often the replay of a recorded engine trace checks whether a checkpoint is due.
pub(crate) const REPLAY_CHECKPOINT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Duration of each measurement of the disk's raw random-read rate, without an engine.
pub(crate) const DISK_READ_TIME: Duration = Duration::from_secs(5);

// `interference` and `upkeep`

/// How long `interference` continues its load after a job such as a compaction returns, to cover the job's
/// background work.
pub(crate) const LOAD_AFTER_JOB: Duration = Duration::from_secs(2);

/// Minimum time window over which the `interference` benchmark takes client latency percentiles from the
/// start of a heavy operation, such as a compaction, so that a short one still has enough samples.
pub(crate) const MIN_JOB_SPAN: Duration = Duration::from_secs(1);

/// How long `interference` waits after a compaction for the store to start freeing disk space without a
/// defrag.
pub(crate) const SHRINK_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a store's size is read while waiting for it to shrink.
pub(crate) const SHRINK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The delay before a member is added. A cluster takes a new member only after the others have been
/// connected for five seconds.
pub(crate) const JOIN_DELAY: Duration = Duration::from_secs(6);

/// How often a new member is asked for its revision.
pub(crate) const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a vacuum may take to shrink the store's file.
pub(crate) const VACUUM_TIMEOUT: Duration = Duration::from_secs(60);

/// How often the length of the store's file is read during a vacuum.
pub(crate) const VACUUM_POLL_INTERVAL: Duration = Duration::from_millis(50);

// `failover`

/// The time between two puts of a client in the `failover` benchmark, even if earlier ones are unanswered.
pub(crate) const FAILOVER_PUT_INTERVAL: Duration = Duration::from_millis(10);

/// The timeout of each client request in the `failover` benchmark, and of the fixed-rate puts in `outages`.
pub(crate) const FAILOVER_CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Latency above which the `failover` benchmark counts a request or a watch event as disrupted by the fault.
pub(crate) const LATE_AFTER: Duration = Duration::from_secs(1);

const _: () = assert!(LATE_AFTER.as_nanos() < FAILOVER_CALL_TIMEOUT.as_nanos());

/// The backoff before a client reconnects after a connection that never became usable, or reopens a watch
/// that ended.
pub(crate) const RECONNECT_BACKOFF: Duration = Duration::from_millis(100);

/// How long `move` waits for one of its commands.
pub(crate) const MOVE_STEP_TIMEOUT: Duration = Duration::from_secs(3600);

/// How long `failover` runs its load before it injects a fault.
pub(crate) const LOAD_BEFORE_FAULT: Duration = Duration::from_millis(750);

/// Minimum time for which `failover` continues its load after it kills the leader, so that the plotted
/// curves of all stores are equally long.
pub(crate) const MIN_LOAD_AFTER_KILL: Duration = Duration::from_millis(1500);

/// How long `failover` continues its load after it has found a new leader.
pub(crate) const LOAD_AFTER_ELECTION: Duration = Duration::from_millis(500);

/// How long the other members may take to replace the leader after a fault.
pub(crate) const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(15);

/// How often the members are polled while waiting for a new leader.
pub(crate) const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The sync latency of the leader's disk in the slow-disk scenario of `failover`. It allows 20
/// syncs a second.
pub(crate) const SLOW_SYNC_TIME: Duration = Duration::from_millis(50);

/// Length of the time window, at the end of the slow-disk scenario of `failover`, over which put latency is
/// reported.
pub(crate) const SLOW_DISK_SPAN: Duration = Duration::from_secs(1);

/// How long the `failover` benchmark cuts the network link between the leader and one follower.
pub(crate) const CUT_TIME: Duration = Duration::from_secs(8);

/// How long to wait for outstanding watch events after a cut link is repaired, before they count as missed.
pub(crate) const MISSED_EVENT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long `failover` partitions one member from all others. Its clients reconnect several times
/// meanwhile.
pub(crate) const ISOLATION_TIME: Duration = Duration::from_secs(6);

/// The simulated round-trip time between members in the wide-area scenario of `failover`.
pub(crate) const DISTANT_RTT: Duration = Duration::from_millis(20);

/// The time between two gets of the fixed-rate load in the wide-area scenario of `failover`: 500 a second.
pub(crate) const DISTANT_GET_INTERVAL: Duration = Duration::from_millis(2);

/// Duration of the fixed-rate load of gets at each member in the wide-area scenario of `failover`.
pub(crate) const DISTANT_GET_TIME: Duration = Duration::from_secs(1);

// `outages`

/// The possible durations of a network fault in the `outages` benchmark. They are chosen to fall below and
/// above each default timeout of a member: 0.3 s, 1 to 1.4 s (election), 1.5 s (isolation), and 2, 3, 4, 5
/// and 7 s.
pub(crate) const FAULT_LENGTHS: [Duration; 10] = [
    Duration::from_millis(200),
    Duration::from_millis(600),
    Duration::from_millis(1200),
    Duration::from_millis(1450),
    Duration::from_millis(1800),
    Duration::from_millis(2500),
    Duration::from_millis(3500),
    Duration::from_millis(4500),
    Duration::from_millis(5500),
    Duration::from_millis(8000),
];

/// The possible times for which `outages` stalls a link between members before it resets the link's
/// connections. Both are too short for an election.
pub(crate) const RESET_HOLDS: [Duration; 2] = [Duration::from_millis(200), HOLD_BEFORE_RESTART];

/// How long the injected fault `reset-restart` stalls traffic between members before it resets their
/// connections. It is long enough for a put of each read-your-writes client to time out.
pub(crate) const HOLD_BEFORE_RESTART: Duration = Duration::from_millis(600);

/// The possible delays between the two steps of the injected fault `reset-restart`: resetting connections
/// between members, and stopping the leader. Both delays are shorter than a member's request timeout.
pub(crate) const RESTART_DELAYS: [Duration; 2] =
    [Duration::from_secs(2), Duration::from_millis(3500)];

/// Maximum time for which the `outages` benchmark throttles a lagging follower's network links. It is twice
/// the time needed to transfer the follower's backlog at that bandwidth.
pub(crate) const NARROW_CATCH_UP_LIMIT: Duration = Duration::from_secs(40);

/// How long the faults `crawl` and `full-disk` of `outages` last. This exceeds the timeout of every
/// client.
pub(crate) const DEGRADED_TIME: Duration = Duration::from_secs(20);

/// The time between two restarts of the fault `restarts`, once the members are healthy.
pub(crate) const ROLLING_RESTART_PAUSE: Duration = Duration::from_secs(2);

/// How long Patroni tries to renew its lock before it demotes its primary, with its defaults.
pub(crate) const PATRONI_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// The minimum time between the large puts with which the `outages` benchmark saturates a throttled network
/// link. At this rate, they slightly exceed the link's bandwidth.
pub(crate) const BALLAST_INTERVAL: Duration = Duration::from_millis(100);

/// The pace and the deadline of the patient clients of `outages`.
pub(crate) const PATIENT_CALL_INTERVAL: Duration = Duration::from_millis(100);
pub(crate) const PATIENT_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The bounds for the length of a fault of `outages --draw`, in tenths of a second.
pub(crate) const DRAWN_FAULT_TENTHS: [f64; 2] = [3.0, 100.0];
/// The time between two repeats of a fault.
pub(crate) const FAULT_REPEAT_PAUSE: Duration = Duration::from_millis(500);
/// How often a paused disk learns how long its next sync must take.
pub(crate) const DISK_PAUSE_STEP: Duration = Duration::from_millis(10);

/// How long `outages` waits before the next fault, once the cluster and its watches have recovered.
pub(crate) const CALM_TIME: Duration = Duration::from_secs(3);

/// How long a watch may take for a new event once all members are healthy. It covers the backoff with
/// which Go's client reconnects to a member that was down.
pub(crate) const WATCH_RECOVERY_TIMEOUT: Duration = Duration::from_secs(45);

/// The time between two puts of an otherwise idle key, which test whether its watches have recovered from a
/// fault.
pub(crate) const QUIET_PUT_INTERVAL: Duration = Duration::from_millis(300);

/// The polling and retry interval of `outages`, such as for the members' roles, for the end of a fault, and
/// for restarting an `etcdctl` that has exited.
pub(crate) const OUTAGE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The timeout of the unmeasured requests of the `outages` benchmark, such as setup writes and compactions.
pub(crate) const OUTAGE_CHORE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the `outages` benchmark compacts the store's history up to the newest revision.
pub(crate) const OUTAGE_COMPACTION_INTERVAL: Duration = Duration::from_secs(5);

/// The interval of the fixed-rate puts with which the `outages` benchmark detects write stalls, and so the
/// resolution of that measurement. A put does not wait for earlier answers.
pub(crate) const BUSY_PUT_INTERVAL: Duration = Duration::from_millis(50);

/// Threshold above which `outages` counts a gap between acknowledgements of its continuous puts as a write
/// stall.
pub(crate) const MIN_COUNTED_PAUSE: Duration = Duration::from_secs(1);

/// The timeout of each put and read by the read-your-writes clients of the `outages` benchmark.
pub(crate) const SHORT_DEADLINE: Duration = Duration::from_millis(400);

/// How long each read-your-writes client of `outages` sleeps before a put.
pub(crate) const SHORT_WRITER_REST: Duration = Duration::from_millis(100);

const _: () = assert!(
    SHORT_DEADLINE.as_nanos() + SHORT_WRITER_REST.as_nanos() < HOLD_BEFORE_RESTART.as_nanos()
);

/// The timeout of a health probe of a member, and the time between two probes. It is the kubelet's default
/// timeout.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The TTL of the leases that clients of the `outages` benchmark try to keep alive while faults are injected.
pub(crate) const SHORT_LEASE_TTL: Duration = Duration::from_secs(5);

/// The time between two keep-alives of a lease in `outages`. It is also the keep-alive's timeout for a
/// client that can fail over to another member.
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout of a lease keep-alive for a client that stays with one member. It outlasts each network
/// fault.
pub(crate) const BOUND_RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The TTL of the session of a lock, which is etcd's default for sessions. No fault lasts so long.
pub(crate) const LOCK_SESSION_TTL: Duration = Duration::from_secs(60);

/// How long the second contender for a lock or an election waits before it starts, so that the first
/// `etcdctl` client wins.
pub(crate) const HOLDER_HEAD_START: Duration = Duration::from_millis(500);

// `leases`

/// How long the `leases` benchmark waits for outstanding answers after a load, for a retried keep-alive to
/// succeed, or for an expired lease's delete event.
pub(crate) const LEASE_ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// The backoff after a keep-alive that failed during a change of leader.
pub(crate) const KEEP_ALIVE_BACKOFF: Duration = Duration::from_millis(10);

/// The time from the start of the put measurement to the expiry of the last-renewed lease, in the benchmark
/// that lets many leases expire together.
pub(crate) const PUTS_BEFORE_EXPIRY: Duration = Duration::from_millis(500);

/// Maximum duration of the measurement of puts while leases expire.
pub(crate) const MAX_PUTS_DURING_EXPIRY: Duration = Duration::from_secs(3);

/// How long the simulated Kubernetes nodes send heartbeats before each measurement begins.
pub(crate) const HEARTBEAT_WARMUP: Duration = Duration::from_secs(2);

/// The pause between creating the keys of new simulated Kubernetes nodes and starting their heartbeats.
pub(crate) const HEARTBEAT_SETTLE_TIME: Duration = Duration::from_secs(1);

/// Warm-up of the lock benchmark: the time until all clients are in the lock's queue.
pub(crate) const LOCK_QUEUE_WARMUP: Duration = Duration::from_secs(5);

// `watch` and `failover`

/// How often the watchers are checked for events that are still missing.
pub(crate) const MISSING_EVENTS_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long to wait for duplicate events after the last expected one.
pub(crate) const DUPLICATE_EVENTS_TIMEOUT: Duration = Duration::from_millis(200);

// `kubernetes --cluster-nodes`

/// The overall timeout of a gRPC call that is retried whenever its connection breaks.
pub(crate) const GRPC_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for the first response of a watch or a list. An overloaded store is slow to return a
/// page.
pub(crate) const CONTROL_PLANE_STREAM_TIMEOUT: Duration = Duration::from_secs(120);

/// The backoff before a call tries the next member.
pub(crate) const GRPC_RETRY_BACKOFF: Duration = Duration::from_millis(5);

/// Maximum time by which a write or its watch event may fall behind schedule in the simulated Kubernetes
/// load. Beyond it, the trial fails at once.
pub(crate) const MAX_CONTROL_PLANE_LAG: Duration = Duration::from_secs(5);

/// The pause between populating the store and starting the simulated Kubernetes load. It lets the watches
/// connect and the store finish its writes.
pub(crate) const CONTROL_PLANE_START_DELAY: Duration = Duration::from_secs(5);

/// How often the Kubernetes load checks, at its end, whether the watchers have received an event for every
/// write.
pub(crate) const LAST_EVENTS_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long the members may take to be healthy at the end of a run.
pub(crate) const FINAL_HEALTH_TIMEOUT: Duration = Duration::from_secs(10);

// `soak`

/// The time between two member restarts in a soak test, on the members' accelerated clock. With three
/// members, each restarts before its background scrub can finish a pass.
pub(crate) const SOAK_RESTART_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);

/// The deadline, on a soak test's sped-up clock, for the background scrub to complete a pass or find an
/// injected bit flip. It is long enough for a flip that only the next pass can find.
pub(crate) const SOAK_SCRUB_DEADLINE: Duration = Duration::from_secs(2 * 24 * 60 * 60);

/// Extra real time that a soak test adds to its deadlines for members. The test speeds up their clocks, but
/// not their disks or processors.
pub(crate) const SOAK_TRUE_SLACK: Duration = Duration::from_secs(10);

/// Maximum age of the backup at the end of a soak, in real time.
pub(crate) const SOAK_BACKUP_AGE_MAX: Duration = Duration::from_secs(30);

/// The real time between two counts of a member's threads, and between two polls of a starting member.
pub(crate) const SOAK_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The thread count of a member above which a soak test fails. The limit does not scale with the core
/// count, so a healthy member may exceed it on more than 16 cores.
pub(crate) const SOAK_THREADS_MAX: usize = 100;

/// `failover` reopens its n-th watch n times this long after the stream has broken.
pub(crate) const WATCH_REOPEN_STEP: Duration = Duration::from_micros(300);
