//! Small scenarios as text that a person can read: `raft/testdata/*.txt`.
//!
//! A line that begins with `>` is a command, and the lines below it show what the members do. To
//! add a scenario or to accept a change, write the commands and run the test with
//! `VARVE_TRANSCRIPTS=1`, which replaces the other lines.
//!
//! | command | effect |
//! |---|---|
//! | `form` | lets the members elect a leader and reach the newest cluster version, without showing how |
//! | `tick N` | lets N ticks pass at all members |
//! | `put MEMBER KEY` | a client sends a put to a member |
//! | `add MEMBER at MEMBER` | a client asks for a new voter, which then starts |
//! | `remove MEMBER at MEMBER` | a client asks for a removal |
//! | `grant LEASE SECONDS at MEMBER` | a client creates a lease |
//! | `renew LEASE at MEMBER` | a client renews a lease |
//! | `get MEMBER` | a client sends a linearizable read to a member |
//! | `upgrade at MEMBER` | a member proposes the newest cluster version |
//! | `kill MEMBER` | a member's host is gone for good |
//! | `crash MEMBER` | a member's process exits, and its host refuses connections |
//! | `cut MEMBER MEMBER` | all messages between two members are lost from now on |
//! | `hang MEMBER`, `release MEMBER` | log writes of a member hang, and complete again |
//!
//! Heartbeats and reports are not shown.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use raft::eraftpb::{Message, MessageType};
use varve_engine::disk::sim::Rng;
use varve_types::{ClusterVersion, Command, LeaseGrantRequest, opcode, push_command};

use super::history::{Action, Outcome};
use super::host::Host;
use super::inbox::Inbox;
use super::invariants::Invariants;
use super::node::{SimNode, SimTransfer, Transmission};
use super::plan::{Profile, RunPlan};
use super::requests::{self, Answers};
use crate::config::Joining;
use crate::consensus::early_commit;
use crate::consensus::io::TurnInput;
use crate::consensus::leases::{self, LeaseTime};
use crate::membership::change::Change;
use crate::membership::initial_cluster::InitialCluster;
use crate::membership::{Member, Membership};
use crate::responder::{Proposal, ReadView, Replies, Responder};
use crate::wire;

struct Actor {
    name: String,
    node: SimNode,
    is_disk_hanging: bool,
    /// Leader and applied index, as they were last shown.
    shown: (u64, u64),
    /// Leases, as they were last shown.
    leases: Vec<i64>,
}

struct Scenario {
    now: Instant,
    actors: BTreeMap<u64, Actor>,
    /// The pairs of members without a link.
    cut: Vec<[u64; 2]>,
    invariants: Invariants,
    puts: Answers,
    changes: Inbox<String>,
    /// A line to show before the next event.
    title: Option<String>,
    text: String,
}

impl Scenario {
    fn new() -> Self {
        let mut scenario = Self {
            now: Instant::now(),
            actors: BTreeMap::new(),
            cut: Vec::new(),
            invariants: Invariants::default(),
            puts: Answers::default(),
            changes: Inbox::default(),
            title: None,
            text: String::new(),
        };
        for member in first_members().1.members() {
            scenario.start(member, &member.name, None);
        }
        scenario
    }

    fn start(&mut self, member: &Member, name: &str, join: Option<Joining>) {
        let plan = RunPlan {
            heartbeat_ticks: 1,
            tick_us: 100_000,
            catchup_entries: 100,
            btree_percent: 0,
            max_pending_bytes: 1 << 20,
            ..RunPlan::new(Profile::Fair, &mut Rng::new(1))
        };
        let mut host = Host::new(&first_members().0, member, &plan, 1, join);
        host.start(&plan, self.now).unwrap();
        let mut node = host.node.take().unwrap();
        // Skip the quick election at startup. With the usual election timeouts, only one member
        // campaigns at a time, which makes the transcript easier to follow.
        node.replica_mut().skip_first_election();
        let actor = Actor {
            name: name.to_owned(),
            is_disk_hanging: false,
            shown: (0, node.replica().status().applied_index),
            leases: Vec::new(),
            node,
        };
        self.actors.insert(member.id, actor);
    }

    fn show(&mut self, event: String) {
        let title = self.title.take().unwrap_or_default();
        self.text += &format!("{title}  {event}\n");
    }

    fn actor(&mut self, name: &str) -> &mut Actor {
        let mut actors = self.actors.values_mut();
        actors.find(|actor| actor.name == name).unwrap()
    }

    fn run(&mut self, command: &str) {
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["form"] => {
                let shown = self.text.len();
                self.run("tick 11");
                self.run("upgrade at n2");
                self.text.truncate(shown);
                let status = self.actor("n2").node.replica().status();
                assert!(status.is_leader);
                let term = status.term;
                let applied = status.applied_index;
                self.show(format!(
                    "n2 leads term {term}, and has applied entry {applied}"
                ));
            }
            ["tick", count] => {
                for tick in 1..=count.parse().unwrap() {
                    self.title = Some(format!(" tick {tick}\n"));
                    for actor in self.actors.values() {
                        actor.node.input(TurnInput::Tick);
                    }
                    self.settle();
                }
                self.title = None;
            }
            ["put", at, key] => {
                let key = key.into();
                let value = Vec::new();
                let answers = self.puts.clone();
                let node = &self.actor(at).node;
                requests::send(
                    &node.handle,
                    (0, Vec::new),
                    0,
                    &Action::Put { key, value },
                    &answers,
                );
            }
            ["add", name, "at", at] => {
                let member = Member {
                    id: self.actors.len() as u64 + 1,
                    peer_urls: vec![format!("http://{name}:1")],
                    ..Member::default()
                };
                self.change(at, Change::Add(member.clone()));
                let join = Joining {
                    cluster_id: first_members().1.cluster_id(),
                    member_id: member.id,
                    members: (*self.actor(at).node.members()).clone(),
                };
                self.start(&member, name, Some(join));
            }
            ["remove", name, "at", at] => {
                let id = self.actor(name).node.id;
                self.change(at, Change::Remove(id));
            }
            ["grant", id, ttl, "at", at] => {
                let id = id.parse().unwrap();
                let ttl = ttl.parse().unwrap();
                self.grant(at, LeaseGrantRequest { id, ttl });
            }
            ["renew", id, "at", at] => self.renew(at, id.parse().unwrap()),
            ["kill", name] => {
                let id = self.actor(name).node.id;
                self.actors.remove(&id);
            }
            ["crash", name] => {
                let id = self.actor(name).node.id;
                self.actors.remove(&id);
                for actor in self.actors.values() {
                    actor.node.input(TurnInput::Down(id));
                }
            }
            ["cut", one, other] => {
                let ends = [one, other].map(|name| self.actor(name).node.id);
                self.cut.push(ends);
            }
            ["get", at] => self.get(at),
            ["upgrade", "at", at] => {
                let version = [ClusterVersion::NEWEST.0];
                let raise =
                    Proposal::of_encoded(opcode::CLUSTER_VERSION, &version, Responder::new(drop));
                self.actor(at).node.handle.propose(raise);
            }
            ["hang", name] => self.actor(name).is_disk_hanging = true,
            ["release", name] => self.actor(name).is_disk_hanging = false,
            _ => panic!("unknown command {command:?}"),
        }
        self.settle();
    }

    fn get(&mut self, at: &str) {
        let events = self.changes.clone();
        let responder = Responder::new(move |outcome: Result<ReadView, _>| {
            events.push(match outcome {
                Ok(read) => format!("client: the get sees revision {}", read.view.revision()),
                Err(error) => format!("client: {error}"),
            });
        });
        self.actor(at).node.handle.read(responder);
    }

    fn grant(&mut self, at: &str, request: LeaseGrantRequest) {
        let mut body = Vec::new();
        let command = Command::LeaseGrant(request);
        command.encode_body(&mut body);
        let mut commands = Vec::new();
        push_command(&mut commands, command.opcode(), &body);
        let events = self.changes.clone();
        let responder = Responder::new(move |outcome: Result<Replies, _>| {
            let result = outcome.and_then(|replies| replies.replies[0].result.clone());
            events.push(match result {
                Ok(_) => "client: the lease is granted".to_owned(),
                Err(error) => format!("client: {error}"),
            });
        });
        self.actor(at).node.handle.propose(Proposal {
            commands: commands.into(),
            count: 1,
            reply_bytes: 0,
            responder,
        });
    }

    fn renew(&mut self, at: &str, id: i64) {
        let events = self.changes.clone();
        let responder = Responder::new(move |outcome: Result<Vec<LeaseTime>, _>| {
            events.push(match outcome.map(|times| times[0]) {
                Ok(LeaseTime { ttl: 0, .. }) => "client: there is no such lease".to_owned(),
                Ok(time) => format!("client: the lease lives {} ms", time.millis_left),
                Err(error) => format!("client: {error}"),
            });
        });
        self.actor(at).node.handle.leases(vec![id], true, responder);
    }

    fn change(&mut self, at: &str, change: Change) {
        let changes = self.changes.clone();
        let responder = Responder::new(move |outcome: Result<_, _>| {
            changes.push(match outcome {
                Ok(_) => "client: membership changed".to_owned(),
                Err(error) => format!("client: {error}"),
            });
        });
        self.actor(at).node.handle.change(change, responder);
        self.settle();
    }

    /// Runs all tasks and delivers all messages until nothing is left to do.
    fn settle(&mut self) {
        let is_busy =
            |Actor { node, .. }: &Actor| node.has_inputs() || node.has_jobs() || node.has_fetches();
        loop {
            for id in self.actors.keys().copied().collect::<Vec<_>>() {
                self.run_tasks(id);
            }
            if !self.actors.values().any(is_busy) {
                return;
            }
        }
    }

    fn run_tasks(&mut self, id: u64) {
        let actor = self.actors.get_mut(&id).unwrap();
        let name = actor.name.clone();
        let node = &mut actor.node;
        node.turn(&mut self.invariants).unwrap();
        node.begin_sync(self.now);
        if node.is_syncing && !actor.is_disk_hanging {
            node.end_sync(self.now);
        }
        node.apply(self.now).unwrap();
        node.fetch(self.now).unwrap();
        let sent = node.take_sent();
        let status = node.replica().status();
        let now = (status.leader, status.applied_index);
        let before = std::mem::replace(&mut actor.shown, now);
        for (to, payload) in sent {
            self.deliver(id, to, payload);
        }
        if now.0 != before.0 {
            self.show(match self.actors.get(&now.0) {
                None => format!("{name} has no leader"),
                Some(_) if now.0 == id => format!("{name} leads term {}", status.term),
                Some(leader) => format!("{name} follows {}", leader.name),
            });
        }
        if now.1 != before.1 {
            self.show(format!("{name} has applied entry {}", now.1));
        }
        self.show_leases(id);
        for (_, outcome) in self.puts.take() {
            self.show(match outcome {
                Outcome::Put(revision, _) => format!("client: the put has revision {revision}"),
                Outcome::Unknown => "client: nobody knows the put's outcome".to_owned(),
                other => format!("client: {other:?}"),
            });
        }
        for text in self.changes.take() {
            self.show(text);
        }
    }

    fn show_leases(&mut self, id: u64) {
        let actor = self.actors.get_mut(&id).unwrap();
        let leases = actor.node.view().leases().unwrap();
        let leases: Vec<i64> = leases.iter().map(|lease| lease.id).collect();
        let before = std::mem::replace(&mut actor.leases, leases.clone());
        let name = actor.name.clone();
        for lease in before.iter().filter(|lease| !leases.contains(lease)) {
            self.show(format!("{name}: lease {lease} has ended"));
        }
    }

    fn deliver(&mut self, from: u64, to: u64, payload: Transmission) {
        let (Some(sender), Some(receiver)) = (self.actors.get(&from), self.actors.get(&to)) else {
            return;
        };
        if self.cut.contains(&[from, to]) || self.cut.contains(&[to, from]) {
            return;
        }
        let mut events = Vec::new();
        match payload {
            Transmission::Messages(messages) => {
                let decoded = messages.iter().filter_map(|bytes| wire::decode(bytes).ok());
                events.extend(decoded.filter_map(|message| describe(&message)));
                events.extend(messages.iter().filter_map(|bytes| leases::describe(bytes)));
                events.extend(
                    messages
                        .iter()
                        .filter_map(|bytes| describe_announcement(bytes)),
                );
                if receiver.node.members().is_removed(from) {
                    sender.node.input(TurnInput::Removed { by: to });
                } else {
                    receiver.node.handle.peer_messages(from, messages);
                }
            }
            Transmission::Snapshot(stream) => {
                events.push(format!("snapshot of entry {}", stream.announcement().index));
                let mut stream = SimTransfer::new(&sender.node, &receiver.node, stream).unwrap();
                while stream.advance() {}
            }
        }
        let ends = format!("{} -> {}", sender.name, receiver.name);
        for event in events {
            self.show(format!("{ends}: {event}"));
        }
    }
}

fn first_members() -> (InitialCluster, Membership) {
    let list = "n1=http://n1:1,n2=http://n2:1,n3=http://n3:1";
    let initial = InitialCluster::parse(list).unwrap();
    let membership = initial.membership("sim").unwrap();
    (initial, membership)
}

fn describe_announcement(bytes: &[u8]) -> Option<String> {
    let announcement = early_commit::decode(bytes)
        .ok()
        .filter(|_| bytes[0] == wire::DURABLE)?;
    Some(format!(
        "my own log is durable up to {}",
        announcement.index
    ))
}

/// Returns a message as text, or `None` for heartbeats.
fn describe(message: &Message) -> Option<String> {
    let Message { term, index, .. } = *message;
    Some(match message.get_msg_type() {
        MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse => return None,
        MessageType::MsgRequestPreVote => format!("would you vote for me in term {term}?"),
        MessageType::MsgRequestVote => format!("vote for me in term {term}"),
        MessageType::MsgRequestPreVoteResponse | MessageType::MsgRequestVoteResponse => {
            if message.reject { "no" } else { "yes" }.to_owned()
        }
        MessageType::MsgAppend => match message.get_entries() {
            [] => format!("committed up to {}", message.commit),
            [entry] => format!("append entry {}", entry.index),
            [first, .., last] => format!("append entries {} to {}", first.index, last.index),
        },
        MessageType::MsgAppendResponse if message.reject => format!("I lack entry {index}"),
        MessageType::MsgAppendResponse => format!("durable up to {index}"),
        MessageType::MsgPropose => "propose this".to_owned(),
        MessageType::MsgReadIndex => {
            format!("a read has come, and I am in term {}", message.log_term)
        }
        MessageType::MsgReadIndexResp => format!("serve it at entry {index}"),
        MessageType::MsgTimeoutNow => "become the leader".to_owned(),
        other => format!("{other:?}"),
    })
}

#[test]
fn scripted_cluster_scenarios_produce_the_transcripts_recorded_in_testdata() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata");
    for file in std::fs::read_dir(directory).unwrap() {
        let path = file.unwrap().path();
        let expected = std::fs::read_to_string(&path).unwrap();
        let mut scenario = Scenario::new();
        for line in expected.lines() {
            if let Some(command) = line.strip_prefix("> ") {
                scenario.text += &format!("\n{line}\n");
                scenario.run(command);
            } else if line.starts_with('#') {
                scenario.text += &format!("{line}\n");
            }
        }
        if std::env::var_os("VARVE_TRANSCRIPTS").is_some_and(|value| value == "1") {
            std::fs::write(&path, &scenario.text).unwrap();
        } else {
            assert_eq!(scenario.text, expected, "{}", path.display());
        }
    }
}
