//! Copies the readable keys of a damaged store into a new directory.

use std::ops::ControlFlow;
use std::path::Path;

use super::error::{DbError, Result};
use super::options::Options;
use super::table::{NAMED, Span, UNNAMED};
use super::{Kv, backup, identity};
use crate::backend::{Applied, Listed, TreeId, break_on_error};
use crate::layered::{LayeredStore, Loss};
#[cfg(feature = "revisions")]
use crate::mvcc::Store;

#[cfg(feature = "revisions")]
impl super::Db {
    /// Copies every readable key of the damaged store in `dir` into the new directory `to`. The
    /// store must be closed, and is not changed. Keys keep their revisions and leases, but the copy
    /// has no history.
    ///
    /// # Errors
    /// [`DbError::Incomplete`] if keys are lost. It names them, and the copy is complete otherwise.
    /// Also returns the errors of [`Self::open_read_only`] and [`Self::backup`], except for damage.
    pub fn rescue(dir: impl AsRef<Path>, to: impl AsRef<Path>, options: Options) -> Result<()> {
        let db = Self::open_read_only(dir, options.clone())?;
        let damaged = Store::open(db.backend().clone())?;
        let mut lost = Vec::new();
        backup::write(to.as_ref(), &options, identity::DB, |copy| {
            let mut copy = Store::open(copy.clone())?;
            lost = damaged.rescue(&mut copy, Applied::default())?;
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
        let kv = Self::open_read_only(dir, options.clone())?;
        let mut lost = Vec::new();
        backup::write(to.as_ref(), &options, identity::KV, |copy| {
            lost = copy_readable(kv.backend(), UNNAMED, copy)?;
            let in_tables = copy_readable(kv.backend(), NAMED, copy)?;
            lost.extend(in_tables.into_iter().map(Box::new).map(Loss::InTables));
            Ok(())
        })?;
        outcome(lost)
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
