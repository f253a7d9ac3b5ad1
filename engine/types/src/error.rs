//! The errors of the API, with etcd's texts and gRPC codes.

macro_rules! api_errors {
    ($($name:ident = $number:literal, $grpc:literal, $text:literal;)+) => {
        /// An error of the API. The texts are those of etcd's
        /// `api/v3rpc/rpctypes/error.go`, so scripts that search for them keep working.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
        #[non_exhaustive]
        #[repr(u16)]
        pub enum ApiError {
            $(#[doc = $text] #[error($text)] $name = $number,)+
        }

        impl ApiError {
            /// All errors, by number.
            pub const ALL: &'static [Self] = &[$(Self::$name),+];

            /// Returns the gRPC status code that etcd answers with.
            pub fn grpc_code(self) -> u8 {
                match self { $(Self::$name => $grpc,)+ }
            }

            /// Returns the error with this number.
            pub fn from_number(number: u16) -> Option<Self> {
                match number { $($number => Some(Self::$name),)+ _ => None }
            }
        }
    };
}

impl ApiError {
    /// Returns the error's number in the binary protocol. Numbers are never reused.
    pub fn number(self) -> u16 {
        self as u16
    }

    /// Returns whether a request failed because of the client's identity, or because the client
    /// gave none.
    pub fn is_about_user(self) -> bool {
        matches!(
            self,
            Self::PermissionDenied
                | Self::UserNameEmpty
                | Self::InvalidAuthToken
                | Self::AuthRevisionOld
                | Self::AuthFailed
        )
    }
}

api_errors! {
    KeyNotProvided = 1, 3, "etcdserver: key is not provided";
    KeyNotFound = 2, 3, "etcdserver: key not found";
    ValueProvided = 3, 3, "etcdserver: value is provided";
    LeaseProvided = 4, 3, "etcdserver: lease is provided";
    TooManyOps = 5, 3, "etcdserver: too many operations in txn request";
    DuplicateKey = 6, 3, "etcdserver: duplicate key given in txn request";
    InvalidSortOption = 7, 3, "etcdserver: invalid sort option";
    MemberBadUrls = 8, 3, "etcdserver: given member URLs are invalid";
    RequestTooLarge = 9, 3, "etcdserver: request is too large";
    Compacted = 10, 11, "etcdserver: mvcc: required revision has been compacted";
    FutureRevision = 11, 11, "etcdserver: mvcc: required revision is a future revision";
    LeaseTtlTooLarge = 12, 11, "etcdserver: too large lease TTL";
    NoSpace = 13, 8, "etcdserver: mvcc: database space exceeded";
    TooManyRequests = 14, 8, "etcdserver: too many requests";
    LeaseNotFound = 15, 5, "etcdserver: requested lease not found";
    MemberNotFound = 16, 5, "etcdserver: member not found";
    LeaseExists = 17, 9, "etcdserver: lease already exists";
    MemberExists = 18, 9, "etcdserver: member ID already exist";
    PeerUrlExists = 19, 9, "etcdserver: Peer URLs already exists";
    NotEnoughStarted = 20, 9, "etcdserver: re-configuration failed due to not enough started members";
    MemberNotLearner = 21, 9, "etcdserver: can only promote a learner member";
    LearnerNotReady = 22, 9, "etcdserver: can only promote a learner member which is in sync with leader";
    TooManyLearners = 23, 9, "etcdserver: too many learner members in cluster";
    ClusterIdMismatch = 24, 9, "etcdserver: cluster ID mismatch";
    NotLeader = 25, 9, "etcdserver: not leader";
    NotCapable = 26, 9, "etcdserver: not capable";
    NotSupportedForLearner = 27, 9, "etcdserver: rpc not supported for learner";
    BadLeaderTransferee = 28, 9, "etcdserver: bad leader transferee";
    NoLeader = 29, 14, "etcdserver: no leader";
    LeaderChanged = 30, 14, "etcdserver: leader changed";
    Stopped = 31, 14, "etcdserver: server stopped";
    Timeout = 32, 14, "etcdserver: request timed out";
    TimeoutLeaderFailure = 33, 14, "etcdserver: request timed out, possibly due to previous leader failure";
    TimeoutConnectionLost = 34, 14, "etcdserver: request timed out, possibly due to connection lost";
    TimeoutWaitAppliedIndex = 35, 14, "etcdserver: request timed out, waiting for the applied index took too long";
    Unhealthy = 36, 14, "etcdserver: unhealthy cluster";
    Corrupt = 37, 15, "etcdserver: corrupt cluster";
    WatchCanceled = 38, 1, "etcdserver: watch canceled";
    RequestCanceled = 39, 1, "etcdserver: request canceled";
    TimeoutLeaderTransfer = 40, 14, "etcdserver: request timed out, leader transfer took too long";
    PreviousValuesTooLarge = 41, 3, "etcdserver: request is too large: the previous values it asks for are over 64 MiB; nothing was changed, write fewer keys at a time or leave prev_kv out";
    TxnReadsTooMuch = 42, 3, "etcdserver: request is too large: its compares or its ranges read over 1,000,000 keys or 256 MiB of values, or its reply takes over 64 MiB; nothing was changed, name smaller ranges or fewer of them in one transaction";
    TooManyFiles = 43, 8, "etcdserver: too many open files for the next log segment; nothing was changed, raise the node's limit of open files";
    ReplyDropped = 44, 13, "etcdserver: the request took effect, but its reply was too large and was dropped";
    ReplyDamaged = 45, 15, "etcdserver: the request took effect, but its reply needs a value that is damaged on this member";
    StoreDamaged = 46, 15, "etcdserver: the request needs data that is damaged on the only member; nothing was changed, stop the member and rescue the readable keys with `varve export`";
    SessionExpired = 50, 2, "mutex: session is expired";
    ElectionNotLeader = 51, 2, "election: not leader";
    ElectionNoLeader = 52, 2, "election: no leader";
    LeaderKeyMissing = 53, 2, "\"leader\" field must be provided";
    RootUserMissing = 54, 9, "etcdserver: root user does not exist";
    RootRoleMissing = 55, 9, "etcdserver: root user does not have root role";
    UserExists = 56, 9, "etcdserver: user name already exists";
    UserNameEmpty = 57, 3, "etcdserver: user name is empty";
    UserNotFound = 58, 9, "etcdserver: user name not found";
    RoleExists = 59, 9, "etcdserver: role name already exists";
    RoleNotFound = 60, 9, "etcdserver: role name not found";
    RoleNameEmpty = 61, 3, "etcdserver: role name is empty";
    AuthFailed = 62, 3, "etcdserver: authentication failed, invalid user ID or password";
    PermissionNotGiven = 63, 3, "etcdserver: permission not given";
    PermissionDenied = 64, 7, "etcdserver: permission denied";
    RoleNotGranted = 65, 9, "etcdserver: role is not granted to the user";
    PermissionNotGranted = 66, 9, "etcdserver: permission is not granted to the role";
    AuthNotEnabled = 67, 9, "etcdserver: authentication is not enabled";
    InvalidAuthToken = 68, 16, "etcdserver: invalid auth token";
    InvalidAuthManagement = 69, 3, "etcdserver: invalid auth management";
    InOrderKey = 70, 3, "etcdserver: an in-order key must end with 20 zeros for its revision, and must not exist";
    AuthRevisionOld = 71, 3, "etcdserver: revision of auth store is old";
}
