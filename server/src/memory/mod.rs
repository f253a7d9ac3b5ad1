//! The memory that a node spends on its clients (`--client-memory-mib`).
//!
//! Invariants:
//! - A connection that holds more than `FREE_BYTES` between two polls has reserved that memory from
//!   the node's budget, in multiples of `STEP_BYTES`. So small requests never touch the budget.
//! - Replies to writes are built after the write is committed, when it is too late to
//!   refuse them. So a write waits in a `PermitPool` until it has reserved memory for its reply. If its
//!   reply would need more than the whole pool, it is refused before it is proposed.
//! - No write or read waits for a slow client to free memory. The budget also covers partly
//!   received requests and unread replies, so a request that does not fit is rejected. Only watch
//!   events and snapshots wait for memory, because they can stay in the store meanwhile.

mod account;
mod permits;
mod process;
mod releases;
mod stall;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use varve_types::{ApiError, MAX_REPLY_BYTES};

pub use account::{Account, Charge};
pub(crate) use permits::{Permit, PermitPool};
pub(crate) use process::process_bytes;
use releases::Releases;
pub use stall::Stall;
pub(crate) use stall::StallDetector;
pub use varve_engine::disk::memory_bytes;

/// Bytes of memory up to which a connection is not charged to the client memory budget.
const FREE_BYTES: usize = 32 << 10;
/// Granularity in bytes in which connections reserve memory from the client memory budget.
const STEP_BYTES: usize = 64 << 10;
/// Divisor of the machine's memory that gives the default memory budget for clients. That default is at least
/// ten times the request size limit.
const DEFAULT_DIVISOR: usize = 4;
/// The machine's assumed memory size in bytes, if the real size cannot be determined.
const ASSUMED_BYTES: usize = 1 << 30;
/// The share of the machine's memory (one part in this many) that each queue or cache of the Raft layer may
/// use.
const REPLICA_DIVISOR: usize = 16;
/// Bytes of the machine's memory for each watch that `--max-watches` allows by default. A watch takes
/// up to 2 KiB with its keys, so all watches take at most a quarter of the memory.
const MEMORY_PER_WATCH: usize = 8 << 10;
/// Bytes of the machine's memory for each connection that `--max-connections` allows by default. A
/// connection takes up to 128 KiB outside the budget, such as for the head of an HTTP request.
const MEMORY_PER_CONNECTION: usize = 256 << 10;
/// Bytes of the client memory budget needed for each expensive read, such as a large range scan. The budget
/// divided by this is the number that may run at once, up to a fixed cap.
const LONG_READ_BYTES: usize = 256 << 20;
/// Bytes of the reply memory budget needed for each `/v2` watch that is reading events. The budget divided by
/// this is the number of watches that may read at once.
const CHANGES_BYTES: usize = 8 << 20;
/// The error if there is no memory for the reply to a write.
pub(crate) const NO_ROOM_FOR_REPLY: &str =
    "the request was carried out, but --client-memory-mib has no room for its reply";
/// Maximum number of concurrent expensive reads, however large the memory budget. Each occupies a thread.
const MAX_LONG_READS: usize = 4;
/// Limit of values that are read from the disk at a time. Each occupies a thread.
const MAX_COLD_READS: usize = 32;
/// Limit of lists that read from the disk at a time. With the expensive reads, they leave some of the
/// runtime's blocking threads free.
const MAX_COLD_SCANS: usize = 6;

/// The memory for the clients of a node.
pub struct ClientMemory {
    limit: usize,
    used: AtomicUsize,
    releases: Releases,
    /// Maximum bytes of keys and values in a reply that is built in memory instead of being streamed.
    pub(crate) reply_bytes: usize,
    /// The semaphore that limits the memory for replies to writes that return only a few values. One permit
    /// is one KiB.
    pub(crate) small_replies: PermitPool,
    /// The semaphore that limits the memory for replies to writes that may return many keys. One permit is
    /// one KiB.
    pub(crate) large_replies: PermitPool,
    /// The semaphore that limits concurrent reads that may take long or build a large reply all at once.
    pub(crate) long_reads: PermitPool,
    /// The semaphore that limits concurrent single-key reads that must fetch their value from the disk.
    pub(crate) cold_reads: PermitPool,
    /// The semaphore that limits concurrent steps of lists that may wait for the disk.
    pub(crate) cold_scans: PermitPool,
    /// The semaphore that limits how many `/v2` watches read their events at a time.
    pub(crate) changes: PermitPool,
    /// The semaphore that limits the memory of long-lived streams, at one KiB per permit. They may hold three
    /// quarters of the memory budget for connections, which leaves room for requests and replies.
    streams: PermitPool,
}

impl ClientMemory {
    /// Divides `bytes`: half for connections, and half for replies that are being built.
    /// 0 stands for a quarter of the machine's memory.
    pub fn new(bytes: usize) -> Arc<Self> {
        let total = match bytes {
            0 => Self::default_bytes(memory_bytes(), 0),
            bytes => bytes,
        };
        let replies = total / 4;
        Arc::new(Self {
            limit: total / 2,
            used: AtomicUsize::new(0),
            releases: Releases::default(),
            reply_bytes: replies.min(MAX_REPLY_BYTES),
            small_replies: PermitPool::new(replies >> 10),
            large_replies: PermitPool::new(replies.min(4 * MAX_REPLY_BYTES) >> 10),
            long_reads: PermitPool::new((total / LONG_READ_BYTES).min(MAX_LONG_READS)),
            cold_reads: PermitPool::new(MAX_COLD_READS),
            cold_scans: PermitPool::new(MAX_COLD_SCANS),
            changes: PermitPool::new(replies / CHANGES_BYTES),
            streams: PermitPool::new((total / 2 / 4 * 3) >> 10),
        })
    }

    /// Returns the default budget on a machine with `memory_bytes`. A request of `request_bytes` fits, in
    /// any encoding.
    pub(crate) fn default_bytes(memory_bytes: usize, request_bytes: usize) -> usize {
        (known(memory_bytes) / DEFAULT_DIVISOR).max(10 * request_bytes)
    }

    /// Admits a stream that holds `bytes` of the budget indefinitely, until the returned guard is
    /// dropped. Fails if such streams would hold over three quarters of it.
    pub fn admit_stream(&self, bytes: usize) -> Result<impl Send + use<>, ApiError> {
        self.streams.try_acquire(bytes >> 10)
    }

    /// Returns the bytes that connections hold, and their limit.
    pub fn usage(&self) -> (usize, usize) {
        (self.used.load(Ordering::Relaxed), self.limit)
    }

    /// Returns whether a connection may hold `bytes` while the others hold nothing.
    pub(crate) fn can_hold(&self, bytes: usize) -> bool {
        bytes <= FREE_BYTES || bytes + 2 * STEP_BYTES <= self.limit
    }

    /// Returns whether more than half of the budget is used.
    pub fn is_scarce(&self) -> bool {
        self.used.load(Ordering::Relaxed) > self.limit / 2
    }
}

fn known(memory_bytes: usize) -> usize {
    match memory_bytes {
        0 => ASSUMED_BYTES,
        bytes => bytes,
    }
}

/// Returns the size limit for a queue or a cache of the replica, on a machine with `memory_bytes`.
/// Several requests of `request_bytes` always fit.
pub(crate) fn replica_bytes(memory_bytes: usize, request_bytes: usize) -> usize {
    (known(memory_bytes) / REPLICA_DIVISOR).max(4 * request_bytes.max(2 << 20))
}

/// Returns how many watches fit on a machine with `memory_bytes`.
pub(crate) fn fitting_watches(memory_bytes: usize) -> u32 {
    u32::try_from(known(memory_bytes) / MEMORY_PER_WATCH).unwrap_or(u32::MAX)
}

/// Returns how many client connections fit on a machine with `memory_bytes`.
pub(crate) fn fitting_connections(memory_bytes: usize) -> u32 {
    u32::try_from(known(memory_bytes) / MEMORY_PER_CONNECTION).unwrap_or(u32::MAX)
}

/// The part of the budget that one connection has reserved. Dropping the share releases it.
pub(crate) struct Share {
    memory: Arc<ClientMemory>,
    taken: usize,
}

impl Share {
    pub(crate) fn new(memory: Arc<ClientMemory>) -> Self {
        Self { memory, taken: 0 }
    }

    /// Reserves or releases memory so that the share covers `held` bytes. Returns false and changes
    /// nothing if the budget is exhausted.
    pub(crate) fn cover(&mut self, held: usize) -> bool {
        let needed = match held {
            ..=FREE_BYTES => 0,
            _ => held.next_multiple_of(STEP_BYTES),
        };
        let used = &self.memory.used;
        if needed > self.taken {
            let more = needed - self.taken;
            // Check and add atomically. Otherwise a refused attempt could make a concurrent one
            // fail, and nothing would wake its caller.
            let fitting = |sum: usize| Some(sum + more).filter(|sum| *sum <= self.memory.limit);
            if used
                .try_update(Ordering::SeqCst, Ordering::SeqCst, fitting)
                .is_err()
            {
                return false;
            }
        } else if needed < self.taken {
            used.fetch_sub(self.taken - needed, Ordering::SeqCst);
            self.memory.releases.announce();
        }
        self.taken = needed;
        true
    }

    /// Returns whether this share has reserved nothing.
    pub(crate) fn is_free(&self) -> bool {
        self.taken == 0
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.cover(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_memory_limits_scale_with_the_containers_memory() {
        let mib = |memory: usize, request: usize| {
            let clients = ClientMemory::default_bytes(memory << 20, request << 20);
            [clients, replica_bytes(memory << 20, request << 20)].map(|bytes| bytes >> 20)
        };
        assert_eq!(mib(128, 1), [32, 8]);
        assert_eq!(mib(8192, 1), [2048, 512]);
        assert_eq!(mib(128, 10), [100, 40], "the largest request fits");
        assert_eq!(mib(0, 1), [256, 64], "an unknown size is no absent limit");
    }

    #[test]
    fn connections_share_one_memory_budget() {
        let memory = ClientMemory::new(2 << 20);
        let mut shares: Vec<_> = (0..20).map(|_| Share::new(Arc::clone(&memory))).collect();
        assert!(shares.iter_mut().all(|share| share.cover(FREE_BYTES)));
        assert_eq!(memory.usage(), (0, 1 << 20), "small requests are free");
        let large = shares.iter_mut().filter_map(|share| {
            let fits = share.cover(FREE_BYTES + 1);
            (!fits).then_some(share)
        });
        assert_eq!(large.count(), 4, "16 of 64 KiB fill the budget");
        assert_eq!(memory.usage().0, 1 << 20);
        drop(shares);
        assert_eq!(memory.usage().0, 0);
    }
}
