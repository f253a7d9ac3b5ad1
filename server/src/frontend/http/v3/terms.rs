//! The headers `Grpc-Timeout` and `Grpc-Metadata-hasleader`, with which a client limits its wait.

use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use hyper::HeaderMap;
use tokio::time::{Instant, sleep_until};

use crate::api::{self, Failure, code};
use crate::service::{Gate, Service};
use crate::telemetry::metrics::Method;
use crate::tuning::MAX_HTTP_DEADLINE;

/// The conditions that a client sets for its call: a deadline, and whether a leader is required.
#[derive(Debug, Clone, Copy)]
pub(super) struct Terms {
    deadline: Option<Instant>,
    needs_leader: bool,
}

impl Terms {
    /// Reads the headers, and computes the deadline. Fails if the timeout is malformed.
    pub(super) fn of(headers: &HeaderMap) -> Result<Self, Failure> {
        let timeout = match headers.get("grpc-timeout") {
            Some(value) => timeout(value.as_bytes())?,
            None => None,
        };
        let has_leader = headers.get("grpc-metadata-hasleader");
        Ok(Self {
            deadline: timeout.map(|time| Instant::now() + time),
            needs_leader: has_leader.is_some_and(|value| value == "true"),
        })
    }

    /// Fails if the call's deadline or its requirement of a leader forbids starting it.
    pub(super) fn check(self, service: &Service) -> Result<(), Failure> {
        if self.has_expired() {
            return Err(api::deadline_exceeded());
        }
        if self.needs_leader {
            api::require_leader(service)?;
        }
        Ok(())
    }

    /// Returns the remaining time, or `None` if the client requires a leader and there is none.
    pub(super) fn patience(self, service: &Service) -> Option<Duration> {
        let left = |deadline: Instant| deadline.saturating_duration_since(Instant::now());
        let is_final = self.needs_leader && api::require_leader(service).is_err();
        (!is_final).then(|| self.deadline.map_or(Duration::MAX, left))
    }

    pub(super) fn has_expired(self) -> bool {
        self.deadline.is_some_and(|it| it <= Instant::now())
    }

    /// Runs one step of the call and returns its outcome. Fails if the call's deadline passes
    /// first.
    pub(super) async fn within<T>(
        self,
        step: Pin<&mut impl Future<Output = Result<T, Failure>>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            outcome = step => outcome,
            failure = self.expiry() => Err(failure),
        }
    }

    /// Lets a watch stream check for a leader itself, because it must report the progress of its
    /// watches before it closes. Returns the terms that the frontend still has to enforce.
    pub(super) fn leave_to(mut self, gate: &mut Gate, method: Option<Method>) -> Self {
        if method == Some(Method::Watch) {
            gate.needs_leader = std::mem::take(&mut self.needs_leader);
        }
        self
    }

    /// Waits until a stream must be closed, because its deadline has passed or its required leader
    /// is lost.
    pub(super) async fn end_of_stream(self, service: &Service) -> Failure {
        tokio::select! {
            failure = self.expiry() => failure,
            failure = api::leader_lost(service), if self.needs_leader => failure,
        }
    }

    async fn expiry(self) -> Failure {
        match self.deadline {
            Some(deadline) => sleep_until(deadline).await,
            None => pending().await,
        }
        api::deadline_exceeded()
    }
}

/// Parses the header as etcd's gateway does: an empty value or zero means no limit, and a negative
/// timeout has already expired.
fn timeout(text: &[u8]) -> Result<Option<Duration>, Failure> {
    let (is_negative, amount) = match text {
        [] => return Ok(None),
        [b'-', b'0'..=b'9', ..] => (true, &text[1..]),
        _ => (false, text),
    };
    let Some(time) = api::parse_timeout(amount) else {
        let text = format!("invalid grpc-timeout: {}", String::from_utf8_lossy(text));
        return Err(Failure::new(code::INVALID_ARGUMENT, text));
    };
    Ok(match time {
        Duration::ZERO => None,
        _ if is_negative => Some(Duration::ZERO),
        _ => Some(time.min(MAX_HTTP_DEADLINE)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_headers_are_parsed_as_by_etcds_grpc_gateway() {
        for (text, expected) in [
            ("", None),
            ("0S", None),
            ("-0S", None),
            ("+2S", Some(Duration::from_secs(2))),
            ("-2S", Some(Duration::ZERO)),
            ("9223372036854775807H", Some(MAX_HTTP_DEADLINE)),
        ] {
            assert_eq!(timeout(text.as_bytes()).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn a_timeout_header_of_up_to_four_bytes_is_valid_only_as_a_number_with_a_unit() {
        let alphabet = b"019+-. Sms\xff";
        let mut texts = vec![Vec::new()];
        for _ in 0..4 {
            let longer = |text: &Vec<u8>| alphabet.map(|byte| [&text[..], &[byte]].concat());
            texts = texts.iter().flat_map(longer).collect();
            for text in &texts {
                let (unit, number) = text.split_last().unwrap();
                let is_number = str::from_utf8(number).is_ok_and(|it| it.parse::<i64>().is_ok());
                let is_valid = is_number && b"Sm".contains(unit);
                assert_eq!(timeout(text).is_ok(), is_valid, "{}", text.escape_ascii());
            }
        }
    }
}
