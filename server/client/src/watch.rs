//! Watches that continue after a connection breaks.

use std::sync::Arc;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep};
use varve_protocol::{
    ErrorCode, Flags, Request, WatchCancelRequest, WatchCreditRequest, WatchRequest, WatchResponse,
    WireError, decode_reply,
};
use varve_types::{ApiError, Event, ResponseHeader};

use crate::auth::is_refused;
use crate::client::PAUSE;
use crate::connection::{CallError, Connection, StreamFrame};
use crate::{Client, ClientError};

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

/// A watch.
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
    stream: Option<Stream>,
    /// A node has confirmed the watch.
    open: bool,
    over: bool,
    last_header: ResponseHeader,
    /// An update that arrived while [`Watch::opened`] waited.
    early: Option<WatchUpdate>,
    /// Endpoints that refused the watch since it was last open. Learners do so.
    learners: Vec<String>,
}

#[derive(Debug)]
struct Stream {
    connection: Arc<Connection>,
    endpoint: String,
    id: u64,
    frames: UnboundedReceiver<Result<StreamFrame, CallError>>,
    /// Events of an incomplete revision.
    pending: Vec<Event>,
    /// Bytes that were received and not yet returned as credit.
    taken: u32,
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.connection.forget(self.id);
        let cancel = WatchCancelRequest { watch: self.id };
        self.connection.tell(&Request::WatchCancel(cancel));
    }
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
            early: None,
            learners: Vec::new(),
        }
    }

    /// Waits for the next update. Returns `None` after an error, because the watch has
    /// ended.
    ///
    /// No update is lost if the future is dropped.
    ///
    /// # Errors
    /// `Compacted` if the start revision is: [`ClientError::compact_revision`] returns the
    /// compacted one. Also those [of every call](crate::ClientError#errors-of-every-call). After a
    /// broken connection the watch continues at another endpoint.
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
        let read = match &mut self.stream {
            Some(stream) => {
                stream
                    .read(self.request.credit, &mut self.last_header)
                    .await
            }
            none => {
                let opened = open(&self.client, &self.request, &self.key, &self.range_end).await;
                self.over = opened.is_err();
                *none = Some(opened?);
                return Ok(FrameOutcome::Nothing);
            }
        };
        match read {
            Ok(FrameOutcome::Opened(revision)) => {
                self.open = true;
                self.learners.clear();
                if self.request.start_revision == 0 {
                    self.request.start_revision = revision + 1;
                }
                Ok(FrameOutcome::Nothing)
            }
            Ok(FrameOutcome::Update(update)) => {
                let next = update.reported_revision() + 1;
                self.request.start_revision = self.request.start_revision.max(next);
                Ok(FrameOutcome::Update(update))
            }
            Ok(FrameOutcome::Nothing) => Ok(FrameOutcome::Nothing),
            Err(StreamEnd::Resume) => {
                self.stream = None;
                self.client.leave_current();
                Ok(FrameOutcome::Nothing)
            }
            Err(StreamEnd::Learner(error)) => {
                if let Some(stream) = self.stream.take()
                    && !self.learners.contains(&stream.endpoint)
                {
                    self.learners.push(stream.endpoint.clone());
                }
                if self.learners.len() >= self.client.endpoint_count() {
                    self.over = true;
                    return Err(ClientError::Server(error));
                }
                self.client.leave_current();
                // The other endpoints may be down for a while.
                sleep(PAUSE).await;
                Ok(FrameOutcome::Nothing)
            }
            Err(StreamEnd::Failed(error)) => {
                self.stream = None;
                self.over = true;
                Err(error)
            }
        }
    }
}

impl WatchUpdate {
    /// Returns the revision up to which all events have been reported with this update.
    fn reported_revision(&self) -> i64 {
        match self.events.last() {
            Some(event) => event.kv.mod_revision,
            None => self.header.revision,
        }
    }
}

/// Opens a stream at the first endpoint that accepts it. There is no deadline: a watch
/// waits until the cluster is back. Fails if the cluster refuses the client's password.
async fn open(
    client: &Client,
    request: &WatchRequest<'static>,
    key: &[u8],
    range_end: &[u8],
) -> Result<Stream, ClientError> {
    loop {
        let deadline = Instant::now() + client.config().command_timeout;
        match client.any_connection(deadline).await {
            Ok((connection, endpoint)) => {
                let request = Request::Watch(WatchRequest {
                    key,
                    range_end,
                    ..*request
                });
                if let Ok((id, frames)) = connection.open_stream(&request).await {
                    return Ok(Stream {
                        connection,
                        endpoint,
                        id,
                        frames,
                        pending: Vec::new(),
                        taken: 0,
                    });
                }
            }
            Err(error) if is_refused(&error) => return Err(error),
            Err(_) => {}
        }
        sleep(PAUSE).await;
    }
}

/// Why a stream ended.
enum StreamEnd {
    /// The node is gone, has no leader, or has forgotten who the client is. The watch continues at
    /// another endpoint.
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

impl Stream {
    async fn read(
        &mut self,
        window: u32,
        last_header: &mut ResponseHeader,
    ) -> Result<FrameOutcome, StreamEnd> {
        let frame = match self.frames.recv().await {
            Some(Ok(frame)) => frame,
            Some(Err(CallError::Server(error))) => return Err(error.into()),
            Some(Err(CallError::Lost { .. })) | None => return Err(StreamEnd::Resume),
        };
        let (header, response) = decode_reply(&frame.body).map_err(|source| {
            StreamEnd::Failed(ClientError::MalformedReply {
                endpoint: self.endpoint.clone(),
                source,
            })
        })?;
        *last_header = header;
        match response {
            WatchResponse::Created => Ok(FrameOutcome::Opened(header.revision)),
            WatchResponse::Canceled(error) if self.connection.is_logout(&error) => {
                Err(StreamEnd::Resume)
            }
            WatchResponse::Canceled(error) => Err(error.into()),
            WatchResponse::Progress => Ok(FrameOutcome::Update(WatchUpdate {
                header,
                events: Vec::new(),
            })),
            WatchResponse::Events(mut events) => {
                self.give_credit(frame.body.len(), window);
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

    /// Returns credit to the node when half of the window is used.
    fn give_credit(&mut self, bytes: usize, window: u32) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.taken = self.taken.saturating_add(bytes);
        if self.taken >= window / 2 {
            let credit = WatchCreditRequest {
                watch: self.id,
                bytes: self.taken,
            };
            self.connection.tell(&Request::WatchCredit(credit));
            self.taken = 0;
        }
    }
}
