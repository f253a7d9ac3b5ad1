//! The process of a running etcd, as `/proc` shows it.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::process::{Gid, Uid, chroot, fchdir, geteuid};
use rustix::thread::{
    move_into_link_name_space, set_thread_groups, set_thread_res_gid, set_thread_res_uid,
};

/// Holds its directory in `/proc`.
pub(super) struct Process(PathBuf);

/// Returns what tells a file from all others, under any name.
pub(super) fn file_id(path: &Path) -> Option<(u64, u64)> {
    path.metadata().ok().map(|it| (it.dev(), it.ino()))
}

impl Process {
    pub(super) fn with_id(id: &str) -> Self {
        Self(Path::new("/proc").join(id))
    }

    /// Finds the process that has this file open, and holds a lock. Returns `None` if this user or container
    /// cannot see it.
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

    /// Returns the paths of its open files.
    pub(super) fn open_files(&self) -> impl Iterator<Item = PathBuf> {
        self.descriptors().filter_map(|open| open.read_link().ok())
    }

    /// Returns a link to its program, which holds even after the file has been replaced.
    pub(super) fn program(&self) -> PathBuf {
        self.0.join("exe")
    }

    /// Returns the name of its program, and its flags.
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

    /// Gives this process, which must have one thread, the same network, files, directory and user. Returns
    /// whether it may share the network and the files. Only root may enter those of a container or a sandbox.
    pub(super) fn imitate(&self) -> io::Result<bool> {
        let status = fs::read_to_string(self.0.join("status"))?;
        let directory = File::open(self.0.join("cwd"))?;
        let is_inside = self.enter().is_ok();
        fchdir(directory)?;
        if let (Some(&user), Some(&group)) =
            (ids(&status, "Uid:").get(1), ids(&status, "Gid:").get(1))
            && geteuid().is_root()
            && user != 0
        {
            let groups = ids(&status, "Groups:").into_iter().map(Gid::from_raw);
            set_thread_groups(&Vec::from_iter(groups))?;
            let group = Gid::from_raw(group);
            set_thread_res_gid(group, group, group)?;
            let user = Uid::from_raw(user);
            set_thread_res_uid(user, user, user)?;
        }
        Ok(is_inside)
    }

    fn enter(&self) -> io::Result<()> {
        let differs = |name: &&str| {
            file_id(&self.0.join(name)) != file_id(&Path::new("/proc/self").join(name))
        };
        let open = |name| File::open(self.0.join(name));
        // Afterwards `/proc` may be another one.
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

/// Returns the numbers in a line of a process's `status`. For users and groups, the second one gives the rights.
fn ids(status: &str, name: &str) -> Vec<u32> {
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let words = line.unwrap_or_default().split_whitespace();
    words.filter_map(|word| word.parse().ok()).collect()
}
