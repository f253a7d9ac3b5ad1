//! The members: processes that are started, killed, paused and replaced.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use varve_client::{Client, ClientConfig};
use varve_harness::cgroup::WriteLimit;
use varve_harness::conditions::Conditions;
use varve_harness::files::temporary_folder;
use varve_harness::http::{self, Metrics};
use varve_harness::member::{self, Member, node_name};
use varve_harness::node::NodeProcess;
use varve_harness::process::{NodeFlags, Signal};
use varve_harness::slow_disk::{DiskModel, Writes};
use varve_harness::small_disk::SmallDisk;
use varve_power::{Lost, PowerDisk};

use crate::args::TortureArgs;
use crate::mechanisms::{self, Counters};
use crate::network::{Addresses, Network};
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

/// One member.
pub(crate) struct MemberProcess {
    pub(crate) node: Member,
    pub(crate) place: Addresses,
    pub(crate) data_dir: PathBuf,
    initial_cluster: String,
    initial_cluster_state: &'static str,
    /// The member's code path counters for the coverage report, as last scraped from `/metrics`. A restart
    /// resets them, so each start of the process has its own element.
    pub(crate) counters: Vec<Counters>,
}

/// All members, with their network and disks. Dropping it stops the processes and removes
/// everything. The fields are dropped in their order, so a mount is removed before its underlying
/// disk.
pub(crate) struct Cluster {
    pub(crate) members: Vec<MemberProcess>,
    /// The members' file systems that can lose power. Empty if this machine cannot simulate power
    /// losses.
    power: Vec<Arc<PowerDisk>>,
    /// The members' small disks, which a fault can fill. Empty if this machine cannot create them.
    pub(crate) disks: Vec<SmallDisk>,
    pub(crate) network: Network,
    pub(crate) conditions: Conditions,
    /// Faults that this machine does not allow, and why.
    pub(crate) unavailable: Vec<(&'static str, String)>,
    binary: PathBuf,
    extra_args: Vec<String>,
    /// The storage engines, which are assigned to the members round-robin.
    engines: Vec<String>,
    folder: TempDir,
}

impl Cluster {
    /// Starts the members and waits until they are ready.
    pub(crate) async fn start(args: &TortureArgs, binary: &Path) -> Result<Self, String> {
        let folder = temporary_folder("varve-torture-", args.dir.as_deref())
            .map_err(|error| error.to_string())?;
        let path = folder.path();
        let count = args.nodes;
        let may_use_root = match (args.no_root, rustix::process::geteuid().is_root()) {
            (true, _) => Err("--no-root"),
            (false, false) => Err("needs root"),
            (false, true) => Ok(()),
        };
        let mut unavailable = Vec::new();
        let (conditions, why) = crate::profile::choose(args, path)?;
        unavailable.extend(why.map(|why| ("slow disks", why)));
        let (network, places, why) =
            Network::new(count, conditions.profile.rtt, may_use_root).await?;
        unavailable.extend(why.map(|why| ("link down", why)));
        let disks = make_disks(path, count, may_use_root).await;
        let disks = disks.unwrap_or_else(|why| {
            unavailable.push(("disk full, disk hangs", why));
            Vec::new()
        });
        // Use the power-loss file system only if the faults need it. FUSE keeps a killed process
        // alive until its writes finish, so a write can outlive its process only on the real disk.
        let takes_power = args.fault.is_empty() || args.fault.iter().any(|kind| kind.takes_power());
        let may_lose_power = if takes_power {
            may_use_root
        } else {
            Err("not requested")
        };
        let power = make_power_disks(path, count, &disks, may_lose_power);
        let power = power.unwrap_or_else(|why| {
            unavailable.push(("power loss, power loss of all", why));
            Vec::new()
        });
        let late = why_no_late_writes(!power.is_empty(), conditions);
        let late = late.map(|why| ("kill -9 during a slow write", why.to_owned()));
        unavailable.extend(late);

        let url = |(index, place): (usize, &Addresses)| {
            format!("{}=http://{}", node_name(index), place.advertised_peer)
        };
        let urls: Vec<String> = places.iter().enumerate().map(url).collect();
        let members = places
            .into_iter()
            .enumerate()
            .map(|(index, place)| MemberProcess {
                node: Member::new(index, path),
                place,
                data_dir: match (power.get(index), disks.get(index)) {
                    (Some(disk), _) => disk.data_dir(),
                    (None, Some(disk)) => disk.path().join("data"),
                    (None, None) => path.join(node_name(index)),
                },
                initial_cluster: urls.join(","),
                initial_cluster_state: "new",
                counters: Vec::new(),
            });
        let mut cluster = Self {
            members: members.collect(),
            power,
            disks,
            network,
            conditions,
            unavailable,
            binary: binary.to_owned(),
            extra_args: extra_args(args, conditions),
            engines: args.engines.clone(),
            folder,
        };
        (0..count).try_for_each(|index| cluster.spawn(index))?;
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
        println!("network: {}", self.network.describe());
        let disks = self.disks.first().map(|_| SmallDisk::describe());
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
        self.folder.path()
    }

    pub(crate) fn count(&self) -> usize {
        self.members.len()
    }

    /// Returns a client that tries member `first` first.
    pub(crate) fn client(&self, first: usize, command_timeout: Duration) -> Client {
        let endpoints = self.members.iter().map(|m| m.place.client.clone());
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

    /// Starts a member's process.
    pub(crate) fn spawn(&mut self, index: usize) -> Result<(), String> {
        let disk = self.slow_disk();
        let member = &mut self.members[index];
        let prefix = member.place.prefix.iter().map(Path::new);
        let words: Vec<_> = prefix.chain([&*self.binary]).collect();
        let mut command = NodeProcess::command(words[0]);
        command.args(&words[1..]);
        let engine = self.engines.iter().cycle().nth(index);
        command.args(engine.map(|engine| format!("--engine={engine}")));
        let flags = NodeFlags {
            name: &member.node.name,
            data_dir: &member.data_dir,
            client: &member.place.client,
            peer: &member.place.peer,
            advertised_peer: &member.place.advertised_peer,
            initial_cluster: &member.initial_cluster,
            initial_cluster_state: member.initial_cluster_state,
        };
        let child = disk.start(|| flags.start(command, &self.extra_args, &member.node.log));
        let child = child.map_err(|error| error.to_string())?;
        self.network.note_process(index, Some(child.id()));
        member.node.adopt(child);
        member.counters.push(Counters::new());
        Ok(())
    }

    fn slow_disk(&self) -> DiskModel {
        let writes = if self.can_lose_power() {
            Writes::Uncached
        } else {
            Writes::ByFlags
        };
        DiskModel::new(self.conditions, writes).holding_stream_writes(!self.engines.is_empty())
    }

    /// Starts a member that joins the existing cluster.
    pub(crate) fn spawn_joining(&mut self, index: usize, cluster: String) -> Result<(), String> {
        self.members[index].initial_cluster = cluster;
        self.members[index].initial_cluster_state = "existing";
        self.spawn(index)
    }

    /// Sends a signal to a member if it is running.
    pub(crate) fn signal(&self, index: usize, signal: Signal) {
        self.members[index].node.signal(signal);
    }

    /// Kills a member with SIGKILL and waits for its exit.
    pub(crate) async fn kill(&mut self, index: usize) {
        self.signal(index, Signal::KILL);
        // A process exits at once unless its disk is frozen, and no disk is frozen now.
        let _ = self.wait_for_exit(index).await;
    }

    /// Returns whether members can lose power on this machine.
    pub(crate) fn can_lose_power(&self) -> bool {
        !self.power.is_empty()
    }

    /// Returns whether this machine can delay a write until after the writing process has exited.
    pub(crate) fn can_write_late(&self) -> bool {
        !self.disks.is_empty()
            && why_no_late_writes(self.can_lose_power(), self.conditions).is_none()
    }

    /// Slows all writes of a member's process to its disk.
    pub(crate) fn slow_writes(&self, index: usize) -> Result<WriteLimit, String> {
        let pid = self.members[index].node.pid().ok_or("it is not running")?;
        let limit = WriteLimit::of(pid, self.disks[index].path(), SLOW_BYTES_PER_SECOND);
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
        let status = self.members[index].node.wait_for_exit(EXIT_TIMEOUT).await;
        let status = status.map_err(|error| error.to_string())?;
        self.network.note_process(index, None);
        Ok(status.and_then(|it| it.code()))
    }

    /// Fails if a member has exited by itself.
    pub(crate) fn check_alive(&mut self) -> Result<(), String> {
        let mut nodes = self.members.iter_mut().map(|member| &mut member.node);
        (nodes.try_for_each(Member::check_alive)).map_err(|error| error.to_string())
    }

    /// Fails if a member has set files aside as damaged, because no fault damages files.
    pub(crate) fn check_undamaged(&self) -> Result<(), String> {
        for member in &self.members {
            let Ok(entries) = std::fs::read_dir(member.data_dir.join("member")) else {
                continue; // The member is being replaced.
            };
            for entry in entries.flatten() {
                if entry.file_name().to_string_lossy().starts_with("damaged-") {
                    return Err(format!(
                        "{} set its files aside as damaged, but nothing damaged them; see its log",
                        member.node.name
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns the member that says it leads, if there is one.
    pub(crate) async fn leader(&self) -> Option<usize> {
        for (index, member) in self.members.iter().enumerate() {
            if member.node.pid().is_some()
                && let Ok(metrics) = Metrics::read(&member.place.client).await
                && metrics.find("etcd_server_is_leader") == Some(1.0)
            {
                return Some(index);
            }
        }
        None
    }

    /// Saves the code path counters from `/metrics` of each member that answers.
    pub(crate) async fn read_counters(&mut self) {
        for member in &mut self.members {
            if let Some(counters) = member.counters.last_mut()
                && let Ok(page) = Metrics::read(&member.place.client).await
            {
                *counters = mechanisms::counters(&page);
            }
        }
    }

    /// Waits until every member answers linearizable reads.
    pub(crate) async fn wait_ready(&mut self) -> Result<(), String> {
        let endpoints = Vec::from_iter(self.members.iter().map(|it| it.place.client.clone()));
        let probe = async |index: usize| match http::get(&endpoints[index], "/readyz").await? {
            (200, _) => Ok(()),
            (status, _) => Err(format!(
                "/readyz answers {status}, although no fault is left"
            )),
        };
        let mut nodes = Vec::from_iter(self.members.iter_mut().map(|it| &mut it.node));
        let ready = member::wait_healthy(&mut nodes, READY_TIMEOUT, probe).await;
        ready.map_err(|error| error.to_string())
    }

    /// Repairs every fault and waits until all members are ready. Repairs that fail are ignored:
    /// most of the faults are not active.
    pub(crate) async fn heal(&mut self) -> Result<(), String> {
        for disk in &mut self.disks {
            disk.thaw_blocking();
            let _ = disk.empty();
        }
        for index in 0..self.count() {
            self.signal(index, Signal::CONT);
            let _ = self.network.set_link(index, true).await;
            for other in 0..self.count() {
                let _ = self.network.set_cut(other, index, false).await;
            }
        }
        for index in 0..self.count() {
            if self.members[index].node.pid().is_none() {
                self.spawn(index)?;
            }
        }
        self.wait_ready().await
    }

    /// Stops the members, removes their data and keeps their logs. Returns the logs' folder.
    pub(crate) fn keep_logs(&mut self) -> PathBuf {
        self.stop();
        self.folder.disable_cleanup(true);
        for member in &self.members {
            let _ = std::fs::remove_dir_all(&member.data_dir);
            let _ = std::fs::remove_file(self.path().join(format!("{}.image", member.node.name)));
            let _ =
                std::fs::remove_dir_all(self.path().join(format!("{}.files", member.node.name)));
        }
        self.path().to_owned()
    }

    /// Kills the members and unmounts their disks.
    fn stop(&mut self) {
        for disk in &mut self.disks {
            disk.thaw_blocking();
        }
        for member in &mut self.members {
            member.node.kill();
        }
        self.power.clear();
        self.disks.clear();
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

async fn make_disks(
    folder: &Path,
    count: usize,
    may_use_root: Result<(), &str>,
) -> Result<Vec<SmallDisk>, String> {
    may_use_root?;
    let mut disks = Vec::new();
    for index in 0..count {
        disks.push(SmallDisk::new(folder, &node_name(index)).await?);
    }
    Ok(disks)
}

/// Makes a file system that can lose power for each member, on its small disk if it has one.
fn make_power_disks(
    folder: &Path,
    count: usize,
    disks: &[SmallDisk],
    may_use_root: Result<(), &str>,
) -> Result<Vec<Arc<PowerDisk>>, String> {
    may_use_root?;
    let make = |index: usize| {
        let files = match disks.get(index) {
            Some(disk) => disk.path().join("files"),
            None => folder.join(format!("{}.files", node_name(index))),
        };
        PowerDisk::new(folder, &node_name(index), &files).map(Arc::new)
    };
    (0..count).map(make).collect()
}
