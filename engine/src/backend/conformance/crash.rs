//! Crashes: a child process writes to the store until it is killed, and the next one checks that
//! the store is in a published state, at or after the last checkpoint.
//!
//! The child is this program, and in a test only that test. It runs up to the same call, finds its
//! job in the environment, and reports on its standard output. Only children open the store.

use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{self, Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{env, thread};

use super::session::failed;
use super::{Model, Random, compare_all, history, no_sync};
use crate::backend::adapter::store_dir::NEW_CHECKPOINT;
use crate::backend::{self, Backend, BackendError};

/// The environment variable that tells the child process the engine's name.
const ENGINE: &str = "VARVE_CONFORMANCE_ENGINE";
/// The environment variable that tells the child process the store's path.
const STORE: &str = "VARVE_CONFORMANCE_STORE";
/// The environment variable that tells the crash test's child process its task. It holds the log index that
/// must have survived the last crash, or [`FAIL_SYNCS`] to test failing syncs.
const JOB: &str = "VARVE_CONFORMANCE_JOB";
const FAIL_SYNCS: &str = "fail syncs";

/// The text that marks a line of the crash test's child process as a report to its parent.
const MARK: &str = "conformance report: ";

const CRASHES: u64 = 12;

/// Ends a child and waits for it. It also gets the number of the crash.
pub type Crash<'c> = dyn FnMut(&mut Child, u64) -> io::Result<()> + 'c;

/// An engine that child processes test.
pub struct Crashes<'n> {
    name: &'n str,
}

impl<'n> Crashes<'n> {
    /// Prepares the tests of the engine whose stores `open` opens or creates. `name` tells it from
    /// the other engines of the same test.
    ///
    /// The code before this call runs again in each child. There the call does the child's work
    /// and never returns, or returns `None` if the child is for another engine.
    pub fn of(
        name: &'n str,
        open: impl FnOnce(&Path) -> backend::Result<Arc<dyn Backend>>,
    ) -> Option<Self> {
        let (Some(store), Ok(job)) = (env::var_os(STORE), env::var(JOB)) else {
            return Some(Self { name });
        };
        if env::var(ENGINE).is_ok_and(|engine| engine == name) {
            // Stays open to the end, so that the engine never closes in an orderly way.
            let backend = open(Path::new(&store)).map_err(failed("open"));
            let worked = backend.clone().and_then(|backend| match job.parse() {
                Ok(durable) => write_forever(&*backend, durable),
                Err(_) => checkpoint_without_syncs(&*backend),
            });
            if let Err(what) = worked {
                report(&format!("failed {}", what.replace('\n', " ")));
            }
            process::exit(0);
        }
        None
    }

    /// Kills writers at random moments, and then lets the syncs of a checkpoint fail. The stores
    /// are made in the directory `folder`.
    ///
    /// # Errors
    ///
    /// Describes the state that came back, or the checkpoint that needed no sync.
    pub fn check(&self, folder: &Path) -> Result<(), String> {
        let kill = &mut |child: &mut Child, _| child.kill().and_then(|()| child.wait()).map(drop);
        self.repeat("kill -9", &folder.join("killed"), folder, kill)?;
        let (mut child, reports) = self.start(&folder.join("unsynced"), folder, FAIL_SYNCS)?;
        let last = reports.last().unwrap_or_default();
        child.wait().map_err(|error| error.to_string())?;
        match last.split_once(' ') {
            // An engine may also abort when a sync fails.
            Some(("syncs", "fail")) => Ok(()),
            Some(("skipped", why)) => {
                skipped(self.name, "failing syncs", why);
                Ok(())
            }
            _ => Err(format!("failing syncs: {}", failure(&last))),
        }
    }

    /// Ends writers of the new store at `store` with `crash`, which errors call `fault`. The
    /// children's temporary files go to `scratch`.
    ///
    /// # Errors
    ///
    /// Describes the state that came back.
    pub fn repeat(
        &self,
        fault: &str,
        store: &Path,
        scratch: &Path,
        crash: &mut Crash<'_>,
    ) -> Result<(), String> {
        let mut random = Random::new(0);
        let mut durable = 0_u64;
        for count in 0..=CRASHES {
            let (mut child, mut reports) = self.start(store, scratch, &durable.to_string())?;
            let mut note = |report: String| match report.strip_prefix("durable ").map(str::parse) {
                Some(Ok(index)) => {
                    durable = index;
                    Ok(())
                }
                _ => Err(failure(&report).to_owned()),
            };
            let mut checkpoints = 0..=random.below(3);
            let started = checkpoints.try_for_each(|_| note(reports.next().unwrap_or_default()));
            thread::sleep(Duration::from_micros(random.below(10_000) as u64));
            crash(&mut child, count).map_err(|error| format!("{fault}: {error}"))?;
            let outcome = started.and_then(|()| reports.try_for_each(note));
            outcome.map_err(|what| format!("after {count} times {fault}: {what}"))?;
        }
        Ok(())
    }

    /// Starts a child. Returns it, and its reports.
    fn start(
        &self,
        store: &Path,
        scratch: &Path,
        job: &str,
    ) -> Result<(Child, impl Iterator<Item = String> + use<>), String> {
        let started = env::current_exe().and_then(|program| {
            std::fs::create_dir_all(scratch)?;
            let mut command = Command::new(program);
            // The test harness gives each test a thread with the test's name.
            match thread::current().name().filter(|name| *name != "main") {
                Some(test) => command.args([test, "--exact", "--include-ignored", "--nocapture"]),
                None => command.args(env::args_os().skip(1)),
            };
            command.env(ENGINE, self.name).env(STORE, store);
            command.env(JOB, job).env("TMPDIR", scratch);
            command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()
        });
        let mut child =
            started.map_err(|error| format!("cannot start a child process: {error}"))?;
        let output = BufReader::new(child.stdout.take().expect("the output is piped"));
        let lines = output.split(b'\n').map_while(Result::ok);
        let report = |line: Vec<u8>| Some(str::from_utf8(&line).ok()?.split_once(MARK)?.1.into());
        Ok((child, lines.filter_map(report)))
    }
}

/// Says that a part of the suite did not run. The test harness does not hide it.
pub fn skipped(engine: &str, part: &str, why: &str) {
    let thread = thread::current();
    let test = thread.name().unwrap_or("the conformance suite");
    let line = format!("NOT TESTED: {test}: {engine} with {part}: unsupported here: {why}\n");
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Returns the reason in the last report of a child that ended too early.
fn failure(report: &str) -> &str {
    let silent = "the child process ended without a result; see its output above";
    report.strip_prefix("failed ").unwrap_or(silent)
}

/// Sends a line to the parent, in one write. Ends the child if the parent is gone.
fn report(text: &str) {
    if io::stdout()
        .write_all(format!("{MARK}{text}\n").as_bytes())
        .is_err()
    {
        process::exit(1);
    }
}

/// Checks that the store has a state at or after the batch at `durable`, and continues from it.
fn write_forever(backend: &dyn Backend, durable: u64) -> Result<(), String> {
    let snapshot = backend.snapshot().map_err(failed("snapshot"))?;
    let mut index = snapshot.applied().index;
    if index < durable {
        return Err(format!(
            "the store is back at batch {index}, but a checkpoint had batch {durable}"
        ));
    }
    let mut model = Model::default();
    history::advance(&mut model, index);
    compare_all(&*snapshot, &model).map_err(|what| format!("batch {index}: {what}"))?;
    drop(snapshot);
    backend.check().map_err(failed("check"))?;
    loop {
        index += 1;
        history::publish(backend, index)?;
        if index % 7 == 0 {
            let applied = backend.checkpoint().map_err(failed("checkpoint"))?;
            report(&format!("durable {}", applied.index));
        }
    }
}

/// Checks that a batch cannot become durable while all syncs fail.
fn checkpoint_without_syncs(backend: &dyn Backend) -> Result<(), String> {
    if let Err(error) = no_sync::fail_all() {
        report(&format!("skipped the kernel refuses the filter: {error}"));
        return Ok(());
    }
    report("syncs fail");
    match history::publish(backend, 1).map(|()| backend.checkpoint()) {
        // This sync follows that of the engine, which therefore reported success.
        Ok(Err(BackendError::Io { path, .. })) if path.ends_with(NEW_CHECKPOINT) => {}
        Ok(Ok(_)) => {}
        Ok(Err(_)) | Err(_) => return Ok(()),
    }
    if no_sync::has_durable_file() {
        report("skipped it has a file open with O_DSYNC");
        return Ok(());
    }
    Err(
        "the engine's sync succeeded while every fsync failed: it syncs nothing, or ignores errors"
            .into(),
    )
}
