//! Limits the open connections of a port.
//!
//! A connection is *unidentified* until it has sent a gRPC call or a frame of the binary protocol.
//! On the peer port, it is unidentified until the member handshake is complete.
//!
//! Invariant: unidentified connections never lock out a new connection. At the limit, the oldest of
//! them is closed instead.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::AbortHandle;

use crate::telemetry::log_limit::LogLimit;
use crate::tuning::WARNING_INTERVAL;

/// Limit for connections to the peer port that have not completed the member handshake.
pub(crate) const MAX_UNIDENTIFIED_PEERS: usize = 64;
/// Limit for connections to the port for metrics and health checks.
pub(crate) const MAX_METRICS_CLIENTS: usize = 32;

/// The open connections of a port.
#[derive(Debug)]
pub(crate) struct Admission {
    users: &'static str,
    limit: usize,
    log_limit: LogLimit,
    open: Mutex<OpenConnections>,
}

#[derive(Debug, Default)]
struct OpenConnections {
    count: usize,
    last_number: u64,
    /// Abort handles of the unidentified connections, in order of arrival, so that the oldest can
    /// be closed at the connection limit. `None` until the connection's task is spawned.
    unidentified: BTreeMap<u64, Option<AbortHandle>>,
}

impl Admission {
    /// Admits at most `limit` connections at once. `users` describes them in the log.
    pub(crate) fn new(users: &'static str, limit: usize) -> Arc<Self> {
        Arc::new(Self {
            users,
            limit,
            log_limit: LogLimit::new(WARNING_INTERVAL),
            open: Mutex::default(),
        })
    }

    /// Calls `spawn` to start the task of a new connection, which keeps the slot as long as the
    /// connection is open. At the limit, closes the oldest unidentified connection. If there is
    /// none, `spawn` is not called. Returns whether the port was below its limit.
    pub(crate) fn admit(self: &Arc<Self>, spawn: impl FnOnce(Slot) -> AbortHandle) -> bool {
        let mut open = self.open.lock();
        let has_room = open.count < self.limit;
        if !has_room {
            let oldest = open.unidentified.pop_first();
            self.warn(match oldest {
                Some(_) => "closing the oldest one without a request",
                None => "refusing a new one",
            });
            let Some((_, task)) = oldest else {
                return false;
            };
            task.inspect(AbortHandle::abort);
        }
        open.count += 1;
        open.last_number += 1;
        let number = open.last_number;
        open.unidentified.insert(number, None);
        // Unlock first, because the task may finish, and release its slot, before `spawn` returns.
        drop(open);
        let task = spawn(Slot {
            admission: Arc::clone(self),
            number,
            is_identified: false,
        });
        if let Some(entry) = self.open.lock().unidentified.get_mut(&number) {
            *entry = Some(task);
        }
        has_room
    }

    fn warn(&self, what: &str) {
        if let Some(suppressed) = self.log_limit.pass() {
            let limit = self.limit;
            let users = self.users;
            tracing::warn!(
                suppressed,
                "{limit} connections of {users} are open: {what}"
            );
        }
    }
}

/// The slot of an admitted connection. Dropping the slot makes room for another connection.
#[derive(Debug)]
pub struct Slot {
    admission: Arc<Admission>,
    number: u64,
    is_identified: bool,
}

impl Slot {
    /// Records that the client has sent a gRPC call or a frame of the binary protocol. From then
    /// on, its connection is never closed to make room for a new one.
    pub fn identified(&mut self) {
        if !self.is_identified {
            self.is_identified = true;
            self.admission.open.lock().unidentified.remove(&self.number);
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut open = self.admission.open.lock();
        open.count -= 1;
        open.unidentified.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn at_the_connection_limit_the_oldest_connection_without_an_rpc_is_evicted() {
        let admission = Admission::new("tests", 3);
        let (ended, mut ends) = mpsc::unbounded_channel();
        let connect = |name: &'static str, is_identified: bool| {
            let ended = ended.clone();
            admission.admit(|mut slot| {
                if is_identified {
                    slot.identified();
                }
                let task = tokio::spawn(async move {
                    let _slot = slot;
                    let _ended = Ended(name, ended);
                    pending::<()>().await;
                });
                task.abort_handle()
            })
        };
        assert!(connect("member", true) && connect("first", false) && connect("second", false));
        tokio::task::yield_now().await;
        assert!(!connect("third", true));
        assert_eq!(ends.recv().await, Some("first"));
        assert!(!connect("fourth", true));
        assert_eq!(ends.recv().await, Some("second"));
        // All remaining connections are exempt from eviction, so a new one is refused.
        assert!(!connect("fifth", false));
        assert_eq!(admission.open.lock().count, 3);
    }

    /// Reports the end of a connection.
    struct Ended(&'static str, mpsc::UnboundedSender<&'static str>);

    impl Drop for Ended {
        fn drop(&mut self) {
            let _ = self.1.send(self.0);
        }
    }
}
