//! One execution: a store on a simulated disk, its callers, and the check after each power loss.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

use shuttle::sync::RwLock;
use varve_engine::backend::Compression;
use varve_engine::db::Options;
use varve_engine::disk::SimDisk;
use varve_engine::disk::sim::Rng;

use crate::caller::Caller;
use crate::model::{Entry, State};
use crate::store::Store;

/// The states of one caller's keys, from the first to that of its last submitted change.
pub(crate) struct History {
    pub(crate) states: Vec<State>,
    /// The index of the last state that the store has acknowledged.
    pub(crate) acknowledged: usize,
}

/// A copy of the store's disk, with the states that each caller's keys may have in that copy.
pub(crate) struct Image {
    what: &'static str,
    disk: SimDisk,
    allowed: Vec<RangeInclusive<usize>>,
}

pub(crate) struct World {
    pub(crate) disk: SimDisk,
    /// The open store. Calls take the lock in shared mode. A caller takes it exclusively to close
    /// and reopen the store.
    pub(crate) store: RwLock<Option<Store>>,
    pub(crate) has_revisions: bool,
    /// Whether callers fill the disk for a while. Some calls may fail then.
    pub(crate) may_fill_up: bool,
    options: Options,
    /// No thread holds these two locks while another thread runs, so the scheduler need not track
    /// them.
    pub(crate) histories: Vec<Mutex<History>>,
    images: Mutex<Vec<Image>>,
}

/// Runs the execution of `seed`. Panics if the store gives a wrong answer or loses a write.
pub(crate) fn run(seed: u64) {
    let mut random = Rng::new(!seed);
    let world = Arc::new(World::new(&mut random));
    *world.store.write().unwrap() = Some(world.open(&world.disk));
    let spawn = |number| {
        let world = Arc::clone(&world);
        let random = Rng::new(random.next_u64());
        shuttle::thread::spawn(move || Caller::new(&world, number, random).run())
    };
    let callers: Vec<_> = (0..world.histories.len()).map(spawn).collect();
    for caller in callers {
        caller.join().unwrap();
    }
    world.take_image("the last power loss", || world.disk.crash_now(seed));
    let store = world.store.write().unwrap().take().unwrap();
    store.check().unwrap();
    store.close().unwrap();
    world.verify_images();
}

impl World {
    fn new(random: &mut Rng) -> Self {
        let mut options = Options::default();
        options.backend.btree.map_bytes = 1 << 28;
        if random.chance(15) {
            options.backend.compression = Compression::Lz4;
        } else if random.chance(20) {
            options.engine = "btree:deltas=true".to_owned();
        }
        options.checkpoint_log_bytes = 64 << 10 << random.below(7);
        options.max_log_bytes = 2 * options.checkpoint_log_bytes;
        options.max_in_flight_bytes = 64 << 10 << random.below(5);
        options.wal.segment_bytes = 256 << 10;
        let history = |_| History {
            states: vec![State::default()],
            acknowledged: 0,
        };
        Self {
            disk: SimDisk::new(),
            store: RwLock::new(None),
            has_revisions: random.chance(50),
            may_fill_up: random.chance(25),
            options,
            histories: (0..2 + random.below(3))
                .map(history)
                .map(Mutex::new)
                .collect(),
            images: Mutex::default(),
        }
    }

    pub(crate) fn open(&self, disk: &SimDisk) -> Store {
        Store::open(disk, self.has_revisions, &self.options).expect("the store opens")
    }

    /// Saves the disk image that `copy` returns, to be verified later. The image must have all
    /// changes that were acknowledged before this call, and none that were submitted after it.
    pub(crate) fn take_image(&self, what: &'static str, copy: impl FnOnce() -> SimDisk) {
        let histories = || self.histories.iter().map(|it| it.lock().unwrap());
        let first: Vec<_> = histories().map(|it| it.acknowledged).collect();
        let disk = copy();
        let last = histories().map(|it| it.states.len() - 1);
        let allowed = first.into_iter().zip(last).map(|(a, b)| a..=b).collect();
        let image = Image {
            what,
            disk,
            allowed,
        };
        self.images.lock().unwrap().push(image);
    }

    fn verify_images(&self) {
        let images = std::mem::take(&mut *self.images.lock().unwrap());
        for image in images {
            let what = image.what;
            let store = self.open(&image.disk);
            store.check().expect(what);
            for (caller, allowed) in image.allowed.into_iter().enumerate() {
                self.verify(what, caller, allowed, &store.entries(caller));
            }
        }
    }

    /// Panics unless `found` is one of the `allowed` states of `caller`.
    pub(crate) fn verify(
        &self,
        what: &str,
        caller: usize,
        allowed: RangeInclusive<usize>,
        found: &[Entry],
    ) {
        let history = self.histories[caller].lock().unwrap();
        let is_found = |state: &State| state.is(caller, found);
        assert!(
            history.states[allowed.clone()].iter().any(is_found),
            "{what}: caller {caller} finds state {:?} with {} keys instead of {allowed:?}",
            history.states.iter().position(is_found),
            found.len(),
        );
    }
}
