//! The kinds of frames.
//!
//! Numbers are never reused. A reply has the opcode of its request. Numbers from
//! `varve_types::opcode` are also used in the Raft log.

pub use varve_types::opcode::{
    ALARM, AUTH_CHANGE, COMPACTION, DELETE_RANGE, LEASE_GRANT, LEASE_REVOKE, PUT, RANGE, TXN,
};

/// Opcode of an error frame that concerns the whole connection. Never a request.
pub const CONNECTION: u8 = 0;
/// Opcode of the request in which client and node exchange their names and versions.
pub const HELLO: u8 = 16;
/// Opcode of the request that checks that the node answers.
pub const PING: u8 = 17;
/// Opcode of the request for the status of the node that answers.
pub const STATUS: u8 = 18;
/// Opcode of the request for the hash of the store at a revision.
pub const HASH_KV: u8 = 19;
/// Opcode of the request for the members of the cluster.
pub const MEMBER_LIST: u8 = 20;
/// Opcode of the request for key counts and sizes by path component, from the node that answers.
pub const SPACE: u8 = 21;
/// Opcode of the request for the versions of a key.
pub const HISTORY: u8 = 22;
/// Opcode of the request for the newest revision at a given time.
pub const REVISION_AT: u8 = 23;
/// Opcode of the request that opens a watch. Its events are replies to this request.
pub const WATCH: u8 = 32;
/// Opcode of the request that cancels a watch.
pub const WATCH_CANCEL: u8 = 33;
/// Opcode of the request for progress notifications on the connection's watches.
pub const WATCH_PROGRESS: u8 = 34;
/// Opcode of the request that grants a watch more flow-control credit.
pub const WATCH_CREDIT: u8 = 35;

/// Opcode of the request that renews a lease.
pub const LEASE_KEEP_ALIVE: u8 = 51;
/// Opcode of the request for a lease's remaining time to live.
pub const LEASE_TIME_TO_LIVE: u8 = 52;
/// Opcode of the request for the ids of all leases.
pub const LEASE_LIST: u8 = 53;

/// Opcode of the request that adds a member.
pub const MEMBER_ADD: u8 = 64;
/// Opcode of the request that removes a member.
pub const MEMBER_REMOVE: u8 = 65;
/// Opcode of the request that changes a member's peer URLs.
pub const MEMBER_UPDATE: u8 = 66;
/// Opcode of the request that promotes a learner to a voter.
pub const MEMBER_PROMOTE: u8 = 67;
/// Opcode of the request that transfers the Raft leadership to another member.
pub const MOVE_LEADER: u8 = 68;

/// Opcode of the request that makes the answering node return its free space to the file system.
pub const DEFRAGMENT: u8 = 70;
/// Opcode of the request for a snapshot of the node that answers. Its chunks are replies to this request.
pub const SNAPSHOT: u8 = 71;
/// Opcode of the request that grants a snapshot stream more flow-control credit.
pub const SNAPSHOT_CREDIT: u8 = 72;
/// Opcode of the request for the changes since an older snapshot. Otherwise like [`SNAPSHOT`].
pub const SNAPSHOT_SINCE: u8 = 73;

/// Opcode of the request that logs a user in on the connection.
pub const AUTHENTICATE: u8 = 81;
/// Opcode of the request that asks whether authentication is enabled.
pub const AUTH_STATUS: u8 = 82;
/// Opcode of the request for the roles of a user.
pub const USER_GET: u8 = 83;
/// Opcode of the request for the names of all users.
pub const USER_LIST: u8 = 84;
/// Opcode of the request for the permissions of a role.
pub const ROLE_GET: u8 = 85;
/// Opcode of the request for the names of all roles.
pub const ROLE_LIST: u8 = 86;

/// Opcode of the request that waits for a lock and acquires it.
pub const LOCK: u8 = 96;
/// Opcode of the request that releases a lock.
pub const UNLOCK: u8 = 97;
/// Opcode of the request that enters an election among clients, and waits until this client wins it.
pub const CAMPAIGN: u8 = 98;
/// Opcode of the request that changes the value published by an election's leader.
pub const PROCLAIM: u8 = 99;
/// Opcode of the request for the current leader of an election among clients.
pub const LEADER: u8 = 100;
/// Opcode of the request that streams the successive leaders of an election as its replies.
pub const OBSERVE: u8 = 101;
/// Opcode of the request that gives up the leadership of an election among clients.
pub const RESIGN: u8 = 102;
/// Opcode of the request that cancels a pending lock, campaign, observe or write request. A canceled write
/// may still take effect.
pub const WAIT_CANCEL: u8 = 103;

// Reserved: 54-63 leases, 69 and 74-79 maintenance, 87-95 users and roles, 104-111 locks
// and elections.

/// The lowest opcode of the peer port.
pub const PEER_FIRST: u8 = 128;
/// Opcode of the handshake between members, the first frame in both directions.
pub const PEER_HELLO: u8 = 128;
/// Opcode of a frame that carries Raft messages between members.
pub const PEER_MESSAGES: u8 = 129;
/// Opcode of the frame that starts a snapshot transfer between members.
pub const SNAPSHOT_BEGIN: u8 = 130;
/// Opcode of a frame that carries one chunk of a snapshot between members.
pub const SNAPSHOT_CHUNK: u8 = 131;
/// Opcode of the frame that ends a snapshot transfer between members.
pub const SNAPSHOT_END: u8 = 132;
/// Opcode of the frame in which a member reports how much of a snapshot it has received.
pub const SNAPSHOT_ACK: u8 = 133;
/// Opcode of the frame in which a member tells another why it closes their connection.
pub const PEER_REFUSED: u8 = 134;
/// Opcode of the frame that measures the round-trip time to a member. The reply is the same frame.
pub const PEER_PING: u8 = 135;
/// Opcode of a handshake like [`PEER_HELLO`] that opens a spare connection. The receiving member uses it if
/// it cannot connect to the sender itself.
pub const PEER_OFFER: u8 = 136;
/// Opcode of a frame that holds another peer frame in compressed form.
pub const PEER_COMPRESSED: u8 = 137;
