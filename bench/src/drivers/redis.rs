//! Redis and Valkey: <https://redis.io/docs/latest/develop/reference/protocol-spec/>.
//!
//! Answers come in the order of the requests. Keys have no revisions, so only values are checked.

use std::collections::VecDeque;
use std::process::Command;

use super::peer::{PeerSite, PeerSystem};
use super::pipe::{Codec, PipeMessage, line, number};
use super::wire::{Answers, UNSUPPORTED};
use crate::workload::operation::{LoadOp, NO_REVISION, OpKind, OpReply};

pub(super) const PEER: PeerSystem = PeerSystem {
    name: "redis",
    programs: &["redis-server", "valkey-server"],
    version_argument: "--version",
    settings: "appendonly yes, appendfsync always, save \"\"",
    has_quorum: false,
    has_deletions: true,
    warmup: None,
    configure,
    codec: |_| Box::<Redis>::default(),
};

fn configure(command: &mut Command, site: &PeerSite<'_>) -> std::io::Result<()> {
    let port = site.ports[site.index][0].to_string();
    command.args(["--port", &port, "--bind", "127.0.0.1", "--save", ""]);
    command.args(["--appendonly", "yes", "--appendfsync", "always", "--dir"]);
    command.arg(site.folder);
    Ok(())
}

#[derive(Debug, Default)]
struct Redis {
    /// The indexes of the simulated clients that wait for a reply, in the order of their requests.
    waiting: VecDeque<usize>,
}

/// Appends a command.
fn command(out: &mut Vec<u8>, words: &[&[u8]]) {
    out.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

impl Codec for Redis {
    fn greet(&mut self, _: u16) -> (Vec<u8>, usize) {
        let mut out = Vec::new();
        command(&mut out, &[b"PING"]);
        (out, 1)
    }

    fn encode(&mut self, slot: usize, op: &LoadOp<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        self.waiting.push_back(slot);
        match op.kind {
            OpKind::Put { .. } => command(out, &[b"SET", op.key, op.value]),
            OpKind::Get { .. } => command(out, &[b"GET", op.key]),
            OpKind::Delete => command(out, &[b"DEL", op.key]),
            _ => return Err(UNSUPPORTED.to_owned()),
        }
        Ok(())
    }

    fn decode(
        &mut self,
        input: &[u8],
        answers: Option<&mut Answers<'_>>,
        _: &mut Vec<u8>,
    ) -> Result<Option<PipeMessage>, String> {
        let Some((head, mut length)) = line(input) else {
            return Ok(None);
        };
        let text = String::from_utf8_lossy(&head[1.min(head.len())..]);
        let reply = match head.first() {
            Some(b'+') => OpReply::Put(NO_REVISION),
            Some(b':') => OpReply::of_deletion(number(&head[1..])?, NO_REVISION),
            Some(b'-') => OpReply::Failed(&text),
            Some(b'$') => match usize::try_from(number(&head[1..])?) {
                Err(_) => OpReply::Absent,
                Ok(size) => {
                    let start = length;
                    length = start + size + 2;
                    if input.len() < length {
                        return Ok(None);
                    }
                    OpReply::Found(NO_REVISION, &input[start..start + size])
                }
            },
            _ => return Err(format!("malformed reply: \"{}\"", head.escape_ascii())),
        };
        match answers {
            Some(answers) => {
                let slot = self.waiting.pop_front();
                answers.take(slot.ok_or("a reply without a request")?, reply)?;
            }
            None if matches!(reply, OpReply::Failed(_)) => return Err(text.into_owned()),
            None => {}
        }
        let is_answer = true;
        Ok(Some(PipeMessage { length, is_answer }))
    }
}
