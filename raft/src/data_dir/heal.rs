//! Replaces a damaged member without an operator.
//!
//! A member with damaged files ([`RaftError::is_damage`]) may have lost entries that it
//! acknowledged, or a vote that it gave. It must never act under its old id again. So the cluster
//! removes that id and adds a learner with a new id in its place. The learner gets all data from
//! the leader.
//!
//! | step | what it does | after a crash here |
//! |---|---|---|
//! | 1. [`Healing::begin`] | Writes the healing file with the old id, the new id and the damage. | The next start continues with the same new id. |
//! | 2. [`Healing::set_aside`] | Moves the damaged files into a directory next to them. The member can no longer vote or acknowledge. | The next start moves the rest. |
//! | 3. [`Change::Replace`] | Asks the cluster to replace the old id. | The next start asks again. The cluster accepts a repeated request. |
//! | 4. [`Healing::finish`] | Writes the member file with the new id and removes the healing file. | The next start removes the healing file. |
//! | 5. start | Starts as a learner without a log and gets a snapshot. | As for any joining member. |
//!
//! The node never deletes damaged files. After [`MAX_SET_ASIDE`] sets of them a member does not
//! heal any more, because the disk itself is probably bad and would fill up.
//!
//! [`Change::Replace`]: crate::Change::Replace

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use varve_engine::disk::Disk;
use varve_engine::mvcc::Store;
use varve_engine::wal::Identity;

use crate::config::Config;
use crate::data_dir;
use crate::data_dir::layout::is_file_of_log;
use crate::data_dir::member_file::{self, MEMBER_FILE, Owner};
use crate::data_dir::meta;
use crate::data_dir::store_files::StoreFiles;
use crate::data_dir::whole_file;
use crate::error::RaftError;
use crate::membership::Membership;
use crate::membership::identity;
use crate::paths::{HEALING_FILE, REMOVED, SET_ASIDE};

const FIRST_LINE: &str = "varve healing 1";
/// Maximum number of quarantine directories, each with the corrupt files from one automatic repair. At this
/// limit the member refuses further repairs, because its disk is probably faulty.
const MAX_SET_ASIDE: usize = 3;

/// The unfinished replacement of a damaged member, as saved in the healing file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Healing {
    /// The id of the damaged member's cluster.
    pub cluster_id: u64,
    /// The id of the damaged member that is being replaced.
    pub damaged_id: u64,
    /// The new member id under which this node rejoins the cluster.
    pub fresh_id: u64,
    /// A one-line description of the damage that was found.
    pub reason: String,
    /// Peer URLs of the other members, at which the replacement of the damaged member can be requested.
    pub peer_urls: Vec<String>,
    /// The name of the subdirectory into which the damaged member's files are moved.
    directory: String,
}

/// A member with damaged files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Damaged {
    /// The id of the damaged member's cluster.
    pub cluster_id: u64,
    /// The id of the damaged member.
    pub member_id: u64,
}

impl Healing {
    /// Returns the unfinished replacement of the member in a data directory, if there is one.
    pub fn under_way(config: &Config) -> Result<Option<Self>, RaftError> {
        let path = config.data_dir.join(HEALING_FILE);
        if config.disk.exists(&path)? {
            return read(&*config.disk, &path).map(Some);
        }
        Ok(None)
    }

    /// Returns the owner of a data directory, if its member file can be read.
    pub fn damaged_member(config: &Config) -> Option<Damaged> {
        let owner = owner_of(config)?;
        (!owner.is_removed).then_some(Damaged {
            cluster_id: owner.identity.cluster_id,
            member_id: owner.identity.member_id,
        })
    }

    /// Writes the healing file. From here on the old member does not start again.
    ///
    /// The healing file lists `peer_urls`, and the other members' URLs that can still be read from
    /// the damaged member's files. Fails if there are too many sets of damaged files already.
    pub fn begin(
        config: &Config,
        damaged: Damaged,
        reason: &str,
        peer_urls: impl IntoIterator<Item = String>,
    ) -> Result<Self, RaftError> {
        let aside = set_aside(config)?;
        if aside.len() >= MAX_SET_ASIDE {
            return Err(RaftError::CannotHeal(format!(
                "{reason}; {} sets of damaged files are in {} already ({}): the disk seems to be \
                 faulty. Check it, remove these directories, and start the member again",
                aside.len(),
                config.data_dir.display(),
                aside.join(", ")
            )));
        }
        let own = &config.advertise_peer_urls;
        let mut urls: Vec<String> = peer_urls.into_iter().collect();
        for members in known_members(config) {
            let others = members.members();
            let others = others.filter(|other| other.id != damaged.member_id);
            urls.extend(others.flat_map(|other| other.peer_urls.iter().cloned()));
        }
        urls.retain(|url| !own.contains(url));
        urls.sort_unstable();
        urls.dedup();
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.unwrap_or_default();
        let directory = (now.as_secs()..)
            .map(|second| format!("{SET_ASIDE}{second}"))
            .find(|name| !aside.contains(name));
        let healing = Self {
            cluster_id: damaged.cluster_id,
            damaged_id: damaged.member_id,
            // Nanoseconds instead of seconds, so that a second replacement gets another id.
            fresh_id: identity::added_member_id(own, now.as_nanos() as i64),
            reason: reason.replace(['\n', '\r'], " "),
            peer_urls: urls,
            directory: directory.unwrap_or_default(),
        };
        config.disk.create_dir(&config.data_dir)?;
        write(&*config.disk, &config.data_dir, &healing)?;
        Ok(healing)
    }

    /// Reverts [`Healing::begin`].
    pub fn call_off(&self, config: &Config) -> Result<(), RaftError> {
        config.disk.remove(&config.data_dir.join(HEALING_FILE))?;
        Ok(config.disk.sync_dir(&config.data_dir)?)
    }

    /// Moves the damaged member's files into a directory of their own and returns its path. Fails
    /// unless the healing file records this replacement, because otherwise the next start would not
    /// finish it.
    pub fn set_aside(&self, config: &Config) -> Result<PathBuf, RaftError> {
        let target = config.data_dir.join(&self.directory);
        if self.is_finished(config)? {
            return Ok(target); // the files here belong to the new member
        }
        let is_this = |it: Self| it.fresh_id == self.fresh_id && it.directory == self.directory;
        if !Self::under_way(config)?.is_some_and(is_this) {
            return Err(RaftError::CannotHeal(format!(
                "the files of member {:x} stay in place, because {} does not record its replacement; \
                 start the member again",
                self.damaged_id,
                config.data_dir.join(HEALING_FILE).display()
            )));
        }
        move_member(config, &self.directory)?;
        Ok(target)
    }

    /// Writes the new member's id to the member file, and removes the healing file. `members` is
    /// the membership after the replacement.
    pub fn finish(&self, config: &Config, members: &Membership) -> Result<(), RaftError> {
        let disk = &*config.disk;
        if !self.is_finished(config)? {
            let owner = Owner {
                joined: Some(members.clone()),
                healed: Some(self.damaged_id),
                ..Owner::new(Identity {
                    cluster_id: self.cluster_id,
                    member_id: self.fresh_id,
                })
            };
            member_file::write(disk, &config.data_dir, &owner)?;
        }
        disk.remove(&config.data_dir.join(HEALING_FILE))?;
        Ok(disk.sync_dir(&config.data_dir)?)
    }

    /// Returns whether only the removal of the healing file is left.
    pub fn is_finished(&self, config: &Config) -> Result<bool, RaftError> {
        let exists = config.disk.exists(&config.data_dir.join(MEMBER_FILE))?;
        // An unreadable member file is one of the damaged files.
        Ok(exists && owner_of(config).is_some_and(|it| it.identity.member_id == self.fresh_id))
    }
}

/// Returns the damaged member that the owner of this data directory replaced, if any.
pub fn healed_from(config: &Config) -> Option<u64> {
    owner_of(config)?.healed
}

/// Returns the storage engine that last opened the store of this data directory.
pub fn engine_of(config: &Config) -> Option<String> {
    owner_of(config)?.engine
}

fn owner_of(config: &Config) -> Option<Owner> {
    member_file::read(&*config.disk, &config.data_dir.join(MEMBER_FILE)).ok()
}

/// Returns the names of the directories with damaged files.
pub fn set_aside(config: &Config) -> Result<Vec<String>, RaftError> {
    if !config.disk.exists(&config.data_dir)? {
        return Ok(Vec::new());
    }
    let mut names = config.disk.list(&config.data_dir)?;
    names.retain(|name| name.starts_with(SET_ASIDE));
    Ok(names)
}

/// Moves the files of a removed member into a directory of their own, so that the node can join as
/// a new member. The files that were saved at an earlier removal are deleted. Fails instead of
/// deleting them if the data directory has no member whose files would replace them.
pub fn set_removed_aside(config: &Config) -> Result<(), RaftError> {
    let disk = &*config.disk;
    // Delete the files of an earlier removal only if they include the member file. Otherwise an
    // earlier move was interrupted, and this call completes it.
    if disk.exists(&config.data_dir.join(REMOVED).join(MEMBER_FILE))? {
        if !disk.exists(&config.data_dir.join(MEMBER_FILE))? {
            return Err(RaftError::CannotHeal(format!(
                "the files in {} stay, because there is no member to take their place; start the \
                 node again",
                config.data_dir.join(REMOVED).display()
            )));
        }
        for part in parts(config, REMOVED).iter().rev() {
            if disk.exists(&part.to)? {
                let names = disk.list(&part.to)?;
                let paths = names.iter().map(|name| part.to.join(name));
                for path in paths.filter(|path| (part.has)(path)) {
                    disk.remove(&path)?;
                }
                disk.sync_dir(&part.to)?;
            }
        }
    }
    move_member(config, REMOVED)
}

/// Returns whether a data directory has files of a damaged or removed member.
pub fn had_member(config: &Config) -> Result<bool, RaftError> {
    Ok(!set_aside(config)?.is_empty() || config.disk.exists(&config.data_dir.join(REMOVED))?)
}

/// One kind of a member's files, with their source and destination directories.
struct FileGroup {
    from: PathBuf,
    to: PathBuf,
    has: fn(&Path) -> bool,
}

/// Returns the groups of a member's files, in the order in which to move them. The member file is
/// last, so that it never exists without the other files.
fn parts(config: &Config, directory: &str) -> [FileGroup; 3] {
    let target = config.data_dir.join(directory);
    let log = FileGroup {
        from: data_dir::wal_dir(config),
        to: match &config.wal_dir {
            Some(dir) => dir.join(directory),
            None => target.join("wal"),
        },
        has: is_file_of_log,
    };
    let in_data_dir = |has| FileGroup {
        from: config.data_dir.clone(),
        to: target.clone(),
        has,
    };
    [log, in_data_dir(is_store), in_data_dir(is_member_file)]
}

fn is_store(path: &Path) -> bool {
    (path.file_name()).is_some_and(|name| name.as_encoded_bytes().starts_with(b"store-"))
}

fn is_member_file(path: &Path) -> bool {
    path.ends_with(MEMBER_FILE) || path.ends_with(whole_file::temporary_name(MEMBER_FILE))
}

/// Moves all files of a member into the subdirectory `directory` of their current location.
fn move_member(config: &Config, directory: &str) -> Result<(), RaftError> {
    let disk = &*config.disk;
    // The directory must be durable before a file moves into it.
    disk.create_dir(&config.data_dir.join(directory))?;
    disk.sync_dir(&config.data_dir)?;
    for part in parts(config, directory) {
        move_files(disk, &part)?;
    }
    Ok(())
}

/// Returns every membership that can still be read from the member file and the stores.
fn known_members(config: &Config) -> Vec<Membership> {
    let owner = owner_of(config);
    let joined = owner.and_then(|owner| owner.joined);
    let files = StoreFiles::of(config);
    let stored = |number: u64| {
        let store = Store::open(files.open(number).ok()?).ok()?;
        let members = meta::members(&store.view()).ok()??;
        Some((*members).clone())
    };
    let numbers = files.numbers().unwrap_or_default();
    let stored = numbers.into_iter().filter_map(stored);
    joined.into_iter().chain(stored).collect()
}

/// Moves the files with matching names durably.
fn move_files(disk: &dyn Disk, FileGroup { from, to, has }: &FileGroup) -> Result<(), RaftError> {
    if !disk.exists(from)? {
        return Ok(());
    }
    let mut names = disk.list(from)?;
    names.retain(|name| has(&from.join(name)));
    if names.is_empty() {
        return Ok(());
    }
    disk.create_dir(to)?;
    for name in names {
        disk.rename(&from.join(&name), &to.join(&name))?;
    }
    if let Some(parent) = to.parent() {
        disk.sync_dir(parent)?;
    }
    // Sync the new directory first: otherwise a crash could lose the files.
    disk.sync_dir(to)?;
    Ok(disk.sync_dir(from)?)
}

fn write(disk: &dyn Disk, data_dir: &Path, healing: &Healing) -> Result<(), RaftError> {
    let mut text = format!(
        "{FIRST_LINE}\ncluster {:016x}\ndamaged {:016x}\nfresh {:016x}\naside {}\nfound {}\n",
        healing.cluster_id, healing.damaged_id, healing.fresh_id, healing.directory, healing.reason
    );
    for url in &healing.peer_urls {
        text.push_str(&format!("peer {url}\n"));
    }
    text.push_str("end\n");
    whole_file::replace(disk, data_dir, HEALING_FILE, &text)
}

fn read(disk: &dyn Disk, path: &Path) -> Result<Healing, RaftError> {
    let text = whole_file::read(disk, path)?;
    whole_file::check_format(path, &text, "varve healing ", 1)?;
    let field = |name: &str| {
        let mut lines = text.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
    };
    let id = |name: &str| u64::from_str_radix(field(name)?, 16).ok();
    let parsed = || {
        if !text.starts_with(FIRST_LINE) || !text.ends_with("\nend\n") {
            return None;
        }
        let directory = field("aside")?;
        let is_one = directory.starts_with(SET_ASIDE) && !directory.contains('/');
        is_one.then_some(())?;
        let peers = text.lines().filter_map(|line| line.strip_prefix("peer "));
        Some(Healing {
            cluster_id: id("cluster")?,
            damaged_id: id("damaged")?,
            fresh_id: id("fresh")?,
            reason: field("found")?.to_owned(),
            peer_urls: peers.map(str::to_owned).collect(),
            directory: directory.to_owned(),
        })
    };
    parsed().ok_or_else(|| {
        RaftError::CannotHeal(format!(
            "{} is damaged, so the replacement of this member cannot continue: move everything out \
             of its directory and start the member again",
            path.display()
        ))
    })
}

#[cfg(test)]
#[path = "../tests/heal.rs"]
mod tests;
