//! A lease that is renewed in the background.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use crate::tuning::{CLOCK_POLL_INTERVAL, KEEP_ALIVE_RETRY_INTERVAL};
use crate::{Client, ClientError, boot_clock};

/// A lease that is renewed in the background, and shows the cluster that this client is alive.
///
/// If the client dies, the lease expires after its time to live, and with it all locks and
/// leaderships of the session. Clones share the lease. It is revoked when the last clone is
/// dropped, including those in a [`Lock`](crate::Lock) or [`Leadership`](crate::Leadership).
#[derive(Debug, Clone)]
pub struct Session {
    inner: Arc<SessionCore>,
}

#[derive(Debug)]
struct SessionCore {
    client: Client,
    lease: i64,
    life: Life,
    keeper: AbortHandle,
    /// A local mutex for each lock or election that this session holds or waits for, by name. The session's
    /// requests for one name share one key, so only one at a time may use it.
    queues: Mutex<HashMap<Vec<u8>, Weak<tokio::sync::Mutex<()>>>>,
}

impl Session {
    /// Opens a session that expires `ttl` after the client's last keep-alive. The time to live is
    /// rounded up to seconds, and the cluster may raise it to one and a half election timeouts.
    ///
    /// # Errors
    /// Those of [`Client::lease_grant`].
    pub async fn open(client: &Client, ttl: Duration) -> Result<Self, ClientError> {
        let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
        let asked = boot_clock();
        let granted = client.lease_grant(i64::try_from(seconds).unwrap_or(i64::MAX), 0);
        let granted = granted.await?.body;
        let client = client.clone();
        let lease = granted.id;
        let (end, known_end) = watch::channel(asked + seconds_of(granted.ttl));
        let life = Life {
            end: known_end,
            clock: boot_clock,
        };
        let keeping = {
            let client = client.clone();
            async move { keep_alive(&client, lease, end, boot_clock).await }
        };
        Ok(Self {
            inner: Arc::new(SessionCore {
                client,
                lease,
                life,
                keeper: tokio::spawn(keeping).abort_handle(),
                queues: Mutex::default(),
            }),
        })
    }

    /// Returns the lease's id. Keys with this lease are deleted at the end of the session.
    pub fn lease(&self) -> i64 {
        self.inner.lease
    }

    /// Returns whether the lease may have expired. The time counts from the moment at which the
    /// last successful keep-alive was sent, so this is true before the cluster expires the lease.
    /// The time in which the machine was suspended counts, too.
    pub fn is_lost(&self) -> bool {
        self.inner.life.is_over()
    }

    /// Waits until the session is lost. After the machine was suspended, this takes up to a second
    /// longer than [`is_lost`](Self::is_lost).
    pub async fn lost(&self) {
        let mut end = self.inner.life.end.clone();
        while end.changed().await.is_ok() {}
    }

    /// Closes the session at once, and releases all its locks and leaderships.
    ///
    /// # Errors
    /// Those of [`Client::lease_revoke`]. The session then expires after its time to live.
    pub async fn close(self) -> Result<(), ClientError> {
        self.inner.keeper.abort();
        self.inner.client.lease_revoke(self.inner.lease).await?;
        Ok(())
    }

    pub(super) fn client(&self) -> &Client {
        &self.inner.client
    }

    /// Waits until no other task of this session uses the queue `name`.
    pub(super) async fn own(&self, name: &[u8]) -> OwnedMutexGuard<()> {
        let queue = {
            let mut queues = self.inner.queues.lock();
            queues.retain(|_, queue| queue.strong_count() > 0);
            let known = queues.get(name).and_then(Weak::upgrade);
            known.unwrap_or_else(|| {
                let new = Arc::default();
                queues.insert(name.to_vec(), Arc::downgrade(&new));
                new
            })
        };
        queue.lock_owned().await
    }
}

impl Drop for SessionCore {
    fn drop(&mut self) {
        if self.keeper.is_finished() {
            return;
        }
        self.keeper.abort();
        // Without a Tokio runtime, the lease cannot be revoked, and expires by itself.
        if let Ok(runtime) = Handle::try_current() {
            let client = self.client.clone();
            let lease = self.lease;
            runtime.spawn(async move { client.lease_revoke(lease).await });
        }
    }
}

fn seconds_of(ttl: i64) -> Duration {
    Duration::from_secs(ttl.max(0).unsigned_abs())
}

/// The expiry of a lease, as far as the client knows.
#[derive(Debug)]
struct Life {
    /// The expiry time of the session's lease, as a reading of the session's clock. The channel closes when
    /// the lease is no longer renewed.
    end: watch::Receiver<Duration>,
    clock: fn() -> Duration,
}

impl Life {
    fn is_over(&self) -> bool {
        self.end.has_changed().is_err() || (self.clock)() >= *self.end.borrow()
    }
}

/// Renews a lease and publishes its expiry time. Returns once the lease has expired, or may have.
async fn keep_alive(
    client: &Client,
    lease: i64,
    end: watch::Sender<Duration>,
    clock: fn() -> Duration,
) {
    loop {
        let known_end = *end.borrow();
        let left = known_end.saturating_sub(clock());
        sleep_until(known_end - left * 2 / 3, clock).await;
        loop {
            let sent = clock();
            let attempt_timeout = known_end.saturating_sub(sent) / 2;
            let renewed = tokio::select! {
                renewed = timeout(attempt_timeout, client.lease_keep_alive(lease)) => renewed,
                // Tokio's timeout stands still while the machine is suspended, so check the boot
                // clock too.
                () = sleep_until(known_end, clock) => return,
            };
            // A reply after the known expiry does not count, because other clients may already have
            // seen the lease expire.
            if clock() >= known_end {
                return;
            }
            match renewed {
                Ok(Ok(renewed)) if renewed.body.ttl > 0 => {
                    end.send_replace(sent + seconds_of(renewed.body.ttl));
                    break;
                }
                Ok(Ok(_)) => return,
                Ok(Err(_)) => {}
                // The keep-alive has timed out, so switch to the next endpoint.
                Err(_) => client.leave_current(),
            }
            if clock() + KEEP_ALIVE_RETRY_INTERVAL >= known_end {
                return sleep_until(known_end, clock).await;
            }
            sleep(KEEP_ALIVE_RETRY_INTERVAL).await;
        }
    }
}

/// Sleeps until the clock shows `end`.
async fn sleep_until(end: Duration, clock: fn() -> Duration) {
    while let Some(left) = end.checked_sub(clock()).filter(|left| !left.is_zero()) {
        sleep(left.min(CLOCK_POLL_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::ClientConfig;

    #[test]
    fn a_session_that_expired_during_a_suspend_is_lost_as_soon_as_the_machine_resumes() {
        static SECONDS: AtomicU64 = AtomicU64::new(100);
        let (renew, end) = watch::channel(Duration::from_secs(110));
        let clock = || Duration::from_secs(SECONDS.load(Ordering::Relaxed));
        let life = Life { end, clock };
        assert!(!life.is_over());
        // Simulate a suspend: the clock jumps, but no task has run yet.
        SECONDS.store(3700, Ordering::Relaxed);
        assert!(life.is_over());
        renew.send_replace(Duration::from_secs(3710));
        assert!(!life.is_over());
        drop(renew);
        assert!(life.is_over());
    }

    /// Simulates a machine that resumes from suspend while its network is still down.
    #[tokio::test]
    async fn a_hanging_keep_alive_does_not_delay_noticing_that_the_session_expired() {
        static SECONDS: AtomicU64 = AtomicU64::new(0);
        let clock = || Duration::from_secs(SECONDS.load(Ordering::Relaxed));
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = silent.local_addr().unwrap().to_string();
        let patient = ClientConfig {
            command_timeout: Duration::from_secs(600),
            keepalive_time: Duration::from_secs(600),
            ..ClientConfig::default()
        };
        let client = Client::new(&[endpoint], patient).unwrap();
        let (end, _known_end) = watch::channel(Duration::from_secs(900));
        let keeping = tokio::spawn(async move { keep_alive(&client, 7, end, clock).await });
        // Let the keep-alive task read the clock and go to sleep before the clock jumps.
        tokio::task::yield_now().await;
        SECONDS.store(300, Ordering::Relaxed);
        let mut renewal = silent.accept().await.unwrap().0;
        renewal.read_u8().await.unwrap();
        SECONDS.store(3900, Ordering::Relaxed);
        timeout(CLOCK_POLL_INTERVAL * 5, keeping)
            .await
            .unwrap()
            .unwrap();
    }
}
