//! The memory of the machine, or of the container. The page cache is a part of it.

use std::fs::read_to_string;
use std::path::Path;

/// Returns how much memory this process may use: the machine's, or less if a cgroup
/// limits it. Returns 0 if the system does not tell.
pub fn memory_bytes() -> usize {
    // A container may hide `/proc/meminfo`, or show less there than the system call does.
    let shown = field_of("/proc/meminfo", "MemTotal:");
    let system = rustix::system::sysinfo();
    let machine = (system.totalram as usize).saturating_mul(system.mem_unit as usize);
    // Without `/proc`, a container still finds its limit at the root of its cgroups.
    let groups = read_to_string("/proc/self/cgroup");
    let groups = groups.unwrap_or_else(|_| "0::/\n1:memory:/".to_owned());
    let limits = groups.lines().filter_map(|line| {
        // Version 1 lists the controllers, version 2 has an empty list.
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        match controllers {
            "" => limit_of(Path::new("/sys/fs/cgroup"), group, "memory.max"),
            "memory" => limit_of(
                Path::new("/sys/fs/cgroup/memory"),
                group,
                "memory.limit_in_bytes",
            ),
            _ => None,
        }
    });
    let known = limits.chain(shown).chain([machine]);
    known.filter(|bytes| *bytes > 0).min().unwrap_or(0)
}

/// Returns how much of `memory_bytes` the page cache can have now, beside this process and all others.
pub(crate) fn cache_bytes(memory_bytes: u64) -> u64 {
    let heap = field_of("/proc/self/status", "RssAnon:").unwrap_or(0);
    let available = field_of("/proc/meminfo", "MemAvailable:").unwrap_or(usize::MAX);
    memory_bytes
        .saturating_sub(heap as u64)
        .min(available as u64)
}

/// Returns the bytes of a line such as `MemTotal: 1024 kB`.
fn field_of(path: &str, name: &str) -> Option<usize> {
    let text = read_to_string(path).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: usize = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib << 10)
}

/// Returns the lowest limit of `group` and the groups above it. In a container the group's
/// own directory may be missing, and its limit is in `root`.
fn limit_of(root: &Path, group: &str, file: &str) -> Option<usize> {
    let group = root.join(group.trim_start_matches('/'));
    let above = group.ancestors().take_while(|path| path.starts_with(root));
    let limits = above.filter_map(|path| read_to_string(path.join(file)).ok()?.trim().parse().ok());
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_counts() {
        let root = tempfile::tempdir().unwrap();
        let group = root.path().join("system/varve");
        std::fs::create_dir_all(&group).unwrap();
        let limit = |group| limit_of(root.path(), group, "memory.max");
        assert_eq!(limit("/system/varve"), None);
        std::fs::write(group.join("memory.max"), "max\n").unwrap();
        std::fs::write(root.path().join("system/memory.max"), "5000\n").unwrap();
        assert_eq!(limit("/system/varve"), Some(5000));
        std::fs::write(group.join("memory.max"), "4000\n").unwrap();
        assert_eq!(limit("/system/varve"), Some(4000));
        assert_eq!(limit("/"), None);
        assert!(memory_bytes() > 0);
    }
}
