//! Messages about locks and elections.
//!
//! Both are queues of keys: `NAME/LEASE` with the lease's id in hex, in the order of their create
//! revisions. The owner of the first key holds the lock or leads the election. That key's create
//! revision is the fencing token.

use varve_types::KeyValue;
use varve_types::fields::messages;

messages! {
    /// Waits for a lock.
    LockRequest: Default {
        /// The lock's name.
        name: Vec<u8>,
        /// The id of the lease whose expiry or revocation releases the lock. With 0 the node grants
        /// a lease of 60 seconds.
        lease: i64,
    }

    /// The reply to a lock request, sent once the caller holds the lock.
    LockResponse: Default {
        /// The key that stands for the lock. The lock is held until this key is deleted.
        key: Vec<u8>,
        /// The fencing token: the key's create revision. Every later holder has a higher one.
        revision: i64,
        /// The id of the lease that the lock's key is attached to.
        lease: i64,
    }

    /// Releases a lock.
    UnlockRequest: Default {
        /// The key of the lock to release, from [`LockResponse::key`].
        key: Vec<u8>,
    }

    /// Enters an election, and waits until the caller is its leader.
    CampaignRequest: Default {
        /// The election's name.
        name: Vec<u8>,
        /// The id of the lease whose expiry or revocation ends the leadership. With 0 the node
        /// grants a lease of 60 seconds.
        lease: i64,
        /// The value that observers see.
        value: Vec<u8>,
    }

    /// Identifies the leader of an election, and proves its leadership in later requests.
    LeaderKey: Default {
        /// The election's name.
        name: Vec<u8>,
        /// The leader's key. The leadership lasts until this key is deleted.
        key: Vec<u8>,
        /// The fencing token: the key's create revision. Every later leader has a higher one.
        revision: i64,
        /// The id of the lease that the leader's key is attached to.
        lease: i64,
    }

    /// The reply to a campaign, sent once the caller leads the election.
    CampaignResponse: Default {
        /// The proof of the leadership.
        leader: LeaderKey,
    }

    /// Changes the value that an election's leader publishes to observers.
    ProclaimRequest: Default {
        /// The proof that the caller leads the election, from [`CampaignResponse::leader`].
        leader: LeaderKey,
        /// The leader's new value, which observers of the election see.
        value: Vec<u8>,
    }

    /// Gives up the leadership of an election.
    ResignRequest: Default {
        /// The proof of the leadership to give up, from [`CampaignResponse::leader`].
        leader: LeaderKey,
    }

    /// Asks for the leader of an election, once or as a stream.
    LeaderRequest: Default {
        /// The election's name.
        name: Vec<u8>,
    }

    /// The leader at the revision of the reply.
    LeaderResponse: Default {
        /// The leader's key and value.
        kv: KeyValue,
    }

    /// Cancels a pending lock or campaign request, or a stream of an election's leaders.
    WaitCancelRequest: Copy, Default {
        /// The id of the request to cancel.
        request: u64,
    }
}
