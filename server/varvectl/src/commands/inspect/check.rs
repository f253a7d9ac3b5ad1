//! `inspect check`. It runs the engine's integrity checks on files that no process has
//! open.

use std::path::Path;
use std::sync::Arc;

use serde_json::json;
use varve_engine::btree::inspect::Inspector;
use varve_engine::btree::{Btree, Options};
use varve_engine::disk::frozen::FrozenDisk;
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{MvccError, Store, is_outdated};
use varve_engine::wal::inspect;
use varve_raft::inspect::summary;
use varve_types::counted;

use super::target::InspectTarget;
use super::{Out, TargetArgs};
use crate::failure::{CtlResult, bail, exit_unless, failed};

/// The placeholder cluster ids that mark a log as that of an embedded database, not of a node. The second is
/// that of a `Kv`, which has no revisions.
const EMBEDDED: [u64; 2] = [
    u64::from_le_bytes(*b"varve-db"),
    u64::from_le_bytes(*b"varve-kv"),
];

pub(super) fn check(args: &TargetArgs, out: &Out) -> CtlResult {
    let target = InspectTarget::find(args)?;
    if target.is_in_use {
        bail!("inspect check needs files that no process uses; stop the node first");
    }
    let mut damage = Vec::new();
    let mut good = Vec::new();
    let mut note = |name: &str, outcome: Result<String, String>| match outcome {
        Ok(said) => good.push(format!("{name}: ok: {said}")),
        Err(what) => damage.push(format!("{name}: {what}")),
    };
    let wal = target.wal().ok();
    let identity = wal.and_then(|dir| inspect::identity(&FrozenDisk::new(), dir).ok()?);
    let has_revisions = identity.is_none_or(|identity| identity.cluster_id != EMBEDDED[1]);
    // A directory may have only a log or only a store. Then only that is checked.
    if wal.is_none() || target.store().is_ok() {
        check_store(&target, has_revisions, &mut note)?;
    }
    if let Some(dir) = wal {
        note("wal", check_log(dir));
    }
    good.extend(
        target
            .other_engine()
            .map(|why| format!("store: not checked: {why}")),
    );
    let is_ok = damage.is_empty();
    let lines = good.iter().chain(&damage).map(|line| format!("{line}\n"));
    let verdict = if is_ok { "no damage\n" } else { "DAMAGED\n" };
    let value = || json!({ "ok": is_ok, "checks": good, "damage": damage });
    out.print(&(lines.collect::<String>() + verdict), value)?;
    exit_unless(is_ok)
}

type Note<'n> = dyn FnMut(&str, Result<String, String>) + 'n;

fn check_store(target: &InspectTarget, has_revisions: bool, note: &mut Note<'_>) -> CtlResult {
    let path = target.store()?;
    // Checks every page first. Opening the store would stop at the first damaged one.
    let inspector = Inspector::open(&FrozenDisk::new(), path).map_err(failed)?;
    for tree in 0..varve_engine::backend::MAX_TREES {
        match inspector.tree(tree) {
            Ok(view) => {
                for fault in view.faults {
                    note("pages", Err(fault));
                }
            }
            Err(error) => {
                note("pages", Err(error.to_string()));
                break;
            }
        }
    }
    let opened = Btree::open(&FrozenDisk::new(), path, Options { map_bytes: 0 });
    let checked = opened.and_then(|store| {
        let store = LayeredStore::to_check(Arc::new(store), has_revisions)?;
        Ok((store.check()?, store))
    });
    let (report, store) = match checked {
        Ok(checked) => checked,
        Err(error) => {
            note("store", Err(error.to_string()));
            return Ok(());
        }
    };
    let pages = counted(report.pages, "page");
    let entries = counted(report.entries, "entry");
    // Opening and reading repair some pages, but only in this process's memory.
    let repaired = store.damage().first;
    note(
        "store",
        repaired.map_or(Ok(format!("{pages}, {entries}")), Err),
    );
    if has_revisions {
        let checked = check_revisions(store);
        note("revisions", checked.map_err(|error| error.to_string()));
    }
    Ok(())
}

fn check_revisions(store: LayeredStore) -> Result<String, MvccError> {
    if is_outdated(&store)? {
        return Ok("an earlier release wrote them; the next start upgrades and checks them".into());
    }
    let base_bytes = store.value_stats().base_bytes;
    let view = Store::open(store)?.view();
    let report = view.check()?;
    let mut said = format!(
        "revision {}, {}, {} deleted, {}",
        view.revision(),
        counted(report.live, "live key"),
        report.dead,
        counted(report.changes, "change")
    );
    if base_bytes > 0 {
        let plain = view.bytes_in_use();
        let stored = view.stored_bytes()?;
        said += &format!("; {plain} bytes are stored as {stored}, of which {base_bytes} are bases");
    }
    Ok(said)
}

fn check_log(dir: &Path) -> Result<String, String> {
    let disk = FrozenDisk::new();
    let Some(identity) = inspect::identity(&disk, dir).map_err(|error| error.to_string())? else {
        return Ok("no segment has a header".to_owned());
    };
    let is_node = !EMBEDDED.contains(&identity.cluster_id);
    let mut unreadable = None;
    let checked = inspect::check(&disk, dir, identity, &mut |lsn, kind, payload| {
        if is_node && let Err(error) = summary(lsn, kind, payload) {
            unreadable.get_or_insert_with(|| error.to_string());
        }
    });
    match (checked, unreadable) {
        (Err(error), _) => Err(error.to_string()),
        (Ok(_), Some(what)) => Err(what),
        (Ok(found), None) => Ok(format!(
            "{:?}, {} in {}, lsn {} to {}",
            found.case,
            counted(found.records, "record"),
            counted(found.segments, "segment"),
            found.start_lsn,
            found.end_lsn
        )),
    }
}
