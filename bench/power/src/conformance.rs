//! The part of the engines' conformance suite that cuts the power.

use std::io;
use std::path::Path;
use std::sync::Arc;

use varve_engine::backend::conformance::{Crashes, skipped};
use varve_engine::backend::{self, Backend, Database, Wrapped};

use crate::PowerDisk;

/// Tests a [`Database`] with power losses, in the same way as [`check_engine`].
pub fn check_database<D: Database>(folder: &Path) -> Result<bool, String> {
    let open = |path: &Path| Ok(Arc::new(Wrapped::<D>::open(path)?) as _);
    check_engine(std::any::type_name::<D>(), folder, open)
}

/// Cuts the power at random moments while a child process writes to the store that `open` opens.
/// The file system is made in the directory `folder`, which must be empty.
///
/// Returns false, and says why on standard error, if this machine does not allow the mount. Fails
/// if the store recovers a state that was never published, or that is older than the last
/// checkpoint.
pub fn check_engine(
    name: &str,
    folder: &Path,
    open: impl FnOnce(&Path) -> backend::Result<Arc<dyn Backend>>,
) -> Result<bool, String> {
    let Some(crashes) = Crashes::of(name, open) else {
        return Ok(false);
    };
    // Root is required: with `fusermount`, another user could mount the file system, but not force
    // its unmount.
    let disk = if rustix::process::geteuid().is_root() {
        PowerDisk::new(folder, "disk", &folder.join("files"))
    } else {
        Err("they need root".to_owned())
    };
    let Ok(disk) = disk.inspect_err(|why| skipped(name, "power losses", why)) else {
        return Ok(false);
    };
    crashes.repeat(
        "power loss",
        &disk.data_dir(),
        folder,
        &mut |child, seed| {
            disk.cut();
            let killed = child.kill();
            disk.release();
            killed.and_then(|()| child.wait())?;
            disk.lose(seed).map(drop).map_err(io::Error::other)
        },
    )?;
    Ok(true)
}
