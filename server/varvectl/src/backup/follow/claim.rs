//! Keeps two backup processes from writing to one directory, and notices when the directory is
//! replaced.
//!
//! A file lock rejects the second process. The lock may not work across hosts, so each process also
//! keeps an empty file in the directory, and removes the files of all others. A process whose file
//! is gone stops writing.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::backup::chain::{cannot, names};
use crate::backup::name::random_id;
use crate::failure::{CtlResult, bail};

/// A backup process's exclusive claim to write to a directory.
pub(super) struct Claim {
    directory: PathBuf,
    locked: File,
    own_file: PathBuf,
}

impl Claim {
    /// Creates the directory, and takes it over.
    pub(super) fn take(directory: &Path) -> CtlResult<Self> {
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory);
        let locked = created.and_then(|()| File::open(directory));
        let locked = locked.map_err(cannot("create the directory", directory))?;
        // Errors other than a held lock are ignored, because some file systems have no locks.
        if let Err(TryLockError::WouldBlock) = locked.try_lock() {
            let name = directory.display();
            bail!("another `snapshot follow` writes to {name}; stop it first");
        }
        for other in claims(directory)? {
            // Ignore errors, because the backup process that owns the file may have removed it
            // meanwhile.
            let _ = fs::remove_file(directory.join(other));
        }
        let own_file = directory.join(format!("follower-{:08x}.part", random_id()));
        File::create_new(&own_file).map_err(cannot("write to", directory))?;
        Ok(Self {
            directory: directory.to_owned(),
            locked,
            own_file,
        })
    }

    /// Returns false if the directory was removed, or another one is mounted in its place. Fails if
    /// another backup process has taken it over.
    pub(super) fn holds(&self) -> CtlResult<bool> {
        // After a file system error the claim counts as held, because the error says nothing about
        // the owner.
        if self.own_file.try_exists().unwrap_or(true) {
            return Ok(true);
        }
        let identity = |it: fs::Metadata| (it.dev(), it.ino());
        let locked = self.locked.metadata().map(identity).ok();
        let is_same = locked == self.directory.metadata().map(identity).ok();
        if is_same && claims(&self.directory).is_ok_and(|others| !others.is_empty()) {
            bail!(
                "another `snapshot follow` has taken over {}, perhaps on another host; give each \
                 follower a directory of its own",
                self.directory.display()
            );
        }
        Ok(false)
    }
}

fn claims(directory: &Path) -> CtlResult<Vec<String>> {
    names(directory, |name| {
        let id = name.strip_prefix("follower-")?.strip_suffix(".part")?;
        u32::from_str_radix(id, 16).ok().map(|_| name.to_owned())
    })
}
