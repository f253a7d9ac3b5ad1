//! Memory accounting for a connection whose concurrent requests use one share of the client memory
//! budget.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use varve_types::ApiError;

use super::{ClientMemory, Share};
use crate::telemetry::metrics::{Metrics, add};
use crate::tuning::{MEMORY_RETRY_INTERVAL, REPLY_MEMORY_TIMEOUT};

/// The memory account of a connection whose requests run concurrently.
pub struct Account {
    balance: Mutex<Balance>,
    memory: Arc<ClientMemory>,
    metrics: Arc<Metrics>,
}

struct Balance {
    /// The connection's reservation in the node's client memory budget, resized as memory is charged to the
    /// connection.
    share: Share,
    /// Total bytes of memory that are currently charged to the connection.
    charged: usize,
}

/// Memory that is charged to an account. Dropping the charge releases it.
pub struct Charge {
    account: Arc<Account>,
    bytes: usize,
}

impl Account {
    /// Opens an empty account.
    pub fn new(memory: &Arc<ClientMemory>, metrics: &Arc<Metrics>) -> Arc<Self> {
        Arc::new(Self {
            balance: Mutex::new(Balance {
                share: Share::new(Arc::clone(memory)),
                charged: 0,
            }),
            memory: Arc::clone(memory),
            metrics: Arc::clone(metrics),
        })
    }

    /// Returns whether the client memory of the node [is scarce](ClientMemory::is_scarce).
    pub(crate) fn is_memory_scarce(&self) -> bool {
        self.memory.is_scarce()
    }

    /// Reserves memory. Fails if the budget is exhausted.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Result<Charge, ApiError> {
        let account = Arc::clone(self);
        let mut charge = Charge { account, bytes: 0 };
        charge.cover(bytes).map(|()| charge)
    }

    /// Reserves memory as soon as it is available. Counts as one refusal in the metrics if it has
    /// to wait.
    pub(crate) async fn wait(self: &Arc<Self>, bytes: usize) -> Charge {
        match self.charge(bytes) {
            Ok(charge) => charge,
            Err(_) => Box::pin(self.wait_for_release(bytes)).await,
        }
    }

    async fn wait_for_release(self: &Arc<Self>, bytes: usize) -> Charge {
        let account = Arc::clone(self);
        let mut charge = Charge { account, bytes: 0 };
        loop {
            let released = self.memory.releases.next();
            if charge.resize(bytes) {
                return charge;
            }
            released.await;
            if charge.resize(bytes) {
                return charge;
            }
            // Sleep first, because busy connections release small amounts of memory all the time,
            // and thousands of watches may be waiting.
            tokio::time::sleep(MEMORY_RETRY_INTERVAL).await;
        }
    }

    /// Reserves memory for a reply until the client has read it. Fails if none is available.
    pub(crate) fn keep(self: &Arc<Self>, bytes: Vec<u8>) -> Result<Bytes, ApiError> {
        Ok(self.charge(bytes.capacity())?.hold(bytes))
    }

    /// Reserves memory for a further part of a reply, until the client has read it. Waits for a
    /// while if none is available, because the reply would otherwise have to be aborted.
    pub(crate) async fn keep_soon(self: &Arc<Self>, bytes: Vec<u8>) -> Result<Bytes, ApiError> {
        let charge = tokio::time::timeout(REPLY_MEMORY_TIMEOUT, self.wait(bytes.capacity())).await;
        Ok(charge.map_err(|_| ApiError::TooManyRequests)?.hold(bytes))
    }
}

/// A buffer with the charge for its memory.
struct HeldBytes(
    Vec<u8>,
    #[expect(dead_code, reason = "it is dropped")] Charge,
);

impl AsRef<[u8]> for HeldBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Charge {
    /// Returns the size of the charge.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Attaches this charge to `bytes` until they are dropped. Resizes the charge to match, if the
    /// budget allows.
    pub fn hold(mut self, bytes: Vec<u8>) -> Bytes {
        if self.bytes != bytes.capacity() {
            let _ = self.cover(bytes.capacity());
        }
        Bytes::from_owner(HeldBytes(bytes, self))
    }

    /// Reserves or releases memory so that the charge has this size. Fails and changes nothing if
    /// the budget is exhausted.
    pub fn cover(&mut self, bytes: usize) -> Result<(), ApiError> {
        if !self.resize(bytes) {
            add(&self.account.metrics.memory_refusals, 1);
            return Err(ApiError::TooManyRequests);
        }
        Ok(())
    }

    /// Reserves or releases memory so that the charge is `bytes`, without counting a refusal.
    /// Returns whether it succeeded.
    fn resize(&mut self, bytes: usize) -> bool {
        let mut balance = self.account.balance.lock();
        let wanted = balance.charged - self.bytes + bytes;
        if !balance.share.cover(wanted) {
            return false;
        }
        balance.charged = wanted;
        drop(balance);
        // Even if the connection's reservation keeps its size, a waiting request of the same
        // connection may fit into it now.
        if bytes < self.bytes {
            self.account.memory.releases.announce();
        }
        self.bytes = bytes;
        true
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        // Releasing memory cannot fail.
        let _ = self.cover(0);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;
    use crate::telemetry::metrics::get;

    const BUDGET: usize = 1 << 20;

    #[tokio::test]
    async fn freeing_memory_wakes_every_waiter_immediately() {
        let memory = ClientMemory::new(2 * BUDGET);
        let metrics = Arc::default();
        let mut all = Share::new(Arc::clone(&memory));
        assert!(all.cover(BUDGET));
        let account = Account::new(&memory, &metrics);
        let mut first = pin!(account.wait(BUDGET / 2));
        let mut second = pin!(account.wait(BUDGET / 2));
        assert!(first.as_mut().now_or_never().is_none());
        assert!(second.as_mut().now_or_never().is_none());
        assert!(
            account.wait(BUDGET).now_or_never().is_none(),
            "and gives up"
        );
        drop(all);
        let charges = [first.now_or_never(), second.now_or_never()];
        assert!(charges.iter().all(Option::is_some));
        assert_eq!(memory.usage().0, BUDGET);
        assert_eq!(get(&metrics.memory_refusals), 3);
    }

    #[tokio::test]
    async fn freeing_memory_wakes_an_accounts_waiters_even_if_its_reservation_is_unchanged() {
        let memory = ClientMemory::new(2 * BUDGET);
        let account = Account::new(&memory, &Arc::default());
        let _most = account.charge(BUDGET - 100).unwrap();
        let rest = account.charge(100).unwrap();
        let mut waiter = pin!(account.wait(100));
        assert!(waiter.as_mut().now_or_never().is_none());
        drop(rest);
        assert_eq!(memory.usage().0, BUDGET);
        assert!(waiter.now_or_never().is_some());
    }
}
