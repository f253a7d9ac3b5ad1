//! Imports the keys of etcd's v2 API, in the form in which Varve's own `/v2` stores them.

use std::collections::BTreeSet;
use std::path::Path;

use crc32c::crc32c;
use prost::Message;
use varve_engine::mvcc::BatchOptions;
use varve_raft::{Auth, v2_prefix, wall_clock};
use varve_types::{Command, MAX_LEASE_TTL, MAX_LONG_KEY_BYTES, PutRequest, RequestOp, TxnRequest};

use super::store::{APPLIED, Loader, accept};
use crate::error::{Result, damaged, io_failed, refuse};
use crate::etcd::nodes::{NodeStore, V2Node};
use crate::etcd::wal::{Tail, files_in};

const NANOSECONDS: i64 = 1_000_000_000;

/// A file `*.snap`: a checksum, and a [`Snapshot`].
#[derive(Clone, PartialEq, Message)]
struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    checksum: u32,
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Snapshot {
    /// etcd's v2 store, encoded as JSON.
    #[prost(bytes = "vec", tag = "1")]
    data: Vec<u8>,
    #[prost(message, required, tag = "2")]
    metadata: Metadata,
}

#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(uint64, tag = "2")]
    index: u64,
}

/// Returns the v2 store as a stopped etcd member would recover it from its snapshot and log.
pub(super) fn read(snap_dir: &Path, wal_dir: &Path) -> Result<NodeStore> {
    let (mut store, index) = newest_snapshot(snap_dir)?;
    let tail = Tail::open(wal_dir, index)?;
    store.time = tail.time;
    tail.replay_nodes(tail.count(), &mut store)?;
    Ok(store)
}

/// Returns how many files and directories a member of etcd has in its v2 store.
pub(crate) fn count(snap_dir: &Path, wal_dir: &Path) -> Result<usize> {
    Ok(keys_of(&read(snap_dir, wal_dir)?).len())
}

/// Fails if the import would open keys to everybody that etcd's v2 API guards with its own users.
pub(super) fn check_guard(store: &NodeStore, auth: &Auth) -> Result<()> {
    let is_guarded = (store.get("/2/enabled")).is_some_and(|it| it.value == "true");
    if is_guarded && !auth.is_enabled() && !keys_of(store).is_empty() {
        refuse!(
            "users of etcd's v2 API guard its keys, but Varve takes only the users of v3, whose \
             authentication is off. So everybody could read and write these keys. In etcd, run \
             `etcdctl auth enable`, or accept that with `ETCDCTL_API=2 etcdctl auth disable`. Then \
             import again"
        );
    }
    Ok(())
}

/// Returns the users' files and directories, each with the index of its creation and its key.
fn keys_of(store: &NodeStore) -> Vec<(u64, String, &V2Node)> {
    let mut nodes = Vec::new();
    if let Some(top) = store.get("/1") {
        collect(top, v2_prefix::DEFAULT, &mut nodes);
    }
    nodes
}

/// Returns the newest intact snapshot with its log index. Before the first snapshot, the store is
/// empty.
fn newest_snapshot(dir: &Path) -> Result<(NodeStore, u64)> {
    for path in files_in(dir, "snap")?.iter().rev() {
        let bytes = std::fs::read(path).map_err(io_failed("read", path))?;
        let file = SnapshotFile::decode(&bytes[..]).unwrap_or_default();
        if crc32c(&file.data) == file.checksum
            && let Ok(snapshot) = Snapshot::decode(&file.data[..])
        {
            let store = NodeStore::load(&snapshot.data).map_err(|error| damaged(path, error))?;
            return Ok((store, snapshot.metadata.index));
        }
    }
    Ok((NodeStore::default(), 0))
}

/// Collects the content of a directory, with the directories in it.
fn collect<'n>(directory: &'n V2Node, path: &str, found: &mut Vec<(u64, String, &'n V2Node)>) {
    for (name, node) in directory.children.iter().flatten() {
        let path = format!("{path}/{name}");
        collect(node, &path, found);
        let marker = if node.children.is_some() { "/" } else { "" };
        found.push((node.created, path + marker, node));
    }
}

impl Loader<'_> {
    /// Writes the keys of the v2 API in the order in which they were created. Those that were created
    /// together get one revision.
    pub(super) fn nodes(&mut self, store: &NodeStore) -> Result<()> {
        let mut nodes = keys_of(store);
        nodes.sort_unstable_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
        let view = self.store.view();
        let leases: BTreeSet<_> = view.leases()?.iter().map(|lease| lease.id).collect();
        let mut free_leases = (1..).filter(|id| !leases.contains(id));
        let mut left_out = 0;
        let mut time = store.time;
        if time == 0 && nodes.iter().any(|(_, _, node)| node.expiration != 0) {
            time = wall_clock().saturating_mul(NANOSECONDS);
            self.notes.push(
                "etcd's log does not say when it stopped, so times to live of the v2 API count from \
                 now. For several members, import one and add the others"
                    .to_owned(),
            );
        }
        for group in nodes.chunk_by(|a, b| a.0 == b.0) {
            let mut puts = Vec::new();
            for (_, key, node) in group {
                if key.len() > MAX_LONG_KEY_BYTES || view.get(key.as_bytes(), |_| ())?.is_some() {
                    left_out += 1;
                    continue;
                }
                let mut put = PutRequest::new(key.as_bytes(), node.value.as_bytes());
                if node.expiration != 0 {
                    let left = node.expiration.saturating_sub(time);
                    put.node.ttl = (left / NANOSECONDS + 1).clamp(1, MAX_LEASE_TTL);
                    put.lease = free_leases.next().unwrap_or_default();
                }
                puts.push(RequestOp::Put(put));
            }
            let command = Command::Txn(TxnRequest {
                success: puts,
                ..TxnRequest::default()
            });
            let mut txn = self.store.begin(BatchOptions::default())?;
            accept(txn.apply_silent(&command)?)?;
            txn.publish(APPLIED)?;
        }
        if !nodes.is_empty() {
            self.notes.push(format!(
                "{} files and directories of etcd's v2 API got the revisions from {} on",
                nodes.len() - left_out,
                view.revision() + 1
            ));
        }
        if left_out > 0 {
            self.notes.push(format!(
                "{left_out} of the v2 API are left out, because other keys have their names, or \
                 because their names have more than {MAX_LONG_KEY_BYTES} bytes with the prefix {}",
                v2_prefix::DEFAULT
            ));
        }
        if store.get("/2/users").is_some() {
            self.notes.push(
                "users and roles of the v2 API are left out, because Varve has the same ones for all \
                 APIs"
                    .to_owned(),
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::store::tests::with_loader;

    /// The import must take the current time of the v2 store from etcd's log. With the system
    /// clock, members that are imported at different times would get different data.
    #[test]
    fn an_import_reads_the_v2_stores_time_from_etcds_log_even_if_the_last_entries_have_none() {
        let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
        let dir = tempfile::tempdir().unwrap();
        let snap_dir = dir.path().join("snap");
        let wal_dir = dir.path().join("wal");
        std::fs::create_dir(&snap_dir).unwrap();
        std::fs::create_dir(&wal_dir).unwrap();
        std::fs::copy(data.join("etcd-3.4.23.v2.wal"), wal_dir.join("0.wal")).unwrap();
        let time = read(&snap_dir, &wal_dir).unwrap().time;
        assert!(time > 0);
        let index = Tail::open(&wal_dir, 0).unwrap().count();
        let snapshot = Snapshot {
            data: b"{}".to_vec(),
            metadata: Metadata { index },
        };
        let data = snapshot.encode_to_vec();
        let checksum = crc32c(&data);
        let file = SnapshotFile { checksum, data }.encode_to_vec();
        std::fs::write(snap_dir.join("0.snap"), file).unwrap();
        assert_eq!(read(&snap_dir, &wal_dir).unwrap().time, time);
    }

    #[test]
    fn keys_that_only_the_users_of_v2_guard_are_refused() {
        let check = |keys: &str, is_enabled: bool| {
            let users = format!(r#"{{"Children":{{"enabled":{{"Value":"{is_enabled}"}}}}}}"#);
            let json = format!(r#"{{"Root":{{"Children":{{"1":{keys},"2":{users}}}}}}}"#);
            check_guard(&NodeStore::load(json.as_bytes()).unwrap(), &Auth::default())
        };
        let secret = r#"{"Children":{"secret":{"Value":"v"}}}"#;
        let refusal = check(secret, true).unwrap_err().to_string();
        assert!(refusal.contains("etcdctl auth enable"), "{refusal}");
        check(secret, false).unwrap();
        check("{}", true).unwrap();
    }

    #[test]
    fn a_v2_key_over_the_length_limit_is_skipped_and_reported() {
        let long = "k".repeat(MAX_LONG_KEY_BYTES);
        let file = r#"{"CreatedIndex":3,"Value":"v"}"#;
        let json = format!(
            r#"{{"Root":{{"Children":{{"1":{{"Children":{{"{long}":{file},"short":{file}}}}}}}}}}}"#
        );
        let store = NodeStore::load(json.as_bytes()).unwrap();
        with_loader(|mut loader| {
            loader.nodes(&store).unwrap();
            let view = loader.store.view();
            assert!(view.get(b"_varve/v2/short", |_| ()).unwrap().is_some());
            assert!(loader.notes[0].starts_with("1 files"), "{:?}", loader.notes);
            assert!(loader.notes[1].starts_with("1 of the v2 API are left out"));
        });
    }
}
