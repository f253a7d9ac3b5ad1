//! The engines of this program, by name.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};

use super::compressed::{self, Compression};
use super::library::{self, Library};
use super::memory::{self, Memory};
use super::{Backend, BackendError, Database, Result, Wrapped};
use crate::btree::{self, Btree};
use crate::disk::Disk;

pub use super::names::names;

/// Opens a store at a path.
pub type Opener = fn(&Path) -> Result<Arc<dyn Backend>>;

/// The functions that open the storage engines registered by other crates, by engine name.
static REGISTERED: RwLock<BTreeMap<&str, Opener>> = RwLock::new(BTreeMap::new());

/// The storage engines loaded from shared libraries, by engine name.
static LOADED: RwLock<BTreeMap<&str, Library>> = RwLock::new(BTreeMap::new());

/// Adds an engine of another crate to this program, and makes it the default of `--engine`. Call
/// it at the start of `main`.
///
/// # Panics
///
/// If the name has more than 16 bytes, or belongs to an engine of this crate.
pub fn register(name: &'static str, open: Opener) {
    assert!(
        super::names::is_available(name),
        "no valid name of a new engine: {name}"
    );
    let mut engines = REGISTERED.write().unwrap_or_else(PoisonError::into_inner);
    engines.insert(name, open);
    super::names::add(name);
}

/// Adds a [`Database`] of another crate to this program, as [`register`] does.
pub fn register_database<D: Database>() {
    register(D::NAME, open_database::<D>);
}

fn open_database<D: Database>(path: &Path) -> Result<Arc<dyn Backend>> {
    Ok(Arc::new(Wrapped::<D>::open(path)?))
}

/// Loads the engine in a shared library, and returns its name, by which it opens from now on.
///
/// # Errors
///
/// `Library` if the file is missing or does not fit, or if another engine has its name.
pub fn load_library(path: &Path) -> Result<&'static str> {
    let library = Library::load(path)?;
    let name = library.name;
    let mut loaded = LOADED.write().unwrap_or_else(PoisonError::into_inner);
    if names().contains(&name) || !loaded.entry(name).or_insert(library).is(library) {
        return Err(BackendError::Library {
            path: path.to_owned(),
            what: format!("another engine is named {name}; choose another name"),
        });
    }
    Ok(name)
}

/// Returns whether an engine was loaded from a library. The process should then end without the
/// destructors of C++, unless all its stores are closed.
pub fn has_library() -> bool {
    !LOADED
        .read()
        .unwrap_or_else(PoisonError::into_inner)
        .is_empty()
}

/// Returns the name of the default engine.
pub fn default_name() -> &'static str {
    names()[0]
}

/// Returns the name of the engine `name`. If that has a `/` or ends with `.so`, it is the path of a
/// shared library, which this [loads](load_library) and so runs.
///
/// # Errors
///
/// `UnknownEngine`, which lists the engines, or `Library`.
pub fn named(name: &str) -> Result<&'static str> {
    if library::is_path(name) {
        return load_library(Path::new(name));
    }
    let known = names().into_iter().find(|known| *known == name);
    let known = known.or_else(|| Some(loaded(name)?.name));
    known.ok_or_else(|| BackendError::UnknownEngine {
        name: name.to_owned(),
    })
}

fn loaded(name: &str) -> Option<Library> {
    let loaded = LOADED.read().unwrap_or_else(PoisonError::into_inner);
    loaded.get(name).copied()
}

/// Options of all engines. Each engine uses those that concern it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// Options of the B+tree.
    pub btree: btree::Options,
    /// How new long values are stored. Compressed and uncompressed ones are always
    /// readable.
    pub compression: Compression,
}

/// Opens the engine `name` with its files in `dir`, which must exist.
///
/// # Errors
///
/// Those of [`open_store`].
pub fn open(
    name: &str,
    disk: &dyn Disk,
    dir: &Path,
    options: &Options,
) -> Result<Arc<dyn Backend>> {
    open_store(name, disk, &dir.join(format!("tree.{name}")), options)
}

/// Opens the engine `name` with its store at `path`, or creates the store. Depending on
/// the engine, `path` is a file or a directory. Only the B+tree uses `disk`: the engines
/// from other crates do their own I/O.
///
/// # Errors
///
/// `UnknownEngine`, and the errors of the engine.
pub fn open_store(
    name: &str,
    disk: &dyn Disk,
    path: &Path,
    options: &Options,
) -> Result<Arc<dyn Backend>> {
    compressed::wrap(
        open_uncompressed(name, disk, path, options)?,
        options.compression,
    )
}

/// Opens a store like [`open_store`], but leaves [`compressed::wrap`] to the caller.
///
/// # Errors
///
/// Those of [`open_store`].
pub fn open_uncompressed(
    name: &str,
    disk: &dyn Disk,
    path: &Path,
    options: &Options,
) -> Result<Arc<dyn Backend>> {
    Ok(match name {
        btree::NAME => Arc::new(Btree::open(disk, path, options.btree)?),
        memory::NAME => Arc::new(Memory::new()),
        #[cfg(feature = "lmdb")]
        super::lmdb::NAME => Arc::new(super::lmdb::Lmdb::open(path)?),
        #[cfg(feature = "redb")]
        super::redb::NAME => open_database::<super::redb::Redb>(path)?,
        #[cfg(feature = "fjall")]
        super::fjall::NAME => open_database::<super::fjall::Fjall>(path)?,
        #[cfg(feature = "sqlite")]
        super::sqlite::NAME => open_database::<super::sqlite::Sqlite>(path)?,
        _ => open_registered(name, path)?,
    })
}

fn open_registered(name: &str, path: &Path) -> Result<Arc<dyn Backend>> {
    let engines = REGISTERED.read().unwrap_or_else(PoisonError::into_inner);
    let open = engines.get(name).copied();
    drop(engines);
    match (open, loaded(name)) {
        (Some(open), _) => open(path),
        (None, Some(library)) => library.open(path),
        (None, None) => Err(BackendError::UnknownEngine {
            name: name.to_owned(),
        }),
    }
}
