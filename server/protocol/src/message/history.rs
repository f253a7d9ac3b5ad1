//! Messages about the past of the store.

use varve_types::fields::messages;

messages! {
    /// Asks for the versions of a key, newest first.
    HistoryRequest<'a>: Copy, Default {
        /// Limit of versions in the reply. The node has a limit too, and 0 means that one.
        limit: u32,
        /// Only versions before this revision. 0 means all.
        before: i64,
        /// Of the revision `before`, also the changes below this number.
        before_change: u32,
        /// The key.
        key: &'a [u8],
    }

    /// A version of a key: the result of a put or of a deletion.
    KeyVersion: Default [
        /// The key was deleted. The fields from `create_revision` on are then 0 or empty.
        is_deletion,
    ] {
        /// The revision that wrote this version.
        revision: i64,
        /// Timestamp of the revision, in seconds since 1970 by the clock of the node that answers. 0 if it is
        /// not known.
        time: i64,
        /// The revision that created the key.
        create_revision: i64,
        /// Number of puts since the key was created.
        version: i64,
        /// The lease, or 0.
        lease: i64,
        /// The value.
        value: Vec<u8>,
    }

    /// The reply to [`HistoryRequest`].
    HistoryResponse: Default {
        /// If there are more versions: `before` of the next request. Otherwise 0.
        next: i64,
        /// `before_change` of the next request.
        next_change: u32,
        /// The versions, newest first.
        versions: Vec<KeyVersion>,
    }

    /// Asks for the newest revision at a time.
    RevisionAtRequest: Copy, Default {
        /// Seconds since 1970. Counted back from now, by the clock of the node that answers, if it
        /// is 0 or less.
        time: i64,
    }

    /// The reply to [`RevisionAtRequest`].
    RevisionAtResponse: Copy, Default {
        /// The revision. It can still be read.
        revision: i64,
    }
}
