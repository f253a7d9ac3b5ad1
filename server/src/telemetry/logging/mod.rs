//! The diagnostic log of the process.
//!
//! Each output has a thread of its own. Invariant: no other thread waits for an output, which may
//! hang or be gone. An event is one line, without control characters and without the passwords of URLs.

mod journal;
mod json;
mod object;
mod options;
mod writer;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::{self, Debug};
use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::time::Instant;

use tracing::field::Field;
use tracing::{Level, Metadata};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::prelude::*;
use varve_client::display::{printable, without_passwords};

pub(crate) use self::object::JsonObject;
pub(crate) use self::options::LogOptionError;
pub use self::options::{LogLevel, LogOptions, Output, RotationOptions};
use self::writer::OutputQueue;
use crate::tuning::LOG_FLUSH_TIMEOUT;

/// Why an output cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot write the log to {}: {source}", without_passwords(output))]
pub(crate) struct LogError {
    output: String,
    source: io::Error,
}

/// The log of this process. Dropping it waits until the queued lines are written.
pub(crate) struct Log(Outputs);

impl Log {
    /// Starts logging all messages of at least `level`, and all panics.
    pub(crate) fn start(level: LogLevel, options: &LogOptions) -> Result<Self, LogError> {
        let outputs = start_outputs(options)?;
        let level = match level {
            LogLevel::Debug => LevelFilter::DEBUG,
            LogLevel::Info => LevelFilter::INFO,
            LogLevel::Warn => LevelFilter::WARN,
            LogLevel::Error => LevelFilter::ERROR,
        };
        let is_terminal = options.outputs == [Output::Stderr] && io::stderr().is_terminal();
        let log = tracing_subscriber::fmt()
            .with_writer(outputs.clone())
            .with_max_level(level)
            .with_ansi(is_terminal);
        // The h2 crate would log a debug line for each frame.
        let most = Targets::new().with_default(level);
        let most = most.with_target("h2", level.min(LevelFilter::INFO));
        if options.is_json {
            log.event_format(json::JsonLines).finish().with(most).init();
        } else {
            let fields = debug_fn(write_field).delimited(" ");
            log.fmt_fields(fields).finish().with(most).init();
        }
        std::panic::set_hook(Box::new(|panic| {
            tracing::error!("{panic}");
            let trace = Backtrace::capture();
            if trace.status() == BacktraceStatus::Captured {
                for line in trace.to_string().lines() {
                    tracing::error!("{line}");
                }
            }
        }));
        Ok(Self(outputs))
    }

    /// Checks that each log output can be opened, without writing to it. Skips `/dev`, whose links
    /// to standard output differ for each process.
    pub(crate) fn try_outputs(options: &LogOptions) -> Result<(), LogError> {
        let mut options = options.clone();
        let is_device = |it: &Output| matches!(it, Output::File(path) if path.starts_with("/dev"));
        options.outputs.retain(|it| !is_device(it));
        start_outputs(&options).map(drop)
    }
}

/// Writes the message of an event, or another field as `name=value`.
fn write_field(writer: &mut Writer<'_>, field: &Field, value: &dyn Debug) -> fmt::Result {
    let text = printable(without_passwords(&format!("{value:?}")));
    match field.name() {
        "message" => writer.write_str(&text),
        name => write!(writer, "{name}={text}"),
    }
}

fn start_outputs(options: &LogOptions) -> Result<Outputs, LogError> {
    let queues = options.outputs.iter().map(|output| {
        OutputQueue::start(output, options).map_err(|source| LogError {
            output: output.to_string(),
            source,
        })
    });
    Ok(Outputs(queues.collect::<Result<_, _>>()?))
}

impl Drop for Log {
    fn drop(&mut self) {
        let until = Instant::now() + LOG_FLUSH_TIMEOUT;
        for queue in self.0.0.iter() {
            queue.flush(until.saturating_duration_since(Instant::now()));
        }
    }
}

#[derive(Clone)]
struct Outputs(Arc<[Arc<OutputQueue>]>);

impl<'a> MakeWriter<'a> for Outputs {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter(&self.0, Level::INFO)
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> LineWriter<'a> {
        LineWriter(&self.0, *metadata.level())
    }
}

/// The writer for one log line. Writing neither blocks nor fails.
struct LineWriter<'a>(&'a [Arc<OutputQueue>], Level);

impl Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let shared = Arc::<[u8]>::from(line);
        let Self(queues, level) = *self;
        for queue in queues {
            queue.push(level, &shared);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
