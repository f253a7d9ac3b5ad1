//! Chooses a base for a value, or makes the value a new one.
//!
//! It tries the base of the value that is replaced, and then those with a similar content. The first short delta wins.
//! Otherwise the value becomes a base, and the best of the others becomes its parent.

use zstd::zstd_safe::CCtx;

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

/// A value that is to be stored. It has at least [`MIN_DELTA_BYTES`].
pub(super) struct Request<'v> {
    pub(super) value: &'v [u8],
    /// The number of its first bytes that must be readable without the base.
    pub(super) head: usize,
    /// The base of the value that it replaces.
    pub(super) former: Option<BaseId>,
    /// The id that it gets if it becomes a base.
    pub(super) new_id: BaseId,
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

/// The base from which [`Encoder::delta`] leads to the value.
pub(super) struct Choice {
    pub(super) base: Base,
    /// The stored form of the base, if it is new.
    pub(super) to_store: Option<Vec<u8>>,
}

/// The writer's memory. Nothing in it is needed for correctness.
#[derive(Default)]
pub(super) struct Encoder {
    differ: Differ,
    index: Index,
    backoff: Backoff,
    compressor: Option<CCtx<'static>>,
    /// The base with the shortest delta so far.
    best: Option<Base>,
    shortest: Vec<u8>,
    attempt: Vec<u8>,
}

impl Encoder {
    /// Returns `None` if the value is to stay as it is. `find` returns a base if the store still has it.
    pub(super) fn encode(
        &mut self,
        request: &Request<'_>,
        find: impl Fn(BaseId) -> Option<Base>,
    ) -> Option<Choice> {
        self.best = None;
        if let Some(choice) = request
            .former
            .and_then(|id| self.attempt(find(id)?, request))
        {
            return Some(choice);
        }
        if request.former.is_none() && self.backoff.skips() {
            return None;
        }
        let sketch = Sketch::of(&request.value[PEEKED_BYTES..]);
        let mut similar = self.index.bases_like(&sketch).take(SIMILAR_BASES);
        let choice = similar.find_map(|id| {
            let is_tried = Some(id) == request.former;
            self.attempt((!is_tried).then(|| find(id))??, request)
        });
        let choice = choice.or_else(|| self.new_base(request, &sketch));
        self.backoff.note(choice.is_some());
        choice
    }

    /// Returns the delta of the last choice.
    pub(super) fn delta(&self) -> &[u8] {
        &self.shortest
    }

    /// Chooses `base` if its delta is short enough. Otherwise keeps it in mind as a parent.
    fn attempt(&mut self, base: Base, request: &Request<'_>) -> Option<Choice> {
        let Request { value, head, .. } = *request;
        let limit = match self.best {
            Some(_) => self.shortest.len(),
            None => value.len() / 2,
        };
        let is_best = base.may_serve(value.len())
            && (self.differ).diff(&base.bytes, value, head, limit, &mut self.attempt);
        if !is_best {
            return None;
        }
        std::mem::swap(&mut self.shortest, &mut self.attempt);
        if self.shortest.len() > request.short_delta_bytes() {
            self.best = Some(base);
            return None;
        }
        let to_store = None;
        Some(Choice { base, to_store })
    }

    fn new_base(&mut self, request: &Request<'_>, sketch: &Sketch) -> Option<Choice> {
        let value = request.value;
        let has_sibling = self.best.is_some() || self.index.has_rejected_sibling(sketch);
        let parent = self
            .best
            .take()
            .filter(|it| it.may_be_parent(value.len(), &self.shortest));
        let parent = parent.as_ref().map(|base| (base, &self.shortest[..]));
        let compressor = self.compressor.get_or_insert_with(CCtx::create);
        let (base, stored) = Base::new(request.new_id, value, parent, compressor)?;
        if !has_sibling && stored.len() > value.len() * MAX_COMPRESSED_PERCENT / 100 {
            self.index.add_rejected(sketch);
            return None;
        }
        self.index.add(sketch, base.id);
        delta::identity(value, request.head, &mut self.shortest);
        let to_store = Some(stored);
        Some(Choice { base, to_store })
    }
}
