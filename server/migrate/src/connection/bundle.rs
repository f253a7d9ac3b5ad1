//! The bundle that is installed on this host, as the way of its tools to the cluster.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use varve_client::tls::TlsFiles;
use varve_client::url_list;

use crate::service::Variables;

/// The folder of the installed bundle on a host. The packaged systemd unit reads its settings
/// there.
pub const INSTALLED: &str = "/etc/etcd/bundle";
/// The file name of the CA certificate in a bundle.
pub const AUTHORITY: &str = "ca.pem";
/// The file name prefix of the member's certificate and key in a bundle.
pub const MEMBER: &str = "member";
/// The file name prefix of a bundle's certificate for the user root. It adds no power to the host, whose
/// member can change all data anyway.
pub const ADMIN: &str = "admin";
/// The file name of the node's settings in a bundle.
pub const SETTINGS: &str = "member.conf";
/// Extra hosts in each member's certificate, so that programs on its host can connect over
/// loopback.
pub const LOCAL_HOSTS: [&str; 2] = ["localhost", "127.0.0.1"];

/// The bundle on this host. Only root and the service's user can read it.
#[derive(Debug)]
pub struct InstalledBundle {
    peer_url: String,
    /// The peer URLs of the other hosts.
    others: Vec<String>,
}

impl InstalledBundle {
    pub(super) fn read() -> Option<Self> {
        let text = fs::read_to_string(Path::new(INSTALLED).join(SETTINGS)).ok()?;
        let mut variables = variables_in(&text);
        let peer_url = variables.remove("ETCD_INITIAL_ADVERTISE_PEER_URLS")?;
        let mut others = url_list::split(variables.get("ETCD_JOIN")?);
        others.retain(|url| *url != peer_url);
        Some(Self { peer_url, others })
    }

    /// Returns advice if this host has a bundle that this user cannot read.
    pub fn advice() -> Option<String> {
        let error = fs::read_dir(INSTALLED).err()?;
        (error.kind() == ErrorKind::PermissionDenied).then(|| {
            format!(
                "the node on this host needs TLS and a certificate: run this as root, which uses \
                 {INSTALLED}, or pass --cacert, --cert and --key"
            )
        })
    }

    /// Returns whether an endpoint is the client port of a member, and may use TLS.
    pub(super) fn leads_to_member(&self, endpoint: &str) -> bool {
        let address = endpoint
            .trim_start_matches("https://")
            .trim_end_matches('/');
        let host = address
            .strip_suffix(":2379")
            .map(|it| it.trim_matches(['[', ']']));
        let urls = self.others.iter().chain([&self.peer_url]);
        let mut hosts = urls.map(|url| host_in(url)).chain(LOCAL_HOSTS);
        host.is_some_and(|host| hosts.any(|it| it.eq_ignore_ascii_case(host)))
    }

    /// Returns the client URLs of the other members.
    pub fn other_endpoints(&self) -> Vec<String> {
        self.others.iter().map(|it| client_url_beside(it)).collect()
    }

    /// Returns the certificate of the user root. A bundle of release 0.4.0 has only that of the member.
    pub(super) fn files(&self) -> TlsFiles {
        let folder = Path::new(INSTALLED);
        let admin = tls_files(folder, ADMIN);
        if admin.cert.as_deref().is_some_and(Path::exists) {
            return admin;
        }
        tls_files(folder, MEMBER)
    }
}

/// Returns the files with which `holder` connects, from the bundle in `folder`.
pub fn tls_files(folder: &Path, holder: &str) -> TlsFiles {
    TlsFiles {
        cert: Some(folder.join(format!("{holder}.pem"))),
        key: Some(folder.join(format!("{holder}-key.pem"))),
        ca: Some(folder.join(AUTHORITY)),
        crl: None,
    }
}

/// Returns the client URL of the bundle's member with this peer URL.
pub fn client_url_beside(peer_url: &str) -> String {
    format!("{}:2379", peer_url.trim_end_matches(":2380"))
}

/// Returns the host in the peer URL of a bundle's member.
pub fn host_in(peer_url: &str) -> &str {
    let address = peer_url.trim_start_matches("https://");
    address.trim_end_matches(":2380").trim_matches(['[', ']'])
}

/// Returns the variables in the `text` of a bundle's settings, which has one on each line.
pub fn variables_in(text: &str) -> Variables {
    let lines = text.lines().filter(|line| !line.starts_with(['#', ';']));
    let pairs = lines.filter_map(|line| line.split_once('='));
    let plain = |value: &str| value.trim().trim_matches(['"', '\'']).to_owned();
    Variables::from_iter(pairs.map(|(name, value)| (name.trim().to_owned(), plain(value))))
}
