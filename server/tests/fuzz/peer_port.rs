//! Attacks the peer port with the protocol of members.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use varve_client::tls::Stream;
use varve_protocol::fuzz;
use varve_protocol::peer::{
    self, Channel, MessagesWriter, PeerHello, SnapshotBegin, SnapshotChunk, SnapshotEnd,
};

use crate::attacker::{Attacker, Forgery, Target};
use crate::findings;
use crate::raft_message;

/// Pause after each connection that poses as a member. Without TLS, a vote request with the next
/// term causes an election, and the cluster needs time to serve between two elections.
const PAUSE: Duration = Duration::from_secs(10);
/// How long a member may take to answer a hello.
const HELLO_TIME: Duration = Duration::from_secs(1);

/// Sends random input to a member's peer port on a new connection.
pub(crate) async fn attack(attacker: &mut Attacker) {
    let target = attacker.target();
    let mut hello = PeerHello {
        cluster_id: target.handle.cluster_id(),
        from: attacker.member_id(),
        to: target.id,
        channel: attacker.one_of(&[Channel::Messages, Channel::Messages, Channel::Snapshot]),
        server_version: varve_types::ClusterVersion::NEWEST.tag("0.1.0"),
        peer_urls: vec![attacker.one_of(&["http://127.0.0.1:1", "x"]).to_owned()],
    };
    if attacker.chance(20) {
        return pose_as_member(attacker, &target, &hello).await;
    }
    match attacker.random.below(3) {
        0 => hello.cluster_id = attacker.hostile(),
        1 => hello.to = attacker.hostile(),
        _ => hello.from = target.id,
    }
    findings::note(attacker.number, &hello);
    let mut bytes = Vec::new();
    peer::encode_hello(&mut bytes, &hello);
    if attacker.chance(50) {
        bytes.extend(fuzz::corpus());
        attacker.damage(&mut bytes);
    }
    if attacker.chance(50) {
        bytes = fuzz::repair(&bytes);
    }
    attacker.send(&target.peer_address, &bytes).await;
}

/// Sends messages or a snapshot in the name of a member.
async fn pose_as_member(attacker: &mut Attacker, target: &Target, hello: &PeerHello) {
    findings::note(attacker.number, &hello);
    let mut bytes = Vec::new();
    peer::encode_hello(&mut bytes, hello);
    let answered = async {
        let mut stream = TcpStream::connect(&target.peer_address).await?;
        stream.write_all(&bytes).await?;
        // The target replies with its own hello, and sends nothing after that.
        let answer = stream.read(&mut [0; 1024]).await?;
        Ok::<_, std::io::Error>((stream, answer))
    };
    let Ok(Ok((stream, 1..))) = timeout(HELLO_TIME, answered).await else {
        return;
    };
    let bytes = match hello.channel {
        Channel::Messages => messages(attacker, hello.from, target),
        Channel::Snapshot => snapshot(attacker, hello.from, target),
    };
    attacker.send_on(Stream::Plain(stream), &bytes).await;
    if attacker.forgery == Forgery::Evident {
        sleep(PAUSE).await;
    }
}

fn messages(attacker: &mut Attacker, from: u64, target: &Target) -> Vec<u8> {
    let mut out = Vec::new();
    for _ in 0..=attacker.few(100) {
        let mut frame = MessagesWriter::new(&mut out);
        for _ in 0..attacker.few(10) {
            let mut message = raft_message::random(attacker, from, target);
            if attacker.chance(5) && attacker.forgery == Forgery::Any {
                attacker.damage(&mut message);
            }
            frame.push(|out| out.extend_from_slice(&message));
        }
        frame.finish();
    }
    out
}

fn snapshot(attacker: &mut Attacker, from: u64, target: &Target) -> Vec<u8> {
    let mut out = Vec::new();
    let message = raft_message::snapshot(attacker, from, target);
    let id = attacker.hostile();
    let begin = SnapshotBegin {
        id,
        index: attacker.hostile(),
        term: attacker.hostile(),
        estimated_bytes: attacker.hostile(),
        message: &message,
    };
    findings::note(attacker.number, &begin);
    peer::encode_snapshot_begin(&mut out, &begin);
    let chunks = attacker.few(20) as u64;
    for sequence in 0..chunks {
        let data = vec![attacker.few(255) as u8; attacker.few(10_000)];
        let chunk = SnapshotChunk {
            id,
            sequence,
            data: &data,
        };
        peer::encode_snapshot_chunk(&mut out, &chunk);
    }
    let end = SnapshotEnd {
        id,
        chunks,
        bytes: attacker.hostile(),
        hash: 0,
    };
    peer::encode_snapshot_end(&mut out, &end);
    out
}
