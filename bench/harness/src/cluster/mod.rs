//! A cluster of processes on this machine, with its folder, its network and its disks.
//!
//! The caller adds the members, builds the command of each, and launches it. A restart repeats that
//! command. `fault` lists the ways to break the cluster.

mod fault;
mod namespaces;
mod network;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;

pub use self::fault::{Fault, MemberPair, both_ways};
pub use self::network::Network;
use crate::cgroup;
use crate::error::Result;
use crate::files::temporary_folder;
use crate::member::Member;
use crate::node::NodeProcess;
use crate::process::{Signal, node_failed};
use crate::slow_disk::{DiskModel, Writes};
use crate::small_disk::SmallDisk;
use crate::tuning::{EXIT_POLL_INTERVAL, HEALTH_POLL_INTERVAL};

/// The members of a cluster. Dropping it kills them, and then removes their disks, their network
/// and their folder, in the order of the fields.
pub struct LocalCluster {
    /// The members, in the order of their names.
    pub members: Vec<Member>,
    /// The disk of each member after [`Self::add_small_disks`], else empty.
    pub small_disks: Vec<SmallDisk>,
    /// The network between the members.
    pub network: Network,
    folder: TempDir,
}

impl LocalCluster {
    /// Returns a cluster without members, whose data and logs will lie in `folder`.
    pub fn new(folder: TempDir, network: Network) -> Self {
        Self {
            members: Vec::new(),
            small_disks: Vec::new(),
            network,
            folder,
        }
    }

    /// Starts a cluster of one node in a temporary folder, and does not wait for its health.
    pub fn of_one(program: &Path, flags: &[&str]) -> Result<Self> {
        let mut cluster = Self::new(temporary_folder("varve-", None)?, Network::default());
        cluster.add_members(1)?;
        let mut command = cluster.command(0, program);
        command.args(cluster.node_flags(0, None)).args(flags);
        let disk = DiskModel::new(Default::default(), Writes::ByFlags);
        cluster.launch(0, command, disk)?;
        Ok(cluster)
    }

    /// Returns the folder with the members' data and logs.
    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Keeps the folder when the cluster is dropped.
    pub fn keep_folder(&mut self) {
        self.folder.disable_cleanup(true);
    }

    /// Adds `count` members with their addresses, but without processes.
    pub fn add_members(&mut self, count: usize) -> Result<()> {
        for index in (self.members.len()..).take(count) {
            let addresses = self.network.add_member(index)?;
            self.members
                .push(Member::new(index, self.path(), addresses));
        }
        Ok(())
    }

    /// Puts the data directory of each member on a disk of its own. Fails without root, and then
    /// changes nothing.
    pub async fn add_small_disks(&mut self) -> std::result::Result<(), String> {
        let mut disks = Vec::new();
        for member in &self.members {
            disks.push(SmallDisk::new(self.path(), &member.name).await?);
        }
        for (member, disk) in self.members.iter_mut().zip(&disks) {
            member.data_dir = disk.path().join(&member.name);
        }
        self.small_disks = disks;
        Ok(())
    }

    /// Returns a command that runs `program` in a member's namespace and cgroups, without the
    /// environment variables that configure a node.
    pub fn command(&self, index: usize, program: &Path) -> Command {
        let wrapper = self.network.wrapper(index);
        let mut words = Vec::from_iter(wrapper.iter().map(Path::new));
        words.extend(cgroup::command_line(&self.members[index].cgroups, program));
        let mut command = NodeProcess::command(words[0]);
        command.args(&words[1..]);
        command
    }

    /// Returns the names and peer URLs of all members, as `--initial-cluster` takes them.
    pub fn initial_cluster(&self) -> String {
        let entry = |it: &Member| format!("{}={}", it.name, it.addresses.peer_url());
        Vec::from_iter(self.members.iter().map(entry)).join(",")
    }

    /// Returns the flags that etcd and Varve have in common. With `existing`, the member joins the
    /// running cluster that has this `--initial-cluster`. Otherwise it is a founder.
    pub fn node_flags(&self, index: usize, existing: Option<&str>) -> [String; 10] {
        let member = &self.members[index];
        let addresses = &member.addresses;
        let founders = self.initial_cluster();
        let state = existing.map_or("new", |_| "existing");
        [
            ("name", &*member.name),
            ("data-dir", &member.data_dir.to_string_lossy()),
            ("listen-client-urls", &addresses.url(addresses.client)),
            ("advertise-client-urls", &addresses.url(addresses.client)),
            ("listen-peer-urls", &addresses.url(addresses.peer)),
            ("initial-advertise-peer-urls", &addresses.peer_url()),
            ("initial-cluster", existing.unwrap_or(&founders)),
            ("initial-cluster-state", state),
            ("initial-cluster-token", "varve-bench"),
            ("quota-backend-bytes", "-1"),
        ]
        .map(|(flag, value)| format!("--{flag}={value}"))
    }

    /// Starts a member with `command` on the simulated `disk`, and keeps both for its restarts.
    pub fn launch(&mut self, index: usize, command: Command, disk: DiskModel) -> Result<()> {
        self.members[index].set_command(command, disk);
        self.restart(index)
    }

    /// Starts a member again, after killing its process if it has one. Fails if the member was
    /// never launched.
    pub fn restart(&mut self, index: usize) -> Result<()> {
        let member = &mut self.members[index];
        member.start()?;
        self.network.note_process(index, member.pid());
        Ok(())
    }

    /// Starts a member again if it has exited.
    pub fn revive(&mut self, index: usize) -> Result<()> {
        if self.members[index].is_running() {
            return Ok(());
        }
        self.restart(index)
    }

    /// Fails if a member has exited by itself.
    pub fn check_alive(&mut self) -> Result<()> {
        self.members.iter_mut().try_for_each(Member::check_alive)
    }

    /// Waits until `probe` succeeds for each member. Fails after `limit`, or if a member exits.
    pub async fn wait_healthy(
        &mut self,
        limit: Duration,
        probe: impl AsyncFn(&Member) -> std::result::Result<(), String>,
    ) -> Result<()> {
        let started = Instant::now();
        for index in 0..self.members.len() {
            while let Err(last) = probe(&self.members[index]).await {
                self.check_alive()?;
                if started.elapsed() >= limit {
                    let Member { name, log, .. } = &self.members[index];
                    let what = format!("is not healthy after {} s ({last})", limit.as_secs());
                    return Err(node_failed(name, &what, log));
                }
                tokio::time::sleep(HEALTH_POLL_INTERVAL).await;
            }
        }
        self.check_alive()
    }

    /// Stops all members with SIGTERM, and blocks until they have exited. Kills those that still
    /// run after `limit`.
    pub fn stop_all(&mut self, limit: Duration) {
        for member in &self.members {
            member.signal(Signal::TERM);
            // Resume a paused member, so that it can handle the SIGTERM.
            member.signal(Signal::CONT);
        }
        let deadline = Instant::now() + limit;
        for member in &mut self.members {
            while member.is_running() && Instant::now() < deadline {
                std::thread::sleep(EXIT_POLL_INTERVAL);
            }
            if member.is_running() {
                let name = &member.name;
                eprintln!("varve-bench: node {name} does not stop, killing it");
            }
        }
        self.kill_all();
    }

    /// Kills all members, and blocks until they have exited.
    pub fn kill_all(&mut self) {
        for disk in &mut self.small_disks {
            disk.thaw_blocking();
        }
        for member in &mut self.members {
            member.kill();
        }
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        self.kill_all();
    }
}
