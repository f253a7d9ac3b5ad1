//! Runs the image in containers, with docker or podman.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use varve_testing::{programs, skip};

const TOOL: &str = env!("CARGO_BIN_EXE_varve-package");

/// Settings of podman for a machine without systemd, which manages its control groups elsewhere.
const WITHOUT_SYSTEMD: &str = "[containers]\n\
     default_ulimits = [\"nofile=1024:1024\", \"nproc=9000:9000\"]\n\
     [engine]\ncgroup_manager = \"cgroupfs\"\nevents_logger = \"file\"\nruntime = \"runc\"\n";

static ENGINE: LazyLock<Result<Engine, Absence>> = LazyLock::new(Engine::find);

/// Why no container engine is available.
enum Absence {
    NotInstalled,
    DoesNotStart(String),
}

/// A container engine that has loaded the image and can run it.
struct Engine {
    program: &'static str,
    settings: TempDir,
}

impl Engine {
    fn find() -> Result<Self, Absence> {
        let settings = tempfile::tempdir().unwrap();
        let mut engine = Self {
            program: "docker",
            settings,
        };
        if !Path::new("/run/systemd/system").exists() {
            fs::write(
                engine.settings.path().join("containers.conf"),
                WITHOUT_SYSTEMD,
            )
            .unwrap();
        }
        if engine.call("info").is_err() {
            engine.program = "podman";
            let version = engine.call("--version");
            version.map_err(|_| Absence::NotInstalled)?;
            engine.call("info").map_err(Absence::DoesNotStart)?;
        }
        let binaries = programs::build(&["varve", "varve-etcd", "varvectl"], &[]);
        let write = Command::new(TOOL)
            .args(["image", "--binaries"])
            .arg(binaries)
            .arg("--output")
            .arg(engine.settings.path())
            .status();
        assert!(write.unwrap().success());
        let files = fs::read_dir(engine.settings.path()).unwrap();
        let mut paths = files.map(|file| file.unwrap().path());
        let image = paths
            .find(|path| path.extension().unwrap() == "tar")
            .unwrap();
        engine
            .call(&format!("load -i {}", image.display()))
            .unwrap();
        // Without root, podman also needs a helper for networks and a range of user ids.
        let is_rootless = engine.call("info --format {{.Host.Security.Rootless}}");
        if is_rootless.is_ok_and(|answer| answer == "true") {
            let trial = engine.call("run --rm --user 12345 varve:latest varve --version");
            trial.map_err(Absence::DoesNotStart)?;
        }
        Ok(engine)
    }

    /// Runs a command of the engine. Returns what it printed.
    fn call(&self, line: &str) -> Result<String, String> {
        let mut command = Command::new(self.program);
        let settings = self.settings.path().join("containers.conf");
        if settings.exists() {
            command.env("CONTAINERS_CONF", settings);
        }
        let output = command
            .args(line.split(' ').filter(|word| !word.is_empty()))
            .output();
        let output = output.map_err(|error| error.to_string())?;
        let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err(format!("{line}: {}", text(&output.stderr)))
        }
    }
}

/// A running container, which is removed at the end.
struct Container {
    engine: &'static Engine,
    id: String,
}

impl Container {
    fn start(engine: &'static Engine, line: &str) -> Self {
        let id = engine.call(&format!("run -d {line}")).unwrap();
        Self { engine, id }
    }

    /// Runs a command in the container until its output is accepted.
    fn wait_for(&self, line: &str, accept: impl Fn(&str) -> bool) -> String {
        // The timeout is long, because after a container joins a podman network, DNS may not answer
        // other containers for a minute.
        let end = Instant::now() + Duration::from_secs(120);
        loop {
            let answer = self.engine.call(&format!("exec {} {line}", self.id));
            match answer {
                Ok(text) if accept(&text) => return text,
                answer if Instant::now() > end => {
                    let log = Command::new(self.engine.program)
                        .args(["logs", &self.id])
                        .output();
                    panic!("{line}: {answer:?}\n{log:?}");
                }
                _ => sleep(Duration::from_millis(50)),
            }
        }
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // Kill the container first, because podman would otherwise wait for a graceful shutdown.
        // The kill fails harmlessly if the container has already exited.
        let _ = self.engine.call(&format!("kill {}", self.id));
        if let Err(error) = self.engine.call(&format!("rm -f -v {}", self.id)) {
            eprintln!("{error}");
        }
    }
}

fn engine() -> Option<&'static Engine> {
    match &*ENGINE {
        Ok(engine) => return Some(engine),
        Err(Absence::NotInstalled) => skip::missing("podman"),
        Err(Absence::DoesNotStart(why)) => {
            skip::unsupported(&format!("podman does not start: {why}"))
        }
    }
    None
}

#[test]
#[ignore = "needs docker or podman"]
fn the_image_runs_a_node_with_etcds_command_line() {
    let Some(engine) = engine() else { return };
    let node = Container::start(
        engine,
        "varve:latest /usr/local/bin/etcd -name etcd0 -data-dir /etcd-data \
         -advertise-client-urls http://127.0.0.1:2379,http://127.0.0.1:4001 \
         -listen-client-urls http://0.0.0.0:2379,http://0.0.0.0:4001 \
         -initial-advertise-peer-urls http://127.0.0.1:2380 -listen-peer-urls http://0.0.0.0:2380 \
         -initial-cluster-token etcd-cluster-1 -initial-cluster etcd0=http://127.0.0.1:2380 \
         -initial-cluster-state new",
    );
    node.wait_for("etcdctl put foo bar", |text| text == "OK");
    node.wait_for(
        "/usr/local/bin/etcdctl --endpoints 127.0.0.1:4001 get foo",
        |text| text == "foo\nbar",
    );
}

#[test]
#[ignore = "needs docker or podman"]
fn the_container_runs_as_an_arbitrary_user_with_a_read_only_root_file_system() {
    let Some(engine) = engine() else { return };
    let node = Container::start(
        engine,
        "--read-only --user 12345 --cap-drop ALL varve:latest varve --data-dir /var/lib/etcd",
    );
    node.wait_for("varvectl put foo bar", |text| text == "OK");

    // Process 1 inherits the background process. If process 1 did not reap it, `ps` would list a
    // zombie.
    let background = "start-stop-daemon -S -b -x /bin/sleep -- 0.1";
    engine
        .call(&format!("exec {} {background}", node.id))
        .unwrap();
    node.wait_for("ps", |text| !text.contains("sleep"));

    engine.call(&format!("stop -t 20 {}", node.id)).unwrap();
    let code = engine.call(&format!("inspect -f {{{{.State.ExitCode}}}} {}", node.id));
    assert_eq!(code.unwrap(), "0", "the node did not stop by itself");
}

/// Returns the command line of the pod with this number in the manifest for Kubernetes.
fn pod_command(number: usize) -> String {
    let manifest = include_str!("../kubernetes/varve.yaml");
    let (_, command) = manifest.split_once("          command:\n").unwrap();
    let (command, _) = command.split_once("          env:\n").unwrap();
    let words = command
        .lines()
        .map(|line| line.trim().strip_prefix("- ").unwrap());
    let line = words.collect::<Vec<_>>().join(" ");
    line.replace("$(POD_NAME)", &format!("varve-{number}"))
        .replace("$(POD_NAMESPACE)", "default")
}

#[test]
#[ignore = "needs docker or podman"]
fn containers_that_run_the_kubernetes_manifests_pod_command_form_a_cluster() {
    let Some(engine) = engine() else { return };
    let host = "varve-members.default.svc";
    let network = format!("varve-test-{}", std::process::id());
    engine.call(&format!("network create {network}")).unwrap();
    let pods: Vec<_> = (0..3)
        .map(|number| {
            let names = format!("--network-alias {host} --network-alias varve-{number}.{host}");
            let flags = "--read-only --user 10001 --cap-drop ALL";
            let command = pod_command(number);
            let line = format!("--network {network} {names} {flags} varve:latest {command}");
            Container::start(engine, &line)
        })
        .collect();
    pods[0].wait_for("varvectl member list", |text| {
        text.lines().filter(|line| line.contains("started")).count() == 3
    });
    pods[1].wait_for("varvectl put foo bar", |text| text == "OK");
    pods[2].wait_for("varvectl get foo", |text| text == "foo\nbar");
    for path in ["livez", "readyz"] {
        pods[2].wait_for(&format!("wget -qO- 127.0.0.1:2381/{path}"), |text| {
            text == "ok"
        });
    }
    drop(pods);
    engine.call(&format!("network rm {network}")).unwrap();
}
