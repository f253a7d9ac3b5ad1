//! Watches. A stream carries the requests and the events of several watches, which take turns.
//!
//! Invariants:
//! - All events of a revision are in one message, unless the client allows fragments.
//! - Events are read only once the client and the node have room for them. Until then they wait in the
//!   store.
//! - A progress notification is sent after all events up to its revision, and before any later
//!   event. Clients resume from that revision, so they would lose or repeat events otherwise.
//! - Before the member cancels a watch, it reports the watch's progress. A quiet watch would
//!   otherwise resume at the revision of its last event, which may be compacted by now. A busy
//!   watch needs no report, and Kubernetes would pass it on as a bookmark, also to clients that
//!   have asked for none.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;
use varve_etcd_api::protobuf::watch_event;
use varve_etcd_api::{Enum, Event, Filter, WatchCreateRequest, WatchRequest, WatchResponse};
use varve_protocol::{self as protocol, Request, WireError};
use varve_types::{ApiError, EventRef};

use super::leader::{dismissal, leader_lost};
use super::{Failure, Out, Requests, code};
use crate::history::watch::{QuietReport, Subscriber};
use crate::memory::Charge;
use crate::service::{Gate, Guarded, Resumption, Service, WatchCursor};
use crate::telemetry::metrics::{CODES, Kind, Kinds, add, subtract};

/// Soft size limit in bytes of a watch response, which is split only between revisions. Many clients refuse
/// messages above 4 MiB.
const MESSAGE_BYTES: usize = 1 << 20;
/// Soft size limit in bytes of a watch response while memory is scarce, for both live and past events.
/// Responses are split only between revisions.
const SCARCE_MESSAGE_BYTES: usize = 32 << 10;
/// Number of past events up to which a new watch replays them in one response, even above the usual size
/// limit. etcd's clients expect them together.
const HISTORY_EVENTS: usize = 100;
/// Soft size limit in bytes of a watch response that replays a small number of past events. It is high
/// because etcd's clients expect them in one response.
const HISTORY_BYTES: usize = 16 << 20;
/// Maximum size in bytes of one fragment of a watch response, unless its only event is larger. It equals
/// etcd's default request size limit.
const FRAGMENT_BYTES: usize = 1536 << 10;
/// Room for the prefix and the fields of a watch response, and for the tags of an event.
const SPARE_BYTES: usize = 128;
/// etcd's reason for refusing a watch whose id is in use.
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
/// The watch id in responses that belong to no single watch: refusals to create one, and progress
/// notifications for the whole stream.
const NO_WATCH: i64 = -1;

/// Serves a watch stream until the client disconnects, even after its last request and its last
/// watch.
pub async fn watch(
    gate: &Gate,
    requests: Requests<WatchRequest>,
    out: &Out<WatchResponse>,
) -> Result<(), Failure> {
    // Permissions are checked for each watch separately.
    let any = Request::Watch(protocol::WatchRequest::default());
    let service = gate.admit_if(&any, &|_| Ok(())).await?;
    add(&service.metrics.watch_streams, 1);
    let mut stream = WatchCall {
        service,
        out,
        watches: BTreeMap::new(),
        ready: Arc::default(),
        next_id: 0,
        flushed: 0,
        proven: None,
        needs_leader: gate.needs_leader,
    };
    let Err(mut failure) = stream.serve(gate, requests).await;
    if failure.code == ApiError::InvalidAuthToken.grpc_code() {
        // Report an invalid token as `Unavailable`, the only code after which etcd's clients log in
        // again and open a new stream.
        failure.code = code::UNAVAILABLE;
    }
    for (id, open) in std::mem::take(&mut stream.watches) {
        stream.report_end(id, &open).await?;
    }
    Err(failure)
}

/// The watches of a stream that may have events to send.
#[derive(Default)]
struct Ready {
    ids: Mutex<BTreeSet<u64>>,
    signal: Notify,
}

impl Subscriber for Ready {
    fn wake(&self, watches: &[u64]) {
        self.ids.lock().extend(watches);
        self.signal.notify_one();
    }
}

struct WatchCall<'s> {
    service: &'s Service,
    out: &'s Out<WatchResponse>,
    watches: BTreeMap<i64, OpenWatch>,
    ready: Arc<Ready>,
    /// The next candidate id for a watch whose client did not choose an id.
    next_id: i64,
    /// The revision up to which only the ready watches can have unsent events, by the last progress request.
    flushed: i64,
    /// The client of the last admitted watch, and the key that signed tokens then.
    proven: Option<(Guarded, Vec<u8>)>,
    needs_leader: bool,
}

impl WatchCall<'_> {
    /// Handles requests and sends events until the stream must be closed.
    async fn serve(
        &mut self,
        gate: &Gate,
        mut requests: Requests<WatchRequest>,
    ) -> Result<!, Failure> {
        let interval = self.service.limits.progress_interval;
        let mut report = pin!(sleep(interval));
        let mut lost = pin!(leader_lost(self.service));
        loop {
            tokio::select! {
                Some(request) = requests.recv() => self.take(gate, request).await?,
                () = self.ready.signal.notified() => self.send_events().await?,
                () = &mut report => {
                    self.report_quiet().await?;
                    report.set(sleep(interval));
                }
                failure = &mut lost, if self.needs_leader => return Err(failure),
            }
        }
    }

    async fn take(&mut self, gate: &Gate, request: WatchRequest) -> Result<(), WireError> {
        if let Some(create) = request.create_request {
            let mut kinds = Kinds::default();
            kinds[Kind::Watch as usize] = 1;
            self.service.metrics.own().count_requests(&kinds);
            if let Err(cancel_reason) = self.create(gate, &create).await? {
                let refused = WatchResponse {
                    canceled: true,
                    cancel_reason,
                    ..self.created(NO_WATCH, self.revision())
                };
                self.out.send(refused).await?;
            }
        } else if let Some(cancel) = request.cancel_request {
            if self.watches.remove(&cancel.watch_id).is_some() {
                let mut last = message(self.service, self.revision(), cancel.watch_id);
                last.canceled = true;
                self.out.send(last).await?;
            }
        } else if request.progress_request.is_some() {
            self.report_all().await?;
        }
        Ok(())
    }

    fn revision(&self) -> i64 {
        self.service.node.view().revision()
    }

    fn created(&self, id: i64, revision: i64) -> WatchResponse {
        let mut first = message(self.service, revision, id);
        first.created = true;
        first
    }

    /// Returns the client, if it may make `request`. A stream cannot renew its token, so its user stays
    /// logged in if the key that signs tokens is replaced. A revocation still holds.
    async fn admit(&mut self, gate: &Gate, request: &Request<'_>) -> Result<Guarded, WireError> {
        let auth = self.service.node.auth();
        let admitted = match (gate.again().await, &self.proven) {
            (Ok(gate), _) => gate,
            (Err(error), Some((client, key)))
                if error.api() == Some(ApiError::InvalidAuthToken) && key != auth.secret() =>
            {
                return Gate::new(client.clone()).admit_like(request).await.cloned();
            }
            (Err(error), _) => return Err(error),
        };
        let client = admitted.admit_like(request).await?;
        if auth.is_enabled() {
            self.proven = Some((client.clone(), auth.secret().to_vec()));
        }
        Ok(client.clone())
    }

    /// Opens a watch, or returns the reason why it is refused. An error closes the stream.
    async fn create(
        &mut self,
        gate: &Gate,
        create: &WatchCreateRequest,
    ) -> Result<Result<(), String>, WireError> {
        let request = protocol::WatchRequest {
            key: Some(&*create.key)
                .filter(|it| !it.is_empty())
                .unwrap_or(&[0]),
            range_end: &create.range_end,
            start_revision: create.start_revision,
            prev_kv: create.prev_kv,
            no_put: create.filters.contains(&Enum::of(Filter::NoPut)),
            no_delete: create.filters.contains(&Enum::of(Filter::NoDelete)),
            ..protocol::WatchRequest::default()
        };
        if request.start_revision < 0 {
            return Ok(Err(ApiError::Compacted.to_string()));
        } else if request.range().is_empty() {
            return Ok(Err(EMPTY_RANGE.to_owned()));
        } else if create.watch_id != 0 && self.watches.contains_key(&create.watch_id) {
            return Ok(Err(DUPLICATE_ID.to_owned()));
        }
        let client = match self.admit(gate, &Request::Watch(request)).await {
            Ok(client) => client,
            Err(error) if is_about_user(&error) => return Ok(Err(reason(&error))),
            Err(error) => return Err(error),
        };
        let mut id = create.watch_id;
        if id == 0 {
            id = (self.next_id..)
                .find(|id| !self.watches.contains_key(id))
                .unwrap_or(0);
            self.next_id = id + 1;
        }
        let resumption = if gate.resumes_watches {
            Resumption::Automatic
        } else {
            Resumption::Uncertain
        };
        let ready = self.ready.clone();
        let cursor =
            match WatchCursor::open(&client, &request, resumption, ready, id.cast_unsigned()) {
                Ok(cursor) => cursor,
                Err(error) if error.api() == Some(ApiError::Compacted) => {
                    self.out.send(self.created(id, self.revision())).await?;
                    return self
                        .out
                        .send(canceled(self.service, id, &error))
                        .await
                        .map(Ok);
                }
                Err(error) => return Ok(Err(error.message)),
            };
        let created = match create.start_revision {
            0 => cursor.revision(),
            _ => self.revision(),
        };
        let open = OpenWatch {
            // Subtract 1 for a gRPC watch without a start revision. etcd's clients resume such a
            // watch at the revision of the `created` response, not after it, and so would wrongly
            // receive that revision's event.
            told: cursor.revision() - i64::from(create.start_revision == 0 && gate.is_grpc),
            is_inside_message: false,
            cursor,
            created,
            fragments: create.fragment,
            report: QuietReport::new(create.progress_notify),
        };
        self.watches.insert(id, open);
        self.ready.wake(&[id.cast_unsigned()]);
        self.out.send(self.created(id, created)).await.map(Ok)
    }

    /// Sends one response for each watch of the stream that has pending events.
    async fn send_events(&mut self) -> Result<(), WireError> {
        let ready = std::mem::take(&mut *self.ready.ids.lock());
        for id in ready {
            self.send(id.cast_signed(), i64::MAX).await?;
        }
        Ok(())
    }

    /// Sends the next message of a watch, with events up to revision `last`. Cancels the watch if
    /// that fails. Returns whether more events up to `last` may remain.
    async fn send(&mut self, id: i64, last: i64) -> Result<bool, WireError> {
        let Some(open) = self.watches.get_mut(&id) else {
            return Ok(false);
        };
        match open.send(self.service, id, last, self.out).await {
            Ok(is_settled) => {
                if !is_settled {
                    self.ready.wake(&[id.cast_unsigned()]);
                    tokio::task::yield_now().await;
                }
                Ok(open.cursor.revision() < last)
            }
            // The whole stream is closed, because clients do not resume a canceled watch.
            Err(error) if error.api() == Some(ApiError::NoLeader) => {
                Err(dismissal(self.service, self.needs_leader).into())
            }
            Err(error)
                if matches!(
                    error.api(),
                    Some(ApiError::Stopped | ApiError::InvalidAuthToken)
                ) =>
            {
                Err(error)
            }
            Err(error) => {
                let is_resumable = error.api() != Some(ApiError::Compacted);
                if let Some(open) = self.watches.remove(&id).filter(|_| is_resumable) {
                    self.report_end(id, &open).await?;
                }
                self.out.send(canceled(self.service, id, &error)).await?;
                Ok(false)
            }
        }
    }

    /// Answers a progress request. As in etcd, no progress is reported while a watch has a later start
    /// revision, because its client would then resume before that start revision.
    async fn report_all(&mut self) -> Result<(), WireError> {
        let announced = self.service.hub.announced();
        let revision = self.revision();
        if self.watches.values().any(|open| open.is_after(revision)) {
            return Ok(());
        }
        let unsent: Vec<_> = if revision <= announced.max(self.flushed) {
            let ready = self.ready.ids.lock();
            ready.iter().map(|id| id.cast_signed()).collect()
        } else {
            self.watches.keys().copied().collect()
        };
        for id in unsent {
            while self.send(id, revision).await? {}
        }
        self.flushed = revision;
        let progress = message(self.service, revision, NO_WATCH);
        self.out.send(progress).await
    }

    /// Sends the events of a watch up to the newest revision, and then reports that revision as its
    /// progress, unless it starts later.
    async fn report(&mut self, id: i64) -> Result<(), WireError> {
        let revision = self.revision();
        if (self.watches.get(&id)).is_none_or(|open| open.is_after(revision)) {
            return Ok(());
        }
        while self.send(id, revision).await? {}
        if self.watches.contains_key(&id) {
            self.out.send(message(self.service, revision, id)).await?;
        }
        Ok(())
    }

    /// Tells the client at which revision to resume a watch that is being closed, unless the client
    /// already knows a suitable revision.
    async fn report_end(&self, id: i64, open: &OpenWatch) -> Result<(), WireError> {
        if !open.cursor.needs_report(open.told) || open.is_inside_message {
            return Ok(());
        }
        let revision = open.cursor.resume_revision();
        self.out.send(message(self.service, revision, id)).await
    }

    /// Reports the progress of the watches that asked for notifications and had no events since the
    /// last call.
    async fn report_quiet(&mut self) -> Result<(), WireError> {
        let mut quiet = Vec::new();
        for (id, open) in &mut self.watches {
            if open.report.end_interval() {
                quiet.push(*id);
            }
        }
        for id in quiet {
            self.report(id).await?;
        }
        Ok(())
    }
}

impl Drop for WatchCall<'_> {
    fn drop(&mut self) {
        subtract(&self.service.metrics.watch_streams, 1);
    }
}

struct OpenWatch {
    cursor: WatchCursor,
    /// The store's revision when the watch was created.
    created: i64,
    /// The last revision of this watch that the client knows, usually from the last event sent. etcd's
    /// clients resume after it when they reconnect.
    told: i64,
    /// Whether this watch has read events that it has not yet sent in a complete response. If so,
    /// it must not report its progress when it is closed.
    is_inside_message: bool,
    /// Whether the client allows a large watch response to be split into fragments.
    fragments: bool,
    report: QuietReport,
}

impl OpenWatch {
    /// Returns whether the watch has passed `revision`, or starts after the next one.
    fn is_after(&self, revision: i64) -> bool {
        self.cursor.revision() > revision
    }

    /// Sends one watch response, in fragments if needed, if there are events up to revision `last`.
    /// Returns whether the watch has caught up, so that the hub will signal its next event. Fails
    /// if one revision needs more than half of the connections' memory budget, and that much is not
    /// free.
    async fn send(
        &mut self,
        service: &Service,
        id: i64,
        last: i64,
        out: &Out<WatchResponse>,
    ) -> Result<bool, WireError> {
        let mut wanted = 0;
        let most = service.memory.usage().1 / 2;
        let mut sent = 0;
        loop {
            drop(out.turn().await);
            let mut draft = Draft {
                events: Vec::new(),
                prefix_bytes: out.prefix_bytes(),
                count: 0,
                last: None,
                length_before_last: 0,
                count_before_last: 0,
                bytes: 0,
                sent,
                charge: out.account.wait(wanted).await,
            };
            let end = self.fill(service, &mut draft, last).await;
            self.is_inside_message |= end.is_err() && draft.count > 0;
            let end = end?;
            let is_cut = matches!(end, MessageEnd::NoMemory(_)) && self.cursor.is_partial();
            if is_cut && !self.fragments {
                self.cursor.repeat_partial();
                draft.cut_after(self.cursor.revision());
            }
            let is_fragment = end == MessageEnd::Fragment || (is_cut && self.fragments);
            match end {
                _ if draft.count > 0 => {}
                MessageEnd::NoMemory(bytes) if bytes <= most => {
                    wanted = (2 * bytes).min(most);
                    continue;
                }
                MessageEnd::NoMemory(_) => return Err(ApiError::TooManyRequests.into()),
                _ => return Ok(end == MessageEnd::Complete && self.cursor.settle()),
            }
            add(&service.metrics.own().events_sent, draft.count as u64);
            let mut next = message(service, self.cursor.revision().min(last), id);
            next.fragment = is_fragment;
            self.report.note_events();
            sent += draft.bytes;
            let revision = self.cursor.revision();
            self.told = draft.last.map_or(self.told, |last| last.min(revision));
            self.is_inside_message = true;
            out.send_events(draft.charge, next, draft.events).await?;
            self.is_inside_message = is_fragment;
            if !is_fragment {
                return Ok(end == MessageEnd::Complete && self.cursor.settle());
            }
        }
    }

    /// Adds events up to revision `last` to a message. Returns why no more were added.
    async fn fill(
        &mut self,
        service: &Service,
        draft: &mut Draft,
        last: i64,
    ) -> Result<MessageEnd, WireError> {
        let is_scarce = service.memory.is_scarce();
        loop {
            let mut end = None;
            let is_complete = self.cursor.read(|event| {
                let revision = event.kv.mod_revision;
                let size = size_of_event(&event);
                let before = draft.last;
                let is_history = revision <= self.created && draft.count < HISTORY_EVENTS;
                let limit = if is_scarce {
                    SCARCE_MESSAGE_BYTES
                } else if is_history {
                    HISTORY_BYTES
                } else {
                    MESSAGE_BYTES
                };
                let is_long = before.is_some() && draft.sent + draft.bytes >= limit;
                let bytes = draft.bytes + size;
                end = if revision > last || (is_long && before != Some(revision)) {
                    Some(MessageEnd::Enough)
                } else if self.fragments && before.is_some() && bytes > FRAGMENT_BYTES {
                    Some(MessageEnd::Fragment)
                } else if bytes > draft.charge.bytes() && draft.charge.cover(bytes).is_err() {
                    Some(MessageEnd::NoMemory(bytes))
                } else {
                    draft.push(event);
                    draft.bytes = bytes;
                    return ControlFlow::Continue(());
                };
                ControlFlow::Break(())
            })?;
            // The read of events has reached its scan limit. If it found only a few events, they
            // are held back until more are found.
            let is_enough = !(1..HISTORY_EVENTS).contains(&draft.count);
            match end {
                Some(end) => return Ok(end),
                None if is_complete => return Ok(MessageEnd::Complete),
                None if is_enough && !self.cursor.is_partial() => return Ok(MessageEnd::Enough),
                None => tokio::task::yield_now().await,
            }
        }
    }
}

/// A watch response or fragment under construction: its events, their size, and their reserved
/// memory.
struct Draft {
    /// The events, encoded in protobuf, which costs a copy and no allocation for each event.
    events: Vec<u8>,
    /// The room that the frontend needs before the first event.
    prefix_bytes: usize,
    count: usize,
    /// The revision of the last event.
    last: Option<i64>,
    /// Length in bytes of this watch response's encoded events, without those of its newest revision. The
    /// response is truncated to it if that revision is incomplete.
    length_before_last: usize,
    /// Number of events in this watch response, without those of its newest revision. It becomes the count if
    /// that revision is dropped as incomplete.
    count_before_last: usize,
    bytes: usize,
    charge: Charge,
    /// Total size in bytes of the fragments of this watch response that were already sent.
    sent: usize,
}

impl Draft {
    fn push(&mut self, event: EventRef<'_>) {
        // The fields of the response follow the events in the same buffer.
        self.events.reserve(event.encoded_len() + SPARE_BYTES);
        self.events
            .resize(self.events.len().max(self.prefix_bytes), 0);
        let revision = Some(event.kv.mod_revision);
        if self.last != revision {
            self.last = revision;
            self.length_before_last = self.events.len();
            self.count_before_last = self.count;
        }
        watch_event(event, &mut self.events);
        self.count += 1;
    }

    /// Removes the events of the draft's last revision, if that is later than `revision`.
    fn cut_after(&mut self, revision: i64) {
        if self.last > Some(revision) {
            self.events.truncate(self.length_before_last);
            self.count = self.count_before_last;
        }
    }
}

/// The reason why no more events are added to a watch response.
#[derive(PartialEq)]
enum MessageEnd {
    /// There are no further events.
    Complete,
    /// Further events belong to the next watch response.
    Enough,
    /// Further events belong to the next fragment.
    Fragment,
    /// The node has no memory for the message. Holds the number of bytes needed.
    NoMemory(usize),
}

fn size_of_event(event: &EventRef<'_>) -> usize {
    size_of::<Event>() + event.encoded_len()
}

/// Builds a watch response with the given revision in its header.
fn message(service: &Service, revision: i64, watch_id: i64) -> WatchResponse {
    let header = service.header(revision, service.term());
    WatchResponse {
        header: Some((&header).into()),
        watch_id,
        ..WatchResponse::default()
    }
}

/// Returns the last message of a watch that failed.
fn canceled(service: &Service, id: i64, error: &WireError) -> WatchResponse {
    let mut last = WatchResponse {
        canceled: true,
        ..message(service, 0, id)
    };
    match error.api() {
        Some(ApiError::Compacted) => last.compact_revision = error.detail,
        _ => last.cancel_reason = reason(error),
    }
    last
}

fn is_about_user(error: &WireError) -> bool {
    error.api().is_some_and(ApiError::is_about_user)
}

/// Returns the cancel reason of a watch. An authentication or permission error is formatted as a
/// gRPC error, which makes clients log in again.
fn reason(error: &WireError) -> String {
    let code = CODES[usize::from(error.code.grpc_code())];
    let text = &error.message;
    if is_about_user(error) {
        format!("rpc error: code = {code} desc = {text}")
    } else {
        text.clone()
    }
}
