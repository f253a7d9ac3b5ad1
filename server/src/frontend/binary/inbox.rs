//! The inbox through which other threads deliver results to a connection's task.
//!
//! Invariant: the connection is woken only while it waits, and only once. The thread that
//! leaves the first result takes the waker.

use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Waker};

use varve_protocol::WireError;
use varve_raft::ReadView;
use varve_types::ApiError;

use super::batches::BatchRequests;
use super::limits::LimitShare;
use super::pending_reads::Reads;
use super::task_reply::TaskReply;
use crate::history::watch::Subscriber;
use crate::runtime::wakes;
use crate::service::Committed;

/// The result of a request, which another thread or task delivers to the connection.
pub(super) enum Delivery {
    Writes(BatchRequests, Committed),
    /// A batch of linearizable reads, with the read view that answers them.
    Reads(Reads, Result<ReadView, ApiError>),
    /// The result of waiting until this member has applied every acknowledged permission change,
    /// with the number of requests that waited for it.
    Confirmed(usize, Result<(), WireError>),
    Task(TaskReply),
}

/// All results that are waiting in a connection's inbox.
#[derive(Default)]
pub(super) struct Mail {
    /// Results of finished requests for the connection to send. Each comes with the request count and bytes
    /// to subtract from the connection's in-flight totals.
    pub(super) deliveries: Vec<(LimitShare, Delivery)>,
    /// The ids of the watches that have events to send.
    pub(super) watches: Vec<u64>,
}

impl Mail {
    fn is_empty(&self) -> bool {
        self.deliveries.is_empty() && self.watches.is_empty()
    }
}

#[derive(Default)]
struct InboxState {
    mail: Mail,
    waker: Option<Waker>,
    closed: bool,
}

/// The inbox of a connection.
#[derive(Default)]
pub(crate) struct Inbox {
    state: Mutex<InboxState>,
}

impl Inbox {
    fn lock(&self) -> MutexGuard<'_, InboxState> {
        // A panic under this lock cannot leave the contents inconsistent.
        self.state.lock().unwrap_or_else(|e| e.into_inner())
    }

    fn leave(&self, put: impl FnOnce(&mut Mail)) {
        let mut state = self.lock();
        if state.closed {
            return;
        }
        put(&mut state.mail);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            wakes::soon(|| waker.wake());
        }
    }

    /// Adds a result to the inbox.
    pub(super) fn deliver(&self, load: LimitShare, delivery: Delivery) {
        self.leave(|mail| mail.deliveries.push((load, delivery)));
    }

    /// Moves the contents into `mail`, which must be empty. Returns whether there were any. Marks
    /// the task as awake, so that no thread wakes it.
    pub(super) fn take(&self, mail: &mut Mail) -> bool {
        let mut state = self.lock();
        state.waker = None;
        if state.mail.is_empty() {
            return false;
        }
        std::mem::swap(&mut state.mail, mail);
        true
    }

    /// Registers the task to be woken. Returns false if there are results already and the
    /// task must not wait.
    pub(super) fn wait(&self, context: &Context<'_>) -> bool {
        let mut state = self.lock();
        if !state.mail.is_empty() {
            return false;
        }
        state.waker = Some(context.waker().clone());
        true
    }

    /// Drops all present and future results.
    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        let mail = std::mem::take(&mut state.mail);
        state.waker = None;
        drop(state);
        // Dropping views may take long, so it happens outside the lock.
        drop(mail);
    }
}

impl Subscriber for Inbox {
    fn wake(&self, watches: &[u64]) {
        self.leave(|mail| mail.watches.extend_from_slice(watches));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Count(AtomicU32);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn several_deliveries_between_two_polls_wake_the_connection_task_once() {
        let inbox = Arc::new(Inbox::default());
        let count = Arc::new(Count::default());
        let waker = Waker::from(Arc::clone(&count));
        let context = Context::from_waker(&waker);
        let mut mail = Mail::default();
        inbox.wake(&[9]);
        assert!(!inbox.wait(&context), "there is something");
        assert!(inbox.take(&mut mail));
        mail = Mail::default();
        assert!(inbox.wait(&context));
        assert!(!inbox.take(&mut mail));
        assert!(inbox.wait(&context));
        for error in [ApiError::NoLeader, ApiError::Stopped] {
            let refused = Delivery::Reads(Reads::default(), Err(error));
            inbox.deliver(LimitShare::default(), refused);
        }
        inbox.wake(&[1, 2]);
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
        assert!(inbox.take(&mut mail));
        assert_eq!((mail.deliveries.len(), mail.watches.len()), (2, 2));
        let errors: Vec<_> = mail
            .deliveries
            .iter()
            .map(|(_, delivery)| match delivery {
                Delivery::Reads(_, Err(error)) => *error,
                _ => ApiError::Corrupt,
            })
            .collect();
        assert_eq!(errors, [ApiError::NoLeader, ApiError::Stopped]);
        inbox.close();
        inbox.wake(&[3]);
        assert!(!inbox.take(&mut Mail::default()));
    }
}
