//! Hot backups: a copy of one state, as a new store with an empty log.
//!
//! Invariant: the copy is renamed to its final path only when all of it is durable.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use super::directory::store_path;
use super::error::{DbError, Result};
use super::identity;
use super::options::Options;
use super::recovery::{needs_new_format, with_compression};
use super::settings::StoreSettings;
use super::table::{NAMED, Span, UNNAMED};
use crate::backend::{Applied, MAX_TREES, PackedEntries, Snapshot, TreeId};
use crate::compression::compressed::{self, Compression};
use crate::disk::psync::PsyncDisk;
use crate::engines::{self, memory};
use crate::layered::LayeredStore;
#[cfg(feature = "revisions")]
use crate::mvcc::check_not_lost;
use crate::tuning::{LOAD_BATCH_BYTES, LOAD_CHECKPOINT_BYTES};
use crate::wal::{Identity, Wal, WalConfig};

/// Copies `state` into the new directory `to`, as [`super::Db::backup`].
pub(super) fn of_state(
    state: &dyn Snapshot,
    to: &Path,
    options: &Options,
    identity: Identity,
) -> Result<()> {
    let is_kv = identity == identity::KV;
    let trees = (0..MAX_TREES as u8).map(TreeId);
    write(to, options, identity, |copy| {
        for tree in trees.filter(|tree| !is_kv || matches!(*tree, UNNAMED | NAMED)) {
            let mut loader = Loader::new(copy, tree);
            for entry in Span::of_values(tree).entries(state) {
                let (key, value) = entry?;
                #[cfg(feature = "revisions")]
                check_not_lost(tree, &key, &value)?;
                loader.push(&key, &value)?;
            }
            loader.flush()?;
        }
        Ok(())
    })
}

/// Creates a store in the new directory `to`, which gets its entries from `load`.
pub(super) fn write(
    to: &Path,
    options: &Options,
    identity: Identity,
    load: impl FnOnce(&LayeredStore) -> Result<()>,
) -> Result<()> {
    // Resolves the path once, because another thread may change the working directory during the
    // backup.
    let to = &std::path::absolute(to).map_err(|source| DbError::io("back up to", to, source))?;
    let refused = |kind, why| Err(DbError::io("back up to", to, io::Error::new(kind, why)));
    let (_, options) = &StoreSettings::take_from(options)?;
    if options.engine == memory::NAME {
        return refused(ErrorKind::Unsupported, "the engine memory has no files");
    }
    if to.symlink_metadata().is_ok() {
        return refused(ErrorKind::AlreadyExists, "it exists; name a new directory");
    }
    let partial = to.with_added_extension("partial");
    let made = fs::DirBuilder::new().mode(0o700).create(&partial);
    made.map_err(|source| DbError::io("create", &partial, source))?;
    let finished = fill(&partial, options, identity, load).and_then(|()| {
        let renamed = File::open(&partial).and_then(|dir| {
            dir.sync_all()?;
            fs::rename(&partial, to)?;
            File::open(to.join(".."))?.sync_all()
        });
        renamed.map_err(|source| DbError::io("back up to", to, source))
    });
    finished.inspect_err(|_| drop(fs::remove_dir_all(&partial)))
}

/// Creates the store and the log in `dir`.
fn fill(
    dir: &Path,
    options: &Options,
    identity: Identity,
    load: impl FnOnce(&LayeredStore) -> Result<()>,
) -> Result<()> {
    let disk = Arc::new(PsyncDisk::new());
    let name = engines::registry::named(&options.engine)?;
    let copy = engines::open_uncompressed(name, &*disk, &store_path(dir, name), &options.backend)?;
    let mut tag = None;
    if identity == identity::KV && options.compression()? != Compression::None {
        tag = Some(compressed::create_tag(&*copy)?);
    }
    let copy = with_compression(copy, options, identity, tag)?;
    load(&copy)?;
    copy.checkpoint()?;
    let wal_dir = dir.join("wal");
    let config = WalConfig::default();
    let (mut wal, _) = Wal::open_growing(0, disk, &wal_dir, config, identity, &mut |_, _, _| {})?;
    if needs_new_format(&*copy.snapshot()?, options, tag)? {
        wal.raise_format_for_compression()?;
    }
    Ok(())
}

/// Appends sorted entries to one tree of a new store, in batches.
pub(super) struct Loader<'l> {
    copy: &'l LayeredStore,
    tree: TreeId,
    part: PackedEntries,
    /// Bytes that were appended since the last checkpoint.
    new_bytes: usize,
}

impl<'l> Loader<'l> {
    pub(super) fn new(copy: &'l LayeredStore, tree: TreeId) -> Self {
        Self {
            copy,
            tree,
            part: PackedEntries::default(),
            new_bytes: 0,
        }
    }

    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.part.push(key, value);
        if self.part.bytes() >= LOAD_BATCH_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) -> Result<()> {
        if self.part.count() == 0 {
            return Ok(());
        }
        let mut batch = self.copy.begin()?;
        batch.append(self.tree, &Vec::from_iter(self.part.iter()))?;
        batch.publish(Applied::default())?;
        self.new_bytes += self.part.bytes();
        self.part.clear();
        if self.new_bytes >= LOAD_CHECKPOINT_BYTES {
            self.copy.checkpoint()?;
            self.new_bytes = 0;
        }
        Ok(())
    }
}
