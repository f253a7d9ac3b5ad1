//! Revisions and the keys of the store's own trees.

/// A point in the store's history: the transaction, and the change within it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Revision {
    /// The store revision that clients see. Each transaction that writes gets the next one.
    pub main: i64,
    /// The number of the change within its transaction, from 0.
    pub sub: u32,
}

/// Length in bytes of a key in UNDO_LOG: the main revision as big-endian `u64`, then the
/// sub-revision as big-endian `u32`. Keys therefore sort by revision.
pub(super) const LOG_KEY_BYTES: usize = 12;

pub(super) type LogKey = [u8; LOG_KEY_BYTES];

impl Revision {
    /// The first change of transaction `main`.
    pub fn first_of(main: i64) -> Self {
        Self { main, sub: 0 }
    }

    /// Returns a revision at or after every change of transaction `main`.
    pub(super) fn last_of(main: i64) -> Self {
        Self {
            main,
            sub: u32::MAX,
        }
    }

    /// Returns the last revision before this one.
    pub(super) fn previous(self) -> Self {
        match self.sub.checked_sub(1) {
            Some(sub) => Self { sub, ..self },
            None => Self::last_of(self.main.saturating_sub(1)),
        }
    }

    /// Returns this revision's key in UNDO_LOG.
    pub(super) fn log_key(self) -> LogKey {
        let mut key = [0; LOG_KEY_BYTES];
        key[..8].copy_from_slice(&(self.main.max(0) as u64).to_be_bytes());
        key[8..].copy_from_slice(&self.sub.to_be_bytes());
        key
    }

    /// Decodes an UNDO_LOG key. Returns `None` if it is not a revision.
    pub(super) fn from_log_key(key: &[u8]) -> Option<Self> {
        let key: &LogKey = key.try_into().ok()?;
        let (main, sub) = key.split_first_chunk::<8>()?;
        Some(Self {
            main: i64::try_from(u64::from_be_bytes(*main)).ok()?,
            sub: u32::from_be_bytes(sub.try_into().ok()?),
        })
    }
}

/// Prefix of the keys in the metadata tree that are reserved for the MVCC store itself.
pub(super) const RESERVED: &[u8] = b"mvcc/";
/// The key of the [`MvccState`](super::state::MvccState) record in the metadata tree.
pub(super) const STATE: &[u8] = b"mvcc/state";
/// The key in the metadata tree that records how far compaction has removed history. Its value differs
/// between members.
pub(super) const PRUNED: &[u8] = b"mvcc/pruned";
/// The key in the metadata tree that is present while a snapshot is being loaded.
pub(super) const LOADING: &[u8] = b"mvcc/loading";
/// Prefix of the keys in the metadata tree that each hold a key that is marked as lost.
pub(super) const MARKED: &[u8] = b"mvcc/marked/";
/// Prefix of the metadata keys that store each cluster member's name and client URLs. The member id follows,
/// in big-endian.
pub(super) const MEMBER: &[u8] = b"member/";

/// Returns `prefix` followed by `number` in big-endian, so that byte order is numeric
/// order.
pub(super) fn numbered(prefix: &[u8], number: u64) -> Vec<u8> {
    let mut name = prefix.to_vec();
    name.extend_from_slice(&number.to_be_bytes());
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undo_log_keys_sort_in_revision_order() {
        let revisions = [
            (0, 0),
            (1, 0),
            (1, 1),
            (2, 0),
            (255, 7),
            (256, 0),
            (1 << 40, 3),
        ];
        let keys: Vec<_> = revisions
            .iter()
            .map(|(main, sub)| {
                Revision {
                    main: *main,
                    sub: *sub,
                }
                .log_key()
            })
            .collect();
        assert!(keys.is_sorted());
        for (key, (main, sub)) in keys.iter().zip(revisions) {
            assert_eq!(Revision::from_log_key(key), Some(Revision { main, sub }));
        }
        assert_eq!(
            Revision { main: 258, sub: 3 }.log_key(),
            *b"\0\0\0\0\0\0\x01\x02\0\0\0\x03"
        );
        assert_eq!(Revision::from_log_key(b"short"), None);
    }
}
