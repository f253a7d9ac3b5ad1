//! Loads keys and log entries into an empty store.

use prost::Message;
use varve_engine::backend::Applied;
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{BatchOptions, Reply, Store, WriteTxn};
use varve_etcd_api::{AlarmRequest, Enum, KeyValue};
use varve_raft::{Auth, Membership, v2_prefix};
use varve_types::{
    Action, Alarm, AlarmAction, AlarmKind, ApiError, Command, CompactionRequest,
    DeleteRangeRequest, EventKind, EventRef, KeyValueRef, RequestOp, TxnRequest,
};

use crate::bbolt::Database;
use crate::error::{MigrateError, Result};
use crate::etcd::requests::ReplayedReads;
use crate::etcd::signal::Signal;
use crate::etcd::wal::Tail;
use crate::etcd::{self, ChangeKey, bucket};
use crate::progress;

/// The applied Raft term and index of an imported store. The new cluster's log begins after it.
pub(crate) const APPLIED: Applied = Applied { term: 1, index: 1 };
/// Target size in bytes of the keys and values in one transaction of an import. A revision is never split.
const BATCH_BYTES: usize = 4 << 20;
/// Target number of changes in one transaction of an import. Each change may copy a few pages, so
/// this bounds the growth of the file in one transaction.
const BATCH_CHANGES: usize = 4096;
/// Bytes that are imported between two checkpoints of the new store. This bounds the dirty pages in memory.
pub(crate) const CHECKPOINT_BYTES: usize = 64 << 20;
/// Placeholder key whose deletion is recorded at etcd's last revision if compaction left that revision
/// without changes. The imported store then ends at the same revision.
const LAST_KEY: &[u8] = b"\0varve/imported";

/// A store that is being filled.
pub(crate) struct Loader<'d> {
    database: &'d Database,
    pub(crate) store: Store,
    /// etcd's active alarms. The `Membership` is only their container, and has no members.
    alarms: Membership,
    /// Notices about the import for the operator.
    pub(crate) notes: Vec<String>,
}

impl<'d> Loader<'d> {
    pub(crate) fn new(backend: &LayeredStore, database: &'d Database) -> Result<Self> {
        let mut alarms = Membership::default();
        for alarm in etcd::alarms(database)? {
            let request = AlarmRequest {
                action: Enum::of(AlarmAction::Activate),
                member_id: alarm.member_id,
                alarm: alarm.alarm,
            };
            let raised = request.request().filter(|request| request.kind.is_some());
            let raised = raised.ok_or_else(|| database.damaged("an unknown alarm"))?;
            // This fails only if there are too many alarms.
            let _ = alarms.alarm(&raised);
        }
        Ok(Self {
            database,
            store: Store::open(backend.clone())?,
            alarms,
            notes: Vec::new(),
        })
    }

    /// Loads all versions of all keys, and compacts the store at the same revision as etcd.
    pub(crate) fn keys(&mut self) -> Result<()> {
        self.keys_while(&|| Ok(()))
    }

    /// Like [`Loader::keys`], but calls `may_go_on` before each batch, and stops with its error.
    pub(crate) fn keys_while(&mut self, may_go_on: &dyn Fn() -> Result<()>) -> Result<()> {
        let known = self.compacted()?;
        let (last, compacted) = self.changes(known, may_go_on)?;
        if compacted > known {
            self.notes.push(format!(
                "etcd's history up to revision {compacted} is incomplete, so it was compacted there"
            ));
        }
        let mut txn = self.store.begin(BatchOptions::default())?;
        if last > txn.revision() {
            let event = EventRef {
                kind: EventKind::Delete,
                kv: KeyValueRef {
                    key: LAST_KEY,
                    mod_revision: last,
                    ..KeyValueRef::default()
                },
                prev_kv: None,
                action: Action::Plain,
            };
            txn.import(&event, last)?;
            txn.end_revision();
        }
        if compacted > 0 {
            txn.apply(&Command::Compaction(CompactionRequest {
                revision: compacted,
                physical: false,
            }))?;
        }
        txn.publish(APPLIED)?;
        Ok(())
    }

    /// Lets `/v2` keep the keys and the guests that it had in Varve. An export of 0.5.0 names neither.
    pub(super) fn v2_settings(&mut self, auth: &mut Auth, has_log: bool) -> Result<()> {
        // etcd stores its cluster version soon after its first start. Varve never does.
        let version = (self.database).value(bucket::CLUSTER, bucket::CLUSTER_VERSION)?;
        let is_export = version.is_none() && !has_log;
        let guests = self.database.value(bucket::META, bucket::V2_GUESTS)?;
        if is_export && guests.map_or(auth.allows_guests(), |guests| guests == [1]) {
            auth.open_to_guests(true);
        }
        let named = self.database.value(bucket::META, bucket::V2_PREFIX)?;
        let prefix = match &named {
            Some(named) => named.strip_suffix(b"/").unwrap_or(named),
            None if is_export && v2_prefix::may_be_used(&self.store.view(), auth) => b"",
            None => return Ok(()),
        };
        let mut txn = self.store.begin(BatchOptions::default())?;
        txn.put_meta(v2_prefix::RECORD, prefix)?;
        txn.publish(APPLIED)?;
        Ok(())
    }

    /// Returns the revision of the newest compaction, finished or not, or -1.
    fn compacted(&self) -> Result<i64> {
        let names = [bucket::SCHEDULED_COMPACTION, bucket::FINISHED_COMPACTION];
        let meta = self.database.entries(bucket::META)?;
        let mut compacted = -1;
        for (_, value) in meta.iter().filter(|(name, _)| names.contains(&&name[..])) {
            let revision = ChangeKey::decode(value);
            let revision = revision.ok_or_else(|| self.database.damaged("invalid compaction"))?;
            compacted = compacted.max(revision.main);
        }
        Ok(compacted)
    }

    /// Loads all changes. Returns the last revision, and the one at which to compact.
    fn changes(
        &mut self,
        mut compacted: i64,
        may_go_on: &dyn Fn() -> Result<()>,
    ) -> Result<(i64, i64)> {
        let database = self.database;
        let cursor = database.bucket(bucket::KEY)?;
        let mut cursor = cursor.ok_or_else(|| database.damaged("it has no keys"))?;
        let bar = progress::of_bytes("importing", database.bytes());
        let mut last = 0;
        let mut unsaved = 0;
        let mut is_done = false;
        while !is_done {
            may_go_on()?;
            let mut bytes = 0;
            let mut count = 0;
            let mut txn = self.store.begin(BatchOptions::default())?;
            is_done = loop {
                let Some((key, value)) = cursor.entry()? else {
                    break true;
                };
                let change = ChangeKey::decode(key);
                let change = change.ok_or_else(|| database.damaged("an invalid revision"))?;
                // A revision must not be split.
                if (bytes >= BATCH_BYTES || count >= BATCH_CHANGES) && change.main != last {
                    break false;
                }
                bytes += key.len() + value.len();
                count += 1;
                last = change.main;
                let kv = KeyValue::decode(value);
                let kv = kv.map_err(|error| database.damaged(format!("a key: {error}")))?;
                let place = i32::try_from(change.sub).unwrap_or(0);
                // `etcdutl snapshot restore --bump-revision` adds a revision without a key.
                if !kv.key.is_empty() && !txn.import_at(&event(change, &kv), place, compacted)? {
                    compacted = change.main;
                }
                cursor.advance()?;
            };
            txn.end_revision();
            txn.publish(APPLIED)?;
            bar.set_position(cursor.position());
            unsaved += bytes;
            if unsaved >= CHECKPOINT_BYTES {
                self.store.backend().checkpoint()?;
                unsaved = 0;
            }
        }
        bar.finish_and_clear();
        let last = last.max(compacted);
        // If etcd's last revision has no changes, the store has not reached it. The caller then
        // adds that revision, and compacts all history before it.
        if last > self.store.view().revision() {
            Ok((last, last))
        } else {
            Ok((last, compacted))
        }
    }

    /// Applies the entries of etcd's log that its database does not have yet.
    pub(super) fn log(&mut self, tail: &Tail, auth: Option<u64>) -> Result<()> {
        let before = self.store.view().revision();
        let reads = self.reads()?;
        tail.replay(tail.count(), auth, reads, &mut |command| {
            self.apply(command)
        })?;
        let after = self.store.view().revision();
        if after > before {
            self.notes.push(format!(
                "etcd had not been stopped orderly: the revisions from {} on come from its log",
                before + 1
            ));
        }
        Ok(())
    }

    /// Returns how this etcd treats the reads of a transaction when it replays its log.
    fn reads(&self) -> Result<ReplayedReads> {
        let version = (self.database).value(bucket::CLUSTER, bucket::CLUSTER_VERSION)?;
        let version = version.unwrap_or_default();
        Ok(ReplayedReads::of_version(&String::from_utf8_lossy(
            &version,
        )))
    }

    /// Returns the alarms that the new cluster keeps. NOSPACE is dropped, because it concerns
    /// etcd's file. Varve raises it again if its own quota is exceeded.
    pub(super) fn lasting_alarms(&mut self) -> Vec<Alarm> {
        if self.alarms.is_on(AlarmKind::NoSpace) {
            let note = "etcd had the alarm NOSPACE, which ends here";
            self.notes.push(note.to_owned());
        }
        let lasts =
            |it: &Alarm| it.kind == AlarmKind::Corrupt && Signal::of(it.member_id).is_none();
        let lasting: Vec<_> = self.alarms.alarms().copied().filter(lasts).collect();
        if !lasting.is_empty() {
            let note = "etcd had the alarm CORRUPT, so Varve refuses writes too. Check the data, and \
                        then run `varvectl alarm disarm`";
            self.notes.push(note.to_owned());
        }
        lasting
    }

    /// Applies a command under etcd's rules. Fails if Varve refuses a command that etcd has
    /// accepted.
    fn apply(&mut self, command: &Command<'_>) -> Result<()> {
        if let Command::Alarm(request) = command {
            // This fails only if there are too many alarms, or if the request names no alarm.
            let _ = self.alarms.alarm(request);
            return Ok(());
        }
        let is_refused = self.alarms.is_on(AlarmKind::Corrupt)
            || self.alarms.is_on(AlarmKind::NoSpace) && needs_space(command);
        if is_refused {
            return Ok(());
        }
        let mut txn = self.store.begin(BatchOptions::default())?;
        if let Command::LeaseRevoke(request) = command {
            // Delete the lease's keys in one transaction first, as etcd does. Varve's revocation
            // would spread the keys of a large lease over several revisions.
            let keys = keys_of_lease(&txn, request.id)?;
            let deletions = keys.iter().map(|key| DeleteRangeRequest::key(key));
            let deletions = TxnRequest {
                success: deletions.map(RequestOp::DeleteRange).collect(),
                ..TxnRequest::default()
            };
            accept(txn.apply_silent(&Command::Txn(deletions))?)?;
        }
        accept(txn.apply_silent(command)?)?;
        txn.publish(APPLIED)?;
        Ok(())
    }
}

/// Returns whether etcd refuses the command when it has run out of space. It looks at both branches
/// of a transaction, but not into nested ones.
fn needs_space(command: &Command<'_>) -> bool {
    match command {
        Command::Put(_) | Command::LeaseGrant(_) => true,
        Command::Txn(txn) => {
            let mut ops = txn.success.iter().chain(&txn.failure);
            ops.any(|op| matches!(op, RequestOp::Put(_)))
        }
        _ => false,
    }
}

fn keys_of_lease(txn: &WriteTxn<'_>, id: i64) -> Result<Vec<Vec<u8>>> {
    let mut keys = Vec::new();
    let mut from = Vec::new();
    while let Some(key) = txn.lease_key_from(id, &from)? {
        from = [&key[..], b"\0"].concat();
        keys.push(key);
    }
    Ok(keys)
}

/// Tolerates the errors that etcd also returns when it applies a request. etcd checks everything
/// else before it writes the request to its log.
pub(super) fn accept(reply: Reply) -> Result<()> {
    let error = match reply.result {
        Ok(_)
        | Err(
            ApiError::KeyNotFound
            | ApiError::LeaseNotFound
            | ApiError::LeaseExists
            | ApiError::LeaseTtlTooLarge
            | ApiError::Compacted
            | ApiError::FutureRevision,
        ) => return Ok(()),
        Err(error) => error,
    };
    let advice = match error {
        ApiError::RequestTooLarge => "Keys can have up to 16 KiB",
        _ => "Start this etcd once more and stop it with SIGTERM, so that its database has it",
    };
    Err(MigrateError::Refused(format!(
        "etcd's log has a request that Varve refuses: {error}. {advice}"
    )))
}

pub(crate) fn event(change: ChangeKey, kv: &KeyValue) -> EventRef<'_> {
    let kind = if change.is_deletion {
        EventKind::Delete
    } else {
        EventKind::Put
    };
    EventRef {
        kind,
        kv: KeyValueRef {
            key: &kv.key,
            create_revision: kv.create_revision,
            mod_revision: change.main,
            version: kv.version,
            value: &kv.value,
            lease: kv.lease,
        },
        prev_kv: None,
        action: Action::Plain,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::path::Path;

    use varve_engine::engines::memory::Memory;
    use varve_types::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest};

    use super::*;

    fn put(key: &[u8], lease: i64) -> RequestOp<'_> {
        RequestOp::Put(PutRequest {
            key,
            lease,
            ..PutRequest::default()
        })
    }

    fn txn(success: Vec<RequestOp<'_>>) -> Command<'_> {
        Command::Txn(TxnRequest {
            success,
            ..TxnRequest::default()
        })
    }

    pub(in crate::import) fn with_loader(test: impl FnOnce(Loader<'_>)) {
        let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
        let database = Database::open(&data.join("etcd-3.4.23.crashed.db")).unwrap();
        let backend = LayeredStore::from(std::sync::Arc::new(Memory::new()));
        test(Loader::new(&backend, &database).unwrap());
    }

    #[test]
    fn replaying_etcds_log_skips_a_failed_request_only_if_etcd_also_rejects_it() {
        with_loader(|mut loader| {
            let missing = LeaseRevokeRequest { id: 7 };
            loader.apply(&Command::LeaseRevoke(missing)).unwrap();
            loader.apply(&txn(vec![put(b"a", 7)])).unwrap();
            assert_eq!(loader.store.view().revision(), 1);
            for ops in [
                vec![put(b"a", 0), put(b"a", 0)],
                vec![put(&[b'k'; 20_000], 0)],
            ] {
                let error = loader.apply(&txn(ops)).unwrap_err().to_string();
                assert!(error.contains("etcd's log has a request that"), "{error}");
            }
        });
    }

    #[test]
    fn replaying_the_revocation_of_a_lease_with_10001_keys_deletes_them_in_one_revision() {
        with_loader(|mut loader| {
            let grant = LeaseGrantRequest { id: 7, ttl: 60 };
            loader.apply(&Command::LeaseGrant(grant)).unwrap();
            let keys: Vec<_> = (0..10_001).map(|number| format!("{number}")).collect();
            let puts = keys.iter().map(|key| put(key.as_bytes(), 7)).collect();
            loader.apply(&txn(puts)).unwrap();
            let revoke = LeaseRevokeRequest { id: 7 };
            loader.apply(&Command::LeaseRevoke(revoke)).unwrap();
            let view = loader.store.view();
            assert_eq!((view.revision(), view.leases().unwrap().len()), (3, 0));
        });
    }
}
