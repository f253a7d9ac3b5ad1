//! Limits on the size of replies to commands.
//!
//! The previous values of a command cannot be read again once it is applied, so a reply always
//! contains them. A command whose previous values exceed [`MAX_REPLY_BYTES`] is therefore refused
//! before it changes anything, by every member alike. Ranges inside a transaction get the remaining
//! bytes, and may visit a limited number of keys.
//!
//! In an embedded store, a range that needs more is truncated and sets `more`. etcd's clients would
//! assume that the missing keys were deleted. So members refuse such a transaction too.

use varve_types::{
    ApiError, Command, KeyRange, KeyValue, MAX_LONG_KEY_BYTES, MAX_REPLY_BYTES, RequestOp,
    ResponseOp, TxnRequest, TxnResponse,
};

use super::LATEST;
use super::budget::StepBudget;
use super::entries::{decode, has_fields, key_value, peek_range, range_sums, whole_unless};
use super::entry_rules::EntryRules;
use super::error::Result;
use super::record::VersionRecord;
use super::state::MvccState;
use super::txn::Path;
use crate::backend::{Read, break_if};
use crate::compression::compressed;

/// Size of a reply so far, and the remaining budget.
#[derive(Debug)]
pub(super) struct ReplyBudget {
    /// Whether a reply is needed at all.
    pub(super) wanted: bool,
    /// Bytes of keys and values that the transaction's range reads may still add to the reply.
    pub(super) range_bytes: usize,
    /// Entries and bytes that the transaction's range reads may still scan, including those that they do not
    /// return.
    pub(super) range_reads: StepBudget,
    /// Bytes of keys and values in the reply.
    pub(super) used: usize,
    /// Whether a range read was truncated because this budget ran out.
    pub(super) is_cut: bool,
    /// Whether a value of the reply is damaged.
    pub(super) is_damaged: bool,
}

impl ReplyBudget {
    pub(super) fn new(state: &MvccState, wanted: bool, range_bytes: usize) -> Self {
        Self {
            wanted,
            range_bytes: range_bytes.min(state.limits.reply_bytes),
            range_reads: StepBudget::of_txn(state),
            used: 0,
            is_cut: false,
            is_damaged: false,
        }
    }

    /// Returns a copy of a key's previous value, if the request asks for it.
    pub(super) fn keep(
        &mut self,
        asked: bool,
        key: &[u8],
        record: Option<&VersionRecord<'_>>,
    ) -> Option<KeyValue> {
        if !asked || !self.wanted {
            return None;
        }
        let kv = key_value(key, record.filter(|record| record.live)?);
        self.used += kv.encoded_len();
        Some(kv.to_owned())
    }

    /// Charges the `bytes` that a range read has added to the reply.
    pub(super) fn take(&mut self, bytes: usize) {
        self.range_bytes = self.range_bytes.saturating_sub(bytes);
        self.used += bytes;
    }
}

/// The ranges whose previous values a command asks for.
#[derive(Default)]
pub(super) struct PreviousValues<'a> {
    ranges: Vec<KeyRange<'a>>,
}

impl<'a> PreviousValues<'a> {
    /// Returns the ranges whose previous values `command` asks for in this state.
    pub(super) fn of(read: &dyn Read, state: &MvccState, command: &Command<'a>) -> Result<Self> {
        let mut previous = Self::default();
        match command {
            Command::Put(put) => previous.add(&RequestOp::Put(*put)),
            Command::DeleteRange(delete) => previous.add(&RequestOp::DeleteRange(*delete)),
            Command::Txn(txn) => previous = Path::choose(read, state, txn)?.previous_values(txn)?,
            _ => {}
        }
        Ok(previous)
    }

    pub(super) fn add(&mut self, op: &RequestOp<'a>) {
        match op {
            RequestOp::Put(put) if put.prev_kv => self.ranges.push(KeyRange::One(put.key)),
            RequestOp::DeleteRange(delete) if delete.prev_kv => self.ranges.push(delete.range()),
            _ => {}
        }
    }

    /// Rejects a command whose previous values are too large for a reply. Otherwise returns their
    /// size.
    ///
    /// The decision depends only on the keys and values before the command. So all members reach
    /// the same decision, whatever engine they run, and whether or not they build the reply. Up to
    /// cluster version 2, a command is also accepted if its previous values fit as the releases of
    /// those versions store them: possibly with LZ4, but never as deltas. Those releases accept it.
    pub(super) fn check(
        &self,
        read: &dyn Read,
        state: &MvccState,
        rules: EntryRules,
    ) -> Result<usize> {
        let limit = state.limits.reply_bytes;
        let bytes = self.size(read, limit)?;
        if bytes > limit && (rules.limits_plain_replies || self.stored_size(read)? > limit) {
            return Err(ApiError::PreviousValuesTooLarge.into());
        }
        Ok(bytes)
    }

    /// Returns the size of the previous values as releases up to cluster version 2 store them: LZ4
    /// reduces that size, but deltas do not.
    fn stored_size(&self, read: &dyn Read) -> Result<usize> {
        let has_deltas = compressed::has_had_bases(read)?;
        self.ranges.iter().try_fold(0, |bytes, range| {
            let mut sums = range_sums(read, LATEST, *range)?;
            if has_deltas && sums.entries > 0 {
                sums = compressed::plain_sums(read, LATEST, range.bounds())?;
            }
            Ok(bytes + sums.bytes as usize + sums.entries as usize * KeyValue::LEAST_SIZE)
        })
    }

    /// Returns the size of the previous values, or any number above `max_bytes` if they exceed that
    /// limit.
    pub(super) fn size(&self, read: &dyn Read, max_bytes: usize) -> Result<usize> {
        let mut bytes = 0;
        for range in &self.ranges {
            peek_range(read, *range, &mut |key, found| {
                let found = whole_unless(read, LATEST, key, found, has_fields)?;
                let record = decode(LATEST, key, &found.bytes)?;
                bytes += key_value(key, &record).encoded_len() + found.length - found.bytes.len();
                Ok(break_if(bytes > max_bytes))
            })?;
        }
        Ok(bytes)
    }
}

/// Returns the largest size of a reply to `command`, if no value in the store is longer
/// than `value_bytes`.
pub fn reply_bytes(command: &Command<'_>, value_bytes: usize) -> usize {
    reply_bytes_by(command, value_bytes, &|_| one(value_bytes))
}

/// Returns the size of a key and its newest value in a reply.
type KeyBytes<'k> = dyn Fn(&[u8]) -> usize + 'k;

/// Estimates the largest size of a reply to `command`. A key that the command names individually
/// counts with its size in `read`. Any other value is assumed to have `value_bytes` bytes.
pub(super) fn likely_bytes(read: &dyn Read, command: &Command<'_>, value_bytes: usize) -> usize {
    reply_bytes_by(command, value_bytes, &|key| {
        let ranges = vec![KeyRange::One(key)];
        let stored = PreviousValues { ranges }.size(read, usize::MAX);
        stored.unwrap_or(one(value_bytes))
    })
}

fn reply_bytes_by(command: &Command<'_>, value_bytes: usize, of_key: &KeyBytes<'_>) -> usize {
    let of_op = |op| op_bytes(&op, value_bytes, of_key);
    let bytes = match command {
        Command::Put(put) => of_op(RequestOp::Put(*put)),
        Command::DeleteRange(delete) => of_op(RequestOp::DeleteRange(*delete)),
        Command::Txn(txn) => txn_bytes(txn, value_bytes, of_key),
        Command::Compaction(_)
        | Command::MemberAttributes(_)
        | Command::Alarm(_)
        | Command::Quota(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseExpire(_)
        | Command::Auth(_)
        | Command::Caller(_) => 0,
    };
    bytes.min(MAX_REPLY_BYTES)
}

fn one(value_bytes: usize) -> usize {
    KeyValue::LEAST_SIZE + MAX_LONG_KEY_BYTES + value_bytes
}

fn op_bytes(op: &RequestOp<'_>, value_bytes: usize, of_key: &KeyBytes<'_>) -> usize {
    match op {
        RequestOp::Put(put) if put.prev_kv => of_key(put.key),
        RequestOp::DeleteRange(delete) if delete.prev_kv => match delete.range() {
            KeyRange::One(key) => of_key(key),
            _ => MAX_REPLY_BYTES,
        },
        RequestOp::Range(range) if !range.count_only => {
            let holds_values = super::range::holds_values(range);
            let one = one(if holds_values { value_bytes } else { 0 });
            match range.range() {
                KeyRange::One(key) if !range.keys_only && range.revision <= 0 => of_key(key),
                KeyRange::One(_) => one,
                _ => super::range::max_keys(range.limit).saturating_mul(one),
            }
        }
        RequestOp::Txn(nested) => txn_bytes(nested, value_bytes, of_key),
        RequestOp::Put(_) | RequestOp::DeleteRange(_) | RequestOp::Range(_) => 0,
    }
}

fn txn_bytes(txn: &TxnRequest<'_>, value_bytes: usize, of_key: &KeyBytes<'_>) -> usize {
    let branch = |ops: &[RequestOp<'_>]| {
        let sizes = ops.iter().map(|op| op_bytes(op, value_bytes, of_key));
        sizes.fold(0, usize::saturating_add)
    };
    branch(&txn.success).max(branch(&txn.failure))
}

pub(super) fn size_of(kvs: &[KeyValue]) -> usize {
    let size = |kv: &KeyValue| KeyValue::LEAST_SIZE + kv.key.len() + kv.value.len();
    kvs.iter().map(size).sum()
}

pub(super) fn size_of_txn(txn: &TxnResponse) -> usize {
    let sizes = txn.responses.iter().map(|response| match response {
        ResponseOp::Range(range) => size_of(&range.kvs),
        ResponseOp::Put(put) => size_of(put.prev_kv.as_slice()),
        ResponseOp::DeleteRange(delete) => size_of(&delete.prev_kvs),
        ResponseOp::Txn(nested) => size_of_txn(nested),
    });
    sizes.sum()
}
