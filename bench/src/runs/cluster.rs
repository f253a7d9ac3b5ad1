//! A cluster of node processes in a temporary folder, for the time of a measurement.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::FutureExt;
use itertools::Itertools;
use tempfile::TempDir;
use varve_harness::cgroup::{self, Cgroup};
use varve_harness::files::temporary_folder;
use varve_harness::http::Metrics;
use varve_harness::machine::proc_bytes;
use varve_harness::member::{self, Member, node_name};
use varve_harness::node::NodeProcess;
use varve_harness::process::{NodeFlags, Signal, free_ports, start_logged, url};
use varve_harness::profile::ProfileArgs;
use varve_harness::proxy::Proxies;
use varve_harness::slow_disk::{DiskControl, DiskModel, Writes};
use varve_harness::small_disk::SmallDisk;
use varve_harness::warnings::warn;
use varve_harness::{Error, Result, http};

use crate::drivers::peer::PeerSite;
use crate::drivers::stream::Certificates;
use crate::drivers::system::{Program, System, TargetKind};
use crate::drivers::{Admin, Chore, prepare};
use crate::host::noise;
use crate::runs::node_settings;
use crate::tuning::{
    HEALTH_TIMEOUT, NODE_STOP_POLL_INTERVAL, NODE_STOP_TIMEOUT, PEER_GREETING_TIMEOUT,
    RECOVERY_TIMEOUT,
};
use crate::usage::{last_value, require};

const ENGINE_VARIABLE: &str = "VARVE_ENGINE";

/// Options for nodes that this program starts.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct SpawnArgs {
    /// The node binary [default: `varve` beside this binary].
    #[arg(long, value_name = "PATH")]
    pub(crate) varve: Option<PathBuf>,
    /// The node binary with gRPC [default: `varve-etcd` beside this binary].
    #[arg(long, value_name = "PATH")]
    pub(crate) varve_etcd: Option<PathBuf>,
    /// The etcd binary [default: `etcd` in PATH].
    #[arg(long, value_name = "PATH")]
    pub(crate) etcd: Option<PathBuf>,
    /// An extra argument for each Varve node, such as --varve-arg=--disk=psync. Repeatable.
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    pub(crate) varve_arg: Vec<String>,
    /// An extra argument for each etcd node. Repeatable.
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    pub(crate) etcd_arg: Vec<String>,
    /// Folder for the nodes' temporary files [default: the system's].
    #[arg(long, value_name = "PATH")]
    pub(crate) dir: Option<PathBuf>,
    /// Keep the nodes' data and logs, and print their folder.
    #[arg(long)]
    pub(crate) keep: bool,
    /// Whether client and peer connections use TLS, with certificates that are generated for the cluster.
    #[arg(skip)]
    pub(crate) has_tls: bool,
    /// Whether [`Cluster::proxies`] can break links. The members then talk through proxies.
    #[arg(skip)]
    pub(crate) can_cut_links: bool,
    /// Whether the members run on simulated disks whose sync latency [`Cluster::set_sync_time`] can change.
    #[arg(skip)]
    pub(crate) can_slow_disks: bool,
    /// Whether each member has a disk of its own that [`Cluster::small_disk`] can fill. Needs root.
    #[arg(skip)]
    pub(crate) can_fill_disks: bool,
    /// Whether the members serve `/v2`, if they have that API.
    #[arg(skip)]
    pub(crate) serves_v2: bool,
    /// A shared library to load into each node with `LD_PRELOAD`.
    #[arg(skip)]
    pub(crate) preload: Option<PathBuf>,
    /// Limit the memory of each node, with its page cache. Needs root.
    #[arg(long, value_name = "MIB")]
    pub(crate) memory_mib: Option<u32>,
    #[command(flatten)]
    pub(crate) profile: ProfileArgs,
}

impl SpawnArgs {
    /// Returns the flags that the nodes of a program get beside the usual ones. `VARVE_ENGINE` is
    /// the only environment variable that reaches a node, and it does so as a flag.
    pub(crate) fn node_flags(&self, program: &Program) -> Vec<String> {
        match program.target {
            TargetKind::Varve | TargetKind::VarveEtcd => {
                let mut flags = [&self.varve_arg[..], &program.flags].concat();
                if last_value(&flags, "--engine").is_none() {
                    let engine = std::env::var(ENGINE_VARIABLE)
                        .ok()
                        .filter(|it| !it.is_empty());
                    flags.extend(engine.map(|it| format!("--engine={it}")));
                }
                flags
            }
            TargetKind::Etcd => [&self.etcd_arg[..], &program.flags].concat(),
            TargetKind::Other(_) => Vec::new(),
        }
    }

    /// Finds the program of a system: the path after its name, the path in a flag, or the installed
    /// program.
    pub(crate) fn find(&self, system: &System) -> Result<Program> {
        let target = system.target;
        let given = system.binary.clone().or(match target {
            TargetKind::Varve => self.varve.clone(),
            TargetKind::VarveEtcd => self.varve_etcd.clone(),
            TargetKind::Etcd => self.etcd.clone(),
            TargetKind::Other(_) => None,
        });
        let binary = given.map_or_else(|| target.installed(), Ok)?;
        Ok(Program {
            flags: system.flags.clone(),
            ..Program::new(target, binary)
        })
    }

    /// Finds all programs as [`Self::find_all`] does. Fails if a system has no gRPC.
    pub(crate) fn find_with_grpc(&self, systems: &[System]) -> Result<Vec<Program>> {
        for System { target, .. } in systems {
            let has_grpc = matches!(target, TargetKind::VarveEtcd | TargetKind::Etcd);
            let rule = format!("{} has no gRPC: name varve-etcd or etcd", target.name());
            require(has_grpc, &rule)?;
        }
        self.find_all(systems)
    }

    /// Finds the programs of all `systems`. Several programs of the same system get numbered names:
    /// `varve-1`, `varve-2`.
    pub(crate) fn find_all(&self, systems: &[System]) -> Result<Vec<Program>> {
        let programs = systems.iter().enumerate().map(|(at, system)| {
            let mut program = self.find(system)?;
            let same = |all: &[System]| all.iter().filter(|it| it.target == system.target).count();
            if same(systems) > 1 {
                program.name = format!("{}-{}", program.name, same(&systems[..=at])).leak();
            }
            Ok(program)
        });
        programs.collect()
    }
}

/// A running cluster. Dropping it stops the nodes and removes their data.
pub(crate) struct Cluster {
    pub(crate) program: Program,
    args: SpawnArgs,
    /// The ports of each node: for clients, for members, and a spare one. With TLS, the spare one serves
    /// `/health`.
    ports: Vec<[u16; 3]>,
    nodes: Vec<Member>,
    certificates: Option<Certificates>,
    /// For each node, the cgroups that limit its memory and its reads.
    cgroups: Vec<Vec<Cgroup>>,
    /// The handles that change the sync latency of each node's simulated disk. Empty if the disks are not
    /// controlled.
    disks: Vec<DiskControl>,
    /// The proxies between the members. They exist only to add a round-trip time, or to cut links.
    proxies: Option<Proxies>,
    /// The size-limited file system of each node, or empty if the run fills no disks. They are
    /// unmounted before their folder is removed.
    small_disks: Vec<SmallDisk>,
    folder: TempDir,
}

impl Cluster {
    /// Starts `count` nodes and waits until each is healthy.
    pub(crate) async fn start(program: &Program, count: usize, args: &SpawnArgs) -> Result<Self> {
        let name = program.target.name();
        require(count > 0, "a cluster needs at least one node")?;
        let rule = format!("{name} has no quorum of nodes: compare it with --nodes 1");
        require(program.target.can_run(count), &rule)?;
        let rtt = args.profile.get().rtt;
        program.target.check_rtt(count, rtt)?;
        let mut folder = temporary_folder(&format!("varve-bench-{name}-"), args.dir.as_deref())?;
        if args.keep {
            folder.disable_cleanup(true);
            println!("{name}: data and logs stay in {}", folder.path().display());
        }
        let certificates = args.has_tls.then(|| Certificates::make(folder.path()));
        let mut cluster = Self {
            program: program.clone(),
            args: args.clone(),
            ports: Vec::new(),
            nodes: Vec::new(),
            certificates: certificates.transpose()?,
            cgroups: Vec::new(),
            disks: Vec::new(),
            proxies: (args.can_cut_links || !rtt.is_zero()).then(|| Proxies::new(rtt)),
            small_disks: Vec::new(),
            folder,
        };
        for name in (0..count).filter(|_| args.can_fill_disks).map(node_name) {
            let disk = SmallDisk::new(cluster.path(), &name).await;
            (cluster.small_disks).push(disk.map_err(|what| Error::failed(name, what))?);
        }
        cluster.add_ports(count)?;
        (0..count).try_for_each(|_| cluster.add_node("new"))?;
        cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        cluster.check_settings().await?;
        Ok(cluster)
    }

    /// Compares the settings with which the nodes run with those that the user has asked for.
    async fn check_settings(&self) -> Result<()> {
        let Program { name, target, .. } = self.program;
        let is_own = |it: &str| it == ENGINE_VARIABLE || it.starts_with("VARVE_BENCH_");
        let ignored = NodeProcess::variables().filter(|it| !is_own(it)).join(", ");
        if target.speaks_etcd() && !ignored.is_empty() {
            warn(format!(
                "the nodes do not get {ignored} from the environment: give flags with --varve-arg or --etcd-arg"
            ));
        }
        if matches!(target, TargetKind::Varve | TargetKind::VarveEtcd) {
            for endpoint in self.plain_endpoints() {
                node_settings::check(name, &self.flags(), &Metrics::read(&endpoint).await?)?;
            }
        }
        Ok(())
    }

    fn flags(&self) -> Vec<String> {
        self.args.node_flags(&self.program)
    }

    /// Adds a learner, and starts it with an empty directory. Returns its endpoint at once.
    pub(crate) async fn add_learner(&mut self) -> Result<String> {
        let index = self.nodes.len();
        self.add_ports(1)?;
        let add = Chore::AddLearner(&url(&self.advertised_peer(index)));
        Admin::once(self.program.target, &self.endpoints()[0], add).await?;
        self.add_node("existing")?;
        Ok(self.address(self.ports[index][0]))
    }

    /// Chooses the ports of `count` more nodes, and starts their proxies.
    fn add_ports(&mut self, count: usize) -> Result<()> {
        for ports @ [_, peer, _] in free_ports(count * 3)?.as_chunks().0 {
            self.ports.push(*ports);
            if let Some(proxies) = &mut self.proxies {
                proxies.add("127.0.0.1", &format!("127.0.0.1:{peer}"))?;
            }
        }
        Ok(())
    }

    fn add_node(&mut self, state: &str) -> Result<()> {
        let limit = self.args.memory_mib.map(|mib| u64::from(mib) << 20);
        let memory = limit.map(Cgroup::make).transpose()?;
        let conditions = self.args.profile.conditions();
        let reads = cgroup::limit_reads(conditions, self.path(), memory.as_ref())?;
        self.cgroups.push(memory.into_iter().chain(reads).collect());
        if self.args.can_slow_disks {
            self.disks.push(DiskControl::default());
        }
        let index = self.nodes.len();
        self.nodes.push(Member::new(index, self.path()));
        let child = self.spawn(index, state)?;
        self.nodes[index].adopt(child);
        Ok(())
    }

    /// Starts the process of a node, whose data lies beside its log.
    fn spawn(&self, index: usize, initial_cluster_state: &str) -> Result<Child> {
        let Program { target, binary, .. } = &self.program;
        let ports = &self.ports;
        let Member { name, log, .. } = &self.nodes[index];
        let small_disk = self.small_disks.get(index);
        let folder = &small_disk.map_or(self.path(), SmallDisk::path).join(name);
        let mut command = cgroup::command(&self.cgroups[index], binary);
        for name in NodeProcess::variables() {
            command.env_remove(name);
        }
        command.envs(self.args.preload.iter().map(|it| ("LD_PRELOAD", it)));
        // Enable `/v2` by an environment variable, because a release of etcd without that API would
        // refuse the flag.
        command.envs(self.args.serves_v2.then_some(("ETCD_ENABLE_V2", "true")));
        if let TargetKind::Other(peer) = target {
            let site = PeerSite {
                index,
                folder,
                ports,
            };
            std::fs::create_dir_all(folder).map_err(Error::io("create", folder))?;
            (peer.configure)(&mut command, &site).map_err(Error::io("write to", folder))?;
            return self.launch(index, || start_logged(command, log));
        }
        let extra = &self.flags();
        let member = |at: usize| format!("{}={}", node_name(at), url(&self.advertised_peer(at)));
        let members: Vec<_> = (0..ports.len()).map(member).collect();
        let [client, peer, spare] = ports[index];
        let flags = NodeFlags {
            name,
            data_dir: folder,
            client: &self.address(client),
            peer: &self.address(peer),
            advertised_peer: &self.advertised_peer(index),
            initial_cluster: &members.join(","),
            initial_cluster_state,
        };
        if let Some(certificates) = &self.certificates {
            command.args(certificates.flags());
            command.arg(format!("--listen-metrics-urls=http://127.0.0.1:{spare}"));
            // Give etcd a separate port for HTTP, because serving HTTP and gRPC on one TLS port
            // halves its throughput. Set the port by an environment variable, which older releases
            // ignore, whereas they would reject the flag. etcd refuses to start if both are given.
            let has_flag = (extra.iter()).any(|arg| arg.contains("listen-client-http-urls"));
            if matches!(target, TargetKind::Etcd) && !has_flag {
                command.env("ETCD_LISTEN_CLIENT_HTTP_URLS", "http://127.0.0.1:0");
            }
        }
        self.launch(index, || flags.start(command, extra, log))
    }

    /// Runs `start`, and attaches the process that it starts to the simulated disk and network of
    /// node `index`.
    fn launch(&self, index: usize, start: impl FnOnce() -> Result<Child> + Send) -> Result<Child> {
        let node = match self.disks.get(index) {
            Some(control) => self.disk().start_controlled(control.clone(), start)?,
            None => self.disk().start(start)?,
        };
        if let Some(proxies) = self.proxies.as_ref().filter(|_| self.args.can_cut_links) {
            proxies.note_process(index, Some(node.id()));
        }
        Ok(node)
    }

    fn disk(&self) -> DiskModel {
        let disk = |writes| DiskModel::new(self.args.profile.conditions(), writes);
        match self.program.target {
            // etcd makes one write call per page, so intercepting its writes would be costly.
            TargetKind::Etcd => disk(Writes::Cached),
            TargetKind::Other(_) => disk(Writes::ByFlags),
            // If the flags name an engine, intercept `write` and `writev` too, because an engine
            // may use any write call. Do so even if they name the B+tree, so that comparisons are
            // fair.
            TargetKind::Varve | TargetKind::VarveEtcd => {
                let names_engine = last_value(&self.flags(), "--engine").is_some();
                disk(Writes::ByFlags).holding_stream_writes(names_engine)
            }
        }
    }

    /// Returns the address at which the other nodes reach a node.
    fn advertised_peer(&self, index: usize) -> String {
        let proxy = self.proxies.as_ref().map(|it| it.address(index).port());
        self.address(proxy.unwrap_or(self.ports[index][1]))
    }

    fn address(&self, port: u16) -> String {
        let scheme = if self.args.has_tls { "https://" } else { "" };
        format!("{scheme}127.0.0.1:{port}")
    }

    /// Returns the client endpoints.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.ports.iter().map(|it| self.address(it[0])).collect()
    }

    /// Returns the endpoints that serve `/health` and `/metrics` without TLS.
    pub(crate) fn plain_endpoints(&self) -> Vec<String> {
        let plain = |&[client, _, spare]: &[u16; 3]| {
            let port = if self.args.has_tls { spare } else { client };
            format!("127.0.0.1:{port}")
        };
        self.ports.iter().map(plain).collect()
    }

    /// Returns the folder with the nodes' data and logs.
    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the id of a node's process, or 0 while it is stopped.
    pub(crate) fn pid(&self, index: usize) -> u32 {
        self.nodes[index].pid().unwrap_or(0)
    }

    /// Returns the ids of the processes of all running nodes.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(Member::pid).collect()
    }

    /// Returns the largest memory use of any node, excluding mapped files.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let bytes = |node: &Member| proc_bytes(&format!("/proc/{}/status", node.pid()?), "RssAnon");
        self.nodes.iter().filter_map(bytes).max().unwrap_or(0)
    }

    /// Returns the CPU time of all nodes so far, in nanoseconds.
    pub(crate) fn cpu_nanos(&self) -> u64 {
        let ticks = |pid| noise::process_stat(pid, noise::BUSY_TICKS);
        self.nodes
            .iter()
            .filter_map(Member::pid)
            .map(ticks)
            .sum::<u64>()
            * noise::NANOS_PER_TICK
    }

    /// Returns the proxies, which inject link faults.
    pub(crate) fn proxies(&self) -> &Proxies {
        let proxies = self.proxies.as_ref().filter(|_| self.args.can_cut_links);
        proxies.expect("the cluster was started with `can_cut_links`")
    }

    /// Cuts or restores the link between two nodes in both directions. A cut link holds its data
    /// until it is restored.
    pub(crate) fn set_cut(&self, one: usize, other: usize, is_cut: bool) {
        let proxies = self.proxies();
        proxies.set_cut(one, other, is_cut);
        proxies.set_cut(other, one, is_cut);
    }

    /// Returns the disk of a node.
    pub(crate) fn small_disk(&self, index: usize) -> &SmallDisk {
        let disk = self.small_disks.get(index);
        disk.expect("the cluster was started with `can_fill_disks`")
    }

    /// Changes the sync latency of a node's disk.
    pub(crate) fn set_sync_time(&self, index: usize, time: Duration) {
        let disk = self.disks.get(index);
        let disk = disk.expect("the cluster was started with `can_slow_disks`");
        disk.set_sync_time(time);
    }

    /// Gives a node's disk the sync latency of the flags again.
    pub(crate) fn reset_sync_time(&self, index: usize) {
        self.set_sync_time(index, self.args.profile.conditions().profile.sync_time);
    }

    /// Pauses a node with SIGSTOP.
    pub(crate) fn pause(&self, index: usize) {
        self.nodes[index].signal(Signal::STOP);
    }

    /// Continues a node after [`Cluster::pause`].
    pub(crate) fn resume(&self, index: usize) {
        self.nodes[index].signal(Signal::CONT);
    }

    /// Kills a node without waiting for its exit.
    pub(crate) fn signal_kill(&mut self, index: usize) {
        self.nodes[index].signal(Signal::KILL);
    }

    /// Kills a node, and waits for its exit.
    pub(crate) fn kill(&mut self, index: usize) {
        self.nodes[index].kill();
    }

    /// Stops a node with SIGTERM, and waits for its exit. Kills it if that takes too long.
    pub(crate) async fn stop(&mut self, index: usize) {
        self.nodes[index].stop(NODE_STOP_TIMEOUT).await;
    }

    /// Starts a node that was killed or stopped.
    pub(crate) fn restart(&mut self, index: usize) -> Result<()> {
        self.kill(index);
        let child = self.spawn(index, "new")?;
        self.nodes[index].adopt(child);
        Ok(())
    }

    /// Starts a node again if it has exited.
    pub(crate) fn revive(&mut self, index: usize) -> Result<()> {
        if self.nodes[index].is_running() {
            return Ok(());
        }
        self.restart(index)
    }

    /// Stops one node after the other with SIGTERM. Returns whether each exited within `limit`.
    pub(crate) async fn terminate(&mut self, limit: Duration) -> bool {
        let mut have_exited = true;
        for node in &mut self.nodes {
            have_exited &= node.stop(limit).await;
        }
        have_exited
    }

    /// Kills all nodes and starts them again. Returns the time from their start until they are healthy.
    pub(crate) async fn crash(&mut self) -> Result<Duration> {
        (0..self.nodes.len()).for_each(|index| self.kill(index));
        let started = Instant::now();
        (0..self.nodes.len()).try_for_each(|index| self.restart(index))?;
        self.wait_healthy(RECOVERY_TIMEOUT).await?;
        Ok(started.elapsed())
    }

    /// Fails if a node has exited by itself.
    pub(crate) fn check_alive(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(Member::check_alive)
    }

    pub(crate) async fn wait_healthy(&mut self, timeout: Duration) -> Result<()> {
        let target = self.program.target;
        let endpoints = self.plain_endpoints();
        let probe = async |index| health(target, &endpoints, index).boxed_local().await;
        member::wait_healthy(&mut Vec::from_iter(&mut self.nodes), timeout, probe).await
    }
}

/// Checks the health of node `index` among these endpoints. Fails if the node does not serve
/// requests.
async fn health(
    target: TargetKind,
    endpoints: &[String],
    index: usize,
) -> std::result::Result<(), String> {
    let endpoint = &endpoints[index];
    if let Some(peer) = target.peer() {
        let ready = prepare(peer, endpoint, endpoints.len());
        let ready = tokio::time::timeout(PEER_GREETING_TIMEOUT, ready).await;
        return ready.map_err(|_| "no answer")?;
    }
    match http::get(endpoint, "/health").await? {
        (200, body) if body.contains("true") => Ok(()),
        (status, body) => Err(format!("{status} {}", body.trim())),
    }
}

impl Drop for Cluster {
    /// Asks every node to stop, and kills those that do not.
    fn drop(&mut self) {
        for node in &self.nodes {
            node.signal(Signal::TERM);
            // Resume a paused node, so that it can handle the SIGTERM.
            node.signal(Signal::CONT);
        }
        let deadline = Instant::now() + NODE_STOP_TIMEOUT;
        for node in &mut self.nodes {
            while node.is_running() && Instant::now() < deadline {
                std::thread::sleep(NODE_STOP_POLL_INTERVAL);
            }
            if node.is_running() {
                eprintln!("varve-bench: node {} does not stop, killing it", node.name);
            }
            node.kill();
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;
    use varve_testing::skip;

    use super::*;

    #[test]
    fn two_builds_of_the_same_system_get_numbered_names() {
        let systems = ["varve=old", "etcd=etcd", "varve=new"].map(|it| it.parse().unwrap());
        let programs = SpawnArgs::default().find_all(&systems).unwrap();
        let names: Vec<_> = programs.iter().map(|it| it.name).collect();
        assert_eq!(names, ["varve-1", "etcd", "varve-2"]);
    }

    #[test]
    fn the_flags_of_one_system_follow_those_of_all() {
        let args = SpawnArgs {
            varve_arg: vec!["--engine=btree".to_owned()],
            ..SpawnArgs::default()
        };
        let system = "varve=my builds/varve --disk=psync --workers 1"
            .parse()
            .unwrap();
        let program = args.find(&system).unwrap();
        assert_eq!(program.binary, Path::new("my builds/varve"));
        assert_eq!(
            args.node_flags(&program),
            ["--engine=btree", "--disk=psync", "--workers", "1"]
        );
        assert!("redis --save".parse::<System>().is_err());
    }

    #[tokio::test]
    #[ignore = "needs seccomp and etcd"]
    async fn put_latency_includes_the_simulated_round_trip_and_sync_time() {
        let command = SpawnArgs::augment_args(clap::Command::new("test"));
        let matches = command.get_matches_from(["test", "--rtt=40ms", "--sync-time=30ms"]);
        let args = SpawnArgs::from_arg_matches(&matches).unwrap();
        if let Err(why) = DiskModel::check(args.profile.conditions(), &std::env::temp_dir()) {
            return skip::unsupported(&format!("a slow disk is not permitted: {why}"));
        }
        let varve = varve_testing::programs::build(&["varve"], &[]).join("varve");
        let varve = Ok(Program::new(TargetKind::Varve, varve));
        for program in [varve, args.find(&TargetKind::Etcd.into())] {
            let Ok(program) = program else {
                return skip::missing("etcd");
            };
            let cluster = Cluster::start(&program, 3, &args).await.unwrap();
            for endpoint in cluster.endpoints() {
                let mut admin = Admin::connect(program.target, &endpoint).await.unwrap();
                let pairs = &[(b"key".to_vec(), b"value".to_vec())];
                let started = Instant::now();
                admin.perform(Chore::Put { pairs, lease: 0 }).await.unwrap();
                let time = started.elapsed();
                assert!(time.as_millis() >= 70, "{}: {time:?}", program.name);
            }
        }
    }

    #[tokio::test]
    async fn a_node_that_exits_is_reported_with_its_log() {
        let args = SpawnArgs::default();
        let program = |text: &str| args.find(&text.parse().unwrap()).unwrap();
        let started = Cluster::start(&program("varve=false"), 1, &args).await;
        let Err(Error::Failed { subject, what }) = started else {
            panic!("`false` does not serve")
        };
        assert_eq!(subject, "node n1");
        assert!(what.starts_with("exited with"), "{what}");
        assert!(what.contains("n1.log"), "{what}");
        let missing = program("varve=/nonexistent/varve");
        let started = Cluster::start(&missing, 1, &args).await;
        assert!(matches!(started, Err(Error::Io { .. })));
    }
}
