//! The handshake with which two members check that they belong to the same cluster and support its
//! cluster version. With certificates, it also verifies their identities.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use varve_client::tls::Stream;
use varve_engine::compression::Unpacker;
use varve_protocol::peer::{self, Channel, PeerFrame, PeerHello, Refusal};
use varve_protocol::{
    DEFAULT_PEER_LIMIT, Decoder, FrameError, OwnedFrame, RequestError, Step, opcode,
};
use varve_raft::identity::have_same_founders;
use varve_raft::{MAX_URL_BYTES, Membership};
use varve_types::ClusterVersion;

use super::{MAX_NEWCOMERS, TransportState, compression};
use crate::VERSION;
use crate::config::Url;
use crate::members::peer_client::{self, PeerAnswer};
use crate::net::tls::MemberCertificate;
use crate::tuning::{PEER_ACK_TIMEOUT, PEER_KEEPALIVE_IDLE, PEER_KEEPALIVE_INTERVAL, PEER_TIMEOUT};

const READ_BYTES: usize = 64 << 10;
/// Length in bytes below which a frame is copied out of the read buffer instead of sharing it. For
/// a longer frame the buffer has grown to fit, so sharing it wastes little resident memory.
const COPIED_FRAME_BYTES: usize = 1 << 20;
/// Bytes that a reader decompresses before it lets the other tasks of its thread run.
const UNPACKED_BYTES_PER_TURN: usize = 1 << 20;
/// Maximum size in bytes of a peer's handshake message. Before its handshake, a peer cannot make
/// this node buffer more.
const HELLO_LIMIT: usize = 4 << 10;
/// Compile-time check that a member's peer URLs always fit into its handshake message.
const _: () = assert!(MAX_URL_BYTES + 1024 <= HELLO_LIMIT);

/// Why a connection between two members failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("no answer within {PEER_TIMEOUT:?}")]
    Timeout,
    #[error("nothing that was sent has been answered for {0:?}")]
    Unanswered(Duration),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Malformed(#[from] RequestError),
    #[error("unexpected frame with opcode {0}")]
    Unexpected(u8),
    /// This member refused the other one.
    #[error("refused: {0}")]
    Refused(Refusal),
    /// The other member refused this one.
    #[error("the other member refused: {0}")]
    RefusedByPeer(Refusal),
    #[error("no peer URL of member {0:x} is known")]
    NoUrl(u64),
    /// The receiver of a snapshot refused it permanently.
    #[error("{0}")]
    SnapshotRefused(String),
    #[error("{0}")]
    Other(String),
    #[error("replaced by a newer connection")]
    Replaced,
}

impl PeerError {
    /// Returns whether no process listens at the URL, or none behind the proxy there.
    pub(super) fn is_process_down(&self) -> bool {
        use io::ErrorKind::{ConnectionRefused, ConnectionReset, UnexpectedEof};
        matches!(self, Self::Io(error)
            if matches!(error.kind(), ConnectionRefused | ConnectionReset | UnexpectedEof))
    }

    /// Returns advice for the operator, to be appended to the error.
    pub(super) fn advice(&self) -> &'static str {
        match self {
            Self::Refused(Refusal::ClusterMismatch { ours, theirs })
            | Self::RefusedByPeer(Refusal::ClusterMismatch { ours, theirs })
                if have_same_founders(*ours, *theirs) =>
            {
                ": only one of the two members was restored from this backup. Stop the one that is \
                 left over from the former cluster, and restore it from the same file with the same \
                 flags"
            }
            _ => "",
        }
    }
}

/// The result of a read from another member.
pub(super) enum Arrival {
    Frame(OwnedFrame),
    /// Some bytes have arrived, but the frame is not complete yet.
    Part,
    End,
}

/// Reads frames of the peer protocol.
pub(super) struct FrameReader<R> {
    stream: R,
    decoder: Decoder,
    buffer: BytesMut,
    /// The decompressor. It is `None` until the handshake is complete, and compressed frames are
    /// unexpected until then.
    unpacker: Option<Unpacker>,
    /// The bytes that were decompressed since this task last yielded.
    unpacked_bytes: usize,
    received_bytes: u64,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(stream: R) -> Self {
        Self {
            unpacker: Some(Unpacker::default()),
            ..Self::with_limit(stream, DEFAULT_PEER_LIMIT)
        }
    }

    fn with_limit(stream: R, limit: usize) -> Self {
        Self {
            stream,
            decoder: Decoder::new(limit),
            buffer: BytesMut::new(),
            unpacker: None,
            unpacked_bytes: 0,
            received_bytes: 0,
        }
    }

    /// Returns the next frame, or `None` at the end of the stream. Dropping the future
    /// loses no input.
    pub(super) async fn next(&mut self) -> Result<Option<OwnedFrame>, PeerError> {
        loop {
            match self.next_arrival().await? {
                Arrival::Frame(frame) => return Ok(Some(frame)),
                Arrival::Part => {}
                Arrival::End => return Ok(None),
            }
        }
    }

    /// Waits for the next frame or the end of the stream, but also returns after each read that completes no
    /// frame.
    pub(super) async fn next_arrival(&mut self) -> Result<Arrival, PeerError> {
        // One read may hold thousands of frames that expand to several MiB each. Yield, so that the
        // replica can consume them.
        if self.unpacked_bytes >= UNPACKED_BYTES_PER_TURN {
            tokio::task::yield_now().await;
            self.unpacked_bytes = 0;
        }
        if let Some(frame) = self.take_frame()? {
            return Ok(Arrival::Frame(frame));
        }
        self.buffer.reserve(READ_BYTES);
        if self.stream.read_buf(&mut self.buffer).await? == 0 {
            self.decoder.finish(&self.buffer)?;
            return Ok(Arrival::End);
        }
        let frame = self.take_frame()?;
        Ok(frame.map_or(Arrival::Part, Arrival::Frame))
    }

    /// Removes the next frame from the buffer, if it is complete. A short frame is copied, because
    /// its entries stay in the log cache. That cache counts only their length, but each would keep
    /// a whole read buffer alive.
    fn take_frame(&mut self) -> Result<Option<OwnedFrame>, PeerError> {
        let Some(mut frame) = self.decoder.next_owned(&mut self.buffer)? else {
            return Ok(None);
        };
        self.received_bytes += frame.body.len() as u64;
        if let Some(unpacker) = &mut self.unpacker
            && frame.header.opcode == opcode::PEER_COMPRESSED
        {
            frame = compression::unpack(unpacker, frame)?;
            self.unpacked_bytes += frame.body.len();
        } else if frame.body.len() < COPIED_FRAME_BYTES {
            frame.body = Bytes::copy_from_slice(&frame.body);
        }
        Ok(Some(frame))
    }

    /// Returns the size on the wire of all frame bodies since the last call.
    pub(super) fn take_received_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.received_bytes)
    }

    /// Returns the stream, to write to it.
    pub(super) fn stream(&mut self) -> &mut R {
        &mut self.stream
    }

    /// Returns the length of the frame whose first bytes are [buffered](FrameReader::buffered).
    pub(super) fn awaited_bytes(&self) -> usize {
        match self.decoder.clone().step(&self.buffer) {
            Ok(Step::NeedMore(bytes)) => bytes,
            _ => self.buffer.len(),
        }
    }

    /// Returns how many received bytes are not consumed yet.
    pub(super) fn buffered(&self) -> usize {
        self.buffer.len()
    }
}

/// Writes all bytes. Fails if the other side does not take them within `limit`.
pub(super) async fn write(
    stream: &mut Stream,
    bytes: &[u8],
    limit: Duration,
) -> Result<(), PeerError> {
    let writing = async {
        stream.write_all(bytes).await?;
        stream.flush().await
    };
    let written = timeout(limit, writing).await;
    Ok(written.map_err(|_| PeerError::Timeout)??)
}

/// Connects to a member and exchanges hellos. Also returns the highest cluster version that the
/// member supports. If the member is unreachable, uses the reverse connection that it has offered.
pub(super) async fn connect(
    shared: &TransportState,
    to: u64,
    channel: Channel,
) -> Result<(Stream, ClusterVersion), PeerError> {
    let mut last = PeerError::NoUrl(to);
    for url in shared.urls_of(to) {
        let connecting = async { greet(shared, to, channel, dial(shared, &url).await?).await };
        match timeout(PEER_TIMEOUT, connecting).await {
            Ok(Ok(connected)) => return Ok(connected),
            Ok(Err(error)) => last = error,
            Err(_) => last = PeerError::Timeout,
        }
    }
    let offered = shared.offered().remove(&to);
    let Some(stream) = offered else {
        return Err(last);
    };
    match timeout(PEER_TIMEOUT, greet(shared, to, channel, stream)).await {
        Ok(Ok(connected)) => {
            tracing::warn!(
                "using a connection from member {to:x}, because its peer URLs fail: {last}"
            );
            Ok(connected)
        }
        _ => Err(last),
    }
}

/// Opens a connection to a peer URL. There is no time limit.
pub(super) async fn dial(shared: &TransportState, url: &str) -> Result<Stream, PeerError> {
    let url = Url::parse(url).map_err(PeerError::Other)?;
    let stream = shared.dialer.connect(&url).await?;
    prepare(stream.tcp())?;
    Ok(stream)
}

/// Returns the hello message with which this member introduces itself to member `to`.
pub(super) fn own_hello(shared: &TransportState, to: u64, channel: Channel) -> PeerHello {
    PeerHello {
        cluster_id: shared.cluster_id(),
        from: shared.member_id(),
        to,
        channel,
        server_version: ClusterVersion::NEWEST.tag(VERSION),
        peer_urls: shared.own_urls(),
    }
}

/// Sends a hello, and checks the answer.
async fn greet(
    shared: &TransportState,
    to: u64,
    channel: Channel,
    mut stream: Stream,
) -> Result<(Stream, ClusterVersion), PeerError> {
    let mut hello = Vec::new();
    peer::encode_hello(&mut hello, &own_hello(shared, to, channel));
    write(&mut stream, &hello, PEER_TIMEOUT).await?;
    let mut reader = FrameReader::with_limit(&mut stream, HELLO_LIMIT);
    let frame = reader
        .next()
        .await?
        .ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
    match PeerFrame::decode(frame.header.opcode, &frame.body)? {
        PeerFrame::Hello(hello) => {
            check_cluster(shared, &hello)?;
            if hello.from != to {
                // A different member of the cluster answers at this URL.
                return Err(PeerError::Refused(Refusal::MemberMismatch {
                    ours: to,
                    wanted: hello.from,
                }));
            }
            Ok((stream, check_release(shared, &hello)?))
        }
        PeerFrame::Refused(refusal) => Err(PeerError::RefusedByPeer(refusal)),
        _ => Err(PeerError::Unexpected(frame.header.opcode)),
    }
}

/// Returns the highest cluster version that the sender of `hello` supports. Fails if that is too
/// low.
fn check_release(shared: &TransportState, hello: &PeerHello) -> Result<ClusterVersion, PeerError> {
    let follows = ClusterVersion::of_tag(&hello.server_version).unwrap_or_default();
    shared.check_follows(follows).map(|()| follows)
}

/// Sets the options of a connection between members.
pub(super) fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(PEER_KEEPALIVE_IDLE)
        .with_interval(PEER_KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive)?;
    // This also limits how long the kernel's probes may stay unanswered.
    socket.set_tcp_user_timeout(Some(PEER_ACK_TIMEOUT))
}

fn check_cluster(shared: &TransportState, hello: &PeerHello) -> Result<(), PeerError> {
    if hello.cluster_id == shared.cluster_id() {
        return Ok(());
    }
    Err(PeerError::Refused(Refusal::ClusterMismatch {
        ours: shared.cluster_id(),
        theirs: hello.cluster_id,
    }))
}

/// Reads the first frame of the other side, without a time limit. Also returns whether the frame
/// offers a reverse connection.
pub(super) async fn read_hello(stream: &mut Stream) -> Result<(PeerHello, bool), PeerError> {
    let mut reader = FrameReader::with_limit(stream, HELLO_LIMIT);
    let frame = reader
        .next()
        .await?
        .ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
    // A peer must not send anything before it gets the reply to its hello.
    if reader.buffered() > 0 {
        return Err(PeerError::Unexpected(frame.header.opcode));
    }
    match PeerFrame::decode(frame.header.opcode, &frame.body)? {
        PeerFrame::Hello(hello) => Ok((hello, frame.header.opcode == opcode::PEER_OFFER)),
        _ => Err(PeerError::Unexpected(frame.header.opcode)),
    }
}

/// Checks a hello, and replies unless the hello offers a reverse connection. Returns the highest
/// cluster version that the member supports.
pub(super) async fn welcome(
    shared: &TransportState,
    stream: &mut Stream,
    hello: &PeerHello,
    is_offer: bool,
) -> Result<ClusterVersion, PeerError> {
    check_cluster(shared, hello)?;
    if hello.to != shared.member_id() {
        return Err(PeerError::Refused(Refusal::MemberMismatch {
            ours: shared.member_id(),
            wanted: hello.to,
        }));
    }
    let certificate = MemberCertificate::of(stream, &shared.dialer);
    check_member(shared, hello, certificate.as_ref()).await?;
    let follows = check_release(shared, hello)?;
    if !is_offer {
        let mut answer = Vec::new();
        peer::encode_hello(&mut answer, &own_hello(shared, hello.from, hello.channel));
        write(stream, &answer, PEER_TIMEOUT).await?;
    }
    Ok(follows)
}

/// Accepts members of the cluster. Also accepts a limited number of unknown members,
/// because the local member may not have applied their addition yet.
async fn check_member(
    shared: &TransportState,
    hello: &PeerHello,
    certificate: Option<&MemberCertificate>,
) -> Result<(), PeerError> {
    let member = hello.from;
    let unknown = Err(PeerError::Refused(Refusal::UnknownMember { member }));
    let Some(node) = shared.node.get().filter(|node| node.member_id() != member) else {
        return unknown;
    };
    let members = node.members();
    if members.is_removed(member) {
        return Err(PeerError::Refused(Refusal::Removed { member }));
    }
    if let Some(certificate) = certificate {
        check_identity(shared, &members, member, certificate).await?;
    }
    if members.get(member).is_some() {
        return Ok(());
    }
    let leads = node.status().leader == node.member_id();
    let urls_fit = hello.peer_urls.iter().all(|url| Url::parse(url).is_ok());
    let mut newcomers = shared.newcomers();
    let has_room = newcomers.len() < MAX_NEWCOMERS || newcomers.contains_key(&member);
    if leads || hello.peer_urls.is_empty() || !urls_fit || !has_room {
        return unknown;
    }
    newcomers.insert(member, hello.peer_urls.clone());
    Ok(())
}

/// Checks that a certificate names the host of a peer URL of the member that presents it.
///
/// The member may be new or have moved, and this member may not have applied that change yet. In
/// that case, it asks the other members, whose own certificates prove their identity.
async fn check_identity(
    shared: &TransportState,
    members: &Membership,
    member: u64,
    certificate: &MemberCertificate,
) -> Result<(), PeerError> {
    let urls_in = |members: &Membership| members.get(member).map(|known| known.peer_urls.clone());
    let mut known = urls_in(members);
    if known.as_ref().is_some_and(|urls| certificate.is_for(urls)) {
        return Ok(());
    }
    let mut asked = JoinSet::new();
    let others = members
        .members()
        .filter(|other| other.id != shared.member_id());
    for url in others.flat_map(|other| other.peer_urls.clone()) {
        let dialer = shared.dialer.clone();
        asked.spawn(async move { peer_client::members(&dialer, &url).await });
    }
    while let Some(answer) = asked.join_next().await {
        if let Ok(Ok(PeerAnswer::Running(report))) = answer
            && report.cluster_id == shared.cluster_id()
            && let Some(urls) = urls_in(&report.members)
        {
            if certificate.is_for(&urls) {
                return Ok(());
            }
            known = Some(urls);
        }
    }
    Err(PeerError::Refused(match known {
        None => Refusal::UnknownMember { member },
        Some(urls) => Refusal::Other(format!(
            "certificate mismatch: that of member {member:x} names no host of its peer URLs {}, \
             which only --peer-skip-client-san-verification allows",
            urls.join(", ")
        )),
    }))
}

/// Returns the reason that is sent to a refused peer.
pub(super) fn refusal_of(error: &PeerError) -> Refusal {
    match error {
        PeerError::Refused(refusal) => refusal.clone(),
        PeerError::Frame(FrameError::UnsupportedVersion { version }) => {
            Refusal::Version(version.to_string())
        }
        error => Refusal::Other(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::{Flags, begin_frame, finish_frame, opcode};

    use super::*;

    #[tokio::test]
    async fn a_short_received_frame_is_copied_so_that_it_does_not_pin_the_read_buffer() {
        for length in [100, READ_BYTES + 1, COPIED_FRAME_BYTES - 1] {
            let body = vec![7; length];
            let mut input = Vec::new();
            let start = begin_frame(&mut input, opcode::PEER_MESSAGES, Flags::NONE, 0);
            input.extend(&body);
            finish_frame(&mut input, start);
            let mut reader = FrameReader::new(&input[..]);
            let frame = reader.next().await.unwrap().unwrap();
            let own = frame.body.try_into_mut().expect("it shares the buffer");
            assert_eq!((&own[..], own.capacity()), (&body[..], length));
        }
    }
}
