//! `move snapshot`: saves a final snapshot, after which etcd accepts no write, not even a lease
//! expiry.

use std::path::Path;

use varve_migrate::in_place::Signal;

use super::arguments::Access;
use super::error::{MoveError, Result, refuse, say};
use super::etcd::{Etcd, snapshot_file};
use super::signals::SNAPSHOT_FENCE;

const WAY_BACK: &str = "etcd refuses writes until `varve-etcd move undo`";

pub(super) fn run(access: &Access, to: &Path) -> Result<()> {
    let etcd = Etcd::connect(access, None)?;
    let output = snapshot_file(to)?;
    let users = || match etcd.auth_status() {
        // etcd 3.4 does not report its auth status, so changes of its users go unchecked.
        Err(MoveError::Refused(_)) => Ok(None),
        status => status,
    };
    let users_before = users()?;
    let save = || {
        etcd.raise(Signal::Fence(SNAPSHOT_FENCE))?;
        // After this linearizable read, the member has applied every acknowledged write, even if it
        // was partitioned.
        let revision = etcd.revision()?;
        etcd.save_snapshot(output, || Ok(()))?;
        if !etcd.refuses_writes()? || etcd.revision()? != revision {
            refuse!(
                "another alarm has lifted the fence, so the snapshot may lack writes: undo, and try again"
            );
        }
        if users()? != users_before {
            refuse!("users or roles have changed meanwhile: check them, and try again");
        }
        Ok::<_, MoveError>(revision)
    };
    let revision = save().or_else(|error| refuse!("{error}. If it has a fence, {WAY_BACK}"))?;
    say!(
        "saved the last revision, {revision}, to {}. {WAY_BACK}",
        to.display()
    );
    Ok(())
}
