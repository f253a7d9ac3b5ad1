//! Admission control: limits how much work of one kind runs at a time. The rest waits for permits, first
//! come, first served.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use varve_types::ApiError;

use crate::tuning::PERMIT_TIMEOUT;

/// A semaphore that caps each request at its total number of permits, so that an oversized request
/// cannot wait forever.
pub(crate) struct PermitPool {
    permits: Arc<Semaphore>,
    size: u32,
}

/// Holds permits until it is dropped.
pub(crate) type Permit = OwnedSemaphorePermit;

impl PermitPool {
    /// Creates a pool with at least one permit.
    pub(super) fn new(permits: usize) -> Self {
        let size = u32::try_from(permits).unwrap_or(u32::MAX).max(1);
        Self {
            permits: Arc::new(Semaphore::new(size as usize)),
            size,
        }
    }

    /// Returns whether more than an eighth of the permits is taken.
    pub(crate) fn is_busy(&self) -> bool {
        self.permits.available_permits() < self.size as usize / 8 * 7
    }

    /// Returns `count` permits, or all permits if the pool is smaller. Fails if not enough permits
    /// are free.
    pub(crate) fn try_acquire(&self, count: usize) -> Result<Permit, ApiError> {
        let count = u32::try_from(count).unwrap_or(u32::MAX).min(self.size);
        let permit = Arc::clone(&self.permits).try_acquire_many_owned(count);
        permit.map_err(|_| ApiError::TooManyRequests)
    }

    /// Waits for `count` permits, or for all permits if the pool is smaller.
    pub(crate) async fn wait(&self, count: usize) -> Permit {
        let count = u32::try_from(count).unwrap_or(u32::MAX).min(self.size);
        match Arc::clone(&self.permits).acquire_many_owned(count).await {
            Ok(permit) => permit,
            // A pool is never closed.
            Err(_) => std::future::pending().await,
        }
    }

    /// Waits for `count` permits, or for all permits if the pool is smaller. Fails after
    /// `PERMIT_TIMEOUT`.
    pub(crate) async fn acquire(&self, count: usize) -> Result<Permit, ApiError> {
        let permit = timeout(PERMIT_TIMEOUT, self.wait(count)).await;
        permit.map_err(|_| ApiError::TooManyRequests)
    }
}
