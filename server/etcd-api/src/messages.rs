//! The messages of the services. Those with the same fields and numbers are declared once: all
//! replies without content are an [`EmptyResponse`], for example.

use bytes::Bytes;
use varve_types::{Access, AlarmAction, CompareResult, SortOrder, SortTarget};

use crate::field::messages;
use crate::{AlarmType, CompareField, DowngradeAction, Enum, EventType, Filter};

messages! {
    /// A request without fields.
    EmptyRequest {}

    /// The header of each reply.
    ResponseHeader {
        1 cluster_id: u64,
        2 member_id: u64,
        3 revision: i64,
        4 raft_term: u64,
    }

    /// A reply with nothing but a header.
    EmptyResponse {
        1 header: Option<ResponseHeader>,
    }

    /// A key with its value.
    KeyValue {
        1 key: Bytes,
        2 create_revision: i64,
        3 mod_revision: i64,
        4 version: i64,
        5 value: Bytes,
        6 lease: i64,
    }

    /// A change of a key.
    Event {
        1 kind = "type": Enum<EventType>,
        2 kv: Option<KeyValue>,
        3 prev_kv: Option<KeyValue>,
    }
}

// The messages of the KV service.
messages! {
    /// Reads keys.
    RangeRequest {
        1 key: Bytes,
        2 range_end: Bytes,
        3 limit: i64,
        4 revision: i64,
        5 sort_order: Enum<SortOrder>,
        6 sort_target: Enum<SortTarget>,
        7 serializable: bool,
        8 keys_only: bool,
        9 count_only: bool,
        10 min_mod_revision: i64,
        11 max_mod_revision: i64,
        12 min_create_revision: i64,
        13 max_create_revision: i64,
    }

    /// Reply to [`RangeRequest`].
    RangeResponse {
        1 header: Option<ResponseHeader>,
        2 kvs: Vec<KeyValue>,
        3 more: bool,
        4 count: i64,
    }

    /// One chunk of a streamed range: an encoded [`RangeResponse`]. All chunks but the last have
    /// only key-value pairs, without the header, the count or `more`.
    RangeStreamResponse {
        1 range_response: Bytes,
    }

    /// Writes a key.
    PutRequest {
        1 key: Bytes,
        2 value: Bytes,
        3 lease: i64,
        4 prev_kv: bool,
        5 ignore_value: bool,
        6 ignore_lease: bool,
    }

    /// Reply to [`PutRequest`].
    PutResponse {
        1 header: Option<ResponseHeader>,
        2 prev_kv: Option<KeyValue>,
    }

    /// Deletes keys.
    DeleteRangeRequest {
        1 key: Bytes,
        2 range_end: Bytes,
        3 prev_kv: bool,
    }

    /// Reply to [`DeleteRangeRequest`].
    DeleteRangeResponse {
        1 header: Option<ResponseHeader>,
        2 deleted: i64,
        3 prev_kvs: Vec<KeyValue>,
    }

    /// An operation of a transaction. One field is set.
    RequestOp {
        1 request_range: Option<Box<RangeRequest>>,
        2 request_put: Option<Box<PutRequest>>,
        3 request_delete_range: Option<Box<DeleteRangeRequest>>,
        4 request_txn: Option<Box<TxnRequest>>,
    }

    /// Reply to a [`RequestOp`].
    ResponseOp in "Response" {
        1 response_range: Option<Box<RangeResponse>>,
        2 response_put: Option<Box<PutResponse>>,
        3 response_delete_range: Option<Box<DeleteRangeResponse>>,
        4 response_txn: Option<Box<TxnResponse>>,
    }

    /// A condition of a transaction. Only the value field that `target` names is compared.
    Compare {
        1 result: Enum<CompareResult>,
        2 target: Enum<CompareField>,
        3 key: Bytes,
        4 version: i64,
        5 create_revision: i64,
        6 mod_revision: i64,
        7 value: Bytes,
        8 lease: i64,
        64 range_end: Bytes,
    }

    /// A transaction.
    TxnRequest {
        1 compare: Vec<Compare>,
        2 success: Vec<RequestOp>,
        3 failure: Vec<RequestOp>,
    }

    /// Reply to [`TxnRequest`].
    TxnResponse {
        1 header: Option<ResponseHeader>,
        2 succeeded: bool,
        3 responses: Vec<ResponseOp>,
    }

    /// Removes old revisions.
    CompactionRequest {
        1 revision: i64,
        2 physical: bool,
    }
}

// The messages of the Watch service.
messages! {
    /// A request on a stream of watches. One field is set.
    WatchRequest {
        1 create_request: Option<Box<WatchCreateRequest>>,
        2 cancel_request: Option<Box<WatchCancelRequest>>,
        3 progress_request: Option<Box<EmptyRequest>>,
    }

    /// Starts a watch.
    WatchCreateRequest {
        1 key: Bytes,
        2 range_end: Bytes,
        3 start_revision: i64,
        4 progress_notify: bool,
        5 filters: Vec<Enum<Filter>>,
        6 prev_kv: bool,
        7 watch_id: i64,
        8 fragment: bool,
    }

    /// Cancels a watch.
    WatchCancelRequest {
        1 watch_id: i64,
    }

    /// A message to a client with watches.
    WatchResponse {
        1 header: Option<ResponseHeader>,
        2 watch_id: i64,
        3 created: bool,
        4 canceled: bool,
        5 compact_revision: i64,
        6 cancel_reason: String,
        7 fragment: bool,
        11 events: Vec<Event>,
    }
}

// The messages of the Lease service.
messages! {
    /// Creates a lease.
    LeaseGrantRequest {
        1 ttl = "TTL": i64,
        2 id = "ID": i64,
    }

    /// Reply to [`LeaseGrantRequest`].
    LeaseGrantResponse {
        1 header: Option<ResponseHeader>,
        2 id = "ID": i64,
        3 ttl = "TTL": i64,
        4 error: String,
    }

    /// Revokes a lease, or keeps it alive.
    LeaseIdRequest {
        1 id = "ID": i64,
    }

    /// Reply to a keep-alive. A `ttl` of 0 means that the lease does not exist.
    LeaseKeepAliveResponse {
        1 header: Option<ResponseHeader>,
        2 id = "ID": i64,
        3 ttl = "TTL": i64,
    }

    /// Asks how long a lease has left.
    LeaseTimeToLiveRequest {
        1 id = "ID": i64,
        2 keys: bool,
    }

    /// Reply to [`LeaseTimeToLiveRequest`].
    LeaseTimeToLiveResponse {
        1 header: Option<ResponseHeader>,
        2 id = "ID": i64,
        3 ttl = "TTL": i64,
        4 granted_ttl = "grantedTTL": i64,
        5 keys: Vec<Bytes>,
    }

    /// A lease in a list.
    LeaseStatus {
        1 id = "ID": i64,
    }

    /// All leases.
    LeaseLeasesResponse {
        1 header: Option<ResponseHeader>,
        2 leases: Vec<LeaseStatus>,
    }
}

// The messages of the Cluster service.
messages! {
    /// A member.
    Member {
        1 id = "ID": u64,
        2 name: String,
        3 peer_urls = "peerURLs": Vec<String>,
        4 client_urls = "clientURLs": Vec<String>,
        5 is_learner = "isLearner": bool,
    }

    /// Adds a member.
    MemberAddRequest {
        1 peer_urls = "peerURLs": Vec<String>,
        2 is_learner = "isLearner": bool,
    }

    /// Reply to [`MemberAddRequest`].
    MemberAddResponse {
        1 header: Option<ResponseHeader>,
        2 member: Option<Member>,
        3 members: Vec<Member>,
    }

    /// Removes or promotes a member.
    MemberIdRequest {
        1 id = "ID": u64,
    }

    /// Changes the peer URLs of a member.
    MemberUpdateRequest {
        1 id = "ID": u64,
        2 peer_urls = "peerURLs": Vec<String>,
    }

    /// Asks for the members.
    MemberListRequest {
        1 linearizable: bool,
    }

    /// The member list. Also the reply to a member's removal, update or promotion.
    MemberListResponse {
        1 header: Option<ResponseHeader>,
        2 members: Vec<Member>,
    }
}

// The messages of the Maintenance service.
messages! {
    /// Lists, raises or clears alarms.
    AlarmRequest {
        1 action: Enum<AlarmAction>,
        2 member_id = "memberID": u64,
        3 alarm: Enum<AlarmType>,
    }

    /// An alarm, with the member that raised it.
    AlarmMember {
        1 member_id = "memberID": u64,
        2 alarm: Enum<AlarmType>,
    }

    /// The alarms that a request has listed, raised or cleared.
    AlarmResponse {
        1 header: Option<ResponseHeader>,
        2 alarms: Vec<AlarmMember>,
    }

    /// The state of a member.
    StatusResponse {
        1 header: Option<ResponseHeader>,
        2 version: String,
        3 db_size = "dbSize": i64,
        4 leader: u64,
        5 raft_index = "raftIndex": u64,
        6 raft_term = "raftTerm": u64,
        7 raft_applied_index = "raftAppliedIndex": u64,
        8 errors: Vec<String>,
        9 db_size_in_use = "dbSizeInUse": i64,
        10 is_learner = "isLearner": bool,
        11 storage_version = "storageVersion": String,
        12 db_size_quota = "dbSizeQuota": i64,
        13 downgrade_info = "downgradeInfo": Option<DowngradeInfo>,
    }

    /// A downgrade in progress.
    DowngradeInfo {
        1 enabled: bool,
        2 target_version = "targetVersion": String,
    }

    /// Asks for the hash of all keys at a revision.
    HashKvRequest {
        1 revision: i64,
    }

    /// A hash of keys, or of the whole store.
    HashKvResponse {
        1 header: Option<ResponseHeader>,
        2 hash: u32,
        3 compact_revision: i64,
        4 hash_revision: i64,
    }

    /// A piece of a snapshot.
    SnapshotResponse {
        1 header: Option<ResponseHeader>,
        2 remaining_bytes: u64,
        3 blob: Bytes,
        4 version: String,
    }

    /// Makes another member the leader.
    MoveLeaderRequest {
        1 target_id = "targetID": u64,
    }

    /// Asks for a downgrade.
    DowngradeRequest {
        1 action: Enum<DowngradeAction>,
        2 version: String,
    }
}

// The messages of the Auth service.
messages! {
    /// Reports whether authentication is enabled.
    AuthStatusResponse {
        1 header: Option<ResponseHeader>,
        2 enabled: bool,
        3 auth_revision = "authRevision": u64,
    }

    /// A login.
    AuthenticateRequest {
        1 name: String,
        2 password: String,
    }

    /// Reply to [`AuthenticateRequest`].
    AuthenticateResponse {
        1 header: Option<ResponseHeader>,
        2 token: String,
    }

    /// Adds a user.
    UserAddRequest {
        1 name: String,
        2 password: String,
        3 options: Option<UserAddOptions>,
        4 hashed_password = "hashedPassword": String,
    }

    /// Options of a user.
    UserAddOptions {
        1 no_password: bool,
    }

    /// A request that carries only a name: that of an existing user, or of a role to add.
    NameRequest {
        1 name: String,
    }

    /// Changes a password.
    UserChangePasswordRequest {
        1 name: String,
        2 password: String,
        3 hashed_password = "hashedPassword": String,
    }

    /// Gives a role to a user.
    UserGrantRoleRequest {
        1 user: String,
        2 role: String,
    }

    /// Takes a role from a user.
    UserRevokeRoleRequest {
        1 name: String,
        2 role: String,
    }

    /// All users.
    UserListResponse {
        1 header: Option<ResponseHeader>,
        2 users: Vec<String>,
    }

    /// All roles, or those of a user.
    RoleListResponse {
        1 header: Option<ResponseHeader>,
        2 roles: Vec<String>,
    }

    /// Names a role.
    RoleRequest {
        1 role: String,
    }

    /// A range of keys that a role may use.
    Permission {
        1 access = "permType": Enum<Access>,
        2 key: Bytes,
        3 range_end: Bytes,
    }

    /// Adds a permission to a role.
    RoleGrantPermissionRequest {
        1 role = "name": String,
        2 permission = "perm": Option<Permission>,
    }

    /// Takes a permission from a role.
    RoleRevokePermissionRequest {
        1 role: String,
        2 key: Bytes,
        3 range_end: Bytes,
    }

    /// The permissions of a role.
    RoleGetResponse {
        1 header: Option<ResponseHeader>,
        2 permissions = "perm": Vec<Permission>,
    }
}

// Locks and elections.
messages! {
    /// Waits for a lock.
    LockRequest {
        1 name: Bytes,
        2 lease: i64,
    }

    /// Reply to [`LockRequest`]: the key that holds the lock.
    LockResponse {
        1 header: Option<ResponseHeader>,
        2 key: Bytes,
    }

    /// Releases a lock.
    UnlockRequest {
        1 key: Bytes,
    }

    /// Waits until the candidate leads.
    CampaignRequest {
        1 name: Bytes,
        2 lease: i64,
        3 value: Bytes,
    }

    /// The key with which a candidate leads.
    LeaderKey {
        1 name: Bytes,
        2 key: Bytes,
        3 revision = "rev": i64,
        4 lease: i64,
    }

    /// Reply to [`CampaignRequest`].
    CampaignResponse {
        1 header: Option<ResponseHeader>,
        2 leader: Option<LeaderKey>,
    }

    /// Changes the leader's value.
    ProclaimRequest {
        1 leader: Option<LeaderKey>,
        2 value: Bytes,
    }

    /// Gives up the leadership of an election.
    ResignRequest {
        1 leader: Option<LeaderKey>,
    }

    /// Asks for the leader of an election, once or as a stream of each new leader.
    LeaderRequest {
        1 name: Bytes,
    }

    /// The leader's key and value.
    LeaderResponse {
        1 header: Option<ResponseHeader>,
        2 kv: Option<KeyValue>,
    }
}

// `grpc.health.v1`.
messages! {
    /// Asks whether a service works. The empty name stands for the server.
    HealthRequest {
        1 service: String,
    }

    /// Reply to [`HealthRequest`]: 1 if the service works, 3 if it is unknown.
    HealthResponse {
        1 status: u32,
    }
}
