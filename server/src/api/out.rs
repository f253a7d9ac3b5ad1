//! The request and reply streams of streaming methods.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::sync::mpsc;
use varve_etcd_api::WatchResponse;
use varve_etcd_api::protobuf::{append_fields, watch_events};
use varve_protocol::WireError;

use super::{Failure, code};
use crate::memory::{Account, Charge};
use crate::service::Service;

/// Maximum number of encoded messages of a streamed reply that are queued for the client. The sending method
/// waits while the queue is full. Messages that are queued together share a write to the socket.
const WAITING_PIECES: usize = 128;
/// Bytes of messages after which the sending method waits until at most one of them is queued. While the
/// client memory is scarce, it always does.
const WAITING_BYTES: usize = 32 << 10;
/// Size in bytes up to which a streamed reply message waits indefinitely for room in the memory budget. For a
/// larger one, the wait times out.
const SHORT_BYTES: usize = 1 << 10;

/// The messages that a client sends on a stream.
pub type Requests<M> = mpsc::Receiver<M>;

/// The way in which a frontend sends messages in protobuf.
#[derive(Clone, Copy)]
pub struct Framing {
    /// The number of bytes that precede each message.
    pub prefix_bytes: usize,
    /// Fills in those bytes at the start of a buffer, which holds one message.
    pub write_prefix: fn(&mut [u8]),
}

/// The sending half of a reply stream, which encodes each message.
pub struct Out<M> {
    pub(super) account: Arc<Account>,
    encode: fn(&M) -> Vec<u8>,
    framing: Option<Framing>,
    pieces: mpsc::Sender<Result<Bytes, Failure>>,
    /// The bytes that were sent since the queue last had at most one message.
    sent_bytes: AtomicUsize,
}

/// The place of one message in the queue of a stream.
pub(super) struct Turn<'t> {
    place: mpsc::Permit<'t, Result<Bytes, Failure>>,
    sent_bytes: &'t AtomicUsize,
}

impl Turn<'_> {
    fn send(self, piece: Bytes) {
        self.sent_bytes.fetch_add(piece.len(), Ordering::Relaxed);
        self.place.send(Ok(piece));
    }
}

/// Reports a panic to the client, which would otherwise consider the stream complete.
struct PanicAlarm<'p>(&'p mpsc::Sender<Result<Bytes, Failure>>);

impl Drop for PanicAlarm<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let pieces = self.0.clone();
            let failure = Failure::new(code::INTERNAL, "a bug ended the stream");
            tokio::spawn(async move { pieces.send(Err(failure)).await });
        }
    }
}

impl<M> Out<M> {
    /// Returns the sender of a stream, and the receiver of its encoded messages. No message follows
    /// an error.
    pub fn new(
        service: &Arc<Service>,
        encode: fn(&M) -> Vec<u8>,
    ) -> (Self, mpsc::Receiver<Result<Bytes, Failure>>) {
        Self::charging(service.account(), encode)
    }

    /// Returns the sender and the receiver for one stream of a connection. The messages are charged
    /// to the connection's memory account.
    pub fn charging(
        account: Arc<Account>,
        encode: fn(&M) -> Vec<u8>,
    ) -> (Self, mpsc::Receiver<Result<Bytes, Failure>>) {
        let (pieces, receiver) = mpsc::channel(WAITING_PIECES);
        let out = Self {
            account,
            encode,
            framing: None,
            pieces,
            sent_bytes: AtomicUsize::new(0),
        };
        (out, receiver)
    }

    /// Enables sending watch events without decoding or copying their protobuf.
    pub fn pass_protobuf(&mut self, framing: Framing) {
        self.framing = Some(framing);
    }

    /// Sends a message once the client has read the earlier ones. Fails if the message is large and
    /// the node has no memory for it.
    pub async fn send(&self, message: M) -> Result<(), WireError> {
        let bytes = (self.encode)(&message);
        drop(message);
        let piece = match bytes.len() {
            ..=SHORT_BYTES => self.account.wait(bytes.len()).await.hold(bytes),
            _ => self.account.keep_soon(bytes).await?,
        };
        self.turn().await.send(piece);
        Ok(())
    }

    /// Sends a message whose memory is already reserved.
    pub(super) async fn send_within(&self, charge: Charge, message: M) {
        (self.turn().await).send(charge.hold((self.encode)(&message)));
    }

    /// Waits until the client has read enough for another message.
    pub(super) async fn turn(&self) -> Turn<'_> {
        let is_full = self.sent_bytes.load(Ordering::Relaxed) >= WAITING_BYTES
            || self.account.is_memory_scarce();
        let places = if is_full { WAITING_PIECES - 1 } else { 1 };
        let reserved = self.pieces.reserve_many(places).await;
        let Some(place) = reserved.ok().and_then(|mut places| places.next()) else {
            // The client has disconnected, so this future is about to be dropped.
            return std::future::pending().await;
        };
        if is_full {
            self.sent_bytes.store(0, Ordering::Relaxed);
        }
        Turn {
            place,
            sent_bytes: &self.sent_bytes,
        }
    }

    /// Runs the method that sends the messages, until it returns or the client disconnects.
    pub async fn run(&self, method: impl Future<Output = Result<(), Failure>>) {
        let _alarm = PanicAlarm(&self.pieces);
        let ended = tokio::select! {
            ended = method => ended,
            () = self.pieces.closed() => return,
        };
        if let Err(failure) = ended {
            // The client may be gone.
            let _ = self.pieces.send(Err(failure)).await;
        }
    }
}

impl Out<WatchResponse> {
    /// Returns the number of bytes that must precede the events for [`Out::send_events`].
    pub(super) fn prefix_bytes(&self) -> usize {
        self.framing.map_or(0, |it| it.prefix_bytes)
    }

    /// Sends a message with protobuf-encoded events. The memory for both is already reserved.
    pub(super) async fn send_events(
        &self,
        charge: Charge,
        mut message: WatchResponse,
        mut events: Vec<u8>,
    ) -> Result<(), WireError> {
        let turn = self.turn().await;
        let bytes = if let Some(framing) = self.framing {
            append_fields(&message, &mut events);
            (framing.write_prefix)(&mut events);
            events.shrink_to_fit(); // the client is charged for the capacity
            events
        } else {
            message.events = watch_events(events.into()).map_err(WireError::internal)?;
            (self.encode)(&message)
        };
        turn.send(charge.hold(bytes));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::memory::ClientMemory;

    #[tokio::test]
    async fn a_stream_queues_many_short_messages_but_only_two_long_ones() {
        for (bytes, expected) in [(10, WAITING_PIECES), (WAITING_BYTES / 4, 4), (1 << 20, 2)] {
            let account = Account::new(&ClientMemory::new(64 << 20), &Arc::default());
            let (out, mut pieces) = Out::charging(account, |bytes| vec![0; *bytes]);
            let send = || tokio::task::unconstrained(out.send(bytes)).now_or_never();
            assert_eq!(std::iter::from_fn(send).count(), expected, "{bytes}");
            while pieces.try_recv().is_ok() {}
            assert!(send().is_some());
        }
    }

    #[tokio::test]
    async fn a_stream_queues_only_two_messages_while_memory_is_scarce() {
        let memory = ClientMemory::new(64 << 20);
        let account = Account::new(&memory, &Arc::default());
        let _others = account.charge(memory.usage().1 / 4 * 3).unwrap();
        let (out, _pieces) = Out::charging(account, |bytes| vec![0; *bytes]);
        let send = || tokio::task::unconstrained(out.send(10)).now_or_never();
        assert_eq!(std::iter::from_fn(send).count(), 2);
    }
}
