//! Messages between replicas, in the encoding of `raft/src/wire.rs`. They are written
//! here again, because the real encoder cannot write a wrong message.

use varve_raft::push_command;

use crate::attacker::{Attacker, Forgery, Target};
use crate::requests;

/// The number of Raft's types of messages.
const TYPES: usize = 20;
const APPEND: u8 = 3;
const APPEND_RESPONSE: u8 = 4;
const VOTE_RESPONSE: u8 = 6;
const SNAPSHOT: u8 = 7;
const HEARTBEAT: u8 = 8;

const FLAG_REJECT: u8 = 1;
const FLAG_SNAPSHOT: u8 = 2;

/// A Raft log index that no test reaches.
const FAR: u64 = 1 << 40;

/// A message of Raft itself.
#[derive(Debug)]
struct RaftMessage {
    kind: u8,
    flags: u8,
    to: u64,
    from: u64,
    term: u64,
    log_term: u64,
    index: u64,
    commit: u64,
    commit_term: u64,
    reject_hint: u64,
    request_snapshot: u64,
    priority: u64,
    context: Vec<u8>,
    entries: Vec<Entry>,
    /// The voters of the snapshot's configuration. They are encoded only if `FLAG_SNAPSHOT` is set.
    voters: Vec<u64>,
}

#[derive(Debug)]
struct Entry {
    kind: u8,
    term: u64,
    index: u64,
    data: Vec<u8>,
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    out.extend_from_slice(&(count as u32).to_le_bytes());
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.extend_from_slice(bytes);
}

impl RaftMessage {
    fn encode(&self) -> Vec<u8> {
        let mut out = vec![1, self.kind, self.flags, 0];
        for field in [
            self.to,
            self.from,
            self.term,
            self.log_term,
            self.index,
            self.commit,
            self.commit_term,
            self.reject_hint,
            self.request_snapshot,
            self.priority,
        ] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        put_bytes(&mut out, &self.context);
        put_count(&mut out, self.entries.len());
        for entry in &self.entries {
            out.push(entry.kind);
            out.extend_from_slice(&entry.term.to_le_bytes());
            out.extend_from_slice(&entry.index.to_le_bytes());
            put_bytes(&mut out, &entry.data);
        }
        if self.flags & FLAG_SNAPSHOT != 0 {
            out.extend_from_slice(&self.index.to_le_bytes());
            out.extend_from_slice(&self.log_term.to_le_bytes());
            out.push(0);
            for ids in [&self.voters[..], &[], &[], &[]] {
                put_count(&mut out, ids.len());
                out.extend(ids.iter().flat_map(|id| id.to_le_bytes()));
            }
            put_bytes(&mut out, &[]);
        }
        out
    }

    /// Changes the message so that the receiver can distinguish it from an honest one, or so that
    /// it cannot make a member discard entries, commit or lead.
    fn make_evident(&mut self) {
        match self.kind {
            APPEND | HEARTBEAT => {
                self.index = 0;
                self.log_term = 0;
                self.commit = self.commit % 2 * FAR;
            }
            APPEND_RESPONSE | VOTE_RESPONSE => self.flags |= FLAG_REJECT,
            _ => {}
        }
    }
}

/// Returns any message to `target` in the name of `from`.
pub(crate) fn random(attacker: &mut Attacker, from: u64, target: &Target) -> Vec<u8> {
    match attacker.random.below(10) {
        0 => change(attacker),
        1 => {
            let mut refusal = vec![3];
            refusal.extend_from_slice(&attacker.hostile().to_le_bytes());
            refusal.extend_from_slice(&[attacker.few(255) as u8, 0]);
            refusal
        }
        2 => state(attacker, target),
        _ => {
            let mut message = raft(attacker, from, target);
            if attacker.forgery == Forgery::Evident {
                message.make_evident();
            }
            message.encode()
        }
    }
}

/// Returns Raft's message that announces a snapshot.
pub(crate) fn snapshot(attacker: &mut Attacker, from: u64, target: &Target) -> Vec<u8> {
    RaftMessage {
        kind: SNAPSHOT,
        flags: FLAG_SNAPSHOT,
        ..raft(attacker, from, target)
    }
    .encode()
}

fn raft(attacker: &mut Attacker, from: u64, target: &Target) -> RaftMessage {
    let status = target.handle.status();
    let hostile = attacker.hostile();
    let terms = [status.term, status.term, status.term + 1, hostile];
    let mut near = |index: u64| {
        if attacker.chance(70) {
            (index + attacker.few(4) as u64).saturating_sub(attacker.few(4) as u64)
        } else {
            attacker.hostile()
        }
    };
    let index = near(status.last_index);
    let commit = near(status.commit_index);
    let reject_hint = near(status.last_index);
    let kind = attacker.random.below(TYPES) as u8;
    let term = attacker.one_of(&terms);
    let entries = (1..=attacker.few(4) as u64).map(|place| Entry {
        kind: u8::from(attacker.chance(5)),
        term: attacker.one_of(&[term, term, terms[0], terms[3]]),
        index: index.wrapping_add(place),
        data: proposal(attacker),
    });
    RaftMessage {
        entries: entries.collect(),
        kind,
        flags: attacker.one_of(&[0, 0, FLAG_REJECT]),
        to: if attacker.chance(95) {
            target.id
        } else {
            attacker.member_id()
        },
        from: if attacker.chance(95) {
            from
        } else {
            attacker.member_id()
        },
        term,
        log_term: attacker.one_of(&terms),
        index,
        commit,
        commit_term: attacker.one_of(&terms),
        reject_hint,
        request_snapshot: attacker.one_of(&[0, 0, 0, index]),
        priority: attacker.one_of(&[0, 0, 0, u64::MAX, 1 << 63]),
        context: vec![7; attacker.one_of(&[0, 0, 8, 24])],
        voters: attacker.targets.iter().map(|target| target.id).collect(),
    }
}

/// Returns the data of a Raft entry with random commands, which have bypassed request validation.
fn proposal(attacker: &mut Attacker) -> Vec<u8> {
    let mut commands = Vec::new();
    let mut count = 0_u32;
    for _ in 0..attacker.few(5) {
        let request = requests::write(attacker);
        if !requests::may_do_harm(attacker, &request) {
            let mut body = Vec::new();
            request.encode(&mut body);
            push_command(&mut commands, request.opcode(), &body);
            count += 1;
        }
    }
    let mut data = vec![1];
    // Use a proposer id that belongs to no member. A member with that id would mistake this entry's
    // result for the reply to one of its clients' writes.
    data.extend_from_slice(&attacker.hostile().to_le_bytes());
    data.extend_from_slice(&attacker.hostile().to_le_bytes());
    data.extend_from_slice(&1_u32.to_le_bytes());
    data.extend_from_slice(&count.to_le_bytes());
    put_bytes(&mut data, &commands);
    if attacker.chance(5) {
        attacker.damage(&mut data);
    }
    data
}

/// Returns a forwarded membership change that removes no member.
fn change(attacker: &mut Attacker) -> Vec<u8> {
    let kind = attacker.random.below(8) as u8;
    let id = attacker.hostile();
    let urls = requests::urls(attacker);
    let mut out = vec![2];
    out.extend_from_slice(&attacker.member_id().to_le_bytes());
    out.extend_from_slice(&attacker.hostile().to_le_bytes());
    out.push(kind);
    out.extend_from_slice(&id.to_le_bytes());
    // Removals and promotions have no URLs.
    if ![2, 4].contains(&kind) {
        put_count(&mut out, urls.len());
        for url in urls {
            put_bytes(&mut out, url.as_bytes());
        }
    }
    // A replacement names the new member.
    if kind == 6 {
        out.extend_from_slice(&attacker.hostile().to_le_bytes());
        put_bytes(&mut out, b"name");
    }
    out
}

/// Returns a random message of the state comparison between members: the leader's request or the
/// reply to it.
fn state(attacker: &mut Attacker, target: &Target) -> Vec<u8> {
    let mut out = vec![attacker.one_of(&[4, 5])];
    let index = match attacker.forgery {
        Forgery::Evident => attacker.hostile() | FAR,
        Forgery::Any => target.handle.status().applied_index,
    };
    out.extend_from_slice(&index.to_le_bytes());
    for _ in 0..3 {
        out.extend_from_slice(&attacker.hostile().to_le_bytes());
    }
    out
}
