//! Node processes: their start, their binary, free ports, and the tail of a log.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, kill_process};
use tokio::net::TcpSocket;

pub use rustix::process::Signal;

use crate::error::{Error, Result};
use crate::tuning::EXIT_POLL_INTERVAL;

/// Lines of a failed node's log that go into an error message.
const LOG_TAIL_LINES: usize = 15;
/// The lowest TCP port that the harness assigns to a node. Its ports lie above the defaults of etcd and
/// Varve, and below the kernel's ephemeral ports.
const FIRST_PORT: u16 = 26_790;
const LAST_PORT: u16 = 32_000;

/// Starts a command. Its output is appended to `log`.
pub fn start_logged(command: &mut Command, log: &Path) -> Result<Child> {
    let open = || {
        let output = File::options().create(true).append(true).open(log)?;
        Ok::<_, io::Error>((output.try_clone()?, output))
    };
    let (output, errors) = open().map_err(Error::io("open", log))?;
    let command = command.stdin(Stdio::null()).stdout(output).stderr(errors);
    let program = PathBuf::from(command.get_program());
    command.spawn().map_err(Error::io("start", &program))
}

/// Sends a signal to a child. Does nothing if the process has already exited.
pub fn send_signal(child: &Child, signal: Signal) {
    let _ = kill_process(Pid::from_child(child), signal);
}

/// Waits for a child to exit. Kills it and returns `None` if that takes longer than `limit`.
pub async fn ended(child: &mut Child, limit: Duration) -> Option<ExitStatus> {
    let started = Instant::now();
    while started.elapsed() < limit {
        if let Ok(Some(status)) = child.try_wait() {
            return Some(status);
        }
        tokio::time::sleep(EXIT_POLL_INTERVAL).await;
    }
    let _ = child.kill();
    let _ = child.wait();
    None
}

/// Fails with the tail of the node's log if its process has exited.
pub(crate) fn check_alive(child: &mut Child, name: &str, log: &Path) -> Result<()> {
    match child.try_wait() {
        Ok(Some(status)) => Err(node_failed(name, &format!("exited with {status}"), log)),
        _ => Ok(()),
    }
}

/// Returns an error about a node, with the tail of its log.
pub fn node_failed(name: &str, what: &str, log: &Path) -> Error {
    let tail = log_tail(log);
    let what = format!("{what}; the end of its log ({}):\n{tail}", log.display());
    Error::failed(format!("node {name}"), what)
}

/// Returns the last lines of a log, or an empty string if it cannot be read.
pub fn log_tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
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

/// Returns whether a listener could bind this port of the loopback address.
pub fn is_free(port: u16) -> bool {
    reserve((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}

/// Returns `count` ports on which nothing listens. The search starts at a port that depends on the
/// process id, so that programs that run at the same time rarely collide. Each call continues after
/// the ports of the previous call, whose nodes may not be listening yet.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    static TRIED: AtomicU32 = AtomicU32::new(0);
    let span = LAST_PORT - FIRST_PORT;
    let mut ports = Vec::with_capacity(count);
    for _ in 0..span {
        let place = std::process::id() + TRIED.fetch_add(1, Ordering::Relaxed);
        let port = FIRST_PORT + (place % u32::from(span)) as u16;
        if is_free(port) {
            ports.push(port);
            if ports.len() == count {
                return Ok(ports);
            }
        }
    }
    Err(Error::Usage(format!(
        "fewer than {count} free ports between {FIRST_PORT} and {LAST_PORT}"
    )))
}

/// Returns the path of the node binary: `given`, or else this program's path without `-bench`. A
/// test binary uses `varve` in its parent folder.
pub fn varve_binary(given: Option<&Path>) -> Result<PathBuf> {
    given.map_or_else(|| node_beside(""), |path| Ok(path.to_owned()))
}

/// Returns the path of a node binary in this program's folder. `suffix`, such as `-etcd`, is
/// appended to the binary's name. Fails if the binary is not built.
pub fn node_beside(suffix: &str) -> Result<PathBuf> {
    let own = std::env::current_exe().map_err(Error::io("find", Path::new("this program")))?;
    let name = own.file_name().unwrap_or_default().to_string_lossy();
    let name = name.strip_suffix("-bench").unwrap_or("varve").to_owned() + suffix;
    own.ancestors()
        .skip(1)
        .take(2)
        .map(|folder| folder.join(&name))
        .find(|path| path.is_file())
        .ok_or_else(|| {
            Error::Usage(format!(
                "no `{name}` beside {}: build it with `cargo build --release --workspace --bin \
                 {name}`, or pass --varve{suffix} PATH",
                own.display()
            ))
        })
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
    fn a_reserved_port_is_free_until_a_listener_binds_it() {
        let reserved = reserve((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = reserved.local_addr().unwrap();
        assert!(is_free(address.port()));
        let _listener = std::net::TcpListener::bind(address).unwrap();
        assert!(!is_free(address.port()));
    }
}
