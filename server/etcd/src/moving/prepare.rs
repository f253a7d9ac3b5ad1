//! `move prepare`: the whole move of a host on which systemd runs etcd.
//!
//! It puts this program beside etcd's, copies the member, and after the switch renames the program and restarts
//! the unit. A second process does all that, so that it outlives the terminal.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;

use varve::config::Called;
use varve_engine::backend;

use super::arguments::{Access, HostArgs, OWN_PROGRAM, PrepareArgs};
use super::copy::{self, READY};
use super::error::{Result, refuse, say};
use super::process::{Process, file_id};
use crate::tuning::SIGNAL_POLL_INTERVAL;

pub(super) fn run(access: &Access, args: &PrepareArgs) -> Result<()> {
    let unit = Unit::find(&args.unit)?;
    if !args.foreground {
        return run_in_background(&unit.host.data_dir.join("move.log"));
    }
    let staged = unit.stage()?;
    copy::run(access, &unit.host, backend::default_name())?;
    unit.replace(&staged)
}

/// Runs this command again with its output in `log`, and shows that until the copy is ready.
fn run_in_background(log: &Path) -> Result<()> {
    let output = File::options().create(true).append(true).open(log)?;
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
    process: Process,
    program: PathBuf,
    host: HostArgs,
}

impl<'n> Unit<'n> {
    fn find(name: &'n str) -> Result<Self> {
        let id = systemctl(&["show", "--property=MainPID", "--", name])?;
        let id = id.trim().trim_start_matches("MainPID=");
        if !id.parse().is_ok_and(|id: u32| id > 0) {
            refuse!("unit {name} does not run: start it, or name etcd's with --unit");
        }
        let process = Process::with_id(id);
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
        // The kernel adds this to the name of a program that has been replaced.
        let former = program
            .to_str()
            .and_then(|it| it.strip_suffix(" (deleted)"));
        let program = former.map_or(program.clone(), PathBuf::from);
        Ok(Self {
            name,
            process,
            program,
            host,
        })
    }

    /// Keeps etcd's program for an undo, and puts this one beside it. Returns the path of that.
    fn stage(&self) -> Result<PathBuf> {
        install(
            &self.process.program(),
            &self.program.with_added_extension("former"),
        )?;
        let staged = self.program.with_added_extension("varve");
        install(OWN_PROGRAM.as_ref(), &staged)?;
        Ok(staged)
    }

    fn replace(&self, staged: &Path) -> Result<()> {
        fs::rename(staged, &self.program)?;
        File::open(self.program.parent().unwrap_or(Path::new("/")))?.sync_all()?;
        // An orderly stop of all members would take seconds. etcd may have ended by itself.
        let _ = systemctl(&["kill", "--signal=KILL", "--", self.name]);
        systemctl(&["restart", "--", self.name])?;
        say!(
            "unit {} runs Varve now. etcd's program stays in {}.former",
            self.name,
            self.program.display()
        );
        Ok(())
    }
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

/// Copies a program, completely and durably or not at all.
fn install(from: &Path, to: &Path) -> Result<()> {
    let copy = || {
        let mut file = tempfile::NamedTempFile::new_in(to.parent().unwrap_or(Path::new("/")))?;
        std::io::copy(&mut File::open(from)?, file.as_file_mut())?;
        file.as_file()
            .set_permissions(PermissionsExt::from_mode(0o755))?;
        file.as_file().sync_all()?;
        file.persist(to).map_err(|it| it.error)
    };
    copy()
        .map(drop)
        .or_else(|error: std::io::Error| refuse!("cannot write {}: {error}", to.display()))
}

/// Returns its output.
fn systemctl(arguments: &[&str]) -> Result<String> {
    let line = arguments.join(" ");
    match Command::new("systemctl").args(arguments).output() {
        Ok(it) if it.status.success() => Ok(String::from_utf8_lossy(&it.stdout).into_owned()),
        Ok(it) => refuse!(
            "`systemctl {line}` has failed: {}",
            String::from_utf8_lossy(&it.stderr).trim()
        ),
        Err(error) => {
            refuse!("cannot run systemctl: {error}. Without systemd, use `varve-etcd move copy`")
        }
    }
}
