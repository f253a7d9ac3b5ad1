//! Counts the snapshots that readers hold, for [`Stats::readers`].
//!
//! An engine keeps the published state in an `Arc` and gives it to readers through
//! [`HeldCount::hold`]. References that the engine holds itself do not count.
//!
//! [`Stats::readers`]: super::Stats::readers

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{
    Applied, Bounds, Direction, Peek, PeekVisitor, Read, Result, Snapshot, Sums, TreeId, Visitor,
};
use crate::forward::forward;

/// The number of snapshots that readers hold.
#[derive(Debug, Clone, Default)]
pub(crate) struct HeldCount(Arc<AtomicU64>);

/// A snapshot that is included in the count of held snapshots until it is dropped.
pub(crate) struct Held<S> {
    state: Arc<S>,
    count: HeldCount,
}

impl HeldCount {
    /// Wraps `state` in a snapshot that is counted until it is dropped.
    pub(crate) fn hold<S: Snapshot>(&self, state: Arc<S>) -> Held<S> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Held {
            state,
            count: self.clone(),
        }
    }

    /// Returns the number of snapshots held now.
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl<S> Drop for Held<S> {
    fn drop(&mut self) {
        self.count.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[deny(clippy::missing_trait_methods)]
impl<S: Snapshot> Read for Held<S> {
    forward! { state:
        fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>>;
        fn scan(&self, tree: TreeId, bounds: Bounds<'_>, direction: Direction, visit: &mut Visitor<'_>) -> Result<()>;
        fn peek(&self, tree: TreeId, key: &[u8]) -> Result<Option<Peek<'_>>>;
        fn peek_scan(&self, tree: TreeId, bounds: Bounds<'_>, direction: Direction, visit: &mut PeekVisitor<'_>) -> Result<()>;
        fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> Result<Sums>;
    }
}

#[deny(clippy::missing_trait_methods)]
impl<S: Snapshot> Snapshot for Held<S> {
    forward! { state:
        fn applied(&self) -> Applied;
        fn may_wait(&self, get: Option<(TreeId, &[u8])>) -> bool;
        fn saved_bytes(&self) -> i64;
    }
}
