//! The rpm, for Fedora, RHEL, CentOS and their relatives.

use rpm::{BuildConfig, CompressionType, Dependency, FileOptions, PackageBuilder};

use crate::error::Result;
use crate::files::{self, EntryContent};
use crate::release::{Release, VERSION};

/// Returns the rpm.
pub(crate) fn package(release: &Release) -> Result<Vec<u8>> {
    let machine = release.architecture().machine();
    let summary = "Replicated key-value store with etcd's semantics";
    let mut package = PackageBuilder::new("varve", VERSION, "Apache-2.0", machine, summary);
    let config = BuildConfig::v4().source_date(release.time);
    package
        .using_config(config.compression(CompressionType::Gzip))
        .build_host("localhost")
        .description(
            "Varve takes etcd's settings and answers etcd's commands, gRPC and JSON APIs. \
             This package replaces etcd.",
        )
        .pre_install_script(files::BEFORE_INSTALLATION)
        .post_install_script(files::AFTER_INSTALLATION)
        .pre_uninstall_script(files::BEFORE_REMOVAL)
        .post_uninstall_script(files::AFTER_REMOVAL)
        .requires(Dependency::script_post("shadow-utils"))
        .provides(Dependency::any("etcd"))
        .obsoletes(Dependency::any("etcd"));
    for (library, version) in release.needs() {
        package.requires(Dependency::any(format!("{library}({version})(64bit)")));
    }
    for file in files::installed(release)? {
        let path = format!("/{}", file.path);
        match file.content {
            EntryContent::File { bytes, mode } => {
                let options = FileOptions::new(path).permissions(mode.try_into()?);
                package.with_file_contents(bytes, options)?
            }
            EntryContent::Link(target) => {
                package.with_symlink(FileOptions::symlink(path, target))?
            }
            EntryContent::Folder { mode } => {
                package.with_dir_entry(FileOptions::dir(path).permissions(mode.try_into()?))?
            }
        };
    }
    // Without this entry, an update would remove the file that the package of 0.4.0 has installed.
    let settings = FileOptions::ghost("/etc/etcd/etcd.conf").permissions(0o644);
    package.with_ghost(settings.config().noreplace())?;
    let mut bytes = Vec::new();
    package.build()?.write(&mut bytes)?;
    Ok(bytes)
}
