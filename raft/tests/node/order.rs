//! The order in which a node applies proposals, and how it stops after a bug.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use crate::common::{Cluster, answer, command, keys, propose, put_until_done, read, value, wait};
use bytes::Bytes;
use varve_raft::{
    Membership, Node, Proposal, ReadView, Replies, Responder, SnapshotStream, Transport,
    push_command,
};
use varve_types::ApiError;

/// Each thread sends several proposals before the first answer, so that they share log entries.
#[test]
fn proposals_of_one_thread_are_applied_in_order() {
    const THREADS: u32 = 3;
    const EACH: u32 = 400;
    for size in [1, 3] {
        let cluster = Cluster::start(size, |_| {});
        let node = cluster.handle(&cluster.leader());
        put_until_done(&node, b"ready", b"");
        std::thread::scope(|scope| {
            for thread in 0..THREADS {
                let node = &node;
                scope.spawn(move || {
                    let (answers, queue) = channel();
                    let key = [b't', thread as u8];
                    scope.spawn(move || {
                        let mut last = 0;
                        for answer in queue {
                            let answer: Receiver<Result<Replies, ApiError>> = answer;
                            let revision = answer.recv().unwrap().unwrap().replies[0].revision;
                            assert!(revision > last, "{revision} after {last}");
                            last = revision;
                        }
                    });
                    for number in 0..EACH {
                        answers
                            .send(propose(node, &[command(&key, &number.to_le_bytes())]))
                            .unwrap();
                        if number % 7 == thread {
                            read(node).unwrap();
                        }
                    }
                });
            }
        });
        let view = read(&node).unwrap();
        for thread in 0..THREADS {
            let last = value(&view, &[b't', thread as u8]).unwrap();
            assert_eq!(last, (EACH - 1).to_le_bytes());
        }
        assert_eq!(keys(&view), i64::from(THREADS) + 1);
        cluster.settle();
    }
}

/// After a bug in a callback, no caller may wait forever and the node must not look healthy.
#[test]
fn a_panic_on_any_thread_stops_the_node_and_answers_all_callers() {
    type Ask = fn(&varve_raft::NodeHandle);
    let on_apply: Ask = |node| {
        let mut commands = Vec::new();
        let mut body = Vec::new();
        command(b"k", b"v").encode_body(&mut body);
        push_command(&mut commands, command(b"k", b"v").opcode(), &body);
        node.propose(Proposal {
            commands: commands.into(),
            count: 1,
            reply_bytes: 0,
            responder: Responder::new(|_| panic!("a callback that panics")),
        });
    };
    let on_core: Ask = |node| {
        let panics = |_| panic!("a callback that panics");
        node.change(varve_raft::Change::Remove(77), Responder::new(panics));
    };
    for (ask, part) in [(on_apply, "store"), (on_core, "replica")] {
        let cluster = Cluster::start(1, |_| {});
        let node = cluster.handle("n0");
        put_until_done(&node, b"ready", b"");
        ask(&node);
        let failure = wait("the node to fail", || node.failure());
        assert!(
            failure.contains(&format!("a bug in the {part}")),
            "{failure}"
        );
        let refused = propose(&node, &[command(b"later", b"")]).recv().unwrap();
        assert_eq!(refused, Err(ApiError::Stopped));
        let (responder, receiver) = answer::<ReadView>();
        node.read(responder);
        assert!(matches!(receiver.recv().unwrap(), Err(ApiError::Stopped)));
    }
}

struct Alone;

impl Transport for Alone {
    fn send(&mut self, _to: u64, _messages: Vec<Bytes>) {}
    fn members_changed(&mut self, _members: &Membership) {}
    fn send_snapshot(&mut self, _to: u64, _stream: Box<dyn SnapshotStream>) {}
}

/// While a read waits, the log thread wakes the core after a write, which the test uses to make it panic.
#[test]
fn a_panic_on_the_log_thread_stops_the_node() {
    let mut cluster = Cluster::start(1, |_| {});
    let member = cluster.members.get_mut("n0").unwrap();
    drop(member.node.take());
    let has_panicked = AtomicBool::new(false);
    let wake_core = Arc::new(move || {
        let is_log = std::thread::current().name() == Some("varve-log");
        if is_log && !has_panicked.swap(true, Ordering::Relaxed) {
            panic!("a waker that panics");
        }
    });
    let config = member.config.clone();
    let started = Node::start_with_core(config, Box::new(Alone), Box::new(()), wake_core);
    let (mut core, node) = started.unwrap();
    node.handle().read(Responder::new(drop));
    let core = std::thread::spawn(move || {
        while core.turn().is_some() {
            std::thread::sleep(Duration::from_millis(1));
        }
    });
    let failure = wait("the node to fail", || node.handle().failure());
    assert_eq!(failure, "a bug in the log: a waker that panics");
    core.join().unwrap();
}
