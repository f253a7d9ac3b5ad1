//! The calls from the apply thread to the program that runs the node.

use std::sync::Arc;
use std::time::Instant;

use varve_engine::mvcc::{LiveEvents, View};
use varve_types::ApiError;

use crate::membership::change::Change;

/// A function that returns whether there are watchers. Each turn of the core calls it, on the thread
/// that runs the turn. It must not block.
pub type WatchProbe = Box<dyn Fn() -> bool + Send>;

/// Receives the events of each applied batch, on the apply thread. No method may block.
pub trait Watchers: Send {
    /// Returns whether there are watchers. If not, the events of the next batch are not
    /// collected, and [`Watchers::notify`] gets [`LiveEvents::ReadFromStore`].
    fn wanted(&self) -> bool;

    /// Returns a function that tells the same as [`Watchers::wanted`]. While it returns false and no
    /// client reads, the node applies the writes of other members in batches, and
    /// [`NodeHandle::view`](crate::NodeHandle::view) may wait for one. By default, the node applies each
    /// entry at once.
    fn probe(&self) -> WatchProbe {
        Box::new(|| true)
    }

    /// Receives the events that became visible with `view`. After a snapshot from another member
    /// they are [`LiveEvents::ReadFromStore`], and the first revisions may be compacted.
    fn notify(&mut self, events: LiveEvents, view: Arc<View>);

    /// Calls `answer_all`, which answers the proposals of a batch. Their clients can be woken together
    /// after that.
    fn answer(&mut self, answer_all: &mut dyn FnMut()) {
        answer_all();
    }

    /// Reports the outcome of a membership change that this member requested and that no caller
    /// waits for: the promotion of a learner that has caught up, or a change whose caller has given
    /// up.
    fn members_changed(&mut self, _change: &Change, _outcome: Result<(), ApiError>) {}

    /// Returns the oldest revision that a client still reads, or `i64::MAX`. The store keeps its
    /// history from there on, up to the size of the quota. Called often while there is history
    /// below `compacted` to remove. While a defragmentation `is_waiting`, a list that has paused
    /// does not count.
    fn oldest_needed(&mut self, _compacted: i64, _now: Instant, _is_waiting: bool) -> i64 {
        i64::MAX
    }
}

/// The implementation that ignores all events, for a node without watchers.
impl Watchers for () {
    fn wanted(&self) -> bool {
        false
    }

    fn notify(&mut self, _events: LiveEvents, _view: Arc<View>) {}
}
