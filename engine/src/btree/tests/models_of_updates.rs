//! Loom models of updates in place: publishing a batch races with readers, and with a checkpoint
//! that seals the leaf.
//!
//! The only tree is a leaf with one value-log position, modelled as the number of the state that
//! wrote it. The position and its checksum are stored apart, so a torn read is possible.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use loom::model::Builder;
use loom::sync::atomic::AtomicU32;
use loom::thread;

use crate::btree::file::{Pin, PublishedStates};
use crate::btree::page::{CheckedPlace, PageNumber, PathStep, StateNumber, StoreState, ValuePlace};
use crate::btree::value_log::Updates;

struct Store {
    states: PublishedStates,
    /// The leaves, indexed by their birth (creating state).
    leaves: [[AtomicU32; 2]; 4],
}

fn position(StateNumber(number): StateNumber) -> CheckedPlace {
    CheckedPlace {
        place: ValuePlace(number),
        checksum: number as u32,
    }
}

fn leaf_of(state: &StoreState) -> PageNumber {
    state.roots[0].page.unwrap_or_default()
}

impl Store {
    /// A store whose leaf is not sealed.
    fn new() -> Self {
        let states = PublishedStates::new(StoreState::default());
        let leaves = Default::default();
        let store = Self { states, leaves };
        store.write();
        store
    }

    fn set(&self, PageNumber(leaf): PageNumber, position: CheckedPlace) {
        self.leaves[leaf as usize][0].store(position.place.0 as u32, Relaxed);
        self.leaves[leaf as usize][1].store(position.checksum, Relaxed);
    }

    fn seen(&self, pin: &Pin) -> CheckedPlace {
        let [low, high] = &self.leaves[leaf_of(pin).0 as usize];
        CheckedPlace {
            place: ValuePlace(low.load(Relaxed).into()),
            checksum: high.load(Relaxed),
        }
    }

    /// Updates the leaf in place if possible, and otherwise copies it, as `WriteBatch` does.
    fn write(&self) {
        let mut state = self.states.pin().state;
        let sealed = self.states.sealed();
        let page = leaf_of(&state);
        let old = position(state.number);
        let new = position(state.number.next());
        state.number = state.number.next();
        let mut updates = Updates::default();
        if page.0 > sealed.0
            && updates.add(0, PathStep { page, index: 0 }, old, new)
            && self
                .states
                .publish(state, &mut updates, sealed, |_| self.set(page, new))
        {
            return;
        }
        updates.forget(page);
        state.roots[0].page = Some(PageNumber(state.number.0));
        self.set(leaf_of(&state), new);
        assert!(self.states.publish(state, &mut updates, sealed, |_| ()));
    }
}

fn write_twice(store: &Store) {
    store.write();
    store.write();
}

fn read(store: &Store) {
    let pin = store.states.pin();
    for _ in 0..2 {
        let found = pin.position(leaf_of(&pin), 0, store.seen(&pin));
        assert_eq!(found, position(pin.number));
    }
}

/// Models a checkpoint, which writes the leaf's current bytes to the disk.
fn checkpoint(store: &Store) {
    let pin = store.states.seal();
    assert_eq!(store.seen(&pin), position(pin.number));
}

fn explore(preemptions: usize, threads: &'static [fn(&Store)]) {
    let mut builder = Builder::new();
    builder.preemption_bound.get_or_insert(preemptions);
    builder.check(move || {
        let store = Arc::new(Store::new());
        let spawn = |run: &'static fn(&Store)| {
            let store = Arc::clone(&store);
            thread::spawn(move || run(&store))
        };
        for thread in threads.iter().map(spawn).collect::<Vec<_>>() {
            thread.join().expect("the thread ends");
        }
        read(&store);
    });
}

#[test]
fn a_reader_sees_the_value_position_of_its_snapshot_despite_in_place_updates() {
    explore(5, &[write_twice, read]);
}

#[test]
fn a_leaf_sealed_by_a_checkpoint_is_never_updated_in_place() {
    explore(5, &[write_twice, checkpoint]);
    explore(2, &[write_twice, checkpoint, read]);
}

#[cfg(feature = "mutations")]
#[test]
fn the_model_check_catches_deliberate_bugs_in_updates_in_place() {
    use crate::mutations::{Mutation, switch_on};
    let bugs: [(_, &[fn(&Store)]); 2] = [
        (Mutation::PositionsBeforeUpdates, &[write_twice, read]),
        (Mutation::SealIgnored, &[write_twice, checkpoint]),
    ];
    for (bug, threads) in bugs {
        switch_on(Some(bug));
        let is_found = std::panic::catch_unwind(|| explore(3, threads)).is_err();
        switch_on(None);
        assert!(is_found, "{bug:?}");
    }
}
