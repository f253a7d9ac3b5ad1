//! Undoes a takeover: restores etcd's member, provided that Varve has accepted no write.
//!
//! 1. Check that the stopped Varve member still has the sealed state, and rename its directory to
//!    `member.undo`.
//! 2. Put etcd's log back, and rename `member.etcd` to `member`.
//! 3. Once etcd takes writes again, remove `member.undo`.

use std::fs::{File, TryLockError};

use varve_engine::mvcc::View;
use varve_raft::layout::LOCK_FILE;
use varve_raft::{Auth, stored_auth, stored_members};
use varve_types::MAX_LEASE_TTL;

use super::directory::{EtcdDir, remove};
use super::record::{self, MoveRecord};
use super::rename::rename_dir;
use super::takeover::{move_etcds_log, move_varves_log};
use crate::Source;
use crate::error::{Result, io_failed, refuse};
use crate::etcd::wal::EtcdIdentity;

/// The directory below a `--wal-dir` that has the log of `member.undo`.
pub(super) const UNDONE_LOG: &str = "varve";

const HAS_WRITES: &str = "Varve has taken writes, which etcd lacks. Start Varve again on all hosts, also on \
    those that have gone back. `varve export` then leads to etcd with these writes";

/// The outcome of [`EtcdDir::give_way`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GivenWay {
    /// The directory was Varve's, and has been returned to etcd.
    Now,
    /// The directory was already etcd's.
    Before,
    /// The directory stays Varve's, because Varve's log ends with entries that may be client
    /// writes. If a quorum of the other hosts can lift etcd's write fence, those entries are not
    /// writes.
    NotYet {
        /// This host's member of etcd.
        etcd: EtcdIdentity,
        /// The client URLs of the other members.
        others: Vec<String>,
    },
}

impl EtcdDir {
    /// Restores etcd's files in the directory, and keeps Varve's. `is_decided` is true if etcd's
    /// write fence has been lifted, which makes the undo final.
    pub fn give_way(&self, is_decided: bool) -> Result<GivenWay> {
        self.recover_renames()?;
        if self.wal_dir.is_none() && self.kept().exists() && !self.kept().join("wal").exists() {
            refuse!("this etcd had a --wal-dir: give it here, too");
        }
        if self.is_of_etcd() {
            return Ok(GivenWay::Before);
        }
        if !self.kept().exists() {
            refuse!("{} has no files of etcd to go back to", self.path.display());
        }
        if !self.undone().exists()
            && let Some(doubt) = self.set_varve_aside(is_decided)?
        {
            return Ok(doubt);
        }
        if let Some((dir, kept)) = self.outer_log().filter(|(_, kept)| kept.exists()) {
            move_varves_log(dir, &dir.join(UNDONE_LOG))?;
            move_etcds_log(&kept, dir)?;
            remove(&kept)?;
        }
        rename_dir(&self.kept(), &self.member())?;
        Ok(GivenWay::Now)
    }

    /// Removes the files that [`EtcdDir::give_way`] has kept.
    pub fn remove_undone(&self) -> Result<()> {
        if !self.is_of_etcd() {
            refuse!(
                "{} is not etcd's, so Varve's files stay",
                self.path.display()
            );
        }
        // Remove `move.json` first, because it must never exist without its store.
        remove(&self.undone().join(record::FILE))?;
        if let Some((dir, _)) = self.outer_log() {
            remove(&dir.join(UNDONE_LOG))?;
        }
        remove(&self.undone())
    }

    /// Renames Varve's member directory to `member.undo`. Returns `NotYet` instead if its log ends
    /// with entries that may be client writes, unless `is_decided` is set. Fails if Varve is
    /// running or has accepted a write.
    fn set_varve_aside(&self, is_decided: bool) -> Result<Option<GivenWay>> {
        let path = self.path.display();
        if !self.member().exists() {
            let _lock = self.lock_copy()?;
            if MoveRecord::read(&self.copy())?.is_none_or(|record| !record.is_taken) {
                refuse!("{path} has lost its member, so nothing shows that Varve took no write");
            }
            rename_dir(&self.copy(), &self.undone())?;
            return Ok(None);
        }
        let lock = File::open(self.member().join(LOCK_FILE));
        if lock.is_ok_and(|it| matches!(it.try_lock_shared(), Err(TryLockError::WouldBlock))) {
            refuse!("Varve runs with {path}: stop it on all hosts first");
        }
        let scratch =
            tempfile::tempdir_in(&self.path).map_err(io_failed("write to", &self.path))?;
        let source = Source::Path {
            path: self.path.clone(),
            wal_dir: self.wal_dir.clone(),
        };
        // Opening the store locks it, which keeps the node from starting.
        let opened = source.open(scratch.path())?;
        let record = MoveRecord::read(&self.member())?;
        let Some(record) = &record else {
            refuse!("{HAS_WRITES}");
        };
        if !is_unchanged(&opened.store.view(), record)? {
            refuse!("{HAS_WRITES}");
        }
        if opened.left_out > 0 && !is_decided {
            let etcd = record.etcd;
            let members = record.seal.iter().flat_map(|seal| &seal.members);
            let others = members.filter(|member| member.id != etcd.member_id);
            let others = others.flat_map(|it| it.client_urls.clone()).collect();
            return Ok(Some(GivenWay::NotYet { etcd, others }));
        }
        rename_dir(&self.member(), &self.undone())?;
        Ok(None)
    }
}

/// Returns whether a store has no changes since the takeover, so that etcd has all its data. Leases
/// without keys may have expired.
fn is_unchanged(view: &View, record: &MoveRecord) -> Result<bool> {
    let (Some(seal), Some(members)) = (&record.seal, stored_members(view)?) else {
        return Ok(false);
    };
    let mut leases = view.leases()?.into_iter();
    let sealed_auth = record.auth.convert(false, &mut Vec::new())?;
    Ok(view.revision() == seal.revision
        && leases.all(|it| seal.leases.contains_key(&it.id) || it.ttl == Some(MAX_LEASE_TTL))
        && (members.members().map(|it| it.id)).eq(seal.members.iter().map(|it| it.id))
        && rights(&stored_auth(view)?) == rights(&sealed_auth))
}

/// Returns users and roles for a comparison. Omits their revisions and the token signing key,
/// because Varve's first leader replaces that key.
fn rights(auth: &Auth) -> impl PartialEq {
    let user = |name| (name, auth.user(name).map(|it| (&it.password, &it.roles)));
    let users: Vec<_> = auth.users().map(user).collect();
    let roles: Vec<_> = auth.roles().map(|name| (name, auth.role(name))).collect();
    (auth.is_enabled(), users, roles)
}
