//! The Debian package: an `ar` archive with two tar archives; see deb(5).

use crate::archive;
use crate::error::Result;
use crate::files::{self, EntryContent, PackageEntry};
use crate::release::{Release, VERSION};

/// Returns the Debian package.
pub(crate) fn package(release: &Release) -> Result<Vec<u8>> {
    let files = files::installed(release)?;
    let control = [
        PackageEntry::file("control", control(release, &files)?),
        PackageEntry::program("preinst", files::BEFORE_INSTALLATION.as_bytes()),
        PackageEntry::program("postinst", files::AFTER_INSTALLATION.as_bytes()),
        PackageEntry::program("prerm", files::BEFORE_REMOVAL.as_bytes()),
        PackageEntry::program("postrm", files::AFTER_REMOVAL.as_bytes()),
    ];
    let mut package = b"!<arch>\n".to_vec();
    let mut add = |name: &str, bytes: &[u8]| {
        let time = release.time;
        let size = bytes.len();
        let header = format!("{name:<16}{time:<12}0     0     100644  {size:<10}`\n");
        package.extend_from_slice(header.as_bytes());
        package.extend_from_slice(bytes);
        // Each member of an `ar` archive begins at an even offset.
        package.resize(package.len().next_multiple_of(2), b'\n');
    };
    add("debian-binary", b"2.0\n");
    for (name, entries) in [("control.tar.gz", &control[..]), ("data.tar.gz", &files)] {
        add(name, &archive::gzip(&archive::tar(entries, release.time)?)?);
    }
    Ok(package)
}

fn control(release: &Release, files: &[PackageEntry]) -> Result<String> {
    let sizes = files.iter().map(|file| match &file.content {
        EntryContent::File { bytes, .. } => bytes.len().div_ceil(1024),
        _ => 1,
    });
    let machine = release.architecture().debian();
    let size = sizes.sum::<usize>();
    let libraries = libraries(release)?;
    // The package `passwd` provides `useradd`.
    Ok(format!(
        "\
Package: varve
Version: {VERSION}
Architecture: {machine}
Maintainer: The Varve project
Installed-Size: {size}
Depends: {libraries}passwd
Provides: etcd-client, etcd-server
Conflicts: etcd, etcd-client, etcd-server
Section: database
Priority: optional
Description: replicated key-value store with etcd's semantics
 Varve takes etcd's settings and answers etcd's commands, gRPC and JSON APIs.
 This package replaces Debian's etcd-server and etcd-client.
"
    ))
}

/// Returns the dependencies on libraries, each followed by a comma.
fn libraries(release: &Release) -> Result<String> {
    let glibc = release.glibc().map(|it| format!("libc6 (>= {it}), "));
    let others = release.needs().into_iter();
    let mut libgcc = "";
    for (library, _) in others.filter(|(_, version)| !version.starts_with("GLIBC_")) {
        if library != "libgcc_s.so.1" {
            return Err(format!("which Debian package has {library}?").into());
        }
        libgcc = "libgcc-s1, ";
    }
    Ok(glibc.unwrap_or_default() + libgcc)
}
