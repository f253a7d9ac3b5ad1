//! The network between members: their addresses, and the means to delay or break their links.
//!
//! Members in network namespaces lose the packets of a cut link on arrival. Without namespaces, or
//! to simulate a round-trip time, a proxy in front of each peer port holds back the data of cut links.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::namespaces::Namespaces;
use crate::error::{Error, Result};
use crate::member::Addresses;
use crate::ports::free_ports;
use crate::proxy::Proxies;

/// The network of one cluster. The default is the loopback interface, whose links cannot break.
#[derive(Default)]
pub struct Network {
    proxies: Option<Proxies>,
    namespaces: Option<Namespaces>,
    can_break_links: bool,
    has_tls: bool,
}

impl Network {
    /// Returns a network on the loopback interface. It has proxies only if the arguments need them.
    pub fn on_loopback(rtt: Duration, can_break_links: bool) -> Self {
        Self {
            proxies: (can_break_links || !rtt.is_zero()).then(|| Proxies::new(rtt)),
            can_break_links,
            ..Self::default()
        }
    }

    /// Makes a network namespace for each of `count` members. Fails without root.
    pub async fn of_namespaces(rtt: Duration, count: usize) -> std::result::Result<Self, String> {
        Ok(Self {
            namespaces: Some(Namespaces::new(count).await?),
            proxies: (!rtt.is_zero()).then(|| Proxies::new(rtt)),
            can_break_links: true,
            has_tls: false,
        })
    }

    /// Sets whether the URLs of the members begin with `https`.
    #[must_use]
    pub fn with_tls(self, has_tls: bool) -> Self {
        Self { has_tls, ..self }
    }

    /// Returns a description for reports.
    pub fn describe(&self) -> &'static str {
        match (&self.namespaces, &self.proxies) {
            (Some(_), None) => "a namespace for each member (veth, bridge, routing rules)",
            (Some(_), Some(_)) => "a namespace for each member, and a proxy before its peer port",
            (None, Some(_)) => "loopback, with a proxy before each member's peer port",
            (None, None) => "loopback",
        }
    }

    /// Returns whether each member has a network interface of its own.
    pub fn has_interfaces(&self) -> bool {
        self.namespaces.is_some()
    }

    /// Chooses the addresses of the next member, and starts its proxy.
    pub(super) fn add_member(&mut self, member: usize) -> Result<Addresses> {
        let (host, ports) = match &self.namespaces {
            Some(namespaces) => (namespaces.address(member), vec![2379, 2380, 2381]),
            None => (Ipv4Addr::LOCALHOST, free_ports(3)?),
        };
        let [client, peer, spare] = [0, 1, 2].map(|at| SocketAddr::from((host, ports[at])));
        let bridge = self.namespaces.as_ref().map(Namespaces::bridge_address);
        let proxy_host = bridge.unwrap_or(Ipv4Addr::LOCALHOST).to_string();
        let advertised_peer = match &mut self.proxies {
            Some(proxies) => proxies.add(&proxy_host, &peer.to_string())?,
            None => peer,
        };
        Ok(Addresses {
            client,
            peer,
            advertised_peer,
            spare,
            has_tls: self.has_tls,
        })
    }

    /// Returns the words that start a program in a member's namespace, or none without namespaces.
    pub(super) fn wrapper(&self, member: usize) -> Vec<String> {
        let namespaces = self.namespaces.as_ref();
        namespaces.map_or_default(|it| it.wrapper(member))
    }

    /// Records a member's process id, so that a proxy can tell which member opened a connection.
    pub(super) fn note_process(&self, member: usize, process: Option<u32>) {
        if let Ok(proxies) = self.proxies() {
            proxies.note_process(member, process);
        }
    }

    /// Returns the proxies. Fails unless they can break links.
    pub(super) fn proxies(&self) -> Result<&Proxies> {
        let proxies = self.proxies.as_ref().filter(|_| self.can_break_links);
        proxies.ok_or_else(|| failed("has no proxies that can break links"))
    }

    /// Cuts or restores the link from member `from` to member `to`. Restoring may fail if the link
    /// is not cut.
    pub(super) async fn set_cut(&self, from: usize, to: usize, is_cut: bool) -> Result<()> {
        if let (None, Some(namespaces)) = (&self.proxies, &self.namespaces) {
            return namespaces.set_cut(from, to, is_cut).await.map_err(failed);
        }
        self.proxies()?.set_cut(from, to, is_cut);
        Ok(())
    }

    /// Takes a member's network interface down or up again, which also affects its clients. Fails
    /// without namespaces.
    pub(super) async fn set_interface(&self, member: usize, is_up: bool) -> Result<()> {
        let namespaces = self.namespaces.as_ref();
        let namespaces = namespaces.ok_or_else(|| failed("has no namespaces"))?;
        namespaces.set_link(member, is_up).await.map_err(failed)
    }
}

fn failed(what: impl std::fmt::Display) -> Error {
    Error::failed("the network", what)
}
