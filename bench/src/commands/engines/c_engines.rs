//! The examples in `engine/c`, as part of this program. It compiles RocksDB and BlobDB from there when a
//! command needs them behind the trait `Backend`.

use std::ffi::OsString;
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
    let (engine, _) = backend::Settings::split(name);
    match engine {
        "rocksdb" | "blobdb" if backend::named(engine).is_ok() => {}
        "rocksdb" => compile(engine, folder, &[])?,
        "blobdb" => compile(engine, folder, &["-DBLOBDB"])?,
        _ => {}
    }
    match backend::named(name) {
        Ok(known) => Ok(known),
        Err(error @ backend::BackendError::UnknownEngine { .. }) => Err(Error::Usage(format!(
            "{error}; this command also has rocksdb and blobdb"
        ))),
        Err(error) => Err(Error::Usage(error.to_string())),
    }
}

fn compile(name: &str, folder: &Path, flags: &[&str]) -> Result<()> {
    for (file, text) in [(HEADER_FILE, HEADER), ("rocksdb.c", ROCKSDB)] {
        let path = folder.join(file);
        std::fs::write(&path, text).map_err(Error::io("write", &path))?;
    }
    let library = folder.join("engine.so");
    let compiled = Command::new("cc")
        .args(["-O2", "-shared", "-fPIC", "rocksdb.c", "-o", "engine.so"])
        .args(rocksdb_flags()?)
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
    backend::load_library(&library)
        .map(drop)
        .map_err(|error| Error::Usage(error.to_string()))
}

/// Returns the compiler's flags for the RocksDB that `ROCKSDB_LIBRARY` names, or else for the system's.
fn rocksdb_flags() -> Result<Vec<OsString>> {
    let Some(file) = std::env::var_os("ROCKSDB_LIBRARY") else {
        return Ok(vec!["-lrocksdb".into()]);
    };
    if !file.as_encoded_bytes().contains(&b'/') {
        return Ok(vec![format!("-l:{}", file.display()).into()]);
    }
    let file = std::fs::canonicalize(&file).map_err(Error::io("find", file.as_ref()))?;
    let folder = file.parent().unwrap_or(&file);
    let mut flags = vec![file.clone().into()];
    // The headers of a source tree, and those of an installation.
    for headers in ["include", "../include"] {
        flags.extend(["-I".into(), folder.join(headers).into()]);
    }
    flags.extend(["-Wl,-rpath".into(), "-Xlinker".into(), folder.into()]);
    Ok(flags)
}
