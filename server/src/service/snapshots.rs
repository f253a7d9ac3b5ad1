//! Snapshots for clients, in Varve's format and in etcd's.
//!
//! While it is sent, a snapshot holds either a temporary file or a view, whose pages cannot be
//! reused. A client may take any time to read it, as long as that harms no other work. Otherwise
//! the transfer to a *slow* client is aborted. A client is slow if it reads nothing for
//! `--slow-snapshot-timeout`, or less than [`MIN_BYTES_PER_SECOND`] on average.

use std::io::Read;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::task::{block_in_place, spawn_blocking};
use tokio::time::timeout;
use varve_engine::backend::Applied;
use varve_engine::mvcc::MvccError;
use varve_engine::mvcc::{SnapshotInfo, SnapshotSource};
use varve_migrate::MigrateError;
use varve_protocol::{ErrorCode, SnapshotBase, WireError};
use varve_raft::as_backup;
use varve_types::{ApiError, Need, ResponseHeader};

use super::Guarded;
use crate::tuning::SLOW_SNAPSHOT_POLL_INTERVAL;

/// Size in bytes of one chunk of a snapshot that is streamed to a client. Its last entry may exceed it.
const CHUNK_BYTES: usize = 256 << 10;
const MIN_BYTES_PER_SECOND: u64 = 1 << 20;
/// Bytes by which the store's file may always grow while a snapshot download keeps old pages from
/// being reused. A slow client's download is aborted if the file grows by more and has also
/// doubled.
const MIN_GROWTH: u64 = 256 << 20;
/// Length in bytes of the SHA-256 at the end of a snapshot in etcd's format. It is sent as a separate chunk.
const CHECKSUM_BYTES: u64 = 32;

/// One chunk of a snapshot that is streamed to a client.
pub(crate) struct SnapshotPart {
    pub(crate) header: ResponseHeader,
    pub(crate) bytes: Vec<u8>,
    /// The number of snapshot bytes that follow this chunk, or an estimate. `None` in the last
    /// chunk.
    pub(crate) left: Option<u64>,
}

impl Guarded {
    /// Passes the chunks of the newest state to `send`, or those of the changes since `base`.
    pub(crate) async fn snapshot<F: Future<Output = Result<(), WireError>>>(
        &self,
        base: Option<SnapshotBase>,
        send: impl FnMut(SnapshotPart) -> F,
    ) -> Result<(), WireError> {
        let view = self.node.view();
        let header = self.header(view.revision(), self.term());
        let source = match base {
            None => SnapshotSource::new(Arc::clone(&view)),
            Some(base) => {
                let older = SnapshotInfo {
                    applied: Applied {
                        index: base.index,
                        ..Applied::default()
                    },
                    revision: base.revision,
                    hash: base.hash,
                    ..SnapshotInfo::default()
                };
                let source = SnapshotSource::since(Arc::clone(&view), &older);
                source.map_err(|error| self.wire_error(&error, &view))?
            }
        };
        let mut source = as_backup(source, &view).map_err(internal)?;
        drop(view);
        let before = self.node.backend().stats();
        let next = |sent: u64| {
            let bytes = source.next_chunk(CHUNK_BYTES).map_err(unreadable)?;
            let bytes = bytes.unwrap_or_default();
            let left = before.used_bytes.saturating_sub(sent + bytes.len() as u64);
            Ok((bytes, (!source.is_done()).then_some(left.max(1))))
        };
        let most = before.file_bytes + before.file_bytes.max(MIN_GROWTH);
        let has_grown = || self.node.backend().stats().file_bytes > most;
        let harm = "the store's file grows meanwhile";
        self.transfer(header, has_grown, harm, next, send).await
    }

    /// Passes the parts of a snapshot in etcd's format to `send`. The file's first pages point to
    /// its last pages, so it is first written to an unnamed file in the data directory. Other such
    /// requests wait until it is sent.
    pub(crate) async fn etcd_snapshot<F: Future<Output = Result<(), WireError>>>(
        &self,
        send: impl FnMut(SnapshotPart) -> F,
    ) -> Result<(), WireError> {
        let directory = Arc::clone(&self.exports).lock_owned().await;
        let view = self.node.view();
        let header = self.header(view.revision(), self.term());
        let (done, exported) = oneshot::channel();
        spawn_blocking(move || {
            let file = varve_migrate::export_view(&view, &directory, &|| !done.is_closed());
            // The client may be gone.
            let _ = done.send((directory, file));
        });
        let (_directory, file) = exported.await.map_err(internal)?;
        let mut file = file.map_err(|error| match error {
            MigrateError::Store(error) => unreadable(error),
            error => internal(error),
        })?;
        let length = file.database_bytes;
        let next = |sent: u64| {
            let size = match length - sent {
                0 => CHECKSUM_BYTES,
                left => left.min(CHUNK_BYTES as u64),
            };
            let mut bytes = vec![0; size as usize];
            file.read_exact(&mut bytes).map_err(internal)?;
            Ok((bytes, length.checked_sub(sent + size)))
        };
        // The service and this request hold a reference to the mutex, and so does each request that
        // waits for it.
        let is_awaited = || Arc::strong_count(&self.exports) > 2;
        let harm = "another snapshot waits";
        self.transfer(header, is_awaited, harm, next, send).await
    }

    /// Sends all chunks of a snapshot. `next` receives the number of bytes sent so far. `does_harm`
    /// returns whether a slow client is holding up other work.
    async fn transfer<F: Future<Output = Result<(), WireError>>>(
        &self,
        header: ResponseHeader,
        does_harm: impl Fn() -> bool,
        harm: &str,
        mut next: impl FnMut(u64) -> Result<(Vec<u8>, Option<u64>), WireError>,
        mut send: impl FnMut(SnapshotPart) -> F,
    ) -> Result<(), WireError> {
        let started = Instant::now();
        let mut sent = 0;
        let max_pause = self.slow_snapshot_timeout;
        loop {
            // Each chunk takes a permit for an expensive read: it may block on the disk, and the
            // last chunk may count all entries.
            let permit = self.memory.long_reads.wait(1).await;
            self.check_now(&|check| check(Need::Root))?;
            let (bytes, left) = block_in_place(|| next(sent))?;
            drop(permit);
            let due = due(started, Instant::now(), sent, max_pause);
            sent += bytes.len() as u64;
            let mut sending = pin!(send(SnapshotPart {
                header,
                bytes,
                left
            }));
            loop {
                if Instant::now() > due && self.node.lacks_space() {
                    return Err(too_slow("the disk is full", max_pause));
                } else if Instant::now() > due && does_harm() {
                    return Err(too_slow(harm, max_pause));
                } else if let Ok(outcome) = timeout(SLOW_SNAPSHOT_POLL_INTERVAL, &mut sending).await
                {
                    break outcome?;
                }
            }
            if left.is_none() {
                let took = started.elapsed().as_millis() as u64;
                self.metrics.snapshot_ms.record(took);
                return Ok(());
            }
        }
    }
}

/// Returns the deadline after which a client counts as slow. The client has received `bytes` in
/// total, most recently at `last`.
fn due(started: Instant, last: Instant, bytes: u64, max_pause: Duration) -> Instant {
    let slowest = max_pause + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND);
    (last + max_pause).min(started + slowest)
}

fn too_slow(harm: &str, max_pause: Duration) -> WireError {
    let text = format!(
        "{}: the snapshot was taken in too slowly (nothing for {max_pause:?}, or less than \
         {MIN_BYTES_PER_SECOND} bytes a second), and {harm}; ask again",
        ApiError::Timeout
    );
    tracing::warn!("{text}");
    WireError::new(ErrorCode::Api(ApiError::Timeout), text)
}

fn unreadable(error: MvccError) -> WireError {
    if !error.is_damage() {
        return internal(error);
    }
    internal(format!(
        "{error}. Save a snapshot of another member. If there is none, stop this one and rescue its \
         readable keys with `varve export --from DATA_DIR --to FILE`"
    ))
}

fn internal(error: impl std::fmt::Display) -> WireError {
    tracing::error!("cannot read a snapshot: {error}");
    WireError::internal(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_download_counts_as_slow_after_a_pause_or_at_low_throughput() {
        let started = Instant::now();
        let at = |seconds| started + Duration::from_secs(seconds);
        let due = |last, bytes| due(started, last, bytes, Duration::from_secs(30));
        assert_eq!(due(at(0), 0), at(30));
        assert_eq!(due(at(25), 100), at(30));
        assert_eq!(due(at(25), 100 << 20), at(55));
        assert_eq!(due(at(125), 100 << 20), at(130));
    }
}
