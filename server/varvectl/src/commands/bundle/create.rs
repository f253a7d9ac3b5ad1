//! `bundle create`: creates or updates the folder of a cluster's bundles to match a list of hosts.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use clap::Args;
use jiff::Timestamp;
use rcgen::RevokedCertParams;
use varve_client::tls::files::certificates;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::settings::{self, Place};
use super::{AUTHORITY, MEMBER, SETTINGS, has_text};
use crate::authority::{
    Authority, Holder, KeyFiles, PUBLIC_MODE, in_file, read, unwritable, write,
};
use crate::commands::cert::revoked_in;
use crate::failure::{CtlResult, bail, bail_args};
use crate::output::{note, say};

/// The user name in the operator's certificate. A member with this name would have all permissions.
const OPERATOR: &str = "root";
/// The folder with a copy of each certificate that was ever issued, in a subfolder for each name.
const ISSUED: &str = "issued";
/// Extra hosts in each member's certificate, so that programs on its host can connect over
/// loopback.
const LOCAL_HOSTS: [&str; 2] = ["localhost", "127.0.0.1"];
/// A certificate is renewed when the remaining time is less than its validity period divided by
/// this number.
const RENEWAL_DIVISOR: i32 = 10;

/// Arguments of `bundle create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// All members of the cluster, each with the address or host name at which the others reach it.
    /// Extra hosts are only added to its certificate. The host defaults to the name
    #[arg(value_name = "NAME[=HOST,...]", required = true)]
    members: Vec<String>,
    /// Directory of the certificate authority and of all bundles
    #[arg(long, default_value = "cluster", value_name = "DIR")]
    dir: PathBuf,
    /// Days until new certificates expire [default: 365]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=36500))]
    days: Option<u32>,
    /// Renew the certificates now, even if more than a tenth of their validity remains
    #[arg(long)]
    renew: bool,
}

pub(super) fn run(args: &CreateArgs) -> CtlResult {
    let members = args.members.iter().map(|text| Holder::member(text));
    let members = members.collect::<CtlResult<Vec<_>>>()?;
    check(&members)?;
    let former = args.bundles();
    // Refuse a list that omits an existing member, because bundles for a subset of the members
    // would form a second cluster.
    let is_listed = |place: &Place| members.iter().any(|it| it.name == place.name);
    if let Some((folder, Place { name, .. })) = former.iter().find(|it| !is_listed(&it.1)) {
        bail!(
            "{} is a bundle, but {name} is not listed: name all members, or delete that folder if {name} was removed",
            folder.display()
        );
    }
    let own = KeyFiles::of(&args.dir, "ca");
    if !own.cert.exists() {
        if !former.is_empty() || own.key.exists() {
            let cert = own.cert.display();
            bail!(
                "{cert} is missing, and the members would not trust a new authority: put it back"
            );
        }
        Authority::create(&args.dir, None)?;
    }
    let mut writer = Writer {
        args,
        authority: Authority::open(&args.dir)?,
        revoked: revoked_in(&args.dir)?,
        has_changed: false,
    };
    writer.certificate(&Holder::user(OPERATOR)?, &KeyFiles::of(&args.dir, OPERATOR))?;
    writer.file(
        &args.dir.join("client.env"),
        &client_variables(&args.dir, &members)?,
    )?;
    for member in &members {
        writer.bundle(member, &members)?;
    }
    let end = own.validity()?.end;
    if end < KeyFiles::of(&args.dir, OPERATOR).validity()?.end {
        note!(
            "The authority expires at {end}, and all its certificates with it: replace it before that."
        );
    }
    for (_, place) in former {
        if members
            .iter()
            .all(|it| settings::peer_url(it) != place.peer_url)
        {
            let Place { name, peer_url, .. } = place;
            note!(
                "{name} moves from {peer_url}. If it keeps its data, run `varvectl member update` and install \
                 with --force. If its host is replaced, run `varvectl member remove`."
            );
        }
    }
    let dir = args.dir.display();
    if !writer.has_changed {
        return say!("{dir} is up to date.");
    }
    say!(
        "Copy each member's folder of {dir} to its host, and run `varvectl bundle install FOLDER` there as root."
    )
}

/// Fails if no cluster can work with this list of members.
fn check(members: &[Holder]) -> CtlResult {
    let mut names = BTreeSet::new();
    let mut hosts = BTreeSet::new();
    for member in members {
        let name = &member.name;
        let host = &member.hosts[0];
        let fits = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if !name.chars().all(fits) {
            bail_args!(
                "{name:?} cannot name a member: write NAME=HOST, with a name of letters, digits and -_."
            );
        }
        let is_file = [".pem", ".env"].iter().any(|it| name.ends_with(it));
        if is_file || name == OPERATOR || name == ISSUED {
            bail_args!("the name {name} is reserved: choose another");
        }
        let address = host.parse::<IpAddr>().ok();
        let is_local = canonical(host) == "localhost" || address.is_some_and(|it| it.is_loopback());
        let is_mistyped = address.is_none() && host.chars().all(|c| c.is_ascii_digit() || c == '.');
        let is_pattern = host.contains('*') || address.is_some_and(|it| it.is_unspecified());
        if is_mistyped || is_pattern || is_local && members.len() > 1 {
            bail_args!(
                "other hosts cannot reach {name} at {host}: give it its address in the network"
            );
        }
        if !names.insert(name) {
            bail_args!("two members have the name {name}");
        }
        if !hosts.insert(canonical(host)) {
            bail_args!("two members are at {host}, but a host has only one bundle");
        }
    }
    Ok(())
}

/// Returns the canonical spelling of a host.
fn canonical(host: &str) -> String {
    let address = host.parse::<IpAddr>();
    address.map_or_else(|_| host.to_ascii_lowercase(), |it| it.to_string())
}

impl CreateArgs {
    /// Returns the members that already have a bundle folder.
    fn bundles(&self) -> Vec<(PathBuf, Place)> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let folders = BTreeSet::from_iter(entries.map(|entry| entry.path()));
        let with_place = |folder: PathBuf| {
            let path = folder.join(SETTINGS);
            Some((folder, Place::parse(&read(&path).ok()?, &path).ok()?))
        };
        folders.into_iter().filter_map(with_place).collect()
    }
}

/// Returns the lines for a shell with which `varvectl` and `etcdctl` reach the cluster.
fn client_variables(dir: &Path, members: &[Holder]) -> CtlResult<String> {
    let dir = dir.canonicalize().map_err(|error| in_file(dir, &error))?;
    let dir = dir.display().to_string().replace('\'', r"'\''");
    let endpoints = Vec::from_iter(members.iter().map(settings::client_url)).join(",");
    Ok(format!(
        "export ETCDCTL_ENDPOINTS='{endpoints}'\n\
         export ETCDCTL_CACERT='{dir}/{AUTHORITY}'\n\
         export ETCDCTL_CERT='{dir}/{OPERATOR}.pem'\n\
         export ETCDCTL_KEY='{dir}/{OPERATOR}-key.pem'\n"
    ))
}

/// Writes the files that are missing or outdated, and prints their names.
struct Writer<'a> {
    args: &'a CreateArgs,
    authority: Authority,
    revoked: Vec<RevokedCertParams>,
    has_changed: bool,
}

impl Writer<'_> {
    fn bundle(&mut self, member: &Holder, all: &[Holder]) -> CtlResult {
        let folder = self.args.dir.join(&member.name);
        fs::create_dir_all(&folder).map_err(|error| unwritable(&folder, &error))?;
        let mut holder = member.clone();
        let local = LOCAL_HOSTS.map(str::to_owned).into_iter();
        holder
            .hosts
            .extend(local.filter(|it| !member.hosts.contains(it)));
        self.certificate(&holder, &KeyFiles::of(&folder, MEMBER))?;
        self.file(
            &folder.join(AUTHORITY),
            &read(&self.args.dir.join(AUTHORITY))?,
        )?;
        self.file(&folder.join(SETTINGS), &settings::render(member, all))
    }

    fn file(&mut self, path: &Path, text: &str) -> CtlResult {
        if has_text(path, text) {
            return Ok(());
        }
        self.has_changed = true;
        write(path, text, PUBLIC_MODE)?;
        say!("{}", path.display())
    }

    fn certificate(&mut self, holder: &Holder, files: &KeyFiles) -> CtlResult {
        if !self.args.renew && self.is_current(holder, files) == Some(true) {
            return Ok(());
        }
        self.has_changed = true;
        self.authority.certify(holder, files, self.args.days)?;
        self.keep_copy(holder, files)
    }

    /// Copies a new certificate to [`ISSUED`]. A renewal overwrites the certificate's file but
    /// leaves it valid, so revoking it then needs this copy.
    fn keep_copy(&self, holder: &Holder, files: &KeyFiles) -> CtlResult {
        let folder = self.args.dir.join(ISSUED).join(&holder.name);
        fs::create_dir_all(&folder).map_err(|error| unwritable(&folder, &error))?;
        let mut paths = (1..).map(|number: u32| folder.join(format!("{number}.pem")));
        let unused = paths.find(|path| !path.exists()).unwrap_or_default();
        write(&unused, &read(&files.cert)?, PUBLIC_MODE)
    }

    /// Returns whether the certificate is for the hosts of `holder`, from a trusted authority,
    /// not revoked, and far from its expiry.
    fn is_current(&self, holder: &Holder, files: &KeyFiles) -> Option<bool> {
        files.check().ok()?;
        let chain = certificates(&files.cert).ok()?;
        let (_, own) = X509Certificate::from_der(&chain[0]).ok()?;
        let is_trusted = files.is_trusted_by(&self.args.dir.join(AUTHORITY)).ok()?;
        let is_revoked =
            (self.revoked.iter()).any(|it| it.serial_number.as_ref() == own.raw_serial());
        let names = own.subject_alternative_name().ok()?;
        let names = names.iter().flat_map(|it| &it.value.general_names);
        let has_hosts = names
            .filter_map(host_of)
            .eq(holder.hosts.iter().map(|it| canonical(it)));
        let Range { start, end } = files.validity().ok()?;
        let fresh = start..end - end.duration_since(start) / RENEWAL_DIVISOR;
        Some(is_trusted && !is_revoked && has_hosts && fresh.contains(&Timestamp::now()))
    }
}

fn host_of(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(host) => Some(canonical(host)),
        GeneralName::IPAddress(bytes) => {
            let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = short.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            Some(address.ok()?.to_string())
        }
        _ => None,
    }
}
