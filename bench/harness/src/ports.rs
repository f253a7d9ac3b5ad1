//! Free TCP ports for nodes.
//!
//! A node binds its ports some time after they were chosen, and again after each restart. Meanwhile
//! nothing listens there, so a process also claims each port that it chooses. The claim is a Unix socket
//! with an abstract name, which belongs to the network namespace like the port, and ends with the process.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::net::TcpSocket;

use crate::error::{Error, Result};

/// The ports that the harness assigns to nodes. They lie above the defaults of etcd and Varve, and below
/// the kernel's ephemeral ports.
const NODE_PORTS: Range<u16> = 26_790..32_000;
/// Maximum claims that a process holds. Each takes a file descriptor, so the oldest is given up.
const MAX_CLAIMS: usize = 128;

/// Returns `count` ports for nodes, as [`free_port_in`] does.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    (0..count).map(|_| free_port_in(NODE_PORTS)).collect()
}

/// Returns a port on which nothing listens, and which no other process has claimed. A process gets a
/// port again only after it has tried all others.
pub fn free_port_in(ports: Range<u16>) -> Result<u16> {
    static TRIED: AtomicUsize = AtomicUsize::new(0);
    static CLAIMS: Mutex<VecDeque<UnixDatagram>> = Mutex::new(VecDeque::new());
    // Processes with consecutive ids begin far apart, so that they rarely meet ports whose claims have ended.
    let first = std::process::id() as usize * 97;
    for _ in ports.clone() {
        let place = (first + TRIED.fetch_add(1, Ordering::Relaxed)) % ports.len();
        let port = ports.start + place as u16;
        if let Ok(claim) = claim(port) {
            let mut claims = CLAIMS.lock();
            claims.truncate(MAX_CLAIMS - 1);
            claims.push_front(claim);
            return Ok(port);
        }
    }
    let Range { start, end } = ports;
    Err(Error::Usage(format!(
        "no port from {start} to {end} is free"
    )))
}

/// Claims a port of the loopback address. Fails if it has a listener or another claim.
fn claim(port: u16) -> io::Result<UnixDatagram> {
    let name = net::SocketAddr::from_abstract_name(format!("varve-port-{port}"))?;
    let claim = UnixDatagram::bind_addr(&name)?;
    reserve((Ipv4Addr::LOCALHOST, port).into())?;
    Ok(claim)
}

/// Binds a socket without listening on it. Fails if a listener has the address.
///
/// A listener can still bind the address while this socket is open. That matters because the socket
/// can outlive its drop: a child process that another thread is starting holds a copy until its
/// `exec`.
pub(crate) fn reserve(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successive_searches_for_free_ports_return_distinct_ports() {
        let mut ports = [free_ports(3).unwrap(), free_ports(3).unwrap()].concat();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 6);
    }

    #[test]
    fn a_chosen_port_is_taken_although_nothing_listens_there_yet() {
        let port = free_ports(1).unwrap()[0];
        assert!(free_port_in(port..port + 1).is_err());
        std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
    }

    #[test]
    fn a_reserved_port_is_free_until_a_listener_binds_it() {
        let reserved = reserve((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = reserved.local_addr().unwrap();
        reserve(address).unwrap();
        let _listener = std::net::TcpListener::bind(address).unwrap();
        assert!(claim(address.port()).is_err());
    }
}
