//! The inputs and outputs of a replica.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};
use varve_engine::mvcc::LeaseChange;
use varve_engine::wal::{Committed, EarlyRelease, Group, Lsn};
use varve_types::ApiError;

use crate::consensus::leases::{LeaseRequest, LeaseTable};
use crate::consensus::proposals::Responders;
use crate::consensus::reconfiguration::AppliedChange;
use crate::consensus::state_comparison::{StateHash, StateMark};
use crate::error::RaftError;
use crate::log::Fetch;
use crate::membership::Membership;
use crate::membership::change::{Change, Tagged};
use crate::responder::{Proposal, ReadView, Responder, Stages};
use crate::snapshot::incoming::LoadedStore;
use crate::snapshot::outgoing::Offer;
use crate::wire;

/// An input of a replica: a request, a message, or a result of earlier output.
pub(crate) enum TurnInput {
    /// A proposal with its client, or with `None` if the member itself proposes.
    Propose(Option<u64>, Proposal),
    Read(Responder<ReadView>),
    /// A reader of the store waits for the [deferred](super::deferral) entries.
    LocalRead,
    /// A client renews leases, or asks for their remaining time to live.
    Leases(LeaseRequest),
    /// An encoded message from another member.
    Peer {
        from: u64,
        bytes: Bytes,
    },
    /// A message from a member is partly received. The duration estimates its total transfer time.
    Arriving(u64, Duration),
    /// The transport reports that a member is unreachable, or that messages to it may be lost.
    Unreachable(u64),
    /// The connection to a member has broken, and its host refuses a new one.
    Down(u64),
    /// A log write is durable. Its group buffer is returned for reuse.
    Persisted {
        ticket: u64,
        committed: Committed,
        group: Group,
    },
    /// The entries up to `index` are applied and published.
    Applied {
        index: u64,
        /// The new membership, if the applied entries changed it.
        membership: Option<Arc<Membership>>,
        changes: Vec<AppliedChange>,
        leases: AppliedLeases,
        /// The revision and hashes of the store after the applied entries.
        state: StateHash,
    },
    /// The store has no space for the next entry.
    StoreFull,
    /// A vacuum has begun, and a caller waits for it.
    VacuumAwaited,
    /// This member's answer to the leader's state comparison.
    Compared {
        to: u64,
        mark: StateMark,
        /// Whether this member's state differs from the leader's state.
        differs: bool,
    },
    /// A client asks for a membership change.
    Change(Change, Responder<Arc<Membership>>),
    /// A client asks for a transfer of leadership.
    MoveLeader(u64, Responder<Arc<Membership>>),
    /// Another member reports that this member was removed from the cluster.
    Removed {
        by: u64,
    },
    /// The store is durable up to this index.
    Checkpointed(u64),
    /// The log or the store is waiting for free space, and the store is durable up to this index.
    /// Sent repeatedly while the disk is full.
    DiskFull(u64),
    /// One tick of Raft's logical clock has passed.
    Tick,
    /// The log reader has read the requested entries, from index `low` on.
    Fetched {
        low: u64,
        entries: Vec<Entry>,
    },
    /// A snapshot from another member is complete.
    SnapshotLoaded(Box<LoadedStore>),
    /// A snapshot transfer to another member has finished or failed.
    SnapshotSent {
        to: u64,
        delivered: bool,
        /// The snapshot, if its transfer broke and may be resumed.
        broken: Option<Arc<Offer>>,
    },
    /// A job that the applier runs after all entries that were committed before it.
    ForApplier(ApplyJob),
    /// The node is shutting down, so this member should transfer leadership.
    HandOver,
    /// Damage was found in this member's files.
    Damaged,
    /// The log accepts no more writes.
    LogFailed(RaftError),
    /// Stops the Raft event loop. This input never reaches the replica.
    Stop,
}

/// How applied entries changed the leases.
pub(crate) enum AppliedLeases {
    /// The leases that were granted, revoked or expired, in order.
    Changed(Vec<LeaseChange>),
    /// The store was replaced by one with these leases.
    Replaced(Box<LeaseTable>),
}

/// A log write to submit. [`TurnInput::Persisted`] reports its completion.
pub(crate) struct LogWrite {
    pub(crate) ticket: u64,
    pub(crate) group: Group,
}

/// An entry to apply.
pub(crate) struct ToApply {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) data: EntryData,
    /// The responders of the entry's proposals. Empty if another member proposed them.
    pub(crate) responders: Responders,
    /// The membership change in the entry, if it has one.
    pub(crate) change: Option<Box<ToChange>>,
    /// The timestamps for the entry's latency breakdown, if this member proposed it.
    pub(crate) stages: Option<Stages>,
}

/// A membership change to apply.
pub(crate) struct ToChange {
    pub(crate) tagged: Tagged,
    /// The callback for the result of the membership change, if a client of this member requested it.
    pub(crate) responder: Option<Responder<Arc<Membership>>>,
}

/// The payload of an entry to apply: in memory, or on disk.
pub(crate) enum EntryData {
    /// The entry's payload, in memory.
    Here(Bytes),
    /// The log position from which to read the payload, because too much data waits in memory
    /// already.
    At(Lsn),
}

/// Work for the applier, in order.
pub(crate) enum ApplyJob {
    /// Applies a committed entry.
    Entry(ToApply),
    /// Replaces the store by one that another member sent.
    Install(Box<LoadedStore>),
    /// Compares this member's state with the leader's once it has applied the same index.
    Compare { from: u64, mark: StateMark },
    /// Answers when compacted history is physically removed.
    AwaitCompaction(Responder<()>),
    /// Answers once the store has precomputed the hash and size of the keys of each large range
    /// deletion that was announced in the log.
    AwaitSurvey(Responder<()>),
    /// Returns free space to the file system, then answers.
    Vacuum(Responder<()>),
    /// Refuses callers that wait for a vacuum, because it cannot continue.
    RefuseVacuums(ApiError),
}

/// The outputs of one iteration of the Raft event loop. `writes` and `apply` are ordered. The
/// fields are independent of each other.
#[derive(Default)]
pub(crate) struct TurnOutput {
    pub(crate) writes: Vec<LogWrite>,
    pub(crate) messages: Vec<(u64, Vec<Bytes>)>,
    pub(crate) apply: Vec<ApplyJob>,
    /// Linearizable reads whose read index has been applied, so that they can now be served from the store.
    pub(crate) reads: Vec<Responder<ReadView>>,
    /// The snapshot transfers to start: the receiver's member id, and Raft's snapshot message.
    pub(crate) snapshots: Vec<(u64, Message)>,
    pub(crate) fetches: Vec<Fetch>,
    /// The position below which the log is not needed any more.
    pub(crate) release: Option<Lsn>,
    /// The next release of log segments, to run early if the disk has no space for the writes that
    /// precede it.
    pub(crate) early_release: Option<EarlyRelease>,
    /// Stores loaded from received snapshots that will not be installed, and are to be deleted.
    pub(crate) discard: Vec<LoadedStore>,
}

impl TurnOutput {
    pub(crate) fn send(&mut self, message: &Message) {
        self.send_bytes(message.to, wire::encode(message));
    }

    /// Adds messages to send. Snapshots are kept apart, because they need a transfer each.
    pub(crate) fn send_all(&mut self, messages: impl IntoIterator<Item = Message>) {
        for message in messages {
            match message.get_msg_type() {
                MessageType::MsgSnapshot => self.snapshots.push((message.to, message)),
                _ => self.send(&message),
            }
        }
    }

    pub(crate) fn send_bytes(&mut self, to: u64, bytes: Bytes) {
        match self.messages.iter_mut().find(|(known, _)| *known == to) {
            Some((_, messages)) => messages.push(bytes),
            None => self.messages.push((to, vec![bytes])),
        }
    }
}
