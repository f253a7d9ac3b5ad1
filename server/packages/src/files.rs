//! The files of the packages.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use crate::error::Result;
use crate::release::Release;

/// The script that runs before an installation or update.
pub(crate) const BEFORE_INSTALLATION: &str = concat!(
    include_str!("../system/purge.sh"),
    include_str!("../system/installing.sh")
);
/// The script that runs after an installation or an update.
pub(crate) const AFTER_INSTALLATION: &str = concat!(
    include_str!("../system/policy.sh"),
    include_str!("../system/installed.sh")
);
/// The script that runs before a removal or an update.
pub(crate) const BEFORE_REMOVAL: &str = concat!(
    include_str!("../system/policy.sh"),
    include_str!("../system/removing.sh")
);
/// The script that runs after a removal.
pub(crate) const AFTER_REMOVAL: &str = concat!(
    include_str!("../system/purge.sh"),
    include_str!("../system/removed.sh")
);

/// The systemd unit of the node.
const UNIT: &str = include_str!("../system/etcd.service");
/// The systemd unit for continuous backups (`varvectl snapshot follow`). Packages install it disabled.
const BACKUP_UNIT: &str = include_str!("../system/varve-backup.service");
/// The content of `etcd.conf`, the settings file that the node's systemd unit reads. The first
/// installation copies it to `/etc/etcd` if it is missing there.
const SETTINGS: &str = include_str!("../system/etcd.conf");

/// The rules for Prometheus and the dashboard for Grafana.
const MONITORING: [(&str, &str); 3] = [
    ("alerts.yaml", include_str!("../helm/alerts.yaml")),
    (
        "backup-alerts.yaml",
        include_str!("../../docs/backup-alerts.yaml"),
    ),
    ("dashboard.json", include_str!("../helm/dashboard.json")),
];

/// A file, link or folder of a package.
pub(crate) struct PackageEntry {
    /// The path in the package, without a leading slash.
    pub(crate) path: String,
    pub(crate) content: EntryContent,
}

pub(crate) enum EntryContent {
    File { bytes: Vec<u8>, mode: u32 },
    Link(String),
    Folder { mode: u32 },
}

impl PackageEntry {
    pub(crate) fn file(path: impl Into<String>, bytes: impl Into<Vec<u8>>) -> Self {
        Self::new(
            path,
            EntryContent::File {
                bytes: bytes.into(),
                mode: 0o644,
            },
        )
    }

    pub(crate) fn program(path: impl Into<String>, bytes: &[u8]) -> Self {
        Self::new(
            path,
            EntryContent::File {
                bytes: bytes.to_vec(),
                mode: 0o755,
            },
        )
    }

    pub(crate) fn link(path: impl Into<String>, target: &str) -> Self {
        Self::new(path, EntryContent::Link(target.to_owned()))
    }

    pub(crate) fn folder(path: impl Into<String>, mode: u32) -> Self {
        Self::new(path, EntryContent::Folder { mode })
    }

    fn new(path: impl Into<String>, content: EntryContent) -> Self {
        Self {
            path: path.into(),
            content,
        }
    }
}

/// Returns the top folder of the repository.
pub(crate) fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the programs, and symlinks to them under the names of etcd's programs.
pub(crate) fn programs(release: &Release, folder: &str) -> Vec<PackageEntry> {
    vec![
        PackageEntry::program(format!("{folder}/varve"), &release.varve.bytes),
        PackageEntry::program(format!("{folder}/varve-etcd"), &release.varve_etcd.bytes),
        PackageEntry::program(format!("{folder}/varvectl"), &release.varvectl.bytes),
        PackageEntry::link(format!("{folder}/etcd"), "varve-etcd"),
        PackageEntry::link(format!("{folder}/etcdctl"), "varvectl"),
        PackageEntry::link(format!("{folder}/etcdutl"), "varvectl"),
    ]
}

fn monitoring(folder: &str) -> Vec<PackageEntry> {
    let files = MONITORING.map(|(name, text)| PackageEntry::file(format!("{folder}/{name}"), text));
    let mut entries = vec![PackageEntry::folder(folder, 0o755)];
    entries.extend(files);
    entries
}

/// Returns the files that the Debian package and the rpm install.
pub(crate) fn installed(release: &Release) -> Result<Vec<PackageEntry>> {
    const UNITS: &str = "usr/lib/systemd/system";
    const DOCS: &str = "usr/share/doc/varve";
    let mut files = docs(DOCS)?;
    files.extend(programs(release, "usr/bin"));
    // The monitoring files are outside the documentation folder, because some systems install no
    // documentation.
    files.extend(monitoring("usr/share/varve"));
    files.extend([
        PackageEntry::file(format!("{UNITS}/etcd.service"), UNIT),
        PackageEntry::file(format!("{UNITS}/varve-backup.service"), BACKUP_UNIT),
        PackageEntry::link(format!("{UNITS}/varve.service"), "etcd.service"),
        PackageEntry::folder("etc/etcd", 0o755),
        PackageEntry::file("usr/share/varve/etcd.conf", SETTINGS),
        // Debian looks for the licence under this name.
        PackageEntry::link(format!("{DOCS}/copyright"), "LICENSE"),
    ]);
    Ok(files)
}

/// Returns the files of the tarball. `cp etcd* varve* /usr/local/bin/` installs the programs.
pub(crate) fn unpacked(release: &Release, folder: &str) -> Result<Vec<PackageEntry>> {
    let mut files = docs(folder)?;
    files.extend(programs(release, folder));
    files.extend(monitoring(&format!("{folder}/monitoring")));
    files.extend([
        PackageEntry::file(format!("{folder}/system/etcd.service"), UNIT),
        PackageEntry::file(format!("{folder}/system/varve-backup.service"), BACKUP_UNIT),
        PackageEntry::file(format!("{folder}/system/etcd.conf"), SETTINGS),
    ]);
    Ok(files)
}

/// Returns the README and all files that it links to, directly or indirectly, in their original
/// folder layout.
fn docs(folder: &str) -> Result<Vec<PackageEntry>> {
    let root = repository().canonicalize()?;
    let mut pages = BTreeMap::new();
    let mut unread = vec![root.join("README.md")];
    while let Some(path) = unread.pop() {
        let path = path.canonicalize()?;
        let page = path.strip_prefix(&root)?.to_owned();
        if pages.contains_key(&page) {
            continue;
        }
        let bytes = fs::read(&path)?;
        if page.extension().is_some_and(|ending| ending == "md") {
            unread.extend(links(str::from_utf8(&bytes)?).map(|link| path.with_file_name(link)));
        }
        pages.insert(page, bytes);
    }
    let folders = pages.keys().flat_map(|page| page.ancestors().skip(1));
    let place = |path: &Path| {
        let place = format!("{folder}/{}", path.display());
        place.trim_end_matches('/').to_owned()
    };
    let folders: BTreeSet<_> = folders.map(place).collect();
    let folders = folders
        .into_iter()
        .map(|name| PackageEntry::folder(name, 0o755));
    let files = pages
        .into_iter()
        .map(|(page, bytes)| PackageEntry::file(place(&page), bytes));
    Ok(folders.chain(files).collect())
}

/// Returns the relative paths that a page of Markdown links to.
fn links(page: &str) -> impl Iterator<Item = &str> {
    let targets = page.split("](").skip(1);
    let targets = targets.filter_map(|rest| rest.split([')', '#']).next());
    targets.filter(|target| !target.is_empty() && !target.contains("://"))
}
