//! Reads the keys of source and destination, in order and page by page.

use std::collections::VecDeque;

use varve_client::{Client, ClientError, KeyValue, RangeRequest};

use super::position::Digest;
use super::{MARKERS, Mirror, Stop};
use crate::commands::selection::prefix_range;

/// Target size in bytes of one page of a paged range read.
const PAGE_BYTES: usize = 4 << 20;
const FIRST_LIMIT: i64 = 16;
const LARGEST_LIMIT: i64 = 10_000;

/// A key on one side or on both.
pub(super) enum Pair {
    OnlyInSource(KeyValue),
    OnlyInDestination(KeyValue),
    InBoth { wanted: KeyValue, found: KeyValue },
}

impl Pair {
    pub(super) fn in_source(&self) -> Option<&KeyValue> {
        match self {
            Self::OnlyInSource(wanted) | Self::InBoth { wanted, .. } => Some(wanted),
            Self::OnlyInDestination(_) => None,
        }
    }
}

/// The keys of the source at one revision, beside the newest keys of the destination.
pub(super) struct Pairs {
    source: Pages,
    destination: Pages,
}

impl Pairs {
    pub(super) fn new(mirror: &Mirror, revision: i64) -> Self {
        Self {
            source: Pages::new(&mirror.source, &mirror.from, revision),
            destination: Pages::new(&mirror.destination, &mirror.to, 0),
        }
    }

    /// Returns the next pair, in the order of keys.
    pub(super) async fn next(&mut self) -> Result<Option<Pair>, ClientError> {
        self.source.fill().await?;
        self.destination.fill().await?;
        let (take_wanted, take_found) = match (self.source.name(), self.destination.name()) {
            (Some(wanted), Some(found)) => (wanted <= found, found <= wanted),
            // At least one side has no more keys.
            _ => (true, true),
        };
        let wanted = self.source.page.pop_front_if(|_| take_wanted);
        let found = self.destination.page.pop_front_if(|_| take_found);
        Ok(match (wanted, found) {
            (Some(wanted), Some(found)) => Some(Pair::InBoth { wanted, found }),
            (Some(wanted), None) => Some(Pair::OnlyInSource(wanted)),
            (None, found) => found.map(Pair::OnlyInDestination),
        })
    }
}

/// Returns the digest of the source's mirrored keys at `revision`, or `None` if that is compacted.
pub(super) async fn digest_at(mirror: &Mirror, revision: i64) -> Result<Option<Digest>, Stop> {
    let mut pages = Pages::new(&mirror.source, &mirror.from, revision);
    let mut digest = Digest::default();
    while !pages.next.is_empty() {
        match pages.fill().await.map_err(Stop::from) {
            Err(Stop::Compacted) => return Ok(None),
            filled => filled?,
        }
        pages.page.drain(..).for_each(|kv| digest.add(&kv));
    }
    Ok(Some(digest))
}

/// Reads all keys under a prefix, in order.
struct Pages {
    client: Client,
    prefix: Vec<u8>,
    range_end: Vec<u8>,
    /// First key of the next page. Empty after the last page.
    next: Vec<u8>,
    page: VecDeque<KeyValue>,
    limit: i64,
    /// The revision to read, or 0 for the newest at each page.
    revision: i64,
}

impl Pages {
    fn new(client: &Client, prefix: &[u8], revision: i64) -> Self {
        let (next, range_end) = prefix_range(prefix);
        Self {
            client: client.clone(),
            prefix: prefix.to_vec(),
            range_end,
            next,
            page: VecDeque::new(),
            limit: FIRST_LIMIT,
            revision,
        }
    }

    /// Reads the next page if the last one is used up.
    async fn fill(&mut self) -> Result<(), ClientError> {
        while self.page.is_empty() && !self.next.is_empty() {
            let request = RangeRequest {
                limit: self.limit,
                revision: self.revision,
                ..RangeRequest::new(&self.next, &self.range_end)
            };
            let answer = self.client.range(&request).await?;
            let kvs = answer.body.kvs;
            let bytes = kvs.iter().map(|kv| kv.key.len() + kv.value.len());
            let average = bytes.sum::<usize>() / kvs.len().max(1) + 1;
            self.limit = ((PAGE_BYTES / average) as i64).clamp(1, LARGEST_LIMIT);
            self.next = match kvs.last() {
                Some(last) if answer.body.more => [&last.key[..], &[0]].concat(),
                _ => Vec::new(),
            };
            let own = kvs.into_iter();
            self.page = own
                .filter(|kv| !kv.key.starts_with(MARKERS.as_bytes()))
                .collect();
        }
        Ok(())
    }

    /// Returns the next key without its prefix.
    fn name(&self) -> Option<&[u8]> {
        self.page.front().map(|kv| &kv.key[self.prefix.len()..])
    }
}
