//! Listens on TCP ports and Unix sockets. [`varve_client::socket`] explains why a `TcpStream`
//! carries the connections of both.
//!
//! Invariant: the only files that are removed are a socket that nobody listens on, and a
//! listener's own.

use std::fs::{remove_file, symlink_metadata};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use socket2::{Domain, SockAddr, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use varve_client::socket::from_unix;

use crate::tuning::ACCEPT_RETRY_INTERVAL;

/// Connections that may wait to be accepted.
const BACKLOG: i32 = 1024;

/// A listening socket that is not registered with an async runtime. Dropping a Unix socket removes
/// its file.
pub(crate) struct BoundSocket {
    socket: Socket,
    /// The path and inode of a Unix socket.
    file: Option<(PathBuf, u64)>,
}

impl BoundSocket {
    /// Listens on an address, even if connections of an earlier process still linger there. As in etcd,
    /// `0.0.0.0` includes IPv6 if the host has that.
    pub(crate) fn tcp(address: SocketAddr, reuse_port: bool) -> io::Result<Arc<Self>> {
        if address.ip() == Ipv4Addr::UNSPECIFIED
            && let Ok(both) = Self::tcp((Ipv6Addr::UNSPECIFIED, address.port()).into(), reuse_port)
        {
            return Ok(both);
        }
        let socket = new_socket(Domain::for_address(address))?;
        if address.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(reuse_port)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        Ok(Arc::new(Self { socket, file: None }))
    }

    /// Listens on a Unix socket at `path`, even if an earlier process has left its socket file
    /// there.
    pub(crate) fn unix(path: &Path) -> io::Result<Arc<Self>> {
        remove_stale(path)?;
        let socket = new_socket(Domain::UNIX)?;
        socket.bind(&SockAddr::unix(path)?)?;
        socket.listen(BACKLOG)?;
        let file = Some((path.to_owned(), symlink_metadata(path)?.ino()));
        Ok(Arc::new(Self { socket, file }))
    }

    /// Returns `IP:PORT` or `unix://PATH`.
    pub(crate) fn name(&self) -> String {
        name(self.socket.local_addr()).unwrap_or_default()
    }

    /// Returns a duplicate of the socket that accepts connections on the current runtime.
    pub(crate) fn incoming(self: &Arc<Self>) -> io::Result<Arrivals> {
        if self.file.is_none() {
            return self.tcp_listener().map(Arrivals::Tcp);
        }
        let copy = UnixListener::from_std(self.socket.try_clone()?.into())?;
        Ok(Arrivals::Unix(copy, Arc::clone(self)))
    }

    /// Returns a copy of a TCP socket for the current runtime.
    pub(crate) fn tcp_listener(&self) -> io::Result<TcpListener> {
        TcpListener::from_std(self.socket.try_clone()?.into())
    }
}

impl Drop for BoundSocket {
    fn drop(&mut self) {
        if let Some((path, inode)) = &self.file
            && symlink_metadata(path).is_ok_and(|file| file.ino() == *inode)
        {
            // If the file remains, the next startup replaces it.
            let _ = remove_file(path);
        }
    }
}

/// The stream of incoming connections of a [`BoundSocket`].
pub(crate) enum Arrivals {
    Tcp(TcpListener),
    Unix(UnixListener, Arc<BoundSocket>),
}

impl Arrivals {
    /// Passes each new connection to `take`, with its [`peer_name`]. Passes an error to `report`, and
    /// tries again a moment later.
    pub(crate) async fn accept_all(
        &self,
        mut take: impl FnMut(TcpStream, String),
        report: impl Fn(io::Error),
    ) -> ! {
        loop {
            match self.accept().await {
                Ok((socket, from)) => take(socket, from),
                Err(error) => {
                    report(error);
                    tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
                }
            }
        }
    }

    async fn accept(&self) -> io::Result<(TcpStream, String)> {
        match self {
            Self::Tcp(listener) => {
                let (socket, from) = listener.accept().await?;
                Ok((socket, unmapped(from).to_string()))
            }
            Self::Unix(listener, bound) => {
                let (socket, _) = listener.accept().await?;
                Ok((from_unix(socket)?, bound.name()))
            }
        }
    }
}

/// Sets `TCP_NODELAY` and the keepalive probes on a TCP connection. A Unix socket needs neither.
pub(crate) fn set_options(socket: &TcpStream, keepalive: Option<&TcpKeepalive>) -> io::Result<()> {
    let socket = SockRef::from(socket);
    if socket.domain()? == Domain::UNIX {
        return Ok(());
    }
    socket.set_tcp_nodelay(true)?;
    keepalive.map_or(Ok(()), |probes| socket.set_tcp_keepalive(probes))
}

/// Returns a client's address for logs. Clients of a Unix socket have none, so they get the
/// listener's.
pub(crate) fn peer_name(socket: &TcpStream) -> Option<String> {
    let socket = SockRef::from(socket);
    match socket.domain() {
        Ok(Domain::UNIX) => name(socket.local_addr()),
        _ => name(socket.peer_addr()),
    }
}

fn name(address: io::Result<SockAddr>) -> Option<String> {
    let address = address.ok()?;
    Some(match address.as_pathname() {
        Some(path) => format!("unix://{}", path.display()),
        None => unmapped(address.as_socket()?).to_string(),
    })
}

/// Converts an IPv4-mapped address to IPv4. A dual-stack listener reports IPv4 clients as
/// `::ffff:a.b.c.d`.
pub(crate) fn unmapped(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

fn new_socket(domain: Domain) -> io::Result<Socket> {
    Socket::new(domain, Type::STREAM.nonblocking(), None)
}

/// Removes a socket that nobody listens on. Fails if anything else is at `path`.
fn remove_stale(path: &Path) -> io::Result<()> {
    let Ok(file) = symlink_metadata(path) else {
        return Ok(());
    };
    let in_use = |why| Err(io::Error::new(ErrorKind::AddrInUse, why));
    if !file.file_type().is_socket() {
        return in_use("the file exists and is not a socket; move it, or choose another path");
    }
    match new_socket(Domain::UNIX)?.connect(&SockAddr::unix(path)?) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => remove_file(path),
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
        _ => in_use("the socket is in use; stop its process, or choose another path"),
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[tokio::test]
    async fn an_ipv4_wildcard_listener_also_accepts_ipv6_and_reports_ipv4_clients_as_ipv4() {
        let bound = BoundSocket::tcp((Ipv4Addr::UNSPECIFIED, 0).into(), false).unwrap();
        let port = bound.name().parse::<SocketAddr>().unwrap().port();
        let arrivals = bound.incoming().unwrap();
        let loopbacks: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let exists = |ip: &IpAddr| std::net::TcpListener::bind((*ip, 0)).is_ok();
        for ip in loopbacks.into_iter().filter(exists) {
            let client = TcpStream::connect((ip, port)).await.unwrap();
            let (socket, from) = arrivals.accept().await.unwrap();
            assert_eq!(from, client.local_addr().unwrap().to_string());
            assert_eq!(peer_name(&socket), Some(from));
        }
    }
}
