//! Passes raft-rs's log lines, which use slog, to tracing.

use std::fmt::{self, Write};

use slog::{Drain, KV, Level, Logger, Never, OwnedKVList, Record, Serializer, o};

/// Returns the logger for raft-rs.
pub(crate) fn logger() -> Logger {
    Logger::root(ToTracing, o!())
}

struct ToTracing;

impl Drain for ToTracing {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        match record.level() {
            Level::Critical | Level::Error => tracing::error!("raft: {}", line(record, values)),
            Level::Warning => tracing::warn!("raft: {}", line(record, values)),
            Level::Info => tracing::debug!("raft: {}", line(record, values)),
            Level::Debug | Level::Trace => tracing::trace!("raft: {}", line(record, values)),
        }
        Ok(())
    }
}

fn line(record: &Record<'_>, values: &OwnedKVList) -> String {
    let mut fields = LogFields(record.msg().to_string());
    // Writing to a string does not fail.
    let _ = record.kv().serialize(record, &mut fields);
    let _ = values.serialize(record, &mut fields);
    fields.0
}

struct LogFields(String);

impl Serializer for LogFields {
    fn emit_arguments(&mut self, key: slog::Key, value: &fmt::Arguments<'_>) -> slog::Result {
        write!(self.0, ", {key}: {value}")?;
        Ok(())
    }
}
