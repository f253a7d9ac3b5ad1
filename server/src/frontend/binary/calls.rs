//! Counts batched requests and their replies in the metrics, under etcd's method names. Consecutive
//! requests of the same kind cost one counter update. Other requests are counted by their own
//! tasks.

use varve_protocol::{ErrorCode, Flags, first_encoded};

use super::batches::is_batched;
use crate::telemetry::metrics::{Call, Method, Metrics, add};

/// The gRPC status code `UNKNOWN`, under which metrics count an error reply that cannot be decoded.
const UNKNOWN: u8 = 2;

/// The requests that have not been added to the metrics yet.
#[derive(Default)]
pub(super) struct Calls {
    /// The current run of requests with the same opcode, as (opcode, count). A run is added to the metrics in
    /// one step.
    requests: (u8, u64),
    /// The connection's watch stream (index 0) and lease keep-alive stream (index 1) in the gRPC metrics.
    /// Each counts as open from the first such request on.
    streams: [Option<Call>; 2],
    /// The byte offset in the connection's output buffer up to which replies are counted in the metrics.
    pub(super) seen: usize,
}

fn method_of(opcode: u8) -> Option<Method> {
    Method::of_request(opcode, &[]).filter(|_| is_batched(opcode))
}

impl Calls {
    /// Records a received request.
    pub(super) fn received(&mut self, metrics: &Metrics, opcode: u8) {
        if opcode != self.requests.0 {
            self.count_requests(metrics);
        }
        self.requests = (opcode, self.requests.1 + 1);
    }

    /// Adds the recorded requests to the metrics.
    pub(super) fn count_requests(&mut self, metrics: &Metrics) {
        let (opcode, count) = std::mem::take(&mut self.requests);
        match method_of(opcode) {
            Some(method) if method.is_unary() => {
                add(&metrics.own().calls.of(method).started, count)
            }
            Some(method) => {
                add(&metrics.own().calls.of(method).messages[0], count);
                let stream = &mut self.streams[usize::from(method != Method::Watch)];
                stream.get_or_insert_with(|| Call::stream(metrics, method));
            }
            None => {}
        }
    }

    /// Counts the new replies in the output.
    pub(super) fn count_replies(&mut self, metrics: &Metrics, out: &[u8]) {
        let count_run = |((opcode, code), count)| match method_of(opcode) {
            Some(method) if method.is_unary() => metrics.own().calls.handled(method, code, count),
            Some(method) => add(&metrics.own().calls.of(method).messages[1], count),
            None => {}
        };
        let mut run = ((0, 0), 0);
        while let Some((frame, length)) = first_encoded(&out[self.seen..]) {
            self.seen += length;
            let is_error = frame.header.flags.has(Flags::ERROR);
            let code = if is_error { code_of(frame.body) } else { 0 };
            if run.0 != (frame.header.opcode, code) {
                count_run(std::mem::replace(
                    &mut run,
                    ((frame.header.opcode, code), 0),
                ));
            }
            run.1 += u64::from(!frame.header.flags.has(Flags::MORE));
        }
        count_run(run);
    }

    /// Counts the streams that were aborted because the connection broke.
    pub(super) fn broke(&self, metrics: &Metrics) {
        for (stream, counter) in self.streams.iter().zip(&metrics.broken_streams) {
            add(counter, u64::from(stream.is_some()));
        }
    }
}

fn code_of(error: &[u8]) -> u8 {
    let number = error.first_chunk().copied().map(u16::from_le_bytes);
    number.map_or(UNKNOWN, |number| ErrorCode::from_number(number).grpc_code())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use varve_protocol::{Empty, WireError, encode_error, encode_put_reply, encode_reply, opcode};
    use varve_types::{ApiError, ResponseHeader};

    use super::*;

    #[test]
    fn metrics_count_each_request_once_under_its_status_code() {
        let metrics = Metrics::default();
        let mut calls = Calls::default();
        let requests = [
            opcode::PUT,
            opcode::PUT,
            opcode::STATUS,
            opcode::PUT,
            opcode::LEASE_KEEP_ALIVE,
            opcode::PING,
        ];
        for opcode in requests {
            calls.received(&metrics, opcode);
        }
        calls.count_requests(&metrics);
        let mut out = Vec::new();
        let head = ResponseHeader::default();
        encode_put_reply(&mut out, 1, &head);
        encode_put_reply(&mut out, 2, &head);
        let error = WireError::from(ApiError::NoLeader);
        encode_error(&mut out, opcode::PUT, 4, &error);
        encode_reply(&mut out, opcode::STATUS, 3, &head, &Empty);
        calls.count_replies(&metrics, &out);
        assert_eq!(calls.seen, out.len());
        let load = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
        let counts = |method| {
            let counters = metrics.own().calls.of(method);
            let handled = [0, 14].map(|code: usize| load(&counters.handled[code]));
            (load(&counters.started), handled)
        };
        assert_eq!(counts(Method::Put), (3, [2, 1]));
        assert_eq!(counts(Method::Status), (0, [0, 0]), "its task counts it");
        assert_eq!(counts(Method::LeaseKeepAlive), (1, [0, 0]));
        let renewals = &metrics.own().calls.of(Method::LeaseKeepAlive).messages[0];
        assert_eq!(load(renewals), 1);
        drop(calls);
        assert_eq!(counts(Method::LeaseKeepAlive), (1, [1, 0]));
    }
}
