//! Receives a snapshot of a node's store.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, timeout_at};
use varve_protocol::{
    Flags, Request, SnapshotBase, SnapshotCreditRequest, SnapshotRequest, SnapshotSinceRequest,
};
use varve_types::{Reader, ResponseHeader};

use crate::connection::{CallError, Connection, StreamFrame};
use crate::{ClientConfig, ClientError};

/// Bytes that the node may send ahead.
const WINDOW: u32 = 4 << 20;

/// A snapshot in transfer, on its own connection. Dropping it ends the transfer.
#[derive(Debug)]
pub struct Snapshot {
    connection: Arc<Connection>,
    endpoint: String,
    id: u64,
    frames: UnboundedReceiver<Result<StreamFrame, CallError>>,
    config: ClientConfig,
    is_over: bool,
}

impl Snapshot {
    pub(crate) async fn open(
        connection: Connection,
        endpoint: &str,
        config: &ClientConfig,
        base: Option<SnapshotBase>,
    ) -> Result<Self, ClientError> {
        let credit = WINDOW;
        let request = match base {
            None => Request::Snapshot(SnapshotRequest { credit }),
            Some(base) => Request::SnapshotSince(SnapshotSinceRequest { credit, base }),
        };
        let endpoint = endpoint.to_owned();
        match connection.open_stream(&request).await {
            Ok((id, frames)) => Ok(Self {
                connection: Arc::new(connection),
                endpoint,
                id,
                frames,
                config: config.clone(),
                is_over: false,
            }),
            Err(error) => Err(failed(error, &endpoint)),
        }
    }

    /// Returns the next chunk, or `None` after the last one. The command timeout applies
    /// to each chunk.
    ///
    /// # Errors
    /// [`ClientError::Server`] if the node refuses or gives up, [`ClientError::Timeout`],
    /// [`ClientError::ConnectionLost`] or [`ClientError::MalformedReply`]. Open a new snapshot
    /// then.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        if self.is_over {
            return Ok(None);
        }
        let deadline = Instant::now() + self.config.command_timeout;
        let frame = match timeout_at(deadline, self.frames.recv()).await {
            Ok(Some(Ok(frame))) => frame,
            Ok(Some(Err(error))) => return Err(failed(error, &self.endpoint)),
            Ok(None) | Err(_) => return Err(ClientError::Timeout { cause: None }),
        };
        let malformed = |source| ClientError::MalformedReply {
            endpoint: self.endpoint.clone(),
            source,
        };
        ResponseHeader::decode(&mut Reader::new(&frame.body)).map_err(malformed)?;
        self.is_over = frame.flags.has(Flags::END);
        let chunk = frame.body.slice(ResponseHeader::SIZE..);
        if !self.is_over {
            self.connection
                .tell(&Request::SnapshotCredit(SnapshotCreditRequest {
                    snapshot: self.id,
                    bytes: u32::try_from(chunk.len()).unwrap_or(u32::MAX),
                }));
        }
        Ok(Some(chunk))
    }
}

fn failed(error: CallError, endpoint: &str) -> ClientError {
    match error {
        CallError::Server(error) => ClientError::Server(error),
        CallError::Lost { reason, .. } => ClientError::ConnectionLost {
            endpoint: endpoint.to_owned(),
            reason: reason.to_string(),
        },
    }
}
