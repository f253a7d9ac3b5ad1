//! Many watches, and watches whose clients read slowly, do not harm a node or the others.

use std::collections::VecDeque;
use std::time::Duration;

use crate::common::{Cluster, put};
use tokio::time::timeout;
use varve_client::{Client, RawConnection, WatchUpdate};
use varve_protocol::{
    ErrorCode, Flags, Request, WatchCancelRequest, WatchCreditRequest, WatchRequest, WatchResponse,
    decode_reply,
};
use varve_types::{DeleteRangeRequest, Event, PutRequest, RequestOp, TxnRequest};

const SOON: Duration = Duration::from_secs(60);

/// A connection whose frames are read one by one.
struct Frames {
    raw: RawConnection,
    received: VecDeque<Frame>,
}

/// The id of the watch, the flags, and the response.
type Frame = (u64, Flags, WatchResponse);

impl Frames {
    async fn connect(node: &Cluster) -> Self {
        let endpoint = node.members[0].endpoint();
        Self {
            raw: RawConnection::connect(endpoint, SOON).await.unwrap(),
            received: VecDeque::new(),
        }
    }

    fn watch(&mut self, id: u64, watch: WatchRequest<'_>) {
        self.raw.queue(id, &Request::Watch(watch));
    }

    async fn next(&mut self) -> Frame {
        while self.received.is_empty() {
            let received = self.raw.receive(|frame| {
                let (_, response) = decode_reply(frame.body).unwrap();
                let frame = (frame.header.request_id, frame.header.flags, response);
                self.received.push_back(frame);
            });
            timeout(SOON, received).await.expect("in time").unwrap();
        }
        self.received.pop_front().unwrap()
    }

    async fn created(&mut self) {
        let (_, _, response) = self.next().await;
        assert_eq!(response, WatchResponse::Created);
    }

    /// Returns the next events up to the end of a revision, and the number of frames.
    async fn revision(&mut self) -> (Vec<Event>, usize) {
        let mut all = Vec::new();
        let mut frames = 0;
        loop {
            let (_, flags, response) = self.next().await;
            let WatchResponse::Events(mut events) = response else {
                panic!("{response:?}");
            };
            all.append(&mut events);
            frames += 1;
            if !flags.has(Flags::MORE) {
                return (all, frames);
            }
        }
    }
}

async fn put_all(client: &Client, keys: &[String]) {
    let puts = keys
        .iter()
        .map(|key| RequestOp::Put(PutRequest::new(key.as_bytes(), b"v")));
    let txn = TxnRequest {
        success: puts.collect(),
        ..TxnRequest::default()
    };
    client.txn(txn).await.unwrap();
}

/// Returns the next update of a watch.
async fn next(watch: &mut varve_client::Watch) -> WatchUpdate {
    timeout(SOON, watch.next()).await.unwrap().unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn opening_watches_does_not_delay_events() {
    const WATCHES: usize = 60_000;
    let node = Cluster::start(1, &[]);
    let client = node.client();
    let mut many = Frames::connect(&node).await;
    let open = |many: &mut Frames, number: usize| {
        let key = format!("many/{number:06}/");
        let end = format!("many/{number:06}0");
        let watch = WatchRequest {
            key: key.as_bytes(),
            range_end: end.as_bytes(),
            ..WatchRequest::default()
        };
        many.watch(number as u64, watch);
    };
    let cpu_seconds = || node.members[0].metric("process_cpu_seconds_total");
    let at_start = cpu_seconds();
    for number in 0..WATCHES {
        open(&mut many, number);
    }
    for _ in 0..WATCHES {
        many.created().await;
    }
    let when_open = cpu_seconds();
    let mut watch = client.watch(&WatchRequest {
        key: b"seen",
        ..WatchRequest::default()
    });
    watch.opened().await.unwrap();
    for round in 0..21 {
        open(&mut many, WATCHES + round);
        many.created().await;
        put(&client, "seen", "v").await.unwrap();
        assert_eq!(next(&mut watch).await.events.len(), 1);
    }
    // Compare CPU times. If the node scanned all watches in each round, the rounds would cost more
    // than opening the watches did.
    let opening = when_open - at_start;
    let rounds = cpu_seconds() - when_open;
    assert!(rounds < opening / 2.0, "{rounds} s against {opening} s");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_deletion_takes_no_memory_for_slow_watches() {
    const SLOW: usize = 12;
    let node = Cluster::start(1, &["--max-txn-ops", "6000"]);
    let client = node.client();
    let value = "x".repeat(256 << 10);
    let mut keys: Vec<_> = (0..160).map(|number| format!("k/{number:04}")).collect();
    for key in &keys {
        put(&client, key, &value).await.unwrap();
    }
    let small: Vec<_> = (1_000..6_000).map(|number| format!("k/{number}")).collect();
    put_all(&client, &small).await;
    keys.extend(small);
    let all = WatchRequest {
        key: b"k/",
        range_end: b"k0",
        prev_kv: true,
        ..WatchRequest::default()
    };
    let mut slow = Vec::new();
    for _ in 0..SLOW {
        let mut connection = Frames::connect(&node).await;
        connection.watch(1, all);
        connection.created().await;
        slow.push(connection);
    }
    let mut some = client.watch(&WatchRequest {
        range_end: b"k/0003",
        ..all
    });
    some.opened().await.unwrap();
    let before = node.members[0].anonymous_bytes();
    let delete = DeleteRangeRequest {
        key: b"k/",
        range_end: b"k0",
        prev_kv: false,
        ..DeleteRangeRequest::default()
    };
    client.delete_range(&delete).await.unwrap();
    // The other watch is not delayed, and gets its three events of the deletion in one update.
    assert_eq!(next(&mut some).await.events.len(), 3);
    put(&client, "k/0000", "again").await.unwrap();
    assert_eq!(next(&mut some).await.events[0].kv.value, b"again");
    // Each slow watch has 40 MiB of unread events, which the node must not hold in memory.
    let grown = node.members[0].anonymous_bytes().saturating_sub(before) >> 20;
    println!("{grown} MiB more in memory");
    assert!(grown < 80, "{grown} MiB more in memory");
    for connection in &mut slow {
        let (events, frames) = connection.revision().await;
        assert!(frames > 100, "only {frames} frames");
        let found = events.iter().map(|event| event.kv.key.as_slice());
        assert!(found.eq(keys.iter().map(String::as_bytes)));
        let bytes = |event: &Event| event.prev_kv.as_ref().map_or(0, |kv| kv.value.len());
        let expected = 160 * value.len() + 5_000;
        assert_eq!(events.iter().map(bytes).sum::<usize>(), expected);
        assert_eq!(connection.revision().await.0[0].kv.value, b"again");
    }
}

#[tokio::test]
async fn a_watch_without_flow_control_credit_pauses_in_the_middle_of_a_revision() {
    let node = Cluster::start(1, &[]);
    let client = node.client();
    let mut watch = Frames::connect(&node).await;
    let request = WatchRequest {
        key: b"k",
        range_end: b"l",
        credit: 1,
        ..WatchRequest::default()
    };
    watch.watch(1, request);
    watch.created().await;
    let keys: Vec<_> = (0..100).map(|number| format!("k{number:02}")).collect();
    put_all(&client, &keys).await;
    put(&client, "k99", "later").await.unwrap();
    let (_, flags, first) = watch.next().await;
    assert!(flags.has(Flags::MORE));
    assert!(matches!(first, WatchResponse::Events(events) if events.len() == 1));
    let early = timeout(Duration::from_millis(100), watch.next()).await;
    assert!(early.is_err(), "{early:?}");
    let credit = WatchCreditRequest {
        watch: 1,
        bytes: 1 << 20,
    };
    watch.raw.queue(1, &Request::WatchCredit(credit));
    // The rest of the revision is sent separately from later revisions, so that the client gets it
    // as a complete unit.
    let (rest, frames) = watch.revision().await;
    assert_eq!((rest.len(), frames), (99, 1));
    assert_eq!(watch.revision().await.0[0].kv.value, b"later");
}

#[tokio::test]
async fn too_many_watches_are_refused_and_the_connection_lives_on() {
    let node = Cluster::start(1, &["--max-watches", "3"]);
    let client = node.client();
    let mut watches = Frames::connect(&node).await;
    let of = |key| WatchRequest {
        key,
        ..WatchRequest::default()
    };
    watches.watch(1, of(b"a"));
    watches.created().await;
    // Long keys count more against the limit of watches, because they take memory.
    watches.watch(2, of(&[b'k'; 1_500]));
    watches.created().await;
    watches.watch(3, of(b"b"));
    let (3, flags, WatchResponse::Canceled(error)) = watches.next().await else {
        panic!("the third watch was not canceled");
    };
    assert!(flags.has(Flags::END));
    assert_eq!(error.code, ErrorCode::TooManyInFlight);
    assert!(error.message.contains("--max-watches=3"), "{error}");
    put(&client, "a", "v").await.unwrap();
    assert_eq!(watches.revision().await.0.len(), 1);
    // Cancelling a watch frees capacity for a new one.
    let cancel = WatchCancelRequest { watch: 2 };
    watches.raw.queue(4, &Request::WatchCancel(cancel));
    let (canceled, ..) = watches.next().await;
    assert_eq!(canceled, 2);
    watches.watch(5, of(b"b"));
    watches.created().await;
}
