//! The revisions that a replay has taken for commands whose outcome is unknown.
//!
//! If such a command wrote nothing before the crash, all later revisions are now one too high. A later
//! condition on a revision may then have another result than its client was told.

use std::ops::ControlFlow;

use varve_types::{
    Command, Compare, CompareResult, CompareTarget, KeyRange, RequestOp, TxnRequest,
};

use crate::backend::{Peek, Read};
use crate::mvcc::LATEST;
use crate::mvcc::entries::{decode, has_fields, key_value, peek_range, whole_unless};
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::store::WriteTxn;

/// The guessed revisions, in ascending order.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct Guesses(Vec<i64>);

impl Guesses {
    /// Adds `revision`. It replaces the guesses of a batch that was dropped.
    pub(super) fn add(&mut self, revision: i64) {
        self.0.truncate(self.count_before(revision));
        self.0.push(revision);
    }

    fn count_before(&self, revision: i64) -> usize {
        self.0.partition_point(|guess| *guess < revision)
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
    /// Checks a command of the replay after a crash, before it is applied.
    ///
    /// # Errors
    /// Reports damage if a [detour](WriteTxn::apply_detour) may have moved a revision that the
    /// command compares. The command then needs a detour too.
    #[inline]
    pub fn check_replayed(&self, command: &Command<'_>) -> Result<()> {
        match command {
            Command::Txn(txn) if !self.guesses.0.is_empty() => {
                self.guesses.check_txn(&*self.writer.batch, txn)
            }
            _ => Ok(()),
        }
    }
}
