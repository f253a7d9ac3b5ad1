//! The file system behind the FUSE mount: names, contents, and whether there is power.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::io::Errno;
use varve_engine::disk::sim::Rng;

use super::content::{FileContent, SyncMark};
use super::names::{Name, Names};
use super::{Keeps, Lost};

/// The simulated power supply. Syncs succeed only while it is on.
#[derive(Debug, Default)]
pub(super) struct Power {
    state: Mutex<PowerState>,
    changed: Condvar,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum PowerState {
    #[default]
    On,
    /// The power is cut, and syncs hang.
    Cut,
    /// The power is still off, and syncs now fail. This lets the killed process, which was blocked
    /// in a sync, exit.
    Released,
}

impl Power {
    pub(super) fn cut(&self) {
        *self.state.lock() = PowerState::Cut;
    }

    pub(super) fn release(&self) {
        let mut state = self.state.lock();
        if *state == PowerState::Cut {
            *state = PowerState::Released;
        }
        drop(state);
        self.changed.notify_all();
    }

    pub(super) fn restore(&self) {
        *self.state.lock() = PowerState::On;
    }

    /// Runs `action` if there is power, and returns whether it ran. The power cannot be cut
    /// meanwhile.
    fn if_on(&self, action: impl FnOnce()) -> bool {
        let state = self.state.lock();
        let is_on = *state == PowerState::On;
        if is_on {
            action();
        }
        is_on
    }

    /// Blocks a sync that started after the power cut until hanging syncs are released. Returns the
    /// error for that sync.
    fn fail_when_released(&self) -> io::Error {
        let mut state = self.state.lock();
        while *state == PowerState::Cut {
            self.changed.wait(&mut state);
        }
        Errno::IO.into()
    }
}

/// Attributes of a file or directory, for stat(2).
#[derive(Debug, Clone, Copy)]
pub(super) struct Attributes {
    pub(super) is_directory: bool,
    pub(super) length: u64,
    pub(super) blocks: u64,
    pub(super) mode: u32,
}

/// The state of one simulated file system. File contents are stored in backing files that are named
/// by inode number. Directories and undo data are in memory.
#[derive(Debug)]
pub(super) struct Image {
    folder: PathBuf,
    names: Mutex<Names>,
    files: Mutex<BTreeMap<u64, Arc<FileContent>>>,
    /// The simulated power supply, which decides whether syncs succeed. Its lock is taken last: after
    /// [`Self::names`], [`Self::files`] and the lock of a [`FileContent`], in that order.
    power: Power,
}

impl Image {
    /// Returns an empty file system whose backing files go into `folder`.
    pub(super) fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            names: Mutex::default(),
            files: Mutex::default(),
            power: Power::default(),
        }
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(super) fn power(&self) -> &Power {
        &self.power
    }

    /// Locks the directory tree. Do not hold the lock during an operation on the underlying disk.
    pub(super) fn names(&self) -> MutexGuard<'_, Names> {
        self.names.lock()
    }

    pub(super) fn file(&self, inode: u64) -> io::Result<Arc<FileContent>> {
        let file = self.files.lock().get(&inode).cloned();
        file.ok_or_else(|| match self.names().directory_mode(inode) {
            Some(_) => Errno::ISDIR.into(),
            None => Errno::NOENT.into(),
        })
    }

    pub(super) fn attributes(&self, inode: u64) -> io::Result<Attributes> {
        if let Some(mode) = self.names().directory_mode(inode) {
            return Ok(Attributes {
                is_directory: true,
                length: 4096,
                blocks: 8,
                mode,
            });
        }
        let metadata = self.file(inode)?.file().metadata()?;
        Ok(Attributes {
            is_directory: false,
            length: metadata.len(),
            blocks: std::os::unix::fs::MetadataExt::blocks(&metadata),
            mode: metadata.permissions().mode() & 0o7777,
        })
    }

    pub(super) fn set_mode(&self, inode: u64, mode: u32) -> io::Result<()> {
        let mode = mode & 0o7777;
        if self.names().directory_mode(inode).is_some() {
            self.names().set_directory_mode(inode, mode);
            return Ok(());
        }
        let file = self.file(inode)?;
        file.file()
            .set_permissions(std::fs::Permissions::from_mode(mode))
    }

    pub(super) fn lookup(&self, parent: u64, name: &OsStr) -> io::Result<u64> {
        let found = self.names().find(parent, name);
        found.ok_or_else(|| Errno::NOENT.into())
    }

    /// Creates a file and returns its inode.
    pub(super) fn create(&self, parent: u64, name: &OsStr, mode: u32) -> io::Result<u64> {
        let inode = self.names().next_inode();
        let path = self.path(inode);
        let file = self.retry_with_space(|| FileContent::create(&path))?;
        let mode = std::fs::Permissions::from_mode(mode & 0o7777);
        file.file().set_permissions(mode)?;
        // Insert the file while the names are locked, so that both appear together.
        let mut names = self.names();
        self.files.lock().insert(inode, Arc::new(file));
        names.change(None, Some((parent, name)), inode);
        Ok(inode)
    }

    pub(super) fn make_directory(&self, parent: u64, name: &OsStr, mode: u32) -> io::Result<u64> {
        let mut names = self.names();
        let inode = names.next_inode();
        names.make_directory(inode, mode & 0o7777);
        names.change(None, Some((parent, name)), inode);
        Ok(inode)
    }

    pub(super) fn remove(&self, parent: u64, name: &OsStr, directory: bool) -> io::Result<()> {
        let mut names = self.names();
        let inode = names.find(parent, name).ok_or(Errno::NOENT)?;
        check_removable(&names, inode, directory)?;
        names.change(Some((parent, name)), None, inode);
        Ok(())
    }

    pub(super) fn rename(&self, from: Name<'_>, to: Name<'_>, may_replace: bool) -> io::Result<()> {
        let mut names = self.names();
        let inode = names.find(from.0, from.1).ok_or(Errno::NOENT)?;
        if let Some(replaced) = names.find(to.0, to.1) {
            if !may_replace {
                return Err(Errno::EXIST.into());
            }
            check_removable(&names, replaced, names.directory_mode(inode).is_some())?;
        }
        names.change(Some(from), Some(to), inode);
        Ok(())
    }

    /// Runs an action that needs space. If the disk is full, frees the space of removed files and
    /// tries again, as a full ext4 does by committing its journal.
    pub(super) fn retry_with_space<T>(
        &self,
        mut action: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        match action() {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                let committed = {
                    let mut names = self.names();
                    self.power.if_on(|| names.all_synced())
                };
                if committed && self.collect()? > 0 {
                    action()
                } else {
                    Err(error)
                }
            }
            result => result,
        }
    }

    /// Does fsync(2) of a file.
    pub(super) fn sync(&self, inode: u64) -> io::Result<()> {
        let file = self.file(inode)?;
        let mark = file.mark();
        file.file().sync_data()?;
        let mut is_done = false;
        file.synced(mark, |action| is_done = self.power.if_on(action));
        self.done_or_cut(is_done)
    }

    /// Makes the O_DSYNC write that `mark` covers durable, and no other write.
    pub(super) fn sync_range(
        &self,
        inode: u64,
        offset: u64,
        length: u64,
        mark: SyncMark,
    ) -> io::Result<()> {
        let file = self.file(inode)?;
        file.file().sync_data()?;
        let mut is_done = false;
        let range = offset..offset + length;
        file.range_synced(mark, &range, |action| is_done = self.power.if_on(action));
        self.done_or_cut(is_done)
    }

    /// Does fsync(2) of a directory.
    pub(super) fn sync_directory(&self, inode: u64) -> io::Result<()> {
        let is_done = {
            let mut names = self.names();
            self.power.if_on(|| names.synced(inode))
        };
        self.done_or_cut(is_done)?;
        self.collect()?;
        Ok(())
    }

    fn done_or_cut(&self, is_done: bool) -> io::Result<()> {
        if !is_done {
            return Err(self.power.fail_when_released());
        }
        Ok(())
    }

    /// Drops `count` of the kernel's references to an inode.
    pub(super) fn forget(&self, inode: u64, count: u64) {
        self.names().forget(inode, count);
        // Files that cannot be removed now are removed after the next sync of a directory.
        let _ = self.collect();
    }

    /// Removes the backing files of inodes that are neither linked nor open, and returns their
    /// number.
    fn collect(&self) -> io::Result<usize> {
        let gone: Vec<u64> = {
            let mut names = self.names();
            let in_use = names.in_use();
            names.retain_directories(&in_use);
            let mut files = self.files.lock();
            let is_gone =
                |inode: &u64, file: &mut _| !in_use.contains(inode) && Arc::strong_count(file) == 1;
            let gone = files.extract_if(.., is_gone);
            gone.map(|(inode, _)| inode).collect()
        };
        for inode in &gone {
            std::fs::remove_file(self.path(*inode))?;
        }
        Ok(gone.len())
    }

    fn path(&self, inode: u64) -> PathBuf {
        self.folder.join(inode.to_string())
    }

    /// Undoes unsynced changes at random. Nothing may use the file system meanwhile.
    pub(super) fn lose(&self, rng: &mut Rng, keeps: Keeps) -> io::Result<Lost> {
        let mut lost = Lost::default();
        let files: Vec<_> = self.files.lock().values().cloned().collect();
        for file in files {
            lost.bytes += file.lose(rng, keeps)?;
        }
        lost.names = self.names().lose(rng, keeps);
        self.collect()?;
        Ok(lost)
    }
}

fn check_removable(names: &Names, inode: u64, directory: bool) -> io::Result<()> {
    match (names.directory_mode(inode).is_some(), directory) {
        (true, false) => Err(Errno::ISDIR.into()),
        (false, true) => Err(Errno::NOTDIR.into()),
        (true, true) if names.list(inode).is_some_and(|names| !names.is_empty()) => {
            Err(Errno::NOTEMPTY.into())
        }
        _ => Ok(()),
    }
}
