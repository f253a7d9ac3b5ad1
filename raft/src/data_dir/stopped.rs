//! Opens the files of a member that is not running.

use std::sync::Arc;

use varve_engine::mvcc::Store;
use varve_engine::wal::{WalReader, inspect};

use crate::config::Config;
use crate::data_dir::member_file::{self, MEMBER_FILE};
use crate::data_dir::store_files::StoreFiles;
use crate::data_dir::{self, log_dir, owner};
use crate::error::RaftError;
use crate::log::replay::{Replay, Replayed};
use crate::membership::Membership;

/// The files of a stopped member.
pub(crate) struct StoppedMember {
    /// The member's key-value store as of its last checkpoint. Later log entries are not applied to it.
    pub(crate) store: Store,
    pub(crate) membership: Arc<Membership>,
    pub(crate) replayed: Replayed,
    pub(crate) reader: WalReader,
}

/// Reads the log and opens the store. Fails if the directory has no member, or a removed one.
pub(crate) fn open(config: &Config) -> Result<StoppedMember, RaftError> {
    let disk = &config.disk;
    let path = config.data_dir.join(MEMBER_FILE);
    if !disk.exists(&path)? {
        return Err(RaftError::Inconsistent(format!(
            "{} is missing",
            path.display()
        )));
    }
    let owner = member_file::read(&**disk, &path)?;
    if owner.is_removed {
        return Err(owner::removed(config, owner.identity));
    }
    log_dir::check(config, &owner)?;
    let mut replay = Replay::new(config.log_cache_bytes);
    let visit = &mut |lsn, kind, payload: &[u8]| replay.visit(lsn, kind, payload);
    let reader = inspect::reader(&**disk, &log_dir::wal_dir(config), owner.identity, visit);
    let reader = reader.map_err(|error| log_dir::explain(config, owner.identity, error))?;
    let replayed = replay.finish(reader.clone())?;
    let replayed = replayed.ok_or_else(|| RaftError::Inconsistent("it is empty".to_owned()))?;
    let files = StoreFiles::of(config);
    let store = data_dir::open_store(&files, &replayed.marker)?;
    let store = data_dir::fit_to_log(store, &replayed)?;
    let membership = data_dir::membership(&store, &replayed.marker)?;
    Ok(StoppedMember {
        store,
        membership,
        replayed,
        reader,
    })
}
