//! Gives readers the newest published state.

use std::ops::Deref;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};

use super::view::View;

/// A cheap handle for readers. It gives the newest published state without taking a lock.
#[derive(Clone)]
pub struct Reader {
    pub(super) newest: Arc<ArcSwap<View>>,
}

impl Reader {
    /// Returns the newest published state.
    pub fn view(&self) -> Arc<View> {
        self.newest.load_full()
    }

    /// Returns the newest published state for a short time.
    pub fn borrow(&self) -> BorrowedView {
        BorrowedView(self.newest.load())
    }
}

/// A view that costs no write to its reference count, which all readers share. That holds for the
/// first few that a thread has at once.
pub struct BorrowedView(Guard<Arc<View>>);

impl Deref for BorrowedView {
    type Target = Arc<View>;

    fn deref(&self) -> &Arc<View> {
        &self.0
    }
}

impl From<Arc<View>> for BorrowedView {
    fn from(view: Arc<View>) -> Self {
        Self(Guard::from_inner(view))
    }
}
