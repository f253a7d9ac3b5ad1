//! `bundle install`: checks a bundle against its host, copies it, and starts the node.
//!
//! Invariants:
//! - Nothing changes on the host unless all checks pass.
//! - The node restarts if its process has other settings than the files. So a second run completes an
//!   interrupted one.
//! - A restart does not cost a serving cluster its quorum, unless the cluster needs all its members.
//! - A restore succeeds only once the restored cluster serves. If it fails, no empty node runs here.
//! - Units that require the node's unit keep running.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io::Write;
use std::net::{TcpListener, ToSocketAddrs};
use std::ops::Range;
use std::os::unix::fs::{PermissionsExt, chown, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use jiff::Timestamp;
use varve_migrate::inquiry::{Answer, Inquiry};
use varve_migrate::output::Output;
use varve_migrate::service::Owner;
use varve_types::parse_duration;

use super::data::DataDir;
use super::readiness::{self, Change, Past};
use super::settings::{self, Place};
use super::{ADMIN, AUTHORITY, INSTALLED, MEMBER, SETTINGS, UNIT, has_text, turn_off};
use crate::authority::{KeyFiles, read, unwritable};
use crate::failure::{CtlResult, bail, failed};
use crate::output::say;
use crate::tuning::INQUIRY_TIMEOUT;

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
    /// Accept a host whose node already has data, a bundle of another member or authority, or a restart that
    /// costs the quorum
    #[arg(long)]
    force: bool,
    /// Start a new cluster from a backup directory, or from a snapshot; repeat it for incremental ones.
    /// Use it on one host, which the others then join
    #[arg(long, value_name = "BACKUP")]
    restore: Vec<OsString>,
    /// Restore this moment, as in `snapshot restore`
    #[arg(
        long,
        requires = "restore",
        allow_hyphen_values = true,
        value_name = "TIME"
    )]
    at: Option<String>,
    /// Restore this revision
    #[arg(long, requires = "restore")]
    rev: Option<String>,
    /// Restore from this backup lineage
    #[arg(long, requires = "restore", value_name = "ID")]
    history: Option<String>,
}

impl InstallArgs {
    /// Returns the arguments of `snapshot restore` that select the backup.
    fn restore_words(&self) -> impl Iterator<Item = OsString> {
        let flags = [
            ("at", &self.at),
            ("rev", &self.rev),
            ("history", &self.history),
        ];
        let given = flags
            .into_iter()
            .filter_map(|(name, value)| Some(format!("--{name}={}", value.as_ref()?).into()));
        given.chain(self.restore.iter().cloned())
    }
}

pub(super) async fn run(args: &InstallArgs) -> CtlResult {
    let settings = args.folder.join(SETTINGS);
    if !settings.exists() {
        let folder = args.folder.display();
        bail!(
            "{folder} has no {SETTINGS}: name the folder that `bundle create` has written for this host"
        );
    }
    let place = Place::read(&settings)?;
    for holder in holders(&args.folder) {
        check_certificate(&args.folder, holder)?;
    }
    if !args.foreign_address {
        check_address(&place)?;
    }
    let owner = check_package()?;
    let text = settings::tidy(&read(&settings)?);
    let next = ask_node(&text)?;
    let data = DataDir::of(&next, owner);
    let outdated = outdated_process(&text, &next)?;
    let mut past = Past::New;
    if !args.restore.is_empty() {
        past = restore(args, &place, &text, &data).await?;
    } else {
        data.check_nothing_beside()?;
        if !args.force {
            check_former_node(&args.folder, &place, &data)?;
        }
        if !args.force && outdated.is_some() {
            readiness::check_quorum_stays(&place).await?;
        }
        if data.has_member() && Path::new(INSTALLED).join(SETTINGS).exists() {
            past = Past::Member;
        }
        data.give()?;
    }
    let has_new_files = copy(&args.folder, owner.group)?;
    UNIT.systemctl("enable").map_err(failed)?;
    let change = start(outdated, has_new_files)?;
    readiness::wait(&place, change, past, args.wait).await
}

/// Returns the settings that the node will have once the bundle with the settings `text` is installed.
fn ask_node(text: &str) -> CtlResult<Answer> {
    // systemd may be unable to read root's other folders.
    let folder = Path::new("/run");
    let write = || {
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        file.write_all(text.as_bytes()).map(|()| file)
    };
    let file = write().map_err(|error| unwritable(folder, &error))?;
    let inquiry = Inquiry::new(UNIT).map_err(failed)?;
    let inquiry = inquiry.with_file(&format!("{INSTALLED}/{SETTINGS}"), file.path());
    inquiry.ask(INQUIRY_TIMEOUT).map_err(failed)
}

/// Restores the backup, and checks that the node finds it. After a failure the node stays off, also
/// across a reboot. A new cluster needs all hosts, so the others cannot form an empty one.
async fn restore(args: &InstallArgs, place: &Place, text: &str, data: &DataDir) -> CtlResult<Past> {
    data.check_unused()?;
    readiness::check_no_cluster(place, &args.folder).await?;
    turn_off()?;
    let restored = data.restore(place, args.restore_words())?;
    data.give()?;
    let next = ask_node(text)?;
    if !next.has_unused_restore {
        bail!(
            "the backup is restored in {}, but the node does not find it there, and stays off. Let the user \
             etcd enter that folder, and remove mounts of {} that hide it. Then run this without --restore, \
             and with --force",
            data.path.display(),
            UNIT.0
        );
    }
    Ok(Past::Restored {
        cluster_id: restored.cluster_id,
    })
}

/// Returns the prefixes of a bundle's certificates. Release 0.4.0 wrote only that of the member.
fn holders(folder: &Path) -> impl Iterator<Item = &'static str> {
    let has_admin = KeyFiles::of(folder, ADMIN).cert.exists();
    [MEMBER].into_iter().chain(has_admin.then_some(ADMIN))
}

/// Returns the node's process, if it has other values than the `next` one for the bundle's settings `text`.
fn outdated_process(text: &str, next: &Answer) -> CtlResult<Option<u32>> {
    let is_outdated = |process: &u32| {
        let running = fs::read(format!("/proc/{process}/environ")).unwrap_or_default();
        let running = String::from_utf8_lossy(&running);
        let running = running.split('\0').filter_map(|it| it.split_once('='));
        let running = running.map(|(name, it)| (name.into(), it.into())).collect();
        settings::differ(text, &running, &next.variables)
    };
    Ok(UNIT.process().map_err(failed)?.filter(is_outdated))
}

/// Starts the node, or restarts it if it has an `outdated` process.
fn start(outdated: Option<u32>, has_new_files: bool) -> CtlResult<Change> {
    let Some(process) = UNIT.process().map_err(failed)? else {
        UNIT.systemctl("start --no-block").map_err(failed)?;
        return Ok(Change::Other);
    };
    if outdated.is_some() {
        UNIT.change_alone("restart --no-block").map_err(failed)?;
        return Ok(Change::Restart { process });
    }
    Ok(if has_new_files {
        Change::Renewal
    } else {
        Change::Other
    })
}

fn check_certificate(folder: &Path, holder: &str) -> CtlResult {
    let files = KeyFiles::of(folder, holder);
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

/// Returns the node's user. Fails unless the systemd unit is installed and supports bundles.
fn check_package() -> CtlResult<Owner> {
    if !rustix::process::geteuid().is_root() {
        bail!("only root can install a bundle: use sudo");
    }
    let missing = |why: &dyn ToString| {
        let why = why.to_string();
        failed(format!("a bundle needs systemd and Varve's package: {why}"))
    };
    let unit = UNIT.systemctl("cat").map_err(|error| missing(&error))?;
    if !unit.contains(INSTALLED) {
        bail!(
            "{} does not read {INSTALLED}/{SETTINGS}: install the package of this release of Varve, and \
             remove a unit of that name from /etc/systemd/system",
            UNIT.0
        );
    }
    Owner::of_service().ok_or_else(|| missing(&"this host has no user etcd"))
}

/// Fails if the node has run without a bundle or with that of another member or address, or if the other
/// members would not trust the new bundle.
fn check_former_node(folder: &Path, place: &Place, data: &DataDir) -> CtlResult {
    let name = &place.name;
    let installed = Path::new(INSTALLED);
    let settings = installed.join(SETTINGS);
    // The node would stay in its old cluster, and the other hosts would join that cluster.
    if !settings.exists() && data.has_member() {
        bail!(
            "{} has the data of a node that ran without a bundle. Stop {} and move the folder \
             `member` in it away, or add --force if it is a member of this cluster",
            data.path.display(),
            UNIT.0
        );
    }
    // Unparsable installed settings do not block the installation, because the new settings replace
    // them.
    if let Ok(former) = Place::read(&settings) {
        if former.name != *name {
            let former = former.name;
            bail!(
                "this host has the bundle of {former}, not of {name}: take that one, or add --force"
            );
        }
        if former.peer_url != place.peer_url && data.has_member() {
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

/// Copies the files that differ, and returns whether there were any. A running node reloads new
/// certificates by itself.
fn copy(folder: &Path, group: u32) -> CtlResult<bool> {
    let installed = Path::new(INSTALLED);
    let prepare = || {
        fs::create_dir_all(installed)?;
        chown(installed, Some(0), Some(group))?;
        fs::set_permissions(installed, Permissions::from_mode(FOLDER_MODE))
    };
    prepare().map_err(|error| unwritable(installed, &error))?;
    let mut names = vec![PathBuf::from(AUTHORITY)];
    for holder in holders(folder) {
        let KeyFiles { cert, key } = KeyFiles::of(Path::new(""), holder);
        names.extend([key, cert]);
    }
    names.push(SETTINGS.into());
    let mut has_changed = false;
    for name in names {
        let mut text = read(&folder.join(&name))?;
        if name == Path::new(SETTINGS) {
            text = settings::tidy(&text);
        }
        let path = installed.join(name);
        if !has_text(&path, &text) {
            has_changed = true;
            write_for(group, &path, &text).map_err(|error| unwritable(&path, &error))?;
            say!("installed {}", path.display())?;
        }
        // Set owner and mode even on an unchanged file, because another tool may have copied the
        // same text with another owner.
        let readable = chown(&path, Some(0), Some(group))
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(FILE_MODE)));
        readable.map_err(|error| unwritable(&path, &error))?;
    }
    let admin = KeyFiles::of(installed, ADMIN);
    if admin.is_trusted_by(&installed.join(AUTHORITY)) == Ok(false) {
        for path in [admin.cert, admin.key] {
            fs::remove_file(&path).map_err(|error| unwritable(&path, &error))?;
        }
    }
    Ok(has_changed)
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
