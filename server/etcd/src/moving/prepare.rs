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
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempPath;
use varve::config::Called;
use varve_engine::engines::registry;
use varve_migrate::in_place::RESERVE_BYTES;
use varve_migrate::inquiry::{self, Answer, Inquiry};
use varve_migrate::service;

use super::arguments::{Access, HostArgs, OWN_PROGRAM, PrepareArgs};
use super::check::megabytes;
use super::copy::{self, READY};
use super::error::{Result, refuse, say};
use super::process::{Process, file_id};
use super::signals::Replacer;
use super::successor::Successors;
use crate::tuning::{INQUIRY_TIMEOUT, SIGNAL_POLL_INTERVAL, SUCCESSOR_TIMEOUT};

pub(super) fn run(access: &Access, args: &PrepareArgs) -> Result<()> {
    let mut unit = Unit::find(&args.unit)?;
    if unit.process.shares_program() {
        say!(
            "note: another process runs {}, and must move before it restarts",
            unit.program.display()
        );
    }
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
    let etcds_cluster = unit.host.dir().identity()?.cluster_id;
    let staged = unit.stage()?;
    unit.check_restart(&staged)?;
    let host = unit.host.clone();
    loop {
        let mut check_again = || {
            // etcd may have restarted as another process.
            unit = Unit::find(&args.unit)?;
            unit.host = host.clone();
            unit.check_restart(&staged)
        };
        let engine = registry::default_name();
        let revision = copy::run(access, &host, engine, Replacer::Prepare, &mut check_again)?;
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
        Ok(Self {
            name,
            program,
            id,
            process,
            host,
        })
    }

    /// Lets systemd run the `staged` program as the restarted unit will. Fails if it could not replace
    /// etcd, or gets other settings than etcd has, because all other checks use those.
    fn check_restart(&self, staged: &Path) -> Result<()> {
        let name = self.name;
        let inquiry = Inquiry::new(service::Unit(name))?;
        let next = inquiry
            .with_program(&self.program, staged)
            .ask(INQUIRY_TIMEOUT);
        // A trial node that was killed leaves its files.
        self.host.dir().remove_trial()?;
        let next = next?;
        if let Some(what) = self.find_edit(&next)? {
            refuse!(
                "unit {name} has {what} than its running etcd: restart etcd first. If the settings differ \
                 at each start, use `varve-etcd move copy`"
            );
        }
        match next.obstacles.as_deref() {
            Some([]) => Ok(()),
            Some(all) => refuse!("unit {name} could not start Varve: {}", all.join("; ")),
            None => refuse!(
                "after a restart, unit {name} would not find etcd's files: restart etcd first"
            ),
        }
    }

    /// Describes a setting in which the `next` process of the unit differs from the running one.
    fn find_edit(&self, next: &Answer) -> Result<Option<String>> {
        if file_id(&next.data_dir) != file_id(&self.host.data_dir) {
            return Ok(Some("another --data-dir".to_owned()));
        }
        if self.process.command_line()?.get(1..) != Some(&next.arguments) {
            return Ok(Some("another command line".to_owned()));
        }
        let running = service::Variables::from_iter(self.process.variables()?);
        let is_setting = |name: &&String| {
            (name.starts_with("ETCD_") || name.starts_with("VARVE_")) && *name != inquiry::VARIABLE
        };
        let mut names = running
            .keys()
            .chain(next.variables.keys())
            .filter(is_setting);
        if let Some(name) = names.find(|it| running.get(*it) != next.variables.get(*it)) {
            return Ok(Some(format!("another {name}")));
        }
        // No process shows the text that etcd has read from its config file.
        let started_at = self.process.started_at().unwrap_or(SystemTime::now());
        let edited = (next.config_file.as_ref()).filter(|it| has_changed_since(it, started_at));
        Ok(edited.map(|path| format!("a newer config file {}", path.display())))
    }

    /// Saves a copy of etcd's executable for an undo, and copies this executable into the same
    /// folder. The second copy is removed when the returned path is dropped.
    fn stage(&self) -> Result<TempPath> {
        let running = self.process.program();
        let needed = fs::metadata(OWN_PROGRAM)?.len() + running.metadata()?.len() + RESERVE_BYTES;
        let shares_disk = self.folder().metadata()?.dev() == self.host.data_dir.metadata()?.dev();
        if shares_disk && self.host.dir().available_bytes(needed)? < needed {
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

/// Returns whether a file, or the link to it, may have changed after `time`.
fn has_changed_since(path: &Path, time: SystemTime) -> bool {
    let changed_at = |about: fs::Metadata| {
        UNIX_EPOCH + Duration::new(about.ctime().unsigned_abs(), about.ctime_nsec() as u32)
    };
    let both = [path.metadata(), path.symlink_metadata()];
    both.into_iter().flatten().any(|it| changed_at(it) > time)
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
