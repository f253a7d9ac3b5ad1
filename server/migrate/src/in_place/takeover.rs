//! The takeover: replaces etcd's member directory by Varve's sealed copy of its data.
//!
//! 1. Check the seal against the log of the stopped etcd, and record in `move.json` that the
//!    takeover has begun.
//! 2. Rename `member` to `member.etcd`, and move etcd's log out of the way.
//! 3. Give the copy its leases, users and members, a log and a member file.
//! 4. Rename the copy to `member`.
//!
//! If an undo has not lifted etcd's write fence yet, a takeover renames `member.undo` back to
//! `member` in the same way.

use std::path::{Path, PathBuf};

use varve_engine::disk::psync::create_dirs;
use varve_engine::mvcc::{SnapshotSource, Store};
use varve_raft::{Joining, Loaded, MEMBER_FILE, Member, Membership};

use super::copy::{LiveCopy, clear, config_of, give_to_owner_of};
use super::directory::{EtcdDir, SealState, remove};
use super::record::{MoveRecord, Seal};
use super::rename::rename_dir;
use super::undo::UNDONE_LOG;
use crate::bbolt::Database;
use crate::error::{Result, io_failed, refuse};
use crate::etcd::signal::Signal;
use crate::etcd::{alarms, wal};
use crate::import::leases;
use crate::new_member::{self, put_in_place};

impl EtcdDir {
    /// Converts the directory for Varve if it has a sealed copy, or a restored etcd that has never
    /// run. Returns lines for the node's log. Leaves any other directory unchanged.
    pub fn take_over(&self, engine: &'static str) -> Result<Vec<String>> {
        self.recover_renames()?;
        let mut notes = Vec::new();
        if self.undone().exists() && self.kept().exists() && !self.member().exists() {
            refuse!("`varve-etcd move undo` was interrupted: run it again");
        }
        if self.may_return() {
            self.take_back(engine)?;
            notes.push("the undo has not lifted etcd's fence, so Varve goes on".to_owned());
        }
        if self.is_of_etcd() {
            self.copy_if_restored(engine, &mut notes)?;
        } else if self.member().exists() {
            return Ok(notes);
        }
        if !self.copy().exists() {
            return Ok(notes);
        }
        let _lock = self.lock_copy()?;
        if self.is_of_etcd() {
            self.set_etcd_aside(&self.copy(), engine)?;
        }
        let record = MoveRecord::read(&self.copy())?;
        if let Some(record) = record.filter(|record| record.is_taken)
            && let Some(seal) = &record.seal
        {
            self.complete(&record, seal, engine, &mut notes)?;
            rename_dir(&self.copy(), &self.member())?;
            notes.push(format!(
                "took over from etcd at revision {}. Its files stay in {}",
                seal.revision,
                self.kept().display()
            ));
        }
        Ok(notes)
    }

    /// Returns whether the directory `member` holds etcd's files, and [`EtcdDir::take_over`] may
    /// replace them.
    pub fn awaits_takeover(&self) -> bool {
        self.is_of_etcd()
            && (self.copy().exists() || self.may_return() || self.restored_members().is_some())
    }

    /// Returns whether the Varve member in this directory has taken over from a running etcd.
    pub fn has_moved(&self) -> bool {
        is_of_move(&self.member())
    }

    fn may_return(&self) -> bool {
        self.is_of_etcd()
            && !self.copy().exists()
            && is_of_move(&self.undone())
            && self.restored_members().is_none()
    }

    /// Reverts an unfinished `move undo`: sets etcd's files aside, and puts Varve's back. The Varve
    /// member gets its log back too, because the log holds its Raft votes.
    fn take_back(&self, engine: &str) -> Result<()> {
        self.set_etcd_aside(&self.undone(), engine)?;
        if !self.undone().join(MEMBER_FILE).exists() {
            // The takeover was interrupted before the undo, so these files are still a copy and not
            // yet a member.
            return rename_dir(&self.undone(), &self.copy());
        }
        if let Some((dir, kept)) = self.outer_log() {
            move_etcds_log(dir, &kept)?;
            move_varves_log(&dir.join(UNDONE_LOG), dir)?;
        }
        rename_dir(&self.undone(), &self.member())
    }

    fn copy_if_restored(&self, engine: &'static str, notes: &mut Vec<String>) -> Result<()> {
        let Some(members) = self.restored_members() else {
            return Ok(());
        };
        self.try_renames()?;
        let database = Database::open(&self.database())?;
        let (mut copy, found) = LiveCopy::load(self, engine, &database, clear(self)?, &|| Ok(()))?;
        notes.extend(found);
        // The seal's log index is the number of members, because the log of a restored etcd has one
        // entry for each member.
        copy.seal_with(0, members.len() as u64, leases::read(&database)?, members)
            .map(drop)
    }

    /// Moves etcd's files aside, to make room for the copy in the directory `sealed`.
    fn set_etcd_aside(&self, sealed: &Path, engine: &str) -> Result<()> {
        if self.is_in_use() {
            refuse!("etcd still runs with it: stop that first");
        }
        // Opening the database locks it, which keeps etcd from starting.
        let database = Database::open(&self.database())?;
        let record = MoveRecord::read(sealed)?;
        let state = match record
            .as_ref()
            .and_then(|it| it.seal.as_ref().zip(Some(&it.auth)))
        {
            Some((seal, auth)) => match self.state_of(seal, auth)? {
                // If the database lacks the fence, the puts in etcd's log have taken effect, and
                // the copy misses them.
                SealState::Pending if seal.fence != 0 && !has_fence(&database, seal.fence)? => {
                    let why =
                        "etcd's files lack the fence of the switch, as after a restore or a crash";
                    SealState::Broken(why.to_owned())
                }
                state => state,
            },
            None => SealState::Broken("no switch has sealed it".to_owned()),
        };
        if let SealState::Broken(why) = state {
            refuse!(
                "the copy of etcd may lack changes, because {why}. Start etcd again, and continue with \
                 `varve-etcd move copy`. If most members run Varve already, move `member` away instead: \
                 this node then gets its data from them"
            );
        }
        let Some(mut record) = record.filter(|record| record.engine == engine) else {
            refuse!(
                "the copy of etcd is not of engine {engine}: give node and copy the same --engine"
            );
        };
        record.is_taken = true;
        record.write(sealed)?;
        if sealed != self.undone() {
            // A newer copy is valid, so the files of an unfinished undo are obsolete.
            self.remove_undone()?;
        }
        make_room(&self.kept())?;
        if let Some((_, kept)) = self.outer_log() {
            make_room(&kept)?;
        }
        rename_dir(&self.member(), &self.kept())
    }

    /// Turns the sealed copy into a Varve member. A log from an earlier attempt is deleted, which
    /// is safe because the member has never run and so has cast no Raft vote.
    fn complete(
        &self,
        record: &MoveRecord,
        seal: &Seal,
        engine: &'static str,
        notes: &mut Vec<String>,
    ) -> Result<()> {
        let mut config = config_of(self, engine);
        config.wal_dir = self.inner_log().map(|below| self.copy().join(below));
        if let Some((dir, kept)) = self.outer_log() {
            move_etcds_log(dir, &kept)?;
            config.wal_dir = Some(dir.to_owned());
        }
        let log_dir = config.wal_dir.clone().unwrap_or(self.copy().join("wal"));
        varves_log(&log_dir)?
            .iter()
            .try_for_each(|file| remove(file))?;
        config.join = Some(Joining {
            // The digest changes only the lower half of the cluster id. The upper half is derived
            // from the initial members and stays, so etcd's flags still match the cluster.
            cluster_id: record.etcd.cluster_id ^ u64::from(seal.digest),
            member_id: record.etcd.member_id,
            members: membership(seal),
        });
        let is_single = seal.members.len() == 1;
        let restored = varve_raft::restore_with(&config, |backend| {
            let mut store = Store::open(backend.clone())?;
            if store.view().revision() != seal.revision {
                refuse!("the copy of etcd has lost changes: go back with `varve-etcd move undo`");
            }
            leases::grant(&mut store, &seal.leases, notes)?;
            Ok(Loaded {
                snapshot: SnapshotSource::new(store.view()).info(),
                auth: Some(record.auth.convert(is_single, &mut Vec::new())?),
                alarms: Vec::new(),
            })
        });
        restored.map(drop)
    }
}

/// Returns whether etcd's database has the write fence with this id.
fn has_fence(database: &Database, fence: u32) -> Result<bool> {
    let id = Signal::Fence(fence).member_id();
    Ok(alarms(database)?.iter().any(|it| it.member_id == id))
}

fn membership(seal: &Seal) -> Membership {
    let mut members = Membership::default();
    for member in &seal.members {
        members.insert(Member {
            id: member.id,
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            client_urls: member.client_urls.clone(),
            is_learner: member.is_learner,
            ..Member::default()
        });
    }
    members
}

/// Renames the directory `kept`, in which an earlier takeover has left etcd's files, by adding a
/// number to its name.
fn make_room(kept: &Path) -> Result<()> {
    let mut names = (1..).map(|number: u32| kept.with_added_extension(number.to_string()));
    if kept.exists()
        && let Some(free) = names.find(|name| !name.exists())
    {
        rename_dir(kept, &free)?;
    }
    Ok(())
}

pub(super) fn move_etcds_log(from: &Path, to: &Path) -> Result<()> {
    move_files(wal::log_files(from)?, to)
}

pub(super) fn move_varves_log(from: &Path, to: &Path) -> Result<()> {
    move_files(varves_log(from)?, to)
}

fn move_files(files: Vec<PathBuf>, to: &Path) -> Result<()> {
    if let Some(first) = files.first().filter(|_| !to.exists()) {
        create_dirs(to).map_err(io_failed("create", to))?;
        // An undo runs as root. The directory gets the files' owner, so that the node can move them
        // back.
        give_to_owner_of(first, to)?;
    }
    for file in files {
        put_in_place(&file, &to.join(file.file_name().unwrap_or_default()))?;
    }
    Ok(())
}

fn varves_log(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = new_member::log_files(dir).map_err(io_failed("read", dir))?;
    files.retain(|file| wal::first_index(file).is_none());
    Ok(files)
}

/// Returns whether a directory holds a copy that was sealed for the switch from a running etcd, or
/// a member that was created from such a copy.
fn is_of_move(dir: &Path) -> bool {
    let record = MoveRecord::read(dir).ok().flatten();
    record
        .and_then(|it| it.seal)
        .is_some_and(|seal| seal.fence != 0)
}
