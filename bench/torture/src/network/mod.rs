//! The network between members. Each link can be cut, also in one direction only.
//!
//! As root, each member has a network namespace: a cut link drops packets on arrival. Without root,
//! or to simulate a round-trip time, a proxy in front of each member's peer port holds back the
//! data of cut links.

mod namespaces;

use std::time::Duration;

use varve_harness::process::free_ports;
use varve_harness::proxy::Proxies;

use self::namespaces::Namespaces;

const LOOPBACK: &str = "127.0.0.1";

/// The addresses of one member, as `host:port`.
#[derive(Debug, Clone)]
pub(crate) struct Addresses {
    /// The address at which the member listens for clients.
    pub(crate) client: String,
    /// The address at which the member listens for other members.
    pub(crate) peer: String,
    /// The address at which other members reach this member.
    pub(crate) advertised_peer: String,
    /// The wrapper command that starts the member in its network namespace (`ip netns exec NAME`). Empty
    /// without namespaces.
    pub(crate) prefix: Vec<String>,
}

/// The network of one run. It has namespaces, proxies, or both.
pub(crate) struct Network {
    proxies: Option<Proxies>,
    namespaces: Option<Namespaces>,
}

impl Network {
    /// Makes namespaces if this machine allows them. Returns the network, the members' addresses,
    /// and the reason if there are no namespaces.
    pub(crate) async fn new(
        count: usize,
        rtt: Duration,
        may_use_root: Result<(), &str>,
    ) -> Result<(Self, Vec<Addresses>, Option<String>), String> {
        let namespaces = match may_use_root {
            Ok(()) => Namespaces::new(count).await,
            Err(reason) => Err(reason.to_owned()),
        };
        let (host, mut places) = match &namespaces {
            Ok(namespaces) => (namespaces.bridge_address(), namespaces.places()),
            Err(_) => (LOOPBACK.to_owned(), places_on_loopback(count)?),
        };
        let mut proxies = (namespaces.is_err() || !rtt.is_zero()).then(|| Proxies::new(rtt));
        if let Some(proxies) = &mut proxies {
            for place in &mut places {
                let proxy = proxies.add(&host, &place.peer);
                place.advertised_peer = proxy.map_err(|error| error.to_string())?.to_string();
            }
        }
        let why_not = namespaces.as_ref().err().cloned();
        let network = Self {
            proxies,
            namespaces: namespaces.ok(),
        };
        Ok((network, places, why_not))
    }

    pub(crate) fn describe(&self) -> &'static str {
        match (&self.namespaces, &self.proxies) {
            (Some(_), None) => "a namespace for each member (veth, bridge, routing rules)",
            (Some(_), Some(_)) => "a namespace for each member, and a proxy before its peer port",
            (None, _) => "loopback, with a proxy before each member's peer port",
        }
    }

    /// Returns whether each member has a network interface of its own.
    pub(crate) fn has_interfaces(&self) -> bool {
        self.namespaces.is_some()
    }

    /// Records a member's process id, so that a proxy can tell which member opened a connection.
    pub(crate) fn note_process(&self, member: usize, process: Option<u32>) {
        if let Some(proxies) = &self.proxies {
            proxies.note_process(member, process);
        }
    }

    /// Cuts or restores the link from member `from` to member `to`. Restoring may fail if the link
    /// is not cut.
    pub(crate) async fn set_cut(&self, from: usize, to: usize, is_cut: bool) -> Result<(), String> {
        if let Some(proxies) = &self.proxies {
            proxies.set_cut(from, to, is_cut);
        } else if let Some(namespaces) = &self.namespaces {
            namespaces.set_cut(from, to, is_cut).await?;
        }
        Ok(())
    }

    /// Takes a member's network interface down or up again, which also affects its clients. Does
    /// nothing if the member has no interface of its own.
    pub(crate) async fn set_link(&self, member: usize, is_up: bool) -> Result<(), String> {
        match &self.namespaces {
            Some(namespaces) => namespaces.set_link(member, is_up).await,
            None => Ok(()),
        }
    }
}

fn places_on_loopback(count: usize) -> Result<Vec<Addresses>, String> {
    let ports = free_ports(count * 2).map_err(|error| error.to_string())?;
    let place = |[client, peer]: &[u16; 2]| Addresses {
        client: format!("{LOOPBACK}:{client}"),
        peer: format!("{LOOPBACK}:{peer}"),
        advertised_peer: format!("{LOOPBACK}:{peer}"),
        prefix: Vec::new(),
    };
    Ok(ports.as_chunks().0.iter().map(place).collect())
}
