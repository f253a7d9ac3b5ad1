//! The published store states and the readers that pin them.
//!
//! A pin is an [`Arc`] of a state. To pin the newest state, a reader clones its `Arc`, without a
//! lock. The writer keeps one `Arc` of each state, to see which ones are still pinned.
//!
//! Invariants:
//! - A state that is neither pinned nor the newest can never be pinned again. So the pages that
//!   only this state used are free.
//! - The pages of a *sealed* state never change. Sealing a state seals all older ones.
//! - Before a batch updates any leaf in place, its [`Updates`] are attached to each older unsealed
//!   state. So a reader that has seen any byte of a new value-log position also finds the old
//!   position in them.

use std::ops::Deref;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{OnceLock, PoisonError};

use crate::btree::page::{CheckedPlace, PageNumber, StateNumber, StoreState};
use crate::btree::value_log::Updates;
use crate::mutations::{Mutation, is_on};
use crate::sync::{Arc, ArcSwap, AtomicU64, Mutex, MutexGuard, fence};

/// Maximum number of later write batches that may update a snapshot's pages in place; further ones must copy
/// them. A reader has to undo those updates, so this bounds its memory and work.
const MAX_LATER_BATCHES: usize = 16;

/// A reader's reference to a store state. The state's pages are not reused while it exists.
pub(crate) type Pin = Arc<PublishedState>;

/// A published version of the store, and the in-place updates that later batches made to its pages.
#[derive(Debug)]
pub(crate) struct PublishedState {
    pub(crate) state: StoreState,
    /// Number of later batches whose in-place updates a reader of this snapshot must undo.
    count: AtomicU64,
    later: [OnceLock<Arc<Updates>>; MAX_LATER_BATCHES],
}

impl Deref for PublishedState {
    type Target = StoreState;

    fn deref(&self) -> &StoreState {
        &self.state
    }
}

impl PublishedState {
    fn pin(state: StoreState) -> Pin {
        let count = AtomicU64::new(0);
        let later = Default::default();
        Arc::new(Self {
            state,
            count,
            later,
        })
    }

    /// Returns the value-log position that a slot had in this state. `seen` was just read from the
    /// slot, and may be a mixture of several positions.
    #[inline]
    pub(crate) fn position(
        &self,
        leaf: PageNumber,
        slot: usize,
        seen: CheckedPlace,
    ) -> CheckedPlace {
        fence(Acquire);
        let later = &self.later[..self.count.load(Acquire) as usize];
        let first = later.iter().find_map(|it| it.get()?.find(leaf, slot));
        first.map_or(seen, |update| update.old)
    }
}

#[derive(Debug)]
struct Pinnable {
    /// The committed versions of the store that readers may still hold as snapshots, oldest first.
    states: Vec<Pin>,
    /// The newest state whose pages must not be updated in place any more.
    sealed: StateNumber,
}

/// The published store states.
#[derive(Debug)]
pub(crate) struct PublishedStates {
    newest: ArcSwap<PublishedState>,
    pinnable: Mutex<Pinnable>,
}

impl PublishedStates {
    pub(crate) fn new(state: StoreState) -> Self {
        let sealed = state.number;
        let states = vec![PublishedState::pin(state)];
        Self {
            newest: ArcSwap::new(Arc::clone(&states[0])),
            pinnable: Mutex::new(Pinnable { states, sealed }),
        }
    }

    fn pinnable(&self) -> MutexGuard<'_, Pinnable> {
        self.pinnable.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Pins the newest store state.
    pub(crate) fn pin(&self) -> Pin {
        self.newest.load_full()
    }

    /// Pins the newest state and seals it, so that its pages are no longer updated in place.
    pub(crate) fn seal(&self) -> Pin {
        let mut pinnable = self.pinnable();
        let pin = self.pin();
        debug_assert!(pinnable.sealed <= pin.number, "a seal is never lifted");
        pinnable.sealed = pin.number;
        pin
    }

    /// Returns the newest sealed state. Pages born in or before that state must not be updated in
    /// place.
    pub(crate) fn sealed(&self) -> StateNumber {
        self.pinnable().sealed
    }

    /// Calls `store` to write `updates` to their leaves, and publishes `state`. The updates must be
    /// for pages born after `sealed`. If a later state has been sealed since, changes nothing and
    /// returns false.
    pub(crate) fn publish(
        &self,
        state: StoreState,
        updates: &mut Updates,
        sealed: StateNumber,
        store: impl FnOnce(&Updates),
    ) -> bool {
        let pinnable = &mut *self.pinnable();
        if !updates.is_empty() {
            if pinnable.sealed != sealed && !is_on(Mutation::SealIgnored) {
                return false;
            }
            let updates = Arc::new(std::mem::take(updates));
            for older in pinnable.states.iter().filter(|it| it.number > sealed) {
                let count = older.count.load(Acquire) as usize;
                older.later[count].get_or_init(|| Arc::clone(&updates));
                older.count.store(count as u64 + 1, Release);
                if count + 1 == MAX_LATER_BATCHES {
                    pinnable.sealed = pinnable.sealed.max(older.number);
                }
            }
            if !is_on(Mutation::PositionsBeforeUpdates) {
                fence(Release);
            }
            store(&updates);
        }
        let last = pinnable.states.last().map(|last| last.number.next());
        debug_assert_eq!(last, Some(state.number), "the newest is always kept");
        let state = PublishedState::pin(state);
        pinnable.states.push(Arc::clone(&state));
        self.newest.store(state);
        true
    }

    /// Returns the numbers of the newest state and of all pinned ones, in ascending order.
    pub(crate) fn held(&self) -> Vec<StateNumber> {
        let states = &mut self.pinnable().states;
        // `get_mut` succeeds if nobody else has the state. It also makes sure that the last
        // reader's accesses to the pages come before their reuse.
        states.retain_mut(|state| Arc::get_mut(state).is_none());
        states.iter().map(|state| state.number).collect()
    }

    /// Returns the number of pins, and by how many states the oldest pinned one is behind the
    /// newest.
    pub(crate) fn stats(&self) -> (u64, u64) {
        let states = &self.pinnable().states;
        // This list holds one `Arc` of each state, and `newest` holds another of the newest state.
        let pins = |state: &Pin| Arc::strong_count(state) - 1;
        let count = states.iter().map(pins).sum::<usize>() - 1;
        let newest = states
            .last()
            .map_or(StateNumber::FIRST, |state| state.number);
        let oldest = states.iter().find(|state| pins(state) > 0);
        let age = oldest.map_or(0, |state| newest.since(state.number));
        (count as u64, age)
    }
}
