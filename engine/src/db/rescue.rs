//! Copies the readable keys of a damaged store into a new directory.

use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::Path;

use super::directory::Access;
use super::error::{DbError, Result};
use super::options::Options;
use super::table::{NAMED, Span, UNNAMED};
use super::{Kv, backup, identity};
use crate::backend::{Applied, Listed, TreeId, break_on_error};
use crate::layered::{LayeredStore, Loss};
#[cfg(feature = "revisions")]
use crate::mvcc::Store;
use crate::wal::WalError;

#[cfg(feature = "revisions")]
impl super::Db {
    /// Copies every readable key of the damaged store in `dir` into the new directory `to`. The
    /// store must be closed, and is not changed. Keys keep their revisions and leases, but the copy
    /// has no history. If the log is damaged or lost, the copy has the writes before the first
    /// one that only the damaged part had.
    ///
    /// # Errors
    /// [`DbError::Incomplete`] if keys are lost. It names them, and the copy is complete otherwise.
    /// Also returns the errors of [`Self::open_read_only`] and [`Self::backup`], except for damage.
    pub fn rescue(dir: impl AsRef<Path>, to: impl AsRef<Path>, options: Options) -> Result<()> {
        let (db, mut lost) = open(|access| Self::new(access, dir.as_ref(), options.clone()))?;
        let damaged = Store::open(db.backend().clone())?;
        backup::write(to.as_ref(), &options, identity::DB, |copy| {
            let mut copy = Store::open(copy.clone())?;
            lost.extend(damaged.rescue(&mut copy, Applied::default())?);
            Ok(())
        })?;
        outcome(lost)
    }
}

impl Kv {
    /// Copies every readable key of all tables of the damaged store in `dir` into the new directory
    /// `to`. The store must be closed, and is not changed.
    ///
    /// # Errors
    /// Returns the errors of [`Db::rescue`](super::Db::rescue).
    pub fn rescue(dir: impl AsRef<Path>, to: impl AsRef<Path>, options: Options) -> Result<()> {
        let (kv, mut lost) = open(|access| Self::new(access, dir.as_ref(), options.clone()))?;
        backup::write(to.as_ref(), &options, identity::KV, |copy| {
            lost.extend(copy_readable(kv.backend(), UNNAMED, copy)?);
            let in_tables = copy_readable(kv.backend(), NAMED, copy)?;
            lost.extend(in_tables.into_iter().map(Box::new).map(Loss::InTables));
            Ok(())
        })?;
        outcome(lost)
    }
}

/// Opens a store for reading, if necessary with a part of its log. Also returns that loss.
fn open<S>(open_with: impl Fn(Access<'_>) -> Result<S>) -> Result<(S, Vec<Loss>)> {
    match open_with(Access::Read) {
        Err(error) if may_lack_log(&error) => {
            let store = open_with(Access::Salvage).map_err(|_| error)?;
            Ok((store, vec![Loss::LastWrites]))
        }
        opened => Ok((opened?, Vec::new())),
    }
}

fn may_lack_log(error: &DbError) -> bool {
    match error {
        DbError::Wal(WalError::Disk(_)) | DbError::Inconsistent { .. } => true,
        DbError::Wal(error) => error.is_damage(),
        DbError::Io { source, .. } => source.kind() == ErrorKind::NotFound,
        _ => false,
    }
}

fn outcome(lost: Vec<Loss>) -> Result<()> {
    if lost.is_empty() {
        return Ok(());
    }
    Err(DbError::Incomplete { lost })
}

fn copy_readable(damaged: &LayeredStore, tree: TreeId, copy: &LayeredStore) -> Result<Vec<Loss>> {
    let state = damaged.snapshot()?;
    let own = Span::of_values(tree);
    let mut loader = backup::Loader::new(copy, tree);
    let mut lost = Vec::new();
    let mut visit = |listed: Listed<'_>| {
        match listed {
            Listed::Lost(span) if own.range().contains(&span.start) => {
                lost.push(Loss::Keys(span.clone()));
            }
            Listed::Key(key) if own.range().contains(key) => match state.get(tree, key) {
                Err(error) if error.is_damage() => lost.push(Loss::Key(key.to_vec())),
                value => loader.push(key, &value?.unwrap_or_default())?,
            },
            _ => return Ok(ControlFlow::Break(())),
        }
        Ok::<_, DbError>(ControlFlow::Continue(()))
    };
    let mut failed = Ok(());
    damaged.list_keys(tree, &mut |listed| {
        break_on_error(visit(listed), &mut failed)
    })?;
    failed.and_then(|()| loader.flush()).map(|()| lost)
}
