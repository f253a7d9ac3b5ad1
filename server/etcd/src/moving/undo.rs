//! `move undo`: restores etcd's files if Varve has taken over, and lifts etcd's write fence.

use std::process::Command;
use std::thread::sleep;

use varve_migrate::in_place::{EtcdDir, GivenWay};

use super::arguments::{Access, UndoArgs, given_path};
use super::error::{Result, refuse, say};
use super::etcd::Etcd;
use super::purge;
use super::signals::SNAPSHOT_FENCE;
use crate::tuning::ETCD_RETRY_INTERVAL;

pub(super) fn run(access: &Access, args: UndoArgs) -> Result<()> {
    let Some(path) = args.data_dir else {
        return lift(&Etcd::connect(access, None)?, args.snapshot_unused);
    };
    let wal_dir = given_path(&args.wal_dir);
    let dir = EtcdDir { path, wal_dir };
    if give_way(access, &dir, args.snapshot_unused)? == GivenWay::Now {
        say!(
            "Varve took no write, and {} is etcd's again",
            dir.path.display()
        );
    }
    let identity = dir.identity()?;
    if let Some(command) = args.start.filter(|_| !dir.is_in_use()) {
        let status = Command::new("sh").args(["-c", &command]).status()?;
        if !status.success() {
            refuse!("the command of --start has failed ({status}): start etcd, and run this again");
        }
    }
    let mut reported = String::new();
    loop {
        match Etcd::connect(access, Some(identity))
            .and_then(|etcd| lift(&etcd, args.snapshot_unused))
        {
            Err(error) if error.is_temporary() => {
                if std::mem::replace(&mut reported, error.to_string()) != reported {
                    say!("waiting until etcd runs on most hosts: {error}");
                }
                sleep(ETCD_RETRY_INTERVAL);
            }
            Err(error) => return Err(error),
            Ok(()) => {
                purge::rearm(&dir.path);
                return Ok(dir.remove_undone()?);
            }
        }
    }
}

/// Restores etcd's files. If this host cannot tell whether Varve accepted a write, the other hosts
/// decide: a quorum of them runs etcd only if Varve accepted none.
fn give_way(access: &Access, dir: &EtcdDir, is_snapshot_unused: bool) -> Result<GivenWay> {
    let (cluster_id, others) = match dir.give_way(false)? {
        GivenWay::NotYet { etcd, others } => (etcd.cluster_id, others),
        done => return Ok(done),
    };
    let Ok(etcd) = Etcd::connect_to_quorum(&access.with(others.into_iter()), cluster_id) else {
        refuse!(
            "the log of Varve ends with entries that may be writes, and etcd has no quorum yet. Undo the other \
             hosts first, and then this one again. If most refuse, start Varve again on all hosts, stop it with \
             SIGTERM, and undo again"
        );
    };
    lift(&etcd, is_snapshot_unused)?;
    Ok(dir.give_way(true)?)
}

fn lift(etcd: &Etcd, is_snapshot_unused: bool) -> Result<()> {
    if !is_snapshot_unused && etcd.alarms()?.fence() == Some(SNAPSHOT_FENCE) {
        refuse!(
            "another cluster may run with etcd's last snapshot. If none does or took a write, add --snapshot-unused"
        );
    }
    if etcd.lift_fence()? {
        say!("lifted the fence: etcd takes writes again");
    } else {
        say!("etcd has no fence");
    }
    Ok(())
}
