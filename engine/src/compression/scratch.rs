//! Memory that a codec reuses from one call to the next on the same thread.

use std::cell::RefCell;
use std::thread::LocalKey;

/// Calls `work` with this thread's `scratch`. A program may write from a destructor of a thread that
/// exits, when the scratch is gone. `work` then gets a new one.
pub(super) fn with_scratch<S: Default, T>(
    scratch: &'static LocalKey<RefCell<S>>,
    mut work: impl FnMut(&mut S) -> T,
) -> T {
    let done = scratch.try_with(|own| work(&mut own.borrow_mut()));
    done.unwrap_or_else(|_| work(&mut S::default()))
}
