//! HTTP/2 flow control: a connection reads only a few long writes at a time.
//!
//! The others stay in their client, except for one window each. The connection's window grows by
//! those bytes, so that short calls pass. Only writes of the same connection wait for each other.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Buf;
use h2::server::Connection;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use varve::service::Service;

use crate::tuning::{MIN_TURN_WAIT, UPLOAD_SILENCE};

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
    uploads: Mutex<UploadClock>,
}

/// Measures the time in which bytes of the long writes in progress were arriving.
struct UploadClock {
    total: Duration,
    last_arrival: Instant,
}

impl LongWrites {
    pub(crate) fn new(service: &Service) -> Arc<Self> {
        Self::of_bytes(MAX_RUNNING_BYTES.min(service.memory.usage().1 / RUNNING_DIVISOR))
    }

    fn of_bytes(most_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            running: Arc::new(Semaphore::new(most_bytes)),
            most_bytes,
            paused: AtomicU32::new(0),
            fitted: AtomicU32::new(0),
            uploads: Mutex::new(UploadClock {
                total: Duration::ZERO,
                last_arrival: Instant::now(),
            }),
        })
    }

    /// Returns whether other writes wait for their turn.
    pub(crate) fn has_paused(&self) -> bool {
        self.paused.load(Ordering::Relaxed) > 0
    }

    /// Waits until a write of this length may be read. It is in progress until the permit is dropped.
    /// Returns `None` once the write has waited for the node for `limit`. The time in which earlier writes
    /// are still arriving does not count, because it is the client's link that delays them.
    pub(crate) async fn turn(
        &self,
        length: usize,
        limit: Duration,
    ) -> Option<OwnedSemaphorePermit> {
        let _pause = Pause::begin(&self.paused);
        let bytes = length.min(self.most_bytes) as u32;
        let mut turn = pin!(Arc::clone(&self.running).acquire_many_owned(bytes));
        let began = Instant::now();
        let uploaded_before = self.uploads.lock().total;
        loop {
            let excused = self.uploads.lock().total - uploaded_before;
            let left = (limit + excused).checked_sub(began.elapsed())?;
            if let Ok(permit) = timeout(left.max(MIN_TURN_WAIT), &mut turn).await {
                return permit.ok();
            }
        }
    }

    /// Notes that a write in progress has got the bytes for which it began to wait at `awaited`.
    pub(crate) fn note_arrival(&self, awaited: Instant) {
        let mut clock = self.uploads.lock();
        let waited = awaited.max(clock.last_arrival).elapsed();
        clock.total += waited;
        clock.last_arrival = Instant::now();
    }

    /// Returns whether no write in progress has got a byte for [`UPLOAD_SILENCE`].
    pub(crate) fn is_silent(&self) -> bool {
        self.uploads.lock().last_arrival.elapsed() >= UPLOAD_SILENCE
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

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_paused_write_times_out_by_the_time_in_which_no_earlier_one_was_arriving() {
        let writes = LongWrites::of_bytes(10);
        let limit = Duration::from_secs(7);
        let _never_answered = writes.turn(10, limit).await.unwrap();
        let began = Instant::now();
        let slow_link = async {
            for _ in 0..30 {
                let awaited = Instant::now();
                sleep(Duration::from_secs(1)).await;
                writes.note_arrival(awaited);
            }
        };
        let (turn, ()) = tokio::join!(writes.turn(1, limit), slow_link);
        assert!(turn.is_none());
        assert_eq!(began.elapsed().as_secs(), 37);
    }
}
