//! Wakes the tasks that wait for one batch of answers together.
//!
//! A socket thread that is woken often takes the processor from the applier, sends one reply, and sleeps
//! again. That would be two switches of threads for each client. So the applier holds its wakes back,
//! and one task of the runtime delivers them.

use std::cell::RefCell;

use tokio::runtime::Handle;

type Wake = Box<dyn FnOnce() + Send>;

thread_local! {
    /// Set while this thread is in [`together`].
    static HELD: RefCell<Option<Vec<Wake>>> = const { RefCell::new(None) };
}

/// Calls `wake`: now, or after the batch that this thread answers.
pub(crate) fn soon(wake: impl FnOnce() + Send + 'static) {
    if HELD.with_borrow(Option::is_none) {
        return wake();
    }
    HELD.with_borrow_mut(|held| held.get_or_insert_default().push(Box::new(wake)));
}

/// Calls `answer`, and then its wakes.
pub(crate) fn together(runtime: &Handle, answer: impl FnOnce()) {
    HELD.set(Some(Vec::new()));
    answer();
    let wakes = HELD.take().unwrap_or_default();
    let is_several = wakes.len() > 1;
    let wake_all = move || wakes.into_iter().for_each(|wake| wake());
    if is_several {
        runtime.spawn(async { wake_all() });
    } else {
        wake_all();
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn wakes_wait_for_the_end_of_their_batch() {
        let (sender, mut woken) = mpsc::unbounded_channel();
        let wake = |number| {
            let sender = sender.clone();
            soon(move || sender.send(number).unwrap());
        };
        for count in 0..4 {
            together(&Handle::current(), || {
                (0..count).for_each(wake);
                assert!(woken.is_empty());
            });
            for number in 0..count {
                assert_eq!(woken.recv().await, Some(number));
            }
        }
        wake(9);
        assert_eq!(woken.try_recv(), Ok(9));
    }
}
