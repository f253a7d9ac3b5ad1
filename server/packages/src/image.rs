//! The container image, as an archive for `docker load` and `podman load`.
//!
//! It has one layer: the programs, the libraries that they need, and busybox. Like etcd's image,
//! it starts `/usr/local/bin/etcd` without flags, as root.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use jiff::Timestamp;
use serde_json::{json, to_vec};

use crate::archive::{self, digest};
use crate::error::Result;
use crate::files::{self, PackageEntry};
use crate::libraries;
use crate::program::{Program, output};
use crate::release::{Release, VERSION};

/// The content of the container image's `/etc/passwd`. It includes the user `etcd`, which the Compose and
/// Kubernetes examples run as.
const USERS: &str = "root:x:0:0:root:/root:/bin/sh\n\
                     etcd:x:10001:10001:etcd:/var/lib/etcd:/bin/sh\n\
                     nobody:x:65534:65534:nobody:/:/bin/sh\n";
const GROUPS: &str = "root:x:0:\netcd:x:10001:\nnobody:x:65534:\n";

/// The paths of the system's CA bundle on Debian and on Fedora. The first readable one goes into the image.
const CERTIFICATES: [&str; 2] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
];

/// The packages of Debian and of Fedora from which the image takes files.
const ORIGINS: [&str; 9] = [
    "libc6",
    "libc6-amd64-cross",
    "libc6-arm64-cross",
    "glibc",
    "libgcc-s1",
    "libgcc",
    "busybox",
    "busybox-static",
    "ca-certificates",
];

/// Returns the archive. Without `busybox`, the image has no shell.
pub(crate) fn archive(release: &Release, busybox: Option<&Path>) -> Result<Vec<u8>> {
    let layer = archive::tar(&layer(release, busybox)?, release.time)?;
    let created = Timestamp::from_second(release.time.into())?.to_string();
    let config = to_vec(&json!({
        "architecture": release.architecture().debian(),
        "os": "linux",
        "created": created,
        "config": {
            "Cmd": ["/usr/local/bin/etcd"],
            "Env": ["PATH=/usr/local/bin:/usr/bin:/bin"],
            "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}, "4001/tcp": {}},
            "Volumes": {"/var/lib/etcd": {}},
            "WorkingDir": "/",
        },
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", digest(&layer))]},
        "history": [{"created": created, "created_by": "varve-package"}],
    }))?;
    let name = format!("{}.json", digest(&config));
    let manifest = to_vec(&json!([{
        "Config": name,
        "RepoTags": [format!("varve:{VERSION}"), "varve:latest"],
        "Layers": ["layer.tar.gz"],
    }]))?;
    let files = [
        PackageEntry::file("manifest.json", manifest),
        PackageEntry::file(name, config),
        PackageEntry::file("layer.tar.gz", archive::gzip(&layer)?),
    ];
    // The outer archive is not compressed, because podman 4 would refuse it.
    archive::tar(&files, release.time)
}

/// Returns the licences of Varve, of its crates, and of the files that come from this machine.
fn licences() -> Vec<PackageEntry> {
    let own = [
        ("LICENSE", include_str!("../../../LICENSE")),
        ("NOTICES.txt", include_str!("../NOTICES.txt")),
        ("IMAGE.txt", include_str!("../IMAGE.txt")),
    ];
    let own =
        own.map(|(name, text)| PackageEntry::file(format!("usr/share/doc/varve/{name}"), text));
    let list = |folder: &str| {
        fs::read_dir(folder)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    let mut paths: BTreeSet<_> = list("/usr/share/common-licenses").collect();
    for origin in ORIGINS {
        paths.insert(format!("/usr/share/doc/{origin}/copyright").into());
        paths.extend(list(&format!("/usr/share/licenses/{origin}")));
    }
    let found = paths.iter().filter_map(|path| {
        Some(PackageEntry::file(
            &path.to_str()?[1..],
            fs::read(path).ok()?,
        ))
    });
    own.into_iter().chain(found).collect()
}

fn layer(release: &Release, busybox: Option<&Path>) -> Result<Vec<PackageEntry>> {
    // Any user may write to these folders. A new volume that is mounted at one of them inherits its
    // permissions.
    let open = ["tmp", "var/lib/etcd", "etcd-data"];
    let mut files: Vec<_> = open.map(|path| PackageEntry::folder(path, 0o1777)).into();
    files.extend([
        PackageEntry::file("etc/passwd", USERS),
        PackageEntry::file("etc/group", GROUPS),
        PackageEntry::file("etc/nsswitch.conf", "hosts: files dns\n"),
        PackageEntry::folder("root", 0o700),
    ]);
    files.extend(files::programs(release, "usr/local/bin"));
    files.extend(licences());
    let found = CERTIFICATES.iter().find_map(|path| fs::read(path).ok());
    files.extend(found.map(|bytes| PackageEntry::file(&CERTIFICATES[0][1..], bytes)));

    let architecture = release.architecture();
    let shell = busybox.map(Program::read).transpose()?;
    if let Some((path, shell)) = busybox.zip(shell.as_ref()) {
        if shell.architecture != architecture {
            let wanted = architecture.debian();
            return Err(format!("--busybox: {} is not for {wanted}", path.display()).into());
        }
        files.push(PackageEntry::program("bin/busybox", &shell.bytes));
        let commands = output(architecture.command(path).arg("--list"))?;
        let commands = commands.lines().filter(|command| *command != "busybox");
        files.extend(
            commands.map(|command| PackageEntry::link(format!("bin/{command}"), "busybox")),
        );
    }
    let programs = Vec::from_iter(release.programs().chain(&shell));
    for (path, bytes) in libraries::collect(architecture, &programs)? {
        let path = path.to_string_lossy();
        files.push(PackageEntry::program(path.trim_start_matches('/'), &bytes));
    }
    Ok(files)
}
