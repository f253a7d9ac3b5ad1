//! Sends a client to another member without failing its call, while this one cannot serve it.
//!
//! A GOAWAY frame names the last call that the server may have acted on. gRPC's clients repeat later
//! ones on another connection, even writes. `h2` always names the newest call, so this module writes
//! the frame itself. The client then connects again, and uses its other members until it gets this one's
//! settings. A connection is sent away when the trouble begins, or at its first call that needs a leader.
//!
//! Invariant: a call after the last *kept* one has had no effect. Such a call has not begun, or it is a
//! range. Calls that need no leader are kept and served, so that operators can look at such a member.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use varve::metrics::Method;
use varve::service::Service;
use varve_types::ApiError;

const GOAWAY: u8 = 7;
const NO_ERROR: u32 = 0;

/// The calls of one connection that its client must not repeat.
#[derive(Default)]
pub(crate) struct TurnAway {
    last_kept: AtomicU32,
    /// Whether the client is sent away.
    is_decided: AtomicBool,
    is_sent: AtomicBool,
}

impl TurnAway {
    /// Returns whether the call of stream `id` may begin. If not, the client repeats it. `method` is only
    /// asked while the member sends its clients away, and returns `None` for a call that must begin.
    pub(crate) fn admits(
        &self,
        service: &Service,
        id: u32,
        method: impl FnOnce() -> Option<Method>,
    ) -> bool {
        if self.is_decided() {
            return false;
        }
        match service.sends_clients_away().then(method).flatten() {
            // It may be serializable.
            Some(Method::Range | Method::RangeStream) => return true,
            Some(method) if !may_be_served_alone(method) => {
                self.decide();
                return false;
            }
            _ => {}
        }
        self.last_kept.store(id, Ordering::Relaxed);
        true
    }

    /// Takes the refusal of the call of stream `id` for lack of a leader. Returns whether the client will
    /// repeat the call, so that it must get no reply.
    pub(crate) fn refused(&self, service: &Service, id: u32) -> bool {
        if service.sends_clients_away() {
            self.decide();
        }
        self.is_decided() && id > self.last_kept.load(Ordering::Relaxed)
    }

    /// Sends the client away. The calls that it has begun go on.
    pub(crate) fn decide(&self) {
        self.is_decided.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_decided(&self) -> bool {
        self.is_decided.load(Ordering::Relaxed)
    }

    /// Offers the GOAWAY frame to `write` if it is due, until that returns true.
    pub(crate) fn send(&self, write: impl FnOnce(&[u8]) -> bool) {
        if self.is_decided() && !self.is_sent.load(Ordering::Relaxed) {
            let is_sent = write(&go_away(self.last_kept.load(Ordering::Relaxed)));
            self.is_sent.store(is_sent, Ordering::Relaxed);
        }
    }
}

/// Returns whether a member without a leader, or with a stalled disk, can be of use for this method.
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
            | Authenticate
            | Watch
            | LeaseKeepAlive
    )
}

/// Encodes a GOAWAY frame (RFC 9113, section 6.8).
fn go_away(last_stream: u32) -> Vec<u8> {
    let reason = ApiError::NoLeader.to_string();
    let length = (2 * size_of::<u32>() + reason.len()) as u32;
    let mut frame = length.to_be_bytes()[1..].to_vec();
    // It has no flags, and belongs to stream 0.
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
    fn the_frame_is_golden() {
        let head = [0, 0, 29, 7, 0, 0, 0, 0, 0, 0, 0, 1, 3, 0, 0, 0, 0];
        assert_eq!(go_away(259), [&head[..], b"etcdserver: no leader"].concat());
    }
}
