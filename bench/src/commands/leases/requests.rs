//! Scripts that grant and renew leases, and put keys.

use std::iter::Cycle;
use std::ops::Range;
use std::time::Instant;

use varve_client::RawConnection;
use varve_protocol::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, Request, decode_reply};
use varve_types::{LeaseGrantRequest, PutRequest};

use crate::drivers::script::Script;

/// The time to live, in seconds, of leases that must not expire during the benchmark.
pub(super) const LONG_TTL: i64 = 24 * 3600;
/// The prefix of the key of an expiring lease. The lease's id follows it.
pub(super) const EXPIRING: &[u8] = b"expiring/";
/// Number of distinct keys that the put load ([`Puts`]) cycles through.
const PUT_KEYS: u64 = 10_000;

/// A load script that grants leases with consecutive ids above `last`.
pub(super) struct Grants {
    pub(super) last: i64,
    pub(super) ttl: i64,
}

impl Script for Grants {
    fn send(&mut self, request: u64, _due: Instant, link: &mut RawConnection) -> i64 {
        self.last += 1;
        let id = self.last;
        let ttl = self.ttl;
        link.queue(request, &Request::LeaseGrant(LeaseGrantRequest { id, ttl }));
        id
    }
}

/// A load script that attaches one key to each lease whose id is above the given one.
pub(super) struct Attachments(pub(super) i64);

impl Script for Attachments {
    fn send(&mut self, request: u64, _due: Instant, link: &mut RawConnection) -> i64 {
        self.0 += 1;
        let key = [EXPIRING, &self.0.to_be_bytes()].concat();
        let mut put = PutRequest::new(&key, b"");
        put.lease = self.0;
        link.queue(request, &Request::Put(put));
        self.0
    }
}

/// A load script that sends keep-alives for the leases round-robin.
pub(super) struct KeepAlives {
    pub(super) ids: Cycle<Range<i64>>,
    /// The send time and answer time of each keep-alive, or `None` if they are not recorded.
    pub(super) times: Option<Vec<(Instant, Instant)>>,
}

impl Script for KeepAlives {
    fn send(&mut self, request: u64, due: Instant, link: &mut RawConnection) -> i64 {
        let id = self.ids.next().unwrap_or_default();
        let keep_alive = LeaseKeepAliveRequest { id };
        link.queue(request, &Request::LeaseKeepAlive(keep_alive));
        self.times.as_mut().map_or(0, |times| {
            times.push((due, due));
            times.len() as i64 - 1
        })
    }

    fn check(&mut self, position: i64, body: &[u8], now: Instant) -> Result<(), String> {
        if let Some(times) = &mut self.times {
            times[position as usize].1 = now;
        }
        match decode_reply::<LeaseKeepAliveResponse>(body) {
            Ok((_, reply)) if reply.ttl > 0 => Ok(()),
            Ok((_, reply)) => Err(format!("lease {} has expired early", reply.id)),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// A load script that puts values of 256 bytes to `PUT_KEYS` keys round-robin.
pub(super) struct Puts(pub(super) u64);

impl Script for Puts {
    fn send(&mut self, request: u64, _due: Instant, link: &mut RawConnection) -> i64 {
        self.0 += 1;
        let key = (self.0 % PUT_KEYS).to_be_bytes();
        link.queue_put(request, &key, &[self.0 as u8; 256]);
        0
    }
}
