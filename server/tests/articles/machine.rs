//! Simulates the machines of an article about etcd. Each machine is a directory, a loopback
//! address, and a set of ports.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use varve::lifecycle::systemd::READY;

use crate::common::{PATIENCE, Turn, free_port, send_signal, varvectl};

/// The ports that the articles use.
const PORTS: [u16; 9] = [2379, 2380, 2381, 2382, 2383, 2389, 2399, 2409, 4001];
/// The folders that the articles use. `/var` is replaced first, because the test's own folder may
/// be below it.
const FOLDERS: [&str; 4] = ["/var/", "/etc/", "/usr/", "/etcd-data"];
/// Programs in the articles that need not be installed, each with its substitute.
const PROGRAMS: [(&str, &str); 3] = [
    ("docker logs etcd", "cat ~/log"),
    ("journalctl -u etcd", "cat ~/log"),
    // The keys are sorted, as in the article's output from Python 2.
    ("python -m json.tool", "python3 -m json.tool --sort-keys"),
];
/// The command in the unit file of CentOS 7, with the variables from `EnvironmentFile`.
const UNIT: &str = ". ~/etc/etcd/etcd.conf; exec etcd --name=\"$ETCD_NAME\" \
    --data-dir=\"$ETCD_DATA_DIR\" --listen-client-urls=\"$ETCD_LISTEN_CLIENT_URLS\"";

/// The polling interval of waits.
const PAUSE: Duration = Duration::from_millis(20);

/// All machines of an article.
pub(crate) struct Site {
    machines: Vec<Machine>,
    _folder: TempDir,
    _turn: Turn,
}

struct Machine {
    name: String,
    folder: PathBuf,
    /// Strings in the article, each with its replacement in this test.
    places: Vec<(String, String)>,
    programs: Vec<Program>,
}

struct Program {
    process: Child,
    /// Receives `READY=1`, as systemd would.
    notices: UnixDatagram,
    /// Whether the program is serving or has exited.
    is_ready: bool,
}

/// A machine as `/etc/hosts` lists it, and its location in this test.
struct Host<'a> {
    /// The machine's address in the article, followed by its names.
    names: Vec<&'a str>,
    address: String,
    /// The ports in the article, each with the free port that replaces it.
    ports: Vec<(u16, u16)>,
    folder: String,
}

impl Host<'_> {
    /// Returns strings in the article, each with its replacement in this test on this machine.
    fn places(&self, hosts: &[Self]) -> Vec<(String, String)> {
        let mut places = Vec::new();
        for host in hosts {
            for (index, name) in host.names.iter().enumerate() {
                // Long host names are replaced by another spelling of the address: every resolver
                // accepts `127.2`.
                let address = match index {
                    3.. => host.address.replace("0.0.", ""),
                    _ => host.address.clone(),
                };
                let ports = host.ports.iter();
                places.extend(
                    ports.map(|(port, free)| {
                        (format!("{name}:{port}"), format!("{address}:{free}"))
                    }),
                );
            }
        }
        let ports = self.ports.iter();
        places.extend(ports.map(|(port, free)| (format!(":{port}"), format!(":{free}"))));
        for host in hosts {
            places.push((host.names[0].to_owned(), host.address.clone()));
        }
        for folder in FOLDERS {
            places.push((folder.to_owned(), format!("{}{folder}", self.folder)));
        }
        // `node2:/etc` is a folder of another machine, as for scp.
        for host in hosts {
            let folder = format!("{}:{}", host.names[1], self.folder);
            places.push((folder, host.folder.clone()));
        }
        for (program, here) in PROGRAMS {
            places.push((program.to_owned(), here.to_owned()));
        }
        places
    }
}

impl Site {
    /// Creates machines from lines such as `192.168.7.163 node1`.
    pub(crate) fn new(lines: &[&str]) -> Self {
        let turn = Turn::take();
        let folder = tempfile::tempdir().unwrap();
        let hosts = lines.iter().zip(2..).map(|(line, number)| {
            let names: Vec<_> = line.split(' ').collect();
            // The free ports get the same order as the article's ports, because nodes sort their
            // URLs.
            let mut free = PORTS.map(|_| free_port());
            free.sort_unstable();
            Host {
                address: format!("127.0.0.{number}"),
                ports: PORTS.into_iter().zip(free).collect(),
                folder: folder.path().join(names[1]).display().to_string(),
                names,
            }
        });
        let hosts: Vec<_> = hosts.collect();
        let machines = hosts.iter();
        let machines = machines.map(|host| Machine::new(host, host.places(&hosts)));
        Self {
            machines: machines.collect(),
            _folder: folder,
            _turn: turn,
        }
    }

    /// Returns the machine and the command, if the line begins with a machine's prompt.
    pub(crate) fn prompt<'l>(&self, line: &'l str) -> Option<(usize, &'l str)> {
        self.machines.iter().enumerate().find_map(|(at, machine)| {
            let command = line.strip_prefix(&machine.name)?.strip_prefix(['$', '#'])?;
            Some((at, command.strip_prefix(' ')?))
        })
    }

    /// Replaces the article's addresses and folders by those of the test.
    pub(crate) fn translate(&self, machine: usize, text: &str) -> String {
        let places = self.machines[machine].places.iter();
        places.fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
    }

    /// Runs a command once all programs are ready, and returns its output.
    ///
    /// Commands that start or stop etcd do not wait for that, and return no output.
    pub(crate) fn run(&mut self, machine: usize, command: &str, with_errors: bool) -> String {
        let here = &mut self.machines[machine];
        match command {
            "systemctl stop etcd" | "docker stop etcd" => here.stop("TERM"),
            "docker kill etcd" => here.stop("KILL"),
            "systemctl start etcd" | "systemctl restart etcd" => {
                here.wait_for_end();
                here.start(UNIT);
            }
            _ if command.starts_with("docker run") => {
                here.wait_for_end();
                // The program and its arguments come last.
                let (_, program) = command.split_once("/bin/etcd").expect("it runs etcd");
                here.start(&format!("exec etcd{program}"));
            }
            _ => match command.strip_suffix(" &") {
                Some(command) => here.start(&format!("exec {command}")),
                None => {
                    self.machines.iter_mut().for_each(Machine::wait_until_ready);
                    return self.machines[machine].run(command, with_errors);
                }
            },
        }
        String::new()
    }
}

impl Machine {
    fn new(host: &Host<'_>, places: Vec<(String, String)>) -> Self {
        let folder = PathBuf::from(&host.folder);
        for path in [
            "etc/etcd",
            "var/lib/etcd",
            "var/run/etcd",
            "usr/local/bin",
            "usr/local/sbin",
        ] {
            fs::create_dir_all(folder.join(path)).unwrap();
        }
        let varvectl = PathBuf::from(varvectl().get_program());
        for (link, program) in [
            ("etcd", Path::new(env!("CARGO_BIN_EXE_varve"))),
            ("etcdctl", &varvectl),
            ("varvectl", &varvectl),
        ] {
            symlink(program, folder.join("usr/local/bin").join(link)).unwrap();
        }
        // These `sed` rules translate the addresses that an article's scripts compute at run time.
        let rules = places.iter().map(|(from, to)| format!("s#{from}#{to}#g\n"));
        fs::write(folder.join("addresses.sed"), rules.collect::<String>()).unwrap();
        fs::write(folder.join(".curlrc"), "silent\nshow-error\nno-buffer\n").unwrap();
        fs::write(folder.join("variables"), "").unwrap();
        Self {
            name: host.names[1].to_owned(),
            folder,
            places,
            programs: Vec::new(),
        }
    }

    /// Returns a shell that knows the variables of earlier commands. `words` begin its command line.
    fn shell(&self, words: &[&str], script: &str) -> Command {
        let mut shell = Command::new(words[0]);
        for (name, _) in std::env::vars() {
            if name.starts_with("ETCD") || name.starts_with("VARVE") {
                shell.env_remove(name);
            }
        }
        let own = self.folder.display();
        let path = std::env::var("PATH").unwrap();
        let (_, port) = self
            .places
            .iter()
            .find(|(from, _)| from == ":2379")
            .unwrap();
        shell
            .args(&words[1..])
            .args(["-c", &format!("set -a; . ~/variables\n{script}")])
            .current_dir(&self.folder)
            .env("HOME", &self.folder)
            .env(
                "PATH",
                format!("{own}/usr/local/sbin:{own}/usr/local/bin:{path}"),
            )
            .env("ETCDCTL_ENDPOINTS", format!("127.0.0.1{port}"));
        shell
    }

    fn run(&self, command: &str, with_errors: bool) -> String {
        let script = format!("{command}\ncode=$?; export -p > ~/variables; exit $code");
        let mut shell = self.shell(&["timeout", "60", "sh"], &script);
        let output = shell.output().unwrap();
        let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
        if with_errors || !output.status.success() {
            text += &String::from_utf8_lossy(&output.stderr);
        }
        text
    }

    /// Starts a program. Its output goes to the file `log`.
    fn start(&mut self, script: &str) {
        let socket = self.folder.join(format!("ready-{}", self.programs.len()));
        let _ = fs::remove_file(&socket);
        let notices = UnixDatagram::bind(&socket).unwrap();
        notices.set_read_timeout(Some(PAUSE)).unwrap();
        let mut log = File::options();
        let log = log.create(true).append(true);
        let log = log.open(self.folder.join("log")).unwrap();
        let mut shell = self.shell(&["sh"], script);
        shell.env("NOTIFY_SOCKET", socket).stdin(Stdio::null());
        shell.stdout(log.try_clone().unwrap()).stderr(log);
        self.programs.push(Program {
            process: shell.spawn().unwrap(),
            notices,
            is_ready: false,
        });
    }

    /// Waits until each program is serving or has exited.
    fn wait_until_ready(&mut self) {
        let deadline = Instant::now() + PATIENCE;
        for program in &mut self.programs {
            while !program.is_ready {
                let mut text = [0; 64];
                let read = program.notices.recv(&mut text).unwrap_or(0);
                let has_ended = program.process.try_wait().unwrap().is_some();
                program.is_ready = text[..read] == *READY.as_bytes() || has_ended;
                assert!(Instant::now() < deadline, "{} is not ready", self.name);
            }
        }
    }

    fn stop(&mut self, signal: &str) {
        for program in &self.programs {
            // A program that has exited needs no signal.
            let _ = send_signal(&program.process, signal);
        }
        self.wait_for_end();
    }

    fn wait_for_end(&mut self) {
        let deadline = Instant::now() + PATIENCE;
        while let Some(program) = self.programs.last_mut() {
            match program.process.try_wait().unwrap() {
                Some(_) => drop(self.programs.pop()),
                None => std::thread::sleep(PAUSE),
            }
            assert!(Instant::now() < deadline, "etcd runs on {}", self.name);
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        for program in &mut self.programs {
            let _ = program.process.kill();
            let _ = program.process.wait();
        }
        if std::thread::panicking() {
            let log = fs::read_to_string(self.folder.join("log")).unwrap_or_default();
            eprintln!("--- log of {}:\n{log}", self.name);
        }
    }
}
