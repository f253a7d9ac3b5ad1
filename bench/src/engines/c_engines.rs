//! Embeds the C adapters for RocksDB, BlobDB and WiredTiger from `engine/c`. An adapter is compiled
//! at run time when a command needs its engine behind the trait `Backend`.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use varve_engine::backend;
use varve_engine::engines::registry;
use varve_harness::files::temporary_folder;
use varve_harness::{Error, Result};

pub(crate) const HEADER_FILE: &str = "varve_engine.h";
pub(crate) const HEADER: &str = include_str!("../../../engine/c/varve_engine.h");
pub(crate) const WIREDTIGER: &str = "wiredtiger";

/// A storage engine adapter in C that links against a system library.
#[derive(Clone, Copy)]
struct Example {
    name: &'static str,
    source: &'static str,
    flags: &'static [&'static str],
    /// The name of the library for the linker.
    library: &'static str,
    /// The environment variable that overrides the path of the engine's library.
    variable: &'static str,
    /// The packages that have the library and its headers.
    packages: &'static str,
}

const ROCKSDB: Example = Example {
    name: "rocksdb",
    source: include_str!("../../../engine/c/rocksdb.c"),
    flags: &[],
    library: "rocksdb",
    variable: "ROCKSDB_LIBRARY",
    packages: "librocksdb-dev (Debian) or rocksdb-devel (Fedora)",
};

const BLOBDB: Example = Example {
    name: "blobdb",
    flags: &["-DBLOBDB"],
    ..ROCKSDB
};

const TIGER: Example = Example {
    name: WIREDTIGER,
    source: include_str!("../../../engine/c/wiredtiger.c"),
    flags: &["-pthread"],
    library: WIREDTIGER,
    variable: "WIREDTIGER_LIBRARY",
    packages: "libwiredtiger-dev (Debian) or wiredtiger-devel (Fedora)",
};

const EXAMPLES: [Example; 3] = [ROCKSDB, BLOBDB, TIGER];

pub(crate) fn is_named(name: &str) -> bool {
    EXAMPLES.iter().any(|it| it.name == name)
}

/// Returns whether WiredTiger is available: named by its environment variable, or found by the C
/// compiler.
pub(crate) fn has_wiredtiger() -> bool {
    // The compiler prints a path if it finds the file, and else only its name.
    let find = || {
        Command::new("cc")
            .arg("-print-file-name=libwiredtiger.so")
            .output()
    };
    std::env::var_os(TIGER.variable).is_some() || find().is_ok_and(|it| it.stdout.starts_with(b"/"))
}

/// Returns the name of an engine for [`registry::open_store`]. Loads its library if it has one.
pub(crate) fn load(name: &str) -> Result<&'static str> {
    let folder = temporary_folder("varve-engine-", None)?;
    load_in(name, folder.path())
}

/// Loads an engine like [`load`]. A library that is compiled for it stays in `folder`, so that a
/// profiler can read its symbols.
pub(crate) fn load_in(name: &str, folder: &Path) -> Result<&'static str> {
    let (engine, _) = backend::Settings::split(name);
    let example = EXAMPLES.iter().find(|it| it.name == engine);
    if let Some(example) = example.filter(|_| registry::named(engine).is_err()) {
        example.compile(folder)?;
    }
    match registry::named(name) {
        Ok(known) => Ok(known),
        Err(error @ backend::BackendError::UnknownEngine { .. }) => Err(Error::Usage(format!(
            "{error}; this command also has rocksdb, blobdb and wiredtiger"
        ))),
        Err(error) => Err(Error::Usage(error.to_string())),
    }
}

impl Example {
    /// Compiles the engine in `folder`, and loads it.
    fn compile(&self, folder: &Path) -> Result<()> {
        for (file, text) in [(HEADER_FILE, HEADER), ("engine.c", self.source)] {
            let path = folder.join(file);
            std::fs::write(&path, text).map_err(Error::io("write", &path))?;
        }
        let compiled = Command::new("cc")
            .args(["-O2", "-shared", "-fPIC", "engine.c", "-o", "engine.so"])
            .args(self.library_flags()?)
            .args(self.flags)
            .current_dir(folder)
            .output()
            .map_err(Error::io("run the C compiler", Path::new("cc")))?;
        if !compiled.status.success() {
            let errors = String::from_utf8_lossy(&compiled.stderr);
            let error = errors.lines().next().unwrap_or_default();
            let Self {
                name,
                packages,
                variable,
                ..
            } = self;
            return Err(Error::Usage(format!(
                "cannot compile {name}: {error}. Install {packages}, or set {variable} to the path of the library"
            )));
        }
        registry::load_library(&folder.join("engine.so"))
            .map(drop)
            .map_err(|error| Error::Usage(error.to_string()))
    }

    /// Returns the compiler flags for the library that the engine's environment variable names, or
    /// else for the system library.
    fn library_flags(&self) -> Result<Vec<OsString>> {
        let Some(file) = std::env::var_os(self.variable) else {
            return Ok(vec![format!("-l{}", self.library).into()]);
        };
        if !file.as_encoded_bytes().contains(&b'/') {
            return Ok(vec![format!("-l:{}", file.display()).into()]);
        }
        let file = std::fs::canonicalize(&file).map_err(Error::io("find", file.as_ref()))?;
        let folder = file.parent().unwrap_or(&file);
        let mut flags = vec![file.clone().into()];
        // The headers are in `include` in a source tree, and in `../include` in an installation.
        for headers in ["include", "../include"] {
            flags.extend(["-I".into(), folder.join(headers).into()]);
        }
        flags.extend(["-Wl,-rpath".into(), "-Xlinker".into(), folder.into()]);
        Ok(flags)
    }
}
