//! The examples in `engine/c`, as part of this program. It compiles RocksDB and BlobDB from there when a
//! command needs them behind the trait `Backend`.

use std::path::Path;
use std::process::Command;

use varve_engine::backend;
use varve_harness::files::temporary_folder;
use varve_harness::{Error, Result};

pub(crate) const HEADER_FILE: &str = "varve_engine.h";
pub(crate) const HEADER: &str = include_str!("../../../../engine/c/varve_engine.h");
const ROCKSDB: &str = include_str!("../../../../engine/c/rocksdb.c");

/// Returns the name of an engine for [`backend::open_store`]. Loads its library if it has one.
pub(super) fn load(name: &str) -> Result<&'static str> {
    let folder = temporary_folder("varve-engine-", None)?;
    load_in(name, folder.path())
}

/// Loads an engine like [`load`]. If it is compiled, its library stays in `folder`, for a profile.
pub(super) fn load_in(name: &str, folder: &Path) -> Result<&'static str> {
    match backend::named(name) {
        Ok(known) => Ok(known),
        Err(_) if name == "rocksdb" => compile(name, folder, &[]),
        Err(_) if name == "blobdb" => compile(name, folder, &["-DBLOBDB"]),
        Err(error @ backend::BackendError::UnknownEngine { .. }) => Err(Error::Usage(format!(
            "{error}; this command also has rocksdb and blobdb"
        ))),
        Err(error) => Err(Error::Usage(error.to_string())),
    }
}

fn compile(name: &str, folder: &Path, flags: &[&str]) -> Result<&'static str> {
    for (file, text) in [(HEADER_FILE, HEADER), ("rocksdb.c", ROCKSDB)] {
        let path = folder.join(file);
        std::fs::write(&path, text).map_err(Error::io("write", &path))?;
    }
    let library = folder.join("engine.so");
    let compiled = Command::new("cc")
        .args([
            "-O2",
            "-shared",
            "-fPIC",
            "rocksdb.c",
            "-o",
            "engine.so",
            "-lrocksdb",
        ])
        .args(flags)
        .current_dir(folder)
        .output()
        .map_err(Error::io("run the C compiler", Path::new("cc")))?;
    if !compiled.status.success() {
        let errors = String::from_utf8_lossy(&compiled.stderr);
        return Err(Error::Usage(format!(
            "cannot compile {name}: {}. Install librocksdb-dev (Debian) or rocksdb-devel (Fedora)",
            errors.lines().next().unwrap_or_default()
        )));
    }
    backend::load_library(&library).map_err(|error| Error::Usage(error.to_string()))
}
