//! The watches of one connection.
//!
//! A watch sends while it has credit and the output has room. The watches take turns, so
//! a slow or busy one does not delay the others.

use std::collections::{HashMap, VecDeque};
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;

use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep, interval_at, sleep};
use varve_protocol::{
    Empty, ErrorCode, EventsWriter, Request, WatchRequest, WatchResponse, WireError, encode_error,
    encode_reply, encode_watch, opcode,
};
use varve_types::ApiError;

use super::Inbox;
use super::budget::PollBudget;
use super::limits::OUT_HIGH_WATER;
use crate::history::watch::{OwnedRange, QuietReport};
use crate::service::{Guarded, Resumption, Service, WatchCursor};
use crate::telemetry::metrics::{add, get, subtract};
use crate::tuning::MEMORY_RETRY_INTERVAL;

/// Maximum number of watches per connection. A watch counts once more for each KiB of its key and range end.
const MAX_WATCHES: usize = 65_536;
/// Node-wide budget in bytes for unsent watch events. Divided by the number of open watch streams and clamped
/// to 4 to 256 KiB, it gives one connection's limit, though one event always fits.
const MAX_UNSENT_BYTES: usize = 64 << 20;
const MIN_ROOM: usize = 4 << 10;
/// Maximum overhead in bytes of an event beyond its keys and values, including the header of its frame.
const EVENT_FRAMING: usize = 256;
/// Maximum number of unanswered watch progress requests per connection. Further ones are refused.
const MAX_PROGRESS: usize = 1024;
/// etcd's error for a watch id that is in use.
const DUPLICATE_ID: &str = "etcdserver: mvcc: duplicate watch ID provided on the WatchStream";

struct Watch {
    cursor: WatchCursor,
    /// The revision of the last event sent to the client. Initially, the watch's start revision minus one.
    told: i64,
    /// The watch's remaining flow-control credit: the bytes of frames that the client still accepts.
    credit: i64,
    report: QuietReport,
    /// Whether the watch is in the connection's queue of watches that may have events to send.
    queued: bool,
}

/// The watches of one connection.
pub(super) struct WatchSet {
    service: Guarded,
    inbox: Arc<Inbox>,
    watches: HashMap<u64, Watch>,
    ready: VecDeque<u64>,
    /// The number of watches as counted against the connection's limit: one each, plus one per KiB of its
    /// keys.
    weight: usize,
    /// The ids of watch progress requests, which are answered once all of the connection's watches have
    /// caught up.
    progress: Vec<u64>,
    /// The timer for periodic progress notifications. `None` until a watch asks for them.
    notices: Option<Interval>,
    /// The timer for the next attempt to get memory for events.
    retry: Option<Pin<Box<Sleep>>>,
}

impl WatchSet {
    pub(super) fn new(service: Guarded, inbox: Arc<Inbox>) -> Self {
        add(&service.metrics.watch_streams, 1);
        Self {
            service,
            inbox,
            watches: HashMap::new(),
            ready: VecDeque::new(),
            weight: 0,
            progress: Vec::new(),
            notices: None,
            retry: None,
        }
    }

    /// Sets the client's identity after a login, and checks the permissions of all watches again.
    pub(super) fn set_client(&mut self, service: &Guarded) {
        self.service = service.clone();
        (self.watches.values_mut()).for_each(|watch| watch.cursor.set_client(service));
        self.woken(&self.watches.keys().copied().collect::<Vec<_>>());
    }

    /// Handles a watch request. A request about an unknown watch gets no reply.
    pub(super) fn take(&mut self, id: u64, request: &Request<'_>, out: &mut Vec<u8>) {
        match request {
            // Reject a duplicate id with an error frame, because a `canceled` reply with this id
            // would cancel the existing watch.
            Request::Watch(_) if self.watches.contains_key(&id) => {
                let error = WireError::new(ErrorCode::MalformedBody, DUPLICATE_ID);
                encode_error(out, opcode::WATCH, id, &error);
            }
            Request::Watch(watch) => self.create(id, watch, out),
            Request::WatchCancel(cancel) => {
                self.end(cancel.watch, ApiError::WatchCanceled.into(), out);
            }
            Request::WatchCredit(credit) => {
                if let Some(watch) = self.watches.get_mut(&credit.watch) {
                    let was_starved = watch.credit <= 0;
                    watch.credit = watch.credit.saturating_add(credit.bytes.into());
                    if was_starved {
                        self.woken(&[credit.watch]);
                    }
                }
            }
            _ if self.progress.len() < MAX_PROGRESS => self.progress.push(id),
            _ => {
                let text = "too many pending progress requests";
                let error = WireError::new(ErrorCode::TooManyInFlight, text);
                encode_error(out, opcode::WATCH_PROGRESS, id, &error);
            }
        }
    }

    /// Creates a watch. If it is refused, the connection and its other watches are unaffected.
    fn create(&mut self, id: u64, request: &WatchRequest<'_>, out: &mut Vec<u8>) {
        let weight = OwnedRange::new(request.key, request.range_end).weight();
        let opened = if self.weight + weight > MAX_WATCHES {
            let text = format!(
                "the connection has too many open watches (its limit is {MAX_WATCHES}); open this \
                 one on another connection"
            );
            Err(WireError::new(ErrorCode::TooManyInFlight, text))
        } else {
            WatchCursor::open(
                &self.service,
                request,
                Resumption::Automatic,
                self.inbox.clone(),
                id,
            )
        };
        let mut header = self.service.own_header();
        let cursor = match opened {
            Ok(cursor) => cursor,
            Err(error) => {
                if error.api() == Some(ApiError::Compacted) {
                    encode_watch(out, id, &header, &WatchResponse::Created);
                }
                return encode_watch(out, id, &header, &WatchResponse::Canceled(error));
            }
        };
        if request.start_revision == 0 {
            header.revision = cursor.revision();
        }
        encode_watch(out, id, &header, &WatchResponse::Created);
        if request.progress_notify && self.notices.is_none() {
            let period = self.service.limits.progress_interval;
            let notices = (self.notices).insert(interval_at(Instant::now() + period, period));
            notices.set_missed_tick_behavior(MissedTickBehavior::Delay);
        }
        let watch = Watch {
            told: cursor.revision(),
            cursor,
            credit: Some(request.credit.into())
                .filter(|it| *it > 0)
                .unwrap_or(i64::MAX),
            report: QuietReport::new(request.progress_notify),
            queued: false,
        };
        self.weight += weight;
        self.watches.insert(id, watch);
        self.woken(&[id]);
    }

    /// Cancels a watch with this error. The reply's header has the revision after which the client
    /// can resume.
    fn end(&mut self, id: u64, error: WireError, out: &mut Vec<u8>) {
        if let Some(Watch { cursor, told, .. }) = self.watches.remove(&id) {
            self.weight -= cursor.range.weight();
            let mut header = self.service.own_header();
            header.revision = header.revision.min(cursor.resume_revision());
            // Send a progress notification before the cancellation, because clients of earlier
            // releases take their resume revision only from events and progress notifications.
            let is_resumed = matches!(error.api(), Some(ApiError::NoLeader | ApiError::Stopped))
                || error.api().is_some_and(ApiError::is_about_user);
            if is_resumed && cursor.needs_report(told) && !cursor.is_partial() {
                encode_watch(out, id, &header, &WatchResponse::Progress);
            }
            encode_watch(out, id, &header, &WatchResponse::Canceled(error));
        }
    }

    /// Marks watches that may have events to send.
    pub(super) fn woken(&mut self, watches: &[u64]) {
        for id in watches {
            if let Some(watch) = self.watches.get_mut(id)
                && !std::mem::replace(&mut watch.queued, true)
            {
                self.ready.push_back(*id);
            }
        }
    }

    /// Returns the number of unsent output bytes above which watch events are held back.
    pub(super) fn room(&self) -> usize {
        let streams = get(&self.service.metrics.watch_streams).max(1);
        (MAX_UNSENT_BYTES / streams as usize).clamp(MIN_ROOM, OUT_HIGH_WATER)
    }

    /// Sends events until `out` holds `room` bytes, `budget` is spent, or `may_grow` refuses to let
    /// `out` grow. In the last case, the task is woken later to retry.
    pub(super) fn pump(
        &mut self,
        context: &mut Context<'_>,
        out: &mut Vec<u8>,
        room: usize,
        budget: &mut PollBudget,
        mut may_grow: impl FnMut(usize) -> bool,
    ) {
        let mut has_memory = true;
        while has_memory
            && out.len() < room
            && let Some(id) = self.ready.pop_front()
        {
            let Some(watch) = self.watches.get_mut(&id) else {
                continue;
            };
            watch.queued = false;
            let may_grow = |length| {
                has_memory = may_grow(length);
                has_memory
            };
            match watch.send(&self.service, id, out, room, may_grow) {
                Ok(true) => self.woken(&[id]),
                Ok(false) => {}
                Err(error) => self.end(id, error, out),
            }
            budget.charge(PollBudget::SCAN);
            if budget.is_spent() {
                break;
            }
        }
        self.retry = (!has_memory).then(|| Box::pin(sleep(MEMORY_RETRY_INTERVAL)));
        let _ = self
            .retry
            .as_mut()
            .map(|retry| retry.as_mut().poll(context));
        self.answer_progress(out);
    }

    /// Answers progress requests, if every watch has caught up.
    fn answer_progress(&mut self, out: &mut Vec<u8>) {
        if self.progress.is_empty() || !self.ready.is_empty() {
            return;
        }
        let mut header = self.service.own_header();
        for watch in self.watches.values() {
            match watch.cursor.settled_revision() {
                Some(revision) => header.revision = header.revision.min(revision),
                None => return,
            }
        }
        for id in std::mem::take(&mut self.progress) {
            encode_reply(out, opcode::WATCH_PROGRESS, id, &header, &Empty);
        }
    }

    /// Sends progress notifications for the idle watches that asked for them, if they are due and
    /// the client reads fast enough. Returns whether they were due. If not, the task is woken when
    /// they are.
    pub(super) fn poll_notice(
        &mut self,
        context: &mut Context<'_>,
        has_room: bool,
        out: &mut Vec<u8>,
    ) -> bool {
        if (self.notices.as_mut()).is_none_or(|it| it.poll_tick(context).is_pending()) {
            return false;
        }
        for (id, watch) in &mut self.watches {
            if watch.report.end_interval()
                && has_room
                && let Some(revision) = watch.cursor.settled_revision()
            {
                let mut header = self.service.own_header();
                header.revision = header.revision.min(revision);
                encode_watch(out, *id, &header, &WatchResponse::Progress);
            }
        }
        true
    }
}

impl Drop for WatchSet {
    fn drop(&mut self) {
        subtract(&self.service.metrics.watch_streams, 1);
    }
}

impl Watch {
    /// Appends one frame of this watch's events to `out`, until `out` holds about `room` bytes. The
    /// first event may exceed both that limit and the flow-control credit, so that the watch
    /// progresses with any credit. Returns whether there may be more to send.
    fn send(
        &mut self,
        service: &Service,
        id: u64,
        out: &mut Vec<u8>,
        room: usize,
        mut may_grow: impl FnMut(usize) -> bool,
    ) -> Result<bool, WireError> {
        let Ok(credit @ 1..) = usize::try_from(self.credit) else {
            return Ok(false);
        };
        let partial = self.cursor.is_partial().then(|| self.cursor.revision() + 1);
        let start = out.len();
        let most = credit.min(room - out.len());
        let mut writer = EventsWriter::new(out, id, &service.header(0, service.term()));
        let mut never_fits = false;
        let read = self.cursor.read(|event| {
            let is_full = writer.events() > 0 && writer.body_bytes() >= most;
            let pairs = [Some(event.kv), event.prev_kv].into_iter().flatten();
            let bytes: usize = pairs.map(|kv| kv.key.len() + kv.value.len()).sum();
            never_fits = !service.memory.can_hold(bytes + EVENT_FRAMING);
            // Flush as soon as the last event of a partly sent revision has been added.
            if is_full
                || partial.is_some_and(|it| it != event.kv.mod_revision)
                || !may_grow(start + writer.body_bytes() + bytes + EVENT_FRAMING)
            {
                return ControlFlow::Break(());
            }
            writer.push(&event);
            self.told = event.kv.mod_revision;
            ControlFlow::Continue(())
        });
        let is_partial = self.cursor.is_partial();
        if read.is_err() || (writer.events() == 0 && partial.is_some() == is_partial) {
            writer.abandon();
        } else {
            add(&service.metrics.own().events_sent, writer.events().into());
            writer.set_revision(self.cursor.revision());
            self.credit -= writer.finish(is_partial) as i64;
            self.report.note_events();
        }
        if never_fits {
            let error = ApiError::TooManyRequests;
            let text = format!("{error}: an event takes over half of --client-memory-mib");
            return Err(WireError::new(ErrorCode::Api(error), text));
        }
        Ok(!(read? && self.cursor.settle()))
    }
}
