//! The engines to measure, all behind the trait [`Store`].

mod budget;
#[cfg(feature = "engines")]
mod fjall;
mod interface;
#[cfg(feature = "engines")]
mod lmdb;
#[cfg(feature = "engines")]
mod redb;
mod rocksdb;
#[cfg(feature = "engines")]
mod sqlite;
mod varve;

use std::path::Path;

use itertools::Itertools;
use varve_engine::backend::{self, Settings};
use varve_engine::db;
use varve_engine::engines::library;
use varve_engine::engines::registry;
use varve_harness::{Error, Result};

use super::c_engines::{self, WIREDTIGER};
use super::identity::Identity;

pub(crate) use self::budget::Budget;
pub(crate) use self::interface::{BenchStore, MAX_BATCH_BYTES, MAX_THREADS, NOT_DURABLE, fitting};
pub use self::interface::{Change, Reads, Snapshot, Sorted, Store, StoreArgs};
pub(crate) use self::rocksdb::{OPTIONS_FILE, read_options_file};

/// Opens a store in a folder.
type Opener = fn(&Path, &Settings, &StoreArgs) -> Result<Box<dyn BenchStore>>;

/// The names of Varve's own engines, which come first in the result table.
const OWN: [&str; 3] = ["btree", "memory", "varve"];

/// The name and open function of each rival that is measured through its native API, in the order of the
/// result table.
const RIVALS: &[(&str, Opener)] = &[
    #[cfg(feature = "engines")]
    ("lmdb", |path, settings, _| {
        lmdb::open(path, settings, lmdb::Mode::Synced)
    }),
    #[cfg(feature = "engines")]
    ("lmdb-nosync", |path, settings, _| {
        lmdb::open(path, settings, lmdb::Mode::NoSync)
    }),
    #[cfg(feature = "engines")]
    ("redb", |path, settings, _| redb::open(path, settings)),
    #[cfg(feature = "engines")]
    ("fjall", |path, settings, _| fjall::open(path, settings)),
    #[cfg(feature = "engines")]
    ("sqlite", sqlite::open),
    (rocksdb::NAME, |path, settings, _| {
        rocksdb::open(path, settings, "")
    }),
    (rocksdb::BLOBDB, |path, settings, _| {
        rocksdb::open(path, settings, rocksdb::BLOB_SETTINGS)
    }),
];

/// Returns the names of all engines of this program. RocksDB, BlobDB and WiredTiger need their library.
pub fn names() -> Vec<String> {
    let rivals = RIVALS.iter().map(|(name, _)| *name);
    let rivals = rivals.filter(|name| !rocksdb::is_named(name) || rocksdb::library().is_ok());
    let rivals = rivals.chain(c_engines::has_wiredtiger().then_some(WIREDTIGER));
    let all = OWN.into_iter().chain(rivals).chain(backend::names());
    all.unique().map(str::to_owned).collect()
}

/// Fails if there is no engine `name`. Shared libraries and settings are checked only when a store opens.
pub(crate) fn check_name(name: &str) -> Result<()> {
    let (name, _) = Settings::split(name);
    if rocksdb::is_named(name) {
        return rocksdb::library().map(drop);
    }
    let engine = revisioned(name).unwrap_or(name);
    let is_known = library::is_path(engine)
        || c_engines::is_named(engine)
        || backend::names().contains(&engine)
        || RIVALS.iter().any(|(rival, _)| *rival == name);
    if is_known {
        return Ok(());
    }
    let hint = if cfg!(feature = "engines") {
        ""
    } else {
        "; build with --features engines for LMDB, redb, fjall and SQLite"
    };
    Err(Error::Usage(format!(
        "there is no engine {name:?}: the engines are {}, paths of shared libraries, and varve-NAME for {}{hint}",
        names().join(", "),
        backend::names().join(", ")
    )))
}

/// Returns the underlying engine if `name` names a revisioned store. The path of an existing
/// library does not match, even if it begins with `varve-`.
fn revisioned(name: &str) -> Option<&str> {
    if name == "varve" {
        return Some("btree");
    }
    name.strip_prefix("varve-")
        .filter(|_| !(library::is_path(name) && Path::new(name).exists()))
}

/// Opens a store of the engine `name`. `varve-ENGINE` is the revisioned store on another engine.
/// Fails if there is no such engine.
pub fn open(name: &str, path: &Path, args: &StoreArgs) -> Result<Box<dyn Store>> {
    let budget = Budget::new(Some(args.cache_mib), None, 0);
    Ok(open_fitted(name, path, args, budget)?.0)
}

/// Opens a store as [`open`] does, for several threads and within a budget, and identifies its engine.
pub(crate) fn open_engine(
    name: &str,
    path: &Path,
    args: &StoreArgs,
    budget: Budget,
) -> Result<(Box<dyn BenchStore>, Identity)> {
    let (store, fitted) = open_fitted(name, path, args, budget)?;
    let identity = Identity::of(name, &fitted, store.library(), path);
    Ok((store, identity))
}

/// Opens a store. Returns it with the engine's name, extended by the settings of the memory budget.
pub(crate) fn open_fitted(
    name: &str,
    path: &Path,
    args: &StoreArgs,
    budget: Budget,
) -> Result<(Box<dyn BenchStore>, String)> {
    check_name(name)?;
    let (engine, settings) = Settings::split(name);
    if let Some((_, open)) = RIVALS.iter().find(|(rival, _)| *rival == engine) {
        let fitted = budget.fit(name, |_| !engine.starts_with("lmdb"));
        return Ok((open(path, &Settings::split(&fitted).1, args)?, fitted));
    }
    let below = revisioned(engine);
    let (own, of_store) = db::split_engine(&format!("{}{settings}", below.unwrap_or(engine)));
    let loaded = c_engines::load(&own)?;
    let fitted = budget.fit(loaded, |setting| registry::takes_setting(loaded, setting));
    let fitted = format!("{fitted}{of_store}");
    let store = match below {
        Some(_) => varve::open_revisioned(&fitted, path, args)?,
        None => varve::open_map(&fitted, path, args)?,
    };
    Ok((store, fitted))
}
