//! The file `move.json`, which holds all state of a copy of etcd except its keys.
//!
//! The file exists once the store has a complete snapshot. Each change replaces the whole file.

use std::io::{ErrorKind, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::{Result, damaged, io_failed, refuse};
use crate::etcd::members::Member;
use crate::etcd::wal::EtcdIdentity;
use crate::import::auth::EtcdAuth;
use crate::import::leases::Leases;
use crate::output::Output;

pub(super) const FILE: &str = "move.json";
pub(super) const FORMAT: u32 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MoveRecord {
    pub(super) format: u32,
    pub(super) engine: String,
    pub(super) etcd: EtcdIdentity,
    pub(super) auth: EtcdAuth,
    pub(super) seal: Option<Seal>,
    /// Whether a node has accepted the seal, and has begun to take over.
    pub(super) is_taken: bool,
}

/// The final state of etcd, recorded when the copy is sealed for the switch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seal {
    /// The id of etcd's write fence, or 0 for a restored etcd that has never run.
    pub(super) fence: u32,
    /// An index of etcd's log. The sealed state is valid unless an entry after this index changes
    /// it.
    pub(super) index: u64,
    pub(super) revision: i64,
    /// The checksum of the state that must be equal on all hosts.
    pub(super) digest: u32,
    pub(super) leases: Leases,
    pub(super) members: Vec<Member>,
}

impl MoveRecord {
    /// Reads the record in a directory, if it has one.
    pub(super) fn read(dir: &Path) -> Result<Option<Self>> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        let path = dir.join(FILE);
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text.map_err(io_failed("read", &path))?,
        };
        let invalid = |error| damaged(&path, format!("it is no record of a move: {error}"));
        let Head { format } = serde_json::from_slice(&text).map_err(invalid)?;
        if format != FORMAT {
            let path = path.display();
            refuse!("{path} has format {format}: use one version of Varve for the whole move");
        }
        serde_json::from_slice(&text).map(Some).map_err(invalid)
    }

    /// Replaces the record durably. It has the hashes of passwords, so only its owner may read it.
    pub(super) fn write(&self, dir: &Path) -> Result<()> {
        let path = dir.join(FILE);
        let write = || {
            let output = Output::create(&path, 0o600)?;
            output.file().write_all(&serde_json::to_vec(self)?)?;
            output.finish()
        };
        write().map_err(io_failed("write", &path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &str = concat!(
        r#"{"format":1,"engine":"btree","etcd":{"member_id":1,"cluster_id":2},"#,
        r#""auth":{"is_enabled":false,"revision":3,"users":[[10,1,97]],"roles":[]},"#,
        r#""seal":{"fence":4,"index":5,"revision":6,"digest":7,"leases":{"-8":9},"#,
        r#""members":[{"id":1,"peerURLs":["http://a:1"],"name":"a","clientURLs":[]}]},"is_taken":false}"#
    );

    #[test]
    fn the_file_move_json_round_trips_in_format_version_1_and_other_versions_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        std::fs::write(&path, FORMAT_1).unwrap();
        let record = MoveRecord::read(dir.path()).unwrap().unwrap();
        record.write(dir.path()).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), FORMAT_1);
        std::fs::write(&path, r#"{"format":2}"#).unwrap();
        let error = MoveRecord::read(dir.path()).unwrap_err().to_string();
        assert!(error.contains("has format 2"), "{error}");
    }
}
