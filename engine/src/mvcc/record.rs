//! Encoding of records (in LATEST and DEAD) and of changes (in UNDO_LOG).
//!
//! A record is one version of a key. It starts with `flags u8 | mod main | mod sub |
//! depth`. A live record continues with `mod main - create | version | lease (if flagged)
//! | hash (if flagged)`. Then follow, if flagged, `anchors length u8 | anchors`, and a
//! live record ends with its value. Numbers are LEB128. The hash is that of the record
//! and has 16 bytes.
//!
//! A record stores its hash unless its value is very short. The next version can then be written
//! without reading the value.
//!
//! `depth` counts the versions of the key since its history began, from 1. *Anchors* are
//! skip pointers to older versions. The anchor of level `j` is the revision of the newest
//! version, this one included, whose depth is a multiple of 8^j: `mod main - main | sub`.
//! A version of depth 8^j or more has anchors of levels 1 to j, at most 10.
//!
//! A change is `kind u8 | state hash after it, 16 bytes | history | key length | key`, followed
//! by an exact copy of the record that it replaced, if there was one. The kind also holds the
//! action that `/v2` reports: `kind | action << 1`.

use varve_types::Action;

use super::keys::Revision;
use crate::varint;

const LIVE: u8 = 1;
const HAS_LEASE: u8 = 2;
const HAS_ANCHORS: u8 = 4;
const HAS_HASH: u8 = 8;

/// Log2 of the fan-out of the skip pointers (anchors) to a key's older versions. Level 1 points to every 8th
/// version, level 2 to every 64th, and so on.
const ANCHOR_BITS: u32 = 3;
/// Maximum number of levels of anchors, the skip pointers to older versions. The highest one skips
/// 8^10 versions.
const MAX_ANCHORS: usize = 10;

/// The stored record of one version of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct VersionRecord<'a> {
    /// False for a tombstone.
    pub(super) live: bool,
    /// The revision at which this version was written.
    pub(super) modified: Revision,
    /// The position of this version in the key's history, counted from 1 and including tombstones.
    pub(super) depth: u64,
    /// Main revision of the put that created the key. 0 in a tombstone.
    pub(super) create: i64,
    /// Number of puts since the key was created. 0 in a tombstone.
    pub(super) version: i64,
    /// The id of the lease attached to the key, or 0 for none.
    pub(super) lease: i64,
    /// The cached hash of this version of the key. With it, an update need not read the value.
    pub(super) hash: Option<u128>,
    /// The encoded skip pointers to older versions of the key.
    anchors: &'a [u8],
    /// The value. Empty in a tombstone.
    pub(super) value: &'a [u8],
}

/// The skip pointers of a record: the revisions of earlier versions, by level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Anchors {
    revisions: [Revision; MAX_ANCHORS],
    length: usize,
}

impl Anchors {
    /// Returns the anchors (skip pointers to old versions), level 1 first.
    pub(super) fn as_slice(&self) -> &[Revision] {
        &self.revisions[..self.length]
    }

    fn encode(&self, modified: Revision, out: &mut Vec<u8>) {
        let length_at = out.len();
        out.push(0);
        for anchor in self.as_slice() {
            varint::put(out, (modified.main - anchor.main) as u64);
            varint::put(out, u64::from(anchor.sub));
        }
        // The length fits into a byte: there are at most 10 anchors of at most 15 bytes each.
        out[length_at] = (out.len() - length_at - 1) as u8;
    }
}

/// Returns the depth of the version that an anchor refers to. `depth` is the depth of the record
/// that has the anchor, and `level` counts from 0.
pub(super) fn anchor_depth(depth: u64, level: usize) -> u64 {
    let bits = ANCHOR_BITS * (level as u32 + 1);
    depth >> bits << bits
}

impl<'a> VersionRecord<'a> {
    /// Reads a record that takes up all of `input`.
    #[inline]
    pub(super) fn decode(mut input: &'a [u8]) -> Option<Self> {
        let (flags, rest) = input.split_first()?;
        input = rest;
        let live = flags & LIVE != 0;
        let known = if live {
            LIVE | HAS_LEASE | HAS_HASH | HAS_ANCHORS
        } else {
            HAS_ANCHORS
        };
        if flags & !known != 0 {
            return None;
        }
        let modified = Revision {
            main: varint::take_i64(&mut input)?,
            sub: varint::take_u32(&mut input)?,
        };
        let depth = varint::take(&mut input)?;
        let mut create = 0;
        let mut version = 0;
        let mut lease = 0;
        let mut hash = None;
        if live {
            create = modified.main.checked_sub(varint::take_i64(&mut input)?)?;
            version = varint::take_i64(&mut input)?;
            if flags & HAS_LEASE != 0 {
                lease = varint::take(&mut input)? as i64;
            }
            if flags & HAS_HASH != 0 {
                let bytes = varint::take_bytes(&mut input, 16)?;
                hash = Some(u128::from_le_bytes(bytes.try_into().ok()?));
            }
        }
        let mut anchors: &[u8] = &[];
        if flags & HAS_ANCHORS != 0 {
            let length = *varint::take_bytes(&mut input, 1)?.first()?;
            anchors = varint::take_bytes(&mut input, usize::from(length))?;
        }
        if !live && !input.is_empty() {
            return None;
        }
        Some(Self {
            live,
            modified,
            depth,
            create,
            version,
            lease,
            hash,
            anchors,
            value: input,
        })
    }

    /// Returns whether the history of this live version begins with the put that created its key.
    pub(super) fn is_of_first_life(&self) -> bool {
        u64::try_from(self.version) == Ok(self.depth)
    }

    pub(super) fn with_value(self, value: &'a [u8]) -> Self {
        Self { value, ..self }
    }

    /// Decodes the anchors (skip pointers to old versions). Returns `None` if they are invalid.
    pub(super) fn anchors(&self) -> Option<Anchors> {
        let mut anchors = Anchors::default();
        let mut input = self.anchors;
        while !input.is_empty() {
            let main = self
                .modified
                .main
                .checked_sub(varint::take_i64(&mut input)?)?;
            let sub = varint::take_u32(&mut input)?;
            *anchors.revisions.get_mut(anchors.length)? = Revision { main, sub };
            anchors.length += 1;
        }
        Some(anchors)
    }
}

/// A version to be written. Depth and anchors (skip pointers to old versions) come from the record
/// that it replaces.
#[derive(Debug, Clone, Copy)]
pub(super) struct NewVersion<'a> {
    pub(super) modified: Revision,
    /// The fields of a live version. `None` writes a tombstone.
    pub(super) live: Option<LiveFields<'a>>,
}

/// The fields that only a live version has.
#[derive(Debug, Clone, Copy)]
pub(super) struct LiveFields<'a> {
    pub(super) create: i64,
    pub(super) version: i64,
    pub(super) lease: i64,
    pub(super) value: &'a [u8],
    /// The hash to cache in the new record. `None` for a small record, whose hash is recomputed when needed.
    pub(super) hash: Option<u128>,
}

impl<'a> LiveFields<'a> {
    /// Returns the record, without depth and anchors (skip pointers to old versions).
    pub(super) fn record(&self, modified: Revision) -> VersionRecord<'a> {
        VersionRecord {
            live: true,
            modified,
            depth: 0,
            create: self.create,
            version: self.version,
            lease: self.lease,
            hash: self.hash,
            anchors: &[],
            value: self.value,
        }
    }
}

impl NewVersion<'_> {
    /// Appends the encoded record, which replaces `replaced`. Returns `None` if `replaced` is
    /// corrupt.
    pub(super) fn encode(
        &self,
        replaced: Option<&VersionRecord<'_>>,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let depth = replaced.map_or(0, |record| record.depth).checked_add(1)?;
        let anchors = if depth >> ANCHOR_BITS == 0 {
            Anchors::default()
        } else {
            self.anchors(depth, replaced?)?
        };
        let mut flags = 0;
        if let Some(live) = &self.live {
            flags |= LIVE;
            if live.lease != 0 {
                flags |= HAS_LEASE;
            }
            if live.hash.is_some() {
                flags |= HAS_HASH;
            }
        }
        if anchors.length > 0 {
            flags |= HAS_ANCHORS;
        }
        out.push(flags);
        varint::put(out, self.modified.main as u64);
        varint::put(out, u64::from(self.modified.sub));
        varint::put(out, depth);
        if let Some(live) = &self.live {
            varint::put(out, (self.modified.main - live.create) as u64);
            varint::put(out, live.version as u64);
            if live.lease != 0 {
                varint::put(out, live.lease as u64);
            }
            if let Some(hash) = live.hash {
                out.extend_from_slice(&hash.to_le_bytes());
            }
        }
        if anchors.length > 0 {
            anchors.encode(self.modified, out);
        }
        if let Some(live) = &self.live {
            out.extend_from_slice(live.value);
        }
        Some(())
    }

    fn anchors(&self, depth: u64, replaced: &VersionRecord<'_>) -> Option<Anchors> {
        let previous = replaced.anchors()?;
        let mut anchors = Anchors::default();
        for level in 0..MAX_ANCHORS {
            match anchor_depth(depth, level) {
                0 => break,
                at if at == depth => anchors.revisions[level] = self.modified,
                _ => anchors.revisions[level] = *previous.as_slice().get(level)?,
            }
            anchors.length += 1;
        }
        Some(anchors)
    }
}

/// The kind of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum ChangeKind {
    Put = 0,
    Delete = 1,
}

/// An entry of UNDO_LOG.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogEntry<'a> {
    pub(super) kind: ChangeKind,
    pub(super) action: Action,
    /// The hash of all live keys in the store after this change.
    pub(super) hash: u128,
    /// Running total of the logical bytes of MVCC history up to this change, for the storage quota
    /// ([`super::usage`]).
    pub(super) history: u64,
    pub(super) key: &'a [u8],
    /// The encoded record that the change replaced. Empty if there was none.
    pub(super) undo: &'a [u8],
}

const HASH_AT: usize = 1;
const HISTORY_AT: usize = HASH_AT + 16;

impl<'a> LogEntry<'a> {
    pub(super) fn decode(input: &'a [u8]) -> Option<Self> {
        let (head, mut rest) = input.split_at_checked(HISTORY_AT)?;
        let kind = match head[0] & 1 {
            0 => ChangeKind::Put,
            _ => ChangeKind::Delete,
        };
        let action = Action::from_number(head[0] >> 1)?;
        let hash = Self::hash_of(head)?;
        let history = varint::take(&mut rest)?;
        let length = varint::take_usize(&mut rest)?;
        let key = varint::take_bytes(&mut rest, length)?;
        Some(Self {
            kind,
            action,
            hash,
            history,
            key,
            undo: rest,
        })
    }

    /// Reads the state hash from the first bytes of an entry.
    pub(super) fn hash_of(beginning: &[u8]) -> Option<u128> {
        let hash = beginning.get(HASH_AT..HISTORY_AT)?;
        Some(u128::from_le_bytes(hash.try_into().ok()?))
    }

    /// Reads the running total of history bytes from the first bytes of an entry.
    pub(super) fn history_of(beginning: &[u8]) -> Option<u64> {
        varint::take(&mut beginning.get(HISTORY_AT..)?)
    }

    /// Whether the first bytes of an entry are those of a put.
    pub(super) fn is_put(beginning: &[u8]) -> bool {
        beginning
            .first()
            .is_some_and(|kind| kind & 1 == ChangeKind::Put as u8)
    }

    /// Returns whether the key was live before this change. Needs only the first byte of `undo`.
    pub(super) fn was_live(&self) -> bool {
        self.undo.first().is_some_and(|flags| flags & LIVE != 0)
    }

    /// Returns the record that this change replaced: `Some(None)` if there was none, `None` if the
    /// record is corrupt.
    #[allow(clippy::option_option)]
    pub(super) fn replaced(&self) -> Option<Option<VersionRecord<'a>>> {
        if self.undo.is_empty() {
            return Some(None);
        }
        VersionRecord::decode(self.undo).map(Some)
    }

    /// Writes the entry to `out`, up to the replaced record, which the caller appends.
    pub(super) fn start(
        kind: ChangeKind,
        action: Action,
        hash: u128,
        history: u64,
        key: &[u8],
        out: &mut Vec<u8>,
    ) {
        out.clear();
        out.push(kind as u8 | (action as u8) << 1);
        out.extend_from_slice(&hash.to_le_bytes());
        varint::put(out, history);
        varint::put(out, key.len() as u64);
        out.extend_from_slice(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn live(main: i64, replaced: Option<&VersionRecord<'_>>, value: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let version = NewVersion {
            modified: Revision { main, sub: 1 },
            live: Some(LiveFields {
                create: 2,
                version: 3,
                lease: 0,
                value,
                hash: None,
            }),
        };
        version.encode(replaced, &mut out).unwrap();
        out
    }

    #[test]
    fn version_records_and_undo_log_entries_encode_to_their_golden_bytes() {
        let mut out = Vec::new();
        let version = NewVersion {
            modified: Revision { main: 300, sub: 2 },
            live: Some(LiveFields {
                create: 298,
                version: 5,
                lease: 9,
                value: b"v",
                hash: None,
            }),
        };
        version.encode(None, &mut out).unwrap();
        // flags live+lease, main 300, sub 2, depth 1, main-create 2, version 5, lease 9, value.
        assert_eq!(out, b"\x03\xac\x02\x02\x01\x02\x05\x09v");

        let mut hashed = Vec::new();
        let mut live = version.live.unwrap();
        live.hash = Some(0x0102);
        let version = NewVersion {
            live: Some(live),
            ..version
        };
        version.encode(None, &mut hashed).unwrap();
        // A stored hash sets a flag, and adds 16 bytes after the lease.
        let mut expected = b"\x0b\xac\x02\x02\x01\x02\x05\x09\x02\x01".to_vec();
        expected.extend_from_slice(&[0; 14]);
        expected.push(b'v');
        assert_eq!(hashed, expected);
        assert_eq!(VersionRecord::decode(&hashed).unwrap().hash, Some(0x0102));

        let mut tombstone = Vec::new();
        let version = NewVersion {
            modified: Revision { main: 301, sub: 0 },
            live: None,
        };
        let replaced = VersionRecord::decode(&out).unwrap();
        version.encode(Some(&replaced), &mut tombstone).unwrap();
        assert_eq!(tombstone, b"\x00\xad\x02\x00\x02");

        let mut change = Vec::new();
        LogEntry::start(
            ChangeKind::Delete,
            Action::Expire,
            0x0102,
            300,
            b"key",
            &mut change,
        );
        change.extend_from_slice(&tombstone);
        let mut expected = b"\x09\x02\x01".to_vec();
        expected.extend_from_slice(&[0; 14]);
        expected.extend_from_slice(b"\xac\x02\x03key\x00\xad\x02\x00\x02");
        assert_eq!(change, expected);
        let decoded = LogEntry::decode(&change).unwrap();
        assert_eq!(decoded.key, b"key");
        assert_eq!((decoded.hash, decoded.history), (0x0102, 300));
        assert_eq!(LogEntry::history_of(&change), Some(300));
        assert_eq!(
            (decoded.kind, decoded.action),
            (ChangeKind::Delete, Action::Expire)
        );
        assert!(!LogEntry::is_put(&change));
        assert!(!decoded.replaced().unwrap().unwrap().live);
    }

    #[test]
    fn a_version_record_with_skip_pointers_encodes_to_its_golden_bytes() {
        let mut record = live(10, None, b"");
        for main in 11..=27 {
            record = live(main, Some(&VersionRecord::decode(&record).unwrap()), b"x");
        }
        // Depth 18: the newest version at a multiple of 8 is depth 16, revision 25.
        assert_eq!(record, b"\x05\x1b\x01\x12\x19\x03\x02\x02\x01x");
    }

    #[test]
    fn skip_pointers_refer_to_every_8th_version_every_64th_and_so_on() {
        let mut record = Vec::new();
        for depth in 1..=1200u64 {
            let replaced = (depth > 1).then(|| VersionRecord::decode(&record).unwrap());
            let next = live(depth as i64 * 3, replaced.as_ref(), b"v");
            record = next;
            let decoded = VersionRecord::decode(&record).unwrap();
            assert_eq!(decoded.depth, depth);
            let anchors = decoded.anchors().unwrap();
            for (level, anchor) in anchors.as_slice().iter().enumerate() {
                let at = anchor_depth(depth, level);
                assert_eq!(at % 8u64.pow(level as u32 + 1), 0);
                assert_eq!(anchor.main, at as i64 * 3, "depth {depth} level {level}");
            }
            assert_eq!(anchors.as_slice().len() as u32, depth.ilog(8));
        }
    }

    #[test]
    fn truncated_or_malformed_records_fail_to_decode() {
        let whole = live(400, None, b"");
        for cut in 0..whole.len() {
            assert_eq!(VersionRecord::decode(&whole[..cut]), None, "{cut}");
        }
        assert_eq!(VersionRecord::decode(b"\xf0"), None);
        assert_eq!(VersionRecord::decode(b"\x00\x01\x00\x01trailing"), None);
        assert_eq!(LogEntry::decode(&[0; 16]), None);
        assert_eq!(LogEntry::decode(&[0x0e; 40]), None);
        // An entry with 0 history bytes, whose key length points past its end.
        let mut long_key = vec![0; HISTORY_AT + 1];
        long_key.push(5);
        assert_eq!(LogEntry::decode(&long_key), None);
    }
}
