//! Writes files completely or not at all.
//!
//! A file is written as `NAME.part`, and gets its name when it is complete and synced. The rename
//! replaces only regular files. A symbolic link is kept, and its target is replaced. A pipe, a
//! device or `/dev/stdout` is written directly.

use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// Maximum number of symbolic links to follow, as in Linux.
const MAX_LINKS: usize = 40;

/// The destination that a path resolves to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// A regular file, which may not exist yet. All links are resolved.
    File(PathBuf),
    /// A target that is not a regular file: it takes the content but cannot be replaced.
    Stream(PathBuf),
}

impl Target {
    /// Follows all links of `path`.
    pub fn of(path: &Path) -> io::Result<Self> {
        let mut path = std::path::absolute(path)?;
        for _ in 0..MAX_LINKS {
            let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
                return Err(io::ErrorKind::IsADirectory.into());
            };
            path = parent.canonicalize()?.join(name);
            let kind = match path.symlink_metadata() {
                Ok(metadata) => metadata.file_type(),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    return Ok(Self::File(path));
                }
                Err(error) => return Err(error),
            };
            if kind.is_dir() {
                return Err(io::ErrorKind::IsADirectory.into());
            }
            // Do not resolve links in `/proc`: they lead to open files, which may have no name.
            if !kind.is_symlink() || path.starts_with("/proc") {
                return Ok(if kind.is_file() {
                    Self::File(path)
                } else {
                    Self::Stream(path)
                });
            }
            path = path.with_file_name(fs::read_link(&path)?);
        }
        Err(io::ErrorKind::TooManyLinks.into())
    }
}

/// A file that is being written. A regular file keeps its old content unless [`Output::finish`] is
/// called.
#[derive(Debug)]
pub enum Output {
    /// A regular file: the new content, and the path that it gets.
    File(NamedTempFile, PathBuf),
    /// A pipe, a device or an open file.
    Stream(File),
}

impl Output {
    /// Opens the file that `path` leads to. A regular file gets the permissions `mode`.
    pub fn create(path: &Path, mode: u32) -> io::Result<Self> {
        let path = match Target::of(path)? {
            Target::Stream(path) => return open_stream(&path).map(Self::Stream),
            Target::File(path) => path,
        };
        let parent = path.parent().unwrap_or(Path::new("/"));
        let mut name = path.file_name().unwrap_or_default().to_owned();
        name.push(".part");
        remove_interrupted(&parent.join(&name))?;
        let file = tempfile::Builder::new()
            .prefix(&name)
            .rand_bytes(0)
            .permissions(Permissions::from_mode(mode))
            .tempfile_in(parent)?;
        // The lock tells other processes that the file is being written. A failure is ignored,
        // because some file systems have no locks.
        let _ = file.as_file().try_lock();
        Ok(Self::File(file, path))
    }

    /// Returns the file, to write to it.
    pub fn file(&self) -> &File {
        match self {
            Self::File(file, _) => file.as_file(),
            Self::Stream(file) => file,
        }
    }

    /// Syncs a regular file and gives it its name.
    pub fn finish(self) -> io::Result<()> {
        let Self::File(file, path) = self else {
            return Ok(());
        };
        file.as_file().sync_all()?;
        file.persist(&path)?;
        File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()
    }
}

/// Removes the file of an interrupted run. Fails if another process still writes it.
fn remove_interrupted(path: &Path) -> io::Result<()> {
    if let Ok(file) = OpenOptions::new().write(true).open(path)
        && let Err(TryLockError::WouldBlock) = file.try_lock()
    {
        let text = format!("another process is writing {}", path.display());
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, text));
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Opens a pipe, a device or an open file for writing. An open file keeps its content, as with
/// `>> file` in a shell.
pub(crate) fn open_stream(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).open(path)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::symlink;

    use super::*;

    fn write(path: &Path, text: &str) {
        let output = Output::create(path, 0o600).unwrap();
        output.file().write_all(text.as_bytes()).unwrap();
        output.finish().unwrap();
    }

    #[test]
    fn writing_to_a_symlink_replaces_its_target_and_keeps_the_link() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir(at("disk")).unwrap();
        symlink("disk/backup", at("first")).unwrap();
        symlink(at("first"), at("second")).unwrap();
        for text in ["new", "replaced"] {
            write(&at("second"), text);
            assert_eq!(fs::read_to_string(at("disk/backup")).unwrap(), text);
        }
        assert!(at("first").is_symlink() && at("second").is_symlink());
        assert_eq!(fs::read_dir(at("disk")).unwrap().count(), 1);
    }

    #[test]
    fn an_unfinished_output_file_is_removed_and_leaves_the_existing_file_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        write(&path, "whole");
        let output = Output::create(&path, 0o600).unwrap();
        output.file().write_all(b"half").unwrap();
        drop(output);
        assert_eq!(fs::read_to_string(&path).unwrap(), "whole");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_leftover_part_file_is_replaced_unless_another_process_is_writing_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(dir.path().join("file.part"), "half").unwrap();
        write(&path, "whole");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        let first = Output::create(&path, 0o600).unwrap();
        let error = Output::create(&path, 0o600).unwrap_err().to_string();
        assert!(error.contains("another process is writing"), "{error}");
        first.file().write_all(b"first").unwrap();
        first.finish().unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "first");
    }

    #[test]
    fn output_to_a_file_descriptor_or_a_device_is_written_without_a_temporary_file() {
        let file = NamedTempFile::new().unwrap();
        let descriptor = std::os::fd::AsRawFd::as_raw_fd(file.as_file());
        for text in ["earlier ", "content"] {
            write(Path::new(&format!("/dev/fd/{descriptor}")), text);
        }
        assert_eq!(fs::read_to_string(file.path()).unwrap(), "earlier content");
        let output = Output::create(Path::new("/dev/null"), 0o600).unwrap();
        assert!(matches!(output, Output::Stream(_)));
    }

    #[test]
    fn a_directory_or_a_symlink_loop_is_refused_as_an_output_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("circle");
        symlink("circle", &path).unwrap();
        for path in [&path, dir.path(), Path::new("/")] {
            assert!(Target::of(path).is_err());
        }
    }
}
