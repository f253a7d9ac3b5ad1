//! Translates between the paths of `/v2` and the keys of the store, which have a prefix in front.
//!
//! Invariant: the other modules of `/v2` work with paths, and reach keys only through this one. So no
//! request to `/v2` reads or changes a key outside the prefix.

use std::ops::ControlFlow;
use std::time::Instant;

use varve_engine::backend::Direction;
use varve_engine::mvcc::{MvccError, View};
use varve_protocol::WireError;
use varve_raft::v2_prefix;
use varve_types::{ApiError, KeyRange, KeyValueRef, Rule};

use crate::service::Service;
use crate::tuning::CLUSTER_VERSION_POLL_INTERVAL;

/// The `range_end` that stands for all later keys, and also the lowest key.
const OPEN: &[u8] = b"\0";

/// The cluster's key prefix for `/v2`. It is empty if `/v2` shares its keys with the other APIs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Prefix(Vec<u8>);

impl Prefix {
    /// Returns the prefix in this member's state. Waits while the leader has yet to set it, and fails
    /// after the request timeout.
    pub(super) async fn of(service: &Service) -> Result<Self, WireError> {
        let began = Instant::now();
        loop {
            // Read the members first: the view is then at least as new.
            let members = service.node.members();
            let view = service.node.view();
            let stored = v2_prefix::stored(&view).map_err(|it| service.wire_error(&it, &view))?;
            let named = service.cluster.wishes.v2_prefix.as_deref();
            // A new or restored cluster sets its first quota after its version and its prefix.
            let has_agreed = members.quota().is_some();
            let cannot_agree = service.lifecycle.cannot_agree.initialized();
            let stays = |prefix: &[u8]| named.is_none_or(|named| named.as_bytes() == prefix);
            match stored {
                Some(prefix) if has_agreed || cannot_agree || stays(&prefix) => {
                    return Ok(Self(prefix));
                }
                None if has_agreed && !members.cluster_version().has(Rule::V2Prefix) => {
                    return Ok(Self(Vec::new()));
                }
                // Without an agreement, the member uses the prefix that a later one would set.
                None if !has_agreed && cannot_agree => {
                    return Ok(Self(named.unwrap_or(v2_prefix::DEFAULT).into()));
                }
                _ => {}
            }
            if began.elapsed() > service.cluster.request_timeout {
                return Err(ApiError::Timeout.into());
            }
            drop(view);
            tokio::time::sleep(CLUSTER_VERSION_POLL_INTERVAL).await;
        }
    }

    /// Fails if the cluster has got another prefix meanwhile.
    pub(super) async fn confirm(&self, service: &Service) -> Result<(), WireError> {
        if Self::of(service).await? != *self {
            let text = "the key prefix of /v2 has changed during the request; send it again";
            return Err(WireError::internal(text));
        }
        Ok(())
    }

    /// Returns the length of the prefix in bytes.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the key of `path`.
    pub(super) fn key(&self, path: &[u8]) -> Vec<u8> {
        [&self.0, path].concat()
    }

    /// Returns the path of `key`, unless it lacks the prefix.
    pub(super) fn path<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        key.strip_prefix(&self.0[..])
    }

    /// Returns `key` and `range_end` of the keys in a range of paths.
    pub(super) fn keys(&self, path: &[u8], range_end: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let range_end = match range_end {
            b"" => Vec::new(),
            OPEN if self.0.is_empty() => OPEN.to_vec(),
            // Every path starts with a slash, and `0` is the next byte.
            OPEN => self.key(b"0"),
            end => self.key(end),
        };
        (self.key(path), range_end)
    }

    /// Reverses [`Prefix::keys`]. Returns `None` unless the range lies within the prefix.
    pub(super) fn paths(&self, key: &[u8], range_end: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        let path = self.path(key)?;
        let range_end = match range_end {
            b"" => range_end,
            _ if path == OPEN && self.keys(OPEN, OPEN).1 == range_end => OPEN,
            end => self.path(end)?,
        };
        Some((path.to_vec(), range_end.to_vec()))
    }
}

/// A state of the store, with paths in place of its keys.
#[derive(Clone, Copy)]
pub(super) struct Tree<'a> {
    pub(super) view: &'a View,
    pub(super) prefix: &'a Prefix,
}

impl Tree<'_> {
    pub(super) fn revision(self) -> i64 {
        self.view.revision()
    }

    /// Returns the result of `found` for the key of `path`, if that key exists.
    pub(super) fn get<T>(
        self,
        path: &[u8],
        found: impl FnOnce(KeyValueRef<'_>) -> T,
    ) -> Result<Option<T>, MvccError> {
        let key = self.prefix.key(path);
        self.view
            .get(&key, |kv| found(KeyValueRef { key: path, ..kv }))
    }

    /// Calls `visit` for the paths from `first` up to `end` in order, until it returns `Break`.
    pub(super) fn scan(
        self,
        first: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), MvccError> {
        let (first, end) = self.prefix.keys(first, end);
        let range = KeyRange::Between(&first, &end);
        self.view.scan(range, 0, Direction::Forward, &mut |kv| {
            let key = &kv.key[self.prefix.len()..];
            visit(KeyValueRef { key, ..kv })
        })
    }

    /// Returns the number of paths from `first` up to `end`.
    pub(super) fn count(self, first: &[u8], end: &[u8]) -> Result<i64, MvccError> {
        let (first, end) = self.prefix.keys(first, end);
        self.view.count(KeyRange::Between(&first, &end), 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_of_paths_stays_within_the_prefix_and_translates_back() {
        let ranges: [(&[u8], &[u8]); 4] =
            [(b"/a", b""), (b"/a/", b"/a0"), (b"/", b"0"), (OPEN, OPEN)];
        let own = Prefix(b"v2".to_vec());
        let shared = Prefix(Vec::new());
        for (path, end) in ranges {
            let same = (path.to_vec(), end.to_vec());
            assert_eq!(shared.keys(path, end), same);
            assert_eq!(shared.paths(path, end).as_ref(), Some(&same));
            let (key, range_end) = own.keys(path, end);
            assert!(key.starts_with(b"v2") && range_end.as_slice() <= &b"v20"[..]);
            assert_eq!(own.paths(&key, &range_end), Some(same));
            assert_eq!(own.paths(path, end), None);
        }
    }
}
