//! Redirects a client to another member without failing its call, while this member cannot serve
//! it.
//!
//! A GOAWAY frame names the last call that the server may have acted on. gRPC clients retry later
//! calls on another connection, even writes. `h2` always names the newest call, so this module
//! writes the frame itself. The client then reconnects, and uses its other members until it gets
//! this member's SETTINGS frame. A connection is redirected when the member becomes unable to
//! serve, or after a call that needs a leader.
//!
//! A client repeats a call only once. If it has [no other member](crate::returns), it would fail with
//! gRPC's own error, and its reads would wait for each new connection. Such a client *stays*, and is
//! served as by etcd.
//!
//! For the same reason, a member that has just been isolated [hesitates](Service::hesitation). A first
//! GOAWAY then only steers the later calls away. The client's next connection opens after the
//! hesitation, so that the one retry goes to another member.
//!
//! Invariant: a call after the last *kept* call, the one that GOAWAY names, has had no effect. Such
//! a call has not begun, or it can be repeated. Calls that need no leader are served, so that
//! operators can inspect a member that redirects its clients.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use varve::service::Service;
use varve::telemetry::metrics::Method;
use varve_types::ApiError;

use crate::returns::{CallPrint, Visit};
use crate::tuning::FIRST_CALLS_PERIOD;

const GOAWAY: u8 = 7;
const NO_ERROR: u32 = 0;
const HIGHEST_STREAM: u32 = i32::MAX as u32;

/// Tracks the calls of one connection that its client must not retry elsewhere.
pub(crate) struct TurnAway {
    visit: Visit,
    last_kept: AtomicU32,
    /// Whether this member has decided to redirect the client with GOAWAY. The frame may not be sent yet.
    is_decided: AtomicBool,
    is_hesitating: AtomicBool,
    /// The stream that the last GOAWAY has named, or `u32::MAX` before the first.
    announced: AtomicU32,
    plan: Mutex<Plan>,
}

/// Whether a connection is redirected or kept, while the member redirects its clients.
#[derive(Clone, Copy)]
enum Plan {
    Open,
    /// The client is about to be redirected, unless another call shows that it has no other
    /// member.
    Leaves,
    /// The client is exempt from redirection until this time.
    Stays(Instant),
}

impl TurnAway {
    /// Creates the state of a new connection from `address`.
    pub(crate) fn new(address: &str) -> Self {
        Self {
            visit: Visit::new(address, Instant::now()),
            last_kept: AtomicU32::new(0),
            is_decided: AtomicBool::new(false),
            is_hesitating: AtomicBool::new(false),
            announced: AtomicU32::new(u32::MAX),
            plan: Mutex::new(Plan::Open),
        }
    }

    /// Registers the new call of stream `id`. `method` is `None` for a call that must not be
    /// redirected. Returns whether the call must ask [`TurnAway::redirects`] before it starts.
    pub(crate) fn begin(&self, service: &Service, id: u32, method: Option<Method>) -> bool {
        let is_kept = match method.filter(|_| service.sends_clients_away()) {
            Some(method) if !may_be_served_alone(method) => return true,
            None | Some(Method::Alarm | Method::Defragment | Method::Snapshot) => true,
            // While a redirect is planned, do not count this call as processed. GOAWAY would then
            // count all earlier calls too, including the one that is waiting to be redirected.
            Some(_) => !matches!(*self.plan.lock(), Plan::Leaves),
        };
        if is_kept {
            self.keep(id);
        }
        false
    }

    /// Decides whether to redirect the call of stream `id`, which this member cannot serve. Returns
    /// true if the client will retry the call, which must then get no reply. Otherwise the call
    /// continues here.
    pub(crate) async fn redirects(&self, service: &Service, id: u32, call: CallPrint) -> bool {
        if let Plan::Leaves = self.make_plan(id, call) {
            // Wait for further calls. A retried call would show that the client has no other
            // member.
            sleep(FIRST_CALLS_PERIOD).await;
            self.hesitate(service, &call).await;
            let mut plan = self.plan.lock();
            match *plan {
                Plan::Leaves if service.sends_clients_away() => self.decide(),
                Plan::Leaves => *plan = Plan::Open,
                Plan::Open | Plan::Stays(_) => {}
            }
        }
        self.keep(id);
        id > self.last_kept.load(Ordering::Relaxed)
    }

    /// Lets a call wait for the member's recovery, while later calls are steered away.
    async fn hesitate(&self, service: &Service, call: &CallPrint) {
        let now = Instant::now();
        let time = service.hesitation(call.deadline.map_or(Duration::MAX, |it| it - now));
        if time.is_zero() || !matches!(*self.plan.lock(), Plan::Leaves) {
            return;
        }
        if !self.is_hesitating.swap(true, Ordering::Relaxed) {
            self.visit.note_departure(Some(*call), now, time);
        }
        let _ = timeout(time, service.recovery()).await;
    }

    /// Returns the time until which a call of this client waits on its former connection.
    pub(crate) fn take_hesitation(&self) -> Option<Instant> {
        self.visit.take_hesitation()
    }

    fn make_plan(&self, id: u32, call: CallPrint) -> Plan {
        let now = Instant::now();
        let mut plan = self.plan.lock();
        if matches!(*plan, Plan::Stays(until) if now < until) {
            return *plan;
        }
        if let Some(until) = self.visit.stays_until(&call, now) {
            *plan = Plan::Stays(until);
        } else if !matches!(*plan, Plan::Leaves) {
            // Count the client's previous call as processed. Its stream ids are odd, so they differ
            // by 2.
            self.keep(id.saturating_sub(2));
            self.visit.note_departure(Some(call), now, Duration::ZERO);
            *plan = Plan::Leaves;
        }
        *plan
    }

    /// Makes GOAWAY count stream `id` as processed, unless that frame is already decided.
    fn keep(&self, id: u32) {
        if !self.is_decided() {
            self.last_kept.fetch_max(id, Ordering::Relaxed);
        }
    }

    /// Decides to redirect the client with GOAWAY. Calls that GOAWAY counts as processed continue.
    pub(crate) fn decide(&self) {
        if !self.is_decided.swap(true, Ordering::Relaxed) {
            self.visit
                .note_departure(None, Instant::now(), Duration::ZERO);
        }
    }

    pub(crate) fn is_decided(&self) -> bool {
        self.is_decided.load(Ordering::Relaxed)
    }

    /// Passes a GOAWAY frame to `write` if one is due.
    /// `write` returns whether it accepted the frame.
    pub(crate) fn send(&self, write: impl FnOnce(&[u8]) -> bool) {
        let last = if self.is_decided() {
            self.last_kept.load(Ordering::Relaxed)
        } else if self.is_hesitating.load(Ordering::Relaxed) {
            HIGHEST_STREAM
        } else {
            return;
        };
        if last < self.announced.load(Ordering::Relaxed) && write(&go_away(last)) {
            self.announced.store(last, Ordering::Relaxed);
        }
    }
}

/// Returns whether a member without a leader, or with a stalled disk, may still serve this method.
fn may_be_served_alone(method: Method) -> bool {
    use Method::*;
    matches!(
        method,
        Status
            | MemberList
            | Alarm
            | Hash
            | HashKV
            | Snapshot
            | Defragment
            | Watch
            | LeaseKeepAlive
    )
}

/// Encodes a GOAWAY frame (RFC 9113, section 6.8).
fn go_away(last_stream: u32) -> Vec<u8> {
    let reason = ApiError::NoLeader.to_string();
    let length = (2 * size_of::<u32>() + reason.len()) as u32;
    let mut frame = length.to_be_bytes()[1..].to_vec();
    // The frame has no flags, and belongs to stream 0.
    frame.extend_from_slice(&[GOAWAY, 0, 0, 0, 0, 0]);
    frame.extend_from_slice(&last_stream.to_be_bytes());
    frame.extend_from_slice(&NO_ERROR.to_be_bytes());
    frame.extend_from_slice(reason.as_bytes());
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_goaway_frame_matches_its_golden_bytes() {
        let head = [0, 0, 29, 7, 0, 0, 0, 0, 0, 0, 0, 1, 3, 0, 0, 0, 0];
        assert_eq!(go_away(259), [&head[..], b"etcdserver: no leader"].concat());
    }
}
