//! Loom models of readers, the writer and checkpoints. They run in every schedule and verify the
//! pins of `published_states`, the delayed reuse of freed pages in `pending_free` and `space`, and
//! the order in which these read the pins and the durable state. The content of a page is a loom
//! cell, so loom reports every thread that reads a page while another one writes it.
//!
//! `.ci/run` runs them. `LOOM_MAX_PREEMPTIONS` sets how often a schedule may interrupt a thread
//! that does not have to wait: 5 takes minutes, 6 most of an hour. The tests in `bugs` prove
//! that the models find a deliberate bug.
#![allow(unsafe_code)] // what guards the modelled pages is what is to be proven

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use loom::cell::UnsafeCell;
use loom::model::Builder;
use loom::sync::atomic::AtomicU64;
use loom::sync::{Mutex, MutexGuard};
use loom::thread;

use crate::btree::file::{Pin, PublishedStates};
use crate::btree::page::{
    CHUNK_WORDS, Extent, Freed, META_PAGES, PageNumber, StateNumber, StoreState,
};
use crate::btree::space::{Horizon, Leftovers, Space};
use crate::btree::value_log::{Appender, Updates};

/// Pages of the modelled file without the meta pages: so few that they are soon reused.
const PAGES: u64 = 4;

/// A minimal [`super::super::store::TreeStore`]: a page holds a number, the only tree is one page,
/// and a sync reads that page.
struct Store {
    readers: PublishedStates,
    writer: Mutex<()>,
    space: Mutex<Space>,
    durable: AtomicU64,
    /// The page of the durable state, which survives a power loss.
    durable_page: Mutex<PageNumber>,
    pages: Vec<UnsafeCell<u64>>,
}

// SAFETY: the model fails if a thread reaches a page that another thread writes.
unsafe impl Sync for Store {}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nobody panics holding it")
}

/// Returns a state whose fields are all derived from the arguments, so that a torn read is
/// detected.
fn state(number: StateNumber, page: PageNumber) -> StoreState {
    let mut state = StoreState {
        number,
        ..StoreState::default()
    };
    state.applied.index = number.0;
    for root in &mut state.roots {
        root.page = Some(page);
        root.sums.bytes = number.0;
    }
    state
}

fn page_of(state: &StoreState) -> PageNumber {
    state.roots[0].page.expect("the tree has its page")
}

impl Store {
    /// A store in state 1, which is durable.
    fn new() -> Self {
        let first = PageNumber(META_PAGES);
        let mut live = [0; CHUNK_WORDS];
        live[0] = 1 << first.0;
        let end = first.0 + PAGES;
        let space = Space::new(end, first, vec![Arc::new(live)], &[], |page| page == first);
        let pages = (0..end).map(|page| UnsafeCell::new(u64::from(page == first.0)));
        Self {
            readers: PublishedStates::new(state(StateNumber(1), first)),
            writer: Mutex::new(()),
            space: Mutex::new(space),
            durable: AtomicU64::new(1),
            durable_page: Mutex::new(first),
            pages: pages.collect(),
        }
    }

    /// Publishes a batch that changes the only page, as `batch.rs` does.
    fn write(&self) {
        let _writer = lock(&self.writer);
        self.recycle();
        let old = self.readers.pin().state;
        let number = old.number.next();
        let lowest = {
            let mut space = lock(&self.space);
            (1..=META_PAGES + PAGES)
                .find_map(|limit| space.allocate_below(1, PageNumber(limit)).unwrap())
        };
        // Skips the write if no page is free. A real store would grow its file instead.
        let Some(taken) = lowest else {
            return;
        };
        // SAFETY: loom detects any data race here.
        self.pages[taken.page.0 as usize].with_mut(|page| unsafe { *page = number.0 });
        let freed = Freed {
            extent: Extent::one(page_of(&old)),
            birth: old.number,
        };
        let leftovers = Leftovers {
            freed: vec![freed],
            unused: Vec::new(),
        };
        let mut space = lock(&self.space);
        let no_updates = &mut Updates::default();
        assert!(self.readers.publish(
            state(number, taken.page),
            no_updates,
            StateNumber::FIRST,
            |_| ()
        ));
        space.publish(number, leftovers, &Appender::default());
    }

    /// Frees unneeded pages, as `TreeStore::recycle` does.
    fn recycle(&self) {
        let mut space = lock(&self.space);
        let horizon = Horizon::read(&self.readers, &self.durable);
        space.recycle(&horizon);
    }

    /// Makes a checkpoint, as `checkpoint.rs` does.
    fn checkpoint(&self) {
        let pin = {
            let _space = lock(&self.space);
            self.readers.pin()
        };
        self.verify(&pin);
        *lock(&self.durable_page) = page_of(&pin);
        self.durable.store(pin.number.0, SeqCst);
        drop(pin);
        self.recycle();
    }

    fn verify(&self, pin: &Pin) {
        let found = pin.state;
        assert_eq!(found, state(found.number, page_of(&found)), "torn");
        assert_eq!(self.content(page_of(&found)), found.number, "reused page");
    }

    fn content(&self, page: PageNumber) -> StateNumber {
        // SAFETY: loom detects any data race here.
        StateNumber(self.pages[page.0 as usize].with(|page| unsafe { *page }))
    }

    /// Verifies, after all threads have exited, that the newest and the durable state are intact
    /// and no page is lost.
    fn verify_end(&self) {
        let newest = self.readers.pin().state;
        assert_eq!(self.content(page_of(&newest)), newest.number);
        let durable = StateNumber(self.durable.load(SeqCst));
        let durable_page = *lock(&self.durable_page);
        assert_eq!(self.content(durable_page), durable, "not what is durable");
        assert_eq!(self.readers.stats(), (0, 0));
        self.recycle();
        let used = 1 + u64::from(durable_page != page_of(&newest));
        assert_eq!(lock(&self.space).free_pages(), PAGES - used);
    }
}

/// Runs `threads` in parallel in every schedule with up to `preemptions` preemptions.
fn explore(preemptions: usize, threads: &[fn(&Store)]) {
    let mut builder = Builder::new();
    builder.preemption_bound.get_or_insert(preemptions);
    builder.max_branches = 10_000;
    let threads = threads.to_vec();
    let schedules = Arc::new(std::sync::atomic::AtomicU64::new(0));
    let counted = Arc::clone(&schedules);
    builder.check(move || {
        counted.fetch_add(1, SeqCst);
        let store = Arc::new(Store::new());
        let spawn = |run: &fn(&Store)| {
            let store = Arc::clone(&store);
            let run = *run;
            thread::spawn(move || run(&store))
        };
        let running: Vec<_> = threads.iter().map(spawn).collect();
        for thread in running {
            thread.join().expect("the thread ends");
        }
        store.verify_end();
    });
    println!("{} schedules", schedules.load(SeqCst));
}

fn write_twice(store: &Store) {
    store.write();
    store.write();
}

fn write_thrice(store: &Store) {
    write_twice(store);
    store.write();
}

fn read(store: &Store) {
    let pin = store.readers.pin();
    store.verify(&pin);
    thread::yield_now();
    store.verify(&pin);
}

/// Checks that a second read, made while the first state is still pinned, sees no older state.
fn read_two(store: &Store) {
    let first = store.readers.pin();
    let second = store.readers.pin();
    assert!(second.number >= first.number);
    store.verify(&second);
    drop(second);
    store.verify(&first);
}

fn checkpoint(store: &Store) {
    store.checkpoint();
}

/// Checks that the writer sees the pin of a state that a reader holds.
fn hold_and_look(store: &Store) {
    let pin = store.readers.pin();
    assert!(store.readers.held().contains(&pin.number));
    let newest = store.readers.pin().number;
    let (count, age) = store.readers.stats();
    assert!(count > 0 && age >= newest.since(pin.number));
}

mod models {
    use super::*;

    #[test]
    fn readers_see_intact_states_while_the_writer_runs() {
        explore(6, &[write_thrice, read]);
        explore(3, &[write_twice, read, read]);
    }

    #[test]
    fn a_second_read_never_sees_an_older_state() {
        explore(6, &[write_thrice, read_two]);
    }

    #[test]
    fn the_writer_always_finds_a_readers_state_in_the_list_of_pinned_states() {
        explore(6, &[write_twice, hold_and_look]);
    }

    #[test]
    fn checkpoints_stay_intact_while_the_writer_runs() {
        explore(6, &[write_thrice, checkpoint]);
        explore(3, &[write_twice, checkpoint, read]);
    }
}

/// Tests that the models detect deliberate bugs.
#[cfg(feature = "mutations")]
mod bugs {
    use super::*;
    use crate::mutations::{Mutation, switch_on};

    fn is_found(threads: &[fn(&Store)]) -> bool {
        let run = std::panic::AssertUnwindSafe(|| explore(3, threads));
        std::panic::catch_unwind(run).is_err()
    }

    /// Reuses pages that a reader may still need.
    fn write_without_regard_to_readers(store: &Store) {
        for _ in 0..3 {
            let horizon = Horizon {
                pins: vec![store.readers.pin().number],
                durable: StateNumber(store.durable.load(SeqCst)),
            };
            lock(&store.space).recycle(&horizon);
            store.write();
        }
    }

    #[test]
    fn the_model_check_catches_a_writer_that_ignores_reader_pins() {
        assert!(is_found(&[write_without_regard_to_readers, read]));
    }

    #[test]
    fn the_model_check_catches_a_writer_that_loads_the_durable_state_before_the_pins() {
        switch_on(Some(Mutation::DurableBeforePins));
        let is_found = is_found(&[write_thrice, checkpoint]);
        switch_on(None);
        assert!(is_found);
    }
}
