//! etcd's member gets its place back, as long as Varve has taken no write.
//!
//! 1. Compare the stopped member of Varve with its seal, and rename it to `member.undo`.
//! 2. Put etcd's log back, and rename `member.etcd` to `member`.
//! 3. Remove `member.undo`.

use std::fs::{File, TryLockError};

use varve_engine::mvcc::View;
use varve_raft::layout::LOCK_FILE;
use varve_raft::{Auth, stored_auth, stored_members};
use varve_types::MAX_LEASE_TTL;

use super::directory::{EtcdDir, remove};
use super::record::MoveRecord;
use super::takeover::{move_etcds_log, remove_varves_log};
use crate::Source;
use crate::error::{Result, io_failed, refuse};
use crate::new_member::put_in_place;

impl EtcdDir {
    /// Makes the directory etcd's again. Returns whether it was Varve's.
    pub fn give_back(&self) -> Result<bool> {
        if self.wal_dir.is_none() && self.kept().exists() && !self.kept().join("wal").exists() {
            refuse!("this etcd had a --wal-dir: give it here, too");
        }
        if !self.undone().exists() {
            if self.is_of_etcd() {
                return Ok(false);
            }
            self.set_varve_aside()?;
        }
        if !self.member().exists() {
            if let Some((dir, kept)) = self.outer_log().filter(|(_, kept)| kept.exists()) {
                remove_varves_log(dir)?;
                move_etcds_log(&kept, dir)?;
                remove(&kept)?;
            }
            put_in_place(&self.kept(), &self.member())?;
        }
        remove(&self.undone())?;
        Ok(true)
    }

    fn set_varve_aside(&self) -> Result<()> {
        let path = self.path.display();
        if !self.kept().exists() {
            refuse!("{path} has no files of etcd to go back to");
        }
        if !self.member().exists() {
            let _lock = self.lock_copy()?;
            if MoveRecord::read(&self.copy())?.is_none_or(|record| !record.is_taken) {
                refuse!("{path} has lost its member, so nothing shows that Varve took no write");
            }
            return Ok(put_in_place(&self.copy(), &self.undone())?);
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
        // Its lock keeps the node from starting.
        let opened = source.open(scratch.path())?;
        let record = MoveRecord::read(&self.member())?;
        if !record.map_or(Ok(false), |it| is_unchanged(&opened.store.view(), &it))? {
            refuse!(
                "Varve has taken writes, which etcd lacks. `varve export` leads back with them"
            );
        }
        if opened.left_out > 0 {
            refuse!(
                "the log of Varve ends with entries that may be writes. Start its members, stop them \
                 with SIGTERM, and try again"
            );
        }
        Ok(put_in_place(&self.member(), &self.undone())?)
    }
}

/// Returns whether etcd has all that a store has. Leases without keys may have ended.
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

/// Returns users and roles without their revisions and the key for tokens, which the first leader replaces.
fn rights(auth: &Auth) -> impl PartialEq {
    let user = |name| (name, auth.user(name).map(|it| (&it.password, &it.roles)));
    let users: Vec<_> = auth.users().map(user).collect();
    let roles: Vec<_> = auth.roles().map(|name| (name, auth.role(name))).collect();
    (auth.is_enabled(), users, roles)
}
