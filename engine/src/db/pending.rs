//! The result of a submitted batch: [`Waiter`] sends it, [`Pending`] receives it.

use std::sync::{Arc, PoisonError};

use super::batch::WriteBatch;
use super::error::{DbError, Result};
use crate::threads::{Condvar, Mutex, lock};

struct AnswerSlot<T> {
    answer: Mutex<Option<Result<T>>>,
    answered: Condvar,
}

/// A submitted batch. Dropping this does not cancel it.
#[must_use = "only `wait` says whether the batch is durable"]
pub struct Pending<T>(Arc<AnswerSlot<T>>);

impl<T> Pending<T> {
    /// Waits until the batch is durable and visible to readers.
    ///
    /// # Errors
    /// [`DbError::Wal`] or [`DbError::Stopped`] if the store stops before the batch is applied. The
    /// batch may or may not be in the log then. The next open applies it if it is.
    /// [`DbError::DiskFull`] if the batch had to make way on a full disk. Later batches may still succeed.
    pub fn wait(self) -> Result<T> {
        let mut answer = lock(&self.0.answer);
        loop {
            if let Some(answer) = answer.take() {
                return answer;
            }
            let waited = self.0.answered.wait(answer);
            answer = waited.unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Returns whether [`Pending::wait`] would return at once.
    pub fn is_done(&self) -> bool {
        lock(&self.0.answer).is_some()
    }
}

impl<T> std::fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}

/// Sends the answer to a [`Pending`]. If the waiter is dropped before answering, it sends
/// [`DbError::Stopped`], so that no caller waits forever.
pub(super) struct Waiter<T> {
    slot: Arc<AnswerSlot<T>>,
    /// Whether the writer wants the replies to the batch's commands.
    pub(super) wants_replies: bool,
    /// Whether the store has the batch's changes already.
    pub(super) is_published: bool,
    /// Whether the batch only deletes or compacts.
    pub(super) makes_room: bool,
}

impl<T> Waiter<T> {
    pub(super) fn new(wants_replies: bool) -> (Self, Pending<T>) {
        let slot = Arc::new(AnswerSlot {
            answer: Mutex::new(None),
            answered: Condvar::new(),
        });
        let pending = Pending(Arc::clone(&slot));
        let waiter = Self {
            slot,
            wants_replies,
            is_published: false,
            makes_room: false,
        };
        (waiter, pending)
    }

    pub(super) fn of(batch: &WriteBatch, wants_replies: bool) -> (Self, Pending<T>) {
        let (mut waiter, pending) = Self::new(wants_replies);
        waiter.makes_room = !batch.is_empty() && !batch.adds();
        (waiter, pending)
    }

    pub(super) fn answer(self, answer: Result<T>) {
        *lock(&self.slot.answer) = Some(answer);
        // Dropping `self` here wakes the caller that waits for the answer.
    }
}

impl<T> Drop for Waiter<T> {
    fn drop(&mut self) {
        let why = "it stopped before the batch was applied";
        let stopped = || Err(DbError::Stopped(why.into()));
        lock(&self.slot.answer).get_or_insert_with(stopped);
        // A notification is a system call, and many callers keep only their last `Pending`.
        if Arc::strong_count(&self.slot) > 1 {
            self.slot.answered.notify_one();
        }
    }
}
