//! The memory limits of this process's cgroup, and of those above it.
//!
//! A container sees only a subtree of the cgroups. Version 1 still tells it the lowest limit above that
//! subtree. Version 2 does not.

use std::fs::read_to_string;
use std::path::{Component, Path, PathBuf};

use super::mounts::{self, Mount};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

impl Version {
    /// Returns the version and the cgroup path of a line of `/proc/self/cgroup`, if it can limit
    /// memory.
    fn of_line(line: &str) -> Option<(Self, &Path)> {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        if controllers.is_empty() {
            return Some((Self::Two, Path::new(group)));
        }
        let has_memory = controllers.split(',').any(|name| name == "memory");
        has_memory.then_some((Self::One, Path::new(group)))
    }

    fn is_mounted_by(self, mount: &Mount) -> bool {
        match self {
            Self::One => mount.kind == "cgroup" && mount.options.iter().any(|it| it == "memory"),
            Self::Two => mount.kind == "cgroup2",
        }
    }

    fn usual_mount_point(self) -> &'static str {
        match self {
            Self::One => "sys/fs/cgroup/memory",
            Self::Two => "sys/fs/cgroup",
        }
    }

    /// Returns the names of the files that hold memory limits. `memory.high` counts as a limit,
    /// because above it the kernel evicts the page cache and throttles the process.
    fn limit_files(self) -> &'static [&'static str] {
        match self {
            Self::One => &["memory.limit_in_bytes"],
            Self::Two => &["memory.max", "memory.high"],
        }
    }

    /// Returns the lines of `memory.stat` that count the heaps and the tmpfs files of a whole subtree.
    fn held_counters(self) -> [&'static str; 2] {
        match self {
            Self::One => ["total_rss", "total_shmem"],
            Self::Two => ["anon", "shmem"],
        }
    }
}

/// A limit on the memory of a cgroup that contains this process.
#[derive(Debug)]
pub(super) struct Limit {
    pub(super) bytes: u64,
    version: Version,
    group: PathBuf,
}

impl Limit {
    /// Returns the bytes of this limit that are left for the page cache, after the heaps and tmpfs
    /// files of all processes in the cgroup.
    pub(super) fn cache_bytes(&self) -> u64 {
        let stat = read_to_string(self.group.join("memory.stat")).unwrap_or_default();
        let held = self.version.held_counters().into_iter();
        held.filter_map(|name| counter(&stat, name))
            .fold(self.bytes, u64::saturating_sub)
    }
}

/// Returns all limits that this process can see now. `root` is the directory with `proc` and `sys`.
pub(super) fn limits(root: &Path) -> Vec<Limit> {
    let proc = root.join("proc/self");
    let mounts = mounts::read(&proc);
    // Without `/proc`, assumes the root cgroup of both versions, where a container finds its own
    // limit.
    let lines = read_to_string(proc.join("cgroup"));
    let lines = lines.unwrap_or_else(|_| "0::/\n1:memory:/".to_owned());
    let mut limits = Vec::new();
    for (version, group) in lines.lines().filter_map(Version::of_line) {
        let mounts = mounts.iter().filter(|mount| version.is_mounted_by(mount));
        let find = |mount: &Mount| Some((directory_of(group, mount)?, mount.point.clone()));
        let mut places: Vec<_> = mounts.filter_map(find).collect();
        if places.is_empty() {
            let top = root.join(version.usual_mount_point());
            places.push((top.join(group.strip_prefix("/").unwrap_or(group)), top));
        }
        for (own, top) in places {
            limits.extend(limits_between(&own, &top, version));
        }
    }
    limits
}

/// Returns the directory of this process's `group` in `mount`, if the mount shows it.
fn directory_of(group: &Path, mount: &Mount) -> Option<PathBuf> {
    if let Ok(below) = group.strip_prefix(&mount.root) {
        // Checks that the directory exists, because a later mount may hide `mount`.
        let is_inside = !below.starts_with("..");
        return Some(mount.point.join(below)).filter(|own| is_inside && own.is_dir());
    }
    // A mount from outside the cgroup namespace has a root such as `/../..`, which hides the
    // directory names in between.
    let is_up = |part: &Component<'_>| *part == Component::ParentDir;
    let hidden_levels = mount.root.components().filter(is_up).count();
    if hidden_levels == 0 {
        return None;
    }
    let below = group.strip_prefix("/").ok()?;
    search(&mount.point, hidden_levels, below)
}

/// Returns the cgroup directory that lists this process. Searches the paths that consist of `top`,
/// then `levels` components of any name, then `below`.
fn search(top: &Path, levels: usize, below: &Path) -> Option<PathBuf> {
    if levels == 0 {
        let own = top.join(below);
        let listed = read_to_string(own.join("cgroup.procs")).ok()?;
        let id = std::process::id().to_string();
        return listed.lines().any(|line| line == id).then_some(own);
    }
    let children = top.read_dir().ok()?.flatten();
    children
        .filter(|child| child.file_type().is_ok_and(|kind| kind.is_dir()))
        .find_map(|child| search(&child.path(), levels - 1, below))
}

/// Returns the limits of the cgroups from the directory `own` up to the mount point `top`.
fn limits_between(own: &Path, top: &Path, version: Version) -> Vec<Limit> {
    let groups = || own.ancestors().take_while(|group| group.starts_with(top));
    let limit = |group: &Path, bytes| Limit {
        bytes,
        version,
        group: group.to_owned(),
    };
    let mut limits = Vec::new();
    for group in groups() {
        let files = version.limit_files().iter();
        let texts = files.filter_map(|file| read_to_string(group.join(file)).ok());
        // `max` stands for no limit.
        let numbers = texts.filter_map(|text| text.trim().parse().ok());
        limits.extend(numbers.map(|bytes| limit(group, bytes)));
    }
    if version == Version::One {
        let inherited = groups().find_map(|group| {
            let stat = read_to_string(group.join("memory.stat")).ok()?;
            Some(limit(group, counter(&stat, "hierarchical_memory_limit")?))
        });
        limits.extend(inherited);
    }
    limits
}

/// Returns the number in the line `name` of a `memory.stat`.
fn counter(stat: &str, name: &str) -> Option<u64> {
    let mut lines = stat.lines().filter_map(|line| line.split_once(' '));
    lines.find(|(found, _)| *found == name)?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random;

    const V1: &str = "cgroup cgroup rw,cpu,memory";
    const V2: &str = "cgroup2 cgroup2 rw";

    /// The files of a fake host.
    struct Host(tempfile::TempDir);

    impl Host {
        /// Creates a fake host. `mounts` holds the root, the mount point and the last fields of
        /// each line of the mount table.
        fn new(groups: &str, mounts: &[(&str, &str, &str)]) -> Self {
            let host = Self(tempfile::tempdir().unwrap());
            let top = host.0.path().display();
            let line =
                |(root, point, end): &_| format!("1 1 0:1 {root} {top}/{point} rw - {end}\n");
            host.write("proc/self/cgroup", groups);
            host.write(
                "proc/self/mountinfo",
                String::from_iter(mounts.iter().map(line)),
            );
            host
        }

        fn write(&self, file: &str, text: impl std::fmt::Display) {
            let path = self.0.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{text}\n")).unwrap();
        }

        fn lowest(&self) -> Option<u64> {
            limits(self.0.path()).iter().map(|it| it.bytes).min()
        }

        fn cache_bytes(&self) -> Option<u64> {
            limits(self.0.path()).iter().map(Limit::cache_bytes).min()
        }
    }

    #[test]
    fn the_memory_limit_is_the_lowest_of_all_visible_cgroup_levels() {
        for seed in 0..200 {
            let state = &mut { seed };
            let mut below = |bound| random::next(state) % bound;
            let names = ["", "/a:b", "/c.slice", "/d"];
            let depth = below(4) as usize;
            let hidden = below(depth as u64 + 1) as usize;
            let (line, end, files) = match below(2) {
                0 => ("4:cpu,memory:", V1, Version::One.limit_files()),
                _ => ("0::", V2, Version::Two.limit_files()),
            };
            let path = |depth: usize| format!("/{}", names[..=depth].concat().trim_matches('/'));
            let groups = format!("7:pids:/other\n{line}{}", path(depth));
            let host = Host::new(&groups, &[(&path(hidden), "mnt", end)]);
            let mut numbers = Vec::new();
            for level in hidden..=depth {
                let group = names[hidden + 1..level + 1].concat();
                for file in files {
                    let bytes = Some(below(2000)).filter(|bytes| *bytes < 1000);
                    let text = bytes.map_or("max".to_owned(), |bytes| bytes.to_string());
                    host.write(&format!("mnt{group}/{file}"), text);
                    numbers.extend(bytes);
                }
            }
            assert_eq!(host.lowest(), numbers.into_iter().min(), "seed {seed}");
        }
    }

    #[test]
    fn cgroup_v1_reports_the_limit_of_a_parent_that_the_container_cannot_see() {
        let hybrid = "4:cpu,memory:/pod/own\n0::/pod/own";
        let mounts = [("/", "v1", V1), ("/pod/own", "v1", V1), ("/", "v2", V2)];
        let host = Host::new(hybrid, &mounts);
        host.write("v2/pod/own/cgroup.procs", "");
        host.write("v1/memory.limit_in_bytes", 9_223_372_036_854_771_712_u64);
        let stat = "hierarchical_memory_limit 5000\ntotal_rss_huge 7\ntotal_rss 1000";
        host.write("v1/memory.stat", stat);
        assert_eq!(host.lowest(), Some(5000));
        assert_eq!(host.cache_bytes(), Some(4000));
    }

    #[test]
    fn a_process_finds_its_cgroup_in_a_mount_from_outside_its_namespace() {
        let host = Host::new("0::/", &[("/../..", "mnt", V2)]);
        host.write("mnt/other/own/cgroup.procs", 0);
        host.write("mnt/other/memory.max", 1000);
        host.write("mnt/pod/own/cgroup.procs", std::process::id());
        host.write("mnt/pod/memory.max", 5000);
        assert_eq!(host.lowest(), Some(5000));
    }

    #[test]
    fn without_procfs_the_memory_limit_is_read_from_the_default_cgroup_mount() {
        let host = Host(tempfile::tempdir().unwrap());
        assert_eq!(host.lowest(), None);
        host.write("sys/fs/cgroup/memory.max", 5000);
        host.write("sys/fs/cgroup/memory.high", 4000);
        assert_eq!(host.lowest(), Some(4000));
    }

    #[test]
    fn the_heap_of_a_sibling_cgroup_reduces_the_memory_for_the_page_cache() {
        let host = Host::new("0::/pod/own", &[("/", "mnt", V2)]);
        host.write("mnt/pod/own/memory.max", 4000);
        host.write("mnt/pod/own/memory.stat", "anon 100\nfile 900");
        host.write("mnt/pod/memory.max", 5000);
        host.write("mnt/pod/memory.stat", "anon 3000\nfile 1400\nshmem 500");
        assert_eq!(host.lowest(), Some(4000));
        assert_eq!(host.cache_bytes(), Some(1500));
    }
}
