//! Answers gets of single keys without a future for each.
//!
//! The linearizable gets that arrive together wait for one confirmation by the leader. Whatever is
//! unusual, such as an error, a cold value or a long wait, turns a get into an ordinary call. That
//! call goes on with the same confirmation.

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use prost::Message;
use varve::api::{self, Gate};
use varve::telemetry::metrics::Method;
use varve_etcd_api::RangeRequest;
use varve_etcd_api::protobuf::range_key;

use crate::call::{FreshCall, OpenCall};
use crate::context::CallContext;
use crate::deadlines::is_distant;
use crate::methods::{Route, text_of};
use crate::replies::{RANGE_REPLY_BYTES, message_buffer, write_prefix};

/// The request of a call that reads one key, and the gate of its client.
pub(crate) struct Get {
    gate: Gate,
    range: RangeRequest,
}

/// The gets that a connection has accepted in one turn, and has not answered.
#[derive(Default)]
pub(crate) struct GetTable<'l> {
    unconfirmed: Vec<(FreshCall<'l>, Get)>,
    unfinished: Vec<BoxFuture<'l, ()>>,
}

impl Get {
    /// Returns the get of a call, if its request has arrived and its client is known without a wait.
    pub(crate) fn of(link: &CallContext, route: Route, fresh: &mut FreshCall<'_>) -> Option<Self> {
        if route != Route::Etcd(Method::Range)
            || !fresh.call.deadline.is_none_or(is_distant)
            || !link.service.node.leaderless_for().is_zero()
        {
            return None;
        }
        let range = fresh.incoming.peek_one().filter(api::is_get)?;
        let gate = fresh.metadata.gate_at_once(link)?;
        Some(Self { gate, range })
    }

    /// Answers the call. Returns a future if there is more to do.
    fn answer<'l>(self, link: &'l CallContext, fresh: FreshCall<'l>) -> Option<BoxFuture<'l, ()>> {
        let Some(reply) = self.encode(&fresh.call) else {
            return Some(fresh.run(link).boxed());
        };
        let FreshCall { call, incoming, .. } = fresh;
        let request_bytes = incoming.longest;
        let mut charge = incoming.take_peeked();
        let covered = charge.cover(reply.capacity()).map_err(api::Failure::from);
        self.gate
            .finish(call.counted.as_ref(), request_bytes, text_of(&covered));
        let rest = call.reply(link, covered.map(|()| charge.hold(reply)))?;
        Some(rest.boxed())
    }

    fn encode(&self, call: &OpenCall) -> Option<Vec<u8>> {
        let mut out = message_buffer(RANGE_REPLY_BYTES);
        let started = call.counted.as_ref()?.started();
        api::get_at_once(&self.gate, &self.range, started, &mut out, range_key)?
            .encode_raw(&mut out);
        write_prefix(&mut out);
        Some(out)
    }
}

impl<'l> GetTable<'l> {
    /// Answers a get, or keeps it until [`GetTable::take_futures`].
    pub(crate) fn add(&mut self, link: &'l CallContext, fresh: FreshCall<'l>, get: Get) {
        if get.range.serializable || link.service.node.decides_alone() {
            self.unfinished.extend(get.answer(link, fresh));
        } else {
            self.unconfirmed.push((fresh, get));
        }
    }

    /// Returns the futures that finish the gets which were added since the last call.
    pub(crate) fn take_futures(
        &mut self,
        link: &'l CallContext,
    ) -> impl Iterator<Item = BoxFuture<'l, ()>> {
        let gets = std::mem::take(&mut self.unconfirmed);
        let batch = (!gets.is_empty()).then(|| answer_batch(link, gets).boxed());
        self.unfinished.drain(..).chain(batch)
    }
}

async fn answer_batch<'l>(link: &'l CallContext, gets: Vec<(FreshCall<'l>, Get)>) {
    let confirmation = link.session.confirm();
    let is_confirmed = tokio::select! {
        biased;
        confirmed = confirmation.wait() => confirmed.is_ok(),
        () = link.deadlines.shared_timer() => false,
    };
    let answer = |(mut fresh, get): (FreshCall<'l>, Get)| {
        fresh.metadata.confirmation = Some(confirmation.clone());
        if is_confirmed {
            get.answer(link, fresh)
        } else {
            Some(fresh.run(link).boxed())
        }
    };
    join_all(gets.into_iter().filter_map(answer)).await;
}
