//! `move prepare`: the whole move of a host on which systemd runs etcd.
//!
//! The command installs this program next to etcd's, and copies the member's data. After the
//! switch, it renames this program over etcd's and restarts the unit. A background process does
//! this work, so that the move outlives the terminal. That process holds a lock on its log file.

use std::fs::{self, File, TryLockError};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::SystemTime;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempPath;
use varve::config::Called;
use varve_engine::backend;
use varve_migrate::in_place::RESERVE_BYTES;
use varve_migrate::service;

use super::arguments::{Access, HostArgs, OWN_PROGRAM, PrepareArgs};
use super::check::megabytes;
use super::copy::{self, READY};
use super::error::{Result, refuse, say};
use super::process::{Process, file_id};
use super::signals::Replacer;
use super::successor::Successors;
use crate::tuning::{SIGNAL_POLL_INTERVAL, SUCCESSOR_TIMEOUT};

/// The system calls that Varve needs on all architectures, but etcd does not.
const NEEDED_CALLS: [&str; 9] = [
    "fstatfs",
    "msync",
    "prctl",
    "socketpair",
    "statx",
    "sync_file_range",
    "sysinfo",
    "wait4",
    "writev",
];

pub(super) fn run(access: &Access, args: &PrepareArgs) -> Result<()> {
    let unit = Unit::find(&args.unit)?;
    let path = unit.host.data_dir.join("move.log");
    let log = File::options().create(true).append(true).open(&path)?;
    if let Err(TryLockError::WouldBlock) = log.try_lock() {
        let said = fs::read_to_string(&path)?;
        let last = said.lines().last().unwrap_or_default();
        if !last.starts_with(READY) {
            refuse!("the move of this host runs already, but is not ready: {last}");
        }
        say!("the move of this host runs already, and is {last}");
        return Ok(());
    }
    if !args.foreground {
        log.unlock()?;
        return run_in_background(log, &path);
    }
    unit.check_settings()?;
    let etcds_cluster = unit.host.dir().identity()?.cluster_id;
    let staged = unit.stage()?;
    loop {
        let engine = backend::default_name();
        let revision = copy::run(access, &unit.host, engine, Replacer::Prepare)?;
        if unit.pause_if_sealed()? {
            unit.replace(staged)?;
            return Successors::at(access, etcds_cluster).wait(revision, SUCCESSOR_TIMEOUT);
        }
    }
}

/// Runs this command again with its `output` in the file `log`, and prints that log until the copy
/// is ready.
fn run_in_background(output: File, log: &Path) -> Result<()> {
    let mut unread = File::open(log)?;
    unread.seek(SeekFrom::End(0))?;
    let mut child = Command::new(OWN_PROGRAM)
        .arg0("varve-etcd")
        .args(std::env::args_os().skip(1))
        .arg("--foreground")
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output)
        .process_group(0)
        .spawn()?;
    say!(
        "the move of this host runs as process {}, and writes to {}",
        child.id(),
        log.display()
    );
    let mut said = Vec::new();
    loop {
        let status = child.try_wait()?;
        unread.read_to_end(&mut said)?;
        while let Some(end) = said.iter().position(|byte| *byte == b'\n') {
            let line = String::from_utf8_lossy(&said[..end]);
            say!("{line}");
            if line.starts_with(READY) {
                return Ok(());
            }
            said.drain(..=end);
        }
        match status {
            Some(status) if status.success() => return Ok(()),
            Some(_) => refuse!("this host is not prepared"),
            None => sleep(SIGNAL_POLL_INTERVAL),
        }
    }
}

/// A unit of systemd whose main process is etcd.
struct Unit<'n> {
    name: &'n str,
    program: PathBuf,
    id: Pid,
    process: Process,
    host: HostArgs,
}

impl<'n> Unit<'n> {
    fn find(name: &'n str) -> Result<Self> {
        let id = service::Unit(name).process();
        let id =
            id.or_else(|error| refuse!("{error}. Without systemd, use `varve-etcd move copy`"))?;
        let Some(id) = id.and_then(|id| Pid::from_raw(id.try_into().ok()?)) else {
            refuse!("unit {name} does not run: start it, or name etcd's with --unit");
        };
        let process = Process::with_id(&id.as_raw_nonzero().to_string());
        let Ok(program) = process.program().read_link() else {
            refuse!("the process of unit {name} is not visible: run this as root");
        };
        let called = process
            .command_line()?
            .into_iter()
            .next()
            .unwrap_or_default();
        let host = files_of(&process).filter(|_| Called::by(Some(called.as_ref())) == Called::Etcd);
        let Some(host) = host else {
            refuse!(
                "unit {name} runs {called}, which is Varve already, or no etcd with the files of this host: for a \
                 container or a wrapper, use `varve-etcd move copy`"
            );
        };
        // The kernel appends this suffix to the path of an executable that has been replaced.
        let former = program
            .to_str()
            .and_then(|it| it.strip_suffix(" (deleted)"));
        let program = former.map_or(program.clone(), PathBuf::from);
        if file_id(&program) != file_id(&process.view_of(&program)) {
            refuse!(
                "unit {name} has its own view of {}, so it cannot be replaced from here: use `varve-etcd move copy`",
                program.display()
            );
        }
        if process.shares_program() {
            say!(
                "note: another process runs {}, and must move before it restarts",
                program.display()
            );
        }
        Ok(Self {
            name,
            program,
            id,
            process,
            host,
        })
    }

    /// Fails if the unit could not start Varve, or would give it other directories than etcd has.
    fn check_settings(&self) -> Result<()> {
        let name = self.name;
        let unit = service::Unit(name);
        let forbidden = unit.forbidden_calls(&NEEDED_CALLS)?.join(" ");
        if !forbidden.is_empty() {
            refuse!(
                "the system call filter of unit {name} forbids calls that Varve needs: add the line \
                 `SystemCallFilter={forbidden}` with `systemctl edit {name}`"
            );
        }
        unit.variables()?; // This fails if an environment file is missing.
        // A wrapper or a pattern can hide settings, so a difference counts only after an edit.
        if !unit.has_changed_since(self.process.started_at().unwrap_or(SystemTime::now()))? {
            return Ok(());
        }
        let path = format!("path={} ", self.program.display());
        let is_direct = unit.property("ExecStart")?.contains(&path);
        let line = self.process.command_line()?.join(" ");
        let variables = service::Variables::from_iter(self.process.variables()?);
        let running = |flag| service::setting(flag, &line, &variables);
        let names_data = running("data-dir").is_none().then_some("name");
        for flag in ["data-dir", "wal-dir"].into_iter().chain(names_data) {
            let next = unit.setting(flag)?;
            if (next.is_some() || is_direct) && next != running(flag) {
                refuse!(
                    "unit {name} has another --{flag} than its running etcd: restart etcd first"
                );
            }
        }
        Ok(())
    }

    /// Saves a copy of etcd's executable for an undo, and copies this executable into the same
    /// folder. The second copy is removed when the returned path is dropped.
    fn stage(&self) -> Result<TempPath> {
        let running = self.process.program();
        let needed = fs::metadata(OWN_PROGRAM)?.len() + running.metadata()?.len() + RESERVE_BYTES;
        let shares_disk = self.folder().metadata()?.dev() == self.host.data_dir.metadata()?.dev();
        if shares_disk && self.host.dir().free_bytes()? < needed {
            let needed = megabytes(needed);
            let dir = self.host.data_dir.display();
            refuse!(
                "both programs and a reserve for etcd need {needed} on the disk of {dir}: make room"
            );
        }
        let path = self
            .program
            .with_added_extension(format!("for-{}", self.name));
        let copy = |from: &Path| {
            let copied = copy_program(from, &path);
            copied.or_else(|error| refuse!("cannot write {}: {error}", path.display()))
        };
        copy(&running)?
            .persist(self.former())
            .map_err(|it| it.error)?;
        let staged = copy(OWN_PROGRAM.as_ref())?;
        say!(
            "after the switch, Varve becomes {}, and etcd's program {}",
            self.program.display(),
            self.former().display()
        );
        Ok(staged)
    }

    fn folder(&self) -> &Path {
        self.program.parent().unwrap_or(Path::new("/"))
    }

    fn former(&self) -> PathBuf {
        self.program.with_added_extension("former")
    }

    /// Pauses etcd, and returns whether the sealed (final) copy of its data is still valid. If so,
    /// etcd stays paused, so that no late write can invalidate the copy.
    fn pause_if_sealed(&self) -> Result<bool> {
        say!("pausing etcd. Should this be the last line, run `varve-etcd move prepare` again");
        self.signal(Signal::STOP);
        let holds = self.host.dir().is_sealed();
        if !matches!(holds, Ok(true)) {
            self.signal(Signal::CONT);
        }
        Ok(holds?)
    }

    fn replace(&self, staged: TempPath) -> Result<()> {
        if let Err(error) = self.install(staged) {
            self.signal(Signal::CONT);
            refuse!(
                "cannot replace {}: {error}. Run this again, or `varve-etcd move undo`",
                self.program.display()
            );
        }
        // The restart comes before the kill. Otherwise systemd would see a crash, and stop or restart the
        // units that require this one.
        let unit = service::Unit(self.name);
        let is_queued = unit.change_alone("restart --no-block");
        // A graceful shutdown of all members would take seconds.
        self.signal(Signal::KILL);
        if let Err(error) = is_queued.and_then(|()| unit.change_alone("start")) {
            refuse!(
                "{error}\nMend the cause, and start the unit. To go back, stop it on all hosts, and run: \
                 ./varve-etcd move undo --data-dir {} --start 'systemctl reset-failed {name}; install {} {} && \
                 systemctl start --no-block {name}'",
                self.host.data_dir.display(),
                self.former().display(),
                self.program.display(),
                name = self.name
            );
        }
        say!("unit {} has started Varve", self.name);
        Ok(())
    }

    fn install(&self, staged: TempPath) -> std::io::Result<()> {
        staged.persist(&self.program)?;
        File::open(self.folder())?.sync_all()
    }

    fn signal(&self, signal: Signal) {
        if let Err(error) = kill_process(self.id, signal) {
            // A failed signal is only reported, because etcd may have exited by itself.
            say!("note: cannot send a signal to etcd: {error}");
        }
    }
}

/// Copies a program durably. The copy is removed when the returned path is dropped.
fn copy_program(from: &Path, to: &Path) -> std::io::Result<TempPath> {
    let copy = TempPath::try_from_path(to)?;
    let mut file = File::create(to)?;
    std::io::copy(&mut File::open(from)?, &mut file)?;
    file.set_permissions(PermissionsExt::from_mode(0o755))?;
    file.sync_all()?;
    Ok(copy)
}

/// Returns the directories of the database and the log that a process of etcd has open.
fn files_of(process: &Process) -> Option<HostArgs> {
    let database = process
        .open_files()
        .find(|it| it.ends_with("member/snap/db"))?;
    let data_dir = database.ancestors().nth(3)?.to_owned();
    let is_log = |path: &PathBuf| path.extension().is_some_and(|it| it == "wal");
    let log = process.open_files().find(is_log)?;
    let wal_dir = log
        .parent()
        .filter(|it| file_id(it) != file_id(&data_dir.join("member/wal")));
    database.exists().then(|| HostArgs {
        wal_dir: wal_dir.map(Into::into),
        data_dir,
        flags: Vec::new(),
    })
}
