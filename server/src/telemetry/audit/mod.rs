//! The audit log: changes that this member carries out for clients, for other nodes and on its own
//! initiative, and their outcomes.
//!
//! [`AuditLog::begin`] notes a request when it arrives, and [`Pending::end`] writes its line, a JSON
//! object, once the outcome is known.
//!
//! Invariants:
//! - Each noted request gets a line, even if its client is gone before the reply.
//! - Only the log's own thread waits for the file. If the file is too slow, lines are dropped, and
//!   the file later says how many.
//! - No line has a password or a value.

mod summary;

use std::fmt::Display;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use jiff::Timestamp;
use serde_json::Value;
use varve_protocol::Request;
use varve_raft::Change;

pub(crate) use self::summary::text as key_text;
use crate::telemetry::line_queue::LineQueue;
use crate::telemetry::log_limit::LogLimit;
use crate::telemetry::rotation::{Older, RotatingFile, Rotation, start_writer};
use crate::tuning::{AUDIT_FLUSH_TIMEOUT, WARNING_INTERVAL};

/// Capacity in bytes of the queue of lines that wait to be written to the audit log. Further lines are
/// dropped.
const QUEUED_BYTES: usize = 16 << 20;

/// The settings of the audit log.
#[derive(Debug, Clone, Default)]
pub struct AuditOptions {
    /// The path of the audit log file (`--audit-log`). Empty turns the audit log off.
    pub path: PathBuf,
    /// Whether writes are recorded in addition to administrative requests (`--audit-log-writes`).
    pub writes: bool,
    /// `--audit-log-size-mib` in bytes: the log continues in a new file at this size.
    pub file_bytes: u64,
    /// Number of rotated audit log files to keep (`--audit-log-files`).
    pub old_files: u32,
}

/// The sender of a request.
#[derive(Debug, Clone, Default)]
pub struct Origin {
    /// The name of the user that sent the request. Empty for an anonymous client.
    pub user: String,
    /// The common name of the client's certificate.
    pub certificate: String,
    /// The client's address.
    pub address: String,
}

/// The audit log.
pub struct AuditLog {
    shared: Arc<AuditState>,
    writes: bool,
}

/// State that the log shares with its thread.
struct AuditState {
    path: PathBuf,
    queue: LineQueue<u8>,
    /// Number of audit log lines that were dropped instead of written.
    dropped: AtomicU64,
    log_limit: LogLimit,
}

impl AuditLog {
    /// Opens the file and starts the thread.
    pub fn start(options: &AuditOptions) -> io::Result<Arc<Self>> {
        let shared = Arc::new(AuditState {
            path: options.path.clone(),
            queue: LineQueue::new(QUEUED_BYTES),
            dropped: AtomicU64::new(0),
            log_limit: LogLimit::new(WARNING_INTERVAL),
        });
        let writer = Arc::clone(&shared);
        let writes = options.writes;
        let path = options.path.clone();
        let rotation = Rotation {
            file_bytes: options.file_bytes,
            // Only the owner of the file may read the audit log.
            mode: 0o600,
            older: Older::Numbered(options.old_files),
        };
        let open = move || RotatingFile::open(&path, rotation);
        start_writer("varve-audit", open, move |file| writer.write_lines(file))?;
        Ok(Arc::new(Self { shared, writes }))
    }

    /// Begins the audit record of a request, or returns `None` if such requests are not recorded.
    pub fn begin(self: &Arc<Self>, origin: &Arc<Origin>, request: &Request<'_>) -> Option<Pending> {
        let request = summary::describe(request, self.writes)?;
        Some(self.pending(origin, request))
    }

    /// Begins the audit record of a v2 API request, or returns `None` if such requests are not
    /// recorded.
    pub(crate) fn begin_v2(
        self: &Arc<Self>,
        origin: &Arc<Origin>,
        method: &str,
        path: &str,
    ) -> Option<Pending> {
        let request = summary::describe_v2(method, path, self.writes)?;
        Some(self.pending(origin, request))
    }

    /// Begins the audit record of a membership change that no client requested. An `origin` without
    /// an address stands for this member itself.
    pub(crate) fn begin_change(self: &Arc<Self>, origin: &Arc<Origin>, change: &Change) -> Pending {
        self.pending(origin, summary::describe_change(change))
    }

    fn pending(self: &Arc<Self>, origin: &Arc<Origin>, request: String) -> Pending {
        Pending {
            log: Arc::clone(self),
            origin: Arc::clone(origin),
            request,
            result: "unknown: the client left before the reply".to_owned(),
        }
    }

    /// Adds a line. Never waits.
    fn record(&self, origin: &Origin, request: &str, result: &str) {
        let line = format!(
            "{{\"time\":\"{:.6}\",\"user\":{},\"certificate\":{},\"address\":{},\"request\":{request},\
             \"result\":{}}}\n",
            Timestamp::now(),
            Value::from(&*origin.user),
            Value::from(&*origin.certificate),
            Value::from(&*origin.address),
            Value::from(result),
        );
        if !self.shared.queue.push(line.as_bytes()) {
            self.shared.drop_lines(1, &"the file is too slow");
        }
    }

    /// Waits until the lines are written, but not for long.
    pub fn flush(&self) {
        self.shared.queue.flush(AUDIT_FLUSH_TIMEOUT);
    }

    /// Returns how many lines were dropped.
    pub(crate) fn dropped(&self) -> u64 {
        self.shared.dropped.load(Ordering::Relaxed)
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        self.shared.queue.end();
    }
}

/// The audit record of a request in progress.
pub struct Pending {
    log: Arc<AuditLog>,
    origin: Arc<Origin>,
    /// The request's description for the audit log, as a JSON object. Empty if it is not to be recorded.
    request: String,
    result: String,
}

impl Pending {
    /// Sets the sender, for a request that carries its own credentials.
    pub(crate) fn set_origin(&mut self, origin: &Arc<Origin>) {
        self.origin = Arc::clone(origin);
    }

    /// Records the request with its outcome.
    pub fn end(mut self, error: Option<&dyn Display>) {
        self.result = error.map_or_else(|| "ok".to_owned(), ToString::to_string);
    }

    /// Discards the record, because the request will be retried.
    pub(crate) fn forget(mut self) {
        self.request.clear();
    }

    /// Returns how many bytes of memory this record takes.
    pub(crate) fn held_bytes(&self) -> usize {
        size_of::<Self>() + self.request.len() + self.result.len()
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if !self.request.is_empty() {
            self.log.record(&self.origin, &self.request, &self.result);
        }
    }
}

impl AuditState {
    fn drop_lines(&self, count: u64, why: &dyn Display) {
        self.dropped.fetch_add(count, Ordering::Relaxed);
        if self.log_limit.pass().is_some() {
            tracing::error!(
                "the audit log {} misses lines ({} so far): {why}",
                self.path.display(),
                self.dropped.load(Ordering::Relaxed)
            );
        }
    }

    /// Writes lines until the log is dropped.
    fn write_lines(&self, mut file: RotatingFile) {
        let mut lines = Vec::new();
        let mut noted = 0;
        while self.queue.take(&mut lines) {
            let dropped = self.dropped.load(Ordering::Relaxed);
            if dropped > noted {
                let now = Timestamp::now();
                let note = format!(
                    "{{\"time\":\"{now:.6}\",\"dropped\":{}}}\n",
                    dropped - noted
                );
                // Write the count of dropped lines first, because they belong before or among the
                // lines of this batch.
                if file.append(&mut note.as_bytes()).is_ok() {
                    noted = dropped;
                }
            }
            let mut rest = &lines[..];
            if let Err(error) = file.append(&mut rest) {
                let count = rest.iter().filter(|byte| **byte == b'\n').count();
                self.drop_lines(count as u64, &error);
            }
        }
    }
}

#[cfg(test)]
mod tests;
