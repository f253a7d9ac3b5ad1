//! A proxy in front of each member's peer port, which delays data and can break links.
//!
//! Each direction of a connection is a `delay_line` on a thread of its own. Data on a cut link
//! arrives late rather than never, as with TCP on a link that drops packets for a while. While a
//! member refuses connections, its proxy does so too. `links` has the state of the faults.

mod delay_line;
mod links;
mod owner;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::{Shutdown, listen, shutdown};

use self::links::{Link, Links, ProxiedConnection};
use crate::error::{Error, Result};
use crate::ports::reserve;
use crate::tuning::{PROXY_CONNECT_TIMEOUT, PROXY_RETRY_BACKOFF};
use crate::wait::spawn_punctual;

const BACKLOG: i32 = 128;

/// The proxies of one cluster. Dropping them closes their ports. A connection is closed when its
/// members exit.
pub struct Proxies {
    network: Arc<Network>,
    /// The listening socket of each member's proxy.
    listeners: Vec<Arc<TcpListener>>,
    addresses: Vec<SocketAddr>,
}

/// The state that the threads of all proxies share.
#[derive(Default)]
struct Network {
    one_way: Duration,
    links: Links,
    /// The process id of each member. Faults affect only the links of members that are listed here.
    processes: Mutex<BTreeMap<usize, u32>>,
    is_stopped: AtomicBool,
}

impl Proxies {
    /// Returns a network without members, whose round trips take `rtt`.
    pub fn new(rtt: Duration) -> Self {
        let network = Network {
            one_way: rtt / 2,
            ..Network::default()
        };
        Self {
            network: Arc::new(network),
            listeners: Vec::new(),
            addresses: Vec::new(),
        }
    }

    /// Starts a proxy on a free port of `host` for the next member, which listens at `peer`.
    /// Returns the proxy's address.
    pub fn add(&mut self, host: &str, peer: &str) -> Result<SocketAddr> {
        let subject = format!("proxy for {peer}");
        let peer = peer.parse().map_err(|it| Error::failed(&subject, it))?;
        let (listener, address) = bind(host).map_err(|it| Error::failed(&subject, it))?;
        let proxy = Proxy {
            listener: Arc::new(listener),
            member: self.listeners.len(),
            peer,
            network: self.network.clone(),
        };
        self.listeners.push(proxy.listener.clone());
        self.addresses.push(address);
        spawn_punctual("proxy", move || proxy.serve());
        Ok(address)
    }

    /// Returns the address of a member's proxy.
    pub fn address(&self, member: usize) -> SocketAddr {
        self.addresses[member]
    }

    /// Registers a member's process id. Faults affect only the links of registered members.
    pub fn note_process(&self, member: usize, process: Option<u32>) {
        let mut processes = self.network.processes.lock();
        match process {
            Some(process) => processes.insert(member, process),
            None => processes.remove(&member),
        };
    }

    /// Cuts or restores the link from member `from` to member `to`. A cut link holds its data until
    /// it is restored.
    pub fn set_cut(&self, from: usize, to: usize, is_cut: bool) {
        self.network.links.set_cut((from, to), is_cut);
    }

    /// Sets whether the link between two members rejects connections. Rejecting closes the open
    /// connections, and each new one immediately.
    pub fn set_rejecting(&self, one: usize, other: usize, is_rejecting: bool) {
        self.network.links.set_rejecting(one, other, is_rejecting);
    }

    /// Sets or lifts the bandwidth limit from member `from` to member `to`. All their connections
    /// share that bandwidth.
    pub fn set_rate(&self, from: usize, to: usize, bytes_per_second: Option<u64>) {
        self.network.links.set_rate((from, to), bytes_per_second);
    }

    /// Closes the connections between two members. Data that is buffered on a cut link is lost.
    pub fn reset(&self, one: usize, other: usize) {
        self.network.links.reset(one, other);
    }

    /// Black-holes the open connections between two members: they accept all data and deliver none,
    /// not even the end of the stream. New connections work.
    pub fn black_hole(&self, one: usize, other: usize) {
        self.network.links.black_hole(one, other);
    }

    /// Closes the connections between two members that [`Self::black_hole`] has black-holed.
    pub fn close_dead(&self, one: usize, other: usize) {
        self.network.links.close_dead(one, other);
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        self.network.is_stopped.store(true, Ordering::SeqCst);
        self.network.links.release();
        for listener in &self.listeners {
            let _ = shutdown(listener, Shutdown::Read);
        }
    }
}

/// Listens on a free port. The port is bound by its number, because a socket that was bound to port
/// 0 loses its port at `shutdown`.
fn bind(host: &str) -> io::Result<(TcpListener, SocketAddr)> {
    let any_port = (host, 0).to_socket_addrs()?.next();
    let reserved = reserve(any_port.ok_or(ErrorKind::AddrNotAvailable)?)?;
    let address = reserved.local_addr()?;
    Ok((TcpListener::bind(address)?, address))
}

/// The proxy of one member.
struct Proxy {
    listener: Arc<TcpListener>,
    member: usize,
    /// The address at which the member listens.
    peer: SocketAddr,
    network: Arc<Network>,
}

impl Proxy {
    fn is_running(&self) -> bool {
        !self.network.is_stopped.load(Ordering::SeqCst)
    }

    fn connect(&self) -> io::Result<TcpStream> {
        TcpStream::connect_timeout(&self.peer, PROXY_CONNECT_TIMEOUT)
    }

    fn serve(&self) {
        while self.is_running() {
            let Ok((near, _)) = self.listener.accept() else {
                self.refuse_until_reachable();
                continue;
            };
            let link = self.network.sender(&near).map(|it| (it, self.member));
            if self.network.links.rejects(link) {
                continue;
            }
            match self.connect() {
                Ok(far) => self.forward(link, near, far),
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                    let _ = shutdown(&self.listener, Shutdown::Read);
                }
                Err(_) => {}
            }
        }
    }

    /// Refuses connections until the member behind this proxy is reachable again.
    fn refuse_until_reachable(&self) {
        while self.is_running() {
            std::thread::sleep(PROXY_RETRY_BACKOFF);
            if self.is_running() && self.connect().is_ok() {
                let _ = listen(&self.listener, BACKLOG);
                return;
            }
        }
    }

    /// Starts the threads for both directions of a connection.
    fn forward(&self, link: Option<Link>, near: TcpStream, far: TcpStream) {
        let Some(connection) = self.network.links.admit(link, near, far) else {
            return;
        };
        for is_reply in [false, true] {
            let connection = connection.clone();
            let network = self.network.clone();
            spawn_punctual("proxy", move || network.carry(&connection, is_reply));
        }
    }
}

impl Network {
    /// Returns the member that opened an accepted connection, if any did.
    fn sender(&self, accepted: &TcpStream) -> Option<usize> {
        let local = accepted.peer_addr().ok()?;
        let remote = accepted.local_addr().ok()?;
        let processes = self.processes.lock().clone();
        // The kernel's socket table can omit a socket while others close, so a failed search is
        // repeated.
        let mut twice = processes.iter().chain(&processes);
        let found = twice.find(|(_, process)| owner::owns(**process, local, remote));
        found.map(|(member, _)| *member)
    }

    /// Forwards one direction of a connection until the end of the stream: from the member that
    /// opened the connection, or to that member if `is_reply`.
    fn carry(&self, connection: &ProxiedConnection, is_reply: bool) {
        let ProxiedConnection {
            link, near, far, ..
        } = connection;
        let (source, sink, link) = if is_reply {
            (far, near, link.map(|(caller, called)| (called, caller)))
        } else {
            (near, far, *link)
        };
        let _ = sink.set_nodelay(true);
        let await_link = |bytes| self.links.await_passage(connection, link, bytes);
        delay_line::carry(source, sink, self.one_way, await_link);
    }
}
