//! The cluster of a run: members with the flags, the disks and the network that the faults need.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use varve_client::{Client, ClientConfig};
use varve_harness::cgroup::WriteLimit;
use varve_harness::cluster::{Fault, LocalCluster, Network};
use varve_harness::conditions::Conditions;
use varve_harness::files::temporary_folder;
use varve_harness::http::{self, Metrics};
use varve_harness::member::Member;
use varve_harness::process::Signal;
use varve_harness::slow_disk::{DiskModel, Writes};
use varve_harness::small_disk::SmallDisk;
use varve_power::{Lost, PowerDisk};

use crate::args::TortureArgs;
use crate::mechanisms::{self, Counters};
use crate::tuning::{
    DIAL_TIMEOUT, EXIT_TIMEOUT, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, READY_TIMEOUT,
};

/// Each member's storage quota in bytes (`--quota-backend-bytes`), before an allowance for the run's duration
/// is added. Half of it holds about 30 s of history, which is enough for lagging watchers.
const QUOTA_BYTES: u64 = 4 << 20;
/// Bytes added to the members' storage quota for each second of the run's duration, because the clients
/// leave keys behind.
const QUOTA_BYTES_PER_SECOND: u64 = 256;
/// The write bandwidth of a throttled member. A group commit of a few KiB then takes longer than a restart.
const SLOW_BYTES_PER_SECOND: u64 = 10_000;

/// All members, with their network and disks. Dropping it stops the processes and removes
/// everything. The fields are dropped in their order, so a mount is removed before its underlying
/// disk.
pub(crate) struct Cluster {
    /// The members' file systems that can lose power. Empty if this machine cannot simulate power
    /// losses.
    power: Vec<Arc<PowerDisk>>,
    pub(crate) local: LocalCluster,
    pub(crate) conditions: Conditions,
    /// Faults that this machine does not allow, and why.
    pub(crate) unavailable: Vec<(&'static str, String)>,
    binary: PathBuf,
    extra_args: Vec<String>,
    /// The storage engines, which are assigned to the members round-robin.
    engines: Vec<String>,
    /// The code path counters for the coverage report, as last scraped from `/metrics`. A restart
    /// resets them, so the key is a member's index with the number of its process.
    pub(crate) counters: BTreeMap<(usize, usize), Counters>,
}

impl Cluster {
    /// Starts the members and waits until they are ready.
    pub(crate) async fn start(args: &TortureArgs, binary: &Path) -> Result<Self, String> {
        let folder = temporary_folder("varve-torture-", args.dir.as_deref())
            .map_err(|error| error.to_string())?;
        let count = args.nodes;
        let may_use_root = match (args.no_root, rustix::process::geteuid().is_root()) {
            (true, _) => Err("--no-root"),
            (false, false) => Err("needs root"),
            (false, true) => Ok(()),
        };
        let mut unavailable = Vec::new();
        let (conditions, why) = crate::profile::choose(args, folder.path())?;
        unavailable.extend(why.map(|why| ("slow disks", why)));
        let rtt = conditions.profile.rtt;
        let namespaces = async {
            may_use_root?;
            Network::of_namespaces(rtt, count).await
        };
        let network = namespaces.await.unwrap_or_else(|why| {
            unavailable.push(("link down", why));
            Network::on_loopback(rtt, true)
        });
        let mut local = LocalCluster::new(folder, network);
        local
            .add_members(count)
            .map_err(|error| error.to_string())?;
        let disks = async {
            may_use_root?;
            local.add_small_disks().await
        };
        if let Err(why) = disks.await {
            unavailable.push(("disk full, disk hangs", why));
        }
        // Use the power-loss file system only if the faults need it. FUSE keeps a killed process
        // alive until its writes finish, so a write can outlive its process only on the real disk.
        let takes_power = args.fault.is_empty() || args.fault.iter().any(|kind| kind.takes_power());
        let may_lose_power = if takes_power {
            may_use_root
        } else {
            Err("not requested")
        };
        let power = make_power_disks(&local, may_lose_power);
        let power = power.unwrap_or_else(|why| {
            unavailable.push(("power loss, power loss of all", why));
            Vec::new()
        });
        for (member, disk) in local.members.iter_mut().zip(&power) {
            member.data_dir = disk.data_dir();
        }
        let late = why_no_late_writes(!power.is_empty(), conditions);
        let late = late.map(|why| ("kill -9 during a slow write", why.to_owned()));
        unavailable.extend(late);

        let mut cluster = Self {
            power,
            local,
            conditions,
            unavailable,
            binary: binary.to_owned(),
            extra_args: extra_args(args, conditions),
            engines: args.engines.clone(),
            counters: BTreeMap::new(),
        };
        (0..count).try_for_each(|index| cluster.launch(index, None))?;
        cluster.wait_ready().await?;
        Ok(cluster)
    }

    /// Prints the run's settings, its network and disks, and the faults that are not available.
    pub(crate) fn describe(&self, args: &TortureArgs) {
        println!(
            "varve-bench torture: {} members, {} clients, seed {}, {:?} of faults",
            args.nodes, args.clients, args.seed, args.duration
        );
        let flags = self.conditions.flags().join(" ");
        println!("profile: {} ({flags})", self.conditions);
        println!("network: {}", self.local.network.describe());
        let disks = self.has_small_disks().then(SmallDisk::describe);
        println!("disks: {}", disks.as_deref().unwrap_or("plain folders"));
        if self.can_lose_power() {
            println!("power: what is not synced can be lost (FUSE over each disk)");
        }
        for (what, why) in &self.unavailable {
            println!("not available: {what} ({why})");
        }
    }

    /// Returns the folder that holds the logs and all data.
    pub(crate) fn path(&self) -> &Path {
        self.local.path()
    }

    pub(crate) fn count(&self) -> usize {
        self.local.members.len()
    }

    /// Returns the endpoint at which a member serves clients.
    pub(crate) fn endpoint(&self, index: usize) -> String {
        self.local.members[index].addresses.endpoint()
    }

    /// Returns a client that tries member `first` first.
    pub(crate) fn client(&self, first: usize, command_timeout: Duration) -> Client {
        let endpoints = (0..self.count()).map(|index| self.endpoint(index));
        let mut endpoints: Vec<_> = endpoints.collect();
        endpoints.rotate_left(first % self.count());
        let config = ClientConfig {
            dial_timeout: DIAL_TIMEOUT,
            command_timeout,
            keepalive_time: KEEPALIVE_INTERVAL,
            keepalive_timeout: KEEPALIVE_TIMEOUT,
            ..ClientConfig::default()
        };
        Client::new(&endpoints, config).expect("every endpoint is a valid address")
    }

    /// Starts a new member. `existing` is the `--initial-cluster` of a member that joins.
    pub(crate) fn launch(&mut self, index: usize, existing: Option<&str>) -> Result<(), String> {
        let mut command = self.local.command(index, &self.binary);
        let engine = self.engines.iter().cycle().nth(index);
        command.args(engine.map(|engine| format!("--engine={engine}")));
        command.args(self.local.node_flags(index, existing));
        command.args(&self.extra_args);
        let launched = self.local.launch(index, command, self.slow_disk());
        launched.map_err(|error| error.to_string())
    }

    /// Starts a member again after its exit.
    pub(crate) fn restart(&mut self, index: usize) -> Result<(), String> {
        self.local.restart(index).map_err(|error| error.to_string())
    }

    fn slow_disk(&self) -> DiskModel {
        let writes = if self.can_lose_power() {
            Writes::Uncached
        } else {
            Writes::ByFlags
        };
        DiskModel::new(self.conditions, writes).holding_stream_writes(!self.engines.is_empty())
    }

    /// Sends a signal to a member if it is running.
    pub(crate) fn signal(&self, index: usize, signal: Signal) {
        self.local.members[index].signal(signal);
    }

    /// Returns whether each member has a disk that a fault can fill or freeze.
    pub(crate) fn has_small_disks(&self) -> bool {
        !self.local.small_disks.is_empty()
    }

    /// Returns whether members can lose power on this machine.
    pub(crate) fn can_lose_power(&self) -> bool {
        !self.power.is_empty()
    }

    /// Returns whether this machine can delay a write until after the writing process has exited.
    pub(crate) fn can_write_late(&self) -> bool {
        self.has_small_disks()
            && why_no_late_writes(self.can_lose_power(), self.conditions).is_none()
    }

    /// Slows all writes of a member's process to its disk.
    pub(crate) fn slow_writes(&self, index: usize) -> Result<WriteLimit, String> {
        let pid = self.local.members[index].pid().ok_or("it is not running")?;
        let disk = self.local.small_disks[index].path();
        let limit = WriteLimit::of(pid, disk, SLOW_BYTES_PER_SECOND);
        limit.map_err(|error| error.to_string())
    }

    /// Cuts the power of members at the same time: kills their processes and drops unsynced data.
    /// Each member's seed selects the data that it loses. Then the power is back, and the processes
    /// can be started again.
    pub(crate) async fn lose_power(&mut self, seeds: &[(usize, u64)]) -> Result<Lost, String> {
        for (index, _) in seeds {
            self.power[*index].cut();
        }
        for (index, _) in seeds {
            self.signal(*index, Signal::KILL);
        }
        let mut total = Lost::default();
        for &(index, seed) in seeds {
            let disk = self.power[index].clone();
            disk.release();
            self.wait_for_exit(index).await?;
            // Drop the unsynced data on another thread, because this one runs the clients and
            // proxies.
            let lost = tokio::task::spawn_blocking(move || disk.lose(seed)).await;
            let lost = lost.map_err(|error| error.to_string())??;
            total.bytes += lost.bytes;
            total.names += lost.names;
        }
        Ok(total)
    }

    /// Waits for the exit of a member's process and returns its exit code. Returns `None` if
    /// it is not running or was killed by a signal.
    pub(crate) async fn wait_for_exit(&mut self, index: usize) -> Result<Option<i32>, String> {
        let status = self.local.members[index].wait_for_exit(EXIT_TIMEOUT).await;
        let status = status.map_err(|error| error.to_string())?;
        Ok(status.and_then(|it| it.code()))
    }

    /// Fails if a member has exited by itself.
    pub(crate) fn check_alive(&mut self) -> Result<(), String> {
        self.local.check_alive().map_err(|error| error.to_string())
    }

    /// Fails if a member has set files aside as damaged, because no fault damages files.
    pub(crate) fn check_undamaged(&self) -> Result<(), String> {
        for member in &self.local.members {
            let Ok(entries) = std::fs::read_dir(member.data_dir.join("member")) else {
                continue; // The member is being replaced.
            };
            for entry in entries.flatten() {
                if entry.file_name().to_string_lossy().starts_with("damaged-") {
                    return Err(format!(
                        "{} set its files aside as damaged, but nothing damaged them; see its log",
                        member.name
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns the member that says it leads, if there is one.
    pub(crate) async fn leader(&self) -> Option<usize> {
        for (index, member) in self.local.members.iter().enumerate() {
            if member.pid().is_some()
                && let Ok(metrics) = Metrics::read(&member.addresses.endpoint()).await
                && metrics.find("etcd_server_is_leader") == Some(1.0)
            {
                return Some(index);
            }
        }
        None
    }

    /// Saves the code path counters from `/metrics` of each member that answers.
    pub(crate) async fn read_counters(&mut self) {
        for (index, member) in self.local.members.iter().enumerate() {
            if let Ok(page) = Metrics::read(&member.addresses.endpoint()).await {
                let process = (index, member.starts());
                self.counters.insert(process, mechanisms::counters(&page));
            }
        }
    }

    /// Waits until every member answers linearizable reads.
    pub(crate) async fn wait_ready(&mut self) -> Result<(), String> {
        let probe = async |member: &Member| {
            let endpoint = member.addresses.endpoint();
            match http::get(&endpoint, "/readyz").await? {
                (200, _) => Ok(()),
                (status, _) => Err(format!(
                    "/readyz answers {status}, although no fault is left"
                )),
            }
        };
        let ready = self.local.wait_healthy(READY_TIMEOUT, probe).await;
        ready.map_err(|error| error.to_string())
    }

    /// Repairs every fault and waits until all members are ready. Repairs that fail are ignored:
    /// most of the faults are not active.
    pub(crate) async fn heal(&mut self) -> Result<(), String> {
        for index in 0..self.count() {
            let links = self.local.links_from(index).into_iter();
            let cuts = links.map(|link| Fault::Cut(vec![link]));
            let others = [
                Fault::FrozenDisk(index),
                Fault::FullDisk(index),
                Fault::Pause(vec![index]),
                Fault::InterfaceDown(index),
            ];
            for fault in others.into_iter().chain(cuts) {
                let _ = self.local.repair(&fault).await;
            }
        }
        for index in 0..self.count() {
            if self.local.members[index].pid().is_none() {
                self.restart(index)?;
            }
        }
        self.wait_ready().await
    }

    /// Stops the members, removes their data and keeps their logs. Returns the logs' folder.
    pub(crate) fn keep_logs(&mut self) -> PathBuf {
        self.stop();
        self.local.keep_folder();
        for member in &self.local.members {
            let _ = std::fs::remove_dir_all(&member.data_dir);
            let _ = std::fs::remove_file(self.path().join(format!("{}.image", member.name)));
            let _ = std::fs::remove_dir_all(self.path().join(format!("{}.files", member.name)));
        }
        self.path().to_owned()
    }

    /// Kills the members and unmounts their disks.
    fn stop(&mut self) {
        self.local.kill_all();
        self.power.clear();
        self.local.small_disks.clear();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop();
    }
}

fn why_no_late_writes(can_lose_power: bool, conditions: Conditions) -> Option<&'static str> {
    if can_lose_power || conditions.slows_disks() {
        return Some("run it without power losses and slow disks, with --fault");
    }
    (!WriteLimit::is_available()).then_some("needs cgroups for I/O")
}

/// Returns the flags that all members share. The user's flags come last, so they take precedence.
fn extra_args(args: &TortureArgs, conditions: Conditions) -> Vec<String> {
    let quota = QUOTA_BYTES + QUOTA_BYTES_PER_SECOND * args.duration.as_secs();
    let quota = format!("--quota-backend-bytes={quota}");
    // Make checkpoints frequent. With the default setting, few processes would live long enough to
    // make one.
    let checkpoints = "--snapshot-count=1000".to_owned();
    // Only a write through io_uring outlives its process. In runs with all faults, every second
    // seed uses io_uring, unless a simulated slow disk rejects it.
    let tries_ring = args.fault.is_empty() && args.seed % 2 == 1 && !conditions.slows_disks();
    let is_late = args.wants_late_writes() || tries_ring;
    let disk = Vec::from_iter(is_late.then(|| "--disk=uring".to_owned()));
    [&[quota, checkpoints], &disk[..], &args.varve_arg[..]].concat()
}

/// Makes a file system that can lose power for each member, on its small disk if it has one.
fn make_power_disks(
    cluster: &LocalCluster,
    may_use_root: Result<(), &str>,
) -> Result<Vec<Arc<PowerDisk>>, String> {
    may_use_root?;
    let make = |(index, Member { name, .. }): (usize, &Member)| {
        let files = match cluster.small_disks.get(index) {
            Some(disk) => disk.path().join("files"),
            None => cluster.path().join(format!("{name}.files")),
        };
        PowerDisk::new(cluster.path(), name, &files).map(Arc::new)
    };
    cluster.members.iter().enumerate().map(make).collect()
}
