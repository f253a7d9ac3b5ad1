//! A test suite for any storage engine.
//!
//! Operations run on the engine and on a model, a sorted map per tree, and every answer
//! is compared. Snapshots are held and compared again later. A run ends with the engine's
//! own integrity check. [`check_readers`] adds threads, and [`Crashes`] kills processes.
//!
//! The module is public so that other crates can test their engines: start with
//! [`check_database`] or [`check_engine`].

use std::path::Path;
use std::sync::Arc;

use super::{Backend, Database, Direction, Result, Wrapped};

mod cases;
mod crash;
mod generate;
mod history;
mod model;
mod no_sync;
mod readers;
mod session;

pub use cases::run_cases;
pub use crash::{Crash, Crashes, skipped};
pub use generate::{KeyShape, Random, operations};
pub use model::Model;
pub use readers::check_readers;
pub use session::{Session, compare_all};

/// Runs the named cases, random operations and parallel readers on an engine. A durable engine
/// also needs [`Crashes::check`].
///
/// `open` gets the number of a store. It opens the store, or creates it if it is new.
///
/// # Errors
///
/// Describes the first difference between the engine and the model.
pub fn check_engine(
    mut open: impl FnMut(u64) -> Result<Arc<dyn Backend>>,
    traits: Traits,
) -> std::result::Result<(), String> {
    let mut new_stores = 0..;
    run_cases(&mut || open(new_stores.next().unwrap_or_default()), traits)?;
    let max = traits.max_key_bytes.min(1000);
    for seed in 0..4 {
        let operations = operations(seed, 2000, KeyShape::Mixed { max }, 500, true);
        Session::new(&mut || open(1000 + seed), traits)?
            .run(&operations)
            .map_err(|what| format!("random operations of seed {seed}: {what}"))?;
    }
    check_readers(&*open(2000).map_err(session::failed("open"))?)
}

/// Runs the whole suite on a [`Database`], with stores in `folder`, which must be empty.
///
/// It starts the calling test again in child processes: see [`Crashes::of`]. Power losses need
/// root and the crate `varve-power`, and are not part of it.
///
/// # Errors
///
/// Describes the first difference between the database and the model.
pub fn check_database<D: Database>(folder: &Path) -> std::result::Result<(), String> {
    let traits = Traits {
        durable: true,
        max_key_bytes: Wrapped::<D>::MAX_KEY_BYTES,
    };
    let open = |path: &Path| Ok(Arc::new(Wrapped::<D>::open(path)?) as _);
    let Some(crashes) = Crashes::of(std::any::type_name::<D>(), open) else {
        return Ok(());
    };
    check_engine(|store| open(&folder.join(store.to_string())), traits)?;
    crashes.check(folder)
}

/// One step of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Sets a key.
    Put {
        /// The tree.
        tree: u8,
        /// The key.
        key: Vec<u8>,
        /// The value.
        value: Vec<u8>,
    },
    /// Reads a key and then sets it, like most writes of the revisioned store.
    GetPut {
        /// The tree.
        tree: u8,
        /// The key.
        key: Vec<u8>,
        /// The value.
        value: Vec<u8>,
    },
    /// Sets many keys, some of them more than once, and in any order.
    Append {
        /// The tree.
        tree: u8,
        /// Keys and values.
        entries: Vec<(Vec<u8>, Vec<u8>)>,
    },
    /// Sets a key, and stores its old value under another key.
    PutAndKeep {
        /// The tree.
        tree: u8,
        /// The key.
        key: Vec<u8>,
        /// The value.
        value: Vec<u8>,
        /// The tree of the other key.
        keep_tree: u8,
        /// The other key.
        keep_key: Vec<u8>,
        /// Bytes in front of the old value there.
        head: Vec<u8>,
    },
    /// Removes a key.
    Delete {
        /// The tree.
        tree: u8,
        /// The key.
        key: Vec<u8>,
    },
    /// Removes a range.
    DeleteRange {
        /// The tree.
        tree: u8,
        /// The bounds.
        range: Range,
    },
    /// Starts a vacuum and does some steps of it.
    Vacuum,
    /// Reads a key, in the batch and in the newest snapshot.
    Get {
        /// The tree.
        tree: u8,
        /// The key.
        key: Vec<u8>,
    },
    /// Reads a range.
    Scan {
        /// The tree.
        tree: u8,
        /// The bounds.
        range: Range,
        /// The order.
        direction: Direction,
        /// Stops after this many entries.
        limit: usize,
    },
    /// Sums over a range.
    Sums {
        /// The tree.
        tree: u8,
        /// The bounds.
        range: Range,
    },
    /// Publishes the open batch. The next operation starts a new one.
    Publish,
    /// Drops the open batch.
    Abort,
    /// Makes a checkpoint while the batch is open.
    Checkpoint,
    /// Takes a snapshot and holds it.
    Keep,
    /// Compares a held snapshot with the model of its time and drops it.
    Release {
        /// Its index among the held ones.
        which: usize,
    },
    /// Drops the open batch, closes the store and opens it again.
    Reopen,
    /// Runs the integrity check.
    Check,
}

/// The bounds of a range. A bound is a key, and whether the range includes it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Range {
    /// The start, or `None` to start at the first key.
    pub start: Option<(Vec<u8>, bool)>,
    /// The end, or `None` to end after the last key.
    pub end: Option<(Vec<u8>, bool)>,
}

/// Opens the store under test, or reopens it. A durable engine then has the state of the
/// last checkpoint.
pub type Opener<'o> = dyn FnMut() -> Result<Arc<dyn Backend>> + 'o;

/// Properties of the engine under test.
#[derive(Debug, Clone, Copy)]
pub struct Traits {
    /// Whether a reopened store has the state of the last checkpoint, or a newer one.
    pub durable: bool,
    /// The longest key that it takes. `usize::MAX` if there is no limit.
    pub max_key_bytes: usize,
}
