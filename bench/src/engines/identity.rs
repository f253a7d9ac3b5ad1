//! Identifies an engine by its version, its settings and the hashes of its code, so that no median
//! mixes trials of different builds or settings.

use std::collections::BTreeMap;
use std::path::Path;

use itertools::Itertools;
use serde::{Deserialize, Serialize};
use varve_engine::backend::Settings;
use varve_engine::btree;
use varve_engine::engines::library;

use super::overrides;
use crate::host::file_hash::hash_of;
use crate::host::size;

/// The name under which the hash of this executable is stored among the file hashes.
const PROGRAM: &str = "this program";
/// A symbol that RocksDB has only if it was built without `NDEBUG`.
const ROCKSDB_TEST_HOOK: &[u8] = b"_ZN7rocksdb9SyncPoint11GetInstanceEv";

/// The oldest major version of WiredTiger that gets no warning for being outdated. Debian has 3.2,
/// from 2019.
const CURRENT_WIREDTIGER: u32 = 10;

/// The version, settings and file hashes of the engine that a trial measured. The field names are
/// those of the JSON.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The engine's version and settings, and the hashes of its main files, as text for the results.
    pub(crate) description: String,
    /// The name and version of the system's library, if the engine is RocksDB or WiredTiger.
    #[serde(default)]
    pub(crate) version: Option<String>,
    /// The size of the pages in KiB, if the engine is Varve's B+tree.
    #[serde(default)]
    page_kib: Option<usize>,
    /// The hashes of all code in the process, and of each file that a setting names, by their names.
    hashes: BTreeMap<String, String>,
    /// The reasons why this build of the engine is slower than it should be, and its settings that
    /// are overridden.
    pub(crate) warnings: Vec<String>,
}

impl Identity {
    /// Identifies the engine of the table row `row`, which is open in `folder`. `fitted` is its
    /// name with the memory settings added, and `details` is the engine's own description.
    pub(crate) fn of(row: &str, fitted: &str, details: Option<String>, folder: &Path) -> Self {
        let (path, _) = Settings::split(row);
        let (name, settings) = Settings::split(fitted);
        let libraries = mapped_libraries();
        let find = |name| libraries.iter().find(|it| name_of(it).starts_with(name));
        let rocksdb = find("librocksdb");
        let wiredtiger = find("libwiredtiger.");
        let mut main_files: Vec<_> = settings.iter().map(|(_, value)| value).collect();
        main_files.extend(rocksdb.or(wiredtiger).map(String::as_str));
        if library::is_path(path) {
            main_files.extend([path, path.trim_start_matches("varve-")]);
        }
        let mut hashes = hashes_of(main_files);
        let program = (
            PROGRAM.to_owned(),
            hash_of("/proc/self/exe").unwrap_or_default(),
        );
        if rocksdb.or(wiredtiger).is_none() && !library::is_path(path) {
            hashes.extend([program.clone()]);
        }

        let (version, warnings) = match (rocksdb, wiredtiger) {
            (Some(file), _) => examine_rocksdb(file, name, &settings, folder),
            (_, Some(_)) => examine_wiredtiger(folder),
            _ => (None, Vec::new()),
        };
        let mut parts = Vec::from_iter(version.clone().or_else(|| built_in_version(name)));
        let page_kib = (name == btree::NAME).then_some(btree::page::PAGE_BYTES >> 10);
        parts.extend(page_kib.map(|kib| format!("pages of {kib} KiB")));
        parts.extend(details.filter(|it| !it.is_empty()));
        parts.extend(
            settings
                .iter()
                .map(|(name, value)| format!("{name}={value}")),
        );
        if library::is_path(path) && settings.get(Settings::CACHE_MIB).is_none() {
            parts.push("takes no settings, so its cache is its own choice".into());
        }
        parts.extend(
            hashes
                .iter()
                .map(|(file, hash)| format!("{file} has the hash {hash}")),
        );
        hashes.extend(hashes_of(libraries.iter().map(String::as_str)));
        hashes.extend([program]);
        Self {
            description: parts.join("; "),
            page_kib,
            hashes,
            version,
            warnings,
        }
    }

    /// Returns the name of a file whose hash differs between the two identities.
    pub(crate) fn changed_file<'i>(&'i self, other: &'i Self) -> Option<&'i str> {
        let mut files = self
            .hashes
            .keys()
            .chain(other.hashes.keys())
            .map(String::as_str);
        files.find(|file| self.hashes.get(*file) != other.hashes.get(*file))
    }
}

/// Returns the version of a built-in engine. Returns `None` for a user's shared library, which
/// is identified by the hash of its file.
fn built_in_version(engine: &str) -> Option<String> {
    let package = match engine {
        "btree" | "memory" => "varve-engine",
        "lmdb" | "lmdb-nosync" => "heed",
        "sqlite" => "rusqlite",
        other => other,
    };
    let mut known = env!("VARVE_BUILT_ENGINES").split(',');
    known
        .find(|it| it.split(' ').next() == Some(package))
        .map(str::to_owned)
}

/// Returns the text of the file `name` somewhere below `folder`, or an empty string if there is
/// none.
fn read_below(folder: &Path, name: &str) -> String {
    let files = size::files(folder).unwrap_or_default();
    let found = files.iter().find(|(path, _)| path.ends_with(name));
    let text = found.and_then(|(path, _)| std::fs::read_to_string(path).ok());
    text.unwrap_or_default()
}

/// Returns the version and the warnings of the RocksDB in `library`, which has a database in `folder`.
fn examine_rocksdb(
    library: &str,
    engine: &str,
    settings: &Settings,
    folder: &Path,
) -> (Option<String>, Vec<String>) {
    let log = read_below(folder, "LOG");
    let version = log.split_once("RocksDB version: ");
    let version = version.and_then(|(_, rest)| rest.lines().next());
    let mut warnings = rocksdb_warnings(library, &log);
    warnings.extend(overrides::warnings(engine, settings));
    (version.map(|it| format!("RocksDB {it}")), warnings)
}

/// Returns the version and the warnings of the WiredTiger that has a database in `folder`.
fn examine_wiredtiger(folder: &Path) -> (Option<String>, Vec<String>) {
    // As in "WiredTiger 3.2.1: (August 27, 2019)".
    let text = read_below(folder, "WiredTiger.turtle");
    let mut numbers = text
        .lines()
        .filter_map(|line| line.strip_prefix("WiredTiger ")?.split_once(':'));
    let number = numbers.next().map(|(number, _)| number);
    let major = number.and_then(|it| it.split('.').next()?.parse::<u32>().ok());
    let old = major.filter(|it| *it < CURRENT_WIREDTIGER).map(|major| {
        format!(
            "version {major} of WiredTiger is years behind: set WIREDTIGER_LIBRARY to a current one"
        )
    });
    (
        number.map(|it| format!("WiredTiger {it}")),
        Vec::from_iter(old),
    )
}

fn rocksdb_warnings(file: &str, log: &str) -> Vec<String> {
    let flaws = [
        (
            has_symbol(file, ROCKSDB_TEST_HOOK),
            "assertions, which slow it down: set ROCKSDB_LIBRARY to a release build",
        ),
        (
            log.contains("Fast CRC32 supported: Not"),
            "no fast CRC32, which slows its log down: a build for this CPU has one",
        ),
    ];
    let flaws = flaws.into_iter().filter(|(is_found, _)| *is_found);
    flaws
        .map(|(_, flaw)| format!("this RocksDB has {flaw}"))
        .collect()
}

/// Returns the paths of the shared libraries in this process.
fn mapped_libraries() -> Vec<String> {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let program = std::env::current_exe().unwrap_or_default();
    let code = maps.lines().filter(|line| line.contains(" r-xp "));
    let paths = code.filter_map(|line| Some(&line[line.find('/')?..]));
    paths
        .filter(|path| Path::new(path) != program)
        .unique()
        .map(str::to_owned)
        .collect()
}

#[allow(unsafe_code)]
fn has_symbol(mapped_library: &str, symbol: &[u8]) -> bool {
    // SAFETY: the library is loaded already, so no code of it runs, and only an address is taken.
    unsafe {
        libloading::Library::new(mapped_library).is_ok_and(|it| it.get::<*const ()>(symbol).is_ok())
    }
}

fn name_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns the hashes of those paths that are regular files, by their names.
fn hashes_of<'p>(paths: impl IntoIterator<Item = &'p str>) -> BTreeMap<String, String> {
    let files = paths.into_iter();
    files
        .filter_map(|path| Some((name_of(path).to_owned(), hash_of(path)?)))
        .collect()
}
