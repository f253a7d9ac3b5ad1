//! The free space that this process can really use.
//!
//! `statfs` has two figures. `f_bavail` is right for ordinary users, and for everybody on most file
//! systems. On ext4, `f_bfree` adds two reserves: one for root, 5 % by default, and one that the
//! file system keeps for itself. A store that counted on the file system's own reserve would leave
//! no room for its log. Neither figure shows the quota of a user or of a subvolume, which
//! [`disk_quota`] measures.

use std::path::Path;

use rustix::fs::{Stat, major, minor, stat, statfs};

use super::{disk_quota, mounts};
use crate::tuning::{AMPLE_DISK_BYTES, EXT4_OWN_CLUSTERS};

/// Returns the bytes that this process can add to files in `dir`, or `None` if they are unknown.
pub(super) fn free_bytes(dir: &Path) -> Option<u64> {
    let reported = reported_bytes(dir)?;
    let is_btrfs = statfs(dir).is_ok_and(|system| system.f_type == libc::BTRFS_SUPER_MAGIC);
    Some(disk_quota::limit(dir, reported, is_btrfs))
}

/// Returns the free bytes in `dir` according to `statfs`, or `None` if they are unknown.
pub(super) fn reported_bytes(dir: &Path) -> Option<u64> {
    // Some file systems have no size, and report zeroes.
    let system = statfs(dir).ok().filter(|system| system.f_blocks > 0)?;
    let block_bytes = system.f_frsize as u64;
    let bytes = |blocks: u64| blocks.saturating_mul(block_bytes);
    let for_users = bytes(system.f_bavail);
    // An overlayfs mount shows the figures of the file system below it.
    let may_be_ext4 = matches!(
        system.f_type,
        libc::EXT4_SUPER_MAGIC | libc::OVERLAYFS_SUPER_MAGIC
    );
    if for_users >= AMPLE_DISK_BYTES || !may_be_ext4 || !is_root_of_the_host() {
        return Some(for_users);
    }
    let Some(about) = stat(dir).ok().filter(gets_reserve_for_root) else {
        return Some(for_users);
    };
    let cluster_bytes = cluster_bytes(&about).max(block_bytes);
    let clusters = bytes(system.f_blocks) / cluster_bytes;
    let own = own_clusters(&about).unwrap_or_else(|| most_own_clusters(clusters));
    let for_root = bytes(system.f_bfree).saturating_sub(own.saturating_mul(cluster_bytes));
    Some(for_users.max(for_root))
}

/// Returns the number of clusters that the ext4 file system of `dir` reserves for itself, or `None`
/// if `/sys` does not report it.
fn own_clusters(dir: &Stat) -> Option<u64> {
    let device = std::fs::read_link(Path::new("/sys/dev/block").join(device_of(dir))).ok()?;
    let settings = Path::new("/sys/fs/ext4").join(device.file_name()?);
    let count = std::fs::read_to_string(settings.join("reserved_clusters")).ok()?;
    count.trim().parse().ok()
}

/// Returns an upper bound of [`own_clusters`] with default settings, on a file system of `clusters`.
fn most_own_clusters(clusters: u64) -> u64 {
    let bounds = EXT4_OWN_CLUSTERS.map(|(divisor, most)| most.min(clusters / divisor));
    bounds.into_iter().fold(0, u64::max)
}

fn device_of(dir: &Stat) -> String {
    format!("{}:{}", major(dir.st_dev), minor(dir.st_dev))
}

/// Returns whether the process is root on the host. Root in a user namespace does not count,
/// because the file system treats it as an ordinary user.
fn is_root_of_the_host() -> bool {
    let is_unmapped = |map: String| {
        let mut lines = map.lines();
        lines.any(|line| line.split_whitespace().take(2).eq(["0", "0"]))
    };
    rustix::process::geteuid().is_root()
        && std::fs::read_to_string("/proc/self/uid_map").map_or(true, is_unmapped)
}

/// Returns whether root may use the reserved blocks on the device of `dir`. If the blocks are
/// reserved for another user, root needs a capability that containers lack.
fn gets_reserve_for_root(dir: &Stat) -> bool {
    if may_exceed_limits() == Some(true) {
        return true;
    }
    let device = device_of(dir);
    let mounts = mounts::read(Path::new("/proc/self")).into_iter();
    let mut options = mounts
        .filter(|mount| mount.device == device)
        .flat_map(|mount| mount.options);
    !options.any(|option| option.starts_with("resuid=") && option != "resuid=0")
}

/// Returns whether this process has `CAP_SYS_RESOURCE`, or `None` if `/proc` is hidden.
fn may_exceed_limits() -> Option<bool> {
    const CAP_SYS_RESOURCE: u64 = 1 << 24;
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let set = status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))?;
    Some(u64::from_str_radix(set.trim(), 16).ok()? & CAP_SYS_RESOURCE != 0)
}

/// Returns the allocation unit of an ext4 file system with `bigalloc`, which `statfs` does not
/// report, and otherwise about one block. A small directory occupies one such unit.
fn cluster_bytes(dir: &Stat) -> u64 {
    let unused = (dir.st_blocks as u64 * 512).saturating_sub(dir.st_size as u64);
    unused.next_power_of_two()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_of_ext4s_reserved_clusters_is_at_most_a_quarter_too_high() {
        // The sizes that `statfs` shows, and `reserved_clusters`, of devices from 1000 MiB to 2 TiB.
        for (clusters, kept) in [
            (247_258, 4096),
            (987_544, 4096),
            (4_995_540, 20_000),
            (51_328_506, 131_072),
            (528_161_772, 131_072),
        ] {
            assert!((kept..kept * 5 / 4).contains(&most_own_clusters(clusters)));
        }
    }
}
