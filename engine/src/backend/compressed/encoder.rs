//! Chooses a base for a value, or makes the value a new base.
//!
//! A [`Search`] tries the base of the value that is replaced, and then bases with similar content.
//! The first short delta wins. Otherwise the value becomes a new base, and the base that gave the
//! shortest delta may become its parent.
//!
//! A search changes nothing, so any thread can run it. The [`Encoder`] completes it, and acts on its result.

use std::cell::RefCell;

use super::PEEKED_BYTES;
use super::bases::{Base, BaseId};
use super::delta::{self, Differ};
use super::similarity::{Index, Sketch};
use crate::compression::Backoff;
use crate::tuning::{
    DELTA_PERCENT, FIRST_VERSION_SLACK_BYTES, MAX_COMPRESSED_PERCENT, MIN_DELTA_BYTES,
    SIMILAR_BASES, UPDATE_SLACK_BYTES,
};

const _: () = assert!(PEEKED_BYTES < MIN_DELTA_BYTES);

thread_local! {
    static DIFFER: RefCell<Differ> = RefCell::default();
}

/// A value that is to be stored. It has at least [`MIN_DELTA_BYTES`].
pub(super) struct Request<'v> {
    pub(super) value: &'v [u8],
    /// The number of leading bytes of the value that must be readable without the base.
    pub(super) head: usize,
    /// The base of the key's old value, which this value replaces.
    pub(super) former: Option<BaseId>,
}

impl Request<'_> {
    /// Returns the length up to which a delta is better than a new base.
    fn short_delta_bytes(&self) -> usize {
        let slack = match self.former {
            Some(_) => UPDATE_SLACK_BYTES,
            None => FIRST_VERSION_SLACK_BYTES,
        };
        self.head + slack + self.value.len() * DELTA_PERCENT / 100
    }
}

/// The base and the delta that were chosen for a value.
pub(super) struct Choice {
    pub(super) base: Base,
    /// The delta from that base to the value.
    pub(super) delta: Vec<u8>,
    /// The stored form of the base, if it is new.
    pub(super) to_store: Option<Vec<u8>>,
}

/// The search for the base of one value. A second run repeats none of the work of the first.
#[derive(Default)]
pub(super) struct Search {
    tried: Vec<BaseId>,
    /// The base with the shortest delta so far, and that delta.
    best: Option<(Base, Vec<u8>)>,
    sketch: Option<Sketch>,
    /// The value as a base without an id, and its stored form. Its parent, if it has one, is the best base.
    draft: Option<(Base, Vec<u8>)>,
}

impl Search {
    /// Tries bases until one gives a short delta, and otherwise drafts a new base. `find` returns
    /// the base with a given id, if it is available.
    pub(super) fn run(
        &mut self,
        request: &Request<'_>,
        index: &Index,
        find: &impl Fn(BaseId) -> Option<Base>,
    ) {
        self.try_bases(request.former.into_iter(), request, find);
        if self.is_done(request) {
            return;
        }
        let sketch = || Sketch::of(&request.value[PEEKED_BYTES..]);
        let similar = index.bases_like(self.sketch.get_or_insert_with(sketch));
        self.try_bases(similar.take(SIMILAR_BASES), request, find);
        if !self.is_done(request) && self.draft.is_none() {
            let length = request.value.len();
            let best = self.best.as_ref().map(|(base, delta)| (base, &delta[..]));
            let parent = best.filter(|(base, delta)| base.may_be_parent(length, delta));
            self.draft = Base::draft(request.value, parent);
        }
    }

    /// Returns whether the best delta is so short that a new base is not worthwhile.
    fn is_done(&self, request: &Request<'_>) -> bool {
        let is_short = |(_, delta): &(Base, Vec<u8>)| delta.len() <= request.short_delta_bytes();
        self.best.as_ref().is_some_and(is_short)
    }

    fn try_bases(
        &mut self,
        ids: impl Iterator<Item = BaseId>,
        request: &Request<'_>,
        find: &impl Fn(BaseId) -> Option<Base>,
    ) {
        for id in ids {
            if !self.is_done(request)
                && !self.tried.contains(&id)
                && let Some(base) = find(id)
            {
                self.tried.push(id);
                self.try_base(base, request);
            }
        }
    }

    fn try_base(&mut self, base: Base, request: &Request<'_>) {
        let Request { value, head, .. } = *request;
        if !base.may_serve(value.len()) {
            return;
        }
        let best = self.best.as_ref();
        let limit = best.map_or(value.len() / 2, |(_, delta)| delta.len());
        let diff = |differ: &mut Differ| differ.diff(&base.bytes, value, head, limit);
        if let Some(delta) = DIFFER.with_borrow_mut(diff) {
            self.best = Some((base, delta));
            self.draft = None;
        }
    }
}

/// The writer's state for choosing bases: the similarity index and the backoff. Neither is needed
/// for correctness.
#[derive(Default)]
pub(super) struct Encoder {
    pub(super) index: Index,
    backoff: Backoff,
}

impl Encoder {
    /// Completes `search`, which may have begun on another thread. Returns `None` if the value
    /// should not be stored as a delta. `find` returns a base if the store still has it. A new base
    /// gets `new_id`.
    pub(super) fn encode(
        &mut self,
        request: &Request<'_>,
        mut search: Search,
        new_id: BaseId,
        find: impl Fn(BaseId) -> Option<Base>,
    ) -> Option<Choice> {
        if request.former.is_none() && search.sketch.is_none() && self.backoff.skips() {
            return None;
        }
        let is_gone = |(base, _): &(Base, Vec<u8>)| find(base.id).is_none();
        if search.best.as_ref().is_some_and(is_gone) {
            search = Search::default();
        }
        search.run(request, &self.index, &find);
        let was_sketched = search.sketch.is_some();
        let choice = self.choose(request, search, new_id);
        if was_sketched {
            self.backoff.note(choice.is_some());
        }
        choice
    }

    fn choose(&mut self, request: &Request<'_>, search: Search, new_id: BaseId) -> Option<Choice> {
        if search.is_done(request) {
            let (base, delta) = search.best?;
            return Some(Choice {
                base,
                delta,
                to_store: None,
            });
        }
        let sketch = search.sketch?;
        let (mut base, stored) = search.draft?;
        let has_sibling = search.best.is_some() || self.index.has_rejected_sibling(&sketch);
        if !has_sibling && stored.len() > request.value.len() * MAX_COMPRESSED_PERCENT / 100 {
            self.index.add_rejected(&sketch);
            return None;
        }
        base.id = new_id;
        self.index.add(&sketch, new_id);
        Some(Choice {
            base,
            delta: delta::identity(request.value, request.head),
            to_store: Some(stored),
        })
    }
}
