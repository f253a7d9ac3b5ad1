//! Log rotation: when a log file is full, writing continues in a new file.

mod dated;

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;
use std::thread::JoinHandle;

pub(crate) use self::dated::Dated;
use crate::tuning::LOG_OPEN_TIMEOUT;

/// Starts a thread that opens a log output and then writes to it. Opening happens on that thread
/// because it can hang. Returns once the output is open, and fails if opening fails or times out.
pub(crate) fn start_writer<T>(
    name: &str,
    open: impl FnOnce() -> io::Result<T> + Send + 'static,
    write: impl FnOnce(T) + Send + 'static,
) -> io::Result<()> {
    let (opened, outcome) = sync_channel(1);
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(move || match open() {
        Ok(output) => {
            let _ = opened.send(Ok(()));
            write(output);
        }
        Err(error) => drop(opened.send(Err(error))),
    })?;
    let late = |_| Err(ErrorKind::TimedOut.into());
    outcome.recv_timeout(LOG_OPEN_TIMEOUT).unwrap_or_else(late)
}

/// When a file is rotated, and what happens to the rotated files.
#[derive(Debug, Clone)]
pub(crate) struct Rotation {
    /// The size in bytes at which a file is rotated.
    pub(crate) file_bytes: u64,
    /// The Unix permissions with which the log file is first created. After a rotation, the new file inherits
    /// the old one's, which the operator may have changed.
    pub(crate) mode: u32,
    /// The naming scheme (numbered or dated) and the retention of rotated log files.
    pub(crate) older: Older,
}

/// How rotated files are named and kept.
#[derive(Debug, Clone)]
pub(crate) enum Older {
    /// Keeps the given number of rotated files: `FILE.1`, `FILE.2` and so on.
    Numbered(u32),
    /// Rotated files have the timestamp of their rotation in their names.
    Dated(Dated),
}

/// The log file that is currently written, and that is rotated when it is full.
pub(crate) struct RotatingFile {
    path: PathBuf,
    file: File,
    length: u64,
    /// The length in bytes at which the current file is rotated. It is raised after a failed rotation.
    max_length: u64,
    rotation: Rotation,
    /// The background thread that compresses and deletes rotated log files.
    tidying: Option<JoinHandle<()>>,
}

impl RotatingFile {
    pub(crate) fn open(path: &Path, rotation: Rotation) -> io::Result<Self> {
        let file = open(path, rotation.mode)?;
        // A terminal or a pipe cannot be renamed, and a symbolic link should not be.
        let may_rotate = path.symlink_metadata()?.is_file();
        Ok(Self {
            path: path.to_owned(),
            length: file.metadata()?.len(),
            file,
            max_length: if may_rotate {
                rotation.file_bytes
            } else {
                u64::MAX
            },
            rotation,
            tidying: None,
        })
    }

    /// Appends whole lines, and advances `lines` past the lines that were written.
    pub(crate) fn append(&mut self, lines: &mut &[u8]) -> io::Result<()> {
        // A failed rotation is not repeated for the same line.
        let mut has_rotated = false;
        while !lines.is_empty() {
            let room = self.max_length.saturating_sub(self.length);
            let fitting = match lines.get(..usize::try_from(room).unwrap_or(usize::MAX)) {
                Some(part) => end_of_line(part.iter().rposition(|byte| *byte == b'\n')),
                None => lines.len(),
            };
            let count = match fitting {
                0 if self.length > 0 && !std::mem::replace(&mut has_rotated, true) => {
                    if let Err(error) = self.rotate() {
                        let path = self.path.display();
                        tracing::error!("cannot begin a new file, so {path} grows: {error}");
                        self.max_length = self.length.saturating_add(self.rotation.file_bytes);
                    }
                    continue;
                }
                // This line is longer than a file may be.
                0 => end_of_line(lines.iter().position(|byte| *byte == b'\n')).max(1),
                count => count,
            };
            let (part, rest) = lines.split_at(count);
            if let Err(error) = self.file.write_all(part) {
                // Removes a partly written line. This fails for pipes, which have no length.
                let _ = self.file.set_len(self.length);
                return Err(error);
            }
            self.length += count as u64;
            *lines = rest;
            has_rotated = false;
        }
        Ok(())
    }

    /// Starts a new file, and removes the oldest one if there are too many.
    fn rotate(&mut self) -> io::Result<()> {
        let named = |end: &str| self.path.with_added_extension(end);
        // The new file is created first, so that the old files stay as they are if that fails.
        let new = named("new");
        let full = named("full");
        let mode = self.file.metadata()?.permissions().mode() & 0o777;
        let file = open(&new, mode)?;
        rename(&self.path, &full)?;
        rename(&new, &self.path)?;
        self.file = file;
        self.length = 0;
        self.max_length = self.rotation.file_bytes;
        match &self.rotation.older {
            Older::Numbered(count) => {
                for age in (1..*count).rev() {
                    rename(&named(&age.to_string()), &named(&(age + 1).to_string()))?;
                }
                rename(&full, &named("1"))
            }
            Older::Dated(dated) => {
                rename(&full, &dated.new_name(&self.path))?;
                if self.tidying.as_ref().is_none_or(JoinHandle::is_finished) {
                    self.tidying = Some(dated.tidy_up(&self.path)?);
                }
                Ok(())
            }
        }
    }
}

fn end_of_line(newline: Option<usize>) -> usize {
    newline.map_or(0, |at| at + 1)
}

fn open(path: &Path, mode: u32) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.append(true).create(true).mode(mode).open(path)
}

/// Renames a file if it exists.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    match std::fs::rename(from, to) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
