//! Tests with senders that are not members, and with hostile clients. These senders need no secret,
//! because cluster and member ids are public.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use bytes::BytesMut;
use varve_protocol::peer::{Channel, MessagesWriter, PeerFrame, PeerHello, encode_hello};
use varve_protocol::{Decoder, Flags, OwnedFrame, Request, encode_frame};
use varve_types::{AlarmAction, AlarmKind, AlarmRequest, ClusterVersion};

use crate::common::{Cluster, get, put, wait_until};

/// Returns the next frame of a connection.
fn next(stream: &TcpStream) -> OwnedFrame {
    let mut decoder = Decoder::new(1 << 20);
    let mut buffer = BytesMut::new();
    loop {
        if let Some(frame) = decoder.next_owned(&mut buffer).unwrap() {
            return frame;
        }
        let mut bytes = [0; 4096];
        let count = std::io::Read::read(&mut { stream }, &mut bytes).unwrap();
        assert_ne!(count, 0, "the connection was closed");
        buffer.extend_from_slice(&bytes[..count]);
    }
}

/// Returns a heartbeat in Raft's encoding.
fn heartbeat(from: u64, to: u64, term: u64) -> Vec<u8> {
    const HEARTBEAT: u8 = 8;
    let mut message = vec![1, HEARTBEAT, 0, 0];
    for field in [to, from, term, 0, 0, 0, 0, 0, 0, 0] {
        message.extend_from_slice(&field.to_le_bytes());
    }
    message.extend_from_slice(&[0; 8]); // no context, no entries
    message
}

#[tokio::test(flavor = "multi_thread")]
async fn a_heartbeat_with_the_maximum_term_stops_no_member() {
    let mut cluster = Cluster::start(3, &[]);
    put(&cluster.client(), "k", "v").await.unwrap();
    let list = cluster.client().member_list(true).await.unwrap();
    let cluster_id = list.header.cluster_id;
    let id_of = |port: u16| {
        let url = format!("http://127.0.0.1:{port}");
        let member = list
            .body
            .members
            .iter()
            .find(|m| m.peer_urls == [url.as_str()]);
        member.unwrap().id
    };
    let ids: Vec<u64> = cluster.members.iter().map(|m| id_of(m.peer_port)).collect();
    for (index, member) in cluster.members.iter().enumerate() {
        let from = ids[(index + 1) % 3];
        let to = ids[index];
        let mut hello = Vec::new();
        let greeting = PeerHello {
            cluster_id,
            from,
            to,
            channel: Channel::Messages,
            server_version: ClusterVersion::NEWEST.tag("test"),
            ..PeerHello::default()
        };
        encode_hello(&mut hello, &greeting);
        let mut message = Vec::new();
        let mut messages = MessagesWriter::new(&mut message);
        messages.push(|out| out.extend_from_slice(&heartbeat(from, to, u64::MAX)));
        messages.finish();
        wait_until("it has refused the message", || {
            let mut stream = TcpStream::connect(("127.0.0.1", member.peer_port)).unwrap();
            stream.write_all(&hello).unwrap();
            let answer = next(&stream);
            let answer = PeerFrame::decode(answer.header.opcode, &answer.body).unwrap();
            assert!(matches!(answer, PeerFrame::Hello(_)), "{answer:?}");
            // The real member reconnects at once, which closes this connection. In that case,
            // another attempt is needed.
            let _ = stream.write_all(&message);
            std::thread::sleep(Duration::from_millis(20));
            member.log().contains("too far above")
        });
    }
    cluster.wait_healthy();
    for index in 0..3 {
        assert!(cluster.members[index].signal("TERM").success());
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    put(&cluster.client(), "k", "w").await.unwrap();
    assert_eq!(get(&cluster.client(), "k").await.as_deref(), Some("w"));
}

/// The sender knows the ids, but no member answers at the URL that it names.
#[tokio::test(flavor = "multi_thread")]
async fn a_handshake_from_an_unknown_peer_does_not_make_a_single_member_cluster_heal() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let header = cluster.client().member_list(true).await.unwrap().header;
    let greeting = PeerHello {
        cluster_id: header.cluster_id,
        from: 7,
        to: header.member_id,
        channel: Channel::Messages,
        server_version: ClusterVersion::NEWEST.tag("test"),
        peer_urls: vec![member.peer_url()],
    };
    let mut hello = Vec::new();
    encode_hello(&mut hello, &greeting);
    let mut stream = TcpStream::connect(("127.0.0.1", member.peer_port)).unwrap();
    stream.write_all(&hello).unwrap();
    let answer = next(&stream);
    let answer = PeerFrame::decode(answer.header.opcode, &answer.body).unwrap();
    assert!(matches!(answer, PeerFrame::Refused(_)), "{answer:?}");
    put(&cluster.client(), "k", "v").await.unwrap();
}

/// An alarm that a client activates proves nothing about the member that it names.
#[tokio::test(flavor = "multi_thread")]
async fn an_alarm_that_a_client_activates_makes_no_member_discard_its_data() {
    let cluster = Cluster::start(3, &["--corrupt-check-time", "100ms"]);
    let client = cluster.client();
    put(&client, "k", "v").await.unwrap();
    let leader = cluster.leader().await;
    let named = &cluster.members[(leader + 1) % 3];
    let leader = &cluster.members[leader];
    let status = named.client().status(&named.endpoint()).await.unwrap();
    let id = status.header.member_id;
    let request = Request::Alarm(AlarmRequest {
        action: AlarmAction::Activate,
        member_id: id,
        kind: Some(AlarmKind::Corrupt),
    });
    let mut out = Vec::new();
    encode_frame(&mut out, request.opcode(), Flags::NONE, 1, |out| {
        request.encode(out)
    });
    let mut stream = TcpStream::connect(("127.0.0.1", leader.client_port)).unwrap();
    stream.write_all(&out).unwrap();
    assert!(!next(&stream).header.flags.has(Flags::ERROR));

    let alarms = client.alarm_list().await.unwrap().body.alarms;
    assert_eq!(alarms.len(), 1);
    let refusal = put(&client, "k", "w").await.unwrap_err().to_string();
    assert_eq!(refusal, "etcdserver: corrupt cluster");
    let checks = || leader.metric("varve_state_checks_total");
    let before = checks();
    wait_until("the members have compared their states", || {
        checks() > before + 5.0
    });
    client.alarm_disarm().await.unwrap();
    wait_until("the named member serves again", || {
        named.get("/health").0.contains(" 200 ")
    });
    let status = named.client().status(&named.endpoint()).await.unwrap();
    assert_eq!(status.header.member_id, id, "it was replaced");
    assert!(!named.log().contains("this member is damaged"));
    put(&named.client(), "k", "w").await.unwrap();
}
