//! The key-value store of NATS JetStream: <https://docs.nats.io/reference/reference-protocols>.
//!
//! A bucket is a stream with one subject for each key, and a revision is a message's number in it.
//! Gets use JetStream's Direct Get API. In a cluster any member may answer a direct get, so
//! linearizable gets ask the stream's leader through the slower JSON API.

use std::fmt::Arguments;
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;

use super::peer::{PeerSite, PeerSystem};
use super::pipe::{Codec, PipeMessage, line, number};
use super::wire::{Answers, UNSUPPORTED};
use crate::workload::operation::{LoadOp, OpKind, OpReply};

/// The name of the JetStream stream that backs the key-value bucket `bench`.
const STREAM: &str = "KV_bench";
const SUBJECT: &str = "$KV.bench.";
const NOT_FOUND: u32 = 404;

pub(super) const PEER: PeerSystem = PeerSystem {
    name: "nats",
    programs: &["nats-server"],
    version_argument: "--version",
    settings: "JetStream with sync_interval always, one copy on each node",
    has_quorum: true,
    has_deletions: false,
    warmup: None,
    configure,
    codec: |copies| {
        Box::new(Nats {
            copies,
            ..Nats::default()
        })
    },
};

fn configure(command: &mut Command, site: &PeerSite<'_>) -> std::io::Result<()> {
    let folder = site.folder.display();
    let number = site.index + 1;
    let [client, own, _] = site.ports[site.index];
    let mut text = format!(
        "server_name: n{number}\nlisten: \"127.0.0.1:{client}\"\nmax_connections: 100000\n\
         jetstream {{ store_dir: \"{folder}\", sync_interval: always }}\n"
    );
    if site.ports.len() > 1 {
        let route = |[_, port, _]: &[u16; 3]| format!("\"nats://127.0.0.1:{port}\"");
        let routes = site.ports.iter().map(route).collect::<Vec<_>>().join(", ");
        text += &format!(
            "cluster {{ name: bench, listen: \"127.0.0.1:{own}\", routes: [{routes}] }}\n"
        );
    }
    let file = site.folder.join("nats.conf");
    command.arg("-c").arg(&file);
    std::fs::write(file, text)
}

#[derive(Debug, Default)]
struct Nats {
    /// The prefix of the NATS reply subjects. Each simulated client appends its index.
    inbox: String,
    /// The number of replicas, if this connection creates the bucket.
    copies: Option<usize>,
    is_clustered: bool,
}

impl Nats {
    fn publish(&self, out: &mut Vec<u8>, subject: Arguments<'_>, answer: &str, body: &[u8]) {
        let head = format!("PUB {subject} {}{answer} {}\r\n", self.inbox, body.len());
        out.extend_from_slice(head.as_bytes());
        out.extend_from_slice(body);
        out.extend_from_slice(b"\r\n");
    }
}

/// A JSON answer of the server.
#[derive(Deserialize)]
struct Answer {
    error: Option<Failure>,
    seq: Option<i64>,
    message: Option<Stored>,
}

#[derive(Deserialize)]
struct Failure {
    code: u32,
    #[serde(default)]
    description: String,
}

#[derive(Deserialize)]
struct Stored {
    seq: i64,
    #[serde(default)]
    data: String,
}

/// Reports the answer to the simulated client `slot`. `headers` are empty except for direct reads
/// and failures.
fn complete(
    answers: &mut Answers<'_>,
    slot: usize,
    headers: &str,
    body: &[u8],
) -> Result<(), String> {
    let status = headers.lines().next().unwrap_or_default();
    if let Some(problem) = status.strip_prefix("NATS/1.0 ") {
        let reply = if problem.starts_with("404") {
            OpReply::Absent
        } else {
            OpReply::Failed(problem)
        };
        return answers.take(slot, reply);
    }
    let direct = headers
        .lines()
        .find_map(|line| line.strip_prefix("Nats-Sequence:"));
    if let Some(sequence) = direct {
        let found = OpReply::Found(number(sequence.as_bytes())?, body);
        return answers.take(slot, found);
    }
    let malformed =
        |why: String| format!("malformed reply: {why}: {}", String::from_utf8_lossy(body));
    let answer: Answer =
        serde_json::from_slice(body).map_err(|error| malformed(error.to_string()))?;
    let is_get = matches!(answers.kind(slot)?, OpKind::Get { .. });
    match (answer.error, answer.seq, answer.message) {
        (Some(error), ..) if is_get && error.code == NOT_FOUND => {
            answers.take(slot, OpReply::Absent)
        }
        (Some(error), ..) => answers.take(slot, OpReply::Failed(&error.description)),
        (_, Some(revision), _) if !is_get => answers.take(slot, OpReply::Put(revision)),
        (_, _, Some(stored)) if is_get => {
            let value = BASE64.decode(&stored.data);
            let value = value.map_err(|error| malformed(error.to_string()))?;
            answers.take(slot, OpReply::Found(stored.seq, &value))
        }
        _ => Err(malformed("no number".to_owned())),
    }
}

impl Codec for Nats {
    fn greet(&mut self, port: u16) -> (Vec<u8>, usize) {
        self.inbox = format!("_INBOX.bench{}p{port}.", std::process::id());
        let options = r#"{"verbose":false,"pedantic":false,"headers":true,"no_responders":true,"protocol":1,"name":"varve-bench","lang":"rust","version":"1"}"#;
        let mut out = format!("CONNECT {options}\r\nSUB {}* 1\r\n", self.inbox).into_bytes();
        match self.copies {
            None => out.extend_from_slice(b"PING\r\n"),
            Some(copies) => {
                let bucket = serde_json::json!({
                    "name": STREAM,
                    "subjects": [format!("{SUBJECT}>")],
                    "storage": "file",
                    "num_replicas": copies,
                    "max_msgs_per_subject": 1,
                    "discard": "new",
                    "allow_direct": true,
                });
                let subject = format_args!("$JS.API.STREAM.CREATE.{STREAM}");
                self.publish(&mut out, subject, "new", bucket.to_string().as_bytes());
            }
        }
        (out, 1)
    }

    fn encode(&mut self, slot: usize, op: &LoadOp<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        let answer = slot.to_string();
        let key = String::from_utf8_lossy(op.key);
        match op.kind {
            OpKind::Put { .. } => {
                self.publish(out, format_args!("{SUBJECT}{key}"), &answer, op.value)
            }
            OpKind::Get { serializable } if serializable || !self.is_clustered => {
                let subject = format_args!("$JS.API.DIRECT.GET.{STREAM}.{SUBJECT}{key}");
                self.publish(out, subject, &answer, b"");
            }
            OpKind::Get { .. } => {
                let body = format!(r#"{{"last_by_subj":"{SUBJECT}{key}"}}"#);
                let subject = format_args!("$JS.API.STREAM.MSG.GET.{STREAM}");
                self.publish(out, subject, &answer, body.as_bytes());
            }
            _ => return Err(UNSUPPORTED.to_owned()),
        }
        Ok(())
    }

    fn decode(
        &mut self,
        input: &[u8],
        answers: Option<&mut Answers<'_>>,
        out: &mut Vec<u8>,
    ) -> Result<Option<PipeMessage>, String> {
        let Some((head, start)) = line(input) else {
            return Ok(None);
        };
        let head = String::from_utf8_lossy(head);
        let mut words = head.split_whitespace();
        let verb = words.next().unwrap_or_default();
        let notice = |length, is_answer| Ok(Some(PipeMessage { length, is_answer }));
        self.is_clustered |= verb == "INFO" && head.contains("\"cluster\":");
        match verb {
            "MSG" | "HMSG" => {}
            "PING" => {
                out.extend_from_slice(b"PONG\r\n");
                return notice(start, false);
            }
            "-ERR" => return Err(head.into_owned()),
            _ => return notice(start, verb == "PONG"),
        }
        let subject = words.next().unwrap_or_default();
        let sizes: Vec<&str> = words.collect();
        let size = |back: usize| {
            let place = sizes.len().checked_sub(back).ok_or("malformed message")?;
            number(sizes[place].as_bytes()).map(|size| usize::try_from(size).unwrap_or(0))
        };
        let total = size(1)?;
        let headers = match verb {
            "HMSG" => size(2)?.min(total),
            _ => 0,
        };
        let length = start + total + 2;
        if input.len() < length {
            return Ok(None);
        }
        let (headers, body) = input[start..start + total].split_at(headers);
        let headers = String::from_utf8_lossy(headers);
        let slot = subject
            .strip_prefix(self.inbox.as_str())
            .unwrap_or_default();
        match (answers, slot.parse::<usize>()) {
            (Some(answers), Ok(slot)) => complete(answers, slot, &headers, body)?,
            (None, _) => {
                let answer = serde_json::from_slice::<Answer>(body);
                let answer = answer.map_err(|_| format!("cannot create the bucket: {headers}"))?;
                if let Some(error) = answer.error {
                    return Err(error.description);
                }
            }
            _ => return notice(length, false),
        }
        notice(length, true)
    }
}
