//! The kinds of frames.
//!
//! Numbers are never reused. A reply has the opcode of its request. Numbers from
//! `varve_types::opcode` are also used in the Raft log.

pub use varve_types::opcode::{
    ALARM, AUTH_CHANGE, COMPACTION, DELETE_RANGE, LEASE_GRANT, LEASE_REVOKE, PUT, RANGE, TXN,
};

/// An error that concerns the whole connection. Never a request.
pub const CONNECTION: u8 = 0;
/// Exchanges names and versions.
pub const HELLO: u8 = 16;
/// Checks that the node answers.
pub const PING: u8 = 17;
/// The status of the node that answers.
pub const STATUS: u8 = 18;
/// The hash of the store at a revision.
pub const HASH_KV: u8 = 19;
/// The members of the cluster.
pub const MEMBER_LIST: u8 = 20;
/// Keys and bytes by path component, from the node that answers.
pub const SPACE: u8 = 21;
/// The versions of a key.
pub const HISTORY: u8 = 22;
/// The newest revision at a time.
pub const REVISION_AT: u8 = 23;
/// Opens a watch. Its events are replies to this request.
pub const WATCH: u8 = 32;
/// Cancels a watch.
pub const WATCH_CANCEL: u8 = 33;
/// Asks for the progress of the connection's watches.
pub const WATCH_PROGRESS: u8 = 34;
/// Allows a watch to send more.
pub const WATCH_CREDIT: u8 = 35;

/// Renews a lease.
pub const LEASE_KEEP_ALIVE: u8 = 51;
/// How long a lease lives.
pub const LEASE_TIME_TO_LIVE: u8 = 52;
/// All leases.
pub const LEASE_LIST: u8 = 53;

/// Adds a member.
pub const MEMBER_ADD: u8 = 64;
/// Removes a member.
pub const MEMBER_REMOVE: u8 = 65;
/// Changes a member's peer URLs.
pub const MEMBER_UPDATE: u8 = 66;
/// Gives a learner its vote.
pub const MEMBER_PROMOTE: u8 = 67;
/// Makes another member the leader.
pub const MOVE_LEADER: u8 = 68;

/// Returns free space of the node that answers to the file system.
pub const DEFRAGMENT: u8 = 70;
/// Asks for a snapshot of the node that answers. Its chunks are replies to this request.
pub const SNAPSHOT: u8 = 71;
/// Allows a snapshot to send more.
pub const SNAPSHOT_CREDIT: u8 = 72;
/// Asks for the changes since an older snapshot. Otherwise like [`SNAPSHOT`].
pub const SNAPSHOT_SINCE: u8 = 73;

/// Says who uses the connection.
pub const AUTHENTICATE: u8 = 81;
/// Whether users are checked.
pub const AUTH_STATUS: u8 = 82;
/// The roles of a user.
pub const USER_GET: u8 = 83;
/// The names of all users.
pub const USER_LIST: u8 = 84;
/// The permissions of a role.
pub const ROLE_GET: u8 = 85;
/// The names of all roles.
pub const ROLE_LIST: u8 = 86;

/// Waits for a lock.
pub const LOCK: u8 = 96;
/// Releases a lock.
pub const UNLOCK: u8 = 97;
/// Waits until the client leads.
pub const CAMPAIGN: u8 = 98;
/// Changes the leader's value.
pub const PROCLAIM: u8 = 99;
/// The leader of an election.
pub const LEADER: u8 = 100;
/// All leaders of an election. They are replies to this request.
pub const OBSERVE: u8 = 101;
/// Ends a leadership.
pub const RESIGN: u8 = 102;
/// Gives up a request that waits for a lock or for leaders.
pub const WAIT_CANCEL: u8 = 103;

// Reserved: 54-63 leases, 69 and 74-79 maintenance, 87-95 users and roles, 104-111 locks
// and elections.

/// The lowest opcode of the peer port.
pub const PEER_FIRST: u8 = 128;
/// First frame in both directions between members.
pub const PEER_HELLO: u8 = 128;
/// Raft messages.
pub const PEER_MESSAGES: u8 = 129;
/// Start of a snapshot.
pub const SNAPSHOT_BEGIN: u8 = 130;
/// A piece of a snapshot.
pub const SNAPSHOT_CHUNK: u8 = 131;
/// End of a snapshot.
pub const SNAPSHOT_END: u8 = 132;
/// Reports how much of a snapshot has arrived.
pub const SNAPSHOT_ACK: u8 = 133;
/// The last frame before a member closes a connection, with the reason.
pub const PEER_REFUSED: u8 = 134;
/// Measures how long a member takes to answer. The reply is the same frame.
pub const PEER_PING: u8 = 135;
/// Introduces a member as [`PEER_HELLO`] does, and leaves the connection to the other one.
pub const PEER_OFFER: u8 = 136;
