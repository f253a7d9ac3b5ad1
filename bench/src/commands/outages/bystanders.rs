//! The `etcdctl` processes that run as clients during the faults. They use etcd's Go client.
//!
//! # Invariants
//! 1. A process that exits is started again once the cluster has recovered from the fault. So each
//!    client counts at most one exit per fault, however long the fault lasts.
//! 2. The events of a watch are checked within one process. An exit does not count as missed events.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use itertools::Itertools;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe::Receiver;
use tokio::time::sleep;
use varve_harness::member::node_name;
use varve_harness::{Error, Result};

use super::events::{self, EventOrder, KeyChange};
use super::holders::grant_with_key;
use super::journal::{HarmKind, Journal};
use super::scene::{BUSY_KEY, MEMBERS, QUIET_KEY, Scene};
use crate::runs::child::{self, Running};
use crate::tuning::{CONNECT_TIMEOUT, HOLDER_HEAD_START, LOCK_SESSION_TTL, OUTAGE_POLL_INTERVAL};

/// Number of final output lines of an `etcdctl` process that are kept for the report of its exit. The cause
/// is often not in the last line.
const LAST_LINES: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    QuietWatch,
    BusyWatch,
    LockHolder,
    LockWaiter,
    Candidate,
    /// An election candidate that waits for the first candidate to resign.
    Rival,
    Observer,
    KeepAlive,
}

impl Role {
    fn name(self) -> &'static str {
        match self {
            Self::QuietWatch => "quiet watch",
            Self::BusyWatch => "busy watch",
            Self::LockHolder => "lock holder",
            Self::LockWaiter => "lock waiter",
            Self::Candidate => "candidate",
            Self::Rival => "waiting candidate",
            Self::Observer => "observer",
            Self::KeepAlive => "keep-alive",
        }
    }
}

/// A long-running `etcdctl` client, whose process is restarted whenever it exits.
pub(super) struct Bystander {
    role: Role,
    /// The index of the only member that this `etcdctl` client connects to, or `None` if it has all
    /// endpoints.
    member: Option<usize>,
    pub(super) name: String,
    /// The newest event that the client's current process has printed.
    newest: Cell<Option<KeyChange>>,
}

impl Bystander {
    /// Returns all `etcdctl` clients of a run.
    pub(super) fn all() -> Vec<Self> {
        use Role::*;
        let everywhere = [
            QuietWatch, BusyWatch, LockHolder, Candidate, Rival, Observer, KeepAlive,
        ];
        let at_each = [QuietWatch, BusyWatch, LockWaiter, KeepAlive];
        let bound = at_each.into_iter().cartesian_product(MEMBERS.map(Some));
        let places = everywhere.map(|role| (role, None)).into_iter().chain(bound);
        places
            .map(|(role, member)| Self::new(role, member))
            .collect()
    }

    fn new(role: Role, member: Option<usize>) -> Self {
        let place = member.map_or("all members".into(), node_name);
        Self {
            role,
            member,
            name: format!("{} at {place}", role.name()),
            newest: Cell::new(None),
        }
    }

    /// Returns whether this is a watch that has printed no event from `revision` on.
    pub(super) fn lags_behind(&self, revision: i64) -> bool {
        let is_watch = matches!(self.role, Role::QuietWatch | Role::BusyWatch);
        is_watch
            && self
                .newest
                .get()
                .is_none_or(|it| it.mod_revision < revision)
    }

    /// Runs `etcdctl`, and records and restarts it whenever it exits. Fails if `etcdctl` cannot be
    /// started.
    pub(super) async fn run(&self, scene: &Scene<'_>, etcdctl: &Path) -> Result<!> {
        if matches!(self.role, Role::LockWaiter | Role::Rival) {
            sleep(HOLDER_HEAD_START).await;
        }
        let kind = match self.role {
            Role::KeepAlive => HarmKind::KeepAliveExited,
            Role::QuietWatch | Role::BusyWatch => HarmKind::WatchEnded,
            _ => HarmKind::ClientExited,
        };
        loop {
            scene.await_calm().await;
            let command = self.command(scene, etcdctl).await;
            let (mut process, output) = start(command).map_err(Error::io("start", etcdctl))?;
            let last_lines = self.follow(output, scene.journal).await;
            let status = child::wait(&mut process.0).await?;
            self.newest.set(None);
            scene
                .journal
                .note_harm(kind, &self.name, format!("{status}: {last_lines}"));
            sleep(OUTAGE_POLL_INTERVAL).await;
        }
    }

    async fn command(&self, scene: &Scene<'_>, etcdctl: &Path) -> Command {
        let words = match self.role {
            Role::QuietWatch => format!("watch {QUIET_KEY} --write-out=json"),
            Role::BusyWatch => format!("watch {BUSY_KEY} --write-out=json"),
            Role::LockHolder | Role::LockWaiter => {
                format!("lock lock --ttl={}", LOCK_SESSION_TTL.as_secs())
            }
            Role::Candidate => "elect election first".into(),
            Role::Rival => "elect election second".into(),
            Role::Observer => "elect election --listen".into(),
            Role::KeepAlive => {
                let lease = grant_with_key(scene, &self.name).await;
                format!("lease keep-alive {lease:x}")
            }
        };
        let endpoints = match self.member {
            Some(member) => scene.endpoints[member].clone(),
            None => scene.endpoints.join(","),
        };
        let mut command = Command::new(etcdctl);
        // On a busy machine, starting all processes can take longer than the default dial timeout.
        command.arg(format!("--dial-timeout={CONNECT_TIMEOUT:?}"));
        command
            .args(["--endpoints", &endpoints])
            .args(words.split(' '));
        command
    }

    /// Checks the events in a process's output until end of file. Returns the last lines that were
    /// not events.
    async fn follow(&self, output: Receiver, journal: &Journal) -> String {
        let mut lines = BufReader::new(output).split(b'\n');
        let mut last_lines = VecDeque::new();
        while let Ok(Some(line)) = lines.next_segment().await {
            let line = String::from_utf8_lossy(&line);
            if let Some(changes) = events::parse(&line) {
                changes.into_iter().for_each(|it| self.check(it, journal));
                continue;
            }
            if last_lines.len() == LAST_LINES {
                last_lines.pop_front();
            }
            last_lines.push_back(line.into_owned());
        }
        last_lines.iter().join(" / ")
    }

    fn check(&self, change: KeyChange, journal: &Journal) {
        let newest = self.newest.get();
        let detail = || {
            let before = newest.map_or(0, |it| it.version);
            let KeyChange {
                version,
                mod_revision,
            } = change;
            format!("version {version} at revision {mod_revision} follows version {before}")
        };
        match change.order_after(newest) {
            EventOrder::Next => {}
            EventOrder::AfterGap(count) => {
                journal.note_harms(HarmKind::EventMissed, count, &self.name, detail());
            }
            EventOrder::Repeated => {
                return journal.note_harm(HarmKind::EventRepeated, &self.name, detail());
            }
        }
        self.newest.set(Some(change));
    }
}

/// Returns the first line of `etcdctl version`. Fails with advice if the program does not run.
pub(super) fn etcdctl_version(etcdctl: &Path) -> Result<String> {
    let output = isolate(Command::new(etcdctl).arg("version")).output();
    let text = output.map(|it| String::from_utf8_lossy(&it.stdout).into_owned());
    let why = match text.as_deref().map(|text| text.lines().next()) {
        Ok(Some(line)) if line.starts_with("etcdctl version") => return Ok(line.to_owned()),
        Ok(_) => "it is another program".to_owned(),
        Err(error) => error.to_string(),
    };
    let path = etcdctl.display();
    Err(Error::Usage(format!(
        "cannot run {path}: {why}. Install etcdctl, or pass --etcdctl PATH"
    )))
}

/// Isolates a command from the user's `etcdctl` settings, and from Ctrl-C, which would count as an
/// exit.
fn isolate(command: &mut Command) -> &mut Command {
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"ETCDCTL_") {
            command.env_remove(name);
        }
    }
    command.stdin(Stdio::null()).process_group(0)
}

/// Starts a process. Returns it, and one pipe with its output and its errors.
fn start(mut command: Command) -> io::Result<(Running, Receiver)> {
    let (reader, writer) = io::pipe()?;
    command.stdout(writer.try_clone()?).stderr(writer);
    let process = Running(isolate(&mut command).spawn()?);
    Ok((process, Receiver::from_owned_fd(reader.into())?))
}
