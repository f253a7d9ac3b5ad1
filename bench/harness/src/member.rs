//! A member of a local cluster: its name, its addresses, its files and its process.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use crate::cgroup::Cgroup;
use crate::error::{Error, Result};
use crate::node::NodeProcess;
use crate::process::{Signal, check_alive, send_signal, start_logged};
use crate::slow_disk::{DiskControl, DiskModel};
use crate::tuning::EXIT_POLL_INTERVAL;

/// Returns the name that a member has in its flags and its log.
pub fn node_name(index: usize) -> String {
    format!("n{}", index + 1)
}

/// The addresses of one member.
#[derive(Debug, Clone, Copy)]
pub struct Addresses {
    /// The address at which the member listens for clients.
    pub client: SocketAddr,
    /// The address at which the member listens for other members.
    pub peer: SocketAddr,
    /// The address at which other members reach this member: that of its proxy if it has one.
    pub advertised_peer: SocketAddr,
    /// A free address for a program that needs a third port.
    pub spare: SocketAddr,
    pub(crate) has_tls: bool,
}

impl Addresses {
    /// Returns the endpoint for clients: `host:port`, or a URL with TLS.
    pub fn endpoint(&self) -> String {
        if self.has_tls {
            return self.url(self.client);
        }
        self.client.to_string()
    }

    /// Returns the URL at which other members reach this member.
    pub fn peer_url(&self) -> String {
        self.url(self.advertised_peer)
    }

    pub(crate) fn url(&self, address: SocketAddr) -> String {
        let scheme = if self.has_tls { "https" } else { "http" };
        format!("{scheme}://{address}")
    }
}

/// A member. Dropping it kills its process, and then removes its cgroups.
#[derive(Debug)]
pub struct Member {
    /// The member's [`node_name`].
    pub name: String,
    /// The addresses, which stay the same across restarts.
    pub addresses: Addresses,
    /// The directory in which the member stores its data.
    pub data_dir: PathBuf,
    /// The file to which all the member's processes append their output.
    pub log: PathBuf,
    /// The member's process. `None` before the first start, and after an exit that the caller has
    /// waited for.
    process: Option<NodeProcess>,
    /// The command and the simulated disk of each process. `None` before the first start.
    command: Option<(Command, DiskModel)>,
    starts: usize,
    /// The cgroups that limit the member's memory and reads.
    pub cgroups: Vec<Cgroup>,
    /// The handle that changes the sync time of the simulated disk. If it is set before the first
    /// start, the disk is simulated even if it adds no delay.
    pub disk_control: Option<DiskControl>,
}

impl Member {
    /// Returns a member without a process, whose data and log lie in `folder`.
    pub(crate) fn new(index: usize, folder: &Path, addresses: Addresses) -> Self {
        let name = node_name(index);
        Self {
            data_dir: folder.join(&name),
            log: folder.join(format!("{name}.log")),
            name,
            addresses,
            process: None,
            command: None,
            starts: 0,
            cgroups: Vec::new(),
            disk_control: None,
        }
    }

    pub(crate) fn set_command(&mut self, command: Command, disk: DiskModel) {
        self.command = Some((command, disk));
    }

    /// Starts a new process, after killing the former one.
    pub(crate) fn start(&mut self) -> Result<()> {
        self.kill();
        let Some((command, disk)) = &mut self.command else {
            return Err(self.failed("has no command"));
        };
        let start = || start_logged(command, &self.log);
        let child = match &self.disk_control {
            Some(control) => disk.start_controlled(control.clone(), start)?,
            None => disk.start(start)?,
        };
        self.process = Some(NodeProcess(child));
        self.starts += 1;
        Ok(())
    }

    /// Returns how many processes the member has had.
    pub fn starts(&self) -> usize {
        self.starts
    }

    pub(crate) fn failed(&self, what: impl std::fmt::Display) -> Error {
        Error::failed(format!("node {}", self.name), what)
    }

    /// Returns the id of the member's process, if it has one.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(|process| process.0.id())
    }

    /// Sends a signal to the member's process, if it has one.
    pub fn signal(&self, signal: Signal) {
        if let Some(NodeProcess(child)) = &self.process {
            send_signal(child, signal);
        }
    }

    /// Kills the member's process, and blocks until it has exited.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Returns whether the member has a process that has not exited.
    pub fn is_running(&mut self) -> bool {
        let process = self.process.as_mut();
        process.is_some_and(|it| matches!(it.0.try_wait(), Ok(None)))
    }

    /// Waits for the member's process to exit, and returns its status, or `None` if there was no
    /// process. Fails after `limit`.
    pub async fn wait_for_exit(&mut self, limit: Duration) -> Result<Option<ExitStatus>> {
        let started = Instant::now();
        while self.is_running() {
            if started.elapsed() >= limit {
                return Err(self.failed(format!("has not exited after {limit:?}")));
            }
            tokio::time::sleep(EXIT_POLL_INTERVAL).await;
        }
        Ok(self.process.take().and_then(|mut it| it.0.wait().ok()))
    }

    /// Stops the member with SIGTERM, and kills it after `limit`. Returns whether it exited in
    /// time.
    pub async fn stop(&mut self, limit: Duration) -> bool {
        self.signal(Signal::TERM);
        let has_exited = self.wait_for_exit(limit).await.is_ok();
        self.kill();
        has_exited
    }

    /// Fails with the tail of the member's log if its process has exited unexpectedly.
    pub(crate) fn check_alive(&mut self) -> Result<()> {
        match &mut self.process {
            Some(NodeProcess(child)) => check_alive(child, &self.name, &self.log),
            None => Ok(()),
        }
    }
}
