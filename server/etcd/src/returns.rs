//! Recognises a client that can reach no other member, so that redirecting it would not help.
//!
//! A member that redirects its clients delays the SETTINGS frame of each new connection. A client
//! with another working member sends its calls there meanwhile. So if a call has *waited* for the
//! SETTINGS frame, its client has no other member.
//!
//! | in the last second, the client's host was | a call has waited if |
//! |---|---|
//! | not redirected | it arrives right after the SETTINGS frame |
//! | redirected | it repeats the redirected call, with the same message and deadline |
//!
//! A busy client has new calls right after the SETTINGS frame too, so only the second row is
//! certain. After a wrong guess, calls wait that another member would have served, as they do with
//! etcd.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::tuning::{FIRST_CALLS_PERIOD, RETURN_PERIOD, SETTINGS_HOLD_PERIOD, STAY_PERIOD};

/// Maximum number of recent redirects of clients (by HTTP/2 GOAWAY) that [`DEPARTURES`] records.
const MAX_DEPARTURES: usize = 4096;

/// The clients that this process recently redirected to other members with HTTP/2 GOAWAY, oldest first.
static DEPARTURES: Mutex<VecDeque<Departure>> = Mutex::new(VecDeque::new());

struct Departure {
    host: String,
    /// The time in which the client is expected to reconnect.
    period: Range<Instant>,
    /// Fingerprint of the gRPC call that the redirected client is going to retry, if there is one.
    call: Option<CallPrint>,
    /// The time until which that call still waits here. The host's next connection takes it.
    hesitation: Option<Instant>,
}

/// The fingerprint of a call: the properties that stay the same when a client retries it.
#[derive(Clone, Copy)]
pub(crate) struct CallPrint {
    pub(crate) deadline: Option<Instant>,
    /// Hash of the call's gRPC method and the first bytes of its request, to recognise a retry.
    pub(crate) hash: u64,
}

impl CallPrint {
    fn is_like(&self, other: &Self) -> bool {
        // A new call, unlike a retry, has a deadline that is later by the delay of the SETTINGS
        // frame.
        let has_same_deadline = match (self.deadline, other.deadline) {
            (Some(one), Some(other)) => one.max(other) - one.min(other) < SETTINGS_HOLD_PERIOD / 2,
            (one, other) => one == other,
        };
        has_same_deadline && self.hash == other.hash
    }
}

/// The client host and the accept time of a connection, to recognise a redirected client that
/// reconnects.
pub(crate) struct Visit {
    host: String,
    accepted: Instant,
}

impl Visit {
    pub(crate) fn new(address: &str, accepted: Instant) -> Self {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        Self {
            host: host.to_owned(),
            accepted,
        }
    }

    /// Records that the client is redirected, and which call it is going to retry after `delay`.
    pub(crate) fn note_departure(&self, call: Option<CallPrint>, now: Instant, delay: Duration) {
        let mut departures = DEPARTURES.lock();
        let is_old = |it: &mut Departure| it.period.end + RETURN_PERIOD < now;
        while departures.pop_front_if(is_old).is_some() {}
        if departures.len() < MAX_DEPARTURES {
            departures.push_back(Departure {
                host: self.host.clone(),
                period: now..now + delay + RETURN_PERIOD,
                call,
                hesitation: (!delay.is_zero()).then_some(now + delay),
            });
        }
    }

    /// Returns the time until which a call of this client waits on its former connection. Only one
    /// connection counts as the successor, so other clients of the host are not held up.
    pub(crate) fn take_hesitation(&self) -> Option<Instant> {
        let mut departures = DEPARTURES.lock();
        let is_own = |it: &&mut Departure| {
            self.accepted < it.period.start + RETURN_PERIOD && it.host == self.host
        };
        let mut own = departures.iter_mut().filter(is_own);
        own.find_map(|it| it.hesitation.take())
    }

    /// Returns the time until which the client is exempt from redirection, if this call had to wait
    /// for the connection. The call arrives at `now`.
    pub(crate) fn stays_until(&self, call: &CallPrint, now: Instant) -> Option<Instant> {
        let departures = DEPARTURES.lock();
        let is_own = |it: &&Departure| it.period.contains(&self.accepted) && it.host == self.host;
        let mut own = departures.iter().filter(is_own).peekable();
        if own.peek().is_none() {
            let end = self.accepted + SETTINGS_HOLD_PERIOD + FIRST_CALLS_PERIOD;
            return (now < end).then_some(end);
        }
        let is_repeated = own.any(|it| it.call.is_some_and(|it| it.is_like(call)));
        is_repeated.then_some(now + STAY_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_next_connection_of_a_host_waits_for_its_hesitating_call() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let connect = |address, millis| Visit::new(address, at(millis)).take_hesitation();
        Visit::new("held:1", start).note_departure(None, start, Duration::from_secs(3));
        assert_eq!(connect("other:2", 5), None);
        assert_eq!(connect("held:2", 1500), None);
        assert_eq!(connect("held:3", 5), Some(at(3000)));
        assert_eq!(connect("held:4", 6), None);
    }

    #[test]
    fn only_a_client_whose_call_waited_for_the_delayed_settings_frame_is_not_redirected() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let opened = at(10) + SETTINGS_HOLD_PERIOD;
        let visit = |host: &str| Visit::new(&format!("{host}:40000"), at(10));
        let call = |millis: Option<u64>, hash| CallPrint {
            deadline: millis.map(at),
            hash,
        };
        let stay = |host, call| visit(host).stays_until(&call, opened);

        assert_eq!(
            stay("new", call(None, 1)),
            Some(opened + FIRST_CALLS_PERIOD)
        );
        assert_eq!(visit("new").stays_until(&call(None, 1), at(900)), None);

        visit("busy").note_departure(None, start, Duration::ZERO);
        assert_eq!(stay("busy", call(None, 1)), None);
        visit("busy").note_departure(Some(call(Some(3000), 1)), start, Duration::ZERO);
        assert_eq!(stay("busy", call(Some(3260), 1)), None);
        assert_eq!(stay("busy", call(Some(3000), 2)), None);
        assert_eq!(
            stay("busy", call(Some(3002), 1)),
            Some(opened + STAY_PERIOD)
        );

        visit("[::1]").note_departure(Some(call(None, 1)), start, Duration::ZERO);
        assert_eq!(stay("[::1]", call(None, 2)), None);
        assert_eq!(stay("[::1]", call(None, 1)), Some(opened + STAY_PERIOD));
    }
}
