//! The owner of a data directory: the member that it belongs to.
//!
//! The member file ([`crate::data_dir::member_file`]) names the owner. The first start writes it,
//! from the flags. As in etcd, later starts ignore these flags, and log a warning if a flag
//! contradicts the directory. The owner never changes, except that it can be marked as removed.

use std::path::Path;

use varve_engine::disk::Disk;
use varve_engine::wal::Identity;
use varve_types::counted;

use crate::config::Config;
use crate::data_dir::log_dir;
use crate::data_dir::member_file::{self, MEMBER_FILE, Owner};
use crate::error::RaftError;
use crate::membership::identity;
use crate::membership::{Member, Membership};

/// Tells the operator what to do with the directory of a removed member. The text is etcd's.
pub const REMOVED_HINT: &str = "the data-dir used by this member must be removed";

/// Warns of flags that contradict the directory. Fails if they describe another member of its cluster,
/// because a copy of a directory would then vote a second time.
///
/// Another id in the flags need not be a mistake: it is a hash of the peer URLs that the member had when it
/// was added. They may have been updated since, or the member may have replaced a damaged one.
pub(super) fn compare_flags(
    config: &Config,
    listed: &Membership,
    members: &Membership,
    owner: Identity,
) -> Result<(), RaftError> {
    let Some(own) = members.get(owner.member_id) else {
        return Ok(());
    };
    let meant = listed.members().find(|member| member.name == config.name);
    let urls = meant.map_or(&config.advertise_peer_urls, |meant| &meant.peer_urls);
    if meant.is_some_and(|meant| meant.id == own.id) && *urls == own.peer_urls {
        return Ok(());
    }
    let mut others = members.members().filter(|other| other.id != own.id);
    if let Some(other) = others.find(|other| meant.is_some() && other.peer_urls == *urls) {
        return Err(RaftError::Foreign {
            path: config.data_dir.clone(),
            found_member: own.id,
            found_cluster: owner.cluster_id,
            expected_member: other.id,
            expected_cluster: owner.cluster_id,
        });
    }
    let token = &config.initial_cluster_token;
    let is_from_token = |other: &Member| identity::member_id(&other.peer_urls, token) == other.id;
    let is_same_cluster = identity::have_same_founders(listed.cluster_id(), owner.cluster_id)
        || members.members().any(is_from_token);
    let count = members.members().count();
    let wanted = urls.join(",");
    let mut differences = Vec::new();
    if meant.is_some() && !is_same_cluster {
        let listed = counted(listed.members().count(), "member");
        differences.push(format!(
            "It was created with other members or another token: its cluster has {count}, and the flags \
             list {listed}"
        ));
    }
    // Warn of different peer URLs only if `--initial-cluster` names this member, or if it is the
    // only member. Otherwise trust the stored URLs over the flags.
    if *urls != own.peer_urls && (meant.is_some() || count == 1) {
        differences.push(format!(
            "Its peer URL stays {}; to change it, run `member update {:x} --peer-urls {wanted}`",
            own.peer_urls.join(","),
            own.id
        ));
    }
    if !differences.is_empty() {
        tracing::warn!(
            "the flags --initial-* count only for an empty data directory, and {} has a member already. {}",
            config.data_dir.display(),
            differences.join(". ")
        );
    }
    Ok(())
}

/// Returns the owner of the data directory. A directory without one gets the member that the flags
/// describe. Fails if the owner has been removed from its cluster.
pub(super) fn find_or_create(config: &Config, bootstrap: &Membership) -> Result<Owner, RaftError> {
    let own = bootstrap
        .members()
        .find(|member| member.name == config.name);
    let path = config.data_dir.join(MEMBER_FILE);
    if config.disk.exists(&path)? {
        let owner = member_file::read(&*config.disk, &path)?;
        if owner.is_removed {
            return Err(removed(config, owner.identity));
        }
        return Ok(owner);
    }
    let identity = match &config.join {
        Some(join) => Identity {
            cluster_id: join.cluster_id,
            member_id: join.member_id,
        },
        None => {
            config
                .initial_cluster
                .verify(&config.name, &config.advertise_peer_urls)?;
            Identity {
                cluster_id: bootstrap.cluster_id(),
                member_id: own.map_or(0, |own| own.id),
            }
        }
    };
    let founded = config.join.is_none().then(|| bootstrap.clone());
    let owner = Owner {
        joined: config.join.as_ref().map(|join| join.members.clone()),
        founded,
        ..Owner::new(identity)
    };
    member_file::write(&*config.disk, &config.data_dir, &owner)?;
    Ok(owner)
}

/// Returns the error for a member that has been removed from its cluster.
pub(super) fn removed(config: &Config, identity: Identity) -> RaftError {
    RaftError::Removed {
        path: config.data_dir.clone(),
        member: identity.member_id,
        cluster: identity.cluster_id,
        hint: REMOVED_HINT,
    }
}

/// Writes the member file for a data directory that already has a log and a store.
pub(crate) fn claim(config: &Config, identity: Identity) -> Result<(), RaftError> {
    let owner = Owner {
        has_begun: true,
        wal_dir: log_dir::recorded(config),
        ..Owner::new(identity)
    };
    member_file::write(&*config.disk, &config.data_dir, &owner)
}

/// Fails if restoring this member has rolled back its Raft state: other members have run together
/// with it since the backup was taken.
pub(super) fn check_restored(
    config: &Config,
    identity: Identity,
    members: &Membership,
    listed: &Membership,
) -> Result<(), RaftError> {
    let Some(check) = &config.check_restored else {
        return Ok(());
    };
    let own = identity.member_id;
    let others = members.members().filter(|member| member.id != own);
    // A member that was restored as a single-member cluster knows its former peers only from its
    // flags.
    let is_further = |listed: &&Member| {
        ![&config.name[..], ""].contains(&&*listed.name)
            && members.members().all(|it| it.peer_urls != listed.peer_urls)
    };
    let others = others.chain(listed.members().filter(is_further));
    check(identity.cluster_id, own, others.cloned().collect()).map_err(RaftError::RestoredAgain)
}

/// Notes that the owner has been removed from its cluster, so that it never starts again.
pub(crate) fn mark_removed(
    disk: &dyn Disk,
    data_dir: &Path,
    identity: Identity,
) -> Result<(), RaftError> {
    let owner = Owner {
        is_removed: true,
        ..Owner::new(identity)
    };
    member_file::write(disk, data_dir, &owner)
}
