//! Snapshots of a node's store for clients.
//!
//! A snapshot is a stream. Each frame holds one chunk and has the request id of the
//! [`crate::opcode::SNAPSHOT`] frame that opened it.

use varve_types::fields::messages;

messages! {
    /// Asks a node for a snapshot of its store.
    SnapshotRequest: Copy, Default {
        /// Bytes of frames that the node may send before the first [`SnapshotCreditRequest`].
        /// 0 turns flow control off.
        credit: u32,
    }

    /// Identifies an older snapshot, by fields of its first chunk.
    SnapshotBase: Copy, Default {
        /// The older snapshot's applied index.
        index: u64,
        /// The older snapshot's revision.
        revision: i64,
        /// The older snapshot's state hash.
        hash: u128,
    }

    /// Asks a node for an incremental snapshot.
    SnapshotSinceRequest: Copy, Default {
        /// Initial flow-control credit in bytes, as in [`SnapshotRequest`].
        credit: u32,
        /// The older snapshot that the requested incremental one is based on.
        base: SnapshotBase,
    }

    /// Allows a snapshot to send more.
    SnapshotCreditRequest: Copy, Default {
        /// The id of the request that started the snapshot stream.
        snapshot: u64,
        /// Flow-control credit: additional bytes of the snapshot that the node may send.
        bytes: u32,
    }
}
