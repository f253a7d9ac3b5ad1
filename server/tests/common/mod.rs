//! Starts real node processes on free loopback ports and stops them at the end of a test.
#![allow(dead_code, unused_imports)] // each test binary uses only part of this module
#![allow(missing_docs, unreachable_pub)]

pub mod certificates;
pub mod damage;
pub mod fill;
pub mod http;
pub mod load;
#[path = "../../../bench/harness/src/node.rs"]
mod node;
pub mod upgrade;
mod varvectl;

use std::fmt::Debug;
use std::fs::File;
use std::io::Read;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use varve_client::{Client, ClientConfig};
use varve_types::{ClusterVersion, PutRequest, RangeRequest};

pub use self::http::http_get;
pub use self::node::NodeProcess;
pub use varvectl::{run_varvectl, varvectl};

pub const PATIENCE: Duration = Duration::from_secs(30);
/// The program of the package under test: `varve` or `varve-etcd`.
pub const NODE: &str = env!(concat!("CARGO_BIN_EXE_", env!("CARGO_PKG_NAME")));

/// The flag that disables value compression, for tests that need values stored verbatim.
pub const PLAIN: &str = "--value-compression=none";

/// Returns a free port that this process uses only once. It is below the range that Linux
/// uses for outgoing connections (from 32768), which could take it before the node starts
/// or while it is down.
pub fn free_port() -> u16 {
    varve_harness::ports::free_port_in(13_000..22_000).unwrap()
}

/// Runs the node until it exits, which must happen soon. Returns its exit code and
/// output.
pub fn run_to_end(arguments: &[&str], directory: &Path) -> (Option<i32>, String) {
    let mut child = command(directory)
        .args(arguments)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let status = wait_for_exit(&mut child, PATIENCE);
    let mut text = String::new();
    child
        .stdout
        .take()
        .unwrap()
        .read_to_string(&mut text)
        .unwrap();
    child
        .stderr
        .take()
        .unwrap()
        .read_to_string(&mut text)
        .unwrap();
    (status.code(), text)
}

fn command(directory: &Path) -> Command {
    let mut command = NodeProcess::command(NODE);
    command.current_dir(directory);
    command
}

/// Sends a signal by name. Returns false if the process is gone.
#[must_use]
pub fn send_signal(child: &Child, name: &str) -> bool {
    // Each shell has `kill`, but a small system has no program of that name.
    let line = format!("kill -s {name} {}", child.id());
    let status = Command::new("sh").args(["-c", &line]).status();
    status.unwrap().success()
}

fn wait_for_exit(child: &mut Child, patience: Duration) -> ExitStatus {
    let deadline = Instant::now() + patience;
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            return status;
        }
        if Instant::now() > deadline {
            let _ = child.kill();
            panic!("the node did not end within {patience:?}");
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// A member of a [`Cluster`].
pub struct Member {
    pub name: String,
    pub client_port: u16,
    pub peer_port: u16,
    pub data_dir: PathBuf,
    child: Option<NodeProcess>,
    /// Overrides `--initial-cluster` and sets `--initial-cluster-state existing`.
    pub joins: Option<String>,
    /// Additional flags of this member, which override the cluster's.
    pub extra: Vec<String>,
}

impl Member {
    pub fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    /// Returns the directory with the member's files.
    pub fn files(&self) -> PathBuf {
        self.data_dir.join("member")
    }

    pub fn log_path(&self) -> PathBuf {
        self.data_dir.with_extension("log")
    }

    /// Returns the log of all starts so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        self.child = None;
    }

    /// Sends a signal that does not terminate the process, such as `STOP`.
    pub fn send_signal(&self, name: &str) {
        assert!(send_signal(&self.child.as_ref().unwrap().0, name));
    }

    /// Sends SIGSTOP, and waits until it takes effect. Other threads may answer a request until then.
    pub fn pause(&self) {
        self.send_signal("STOP");
        let path = format!("/proc/{}/stat", self.child.as_ref().unwrap().0.id());
        let is_stopped = || std::fs::read_to_string(&path).unwrap().contains(") T ");
        wait_until("the member is stopped", is_stopped);
    }

    pub fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.peer_port)
    }

    /// Waits for the process to exit.
    pub fn ended(&mut self) -> ExitStatus {
        wait_for_exit(&mut self.child.take().unwrap().0, PATIENCE)
    }

    /// Sends a signal by name and waits for the process to exit.
    pub fn signal(&mut self, name: &str) -> ExitStatus {
        self.send_signal(name);
        self.ended()
    }

    /// Returns the process's anonymous memory.
    pub fn anonymous_bytes(&self) -> usize {
        self.process_status("RssAnon:") << 10
    }

    /// Returns the number of the process's threads.
    pub fn threads(&self) -> usize {
        self.process_status("Threads:")
    }

    pub fn process_id(&self) -> u32 {
        self.child.as_ref().unwrap().0.id()
    }

    /// Returns the number in a line of the process's status.
    pub fn process_status(&self, name: &str) -> usize {
        let id = self.process_id();
        let status = std::fs::read_to_string(format!("/proc/{id}/status")).unwrap();
        let field = status.lines().find_map(|line| line.strip_prefix(name));
        let number = field.unwrap().trim_end_matches("kB").trim();
        number.parse().unwrap()
    }

    /// Returns a client that uses only this member.
    pub fn client(&self) -> Client {
        client(&[self.endpoint()])
    }

    /// Returns the value of a metric without labels.
    pub fn metric(&self, name: &str) -> f64 {
        self.find_metric(name)
            .unwrap_or_else(|page| panic!("no {name} in {page}"))
    }

    /// Returns the value of a metric. If the metric is missing, the error is the whole `/metrics`
    /// page.
    fn find_metric(&self, name: &str) -> Result<f64, String> {
        let (_, page) = self.get("/metrics");
        let value = page
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.map(|value| value.parse().unwrap()).ok_or(page)
    }

    /// Waits until a metric is in a range. A node may count an event after its reply.
    pub fn wait_for_metric(&self, name: &str, range: impl RangeBounds<f64> + Debug) {
        wait_until(&format!("{name} is in {range:?}"), || {
            self.find_metric(name).is_ok_and(|it| range.contains(&it))
        });
    }

    /// Waits until the member's diagnostic log contains `text`. A background thread writes that
    /// log, some time after the event.
    pub fn wait_for_log(&self, text: &str) {
        wait_until(&format!("{} logs {text:?}", self.name), || {
            self.log().contains(text)
        });
    }

    /// Sends an HTTP GET. Returns the status line and body.
    pub fn get(&self, path: &str) -> (String, String) {
        http_get(self.client_port, path)
    }
}

/// Returns a client with short timeouts.
pub fn client(endpoints: &[String]) -> Client {
    let config = ClientConfig {
        dial_timeout: Duration::from_millis(500),
        ..ClientConfig::default()
    };
    Client::new(endpoints, config).unwrap()
}

/// The members of a cluster in a temporary directory.
pub struct Cluster {
    pub members: Vec<Member>,
    pub flags: Vec<String>,
    initial_cluster: String,
    /// Whether the members start without `--initial-cluster`.
    pub uses_discovery: bool,
    directory: TempDir,
    _turn: Option<Turn>,
}

impl Cluster {
    /// Starts `count` members with additional flags and waits until they serve.
    pub fn start(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::prepare(count, flags);
        for index in 0..count {
            cluster.spawn(index);
        }
        cluster.wait_healthy();
        if count > 1 {
            // Wait for the newest cluster version, so that no race decides under which version the
            // members handle a failure.
            wait_for_version(&cluster.members, ClusterVersion::NEWEST.0);
        }
        cluster
    }

    /// Prepares `count` members without starting them.
    pub fn prepare(count: usize, flags: &[&str]) -> Self {
        Self::of(count, count, flags, Some(Turn::take()))
    }

    /// Prepares the members of another cluster for the same test. It shares this cluster's permit
    /// to run, because tests that wait for a second permit could deadlock.
    pub fn prepare_another(&self, count: usize, flags: &[&str]) -> Self {
        Self::of(count, count, flags, None)
    }

    /// Starts another cluster for the same test.
    pub fn start_another(&self, count: usize, flags: &[&str]) -> Self {
        let mut cluster = self.prepare_another(count, flags);
        for index in 0..count {
            cluster.spawn(index);
        }
        cluster.wait_healthy();
        cluster
    }

    /// Starts another cluster of one for the same test, restored from a snapshot file.
    pub fn restore_another(&self, file: &str) -> Self {
        let mut cluster = self.prepare_another(1, &[]);
        let mut restore = varvectl();
        restore.args(["snapshot", "restore", file]);
        let done = restore.args(cluster.identity(0)).output().unwrap();
        assert!(done.status.success(), "{done:?}");
        cluster.spawn(0);
        cluster.wait_healthy();
        cluster
    }

    /// Starts `founders` of `count` members. The others can join later.
    pub fn found(founders: usize, count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::of(founders, count, flags, Some(Turn::take()));
        for index in 0..founders {
            cluster.spawn(index);
        }
        cluster.wait_healthy();
        cluster
    }

    fn of(founders: usize, count: usize, flags: &[&str], turn: Option<Turn>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let members: Vec<_> = (1..=count)
            .map(|number| Member {
                name: format!("n{number}"),
                client_port: free_port(),
                peer_port: free_port(),
                data_dir: directory.path().join(format!("n{number}.varve")),
                child: None,
                joins: None,
                extra: Vec::new(),
            })
            .collect();
        let initial_cluster: Vec<_> = members
            .iter()
            .take(founders)
            .map(|member| format!("{}=http://127.0.0.1:{}", member.name, member.peer_port))
            .collect();
        Self {
            initial_cluster: initial_cluster.join(","),
            uses_discovery: false,
            members,
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            directory,
            _turn: turn,
        }
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the flags of a member.
    pub fn arguments(&self, index: usize) -> Vec<String> {
        let member = &self.members[index];
        let client = member.client_port;
        let peer = member.peer_port;
        let mut arguments: Vec<_> = [
            ("--name", member.name.clone()),
            ("--data-dir", member.data_dir.display().to_string()),
            ("--wal-segment-mib", crate::WAL_SEGMENT_MIB.to_string()),
            ("--listen-client-urls", format!("http://127.0.0.1:{client}")),
            (
                "--advertise-client-urls",
                format!("http://127.0.0.1:{client}"),
            ),
            ("--listen-peer-urls", format!("http://127.0.0.1:{peer}")),
            (
                "--initial-advertise-peer-urls",
                format!("http://127.0.0.1:{peer}"),
            ),
            (
                "--initial-cluster",
                member
                    .joins
                    .as_ref()
                    .unwrap_or(&self.initial_cluster)
                    .clone(),
            ),
            (
                "--initial-cluster-state",
                if member.joins.is_some() {
                    "existing"
                } else {
                    "new"
                }
                .to_owned(),
            ),
        ]
        .into_iter()
        .filter(|(flag, _)| !self.uses_discovery || *flag != "--initial-cluster")
        .flat_map(|(flag, value)| [flag.to_owned(), value])
        .collect();
        arguments.extend(self.flags.iter().cloned());
        arguments.extend(member.extra.iter().cloned());
        arguments
    }

    /// Starts a member.
    pub fn spawn(&mut self, index: usize) {
        self.spawn_with(index, NodeProcess::command(NODE));
    }

    /// Starts a member with further variables in its environment.
    pub fn spawn_in(&mut self, index: usize, environment: &[(&str, &std::ffi::OsStr)]) {
        let mut command = NodeProcess::command(NODE);
        command.envs(environment.iter().copied());
        self.spawn_with(index, command);
    }

    /// Starts a member in a process that may open only `files` files.
    pub fn spawn_with_files(&mut self, index: usize, files: u32) {
        self.spawn_with_limit(index, &format!("-n {files}"));
    }

    /// Starts a member after `ulimit` with these arguments.
    pub fn spawn_with_limit(&mut self, index: usize, limit: &str) {
        let mut command = NodeProcess::command("sh");
        let script = format!("ulimit {limit} && exec \"$0\" \"$@\"");
        command.args(["-c", &script, NODE]);
        self.spawn_with(index, command);
    }

    /// Starts a member that sees a machine with `mib` MiB of memory. Returns false if the system
    /// forbids the mount namespace for that.
    #[must_use]
    pub fn spawn_with_memory(&mut self, index: usize, mib: usize) -> bool {
        let meminfo = self.path().join("meminfo");
        std::fs::write(&meminfo, format!("MemTotal: {} kB\n", mib << 10)).unwrap();
        let path = meminfo.display();
        let script = format!("mount --bind '{path}' /proc/meminfo && exec \"$0\" \"$@\"");
        let shell = ["--map-root-user", "--mount", "sh", "-c", &script];
        let trial = Command::new("unshare").args(shell).arg("true").status();
        if !trial.is_ok_and(|status| status.success()) {
            return false;
        }
        let mut command = NodeProcess::command("unshare");
        command.args(shell).arg(NODE);
        self.spawn_with(index, command);
        true
    }

    /// Starts a member whose log goes to a pipe, and returns the reading end.
    pub fn spawn_with_pipe(&mut self, index: usize) -> ChildStderr {
        let mut child = command(self.directory.path())
            .args(self.arguments(index))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let stderr = child.stderr.take().unwrap();
        self.members[index].child = Some(NodeProcess(child));
        stderr
    }

    /// Returns the flags with which a restore or an import creates a member.
    pub fn identity(&self, index: usize) -> [String; 4] {
        let member = &self.members[index];
        [
            format!("--data-dir={}", member.data_dir.display()),
            format!("--name={}", member.name),
            format!("--initial-advertise-peer-urls={}", member.peer_url()),
            format!("--initial-cluster={}", self.initial_cluster),
        ]
    }

    /// Returns those flags of a member that etcd also accepts.
    pub fn arguments_for_etcd(&self, index: usize) -> Vec<String> {
        let mut arguments = self.arguments(index);
        let own = arguments
            .iter()
            .position(|it| it == "--wal-segment-mib")
            .unwrap();
        arguments.drain(own..own + 2);
        arguments
    }

    /// Starts a member with another build of `varve`.
    pub fn spawn_build(&mut self, index: usize, program: &Path) {
        self.spawn_with(index, NodeProcess::command(program));
    }

    /// Starts a real etcd as a member.
    pub fn spawn_etcd(&mut self, index: usize, program: &Path) {
        self.spawn_as(
            index,
            NodeProcess::command(program),
            self.arguments_for_etcd(index),
        );
    }

    fn spawn_with(&mut self, index: usize, command: Command) {
        self.spawn_as(index, command, self.arguments(index));
    }

    fn spawn_as(&mut self, index: usize, mut command: Command, arguments: Vec<String>) {
        let member = &mut self.members[index];
        assert!(member.child.is_none());
        let log = File::options()
            .create(true)
            .append(true)
            .open(member.log_path())
            .unwrap();
        command.current_dir(self.directory.path());
        command.args(arguments).stdout(Stdio::null()).stderr(log);
        member.child = Some(NodeProcess(command.spawn().unwrap()));
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(Member::endpoint).collect()
    }

    /// Returns a client that uses all members.
    pub fn client(&self) -> Client {
        client(&self.endpoints())
    }

    /// Waits until every running member completes a linearizable read.
    pub fn wait_healthy(&self) {
        for member in self.members.iter().filter(|member| member.is_running()) {
            wait_until(&format!("{} is healthy", member.name), || {
                member.get("/health").0.contains(" 200 ")
            });
        }
    }

    /// Returns the index of the leader.
    pub async fn leader(&self) -> usize {
        let deadline = Instant::now() + PATIENCE;
        loop {
            for (index, member) in self.members.iter().enumerate() {
                if !member.is_running() {
                    continue;
                }
                if let Ok(status) = member.client().status(&member.endpoint()).await
                    && status.body.leader == status.header.member_id
                {
                    return index;
                }
            }
            assert!(Instant::now() < deadline, "no leader");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until all running members have the same revision and hash.
    pub async fn assert_same_state(&self) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let mut states = Vec::new();
            for member in self.members.iter().filter(|member| member.is_running()) {
                let hash = member.client().hash_kv(&member.endpoint(), 0).await;
                states.push(
                    hash.ok()
                        .map(|answer| (answer.body.hash_revision, answer.body.hash)),
                );
            }
            if states
                .iter()
                .all(|state| state.is_some() && *state == states[0])
            {
                return;
            }
            assert!(Instant::now() < deadline, "states differ: {states:x?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// A permit to run a cluster. A test binary has [`crate::CLUSTERS_AT_ONCE`] of them. Dropping the
/// permit releases it.
pub struct Turn;

static TAKEN: Mutex<usize> = Mutex::new(0);
static RETURNED: Condvar = Condvar::new();

impl Turn {
    pub fn take() -> Self {
        // Build `varvectl` first. In the middle of a test, leases and timeouts would expire during
        // the build.
        varvectl();
        let taken = TAKEN.lock().unwrap();
        let is_full = |taken: &mut usize| *taken == crate::CLUSTERS_AT_ONCE;
        *RETURNED.wait_while(taken, is_full).unwrap() += 1;
        Self
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *TAKEN.lock().unwrap() -= 1;
        RETURNED.notify_one();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            member.kill();
            if std::thread::panicking() {
                eprintln!("--- log of {}:\n{}", member.name, member.log());
            }
        }
    }
}

/// Waits until `holds` returns true. The limit only catches a hang, and allows for a long job on a busy machine.
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + 4 * PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "waited too long until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns whether the member is at this cluster version.
pub fn has_version(member: &Member, version: u8) -> bool {
    let sample = format!("varve_cluster_version{{cluster_version=\"{version}\"}} 1");
    member.get("/metrics").1.contains(&sample)
}

/// Waits until all these members have applied a cluster version.
pub fn wait_for_version(members: &[Member], version: u8) {
    wait_until(&format!("cluster version {version}"), || {
        members.iter().all(|member| has_version(member, version))
    });
}

/// Puts a key and returns the revision.
pub async fn put(
    client: &Client,
    key: &str,
    value: &str,
) -> Result<i64, varve_client::ClientError> {
    let request = PutRequest::new(key.as_bytes(), value.as_bytes());
    client
        .put(&request)
        .await
        .map(|answer| answer.header.revision)
}

/// Returns the value of a key, if it exists.
pub async fn get(client: &Client, key: &str) -> Option<String> {
    let found = client.get(key.as_bytes()).await.unwrap();
    found.map(|kv| String::from_utf8(kv.value).unwrap())
}

/// Returns all keys with a prefix.
pub async fn all(client: &Client, prefix: &str) -> Vec<(String, String)> {
    let end = varve_types::KeyRange::prefix_end(prefix.as_bytes());
    let request = RangeRequest::new(prefix.as_bytes(), &end);
    let text = |bytes| String::from_utf8(bytes).unwrap();
    client
        .range(&request)
        .await
        .unwrap()
        .body
        .kvs
        .into_iter()
        .map(|kv| (text(kv.key), text(kv.value)))
        .collect()
}
