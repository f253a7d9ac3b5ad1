//! The revisions that a replay has taken for commands whose outcome is unknown.
//!
//! If such a command wrote nothing before the crash, all later revisions are now one too high. A later
//! condition on a revision may then have another result than its client was told.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use varve_types::{
    Command, Compare, CompareResult, CompareTarget, KeyRange, RequestOp, TxnRequest,
};

use crate::backend::{Peek, Read};
use crate::mvcc::entries::{decode, has_fields, key_value, peek_range, whole_unless};
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::store::{Reply, WriteTxn};
use crate::mvcc::{CompressedValues, LATEST, LEASED};

/// The uncertainties of the replay since the store was opened.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct Guesses {
    /// The guessed revisions, in ascending order.
    revisions: Vec<i64>,
    /// The leases that may have had lost keys. Their end takes a revision even if they have no other.
    pub(super) leases: BTreeSet<i64>,
    /// Whether a key was marked as lost.
    pub(super) has_marks: bool,
}

impl Guesses {
    /// Adds `revision`. It replaces the guesses of a batch that was dropped.
    pub(super) fn add(&mut self, revision: i64) {
        self.revisions.truncate(self.count_before(revision));
        self.revisions.push(revision);
    }

    fn count_before(&self, revision: i64) -> usize {
        self.revisions.partition_point(|guess| *guess < revision)
    }

    fn check_leases(&self, ids: &[i64]) -> Result<()> {
        match ids.iter().find(|id| self.leases.contains(id)) {
            Some(id) => Err(MvccError::damaged(
                LEASED,
                &id.to_be_bytes(),
                "it has lost keys",
            )),
            None => Ok(()),
        }
    }

    fn check_txn(&self, read: &dyn Read, txn: &TxnRequest<'_>) -> Result<()> {
        for compare in &txn.compare {
            self.check_compare(read, compare)?;
        }
        for op in txn.success.iter().chain(&txn.failure) {
            if let RequestOp::Txn(nested) = op {
                self.check_txn(read, nested)?;
            }
        }
        Ok(())
    }

    fn check_compare(&self, read: &dyn Read, compare: &Compare<'_>) -> Result<()> {
        let (CompareTarget::Mod(wanted) | CompareTarget::Create(wanted)) = compare.target else {
            return Ok(());
        };
        let mut visit = |key: &[u8], found: Peek<'_>| {
            let found = whole_unless(read, LATEST, key, found, has_fields)?;
            let record = decode(LATEST, key, &found.bytes)?;
            let kv = key_value(key, &record);
            let highest = match compare.target {
                CompareTarget::Mod(_) => kv.mod_revision,
                _ => kv.create_revision,
            };
            let lowest = highest - self.count_before(highest) as i64;
            // A client that names the present revision has seen it, so that one has not moved.
            let is_doubtful = match compare.result {
                CompareResult::Less => lowest < wanted && wanted <= highest,
                _ => lowest <= wanted && wanted < highest,
            };
            if is_doubtful {
                return Err(MvccError::damaged(LATEST, key, "its revision is uncertain"));
            }
            Ok(ControlFlow::Continue(()))
        };
        let range = KeyRange::new(compare.key, compare.range_end);
        peek_range(read, range, &mut visit)
    }
}

impl WriteTxn<'_> {
    /// Applies a command of the replay after a crash, like [`WriteTxn::apply_with`].
    ///
    /// # Errors
    /// Also reports damage if the command's result depends on an earlier [detour](WriteTxn::apply_detour).
    /// The command then needs a detour too.
    pub fn apply_replayed(
        &mut self,
        command: &Command<'_>,
        values: &CompressedValues<'_>,
        wants_keys: bool,
    ) -> Result<Reply> {
        let guesses = &*self.guesses;
        match command {
            Command::Txn(txn) if !guesses.revisions.is_empty() => {
                guesses.check_txn(&*self.writer.batch, txn)?;
            }
            Command::LeaseRevoke(revoke) => guesses.check_leases(&[revoke.id])?,
            Command::LeaseExpire(expire) => guesses.check_leases(&expire.ids)?,
            _ => {}
        }
        self.writer.keeps_marks = guesses.has_marks;
        let reply = self.apply_with(command, values, wants_keys);
        self.writer.keeps_marks = false;
        reply
    }
}
