//! The state that the calls of a connection share.

use std::sync::Arc;

use varve::api::Peer;
use varve::service::{Service, Session};

use crate::deadlines::Deadlines;
use crate::finish::FiniteCalls;
use crate::flow::LongWrites;
use crate::turn_away::TurnAway;

/// The state that the calls of one connection share: the node, the client and the request batches.
pub(crate) struct CallContext {
    pub(crate) service: Arc<Service>,
    pub(crate) peer: Peer,
    pub(crate) session: Arc<Session>,
    pub(crate) serves_http: bool,
    pub(crate) is_plain: bool,
    pub(crate) turn_away: TurnAway,
    pub(crate) long_writes: Arc<LongWrites>,
    pub(crate) deadlines: Deadlines,
    pub(crate) finite_calls: FiniteCalls,
}

impl CallContext {
    pub(crate) fn new(
        service: &Arc<Service>,
        peer: Peer,
        serves_http: bool,
        is_plain: bool,
    ) -> Self {
        Self {
            service: Arc::clone(service),
            session: Session::new(service, &peer),
            turn_away: TurnAway::new(&peer.address),
            long_writes: LongWrites::new(service),
            deadlines: Deadlines::default(),
            finite_calls: FiniteCalls::default(),
            peer,
            serves_http,
            is_plain,
        }
    }
}
