//! HTTP/2 flow control: a connection reads only a few long writes at a time.
//!
//! The others stay in their client, except for one window each. The connection's window grows by
//! those bytes, so that short calls pass. Only writes of the same connection wait for each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Buf;
use h2::server::Connection;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use varve::service::Service;

/// The bytes that a client may send ahead on one call. A longer write is *long*.
pub(crate) const CALL_WINDOW_BYTES: u32 = 256 << 10;
/// The bytes that a client may send ahead on all calls together, if none is paused.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// The most bytes of a connection's long writes in progress. They keep the log busy.
const MAX_RUNNING_BYTES: usize = 16 << 20;
/// With little memory, those writes are limited to one part in this many of the connections' budget.
const RUNNING_DIVISOR: usize = 8;

/// The long writes of one connection.
pub(crate) struct LongWrites {
    /// One permit is one byte.
    running: Arc<Semaphore>,
    most_bytes: usize,
    paused: AtomicU32,
    /// The number of paused calls for which the window has room.
    fitted: AtomicU32,
}

impl LongWrites {
    pub(crate) fn new(service: &Service) -> Arc<Self> {
        let most_bytes = MAX_RUNNING_BYTES.min(service.memory.usage().1 / RUNNING_DIVISOR);
        Arc::new(Self {
            running: Arc::new(Semaphore::new(most_bytes)),
            most_bytes,
            paused: AtomicU32::new(0),
            fitted: AtomicU32::new(0),
        })
    }

    /// Returns whether other writes wait for their turn.
    pub(crate) fn has_paused(&self) -> bool {
        self.paused.load(Ordering::Relaxed) > 0
    }

    /// Waits until a write of this length may be read. It is in progress until the permit is dropped.
    pub(crate) async fn turn(&self, length: usize) -> Option<OwnedSemaphorePermit> {
        let _pause = Pause::begin(&self.paused);
        let bytes = length.min(self.most_bytes) as u32;
        let running = Arc::clone(&self.running);
        running.acquire_many_owned(bytes).await.ok()
    }

    /// Gives the connection the window that it needs now.
    pub(crate) fn fit_window(
        &self,
        connection: &mut Connection<impl AsyncRead + AsyncWrite + Unpin, impl Buf>,
    ) {
        let paused = self.paused.load(Ordering::Relaxed);
        if self.fitted.swap(paused, Ordering::Relaxed) != paused {
            let unread = paused.saturating_mul(CALL_WINDOW_BYTES);
            let window = unread.saturating_add(CONNECTION_WINDOW_BYTES);
            // HTTP/2 allows no larger window.
            connection.set_target_window_size(window.min(i32::MAX as u32));
        }
    }
}

/// Counts a call as paused until it is dropped.
struct Pause<'a>(&'a AtomicU32);

impl<'a> Pause<'a> {
    fn begin(paused: &'a AtomicU32) -> Self {
        paused.fetch_add(1, Ordering::Relaxed);
        Self(paused)
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
