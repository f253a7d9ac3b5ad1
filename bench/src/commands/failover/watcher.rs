//! A watch of all keys at one member, which notes when each event arrives.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use tokio::time::sleep;
use varve_etcd_api::{KeyValue, WatchRequest};

use super::traffic::{KEYS, Traffic, longest_gap};
use crate::drivers::balancer::Balancer;
use crate::drivers::etcd::{WATCH, framed, next_chunk, next_events};
use crate::tuning::{
    LATE_AFTER, MISSED_EVENT_TIMEOUT, MISSING_EVENTS_POLL_INTERVAL, RECONNECT_BACKOFF,
};

pub(super) struct TimedWatcher<'a> {
    traffic: &'a Traffic,
    /// The time at which the watch event for each key arrived.
    arrivals: RefCell<BTreeMap<Vec<u8>, Instant>>,
    /// The revision of the last event that the watcher received. A reopened watch resumes after it.
    revision: Cell<i64>,
}

impl<'a> TimedWatcher<'a> {
    pub(super) fn new(traffic: &'a Traffic) -> Self {
        Self {
            traffic,
            arrivals: RefCell::default(),
            revision: Cell::new(0),
        }
    }

    /// Watches from the first revision on. If the watch is closed, resumes it after the last event,
    /// as etcd's client does.
    pub(super) async fn run(&self, client: &Balancer) -> ! {
        loop {
            self.watch_once(client).await;
            sleep(RECONNECT_BACKOFF).await;
        }
    }

    async fn watch_once(&self, client: &Balancer) -> Option<!> {
        let mut request = WatchRequest::default();
        let create = request.create_request.get_or_insert_default();
        create.key = Bytes::from_static(KEYS.start);
        create.range_end = Bytes::from_static(KEYS.end);
        create.start_revision = self.revision.get() + 1;
        let mut body = client.stream(WATCH, framed(&request)).await?;
        let mut input = BytesMut::new();
        loop {
            input.extend_from_slice(&next_chunk(&mut body).await?);
            while let Some(response) = next_events(&mut input).ok()? {
                let changes = response.events.iter().filter_map(|event| event.kv.as_ref());
                changes.for_each(|kv| self.note(kv));
            }
        }
    }

    fn note(&self, kv: &KeyValue) {
        let revision = kv.mod_revision;
        let last = self.revision.replace(revision);
        if revision <= last {
            let problem = format!("the watch got revision {revision} after {last}");
            self.traffic.report(problem);
        }
        let mut arrivals = self.arrivals.borrow_mut();
        arrivals.insert(kv.key.to_vec(), Instant::now());
    }

    /// Waits for the events of all acknowledged puts. Reports those that do not come as a problem.
    pub(super) async fn catch_up(&self) {
        let started = Instant::now();
        while self.missed() > 0 && started.elapsed() < MISSED_EVENT_TIMEOUT {
            sleep(MISSING_EVENTS_POLL_INTERVAL).await;
        }
        if let missed @ 1.. = self.missed() {
            let problem = format!("the watch missed {missed} events");
            self.traffic.report(problem);
        }
    }

    /// Returns the number of acknowledged puts without an event.
    pub(super) fn missed(&self) -> usize {
        self.delays().iter().filter(|it| it.is_none()).count()
    }

    /// Returns the number of events that came long after the answer to their put.
    pub(super) fn late(&self) -> usize {
        let delays = self.delays().into_iter().flatten();
        delays.filter(|delay| *delay > LATE_AFTER).count()
    }

    /// Returns, for each acknowledged put, the delay from its acknowledgement to its watch event,
    /// or `None` if the event has not arrived.
    fn delays(&self) -> Vec<Option<Duration>> {
        let arrivals = self.arrivals.borrow();
        let acknowledged = self.traffic.acknowledged.borrow();
        let delay = |(key, answered)| Some(Instant::duration_since(arrivals.get(key)?, answered));
        let answers = acknowledged.iter().map(|(key, answered)| (key, *answered));
        answers.map(delay).collect()
    }

    pub(super) fn longest_silence(&self, span: &Range<Instant>) -> Duration {
        longest_gap(self.arrivals.borrow().values().copied(), span)
    }
}
