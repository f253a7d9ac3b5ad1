use std::io::{Read, Write};
use std::time::Instant;

use super::*;

const HOST: &str = "127.0.0.1";
/// How long a test waits to confirm that no data arrives over a link.
const QUIET: Duration = Duration::from_millis(200);

/// Returns the proxies of two members, and the second member's listener. The test process acts as
/// the first member.
fn network(rtt: Duration) -> (Proxies, TcpListener) {
    let (member, peer) = bind(HOST).unwrap();
    let mut proxies = Proxies::new(rtt);
    for _ in 0..2 {
        proxies.add(HOST, &peer.to_string()).unwrap();
    }
    proxies.note_process(0, Some(std::process::id()));
    (proxies, member)
}

fn connect(proxies: &Proxies, member: &TcpListener) -> (TcpStream, TcpStream) {
    let near = TcpStream::connect(proxies.address(1)).unwrap();
    near.set_nodelay(true).unwrap();
    (near, member.accept().unwrap().0)
}

#[test]
fn a_round_trip_takes_at_least_the_configured_rtt() {
    let rtt = Duration::from_millis(20);
    let (proxies, member) = network(rtt);
    let (mut near, mut far) = connect(&proxies, &member);
    let started = Instant::now();
    near.write_all(b"?").unwrap();
    far.read_exact(&mut [0]).unwrap();
    assert!(started.elapsed() >= rtt / 2);
    far.write_all(b"!").unwrap();
    near.read_exact(&mut [0]).unwrap();
    assert!(started.elapsed() >= rtt);
}

#[test]
fn data_larger_than_the_proxys_buffer_arrives_in_order_before_eof() {
    let (proxies, member) = network(Duration::from_millis(40));
    let (mut near, mut far) = connect(&proxies, &member);
    let sent = Vec::from_iter(0..251).repeat(50_000);
    let mut received = Vec::new();
    std::thread::scope(|scope| {
        let pieces = sent.chunks(10_007);
        scope.spawn(move || pieces.for_each(|piece| near.write_all(piece).unwrap()));
        far.read_to_end(&mut received).unwrap();
    });
    assert!(received == sent);
}

#[test]
fn a_full_proxy_buffer_blocks_the_sender() {
    let (proxies, member) = network(Duration::from_secs(20));
    let (mut near, _far) = connect(&proxies, &member);
    near.set_write_timeout(Some(QUIET)).unwrap();
    let mebibyte = vec![0; 1 << 20];
    let taken = (0..200).take_while(|_| near.write_all(&mebibyte).is_ok());
    // The socket buffers also hold some data.
    assert!(taken.count() < 100);
}

#[test]
fn a_link_cut_in_one_direction_still_delivers_in_the_other() {
    let (proxies, member) = network(Duration::ZERO);
    proxies.set_cut(0, 1, true);
    let (mut near, mut far) = connect(&proxies, &member);
    near.write_all(b"there").unwrap();
    far.write_all(b"back").unwrap();
    let mut buffer = [0; 16];
    assert_eq!(near.read(&mut buffer).unwrap(), 4);
    far.set_read_timeout(Some(QUIET)).unwrap();
    assert!(far.read(&mut buffer).is_err(), "data passed a cut link");
    far.set_read_timeout(None).unwrap();
    proxies.set_cut(0, 1, false);
    assert_eq!(far.read(&mut buffer).unwrap(), 5);
}

fn assert_passes(mut source: &TcpStream, mut sink: &TcpStream) {
    source.write_all(b"?").unwrap();
    sink.read_exact(&mut [0]).unwrap();
}

/// Checks that a connection is closed without further data.
fn assert_ends(mut socket: &TcpStream) {
    let read = socket.read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(read, Ok(0) | Err(ErrorKind::ConnectionReset)));
}

fn assert_silent(mut socket: &TcpStream) {
    socket.set_read_timeout(Some(QUIET)).unwrap();
    let read = socket.read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(read, Err(ErrorKind::WouldBlock));
    socket.set_read_timeout(None).unwrap();
}

#[test]
fn a_link_in_reject_mode_closes_existing_and_new_connections() {
    let (proxies, member) = network(Duration::ZERO);
    let (near, far) = connect(&proxies, &member);
    assert_passes(&near, &far);
    proxies.set_rejecting(1, 0, true);
    assert_ends(&near);
    assert_ends(&far);
    assert_ends(&TcpStream::connect(proxies.address(1)).unwrap());

    proxies.set_rejecting(0, 1, false);
    let (near, far) = connect(&proxies, &member);
    assert_passes(&near, &far);
}

#[test]
fn a_connection_reset_drops_the_bytes_buffered_on_a_cut_link() {
    let (proxies, member) = network(Duration::ZERO);
    let (mut near, far) = connect(&proxies, &member);
    assert_passes(&near, &far);
    proxies.set_cut(0, 1, true);
    near.write_all(b"lost").unwrap();
    proxies.reset(0, 1);
    proxies.set_cut(0, 1, false);
    assert_ends(&far);
    assert_ends(&near);

    let (near, far) = connect(&proxies, &member);
    assert_passes(&near, &far);
}

#[test]
fn a_black_holed_connection_drops_data_and_eof_while_a_new_one_works() {
    let (proxies, member) = network(Duration::ZERO);
    let (mut near, far) = connect(&proxies, &member);
    assert_passes(&near, &far);
    proxies.black_hole(0, 1);
    // This is more data than all socket and proxy buffers hold.
    near.write_all(&vec![0; 32 << 20]).unwrap();
    shutdown(&near, Shutdown::Write).unwrap();
    assert_silent(&far);
    assert_silent(&near);

    let (new_near, new_far) = connect(&proxies, &member);
    assert_passes(&new_near, &new_far);
    proxies.close_dead(0, 1);
    assert_ends(&far);
    assert_passes(&new_near, &new_far);
}

#[test]
fn the_connections_of_a_throttled_link_share_its_bandwidth() {
    let (proxies, member) = network(Duration::ZERO);
    let sent = &Vec::from_iter(0..250).repeat(800);
    let connections = [(); 2].map(|()| connect(&proxies, &member));
    let started = Instant::now();
    proxies.set_rate(0, 1, Some(1_000_000));
    std::thread::scope(|scope| {
        for (mut near, mut far) in connections {
            scope.spawn(move || near.write_all(sent).unwrap());
            scope.spawn(move || {
                let mut received = Vec::new();
                far.read_to_end(&mut received).unwrap();
                assert!(received == *sent);
            });
        }
    });
    assert!(started.elapsed() >= Duration::from_millis(399));
}

#[test]
fn a_proxy_refuses_connections_until_the_server_behind_it_listens_again() {
    let (proxies, member) = network(Duration::ZERO);
    shutdown(&member, Shutdown::Read).unwrap();
    let mut first = TcpStream::connect(proxies.address(1)).unwrap();
    assert_eq!(first.read(&mut [0]).unwrap(), 0);
    let refused = TcpStream::connect(proxies.address(1)).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);

    listen(&member, BACKLOG).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while TcpStream::connect(proxies.address(1)).is_err() {
        assert!(Instant::now() < deadline, "the proxy stays closed");
        std::thread::sleep(PROXY_RETRY_BACKOFF);
    }
}
