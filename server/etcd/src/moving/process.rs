//! The process of a running etcd, as `/proc` shows it.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::process::{Gid, Uid, chroot, fchdir, geteuid};
use rustix::thread::{
    CapabilitySet, capabilities, move_into_link_name_space, set_capabilities,
    set_keep_capabilities, set_thread_groups, set_thread_res_gid, set_thread_res_uid,
};
use varve_migrate::service::Unit;

/// A process, identified by its directory in `/proc`.
pub(super) struct Process(PathBuf);

/// Returns the identity of a file, which is the same under any name.
pub(super) fn file_id(path: &Path) -> Option<(u64, u64)> {
    path.metadata().ok().map(|it| (it.dev(), it.ino()))
}

impl Process {
    pub(super) fn with_id(id: &str) -> Self {
        Self(Path::new("/proc").join(id))
    }

    /// Finds the process that has `file` open, among the processes that hold any file lock. Returns
    /// `None` if no such process is visible to this user or container.
    pub(super) fn with_file(file: &Path) -> Option<Self> {
        let wanted = file_id(file)?;
        let locks = fs::read_to_string("/proc/locks").ok()?;
        let holders = locks
            .lines()
            .filter_map(|line| line.split_whitespace().nth(4));
        let has_it = |it: &Self| it.descriptors().any(|open| file_id(&open) == Some(wanted));
        holders.map(Self::with_id).find(has_it)
    }

    fn descriptors(&self) -> impl Iterator<Item = PathBuf> {
        let entries = fs::read_dir(self.0.join("fd")).into_iter().flatten();
        entries.flatten().map(|entry| entry.path())
    }

    /// Returns the paths of the process's open files.
    pub(super) fn open_files(&self) -> impl Iterator<Item = PathBuf> {
        self.descriptors().filter_map(|open| open.read_link().ok())
    }

    /// Returns a link to the process's executable. It stays valid even after the file has been
    /// replaced.
    pub(super) fn program(&self) -> PathBuf {
        self.0.join("exe")
    }

    /// Returns the name of the service of systemd whose main process this is.
    pub(super) fn unit(&self) -> Option<String> {
        let groups = fs::read_to_string(self.0.join("cgroup")).ok()?;
        let mut names = groups.lines().filter_map(|line| line.rsplit('/').next());
        let name = names.find(|name| name.ends_with(".service"))?;
        let main = Unit(name).process().ok()??;
        self.0.ends_with(main.to_string()).then(|| name.to_owned())
    }

    /// Returns whether a seccomp filter applies to the process.
    pub(super) fn has_filter(&self) -> bool {
        let status = fs::read_to_string(self.0.join("status")).unwrap_or_default();
        status.lines().any(|line| line == "Seccomp:\t2")
    }

    /// Returns whether another process runs the same program.
    pub(super) fn shares_program(&self) -> bool {
        let own = file_id(&self.program());
        let all = fs::read_dir("/proc").into_iter().flatten().flatten();
        let mut others = all.map(|it| Self(it.path())).filter(|it| it.0 != self.0);
        others.any(|it| file_id(&it.program()) == own)
    }

    /// Returns a path to the file that the process sees at the absolute `path`.
    pub(super) fn view_of(&self, path: &Path) -> PathBuf {
        let relative = path.strip_prefix("/").unwrap_or(path);
        self.0.join("root").join(relative)
    }

    /// Returns the time at which the process has started, rounded up to a few hundredths of a second.
    pub(super) fn started_at(&self) -> Option<SystemTime> {
        /// The position of the start among the fields after the program's name, in hundredths of a second.
        const FIELD: usize = 19;
        let stat = fs::read_to_string(self.0.join("stat")).ok()?;
        let start = stat.rsplit_once(") ")?.1.split(' ').nth(FIELD)?;
        let start = Duration::from_millis(10 * (start.parse::<u64>().ok()? + 1));
        let uptime = fs::read_to_string("/proc/uptime").ok()?;
        let uptime = Duration::from_secs_f64(uptime.split(' ').next()?.parse().ok()?);
        Some(SystemTime::now() - uptime + start)
    }

    /// Returns the process's program name and flags.
    pub(super) fn command_line(&self) -> io::Result<Vec<String>> {
        self.words("cmdline")
    }

    pub(super) fn variables(&self) -> io::Result<Vec<(String, String)>> {
        let pair = |word: &String| {
            let (name, value) = word.split_once('=')?;
            Some((name.to_owned(), value.to_owned()))
        };
        Ok(self.words("environ")?.iter().filter_map(pair).collect())
    }

    fn words(&self, name: &str) -> io::Result<Vec<String>> {
        let bytes = fs::read(self.0.join(name))?;
        let text = String::from_utf8_lossy(&bytes);
        Ok(text.split_terminator('\0').map(str::to_owned).collect())
    }

    /// Gives the calling process, which must have one thread, the network, files, working directory
    /// and user of this process. Returns whether it could share the network and the files. Only
    /// root may enter the namespaces of a container or a sandbox.
    pub(super) fn imitate(&self) -> io::Result<bool> {
        let status = fs::read_to_string(self.0.join("status"))?;
        let directory = File::open(self.0.join("cwd"))?;
        let is_inside = self.enter().is_ok();
        fchdir(directory)?;
        if geteuid().is_root() {
            take_rights(&status)?;
        }
        Ok(is_inside)
    }

    fn enter(&self) -> io::Result<()> {
        let differs = |name: &&str| {
            file_id(&self.0.join(name)) != file_id(&Path::new("/proc/self").join(name))
        };
        let open = |name| File::open(self.0.join(name));
        // Open all files before entering a namespace, where `/proc` may be a different mount.
        let spaces = ["ns/net", "ns/mnt"].into_iter().filter(differs).map(open);
        let spaces = spaces.collect::<io::Result<Vec<_>>>()?;
        let root = open("root")?;
        if spaces.is_empty() && !differs(&"root") {
            return Ok(());
        }
        for space in spaces {
            move_into_link_name_space(space.as_fd(), None)?;
        }
        fchdir(root)?;
        Ok(chroot(".")?)
    }
}

/// Adopts the user, the groups and the capabilities with which a program would start in the process
/// that `status` describes.
fn take_rights(status: &str) -> io::Result<()> {
    let words = |name| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap_or_default().split_whitespace()
    };
    let ids = |name| words(name).filter_map(|word| word.parse::<u32>().ok());
    // The second id of each line is the effective one.
    let Some((user, group)) = ids("Uid:").nth(1).zip(ids("Gid:").nth(1)) else {
        return Ok(());
    };
    if user != 0 {
        set_keep_capabilities(true)?;
        set_thread_groups(&Vec::from_iter(ids("Groups:").map(Gid::from_raw)))?;
        let group = Gid::from_raw(group);
        set_thread_res_gid(group, group, group)?;
        let user = Uid::from_raw(user);
        set_thread_res_uid(user, user, user)?;
    }
    let kept = words(if user == 0 { "CapEff:" } else { "CapAmb:" }).next();
    let kept = kept.and_then(|bits| u64::from_str_radix(bits, 16).ok());
    let mut sets = capabilities(None)?;
    sets.effective = sets.permitted & CapabilitySet::from_bits_retain(kept.unwrap_or(0));
    Ok(set_capabilities(None, sets)?)
}
