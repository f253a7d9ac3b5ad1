//! The log of slow requests, `--warning-unary-request-duration`.
//!
//! This log adds no measurements: it reuses the times that the metrics and the scheduling already
//! record. So requests that arrived together share a line.

use std::time::{Duration, Instant};

use tracing::field::debug;
use varve_engine::activity::Activity;
use varve_protocol::Request;
use varve_raft::Stages;
use varve_types::{RequestOp, TxnRequest};

use crate::telemetry::audit::key_text;
use crate::telemetry::log_limit::LogLimit;
use crate::telemetry::metrics::Method;
use crate::tuning::SLOW_REQUEST_LOG_INTERVAL;

/// Maximum bytes of a key in the log of slow requests. Longer keys are truncated.
const MAX_KEY_BYTES: usize = 256;

/// Decides which requests are logged.
#[derive(Debug)]
pub struct SlowLog {
    /// The duration above which a request counts as slow. Zero turns the log off.
    limit: Duration,
    lines: LogLimit,
}

impl SlowLog {
    /// Logs requests that take `limit` or longer.
    pub fn new(limit: Duration) -> Self {
        Self {
            limit,
            lines: LogLimit::new(SLOW_REQUEST_LOG_INTERVAL),
        }
    }

    /// Returns whether a request with this duration counts as slow.
    pub(crate) fn covers(&self, took: Duration) -> bool {
        took >= self.limit && !self.limit.is_zero()
    }

    /// Returns the log entry for a slow request, unless another was logged a moment ago.
    pub(crate) fn line(&self, method: Method, took: Duration) -> Option<Box<SlowRequest>> {
        let suppressed = self.lines.pass()?;
        let now = Instant::now();
        Some(Box::new(SlowRequest {
            method,
            took,
            suppressed,
            answered: now,
            during: Activity::since(now.checked_sub(took).unwrap_or(now)),
            subject: Subject::default(),
            others: 0,
            request_bytes: 0,
            reply_bytes: 0,
            stages: [None; 5],
            error: None,
            address: String::new(),
            user: String::new(),
        }))
    }
}

/// The keys that a request addresses. For a transaction, these are the keys of its first operation.
#[derive(Debug, Clone, Default)]
pub(crate) struct Subject {
    key: Vec<u8>,
    range_end: Vec<u8>,
}

impl Subject {
    pub(crate) fn of(request: &Request<'_>) -> Self {
        let (key, range_end) = match request {
            Request::Range(range) => (range.key, range.range_end),
            Request::Put(put) => (put.key, &b""[..]),
            Request::DeleteRange(delete) => (delete.key, delete.range_end),
            Request::Txn(txn) => first_of(txn),
            _ => Default::default(),
        };
        let [key, range_end] = [key, range_end].map(|it| it[..it.len().min(MAX_KEY_BYTES)].into());
        Self { key, range_end }
    }
}

fn first_of<'a>(txn: &TxnRequest<'a>) -> (&'a [u8], &'a [u8]) {
    let compared = txn.compare.first().map(|one| (one.key, one.range_end));
    let first = txn.success.iter().chain(&txn.failure).next();
    let first = first.map(|operation| match operation {
        RequestOp::Range(range) => (range.key, range.range_end),
        RequestOp::Put(put) => (put.key, &b""[..]),
        RequestOp::DeleteRange(delete) => (delete.key, delete.range_end),
        RequestOp::Txn(txn) => first_of(txn),
    });
    first.or(compared).unwrap_or_default()
}

/// A slow request, and where its time went.
#[derive(Debug)]
pub(crate) struct SlowRequest {
    method: Method,
    took: Duration,
    suppressed: u64,
    /// When the reply to this slow request was ready to be sent.
    answered: Instant,
    /// The node's background work during the request.
    during: Vec<Activity>,
    pub(crate) subject: Subject,
    /// Number of other requests in the same batch as this slow request. One log line stands for all of them.
    pub(crate) others: usize,
    pub(crate) request_bytes: usize,
    pub(crate) reply_bytes: usize,
    /// The time spent queueing, logging, replicating, applying and reading.
    stages: [Option<Duration>; 5],
    pub(crate) error: Option<String>,
    pub(crate) address: String,
    pub(crate) user: String,
}

impl SlowRequest {
    /// Sets the stages of a write that began at `started`.
    pub(crate) fn set_write(&mut self, started: Instant, stages: &Stages) {
        let replicated = (stages.committed - stages.sent).saturating_sub(stages.logged);
        self.stages = [
            Some(stages.sent.saturating_duration_since(started)),
            Some(stages.logged),
            Some(replicated),
            Some(stages.applied.saturating_duration_since(stages.committed)),
            None,
        ];
        // The time from the apply until the connection has accepted the reply counts as sending.
        self.answered = stages.applied;
    }

    /// Sets the stages of a read that waited for its view until `ready`.
    pub(crate) fn set_read(&mut self, started: Instant, ready: Instant) {
        self.stages[0] = Some(ready.saturating_duration_since(started));
        self.stages[4] = Some(self.answered.saturating_duration_since(ready));
    }

    /// Logs the request. `is_sent` says that the reply has just been sent.
    pub(crate) fn log(&self, is_sent: bool) {
        let shown = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let count = |count: usize| (count > 0).then_some(count);
        let (service, method, _) = self.method.labels();
        let [queue, log, replicate, apply, read] = self.stages.map(|stage| stage.map(debug));
        let during: Vec<_> = self.during.iter().map(|it| it.name()).collect();
        tracing::warn!(
            method = format!("/{service}/{method}"),
            key = shown(&key_text(&self.subject.key)),
            range_end = shown(&key_text(&self.subject.range_end)),
            others = count(self.others),
            request_bytes = count(self.request_bytes),
            reply_bytes = count(self.reply_bytes),
            took = ?self.took,
            queue,
            log,
            replicate,
            apply,
            read,
            send = is_sent.then(|| debug(self.answered.elapsed())),
            during = shown(&during.join(",")),
            error = self.error.as_deref(),
            remote = shown(&self.address),
            user = shown(&self.user),
            suppressed = (self.suppressed > 0).then_some(self.suppressed),
            "slow request"
        );
    }
}

#[cfg(test)]
mod tests {
    use varve_types::{Compare, CompareTarget, DeleteRangeRequest, PutRequest};

    use super::*;

    #[test]
    fn a_slow_transaction_is_logged_with_its_first_key() {
        let put = PutRequest {
            key: &[b'k'; 1000],
            ..PutRequest::default()
        };
        let compare = Compare::equal(b"compared", CompareTarget::Version(0));
        let mut txn = TxnRequest {
            compare: vec![compare],
            ..TxnRequest::default()
        };
        assert_eq!(Subject::of(&Request::Txn(txn.clone())).key, b"compared");
        txn.failure = vec![RequestOp::Put(put)];
        let subject = Subject::of(&Request::Txn(txn));
        assert_eq!(subject.key, [b'k'; MAX_KEY_BYTES]);
        let delete = DeleteRangeRequest::new(b"a", b"b");
        let subject = Subject::of(&Request::DeleteRange(delete));
        assert_eq!((&*subject.key, &*subject.range_end), (&b"a"[..], &b"b"[..]));
    }

    #[test]
    fn the_slow_request_log_skips_fast_requests_and_is_rate_limited() {
        let log = SlowLog::new(Duration::from_millis(300));
        assert!(!log.covers(Duration::from_millis(299)));
        assert!(log.covers(Duration::from_millis(300)));
        assert!(log.line(Method::Put, Duration::from_secs(1)).is_some());
        assert!(log.line(Method::Put, Duration::from_secs(1)).is_none());
        assert!(!SlowLog::new(Duration::ZERO).covers(Duration::MAX));
    }
}
