//! A cluster of node processes in a temporary folder, for the time of a measurement.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::FutureExt;
use itertools::Itertools;
use varve_harness::cgroup::{self, Cgroup};
use varve_harness::cluster::{LocalCluster, Network};
use varve_harness::files::temporary_folder;
use varve_harness::http::Metrics;
use varve_harness::machine::proc_bytes;
use varve_harness::member::{Addresses, Member};
use varve_harness::node::NodeProcess;
use varve_harness::profile::ProfileArgs;
use varve_harness::slow_disk::{DiskControl, DiskModel, Writes};
use varve_harness::warnings::warn;
use varve_harness::{Error, Result, http};

use crate::drivers::peer::{PeerSite, PeerSystem};
use crate::drivers::stream::Certificates;
use crate::drivers::system::{Program, System, TargetKind};
use crate::drivers::{Admin, Chore, prepare};
use crate::host::noise;
use crate::runs::node_settings;
use crate::tuning::{HEALTH_TIMEOUT, NODE_STOP_TIMEOUT, PEER_GREETING_TIMEOUT, RECOVERY_TIMEOUT};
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
    /// Whether faults can break links. The members then talk through proxies.
    #[arg(skip)]
    pub(crate) can_cut_links: bool,
    /// Whether the members run on simulated disks whose sync latency a fault can change.
    #[arg(skip)]
    pub(crate) can_slow_disks: bool,
    /// Whether each member has a disk of its own that a fault can fill. Needs root.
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
    certificates: Option<Certificates>,
    pub(crate) local: LocalCluster,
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
        let folder = temporary_folder(&format!("varve-bench-{name}-"), args.dir.as_deref())?;
        let network = Network::on_loopback(rtt, args.can_cut_links).with_tls(args.has_tls);
        let mut local = LocalCluster::new(folder, network);
        if args.keep {
            local.keep_folder();
            println!("{name}: data and logs stay in {}", local.path().display());
        }
        local.add_members(count)?;
        if args.can_fill_disks {
            let added = local.add_small_disks().await;
            added.map_err(|what| Error::failed("the members' disks", what))?;
        }
        let certificates = args.has_tls.then(|| Certificates::make(local.path()));
        let mut cluster = Self {
            program: program.clone(),
            args: args.clone(),
            certificates: certificates.transpose()?,
            local,
        };
        for index in 0..count {
            cluster.limit(index)?;
            cluster.launch(index, None)?;
        }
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
        let index = self.local.members.len();
        self.local.add_members(1)?;
        let addresses = self.local.members[index].addresses;
        let add = Chore::AddLearner(&addresses.peer_url());
        Admin::once(self.program.target, &self.endpoints()[0], add).await?;
        self.limit(index)?;
        self.launch(index, Some(&self.local.initial_cluster()))?;
        Ok(addresses.endpoint())
    }

    /// Gives a new node the limits of its memory and its disk.
    fn limit(&mut self, index: usize) -> Result<()> {
        let limit = self.args.memory_mib.map(|mib| u64::from(mib) << 20);
        let memory = limit.map(Cgroup::make).transpose()?;
        let conditions = self.args.profile.conditions();
        let reads = cgroup::limit_reads(conditions, self.path(), memory.as_ref())?;
        let member = &mut self.local.members[index];
        member.cgroups = memory.into_iter().chain(reads).collect();
        member.disk_control = self.args.can_slow_disks.then(DiskControl::default);
        Ok(())
    }

    /// Starts a node. `existing` is the `--initial-cluster` of a node that joins.
    fn launch(&mut self, index: usize, existing: Option<&str>) -> Result<()> {
        let mut command = self.local.command(index, &self.program.binary);
        command.envs(self.args.preload.iter().map(|it| ("LD_PRELOAD", it)));
        // Enable `/v2` by an environment variable, because a release of etcd without that API would
        // refuse the flag.
        command.envs(self.args.serves_v2.then_some(("ETCD_ENABLE_V2", "true")));
        if let Some(peer) = self.program.target.peer() {
            self.configure_peer(peer, index, &mut command)?;
        } else {
            self.configure_tls(index, &mut command);
            command.args(self.local.node_flags(index, existing));
            command.args(self.flags());
        }
        self.local.launch(index, command, self.disk())
    }

    fn configure_peer(&self, peer: &PeerSystem, index: usize, command: &mut Command) -> Result<()> {
        let addresses = self.local.members.iter().map(|member| member.addresses);
        let ports = addresses.map(|it| [it.client, it.peer, it.spare].map(|it| it.port()));
        let folder = &self.local.members[index].data_dir;
        let site = PeerSite {
            index,
            folder,
            ports: &Vec::from_iter(ports),
        };
        std::fs::create_dir_all(folder).map_err(Error::io("create", folder))?;
        (peer.configure)(command, &site).map_err(Error::io("write to", folder))
    }

    /// Adds the certificates, if the cluster has any. The spare port then serves `/health`.
    fn configure_tls(&self, index: usize, command: &mut Command) {
        let Some(certificates) = &self.certificates else {
            return;
        };
        let spare = self.local.members[index].addresses.spare;
        command.args(certificates.flags());
        command.arg(format!("--listen-metrics-urls=http://{spare}"));
        // Give etcd a separate port for HTTP, because serving HTTP and gRPC on one TLS port halves
        // its throughput. Set the port by an environment variable, which older releases ignore,
        // whereas they would reject the flag. etcd refuses to start if both are given.
        let has_flag = (self.flags().iter()).any(|arg| arg.contains("listen-client-http-urls"));
        if matches!(self.program.target, TargetKind::Etcd) && !has_flag {
            command.env("ETCD_LISTEN_CLIENT_HTTP_URLS", "http://127.0.0.1:0");
        }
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

    /// Returns the client endpoints.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        let members = self.local.members.iter();
        members.map(|it| it.addresses.endpoint()).collect()
    }

    /// Returns the endpoints that serve `/health` and `/metrics` without TLS.
    pub(crate) fn plain_endpoints(&self) -> Vec<String> {
        let plain = |member| plain_endpoint(member, self.args.has_tls);
        self.local.members.iter().map(plain).collect()
    }

    /// Returns the folder with the nodes' data and logs.
    pub(crate) fn path(&self) -> &Path {
        self.local.path()
    }

    /// Returns the ids of the processes of all running nodes.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.local.members.iter().filter_map(Member::pid).collect()
    }

    /// Returns the largest memory use of any node, excluding mapped files.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let bytes = |pid| proc_bytes(&format!("/proc/{pid}/status"), "RssAnon");
        self.pids().into_iter().filter_map(bytes).max().unwrap_or(0)
    }

    /// Returns the CPU time of all nodes so far, in nanoseconds.
    pub(crate) fn cpu_nanos(&self) -> u64 {
        self.pids().into_iter().map(noise::cpu_nanos).sum()
    }

    /// Stops a node with SIGTERM, and waits for its exit. Kills it if that takes too long.
    pub(crate) async fn stop(&mut self, index: usize) {
        self.local.members[index].stop(NODE_STOP_TIMEOUT).await;
    }

    /// Stops one node after the other with SIGTERM. Returns whether each exited within `limit`.
    pub(crate) async fn terminate(&mut self, limit: Duration) -> bool {
        let mut have_exited = true;
        for node in &mut self.local.members {
            have_exited &= node.stop(limit).await;
        }
        have_exited
    }

    /// Kills all nodes, and starts [`Self::program`] in their directories. Returns the time from
    /// their start until they are healthy.
    pub(crate) async fn crash(&mut self) -> Result<Duration> {
        self.local.kill_all();
        let started = Instant::now();
        (0..self.local.members.len()).try_for_each(|index| self.launch(index, None))?;
        self.wait_healthy(RECOVERY_TIMEOUT).await?;
        Ok(started.elapsed())
    }

    /// Fails if a node has exited by itself.
    pub(crate) fn check_alive(&mut self) -> Result<()> {
        self.local.check_alive()
    }

    pub(crate) async fn wait_healthy(&mut self, timeout: Duration) -> Result<()> {
        let count = self.local.members.len();
        let probe = async |member: &Member| {
            let endpoint = plain_endpoint(member, self.args.has_tls);
            let health = health(self.program.target, &endpoint, count);
            health.boxed_local().await
        };
        self.local.wait_healthy(timeout, probe).await
    }
}

fn plain_endpoint(member: &Member, has_tls: bool) -> String {
    let Addresses { client, spare, .. } = member.addresses;
    if has_tls { spare } else { client }.to_string()
}

/// Checks the health of one of `count` nodes. Fails if the node does not serve requests.
async fn health(
    target: TargetKind,
    endpoint: &str,
    count: usize,
) -> std::result::Result<(), String> {
    if let Some(peer) = target.peer() {
        let ready = prepare(peer, endpoint, count);
        let ready = tokio::time::timeout(PEER_GREETING_TIMEOUT, ready).await;
        return ready.map_err(|_| "no answer")?;
    }
    match http::get(endpoint, "/health").await? {
        (200, body) if body.contains("true") => Ok(()),
        (status, body) => Err(format!("{status} {}", body.trim())),
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.local.stop_all(NODE_STOP_TIMEOUT);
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
