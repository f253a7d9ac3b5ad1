//! `bundle install`: checks a bundle against its host, copies it, and starts the node.
//!
//! Invariants:
//! - Nothing changes on the host unless all checks pass.
//! - The node stops before its settings change. So an interrupted run leaves no node with outdated settings.

use std::fs::{self, Permissions};
use std::io::{ErrorKind, Write};
use std::net::{TcpListener, ToSocketAddrs};
use std::ops::Range;
use std::os::unix::fs::{PermissionsExt, chown, fchown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::Args;
use jiff::Timestamp;
use varve_migrate::output::Output;
use varve_types::parse_duration;

use super::settings::{Place, variable};
use super::{AUTHORITY, INSTALLED, MEMBER, SETTINGS, has_text, readiness};
use crate::authority::{KeyFiles, read, unwritable};
use crate::failure::{CtlResult, bail, failed};
use crate::output::say;

const UNIT: &str = "etcd.service";
const USER: &str = "etcd";
/// The data folder of the systemd unit, unless the operator has chosen another.
const STATE: &str = "/var/lib/etcd";
/// The settings files that the systemd unit reads before the bundle's settings.
const OTHER_SETTINGS: [&str; 2] = ["/etc/etcd/etcd.conf", "/etc/default/etcd"];
/// Root owns the files, and the node reads them through its group.
const FILE_MODE: u32 = 0o640;
const FOLDER_MODE: u32 = 0o750;

/// Arguments of `bundle install`.
#[derive(Debug, Args)]
pub(crate) struct InstallArgs {
    /// The folder that `bundle create` has written for this host
    #[arg(value_name = "FOLDER")]
    folder: PathBuf,
    /// Time to wait for the member to become ready
    #[arg(long, default_value = "30s", value_parser = parse_duration, value_name = "DURATION")]
    wait: Duration,
    /// Accept an address that is not assigned to this host, for example behind NAT
    #[arg(long)]
    foreign_address: bool,
    /// Accept a host whose node already has data, or a bundle of another member or authority
    #[arg(long)]
    force: bool,
}

pub(super) async fn run(args: &InstallArgs) -> CtlResult {
    let settings = args.folder.join(SETTINGS);
    if !settings.exists() {
        let folder = args.folder.display();
        bail!(
            "{folder} has no {SETTINGS}: name the folder that `bundle create` has written for this host"
        );
    }
    let place = Place::parse(&read(&settings)?, &settings)?;
    check_certificate(&args.folder)?;
    if !args.foreign_address {
        check_address(&place)?;
    }
    let group = check_package()?;
    if !args.force {
        if Path::new(INSTALLED).join(SETTINGS).exists() {
            check_former_bundle(&args.folder, &place)?;
        } else {
            check_no_data()?;
        }
    }
    copy(&args.folder, group)?;
    systemctl("enable")?;
    systemctl("start --no-block")?;
    readiness::wait(&place, args.wait).await
}

fn check_certificate(folder: &Path) -> CtlResult {
    let files = KeyFiles::of(folder, MEMBER);
    files.check()?;
    if !files.is_trusted_by(&folder.join(AUTHORITY))? {
        let folder = folder.display();
        bail!(
            "the certificate in {folder} is not from its {AUTHORITY}: copy the whole folder again"
        );
    }
    let Range { start, end } = files.validity()?;
    if (start..end).contains(&Timestamp::now()) {
        return Ok(());
    }
    bail!(
        "the clock of this host says {:.0}, but {} is valid from {start} to {end}: correct the clock, \
         or run `varvectl bundle create` again on a machine whose clock is right",
        Timestamp::now(),
        files.cert.display()
    )
}

/// Fails unless the member's address belongs to this host.
fn check_address(place: &Place) -> CtlResult {
    let Place { name, peer_url, .. } = place;
    let authority = peer_url.trim_start_matches("https://");
    let addresses = match authority.to_socket_addrs() {
        Ok(addresses) => addresses,
        Err(error) => bail!("this host cannot resolve the address of {name}, {authority}: {error}"),
    };
    for mut address in addresses {
        address.set_port(0);
        if TcpListener::bind(address).is_ok() {
            return Ok(());
        }
    }
    bail!(
        "the bundle is for {name} at {authority}, which is no address of this host: take this host's bundle, \
         or correct the address with `bundle create`. Behind NAT, add --foreign-address"
    )
}

/// Returns the node's group id. Fails unless the systemd unit is installed and supports bundles.
fn check_package() -> CtlResult<u32> {
    if !rustix::process::geteuid().is_root() {
        bail!("only root can install a bundle: use sudo");
    }
    let unit = systemctl("cat").map_err(|error| {
        failed(format!(
            "a bundle needs systemd and Varve's package: {error}"
        ))
    })?;
    if !unit.contains(INSTALLED) {
        bail!(
            "{UNIT} does not read {INSTALLED}/{SETTINGS}: install the package of this release of Varve"
        );
    }
    let group = output(Command::new("id").args(["-g", USER]))?;
    group.trim().parse().map_err(failed)
}

/// Fails if the installed bundle belongs to another member or address, or if the other members would not trust
/// the new bundle.
fn check_former_bundle(folder: &Path, place: &Place) -> CtlResult {
    let name = &place.name;
    let installed = Path::new(INSTALLED);
    let settings = installed.join(SETTINGS);
    // Unparsable installed settings do not block the installation, because the new settings replace
    // them.
    if let Ok(former) = Place::parse(&read(&settings)?, &settings) {
        if former.name != *name {
            let former = former.name;
            bail!(
                "this host has the bundle of {former}, not of {name}: take that one, or add --force"
            );
        }
        if former.peer_url != place.peer_url {
            bail!(
                "the bundle moves {name} from {} to {}: run `varvectl member update` first, and add --force",
                former.peer_url,
                place.peer_url
            );
        }
    }
    for (one, other) in [(folder, installed), (installed, folder)] {
        // Installed files that cannot be read do not block the installation, because the new files
        // replace them.
        if KeyFiles::of(one, MEMBER).is_trusted_by(&other.join(AUTHORITY)) == Ok(false) {
            bail!(
                "the bundle is from another certificate authority than the installed one, so the other members \
                 would refuse {name}: run `bundle create` with the --dir of this cluster, or add --force"
            );
        }
    }
    Ok(())
}

/// Fails if the node already has data from an earlier run. The node would stay in its old cluster,
/// and the other hosts would join that cluster.
fn check_no_data() -> CtlResult {
    let state = Path::new(STATE);
    let entries = fs::read_dir(state).into_iter().flatten().flatten();
    let mut folders = Vec::from_iter(entries.map(|entry| entry.path()));
    for text in OTHER_SETTINGS.iter().flat_map(fs::read_to_string) {
        let chosen = ["ETCD_DATA_DIR", "VARVE_DATA_DIR"].map(|name| variable(&text, name));
        folders.extend(chosen.into_iter().flatten().map(|it| state.join(it)));
    }
    match folders.iter().find(|it| it.join("member").exists()) {
        Some(data) => bail!(
            "{} has the data of a node that ran without a bundle. Stop {UNIT} and move the folder \
             `member` in it away, or add --force if it is a member of this cluster",
            data.display()
        ),
        None => Ok(()),
    }
}

/// Copies the files that differ. A running node reloads new certificates by itself.
fn copy(folder: &Path, group: u32) -> CtlResult {
    let installed = Path::new(INSTALLED);
    let prepare = || {
        fs::create_dir_all(installed)?;
        chown(installed, Some(0), Some(group))?;
        fs::set_permissions(installed, Permissions::from_mode(FOLDER_MODE))
    };
    prepare().map_err(|error| unwritable(installed, &error))?;
    let KeyFiles { cert, key } = KeyFiles::of(Path::new(""), MEMBER);
    for name in [Path::new(AUTHORITY), &key, &cert, Path::new(SETTINGS)] {
        let text = read(&folder.join(name))?;
        let path = installed.join(name);
        if !has_text(&path, &text) {
            if name == Path::new(SETTINGS) {
                systemctl("stop")?;
            }
            write_for(group, &path, &text).map_err(|error| unwritable(&path, &error))?;
            say!("installed {}", path.display())?;
        }
        // Set owner and mode even on an unchanged file, because another tool may have copied the
        // same text with another owner.
        let readable = chown(&path, Some(0), Some(group))
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(FILE_MODE)));
        readable.map_err(|error| unwritable(&path, &error))?;
    }
    Ok(())
}

fn write_for(group: u32, path: &Path, text: &str) -> std::io::Result<()> {
    let output = Output::create(path, FILE_MODE)?;
    let mut file = output.file();
    fchown(file, Some(0), Some(group))?;
    // The umask must not affect the permissions.
    file.set_permissions(Permissions::from_mode(FILE_MODE))?;
    file.write_all(text.as_bytes())?;
    output.finish()
}

/// Runs a command of systemd for the unit, and returns its output.
pub(super) fn systemctl(words: &str) -> CtlResult<String> {
    output(Command::new("systemctl").args(words.split(' ')).arg(UNIT))
}

/// Returns the last lines of the node's diagnostic log.
pub(super) fn journal() -> String {
    let mut journal = Command::new("journalctl");
    journal.args(["--lines=8", "--output=cat", "--unit", UNIT]);
    output(&mut journal).unwrap_or_else(|error| error.to_string())
}

fn output(command: &mut Command) -> CtlResult<String> {
    match command.output() {
        Ok(output) if output.status.success() => {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        }
        Ok(output) => bail!(
            "{command:?} has failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        ),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            bail!("{} is not installed", command.get_program().display())
        }
        Err(error) => bail!("cannot run {command:?}: {error}"),
    }
}
