//! ZooKeeper's client protocol, as `zookeeper.jute` of its source describes it.
//!
//! Keys are children of one znode. A key's revision is the id of the transaction that changed it
//! last. A linearizable read is a `sync` before the read, as ZooKeeper's documentation recommends.

use std::process::Command;
use std::time::Duration;

use bytes::{Buf, BufMut};

use super::peer::{PeerSite, PeerSystem};
use super::pipe::{Codec, PipeMessage};
use super::wire::{Answers, UNSUPPORTED};
use crate::workload::keys::KEY_PREFIX;
use crate::workload::operation::{LoadOp, OpKind, OpReply};

const CREATE: i32 = 1;
const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;
const SYNC: i32 = 9;
const CREATE_WITH_STAT: i32 = 15;

const NO_NODE: i32 = -101;
const NODE_EXISTS: i32 = -110;

/// The request id of requests whose answers are ignored. The ids of the load's operations are smaller.
const IGNORED: i32 = i32::MAX;
const SESSION_MILLIS: i32 = 60_000;
const ALL_PERMISSIONS: i32 = 31;

pub(super) const PEER: PeerSystem = PeerSystem {
    name: "zookeeper",
    programs: &["zkServer.sh", "/usr/share/zookeeper/bin/zkServer.sh"],
    version_argument: "version",
    settings: "default settings (forceSync yes), maxClientCnxns 0, 15 s of warm-up for the JVM",
    has_quorum: true,
    has_deletions: false,
    // ZooKeeper updates only keys that exist, so they are written first. Its JIT compiler then
    // needs a warm-up.
    warmup: Some(Duration::from_secs(15)),
    configure,
    codec: |_| Box::<ZooKeeper>::default(),
};

fn configure(command: &mut Command, site: &PeerSite<'_>) -> std::io::Result<()> {
    let folder = site.folder.display();
    let port = site.ports[site.index][0];
    let mut text = format!(
        "tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={folder}\nclientPort={port}\n\
         clientPortAddress=127.0.0.1\nmaxClientCnxns=0\nadmin.enableServer=false\n"
    );
    if site.ports.len() > 1 {
        for (number, [_, peer, election]) in (1..).zip(site.ports) {
            text += &format!("server.{number}=127.0.0.1:{peer}:{election}\n");
        }
    }
    let file = site.folder.join("zoo.cfg");
    command.arg("start-foreground").arg(&file);
    command.env("ZOO_LOG_DIR", site.folder);
    std::fs::write(site.folder.join("myid"), (site.index + 1).to_string())?;
    std::fs::write(file, text)
}

#[derive(Debug, Default)]
struct ZooKeeper {
    is_open: bool,
}

/// Appends one message, which starts with its length.
fn message(out: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    body(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

fn buffer(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_i32(bytes.len() as i32);
    out.extend_from_slice(bytes);
}

/// Appends the start of a request: its id, its kind, and the key as a path.
fn head(out: &mut Vec<u8>, id: i32, kind: i32, key: &[u8]) {
    out.put_i32(id);
    out.put_i32(kind);
    out.put_i32(key.len() as i32 + 1);
    out.push(b'/');
    out.extend_from_slice(key);
}

/// Appends a request that creates a znode with an open ACL.
fn create(out: &mut Vec<u8>, id: i32, kind: i32, key: &[u8], value: &[u8]) {
    message(out, |out| {
        head(out, id, kind, key);
        buffer(out, value);
        out.put_i32(1);
        out.put_i32(ALL_PERMISSIONS);
        buffer(out, b"world");
        buffer(out, b"anyone");
        out.put_i32(0); // persistent
    });
}

/// Reads the fields of an answer.
struct FieldReader<'a>(&'a [u8]);

impl<'a> FieldReader<'a> {
    fn bytes(&mut self, count: usize) -> Result<&'a [u8], String> {
        Ok(self.0.split_off(..count).ok_or("a reply is too short")?)
    }

    fn int(&mut self) -> Result<i32, String> {
        Ok(self.bytes(4)?.get_i32())
    }

    fn long(&mut self) -> Result<i64, String> {
        Ok(self.bytes(8)?.get_i64())
    }

    fn buffer(&mut self) -> Result<&'a [u8], String> {
        let length = self.int()?;
        self.bytes(usize::try_from(length).unwrap_or(0))
    }

    /// Returns the id of the transaction that last changed the znode, from its `Stat`.
    fn changed_at(&mut self) -> Result<i64, String> {
        self.long()?; // the transaction that created it
        self.long()
    }
}

impl Codec for ZooKeeper {
    fn greet(&mut self, _: u16) -> (Vec<u8>, usize) {
        let mut out = Vec::new();
        message(&mut out, |out| {
            out.put_i32(0); // version of the protocol
            out.extend_from_slice(&[0; 8]); // last transaction seen
            out.put_i32(SESSION_MILLIS);
            out.extend_from_slice(&[0; 8]); // a new session
            buffer(out, &[0; 16]); // its password
            out.push(0); // not read-only
        });
        let parent = KEY_PREFIX.strip_suffix(b"/").unwrap_or(KEY_PREFIX);
        create(&mut out, IGNORED, CREATE, parent, b"");
        (out, 2)
    }

    fn encode(&mut self, slot: usize, op: &LoadOp<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        let id = slot as i32;
        match op.kind {
            OpKind::Put { is_new: true } => {
                create(out, id, CREATE_WITH_STAT, op.key, op.value);
            }
            OpKind::Put { is_new: false } => message(out, |out| {
                head(out, id, SET_DATA, op.key);
                buffer(out, op.value);
                out.put_i32(-1); // whatever its version
            }),
            OpKind::Get { serializable } => {
                if !serializable {
                    message(out, |out| head(out, IGNORED, SYNC, op.key));
                }
                message(out, |out| {
                    head(out, id, GET_DATA, op.key);
                    out.push(0); // no watch
                });
            }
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
        let Some((head, rest)) = input.split_first_chunk::<4>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*head) as usize;
        let Some(body) = rest.get(..length) else {
            return Ok(None);
        };
        let message = |is_answer| {
            let length = length + 4;
            Ok(Some(PipeMessage { length, is_answer }))
        };
        let mut fields = FieldReader(body);
        if !self.is_open {
            self.is_open = true;
            return message(true);
        }
        let id = fields.int()?;
        let _transaction_id = fields.long()?;
        let error = fields.int()?;
        if id == IGNORED {
            // The handshake waits for the response to the creation of the parent znode.
            let is_answer = answers.is_none();
            return match error {
                0 | NODE_EXISTS => message(is_answer),
                _ => Err(format!(
                    "error {error} of a sync or of the parent's creation"
                )),
            };
        }
        let (Ok(slot), Some(answers)) = (usize::try_from(id), answers) else {
            return message(false); // a notice of the server
        };
        let kind = answers.kind(slot)?;
        match (error, kind) {
            (0, OpKind::Put { is_new }) => {
                if is_new {
                    fields.buffer()?; // the path
                }
                let revision = fields.changed_at()?;
                answers.take(slot, OpReply::Put(revision))?;
            }
            (0, OpKind::Get { .. }) => {
                let value = fields.buffer()?;
                let mod_revision = fields.changed_at()?;
                let found = OpReply::Found(mod_revision, value);
                answers.take(slot, found)?;
            }
            (NO_NODE, OpKind::Get { .. }) => answers.take(slot, OpReply::Absent)?,
            (error, _) => answers.take(slot, OpReply::Failed(&format!("error {error}")))?,
        }
        message(true)
    }
}
