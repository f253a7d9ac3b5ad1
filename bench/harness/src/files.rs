//! Files of a run: a temporary folder for nodes or engines, and results as JSON.

use std::path::{Path, PathBuf};

use serde::Serialize;
use tempfile::TempDir;

use crate::error::{Error, Result};
use crate::machine::origin;

/// Makes a folder that is removed when dropped, in `dir` or in the system's temporary folder.
pub fn temporary_folder(prefix: &str, dir: Option<&Path>) -> Result<TempDir> {
    let parent = dir.map_or_else(std::env::temp_dir, Path::to_owned);
    TempDir::with_prefix_in(prefix, &parent)
        .map_err(Error::io("make a temporary folder in", &parent))
}

/// Writes `document` to `path` as indented JSON. If it is a JSON object, the field [`origin`] is
/// added, which describes the build and the command line.
pub fn write_json(path: &Path, document: &impl Serialize) -> Result<()> {
    let failed = Error::io("write", path);
    let mut document = serde_json::to_value(document).map_err(|error| failed(error.into()))?;
    if let (Some(fields), Some(origin)) = (document.as_object_mut(), origin()) {
        fields.insert("origin".into(), origin.clone());
    }
    std::fs::write(path, format!("{document:#}\n")).map_err(failed)
}

/// Returns the folder in which cargo builds the repository at `root`.
pub fn target_folder(root: &Path) -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR");
    target.map_or_else(|| root.join("target"), PathBuf::from)
}
