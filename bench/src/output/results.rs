//! The file of `--json`, written after each row, so that an interrupt or an error loses no result.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::Args;
use parking_lot::Mutex;
use serde_json::{Value, json};
use varve_harness::files::write_json;
use varve_harness::{Error, Result};
use varve_migrate::output::Target;

/// The files that this process has begun and given up.
static UNFINISHED: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// The files of every command that measures.
#[derive(Debug, Clone, Args)]
pub(crate) struct OutputArgs {
    /// Write the results to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Write plots into this folder, as SVG, PDF and CSV.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) plots: Option<PathBuf>,
}

/// A file of results. If it is dropped before [`Self::finish`], it tells the user how to resume.
pub(crate) struct ResultFile {
    path: Option<PathBuf>,
    advice: &'static str,
    is_partial: bool,
}

impl ResultFile {
    /// Returns the result file for a command that cannot resume. Without a path, nothing is
    /// written.
    pub(crate) fn new(path: Option<&Path>) -> Self {
        let advice = "This command cannot resume: measure the rest with another file for --json";
        Self::with_advice(path, advice)
    }

    pub(crate) fn with_advice(path: Option<&Path>, advice: &'static str) -> Self {
        Self {
            path: path.map(Path::to_owned),
            advice,
            is_partial: false,
        }
    }

    /// Replaces the file by the results so far.
    pub(crate) fn save(&mut self, document: Value) -> Result<()> {
        self.write(document, false)
    }

    /// Replaces the file by all results.
    pub(crate) fn finish(&mut self, document: Value) -> Result<()> {
        self.write(document, true)
    }

    fn write(&mut self, document: Value, is_complete: bool) -> Result<()> {
        if let Some(path) = &self.path {
            self.is_partial = replace(path, document, is_complete)? && !is_complete;
        }
        Ok(())
    }
}

/// Atomically replaces the file at `path`, and returns true. A pipe or /dev/stdout cannot be
/// replaced, so it gets only the final document, and the result is false.
pub(crate) fn replace(path: &Path, mut document: Value, is_complete: bool) -> Result<bool> {
    document["complete"] = is_complete.into();
    let Some(file) = replaceable(path) else {
        if is_complete {
            write_json(path, &document)?;
        }
        return Ok(false);
    };
    let mut new = file.as_os_str().to_owned();
    new.push(".new");
    write_json(new.as_ref(), &document)?;
    std::fs::rename(new, file).map_err(Error::io("write", path))?;
    Ok(true)
}

/// Returns the regular file that `path` leads to, which need not exist yet.
pub(crate) fn replaceable(path: &Path) -> Option<PathBuf> {
    match Target::of(path).map_err(|error| error.kind()) {
        Ok(Target::File(file)) => Some(file),
        Ok(Target::Stream(_)) | Err(ErrorKind::IsADirectory | ErrorKind::TooManyLinks) => None,
        // Accept the path for now. The first write reports a missing or inaccessible folder.
        Err(_) => Some(path.to_owned()),
    }
}

impl Drop for ResultFile {
    fn drop(&mut self) {
        if let Some(path) = self.path.as_ref().filter(|_| self.is_partial) {
            UNFINISHED.lock().push(path.clone());
            let path = path.display();
            let advice = self.advice;
            eprintln!("varve-bench: the results so far are in {path}. {advice}.");
        }
    }
}

/// Adds the error that has ended the command to the `failures` of its unfinished files.
pub(crate) fn note_failure(error: &Error) -> Result<()> {
    for path in UNFINISHED.lock().drain(..) {
        let mut document = read(&path)?;
        let mut failures = document["failures"].as_array().cloned().unwrap_or_default();
        failures.push(json!(error.to_string()));
        document["failures"] = failures.into();
        replace(&path, document, false)?;
    }
    Ok(())
}

/// Reads a file of results.
pub(crate) fn read(path: &Path) -> Result<Value> {
    let file = std::fs::File::open(path).map_err(Error::io("read", path))?;
    serde_json::from_reader(std::io::BufReader::new(file)).map_err(Error::io("read", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_results_are_saved_and_a_symlinked_result_file_stays_a_symlink() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.json");
        let link = folder.path().join("link");
        let read = || {
            let all: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
            json!([all["runs"], all["complete"]])
        };
        std::os::unix::fs::symlink("a.json", &link).unwrap();
        for (runs, name) in [&link, &path, &link].into_iter().enumerate() {
            let mut file = ResultFile::new(Some(name));
            file.save(json!({"runs": runs})).unwrap();
            assert_eq!(read(), json!([runs, false]));
            file.finish(json!({"runs": 9})).unwrap();
            assert_eq!(read(), json!([9, true]));
        }
        assert!(link.is_symlink());
        assert_eq!(folder.path().read_dir().unwrap().count(), 2);
    }

    #[test]
    fn saving_results_never_replaces_a_dev_fd_path_a_device_or_a_symlink_loop() {
        let folder = tempfile::tempdir().unwrap();
        let open = std::fs::File::create(folder.path().join("open")).unwrap();
        let by_number = format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&open));
        let looped = folder.path().join("loop");
        std::os::unix::fs::symlink(&looped, &looped).unwrap();
        for path in [by_number.into(), "/dev/null".into(), looped] {
            assert_eq!(replaceable(&path), None, "{path:?}");
        }
    }
}
