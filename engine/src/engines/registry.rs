//! The engines of this program, by name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use super::library::{self, Library};
use super::memory::{self, Memory};
use super::{Database, Wrapped};
use crate::backend::{Backend, BackendError, Result, Settings};
use crate::btree::{self, Btree};
use crate::compression::compressed::Compression;
use crate::disk::Disk;
use crate::layered::LayeredStore;
use crate::sync::lock;

pub use crate::backend::names::names;

/// Opens a store at a path.
pub type Opener = fn(&Path) -> Result<Arc<dyn Backend>>;

type SettingsOpener = dyn Fn(&Path, &Settings) -> Result<Arc<dyn Backend>> + Send + Sync;

/// The registry entry of an engine that does its own I/O.
#[derive(Clone)]
struct Entry {
    /// The names of the engine's settings, or `None` if the engine checks them when it opens.
    settings: Option<&'static [&'static str]>,
    open: Arc<SettingsOpener>,
}

impl Entry {
    fn new(
        settings: Option<&'static [&'static str]>,
        open: impl Fn(&Path, &Settings) -> Result<Arc<dyn Backend>> + Send + Sync + 'static,
    ) -> Self {
        let open = Arc::new(open);
        Self { settings, open }
    }

    fn of<D: Database>() -> Self {
        Self::new(Some(D::SETTINGS), |path, settings| {
            let open = |folder: &Path| D::open_with_settings(folder, settings);
            Ok(Arc::new(Wrapped::open_with(D::NAME, path, open)?))
        })
    }

    /// Looks up an engine other than the B+tree by name. Fails with `UnknownEngine` if there is no
    /// such engine.
    fn named(name: &str) -> Result<Self> {
        Ok(match name {
            memory::NAME => Self::new(Some(&[]), |_, _| Ok(Arc::new(Memory::new()))),
            #[cfg(feature = "lmdb")]
            super::lmdb::NAME => Self::new(Some(super::lmdb::SETTINGS), |path, settings| {
                Ok(Arc::new(super::lmdb::Lmdb::open_with_settings(
                    path, settings,
                )?))
            }),
            #[cfg(feature = "redb")]
            super::redb::NAME => Self::of::<super::redb::Redb>(),
            #[cfg(feature = "fjall")]
            super::fjall::NAME => Self::of::<super::fjall::Fjall>(),
            #[cfg(feature = "sqlite")]
            super::sqlite::NAME => Self::of::<super::sqlite::Sqlite>(),
            _ => {
                let engines = REGISTERED.read().unwrap_or_else(PoisonError::into_inner);
                let entry = engines.get(name).cloned();
                let entry = entry.or_else(|| loaded(name).map(Self::of_library));
                entry.ok_or_else(|| BackendError::UnknownEngine { name: name.into() })?
            }
        })
    }

    fn of_library(library: Library) -> Self {
        let settings = (!library.takes_settings()).then_some(&[][..]);
        Self::new(settings, move |path, settings| library.open(path, settings))
    }

    fn check(&self, name: &str, settings: &Settings) -> Result<()> {
        self.settings
            .map_or(Ok(()), |known| settings.check_names(name, known))
    }
}

/// The storage engines registered by other crates, by engine name.
static REGISTERED: RwLock<BTreeMap<&str, Entry>> = RwLock::new(BTreeMap::new());

/// The storage engines loaded from shared libraries, by engine name.
static LOADED: RwLock<BTreeMap<&str, Library>> = RwLock::new(BTreeMap::new());

/// Adds an engine of another crate to this program, and makes it the default of `--engine`. Call
/// it at the start of `main`.
///
/// # Panics
///
/// If the name has more than 16 bytes, or belongs to an engine of this crate.
pub fn register(name: &'static str, open: Opener) {
    add(name, Entry::new(Some(&[]), move |path, _| open(path)));
}

/// Adds an engine that takes the [`Settings`] named in `settings`, as [`register`] does.
pub fn register_with_settings(
    name: &'static str,
    settings: &'static [&'static str],
    open: fn(&Path, &Settings) -> Result<Arc<dyn Backend>>,
) {
    add(name, Entry::new(Some(settings), open));
}

fn add(name: &'static str, entry: Entry) {
    assert!(
        crate::backend::names::is_available(name),
        "no valid name of a new engine: {name}"
    );
    let mut engines = REGISTERED.write().unwrap_or_else(PoisonError::into_inner);
    engines.insert(name, entry);
    crate::backend::names::add(name);
}

/// Adds a [`Database`] of another crate to this program, as [`register`] does.
pub fn register_database<D: Database>() {
    add(D::NAME, Entry::of::<D>());
}

/// Loads the engine in a shared library, and returns the name under which that engine can then be
/// opened.
///
/// # Errors
///
/// `Library` if the file is missing or incompatible, or if another engine has its name.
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

/// Returns whether an engine was loaded from a library. The process should then exit without
/// running C++ destructors, unless all its stores are closed.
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

/// Resolves `name` to the name under which its engine can be opened, followed by its [`Settings`]
/// if it has any. If the part before the settings has a `/` or ends with `.so`, it is the path of a
/// shared library, which this [loads](load_library) and so runs.
///
/// # Errors
///
/// `UnknownEngine`, which lists the engines, `Library`, or `Setting`. Other engines than the B+tree check
/// the values of their settings only when they open.
pub fn named(name: &str) -> Result<&'static str> {
    let (mut name, settings) = Settings::split(name);
    if library::is_path(name) {
        name = load_library(Path::new(name))?;
    }
    match name {
        btree::NAME => btree::Thresholds::of(&settings).map(drop)?,
        _ => Entry::named(name)?.check(name, &settings)?,
    }
    Ok(interned(format!("{name}{settings}")))
}

fn interned(text: String) -> &'static str {
    static TEXTS: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    let mut texts = lock(&TEXTS);
    let known = texts.get(&*text).copied();
    let text = known.unwrap_or_else(|| text.leak());
    texts.insert(text);
    text
}

/// Returns whether the engine `name` may accept `setting`. A library that takes settings is assumed
/// to accept any name.
pub fn takes_setting(name: &str, setting: &str) -> bool {
    let known = match Settings::split(name).0 {
        btree::NAME => Some(btree::Thresholds::NAMES),
        name => Entry::named(name).map_or(Some(&[][..]), |entry| entry.settings),
    };
    known.is_none_or(|known| known.contains(&setting))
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
    /// How new values are stored. The setting `deltas` of the B+tree takes precedence over
    /// this option. Values in any form are always readable.
    pub compression: Compression,
}

/// Opens the engine `name` with its files in `dir`, which must exist.
///
/// # Errors
///
/// Returns the errors of [`open_store`].
pub fn open(
    name: &str,
    disk: &dyn Disk,
    dir: &Path,
    options: &Options,
) -> Result<Arc<dyn Backend>> {
    open_store(name, disk, &path_in(dir, name), options).map(LayeredStore::into_engine)
}

/// Returns the path at which [`open`] keeps the store of the engine `name`.
pub fn path_in(dir: &Path, name: &str) -> PathBuf {
    let (engine, _) = Settings::split(name);
    dir.join(format!("tree.{engine}"))
}

/// Opens the engine `name` with its store at `path`, or creates the store. Depending on
/// the engine, `path` is a file or a directory. Only the B+tree uses `disk`: the engines
/// from other crates do their own I/O. [`Settings`] may follow the name.
///
/// # Errors
///
/// `UnknownEngine`, `Setting`, and the errors of the engine.
pub fn open_store(
    name: &str,
    disk: &dyn Disk,
    path: &Path,
    options: &Options,
) -> Result<LayeredStore> {
    let compression = options.compression.for_engine(name)?;
    LayeredStore::new(open_uncompressed(name, disk, path, options)?, compression)
}

/// Opens a store like [`open_store`], but leaves [`LayeredStore::new`] to the caller.
///
/// # Errors
///
/// Returns the errors of [`open_store`].
pub fn open_uncompressed(
    name: &str,
    disk: &dyn Disk,
    path: &Path,
    options: &Options,
) -> Result<Arc<dyn Backend>> {
    let (name, settings) = Settings::split(name);
    // The other engines check which engine owns the store when they lock its directory.
    if [btree::NAME, memory::NAME].contains(&name) {
        super::owner::check(name, path)?;
    }
    if name == btree::NAME {
        let thresholds = btree::Thresholds::of(&settings)?;
        return Ok(Arc::new(Btree::open_tuned(
            disk,
            path,
            options.btree,
            thresholds,
        )?));
    }
    let entry = Entry::named(name)?;
    entry.check(name, &settings)?;
    (entry.open)(path, &settings)
}
