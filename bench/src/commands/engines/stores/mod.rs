//! The engines to measure, all behind the trait [`Store`].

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

use varve_engine::backend::{self, library};
use varve_harness::{Error, Result};

use super::c_engines;

pub(crate) use self::interface::{BenchStore, MAX_THREADS, NOT_DURABLE};
pub use self::interface::{Change, Reads, Snapshot, Sorted, Store, StoreArgs};

/// Opens a store in a folder.
type Opener = fn(&Path, &StoreArgs) -> Result<Box<dyn BenchStore>>;

/// The name and open function of each engine that is measured through its native API, in the order of the
/// result table.
const ENGINES: &[(&str, Opener)] = &[
    ("btree", |path, args| varve::open_map("btree", path, args)),
    ("memory", |path, args| varve::open_map("memory", path, args)),
    ("varve", |path, args| {
        varve::open_revisioned("btree", path, args)
    }),
    #[cfg(feature = "engines")]
    ("lmdb", |path, _| lmdb::open(path, lmdb::Mode::Synced)),
    #[cfg(feature = "engines")]
    ("lmdb-nosync", |path, _| {
        lmdb::open(path, lmdb::Mode::NoSync)
    }),
    #[cfg(feature = "engines")]
    ("redb", redb::open),
    #[cfg(feature = "engines")]
    ("fjall", fjall::open),
    #[cfg(feature = "engines")]
    ("sqlite", sqlite::open),
    (rocksdb::NAME, |path, args| rocksdb::open(path, args, "")),
    (rocksdb::BLOBDB, |path, args| {
        rocksdb::open(path, args, rocksdb::BLOB_SETTINGS)
    }),
];

/// Returns the names of all engines of this program. RocksDB and BlobDB need their library.
pub fn names() -> Vec<String> {
    let own = ENGINES.iter().map(|(name, _)| *name);
    let own = own.filter(|name| !rocksdb::is_named(name) || rocksdb::library().is_ok());
    own.chain(behind_the_trait()).map(str::to_owned).collect()
}

/// Returns the names of the engines that only the trait `Backend` opens.
fn behind_the_trait() -> impl Iterator<Item = &'static str> {
    let names = backend::names().into_iter();
    names.filter(|name| ENGINES.iter().all(|(own, _)| own != name))
}

/// Fails unless [`open`] knows the engine `name`.
pub(crate) fn check_name(name: &str) -> Result<()> {
    if rocksdb::is_named(name) {
        return rocksdb::library().map(drop);
    }
    let engine = name.strip_prefix("varve-");
    if engine.is_some_and(rocksdb::is_named) || library::is_path(name) {
        return c_engines::load(revisioned(name).unwrap_or(name)).map(drop);
    }
    let is_known = match engine {
        Some(engine) => backend::names().contains(&engine),
        None => ENGINES.iter().any(|(own, _)| *own == name) || backend::names().contains(&name),
    };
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

/// Returns the engine below the revisioned store of this name. A folder that begins so is not meant.
fn revisioned(name: &str) -> Option<&str> {
    name.strip_prefix("varve-")
        .filter(|_| !(library::is_path(name) && Path::new(name).exists()))
}

/// Opens a store of the engine `name`. `varve-ENGINE` is the revisioned store on another engine.
/// Fails if there is no such engine.
pub fn open(name: &str, path: &Path, args: &StoreArgs) -> Result<Box<dyn Store>> {
    Ok(open_engine(name, path, args)?)
}

/// Opens a store as [`open`] does, for several threads.
pub(crate) fn open_engine(
    name: &str,
    path: &Path,
    args: &StoreArgs,
) -> Result<Box<dyn BenchStore>> {
    check_name(name)?;
    if let Some((_, open)) = ENGINES.iter().find(|(known, _)| *known == name) {
        return open(path, args);
    }
    match revisioned(name) {
        Some(engine) => varve::open_revisioned(engine, path, args),
        None => varve::open_map(name, path, args),
    }
}
