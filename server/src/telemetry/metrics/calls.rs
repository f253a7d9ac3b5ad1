//! Request counters for the `grpc_server_*` metrics, labelled with the method names of etcd's gRPC
//! API.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use varve_protocol::opcode;
use varve_types::{AuthChange, Reader};

use super::{ClientCounters, Histogram, Kind, Metrics, add};
use varve_engine::buckets::absorb;

/// The names of the gRPC status codes, indexed by code.
pub(crate) const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
const OK: u8 = 0;
const CANCELED: u8 = 1;
const DEADLINE_EXCEEDED: u8 = 4;
const UNAVAILABLE: u8 = 14;

macro_rules! declare {
    ($($service:literal { $($method:ident $kind:ident $path:literal $_f:ident [$($opcode:ident)*])+ })+; $($_own:tt)+) => {
        /// A method of etcd's API.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[allow(missing_docs)]
        #[repr(u8)]
        pub enum Method {
            $($($method,)+)+
            /// The streaming range. Only gRPC has it, so it is not in the table of methods.
            RangeStream,
        }

        impl Method {
            /// All methods, in the order of their numbers.
            pub const ALL: &[Self] = &[$($(Self::$method,)+)+ Self::RangeStream];

            /// Returns the labels `grpc_service`, `grpc_method` and `grpc_type`.
            pub fn labels(self) -> (&'static str, &'static str, &'static str) {
                match self {
                    $($(Self::$method => ($service, stringify!($method), declare!($kind)),)+)+
                    Self::RangeStream => ("etcdserverpb.KV", "RangeStream", declare!(stream)),
                }
            }

            /// Returns the method for a path of the gRPC API.
            pub fn of_grpc_path(path: &str) -> Option<Self> {
                match path {
                    $($(concat!("/", $service, "/", stringify!($method)) => Some(Self::$method),)+)+
                    _ => None,
                }
            }

            /// Returns the method for a path of the JSON API, without the version in front.
            pub fn of_path(path: &str) -> Option<Self> {
                let path = match path.strip_prefix("kv/") {
                    Some(rest) if rest.starts_with("lease/") => rest,
                    _ => path,
                };
                match path {
                    $($($path => Some(Self::$method),)+)+
                    _ => None,
                }
            }

            /// Returns the method for a request of the binary protocol, if etcd has one.
            pub fn of_request(opcode: u8, body: &[u8]) -> Option<Self> {
                match opcode {
                    $($($(opcode::$opcode => Some(Self::$method),)*)+)+
                    opcode::AUTH_CHANGE => {
                        Some(Self::of_change(&AuthChange::decode(&mut Reader::new(body)).ok()?))
                    }
                    _ => None,
                }
            }
        }
    };
    (both) => { "bidi_stream" };
    (stream) => { "server_stream" };
    (snapshot) => { "server_stream" };
    ($_unary:ident) => { "unary" };
}

crate::methods!(declare);

impl Method {
    fn of_change(change: &AuthChange) -> Self {
        match change {
            AuthChange::Enable { .. } => Self::AuthEnable,
            AuthChange::Disable => Self::AuthDisable,
            AuthChange::AddUser { .. } => Self::UserAdd,
            AuthChange::DeleteUser { .. } => Self::UserDelete,
            AuthChange::ChangePassword { .. } => Self::UserChangePassword,
            AuthChange::GrantRole { .. } => Self::UserGrantRole,
            AuthChange::RevokeRole { .. } => Self::UserRevokeRole,
            AuthChange::AddRole { .. } => Self::RoleAdd,
            AuthChange::DeleteRole { .. } => Self::RoleDelete,
            AuthChange::GrantPermission { .. } => Self::RoleGrantPermission,
            AuthChange::RevokePermission { .. } => Self::RoleRevokePermission,
        }
    }

    /// Returns whether this is a unary method of the `KV` service. [`Metrics::latency`] has the
    /// latencies of such methods.
    pub(crate) fn is_kv(self) -> bool {
        self as u8 <= Self::Compact as u8
    }

    /// Returns the request kinds under which a method of the `KV` service is counted.
    pub(crate) fn kinds(self) -> &'static [Kind] {
        match self {
            Self::Range => &[Kind::Range, Kind::SerializableRange],
            Self::Put => &[Kind::Put],
            Self::DeleteRange => &[Kind::DeleteRange],
            Self::Txn => &[Kind::Txn],
            Self::Compact => &[Kind::Compaction],
            _ => &[],
        }
    }

    /// Returns the label `type` of `etcd_server_request_duration_seconds` for a method outside the
    /// service `KV`, or `None` if etcd does not time it there.
    pub(super) fn request_type(self) -> Option<&'static str> {
        Some(match self {
            Self::LeaseGrant => "LeaseGrant",
            Self::LeaseRevoke => "LeaseRevoke",
            Self::Alarm => "Alarm",
            Self::Authenticate => "Authenticate",
            Self::AuthEnable => "AuthEnable",
            Self::AuthDisable => "AuthDisable",
            Self::AuthStatus => "AuthStatus",
            Self::UserAdd => "AuthUserAdd",
            Self::UserDelete => "AuthUserDelete",
            Self::UserChangePassword => "AuthUserChangePassword",
            Self::UserGrantRole => "AuthUserGrantRole",
            Self::UserRevokeRole => "AuthUserRevokeRole",
            Self::UserGet => "AuthUserGet",
            Self::UserList => "AuthUserList",
            Self::RoleAdd => "AuthRoleAdd",
            Self::RoleDelete => "AuthRoleDelete",
            Self::RoleGrantPermission => "AuthRoleGrantPermission",
            Self::RoleRevokePermission => "AuthRoleRevokePermission",
            Self::RoleGet => "AuthRoleGet",
            Self::RoleList => "AuthRoleList",
            _ => return None,
        })
    }

    /// Returns whether the method has one request and one reply.
    pub fn is_unary(self) -> bool {
        self.labels().2 == "unary"
    }

    /// Returns whether a call of this method may wait indefinitely by design: a lock, a campaign or
    /// a stream.
    pub fn waits(self) -> bool {
        matches!(self, Self::Lock | Self::Campaign) || !self.is_unary()
    }
}

/// The counters of a method.
#[derive(Debug, Default)]
pub struct MethodCounters {
    /// Requests that have begun.
    pub started: AtomicU64,
    /// Number of finished requests, indexed by gRPC status code.
    pub handled: [AtomicU64; CODES.len()],
    /// Number of stream messages received from clients (index 0) and sent to them (index 1).
    pub messages: [AtomicU64; 2],
    /// Latency histogram of this gRPC method's requests, except those that timed out, were canceled or found
    /// the cluster unavailable. Methods of the `KV` service are timed elsewhere.
    pub times: Histogram,
    /// Durations of the requests that timed out, were canceled, or found the cluster unavailable, except
    /// those of the service `KV`.
    pub(super) failed_times: Histogram,
}

impl MethodCounters {
    fn counters(&self) -> impl Iterator<Item = &AtomicU64> {
        [&self.started]
            .into_iter()
            .chain(&self.handled)
            .chain(&self.messages)
    }

    /// Returns the times of the successful or of the failed requests.
    pub(crate) fn times_of(&self, is_success: bool) -> &Histogram {
        if is_success {
            &self.times
        } else {
            &self.failed_times
        }
    }
}

/// The counters of all methods.
#[derive(Debug)]
pub struct Calls(Box<[MethodCounters]>);

impl Default for Calls {
    fn default() -> Self {
        Self(Method::ALL.iter().map(|_| Default::default()).collect())
    }
}

impl Calls {
    /// Adds the counts of `other`.
    pub(super) fn absorb(&self, other: &Self) {
        for (own, other) in self.0.iter().zip(&other.0) {
            for (own, other) in own.counters().zip(other.counters()) {
                absorb(own, other);
            }
            own.times.absorb(&other.times);
            own.failed_times.absorb(&other.failed_times);
        }
    }

    /// Returns the counters of a method.
    pub fn of(&self, method: Method) -> &MethodCounters {
        &self.0[method as usize]
    }

    /// Counts requests that have finished with a status code.
    pub(crate) fn handled(&self, method: Method, code: u8, count: u64) {
        if let Some(total) = self.of(method).handled.get(usize::from(code)) {
            total.fetch_add(count, Ordering::Relaxed);
        }
    }
}

impl ClientCounters {
    /// Counts a message from a client.
    pub fn count_received(&self, method: Option<Method>, bytes: usize) {
        add(&self.received_bytes, bytes as u64);
        if let Some(method) = method.filter(|method| !method.is_unary()) {
            add(&self.calls.of(method).messages[0], 1);
        }
    }
}

/// A request or stream in progress, which is counted again when it finishes. If it is dropped
/// before that, its client has disconnected.
#[derive(Debug)]
pub struct Call {
    /// The counters of the thread on which the call began.
    metrics: Arc<ClientCounters>,
    method: Method,
    started: Instant,
    code: u8,
}

impl Call {
    /// Counts the start of a request.
    pub fn begin(metrics: &Metrics, method: Method) -> Self {
        let metrics = metrics.own();
        add(&metrics.calls.of(method).started, 1);
        Self {
            metrics: Arc::clone(metrics),
            method,
            started: Instant::now(),
            code: CANCELED,
        }
    }

    /// Counts the start of a stream. A stream counts as successful even if its client disconnects.
    pub fn stream(metrics: &Metrics, method: Method) -> Self {
        let mut call = Self::begin(metrics, method);
        call.code = OK;
        call
    }

    /// Counts the start of a request over HTTP.
    pub(crate) fn over_http(metrics: &Metrics, path: &str) -> Option<Self> {
        let method = Method::of_path(path)?;
        if !method.is_unary() {
            add(&metrics.own().calls.of(method).messages[0], 1);
        }
        Some(Self::of_any_kind(metrics, method))
    }

    /// Counts the start of a request or a stream.
    pub(crate) fn of_any_kind(metrics: &Metrics, method: Method) -> Self {
        if method.is_unary() {
            return Self::begin(metrics, method);
        }
        Self::stream(metrics, method)
    }

    /// Counts a chunk of the reply that was sent.
    pub fn sent(&self, bytes: usize) {
        add(&self.metrics.sent_bytes, bytes as u64);
        if !self.method.is_unary() {
            add(&self.metrics.calls.of(self.method).messages[1], 1);
        }
    }

    /// Returns when the call began.
    pub fn started(&self) -> Instant {
        self.started
    }

    /// Returns the method.
    pub fn method(&self) -> Method {
        self.method
    }

    /// Returns how long the call has taken so far.
    pub(crate) fn took(&self) -> Duration {
        self.started.elapsed()
    }

    /// Sets the status code with which the call finishes.
    pub fn set_code(&mut self, code: u8) {
        self.code = code;
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let calls = &self.metrics.calls;
        calls.handled(self.method, self.code, 1);
        let is_success = !matches!(self.code, CANCELED | DEADLINE_EXCEEDED | UNAVAILABLE);
        let times = calls.of(self.method).times_of(is_success);
        times.observe(self.took(), 1);
    }
}

#[cfg(test)]
mod tests {
    use varve_types::{Access, Permission};

    use super::*;

    #[test]
    fn requests_are_labelled_with_etcds_method_names() {
        assert_eq!(
            Method::of_path("kv/lease/revoke"),
            Some(Method::LeaseRevoke)
        );
        assert_eq!(Method::of_path("kv/put"), Some(Method::Put));
        assert_eq!(Method::of_path("kv/nothing"), None);
        let labels = ("etcdserverpb.KV", "Put", "unary");
        assert_eq!(Method::of_request(opcode::PUT, b""), Some(Method::Put));
        assert_eq!(Method::Put.labels(), labels);
        let role = "r".to_owned();
        let permission = Permission {
            access: Access::Read,
            key: b"k".to_vec(),
            range_end: Vec::new(),
        };
        let mut body = Vec::new();
        AuthChange::GrantPermission { role, permission }.encode(&mut body);
        let method = Method::of_request(opcode::AUTH_CHANGE, &body);
        assert_eq!(method, Some(Method::RoleGrantPermission));
        assert_eq!(Method::of_request(opcode::AUTH_CHANGE, b""), None);
        assert_eq!(Method::of_request(opcode::PING, b""), None);
        let kv = Method::ALL.iter().filter(|method| method.is_kv());
        assert_eq!(kv.count(), 5);
        for (number, method) in Method::ALL.iter().enumerate() {
            assert_eq!(*method as usize, number);
        }
    }

    #[test]
    fn a_finished_request_is_counted_once_with_its_code() {
        let metrics = Arc::<Metrics>::default();
        let mut call = Call::begin(&metrics, Method::Status);
        call.set_code(14);
        drop(call);
        drop(Call::begin(&metrics, Method::Status));
        drop(Call::stream(&metrics, Method::Status));
        let counters = metrics.own().calls.of(Method::Status);
        let handled = |code: usize| counters.handled[code].load(Ordering::Relaxed);
        assert_eq!(counters.started.load(Ordering::Relaxed), 3);
        assert_eq!([0, 1, 14].map(handled), [1, 1, 1]);
        let timed = |is_success| counters.times_of(is_success).snapshot().counts;
        assert_eq!(
            [true, false].map(|it| timed(it).iter().sum::<u64>()),
            [1, 2]
        );
        let all = metrics.total().handling_times(Method::Status);
        assert_eq!(all.counts.iter().sum::<u64>(), 3);
    }
}
