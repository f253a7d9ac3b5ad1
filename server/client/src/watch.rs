//! Watches that continue after a connection breaks.

use std::collections::BTreeSet;

use tokio::time::sleep;
use varve_protocol::{
    ErrorCode, Flags, Request, WatchCancelRequest, WatchCreditRequest, WatchRequest, WatchResponse,
    WireError,
};
use varve_types::{ApiError, Event, ResponseHeader};

use crate::connection::ReplyStream;
use crate::refusal::is_refused;
use crate::tuning::WAIT_RETRY_INTERVAL;
use crate::{Answer, Client, ClientError};

/// An update from a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchUpdate {
    /// The sending member, and its revision at that time.
    pub header: ResponseHeader,
    /// Events in the order of their revisions. All events of a revision are in one
    /// update. If there are none, every event up to the header's revision has been
    /// reported.
    pub events: Vec<Event>,
}

/// A stream of the changes to a key range.
///
/// It opens at the first call of [`Watch::next`]. If the connection breaks, it continues
/// at the next endpoint after the last reported revision, so no event is lost or
/// repeated. Dropping it cancels it.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    key: Vec<u8>,
    range_end: Vec<u8>,
    request: WatchRequest<'static>,
    stream: Option<WatchStream>,
    /// Whether any node has acknowledged the creation of this watch.
    open: bool,
    over: bool,
    /// Whether the watch continues on another connection.
    resumes: bool,
    last_header: ResponseHeader,
    /// An update that arrived while [`Watch::opened`] waited for the watch to be created. The application
    /// gets it first.
    early: Option<WatchUpdate>,
    /// Endpoints that refused this watch because they are Raft learners, cleared when a node accepts it. The
    /// watch fails once all endpoints have refused.
    learners: BTreeSet<String>,
}

#[derive(Debug)]
struct WatchStream {
    replies: ReplyStream,
    /// Whether the node has acknowledged the creation of the watch on this stream.
    is_open: bool,
    /// Events that are held back until the remaining frames of their revision arrive.
    pending: Vec<Event>,
    /// Bytes that were received and not yet returned to the node as flow-control credit.
    taken: u32,
}

impl Watch {
    pub(crate) fn new(client: Client, request: &WatchRequest<'_>) -> Self {
        let window = client.config().watch_window_bytes.max(1);
        Self {
            key: request.key.to_vec(),
            range_end: request.range_end.to_vec(),
            request: WatchRequest {
                key: &[],
                range_end: &[],
                credit: window,
                ..*request
            },
            client,
            stream: None,
            open: false,
            last_header: ResponseHeader::default(),
            over: false,
            resumes: true,
            early: None,
            learners: BTreeSet::new(),
        }
    }

    /// Makes the watch fail if its connection breaks or its node cancels it, instead of continuing
    /// elsewhere. The application can then check that the cluster still has the same data.
    #[must_use]
    pub fn without_resuming(mut self) -> Self {
        self.resumes = false;
        self
    }

    /// Waits for the next update. Returns `None` after an error, because the watch has
    /// ended.
    ///
    /// No update is lost if the future is dropped.
    ///
    /// # Errors
    /// `Compacted` if the start revision has been compacted: [`ClientError::compact_revision`]
    /// returns the compacted revision. Also those
    /// [of every call](crate::ClientError#errors-of-every-call). After a broken connection the
    /// watch continues at another endpoint.
    pub async fn next(&mut self) -> Option<Result<WatchUpdate, ClientError>> {
        if let Some(update) = self.early.take() {
            return Some(Ok(update));
        }
        while !self.over {
            match self.step().await {
                Ok(FrameOutcome::Update(update)) => return Some(Ok(update)),
                Ok(_) => {}
                Err(error) => return Some(Err(error)),
            }
        }
        None
    }

    /// Waits until the node has opened the watch. All later changes are reported.
    ///
    /// # Errors
    /// Those of [`Watch::next`].
    pub async fn opened(&mut self) -> Result<(), ClientError> {
        while !self.over && !self.open && self.early.is_none() {
            if let FrameOutcome::Update(update) = self.step().await? {
                self.early = Some(update);
            }
        }
        Ok(())
    }

    /// Returns the header of the last received frame, including the one that ended the
    /// watch.
    pub fn last_header(&self) -> ResponseHeader {
        self.last_header
    }

    /// Receives one frame. Opens a new stream if necessary.
    async fn step(&mut self) -> Result<FrameOutcome, ClientError> {
        let Some(stream) = &mut self.stream else {
            let opened = self.open_stream().await;
            self.over = opened.is_err();
            self.stream = Some(opened?);
            return Ok(FrameOutcome::Nothing);
        };
        let window = self.request.credit;
        match stream.read(window, &mut self.last_header).await {
            Ok(FrameOutcome::Opened(revision)) => {
                stream.is_open = true;
                self.open = true;
                self.learners.clear();
                if self.request.start_revision == 0 {
                    self.request.start_revision = revision + 1;
                }
                Ok(FrameOutcome::Nothing)
            }
            Ok(FrameOutcome::Update(update)) => {
                let last = update.events.last().map(|event| event.kv.mod_revision);
                let next = last.unwrap_or(update.header.revision) + 1;
                self.request.start_revision = self.request.start_revision.max(next);
                Ok(FrameOutcome::Update(update))
            }
            Ok(FrameOutcome::Nothing) => Ok(FrameOutcome::Nothing),
            Err(StreamEnd::Resume) if !self.resumes => {
                let endpoint = stream.replies.connection.endpoint().to_owned();
                let reason = "the watch was interrupted".to_owned();
                self.stream = None;
                self.over = true;
                self.client.leave_current();
                Err(ClientError::ConnectionLost { endpoint, reason })
            }
            Err(StreamEnd::Resume) => {
                let was_open = stream.is_open;
                self.stream = None;
                self.client.leave_current();
                if !was_open {
                    // Pause to avoid a busy loop: the only endpoint may be shutting down, and
                    // reject each attempt at once.
                    sleep(WAIT_RETRY_INTERVAL).await;
                }
                Ok(FrameOutcome::Nothing)
            }
            Err(StreamEnd::Learner(error)) => {
                let endpoint = stream.replies.connection.endpoint();
                self.learners.insert(endpoint.to_owned());
                self.stream = None;
                if self.learners.len() >= self.client.endpoint_count() {
                    self.over = true;
                    return Err(ClientError::Server(error));
                }
                self.client.leave_current();
                // Pause to avoid a busy loop, because the endpoints that are not learners may be
                // down for a while.
                sleep(WAIT_RETRY_INTERVAL).await;
                Ok(FrameOutcome::Nothing)
            }
            Err(StreamEnd::Failed(error)) => {
                self.stream = None;
                self.over = true;
                Err(error)
            }
        }
    }

    /// Opens a stream at the first endpoint that accepts it. There is no deadline: a watch
    /// waits until the cluster is back. Fails if the cluster refuses the client's password or token.
    async fn open_stream(&self) -> Result<WatchStream, ClientError> {
        let request = Request::Watch(WatchRequest {
            key: &self.key,
            range_end: &self.range_end,
            ..self.request
        });
        loop {
            match self.client.any_connection().await {
                Ok(connection) => {
                    if let Ok(mut replies) = connection.open_stream(&request).await {
                        let cancel = WatchCancelRequest { watch: replies.id };
                        replies.cancel = Some(Request::WatchCancel(cancel));
                        return Ok(WatchStream {
                            replies,
                            is_open: false,
                            pending: Vec::new(),
                            taken: 0,
                        });
                    }
                }
                Err(error) if is_refused(&error) || !self.resumes => return Err(error),
                Err(_) => {}
            }
            sleep(WAIT_RETRY_INTERVAL).await;
        }
    }
}

/// Why a stream ended.
enum StreamEnd {
    /// The node is unreachable or has no leader, or the client's login has expired. The watch
    /// continues at another endpoint.
    Resume,
    /// The node is a learner and serves no watches. Another one may.
    Learner(WireError),
    Failed(ClientError),
}

impl From<WireError> for StreamEnd {
    fn from(error: WireError) -> Self {
        match error.api() {
            Some(ApiError::NoLeader | ApiError::Stopped) => Self::Resume,
            Some(ApiError::NotSupportedForLearner) => Self::Learner(error),
            None if error.code == ErrorCode::ShuttingDown => Self::Resume,
            _ => Self::Failed(ClientError::Server(error)),
        }
    }
}

/// The result of one received frame.
enum FrameOutcome {
    /// The watch is open. Changes after this revision are reported.
    Opened(i64),
    Update(WatchUpdate),
    Nothing,
}

impl WatchStream {
    async fn read(
        &mut self,
        window: u32,
        last_header: &mut ResponseHeader,
    ) -> Result<FrameOutcome, StreamEnd> {
        let frame = match self.replies.next().await.map_err(ClientError::from) {
            Ok(frame) => frame,
            Err(ClientError::Server(error)) => return Err(error.into()),
            Err(_) => return Err(StreamEnd::Resume),
        };
        let connection = &self.replies.connection;
        let length = frame.body.len();
        let reply = connection.decode(&[frame.body]);
        let Answer { header, body } = reply.map_err(StreamEnd::Failed)?;
        *last_header = header;
        match body {
            WatchResponse::Created => Ok(FrameOutcome::Opened(header.revision)),
            WatchResponse::Canceled(error) if connection.is_logout(&error) => {
                Err(StreamEnd::Resume)
            }
            WatchResponse::Canceled(error) => Err(error.into()),
            WatchResponse::Progress => Ok(FrameOutcome::Update(WatchUpdate {
                header,
                events: Vec::new(),
            })),
            WatchResponse::Events(mut events) => {
                self.give_credit(length, window);
                if frame.flags.has(Flags::MORE) {
                    self.pending.append(&mut events);
                    return Ok(FrameOutcome::Nothing);
                }
                if !self.pending.is_empty() {
                    self.pending.append(&mut events);
                    events = std::mem::take(&mut self.pending);
                }
                Ok(FrameOutcome::Update(WatchUpdate { header, events }))
            }
        }
    }

    /// Grants the node more flow-control credit once half of the window is used.
    fn give_credit(&mut self, bytes: usize, window: u32) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.taken = self.taken.saturating_add(bytes);
        if self.taken >= window / 2 {
            let credit = WatchCreditRequest {
                watch: self.replies.id,
                bytes: self.taken,
            };
            self.replies.connection.tell(&Request::WatchCredit(credit));
            self.taken = 0;
        }
    }
}
