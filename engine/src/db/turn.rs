//! The lock of a [`super::Kv`]'s writers: a transaction holds it exclusively, and all other writers
//! share it.

use std::sync::{PoisonError, TryLockError};

use super::error::{DbError, Result};
use crate::threads::{self, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard, ThreadId, lock};

/// The writers' lock. It returns an error instead of letting a thread deadlock on itself. It
/// ignores poisoning, because a panic rolls back the transaction.
#[derive(Default)]
pub(super) struct Turns {
    lock: RwLock<()>,
    /// Held by the next thread to get `lock`. Without it, two threads that run transactions would keep all
    /// other writers out for ever, because `lock` prefers them.
    next: Mutex<()>,
    /// The thread that has a write transaction open, if any. Its lock guard ([`Turn`]) cannot move to
    /// another thread.
    holder: Mutex<Option<ThreadId>>,
}

/// A transaction's guard for the exclusive lock.
pub(super) struct Turn<'t> {
    turns: &'t Turns,
    _guard: RwLockWriteGuard<'t, ()>,
}

impl Turns {
    /// Returns whether this thread has a write transaction open.
    pub(super) fn is_held(&self) -> bool {
        *lock(&self.holder) == Some(threads::current().id())
    }

    /// Fails if this thread has a write transaction open.
    pub(super) fn check(&self) -> Result<()> {
        if self.is_held() {
            return Err(DbError::InTransaction);
        }
        Ok(())
    }

    /// Takes the lock in shared mode. Waits until an open transaction has finished.
    pub(super) fn shared(&self) -> Result<RwLockReadGuard<'_, ()>> {
        self.check()?;
        Ok(self.try_shared().unwrap_or_else(|| {
            let _next = lock(&self.next);
            self.lock.read().unwrap_or_else(PoisonError::into_inner)
        }))
    }

    /// Takes the lock in shared mode, unless a transaction is open or waits.
    pub(super) fn try_shared(&self) -> Option<RwLockReadGuard<'_, ()>> {
        match self.lock.try_read() {
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            taken => taken.ok(),
        }
    }

    /// Takes the lock in exclusive mode. Waits for all other writers.
    pub(super) fn exclusive(&self) -> Result<Turn<'_>> {
        self.check()?;
        let turns = self;
        let next = lock(&self.next);
        let _guard = self.lock.write().unwrap_or_else(PoisonError::into_inner);
        drop(next);
        *lock(&self.holder) = Some(threads::current().id());
        Ok(Turn { turns, _guard })
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        *lock(&self.turns.holder) = None;
    }
}
