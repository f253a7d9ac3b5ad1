//! Write batches, and their records in the log.
//!
//! A record of kind [`KIND_BATCH`] is `[u8 format = 1]`, followed by commands as
//! [`push_command`] writes them. Clients of a node send the same bytes.
//!
//! A batch that changes named tables has `[u8 format = 2][u32 length]`, that many bytes of
//! commands for the unnamed table, and then the commands for the named ones.

use varve_types::{
    ApiError, Command, Commands, DecodeError, DeleteRangeRequest, KeyRange, MAX_KEY_BYTES,
    PutRequest, push_command,
};

use super::batch_store::Logged;
use super::error::{DbError, Result};
use super::keys::Keys;
use super::table::{NAMED, Prefix, UNNAMED};
use crate::backend::TreeId;
use crate::wal::{FIRST_MAX_PAYLOAD_BYTES, Group, Lsn};

/// The WAL record type of a write batch.
const KIND_BATCH: u8 = 1;

/// The format version of a batch's log record.
const FORMAT: u8 = 1;
/// The format version of a batch's log record if the batch changes named tables.
const FORMAT_TABLES: u8 = 2;

/// Maximum bytes of commands in a batch.
const MAX_BYTES: usize = FIRST_MAX_PAYLOAD_BYTES - 1;
/// Encoding overhead of a put in bytes, besides key and value: length, opcode, flags, lease, and two
/// lengths.
const PUT_BYTES: usize = 5 + 9 + 4 + 4;

/// Changes that become durable and visible together. After a crash, all of them are there or
/// none. They take effect in the order in which they were added.
///
/// In a [`super::Db`] each change gets its own revision. To make several changes in one
/// revision, use [`super::Db::txn`].
#[derive(Debug, Default, Clone)]
pub struct WriteBatch {
    bytes: Vec<u8>,
    /// The encoded writes to named tables, as opposed to the default table.
    tables: Vec<u8>,
    count: usize,
    adds: bool,
    body: Vec<u8>,
}

impl WriteBatch {
    /// Returns an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets `key` to `value`.
    ///
    /// # Errors
    /// [`DbError::Api`] if the key is empty or has more than 1,920 bytes, and
    /// [`DbError::BatchTooLarge`] if the batch would exceed 4 MiB. The batch is then unchanged.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let key = key.as_ref();
        let value = value.as_ref();
        check_key(key)?;
        self.push(&Command::Put(PutRequest::new(key, value)))
    }

    /// Removes `key` if it exists.
    ///
    /// # Errors
    /// Returns the errors of [`WriteBatch::put`].
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        let key = key.as_ref();
        check_key(key)?;
        self.push(&Command::DeleteRange(DeleteRangeRequest::key(key)))
    }

    /// Removes the keys of `range`.
    ///
    /// # Errors
    /// [`DbError::BatchTooLarge`] if the batch would exceed 4 MiB, and [`DbError::Api`] for
    /// `KeyRange::One` of an empty key. The batch is then unchanged.
    pub fn delete_range(&mut self, range: impl Into<Keys>) -> Result<()> {
        let range = range.into();
        let (key, range_end) = ends(range.as_range());
        if key.is_empty() {
            return Err(ApiError::KeyNotProvided.into());
        }
        self.push(&Command::DeleteRange(DeleteRangeRequest::new(
            key, range_end,
        )))
    }

    /// Sets `key` to `value` in a [table](super::Transaction::open_table) of a [`super::Kv`]. Unlike
    /// transactions, batches of several threads share a sync.
    ///
    /// # Errors
    /// Returns the errors of [`WriteBatch::put`], and [`DbError::NameTooLong`]. The table's name counts
    /// towards the length of the key, with [`DbError::Backend`].
    pub fn put_in(
        &mut self,
        table: &str,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<()> {
        let key = key.as_ref();
        let value = value.as_ref();
        let prefix = Prefix::of(table)?;
        prefix.check(key)?;
        let key = prefix.key(key);
        self.push_for(prefix.tree(), &Command::Put(PutRequest::new(&key, value)))
    }

    /// Removes `key` from a table of a [`super::Kv`], if it exists.
    ///
    /// # Errors
    /// Returns the errors of [`WriteBatch::put_in`].
    pub fn delete_in(&mut self, table: &str, key: impl AsRef<[u8]>) -> Result<()> {
        let key = key.as_ref();
        let prefix = Prefix::of(table)?;
        prefix.check(key)?;
        let key = prefix.key(key);
        let delete = DeleteRangeRequest::key(&key);
        self.push_for(prefix.tree(), &Command::DeleteRange(delete))
    }

    /// Adds the changes of `other`. The caller makes sure that they fit.
    pub(super) fn extend(&mut self, other: &Self) {
        self.bytes.extend_from_slice(&other.bytes);
        self.tables.extend_from_slice(&other.tables);
        self.count += other.count;
        self.adds |= other.adds;
        debug_assert!(self.bytes() <= MAX_BYTES);
    }

    pub(super) fn has_named_tables(&self) -> bool {
        !self.tables.is_empty()
    }

    /// Adds a valid command. Fails if the batch would become too long.
    pub(super) fn push(&mut self, command: &Command<'_>) -> Result<()> {
        self.push_for(UNNAMED, command)
    }

    /// Adds a command like [`WriteBatch::push`], but for `tree` of a [`super::Kv`]: the tree of the
    /// unnamed table, or the tree of the named tables.
    pub(super) fn push_for(&mut self, tree: TreeId, command: &Command<'_>) -> Result<()> {
        self.body.clear();
        command.encode_body(&mut self.body);
        let before = (self.bytes.len(), self.tables.len());
        let commands = match tree {
            NAMED => &mut self.tables,
            _ => &mut self.bytes,
        };
        push_command(commands, command.opcode(), &self.body);
        if let Err(error) = check_size(self.bytes()) {
            self.bytes.truncate(before.0);
            self.tables.truncate(before.1);
            return Err(error);
        }
        self.count += 1;
        self.adds |= !frees(command);
        Ok(())
    }

    /// Returns the number of changes.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether the batch has no changes.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the number of bytes that the changes take in the log.
    pub fn bytes(&self) -> usize {
        match self.tables.len() {
            0 => self.bytes.len(),
            tables => size_of::<u32>() + self.bytes.len() + tables,
        }
    }

    /// Removes all changes. The memory is kept for the next ones.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.tables.clear();
        self.count = 0;
        self.adds = false;
    }

    /// Returns whether the batch has any changes other than deletions and compactions.
    pub(super) fn adds(&self) -> bool {
        self.adds
    }

    /// Appends this batch's log record to `group`.
    pub(super) fn log(&self, group: &mut Group) -> Result<()> {
        let length = (self.bytes.len() as u32).to_le_bytes();
        let parts: &[&[u8]] = if self.tables.is_empty() {
            &[&[FORMAT], &self.bytes]
        } else {
            &[&[FORMAT_TABLES], &length, &self.bytes, &self.tables]
        };
        group.push(KIND_BATCH, parts)?;
        Ok(())
    }
}

/// Returns `range` as etcd's `key` and `range_end`.
///
/// etcd gives an empty key and some values of `range_end` a special meaning. A range that starts at
/// the empty key therefore starts at `\0`, which is the same because no key is empty.
pub(super) fn ends(range: KeyRange<'_>) -> (&[u8], &[u8]) {
    const NOTHING: (&[u8], &[u8]) = (b"\x01", b"\x01");
    match range {
        KeyRange::One(key) => (key, b""),
        KeyRange::From([]) => (b"\0", b"\0"),
        KeyRange::From(key) => (key, b"\0"),
        KeyRange::Between(_, [] | [0]) => NOTHING,
        KeyRange::Between(key, end) if end <= key => NOTHING,
        KeyRange::Between([], end) => (b"\0", end),
        KeyRange::Between(key, end) => (key, end),
    }
}

/// Fails if a put of `key` and `value` is too long for any batch.
pub(super) fn check_value(key: &[u8], value: &[u8]) -> Result<()> {
    check_size(key.len() + value.len() + PUT_BYTES)
}

fn check_size(bytes: usize) -> Result<()> {
    let limit = MAX_BYTES;
    if bytes > limit {
        return Err(DbError::BatchTooLarge { bytes, limit });
    }
    Ok(())
}

/// Fails if `key` is empty or too long.
pub(super) fn check_key(key: &[u8]) -> Result<()> {
    if key.is_empty() {
        return Err(ApiError::KeyNotProvided.into());
    }
    if key.len() > MAX_KEY_BYTES {
        return Err(ApiError::RequestTooLarge.into());
    }
    Ok(())
}

/// Returns the commands for each tree in a batch's record, or `None` if it has another format.
fn commands(payload: &[u8]) -> Option<[(TreeId, Commands<'_>); 2]> {
    let (unnamed, named) = match payload.split_first()? {
        (&FORMAT, commands) => (commands, &[][..]),
        (&FORMAT_TABLES, rest) => {
            let (length, commands) = rest.split_first_chunk()?;
            commands.split_at_checked(u32::from_le_bytes(*length) as usize)?
        }
        _ => return None,
    };
    Some([
        (UNNAMED, Commands::new(unnamed)),
        (NAMED, Commands::new(named)),
    ])
}

/// Returns opcode and body of each command in `batches`, for a [`Lookahead`].
///
/// [`Lookahead`]: crate::layered::Lookahead
pub(super) fn raw_commands<'a>(batches: &'a [Logged<'a>]) -> impl Iterator<Item = (u8, &'a [u8])> {
    let records = batches.iter().filter_map(|batch| commands(batch.payload));
    records.flatten().flat_map(|(_, commands)| commands.raw())
}

/// Returns the batch in a record of the log. Fails if the record is of another kind.
pub(super) fn of_record(lsn: Lsn, kind: u8, payload: &[u8]) -> Result<Logged<'_>> {
    let batch = Logged {
        lsn,
        payload,
        wants_replies: false,
    };
    if kind != KIND_BATCH {
        return Err(batch.invalid(format!("unknown kind {kind}")));
    }
    Ok(batch)
}

/// The payload of the log record of an empty write batch.
pub(super) const EMPTY_RECORD: &[u8] = &[FORMAT];

fn frees(command: &Command<'_>) -> bool {
    matches!(command, Command::DeleteRange(_) | Command::Compaction(_))
}

/// Calls `apply` with each command of `batch` and its tree. Fails with [`DbError::Record`] if the record is
/// malformed, and with the error of `apply`.
pub(super) fn decode<'a>(
    batch: &Logged<'a>,
    mut apply: impl FnMut(TreeId, Command<'a>) -> Result<()>,
) -> Result<()> {
    let malformed = |error: DecodeError| batch.invalid(error.to_string());
    let trees = commands(batch.payload);
    for (tree, mut commands) in trees.ok_or_else(|| batch.invalid("not a batch of this format"))? {
        while let Some((opcode, body)) = commands.next_command().map_err(malformed)? {
            apply(tree, Command::decode_body(opcode, body).map_err(malformed)?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_record_of_a_batch_has_its_golden_bytes() {
        let mut batch = WriteBatch::new();
        batch.put(b"k", b"v").unwrap();
        batch.delete(b"k").unwrap();
        let mut group = Group::new();
        batch.log(&mut group).unwrap();
        let (_, kind, payload) = group.iter().next().unwrap();
        assert_eq!(kind, 1);
        assert_eq!(
            payload,
            [
                1, // format
                20, 0, 0, 0, 2, // length, put
                0, 0, 0, 0, 0, 0, 0, 0, 0, // flags, lease
                1, 0, 0, 0, b'k', 1, 0, 0, 0, b'v', // key, value
                11, 0, 0, 0, 3, // length, delete
                0, 1, 0, 0, 0, b'k', 0, 0, 0, 0, // flags, key, no range end
            ]
        );
    }

    #[test]
    fn the_log_record_of_a_batch_with_tables_has_its_golden_bytes() {
        let mut batch = WriteBatch::new();
        let in_table = DeleteRangeRequest::key(b"\x01tk");
        batch
            .push_for(NAMED, &Command::DeleteRange(in_table))
            .unwrap();
        batch.delete(b"k").unwrap();
        let mut group = Group::new();
        batch.log(&mut group).unwrap();
        let (_, kind, payload) = group.iter().next().unwrap();
        assert_eq!((kind, batch.bytes()), (1, payload.len() - 1));
        assert_eq!(
            payload,
            [
                2, 15, 0, 0, 0, // format, bytes for the unnamed table
                11, 0, 0, 0, 3, // length, delete
                0, 1, 0, 0, 0, b'k', 0, 0, 0, 0, // flags, key, no range end
                13, 0, 0, 0, 3, // length, delete
                0, 3, 0, 0, 0, 1, b't', b'k', 0, 0, 0,
                0, // flags, table and key, no range end
            ]
        );
        // A record that is truncated or modified anywhere is either decoded or rejected, without a
        // panic.
        let mut seed = 1;
        for _ in 0..10_000 {
            let mut below = |limit: usize| crate::random::next(&mut seed) as usize % limit;
            let mut payload = payload[..=below(payload.len())].to_vec();
            let position = below(payload.len());
            payload[position] = below(256) as u8;
            let batch = Logged {
                lsn: 7,
                payload: &payload,
                wants_replies: false,
            };
            let decoded = decode(&batch, |_, _| Ok(()));
            assert!(matches!(
                decoded,
                Ok(()) | Err(DbError::Record { lsn: 7, .. })
            ));
        }
    }

    #[test]
    fn an_invalid_write_is_rejected_and_leaves_the_batch_unchanged() {
        let mut batch = WriteBatch::new();
        batch.put(b"a", b"1").unwrap();
        let bytes = batch.bytes();
        let refused = [
            batch.put(b"", b"x"),
            batch.delete(b""),
            batch.put([7; MAX_KEY_BYTES + 1], b"x"),
            batch.delete_range(KeyRange::One(b"")),
        ];
        for refused in refused {
            assert!(refused.unwrap_err().api().is_some());
        }
        let long = vec![0; FIRST_MAX_PAYLOAD_BYTES];
        let error = batch.put(b"b", &long).unwrap_err();
        assert!(matches!(error, DbError::BatchTooLarge { .. }), "{error}");
        assert_eq!((batch.len(), batch.bytes()), (1, bytes));
        let most = MAX_BYTES - bytes - PUT_BYTES - 1;
        batch.put(b"b", &long[..most]).unwrap();
        assert_eq!(batch.bytes(), MAX_BYTES);
        batch.log(&mut Group::new()).unwrap();
    }

    #[test]
    fn a_key_range_selects_the_same_keys_after_conversion_to_key_and_range_end() {
        let ranges = [
            KeyRange::One(b"a"),
            KeyRange::From(b"a"),
            KeyRange::Between(b"a", b"c"),
            KeyRange::Between(b"a", b""),
            KeyRange::Between(b"a", b"\0"),
            KeyRange::Between(b"\0", b""),
            KeyRange::Between(b"\0", b"\0"),
            KeyRange::Between(b"", b"b"),
            KeyRange::From(b""),
        ];
        for range in ranges {
            let (key, end) = ends(range);
            let read = KeyRange::new(key, end);
            for probe in [&b"\0"[..], b"a", b"b", b"c"] {
                let expected = range.contains(probe);
                assert_eq!(read.contains(probe), expected, "{range:?} {probe:?}");
            }
        }
    }

    #[test]
    fn malformed_log_records_of_batches_are_refused() {
        let decode = |payload| {
            let batch = Logged {
                lsn: 7,
                payload,
                wants_replies: false,
            };
            decode(&batch, |_, _| Ok(()))
        };
        for payload in [
            &[][..],
            &[2],
            &[3],
            &[1, 9],
            &[1, 1, 0, 0, 0, 200],
            &[2, 1, 0, 0, 0],
        ] {
            let error = decode(payload).unwrap_err();
            assert!(matches!(error, DbError::Record { lsn: 7, .. }), "{error}");
        }
        decode(&[1]).unwrap();
    }
}
