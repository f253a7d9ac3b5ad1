//! The settings of a bundle: environment variables for the node, in the file format that systemd
//! reads.

use std::collections::BTreeSet;
use std::path::Path;

use varve_client::display::without_passwords;
use varve_migrate::connection::bundle::variables_in;
pub(super) use varve_migrate::connection::bundle::{client_url_beside, host_in};
use varve_migrate::service::Variables;

use super::{AUTHORITY, INSTALLED, MEMBER};
use crate::authority::{Holder, in_file, read};
use crate::failure::CtlResult;

/// Returns the URL at which others reach a port of a member.
fn url(member: &Holder, port: u16) -> String {
    let host = &member.hosts[0];
    if host.contains(':') {
        return format!("https://[{host}]:{port}");
    }
    format!("https://{host}:{port}")
}

pub(super) fn client_url(member: &Holder) -> String {
    url(member, 2379)
}

pub(super) fn peer_url(member: &Holder) -> String {
    url(member, 2380)
}

/// Returns the settings of `member`, which is one of `all`.
pub(super) fn render(member: &Holder, all: &[Holder]) -> String {
    let name = &member.name;
    let client_url = client_url(member);
    let own_url = peer_url(member);
    let all_urls = Vec::from_iter(all.iter().map(peer_url)).join(",");
    let count = all.len();
    format!(
        r#"# Written by `varvectl bundle create`, which replaces changes. Other settings belong in /etc/etcd/etcd.conf.
ETCD_NAME="{name}"
ETCD_JOIN="{all_urls}"
ETCD_EXPECT="{count}"

ETCD_LISTEN_CLIENT_URLS="https://0.0.0.0:2379"
ETCD_ADVERTISE_CLIENT_URLS="{client_url}"
ETCD_CERT_FILE="{INSTALLED}/{MEMBER}.pem"
ETCD_KEY_FILE="{INSTALLED}/{MEMBER}-key.pem"
ETCD_TRUSTED_CA_FILE="{INSTALLED}/{AUTHORITY}"
ETCD_CLIENT_CERT_AUTH="true"

ETCD_LISTEN_PEER_URLS="https://0.0.0.0:2380"
ETCD_INITIAL_ADVERTISE_PEER_URLS="{own_url}"
ETCD_PEER_CERT_FILE="{INSTALLED}/{MEMBER}.pem"
ETCD_PEER_KEY_FILE="{INSTALLED}/{MEMBER}-key.pem"
ETCD_PEER_TRUSTED_CA_FILE="{INSTALLED}/{AUTHORITY}"
ETCD_PEER_CLIENT_CERT_AUTH="true"
"#
    )
}

/// Returns edited settings in the form that systemd reads. It would take a comment behind a value for a
/// part of that value, and ignore a line that begins with `export`.
pub(super) fn tidy(text: &str) -> String {
    let mut tidied = String::new();
    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim) {
        let line = line.trim_start_matches("export ");
        let comment = line.find('#').filter(|at| *at > 0);
        tidied += line[..comment.unwrap_or(line.len())].trim_end();
        tidied.push('\n');
    }
    tidied
}

/// Returns whether a node that has started with `running` has other values than `wanted` for the
/// variables in the bundle's `text`. The order of a list does not matter.
pub(super) fn differ(text: &str, running: &Variables, wanted: &Variables) -> bool {
    let items = |variables: &Variables, name: &String| {
        let value = variables.get(name).map_or("", String::as_str);
        BTreeSet::from_iter(value.split(',').map(str::to_owned))
    };
    (variables_in(text).keys()).any(|name| items(running, name) != items(wanted, name))
}

/// A member's name and URLs, and the URLs of its peers, as a bundle's settings give them.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) name: String,
    pub(super) client_url: String,
    pub(super) peer_url: String,
    /// The peer URLs of the other hosts.
    pub(super) others: Vec<String>,
}

impl Place {
    pub(super) fn read(path: &Path) -> CtlResult<Self> {
        Self::parse(&read(path)?, path)
    }

    /// Reads the `text` of the settings in the file `path`.
    fn parse(text: &str, path: &Path) -> CtlResult<Self> {
        // Errors quote these URLs and their parts.
        let variables = variables_in(&without_passwords(&tidy(text)));
        let value = |name: &str| {
            let missing = || {
                in_file(
                    path,
                    &format!("{name} is missing: run `varvectl bundle create` again"),
                )
            };
            let value = variables.get(name).filter(|it| !it.is_empty());
            value.map(String::as_str).ok_or_else(missing)
        };
        let peer_url = value("ETCD_INITIAL_ADVERTISE_PEER_URLS")?;
        let all = value("ETCD_JOIN")?.split(',').map(str::trim);
        Ok(Self {
            name: value("ETCD_NAME")?.to_owned(),
            client_url: value("ETCD_ADVERTISE_CLIENT_URLS")?.to_owned(),
            peer_url: peer_url.to_owned(),
            others: all
                .filter(|url| *url != peer_url)
                .map(str::to_owned)
                .collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundles_member_conf_parses_with_changed_whitespace_or_quotes_but_not_if_truncated() {
        let all = ["a=10.0.0.1", "b=fd00::2,b.example"].map(|it| Holder::member(it).unwrap());
        let text = render(&all[1], &all);
        let parse = |text: &str| Place::parse(text, Path::new("file"));
        let place = Place {
            name: "b".to_owned(),
            client_url: "https://[fd00::2]:2379".to_owned(),
            peer_url: "https://[fd00::2]:2380".to_owned(),
            others: vec!["https://10.0.0.1:2380".to_owned()],
        };
        for text in [
            text.clone(),
            text.replace('\n', " \r\n"),
            text.replace('"', ""),
            text.replace('=', " = "),
            text.replace('\n', " # rack 7\n"),
            text.replace('"', "").replace('\n', "\t# it's a=b\n"),
            format!("\u{feff}{}", text.replace("\nETCD", "\nexport ETCD")),
        ] {
            assert_eq!(parse(&text).unwrap(), place);
        }
        assert_eq!(tidy(&text), text);
        let last_needed = text.find("ETCD_INITIAL_ADVERTISE").unwrap();
        assert!((0..last_needed).all(|end| parse(&text[..end]).is_err()));
    }
}
