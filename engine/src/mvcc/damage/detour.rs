//! Applies the readable part of a command that needs a lost entry, but cannot be refused.
//!
//! A lease must end, so its readable keys are deleted. And a command in the replay after a crash may
//! have been acknowledged, so none of its keys may keep an older value:
//!
//! | write of a replayed command | result |
//! |---|---|
//! | to a key that is lost | the key stays lost |
//! | to another key, without a condition | it is applied |
//! | to another key, under a condition | the key is marked as [`LOST`], until a put after the replay |
//!
//! Such a command takes a revision even if nothing of it is left, so that later commands get their
//! former revisions. For a deletion or a condition on a lost key, and for a put with a lost lease,
//! that is a [guess](super::guesses).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use varve_types::{
    Action, ApiError, Command, KeyRange, NodePut, PutRequest, RequestOp, TxnRequest,
};

use super::{Guesses, LOST, unless_damaged};
use crate::layered::{LayeredStore, keys_around};
use crate::mvcc::entries::{decode, has_metadata, peek};
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::keys::Revision;
use crate::mvcc::reply::ReplyBudget;
use crate::mvcc::store::{CommandResponse, Reply, WriteTxn};
use crate::mvcc::usage::leased_bytes;
use crate::mvcc::write::BatchWriter;
use crate::mvcc::{LATEST, LEASED, UNDO_LOG, lease, long_keys, txn};

/// A way to apply a command that has met damage. Each one needs less of the store than the one
/// before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detour {
    /// Applies the writes that are certain and readable.
    Partly,
    /// Marks all keys that the command may write as lost.
    MarkOnly,
    /// Changes nothing. A replay fails instead, because the command may have been acknowledged.
    Refuse,
}

/// Counts how often each command of a batch has met damage, by its position in the batch.
#[derive(Debug, Default)]
pub struct Failures {
    counts: BTreeMap<Option<u64>, u8>,
    /// The command that is being applied.
    current: Option<u64>,
}

impl Failures {
    /// Notes that the command at `position` is applied now. Returns its detour, if it needs one.
    /// The first failure does not count, because the engine may have repaired the page.
    #[inline]
    pub fn enter(&mut self, position: u64) -> Option<Detour> {
        self.current = Some(position);
        match self.counts.get(&self.current)? {
            1 => None,
            2 => Some(Detour::Partly),
            3 => Some(Detour::MarkOnly),
            _ => Some(Detour::Refuse),
        }
    }

    /// Notes that no command is being applied.
    pub fn leave(&mut self) {
        self.current = None;
    }

    /// Counts a failure. Returns false if another attempt would fail the same way.
    pub fn count(&mut self) -> bool {
        let count = self.counts.entry(self.current.take()).or_default();
        *count = count.saturating_add(1);
        *count <= 4
    }

    /// Returns whether any command takes a detour.
    pub fn has_detours(&self) -> bool {
        self.counts.values().any(|count| *count > 1)
    }
}

impl WriteTxn<'_> {
    /// Applies a command that has met damage. It is refused with `StoreDamaged`, unless it ends a
    /// lease or `is_replayed` after a crash.
    ///
    /// A member of a cluster must not call this, because it would differ from the others.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store). After further damage, try
    /// the next detour in a new batch.
    pub fn apply_detour(
        &mut self,
        command: &Command<'_>,
        detour: Detour,
        is_replayed: bool,
    ) -> Result<Reply> {
        if is_replayed && detour == Detour::Refuse {
            let what = "a write in the log needs lost data, even to mark its keys as lost";
            return Err(MvccError::damaged(LATEST, b"", what));
        }
        let ends_lease = matches!(command, Command::LeaseRevoke(_) | Command::LeaseExpire(_));
        if is_replayed || ends_lease {
            self.writer.batch.stored_mut().below().outdate_lost();
        }
        self.writer.passes_lost_leases = true;
        let before = self.revision();
        let mut way = Way {
            backend: self.backend,
            writer: &mut self.writer,
            guesses: self.guesses,
            is_certain: detour == Detour::Partly,
            is_replayed,
        };
        let mut result = Err(ApiError::StoreDamaged);
        match command {
            _ if detour == Detour::Refuse => {}
            Command::LeaseRevoke(revoke) => result = Ok(way.end_leases(&[revoke.id])?),
            Command::LeaseExpire(expire) => result = Ok(way.end_leases(&expire.ids)?),
            _ if !is_replayed => {}
            Command::Put(put) => way.put(put).and_then(|()| way.take_revision())?,
            Command::DeleteRange(delete) => {
                way.delete(delete.range(), delete.action)?;
                way.take_revision()?;
            }
            Command::Txn(txn) if !txn.is_read_only() => {
                way.txn(txn).and_then(|()| way.take_revision())?;
            }
            _ => {}
        }
        self.writer.passes_lost_leases = false;
        let revision = self.writer.end_command();
        if is_replayed && !is_plain_put(command) {
            (before + 1..=revision).for_each(|it| self.guesses.add(it));
        }
        Ok(Reply { revision, result })
    }
}

struct Way<'w, 'b> {
    backend: &'w LayeredStore,
    writer: &'w mut BatchWriter<'b>,
    guesses: &'w mut Guesses,
    /// Whether the next writes are known to have happened.
    is_certain: bool,
    is_replayed: bool,
}

impl Way<'_, '_> {
    fn txn(&mut self, txn: &TxnRequest<'_>) -> Result<()> {
        let was_certain = self.is_certain;
        self.is_certain &= txn.compare.is_empty();
        let failure = txn.failure.iter().filter(|_| !txn.compare.is_empty());
        for op in txn.success.iter().chain(failure) {
            match op {
                RequestOp::Put(put) => self.put(put)?,
                RequestOp::DeleteRange(delete) => self.delete(delete.range(), delete.action)?,
                RequestOp::Txn(nested) => self.txn(nested)?,
                RequestOp::Range(_) => {}
            }
        }
        self.is_certain = was_certain;
        Ok(())
    }

    fn put(&mut self, put: &PutRequest<'_>) -> Result<()> {
        let writer = &mut *self.writer;
        let is_possible = self.is_certain
            && put.node == NodePut::default()
            && is_readable(writer, put.key)?
            && was_accepted(writer, put);
        if !is_possible {
            self.guesses.leases.insert(put.lease);
            return self.mark(put.key);
        }
        let budget = &mut ReplyBudget::new(&writer.state, false, 0);
        writer.put(put, None, budget).map(drop)
    }

    fn delete(&mut self, range: KeyRange<'_>, action: Action) -> Result<()> {
        if let KeyRange::One(key) = range {
            return self.delete_key(key, action);
        }
        self.writer.mark_lost_leaves(self.backend, range)?;
        let keys = self.writer.readable_keys(self.backend, range)?;
        keys.iter().try_for_each(|key| self.delete_key(key, action))
    }

    /// Returns the readable keys of a lease.
    fn keys_of_lease(&mut self, id: i64) -> Result<Vec<Vec<u8>>> {
        let mut keys = Vec::new();
        let scanned = lease::scan_keys(&*self.writer.batch, id, b"", &mut |key| {
            keys.push(key.to_vec());
            ControlFlow::Continue(())
        });
        if unless_damaged(scanned)?.is_some() {
            return Ok(keys);
        }
        // The long entries of LEASED are not derived again, so only the records tell which keys have the lease.
        keys.clear();
        for key in self
            .writer
            .readable_keys(self.backend, KeyRange::From(b""))?
        {
            if lease_of(self.writer, &key)? == Some(id) {
                keys.push(key);
            }
        }
        Ok(keys)
    }

    fn delete_key(&mut self, key: &[u8], action: Action) -> Result<()> {
        if !self.is_certain || !is_readable(self.writer, key)? {
            return self.mark(key);
        }
        let budget = &mut ReplyBudget::new(&self.writer.state, false, 0);
        let deleted = (self.writer).delete_range(KeyRange::One(key), action, false, budget);
        deleted.map(drop)
    }

    fn end_leases(&mut self, ids: &[i64]) -> Result<CommandResponse> {
        for &id in ids {
            self.end_lease(id)?;
            self.writer.end_command();
        }
        Ok(CommandResponse::LeaseEnd { more: false })
    }

    fn end_lease(&mut self, id: i64) -> Result<()> {
        let is_own = unless_damaged(lease::belongs_to_key(&*self.writer.batch, id))?;
        let keys = self.keys_of_lease(id)?;
        for key in &keys {
            self.delete_key(key, Action::Expire)?;
            // A lost key must not pass to the next lease with this id.
            let entry = lease::leased_key(id, key);
            let is_left = unless_damaged(self.writer.batch.peek(LEASED, &entry))?;
            if is_left.is_some_and(|it| it.is_some()) {
                self.writer.batch.delete(LEASED, &entry)?;
                (self.writer.state.usage).remove_live(leased_bytes(key.len()));
            }
            if is_own == Some(true) && key.ends_with(b"/") {
                let end = KeyRange::prefix_end(key);
                self.delete(KeyRange::Between(key, &end), Action::Silent)?;
            }
        }
        if unless_damaged(lease::is_stored(&*self.writer.batch, id))? == Some(true) {
            self.writer.set_lease(id, None)?;
        }
        if self.is_replayed && (!keys.is_empty() || self.guesses.leases.contains(&id)) {
            self.take_revision()?;
        }
        Ok(())
    }

    /// Makes reads of `key` fail, unless they do so already.
    fn mark(&mut self, key: &[u8]) -> Result<()> {
        // A damaged value does not suffice: lists of keys and compares still read the fields before it.
        let found = unless_damaged(self.writer.batch.peek(LATEST, key))?;
        let length = found.map(|found| found.map(|it| it.length));
        if length == Some(Some(LOST.len())) {
            return Ok(());
        }
        tracing::error!(
            "key \"{}\" is lost: its last write needs damaged data",
            key.escape_ascii()
        );
        if length.is_none() {
            // Its page is damaged, and a count or a list of long keys may not read that page.
            return self.writer.note_mark(key);
        }
        self.writer.survey = Default::default();
        self.writer.settle(key)?;
        // The hash, the sizes and the leases then do without the key, so a later write can replace the mark.
        if let Some(lease) = lease_of(self.writer, key)? {
            self.guesses.leases.insert(lease);
            self.writer.discount(key)?;
        }
        self.guesses.has_marks = true;
        self.writer.put_mark(key)?;
        self.take_revision()
    }

    /// Ends the command's revision with a lost change.
    fn take_revision(&mut self) -> Result<()> {
        let writer = &mut *self.writer;
        let main = writer.next_revision().main;
        (writer.batch).put(UNDO_LOG, &Revision::last_of(main).log_key(), LOST)?;
        writer.changes = writer.changes.max(1);
        if let Some(collector) = &mut writer.collector {
            collector.skip(main);
        }
        Ok(())
    }
}

impl BatchWriter<'_> {
    /// Returns the keys of `range`, except for those of damaged pages. May also return deleted ones.
    pub(super) fn readable_keys(
        &mut self,
        backend: &LayeredStore,
        range: KeyRange<'_>,
    ) -> Result<Vec<Vec<u8>>> {
        let stored = &**self.batch.stored_mut().below();
        let mut keys = keys_around(backend, stored, LATEST, range.bounds())?;
        long_keys::list(backend, stored, LATEST, &mut keys)?;
        keys.retain(|key| range.contains(key));
        keys.sort_unstable();
        Ok(keys)
    }
}

/// Returns the lease of `key`, which is 0 if there is no such key. Returns `None` if the key is lost.
pub(super) fn lease_of(writer: &BatchWriter<'_>, key: &[u8]) -> Result<Option<i64>> {
    let lease = || match peek(&*writer.batch, LATEST, key, has_metadata)? {
        Some(found) => decode(LATEST, key, &found.bytes).map(|record| record.lease),
        None => Ok(0),
    };
    unless_damaged(lease())
}

fn is_readable(writer: &BatchWriter<'_>, key: &[u8]) -> Result<bool> {
    Ok(lease_of(writer, key)?.is_some())
}

/// Returns whether `put` was valid. The keys of a lease prove that it exists, if its own entry is lost.
fn was_accepted(writer: &BatchWriter<'_>, put: &PutRequest<'_>) -> bool {
    let read = &*writer.batch;
    match txn::check_put(read, writer.state.revision, put) {
        Err(error) if error.is_damage() && put.lease != 0 => {
            lease::key_from(read, put.lease, &[]).is_ok_and(|key| key.is_some())
        }
        checked => checked.is_ok(),
    }
}

/// Returns whether `command` took a revision whatever the store held.
fn is_plain_put(command: &Command<'_>) -> bool {
    matches!(command, Command::Put(put) if *put == PutRequest::new(put.key, put.value))
}
