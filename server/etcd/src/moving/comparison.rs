//! Compares Varve's copy with etcd key by key, at one revision. The comparison runs page by page,
//! so the copy can apply new events in between.

use std::ops::ControlFlow;

use bytes::Bytes;
use indicatif::ProgressBar;
use varve_engine::backend::Direction;
use varve_engine::mvcc::View;
use varve_etcd_api::{KeyValue, RangeRequest};
use varve_migrate::progress;
use varve_types::{ApiError, KeyRange, counted};

use super::error::{MoveError, Result, say};
use super::etcd::Etcd;

/// A page of the comparison is limited to this many bytes of keys and values, and to a number of
/// keys.
const PAGE_BYTES: usize = 2 << 20;
const PAGE_KEYS: usize = 5000;

pub(super) struct Comparison {
    revision: i64,
    /// The first key of the next page, or `None` at the end.
    next: Option<Bytes>,
    bar: ProgressBar,
}

impl Comparison {
    pub(super) fn new(view: &View) -> Result<Self> {
        let keys = view.count(KeyRange::From(b"\0"), 0)? as u64;
        Ok(Self {
            revision: view.revision(),
            next: Some("\0".into()),
            bar: progress::of_changes("comparing", keys),
        })
    }

    pub(super) fn is_done(&self) -> bool {
        self.next.is_none()
    }

    /// Compares the next page. After a compaction, the rest is compared at a newer revision,
    /// because the comparison of a large store would otherwise never finish.
    pub(super) fn step(&mut self, etcd: &Etcd, view: &View) -> Result<()> {
        let Some(first) = self.next.clone() else {
            return Ok(());
        };
        if self.revision < view.compacted() {
            self.revision = view.revision();
        }
        let (own, next) = page(view, self.revision, &first)?;
        // End the range where the page ends. etcd counts all keys of a range, whatever the limit,
        // so an open-ended range would make the comparison quadratic.
        let request = RangeRequest {
            key: first,
            range_end: next.clone().unwrap_or("\0".into()),
            revision: self.revision,
            limit: own.len() as i64 + 1,
            serializable: true,
            ..RangeRequest::default()
        };
        let theirs = match etcd.range(request) {
            Err(error) if error.is(ApiError::Compacted) => {
                self.revision = view.revision();
                return Ok(());
            }
            reply => reply?.kvs,
        };
        let revision = self.revision;
        if let Some(key) = first_difference(&own, &theirs) {
            let key = key.escape_ascii();
            let why = format!("the copy differs from etcd in key \"{key}\" at revision {revision}");
            return Err(MoveError::Outdated(why));
        }
        self.bar.inc(own.len() as u64);
        self.next = next;
        if self.is_done() {
            let keys = counted(self.bar.position(), "key");
            self.bar.finish_and_clear();
            say!("compared {keys} with etcd at revision {revision}: all are equal");
        }
        Ok(())
    }
}

/// Returns the keys from `first` on that fit into a page, and the key after them.
fn page(view: &View, revision: i64, first: &[u8]) -> Result<(Vec<KeyValue>, Option<Bytes>)> {
    let mut keys = Vec::new();
    let mut bytes = 0;
    let mut next = None;
    view.scan(
        KeyRange::From(first),
        revision,
        Direction::Forward,
        &mut |kv| {
            if bytes >= PAGE_BYTES || keys.len() == PAGE_KEYS {
                next = Some(Bytes::copy_from_slice(kv.key));
                return ControlFlow::Break(());
            }
            bytes += kv.key.len() + kv.value.len();
            keys.push(KeyValue::from(kv));
            ControlFlow::Continue(())
        },
    )?;
    Ok((keys, next))
}

/// Returns the first key that one side lacks, or has with another value, revision, version or lease.
fn first_difference<'k>(own: &'k [KeyValue], theirs: &'k [KeyValue]) -> Option<&'k Bytes> {
    let equal = own.iter().zip(theirs).take_while(|(a, b)| a == b).count();
    let differing = own.get(equal).into_iter().chain(theirs.get(equal));
    differing.map(|kv| &kv.key).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparing_two_key_lists_finds_the_first_missing_or_changed_key() {
        let kv = |key: &'static str, lease| KeyValue {
            key: key.into(),
            lease,
            ..KeyValue::default()
        };
        let all = [kv("a", 0), kv("b", 0)];
        assert_eq!(first_difference(&all, &all), None);
        for (other, key) in [(&all[..1], "b"), (&all[1..], "a"), (&[kv("a", 1)], "a")] {
            assert_eq!(first_difference(&all, other).unwrap(), key);
            assert_eq!(first_difference(other, &all).unwrap(), key);
        }
    }
}
