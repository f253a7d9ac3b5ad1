//! Transactions whose values are compressed once, by the member that proposes them. Logs and links
//! carry these bytes, and each store derives its own form from them.
//!
//! - If a transaction requires a key's mod revision, every member that runs its success branch holds
//!   exactly that version of the key. So the new value travels as a [`delta`] from that version. A
//!   member whose store can compose deltas builds the value only for watchers.
//! - Any other long value travels as a zstd [`frame`].
//!
//! ```text
//! body   length of the plain transaction (u32), transaction
//! value  length (LEB128), XXH3-128, and then either
//!        0, the low half of the former record's hash (u64), delta
//!        1, frame
//! ```
//!
//! The success branch has only puts. A put with a compressed value has `ignore_value` set, which no
//! plain put with a value may have.
//!
//! Invariants:
//! 1. The transaction has the effect and the reply of the plain one.
//! 2. The proposer verifies its copy of the former version, so its damage reaches no other member.
//! 3. A member whose copy is damaged loses the new value too, and never builds a wrong one. Otherwise
//!    all members accept a value, or all refuse the transaction before its first write.
//! 4. The values are together no longer than the declared length.

use varve_types::{
    ApiError, CompareResult, CompareTarget, NodePut, PutRequest, Reader, RequestOp, TxnRequest,
};

use crate::backend::Read;
use crate::compression::compressed::{Encoding, MAX_RATIO};
use crate::compression::{delta, frame, looks_random};
use crate::mvcc::entries::{decode, has_metadata, peek};
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::hash::{LONG_BYTES, known_hash, record_hash, value_hash};
use crate::mvcc::record::VersionRecord;
use crate::mvcc::{LATEST, View};
use crate::tuning::{MAX_BASE_BYTES, MAX_COMPRESSED_PERCENT, MIN_PROPOSED_FRAME_BYTES};
use crate::varint;

const DELTA: u8 = 0;
const FRAME: u8 = 1;

/// Number of compares that the proposer searches for the revision of a key.
const SEARCHED_COMPARES: usize = 128;
/// Minimum length of a delta's first literal. Behind the header of a record, it completes the bytes
/// that a stored delta must begin with.
const HEAD_BYTES: usize = 20;

/// The values of a compressed transaction, by the position of their put.
#[derive(Debug, Default)]
pub struct CompressedValues<'a>(Vec<Option<CompressedValue<'a>>>);

#[derive(Debug, Clone, Copy)]
pub(in crate::mvcc) struct CompressedValue<'a> {
    pub(in crate::mvcc) length: usize,
    pub(in crate::mvcc) hash: u128,
    /// For a delta, the low half of the hash of the record that it refers to.
    former: Option<u64>,
    bytes: &'a [u8],
}

impl<'a> CompressedValues<'a> {
    /// Splits the body of a [`COMPRESSED_TXN`](varve_types::opcode::COMPRESSED_TXN) into its
    /// compressed values, and the transaction in which they are left empty. The two are
    /// [applied](crate::mvcc::WriteTxn::apply_with) together. Returns `None` if `body` is invalid.
    pub fn split(body: &'a [u8]) -> Option<(TxnRequest<'a>, Self)> {
        let mut reader = Reader::new(body);
        let mut room = reader.u32("plain length").ok()? as usize;
        let mut txn = TxnRequest::decode(&mut reader).ok()?;
        reader.finish().ok()?;
        let take_value = |op: &mut RequestOp<'a>| match op {
            RequestOp::Put(put) if put.node != NodePut::default() => None,
            RequestOp::Put(put) if put.ignore_value && !put.value.is_empty() => {
                put.ignore_value = false;
                let value = CompressedValue::decode(std::mem::take(&mut put.value))?;
                room = room.checked_sub(value.length)?;
                Some(Some(value))
            }
            RequestOp::Put(_) => Some(None),
            _ => None,
        };
        let values = txn
            .success
            .iter_mut()
            .map(take_value)
            .collect::<Option<_>>()?;
        Some((txn, Self(values)))
    }

    pub(super) fn get(&self, position: usize) -> Option<CompressedValue<'a>> {
        *self.0.get(position)?
    }

    /// Returns the length of all values together.
    pub(in crate::mvcc) fn plain_bytes(&self) -> u64 {
        self.0.iter().flatten().map(|it| it.length as u64).sum()
    }

    /// Refuses the values unless all are valid in the state before `txn`. Returns the content of
    /// each frame, by position.
    pub(super) fn check(&self, read: &dyn Read, txn: &TxnRequest<'_>) -> Result<Vec<Vec<u8>>> {
        let mut contents = Vec::new();
        for (position, (value, op)) in self.0.iter().zip(&txn.success).enumerate() {
            let (Some(value), RequestOp::Put(put)) = (value, op) else {
                continue;
            };
            let is_valid = if value.is_delta() {
                value.fits_former(read, put.key)?
            } else {
                contents.resize_with(position + 1, Vec::new);
                value.unpack(&mut contents[position])
            };
            if !is_valid {
                return Err(ApiError::NotCapable.into());
            }
        }
        Ok(contents)
    }
}

impl<'a> CompressedValue<'a> {
    fn encode(value: &[u8], former: Option<u64>, bytes: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(2 * size_of::<u128>() + bytes.len());
        varint::put(&mut out, value.len() as u64);
        out.extend_from_slice(&value_hash(value).to_le_bytes());
        match former {
            Some(former) => {
                out.push(DELTA);
                out.extend_from_slice(&former.to_le_bytes());
            }
            None => out.push(FRAME),
        }
        out.extend_from_slice(bytes);
        out
    }

    fn decode(mut encoded: &'a [u8]) -> Option<Self> {
        let length = varint::take_usize(&mut encoded)?;
        let (hash, rest) = encoded.split_first_chunk()?;
        let (former, bytes) = match rest {
            [DELTA, rest @ ..] => {
                let (former, delta) = rest.split_first_chunk()?;
                (Some(u64::from_le_bytes(*former)), delta)
            }
            [FRAME, frame @ ..] => (None, frame),
            _ => return None,
        };
        Some(Self {
            length,
            hash: u128::from_le_bytes(*hash),
            former,
            bytes,
        })
    }

    pub(in crate::mvcc) fn is_delta(&self) -> bool {
        self.former.is_some()
    }

    fn unpack(&self, out: &mut Vec<u8>) -> bool {
        frame::unpack(self.bytes, self.length, out).is_some()
            && out.len() == self.length
            && value_hash(out) == self.hash
    }

    /// Returns whether this is a valid delta from the newest version of `key`. Reads only the header
    /// of that version.
    fn fits_former(&self, read: &dyn Read, key: &[u8]) -> Result<bool> {
        let Some(found) = peek(read, LATEST, key, has_metadata)? else {
            return Ok(false);
        };
        let former = decode(LATEST, key, &found.bytes)?;
        let former_length = found.length - found.bytes.len() + former.value.len();
        if self.former == Some(known_hash(key, &former) as u64)
            && delta::is_valid(self.bytes, former_length, self.length)
        {
            return Ok(true);
        }
        // The other members may accept the delta, if the fault lies in this member's copy.
        let whole = read.get(LATEST, key)?.unwrap_or_default();
        let former = decode(LATEST, key, &whole)?;
        if known_hash(key, &former) != record_hash(key, &former) {
            return Err(wrong_hash(key));
        }
        Ok(false)
    }

    /// Appends the value of a checked delta. Fails if the `former` version of `key` is damaged.
    pub(in crate::mvcc) fn append(
        &self,
        key: &[u8],
        former: &VersionRecord<'_>,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let is_intact = self.former == Some(record_hash(key, former) as u64);
        let applied = is_intact.then(|| delta::apply(former.value, self.bytes, self.length, out));
        applied.flatten().ok_or_else(|| wrong_hash(key))
    }

    /// Describes the value for the engine. Its record has `start` bytes before it, and the former
    /// value has `former_length` bytes.
    pub(in crate::mvcc) fn encoding(&self, start: usize, former_length: usize) -> Encoding<'a> {
        Encoding {
            start,
            length: self.length,
            former_length: self.former.map(|_| former_length),
            bytes: self.bytes,
            is_lost: false,
        }
    }
}

fn wrong_hash(key: &[u8]) -> MvccError {
    MvccError::damaged(LATEST, key, "the value does not match its hash")
}

/// Returns the mod revision that `key` has if the compares of `txn` hold.
fn required_revision(txn: &TxnRequest<'_>, key: &[u8]) -> Option<i64> {
    let mut compares = txn.compare.iter().take(SEARCHED_COMPARES);
    compares.find_map(|compare| match (compare.result, compare.target) {
        (CompareResult::Equal, CompareTarget::Mod(revision @ 1..))
            if compare.key == key && compare.range_end.is_empty() =>
        {
            Some(revision)
        }
        _ => None,
    })
}

impl View {
    /// Returns `txn` as the body of a [`COMPRESSED_TXN`](varve_types::opcode::COMPRESSED_TXN), or
    /// `None` if no value gets shorter. `plain_bytes` is the length of its plain encoding. Deltas
    /// refer only to versions that are intact and in memory.
    pub fn compress(&self, txn: &TxnRequest<'_>, plain_bytes: usize) -> Option<Vec<u8>> {
        let is_put =
            |op: &RequestOp<'_>| matches!(op, RequestOp::Put(it) if it.node == NodePut::default());
        if plain_bytes < LONG_BYTES || !txn.success.iter().all(is_put) {
            return None;
        }
        let compress = |(position, op): (usize, &RequestOp<'_>)| match op {
            RequestOp::Put(put) => Some((position, self.compress_value(txn, put)?)),
            _ => None,
        };
        let values = Vec::from_iter(txn.success.iter().enumerate().filter_map(compress));
        if values.is_empty() {
            return None;
        }
        let mut short = txn.clone();
        let mut short_bytes = size_of::<u32>() + plain_bytes;
        for (position, value) in &values {
            if let RequestOp::Put(put) = &mut short.success[*position] {
                short_bytes = (short_bytes + value.len()).checked_sub(put.value.len())?;
                put.value = value;
                put.ignore_value = true;
            }
        }
        let mut body = Vec::with_capacity(short_bytes);
        body.extend_from_slice(&u32::try_from(plain_bytes).ok()?.to_le_bytes());
        short.encode(&mut body);
        Some(body)
    }

    fn compress_value(&self, txn: &TxnRequest<'_>, put: &PutRequest<'_>) -> Option<Vec<u8>> {
        let PutRequest { key, value, .. } = *put;
        let has_length = (LONG_BYTES..=MAX_BASE_BYTES).contains(&value.len());
        if put.ignore_value || !has_length || looks_random(value) {
            return None;
        }
        let revision = required_revision(txn, key);
        let as_delta = revision.and_then(|revision| self.as_delta(revision, key, value));
        if as_delta.is_some() || value.len() < MIN_PROPOSED_FRAME_BYTES {
            return as_delta;
        }
        let has_paid = |it: &Vec<u8>| it.len() <= value.len() * MAX_COMPRESSED_PERCENT / 100;
        let frame = frame::pack(value).filter(has_paid)?;
        Some(CompressedValue::encode(value, None, &frame))
    }

    fn as_delta(&self, revision: i64, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        if self.may_wait(Some(key)) {
            return None;
        }
        let stored = self.read().get(LATEST, key).ok()??;
        let former = self.noted(decode(LATEST, key, &stored)).ok()?;
        // Only a record with a hash can be verified.
        let hash = former.hash.filter(|_| former.modified.main == revision)?;
        let head = HEAD_BYTES + value.len() / MAX_RATIO;
        let delta = delta::diff(former.value, value, head, value.len() / 2)?;
        if record_hash(key, &former) != hash {
            return self.noted(Err(wrong_hash(key))).ok();
        }
        Some(CompressedValue::encode(value, Some(hash as u64), &delta))
    }
}
