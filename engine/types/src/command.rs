//! The commands in the Raft log: requests that change the store.

use crate::codec::{DecodeError, Reader};
use crate::fields::messages;
use crate::{
    AlarmRequest, AuthChange, Caller, CompactionRequest, Compare, DeleteRangeRequest,
    LeaseExpireRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest,
};

/// The opcodes of the requests, on the wire and in the log.
#[allow(missing_docs)]
pub mod opcode {
    pub const RANGE: u8 = 1;
    pub const PUT: u8 = 2;
    pub const DELETE_RANGE: u8 = 3;
    pub const TXN: u8 = 4;
    pub const COMPACTION: u8 = 5;
    /// The opcode by which a member publishes its name and client URLs. It occurs only in the Raft log.
    pub const MEMBER_ATTRIBUTES: u8 = 6;
    pub const ALARM: u8 = 7;
    /// The opcode by which the leader sets the cluster's storage quota. It occurs only in the Raft log.
    pub const QUOTA: u8 = 8;
    /// The opcode that names the user who sent the following commands of a proposal. It occurs only in the
    /// Raft log.
    pub const CALLER: u8 = 9;
    /// The opcode that raises the cluster version to the number in its body. It occurs only in the Raft
    /// log, and only the replication layer reads it.
    pub const CLUSTER_VERSION: u8 = 10;
    /// The opcode that replaces the key for signing auth tokens, for example a weak one derived from a
    /// password. Its body is the new random key. It occurs only in the Raft log, and only the replication
    /// layer reads it.
    pub const TOKEN_KEY: u8 = 11;
    /// The opcode of a transaction with compressed values. Its body begins with the `u32` length of the
    /// plain transaction. It occurs only in the Raft log, from cluster version 7 on.
    pub const COMPRESSED_TXN: u8 = 12;
    /// The opcode that sets the key prefix of the v2 API, which is its body. It occurs only in the Raft
    /// log, from cluster version 8 on, and only the replication layer reads it.
    pub const V2_PREFIX: u8 = 13;
    /// The opcode that allows anonymous requests to the v2 API. It follows the command that enables
    /// authentication, and its body is that command's key. It occurs only in the Raft log, from cluster
    /// version 8 on, and only the replication layer reads it.
    pub const ALLOW_GUESTS: u8 = 14;
    /// The opcode that sets the random id of the cluster's data, which is its body. It occurs only in the
    /// Raft log, from cluster version 8 on, and only the replication layer reads it.
    pub const DATA_ID: u8 = 15;
    pub const LEASE_GRANT: u8 = 48;
    pub const LEASE_REVOKE: u8 = 49;
    /// The opcode by which the leader revokes expired leases. It occurs only in the Raft log.
    pub const LEASE_EXPIRE: u8 = 50;
    /// The opcode of a command that changes users or roles.
    pub const AUTH_CHANGE: u8 = 80;
}

messages! {
    /// The attributes that a member publishes when it starts.
    MemberAttributes: Default {
        /// The id of the member that these attributes describe.
        member_id: u64,
        /// The member's name.
        name: String,
        /// The URLs for clients.
        client_urls: Vec<String>,
    }

    /// The storage quota: the limit on the bytes in use. It is set through the Raft log, so that
    /// all members enforce the same limit.
    Quota: Copy {
        /// The leader that set the quota. The alarm NOSPACE names this member.
        member_id: u64,
        /// The storage quota in bytes, or 0 for none. The flag [`Quota::GIVES_WAY`] may be added to a
        /// nonzero quota.
        bytes: u64,
    }
}

impl Quota {
    /// The flag in `Quota::bytes` that makes members compact history early to stay within the
    /// quota, and refuse a write only if the live data does not fit. Without the flag, a write is
    /// refused if live data and history together do not fit.
    pub const GIVES_WAY: u64 = 1 << 63;
}

macro_rules! commands {
    ($($(#[$doc:meta])* $variant:ident($body:ty) = $opcode:path;)+) => {
        /// A change of the replicated state.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Command<'a> { $($(#[$doc])* $variant($body),)+ }

        impl<'a> Command<'a> {
            /// Returns the command's opcode.
            pub fn opcode(&self) -> u8 {
                match self { $(Self::$variant(_) => $opcode,)+ }
            }

            /// Appends the encoded body, without the opcode.
            pub fn encode_body(&self, out: &mut Vec<u8>) {
                match self { $(Self::$variant(body) => body.encode(out),)+ }
            }

            /// Decodes a command. Its encoding must take up all of `body`.
            pub fn decode_body(opcode: u8, body: &'a [u8]) -> Result<Self, DecodeError> {
                let mut reader = Reader::new(body);
                let command = match opcode {
                    $($opcode => Self::$variant(<$body>::decode(&mut reader)?),)+
                    _ => return Err(reader.error("opcode")),
                };
                reader.finish()?;
                Ok(command)
            }
        }
    };
}

commands! {
    /// Writes a key.
    Put(PutRequest<'a>) = opcode::PUT;
    /// Deletes keys.
    DeleteRange(DeleteRangeRequest<'a>) = opcode::DELETE_RANGE;
    /// Runs a transaction.
    Txn(TxnRequest<'a>) = opcode::TXN;
    /// Drops history.
    Compaction(CompactionRequest) = opcode::COMPACTION;
    /// Publishes the attributes of a member.
    MemberAttributes(MemberAttributes) = opcode::MEMBER_ATTRIBUTES;
    /// Raises or clears alarms.
    Alarm(AlarmRequest) = opcode::ALARM;
    /// Sets the quota.
    Quota(Quota) = opcode::QUOTA;
    /// Creates a lease.
    LeaseGrant(LeaseGrantRequest) = opcode::LEASE_GRANT;
    /// Revokes a lease.
    LeaseRevoke(LeaseRevokeRequest) = opcode::LEASE_REVOKE;
    /// Expires leases that were not renewed in time.
    LeaseExpire(LeaseExpireRequest) = opcode::LEASE_EXPIRE;
    /// Changes users or roles.
    Auth(AuthChange) = opcode::AUTH_CHANGE;
    /// Says who sent the following commands.
    Caller(Caller) = opcode::CALLER;
}

impl<'a> Command<'a> {
    /// Returns the key of a put, the first key of a deletion, or the key of the first compare of a
    /// transaction, without decoding the rest. Returns `None` if the command has no such key or the
    /// body is malformed.
    pub fn first_key(opcode: u8, body: &'a [u8]) -> Option<&'a [u8]> {
        let mut reader = Reader::new(body);
        match opcode {
            opcode::PUT => Some(PutRequest::decode(&mut reader).ok()?.key),
            opcode::DELETE_RANGE => Some(DeleteRangeRequest::decode(&mut reader).ok()?.key),
            opcode::TXN if reader.u32("compare count").ok()? > 0 => {
                Some(Compare::decode(&mut reader).ok()?.key)
            }
            opcode::COMPRESSED_TXN => Self::first_key(opcode::TXN, body.get(size_of::<u32>()..)?),
            _ => None,
        }
    }

    /// Returns by how many bytes an encoded command is shorter than the plain one that it stands for.
    pub fn saved_bytes(opcode: u8, body: &[u8]) -> usize {
        match (opcode, body.first_chunk()) {
            (opcode::COMPRESSED_TXN, Some(plain)) => {
                (u32::from_le_bytes(*plain) as usize).saturating_sub(body.len())
            }
            _ => 0,
        }
    }
}

/// Appends a command in the format of the log and of proposals: `[u32 length of the
/// rest][u8 opcode][body]`. [`Commands`] reads it.
pub fn push_command(out: &mut Vec<u8>, opcode: u8, body: &[u8]) {
    // Commands are bounded by the longest request, far below 4 GiB.
    out.extend_from_slice(&(body.len() as u32 + 1).to_le_bytes());
    out.push(opcode);
    out.extend_from_slice(body);
}

/// Reads commands that [`push_command`] has appended.
#[derive(Debug, Clone)]
pub struct Commands<'a> {
    reader: Reader<'a>,
}

impl<'a> Commands<'a> {
    /// Starts at the first command of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self {
            reader: Reader::new(bytes),
        }
    }

    /// Returns opcode and body of each command, up to the first malformed one.
    pub fn raw(mut self) -> impl Iterator<Item = (u8, &'a [u8])> {
        std::iter::from_fn(move || self.next_command().ok().flatten())
    }

    /// Returns opcode and body of the next command, or `None` at the end.
    pub fn next_command(&mut self) -> Result<Option<(u8, &'a [u8])>, DecodeError> {
        if self.reader.remaining() == 0 {
            return Ok(None);
        }
        let command = self.reader.bytes("command")?;
        match command.split_first() {
            Some((opcode, body)) => Ok(Some((*opcode, body))),
            None => Err(self.reader.error("opcode")),
        }
    }
}
