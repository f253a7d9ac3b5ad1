//! The trace recorder: starts a trace, and writes its file on a background thread.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use super::call::Call;
use super::file::{self, MAX_TRACE_BYTES};
use super::hide::hide_keys;
use super::tape::Tape;
use super::wrappers::RecordedBackend;
use crate::backend::{ALL_KEYS, Backend, Direction, MAX_TREES, TreeId, break_if};
use crate::sync::lock;
use crate::tuning::TRACE_SLACK_BYTES;

/// The settings of a trace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TraceOptions {
    /// The trace's file, which must be missing or empty.
    pub path: PathBuf,
    /// Bytes of memory for the trace; recording stops when they are used up. The initial listing of the
    /// store's existing entries may take up to half.
    pub max_bytes: usize,
    /// Whether the recorded keys keep only their lengths, their order and their common prefixes.
    pub hides_keys: bool,
}

/// Records one trace. A failure to record is logged as a warning, and does not affect the store.
#[derive(Default)]
pub struct Recorder(Mutex<Stage>);

#[derive(Default)]
enum Stage {
    #[default]
    Unused,
    Recording(Arc<Tape>, JoinHandle<()>),
    Done,
}

impl Recorder {
    /// Returns a recorder that has not begun.
    pub const fn new() -> Self {
        Self(Mutex::new(Stage::Unused))
    }

    /// Wraps `backend` so that its calls are recorded, after recording its existing keys. Only one
    /// thread may write to the store, and only through the returned wrapper.
    ///
    /// A trace covers one store. A second call restarts the trace on the new `backend` if the first
    /// store has not published a batch. Otherwise the second call returns `backend` unwrapped.
    pub fn record(&self, backend: Arc<dyn Backend>, options: &TraceOptions) -> Arc<dyn Backend> {
        let stage = &mut *lock(&self.0);
        match std::mem::replace(stage, Stage::Done) {
            Stage::Unused => {}
            Stage::Recording(tape, thread) if tape.discard_if_unused() => drop(thread.join()),
            Stage::Recording(tape, thread) => {
                if tape.is_on() {
                    tracing::warn!(
                        "the trace stays with its store, and lacks the calls of the new one"
                    );
                }
                *stage = Stage::Recording(tape, thread);
                return backend;
            }
            Stage::Done => return backend,
        }
        match start(&*backend, options) {
            Ok((tape, thread)) => {
                *stage = Stage::Recording(Arc::clone(&tape), thread);
                Arc::new(RecordedBackend::new(backend, tape))
            }
            Err(error) => {
                warn(options, &error);
                backend
            }
        }
    }

    /// Ends the trace, and waits until its file is written.
    pub fn finish(&self) {
        let stage = std::mem::replace(&mut *lock(&self.0), Stage::Done);
        if let Stage::Recording(tape, thread) = stage {
            tape.end();
            let _ = thread.join(); // A panic has printed its message.
        }
    }
}

fn warn(options: &TraceOptions, error: &io::Error) {
    let path = options.path.display();
    tracing::warn!("going on without the trace {path}: {error}");
}

fn start(backend: &dyn Backend, options: &TraceOptions) -> io::Result<(Arc<Tape>, JoinHandle<()>)> {
    // If the path is a named pipe, opening it must not block until a reader appears.
    let file = File::options()
        .create(true)
        .append(true)
        .mode(0o600)
        .custom_flags(libc::O_NONBLOCK)
        .open(&options.path)?;
    let found = file.metadata()?;
    if !found.is_file() || found.len() > 0 {
        return Err(io::Error::other(
            "it exists already; move it away, or name another file",
        ));
    }
    let max_bytes = options.max_bytes.min(MAX_TRACE_BYTES);
    // Allocates the whole buffer at once, so that no caller waits for a reallocation. The last call
    // may exceed the limit.
    let mut calls = Vec::new();
    calls.try_reserve_exact(max_bytes + TRACE_SLACK_BYTES)?;
    list_entries(backend, max_bytes / 2, &mut calls)?;
    let tape = Arc::new(Tape::new(calls, max_bytes));
    let write = {
        let tape = Arc::clone(&tape);
        let options = options.clone();
        move || {
            if let Some(calls) = tape.await_end()
                && let Err(error) = save(calls, &file, &options)
            {
                // Empties the partly written file, because the store may need its disk space.
                let _ = file.set_len(0);
                warn(&options, &error);
            }
        }
    };
    let thread = std::thread::Builder::new().name("varve-trace".into());
    let thread = thread.spawn(write)?;
    tracing::info!("recording the trace {}", options.path.display());
    Ok((tape, thread))
}

/// Appends a [`Call::Stored`] for each entry. Fails if they take more than `max_bytes`.
fn list_entries(backend: &dyn Backend, max_bytes: usize, out: &mut Vec<u8>) -> io::Result<()> {
    let state = backend.snapshot().map_err(io::Error::other)?;
    for tree in (0..MAX_TREES as u8).map(TreeId) {
        let listed = state.peek_scan(tree, ALL_KEYS, Direction::Forward, &mut |key, value| {
            let length = value.length;
            Call::Stored { tree, key, length }.encode(out);
            break_if(out.len() > max_bytes)
        });
        listed.map_err(io::Error::other)?;
        if out.len() > max_bytes {
            return Err(io::Error::other(
                "the store's keys take over half of its limit; raise that",
            ));
        }
    }
    Ok(())
}

fn save(mut calls: Vec<u8>, mut file: &File, options: &TraceOptions) -> io::Result<()> {
    if options.hides_keys {
        hide_keys(&mut calls)?;
    }
    file::write(&calls, &mut file)?;
    file.sync_all()?;
    tracing::info!("wrote the trace {}", options.path.display());
    Ok(())
}
