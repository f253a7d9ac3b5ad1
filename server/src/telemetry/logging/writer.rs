//! The lines that wait for an output, and the thread that writes them.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tracing::Level;

use super::journal::{self, Journal};
use super::{LogOptions, Output, json};
use crate::telemetry::line_queue::LineQueue;
use crate::telemetry::rotation::{RotatingFile, start_writer};

/// Maximum number of log lines queued for writing to a log destination. Further lines are dropped.
const QUEUED_LINES: usize = 4096;

/// The queue of an output.
pub(super) struct OutputQueue {
    lines: LineQueue<(Level, Arc<[u8]>)>,
    dropped: AtomicU64,
}

impl OutputQueue {
    /// Opens the output and starts its thread, which lives as long as the process.
    pub(super) fn start(output: &Output, options: &LogOptions) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::new(QUEUED_LINES));
        let shared = Arc::clone(&queue);
        let name = output.clone();
        let is_json = options.is_json;
        let note = move |count| dropped_note(count, &name, is_json);
        let output = output.clone();
        let options = options.clone();
        let write = move |target| shared.write_all(note, target);
        start_writer("varve-log", move || open(&output, &options), write)?;
        Ok(queue)
    }

    fn new(length: usize) -> Self {
        Self {
            lines: LineQueue::new(length),
            dropped: AtomicU64::new(0),
        }
    }

    /// Adds a line, or drops it if too many wait.
    pub(super) fn push(&self, level: Level, line: &Arc<[u8]>) {
        if !self.lines.push(&[(level, Arc::clone(line))]) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until all lines are written, but at most for `timeout`.
    pub(super) fn flush(&self, timeout: Duration) {
        self.lines.flush(timeout);
    }

    /// Writes the lines until the queue is closed. After an error, a note says how many lines are
    /// missing as soon as the output works again.
    fn write_all(
        &self,
        note: impl Fn(u64) -> String,
        mut write: impl FnMut(Level, &[u8]) -> io::Result<()>,
    ) {
        let mut lines = Vec::new();
        while self.lines.take(&mut lines) {
            for (level, line) in lines.drain(..) {
                if write(level, &line).is_err() {
                    self.dropped.fetch_add(1, Ordering::Relaxed);
                    continue;
                }
                let missing = self.dropped.load(Ordering::Relaxed);
                if missing > 0 && write(Level::WARN, note(missing).as_bytes()).is_ok() {
                    self.dropped.fetch_sub(missing, Ordering::Relaxed);
                }
            }
        }
    }
}

fn dropped_note(count: u64, output: &Output, is_json: bool) -> String {
    let text = format!("{count} log lines were dropped, because {output} was too slow or full");
    if is_json {
        return json::line(Level::WARN, "logging/writer.rs", &text, "");
    }
    format!("varve: {text}\n")
}

/// Writes a line to an open output.
type WriteLine = Box<dyn FnMut(Level, &[u8]) -> io::Result<()>>;

fn open(output: &Output, options: &LogOptions) -> io::Result<WriteLine> {
    Ok(match output {
        Output::Stderr => Box::new(|_, line| io::stderr().write_all(line)),
        Output::Stdout => Box::new(|_, line| io::stdout().write_all(line)),
        Output::Journal => {
            let journal = Journal::open(Path::new(journal::SOCKET))?;
            Box::new(move |level, line| journal.write(level, line))
        }
        Output::File(path) => {
            let mut file = RotatingFile::open(path, options.rotation())?;
            Box::new(move |_, mut line| file.append(&mut line))
        }
    })
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;

    #[test]
    fn log_lines_dropped_by_a_full_queue_or_a_failed_write_are_counted_in_a_notice() {
        let queue = OutputQueue::new(2);
        for number in 0..5 {
            queue.push(Level::INFO, &format!("{number}\n").into_bytes().into());
        }
        let mut out = Vec::new();
        queue.lines.end();
        let note = |count| dropped_note(count, &Output::Stderr, false);
        let mut fails = true;
        queue.write_all(note, |_, line| {
            if std::mem::take(&mut fails) {
                Err(ErrorKind::StorageFull.into())
            } else {
                out.write_all(line)
            }
        });
        let note = "4 log lines were dropped, because stderr was too slow or full";
        assert_eq!(
            String::from_utf8(out).unwrap(),
            format!("1\nvarve: {note}\n")
        );
    }
}
