//! Watches all keys of etcd, and applies the events to the copy.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use prost::Message;
use tokio::time::timeout;
use varve_etcd_api::{WatchCreateRequest, WatchRequest, WatchResponse};
use varve_migrate::in_place::{EtcdDir, LiveCopy};

use super::error::{MoveError, Result};
use super::etcd::Etcd;
use super::grpc::{ReplyStream, take_message};
use crate::replies::framed;
use crate::tuning::{ETCD_CALL_TIMEOUT, FRAGMENT_TIMEOUT, SIGNAL_POLL_INTERVAL};

/// Bytes of events after which the copy commits its batch, at the next revision boundary.
const BATCH_BYTES: usize = 1 << 20;

/// The messages of a watch, in order.
pub(super) trait Messages {
    /// Returns the next message, unless none arrives within `patience`.
    fn next(&mut self, patience: Duration) -> Result<Option<WatchResponse>>;

    /// Returns the message that must follow a fragment.
    fn next_fragment(&mut self) -> Result<WatchResponse> {
        let cut = || MoveError::Outdated("etcd's watch stops inside a revision".to_owned());
        self.next(FRAGMENT_TIMEOUT)?.ok_or_else(cut)
    }

    /// Applies the revisions that arrive within `period` as one batch. Returns whether there were any.
    fn apply(&mut self, copy: &mut LiveCopy, period: Duration) -> Result<bool> {
        let end = Instant::now() + period;
        let Some(first) = self.next(period)? else {
            return Ok(false);
        };
        let mut bytes = first.encoded_len();
        let mut is_fragment = first.fragment;
        let mut events = first.events.into_iter();
        let mut next_event = || loop {
            if let Some(event) = events.next() {
                return Ok(Some(event));
            }
            let message = if is_fragment {
                self.next_fragment()?
            } else if bytes < BATCH_BYTES
                && let Some(left) = end.checked_duration_since(Instant::now())
                && let Some(message) = self.next(left)?
            {
                message
            } else {
                return Ok::<_, MoveError>(None);
            };
            bytes += message.encoded_len();
            is_fragment = message.fragment;
            events = message.events.into_iter();
        };
        if copy.append(std::iter::from_fn(|| next_event().transpose()))? {
            return Ok(true);
        }
        let why = "etcd's events do not continue the copy";
        Err(MoveError::Outdated(why.to_owned()))
    }
}

pub(super) struct Watch<'e> {
    etcd: &'e Etcd,
    replies: ReplyStream,
}

impl<'e> Watch<'e> {
    /// Watches the revisions after `known`. The watch starts at `known` itself, because etcd before
    /// 3.5.18 loses deletions if a compaction is exactly at a watch's first revision.
    pub(super) fn after(etcd: &'e Etcd, known: i64) -> Result<Self> {
        let all = WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision: known,
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest {
            create_request: Some(Box::new(all)),
            ..WatchRequest::default()
        };
        let (created, replies) = etcd.runtime.block_on(etcd.start("Watch/Watch", request))?;
        unless_canceled(created)?;
        Ok(Self { etcd, replies })
    }
}

impl Messages for Watch<'_> {
    fn next(&mut self, patience: Duration) -> Result<Option<WatchResponse>> {
        let next = async { timeout(patience, self.replies.expect()).await };
        let message = self.etcd.runtime.block_on(next).ok();
        message.map(|message| unless_canceled(message?)).transpose()
    }
}

fn unless_canceled(message: WatchResponse) -> Result<WatchResponse> {
    if message.compact_revision > 0 {
        let why = "etcd has compacted revisions that the copy lacks";
        return Err(MoveError::Outdated(why.to_owned()));
    }
    if message.canceled {
        let why = message.cancel_reason;
        return Err(MoveError::Unreachable(format!(
            "it cancels the watch: {why}"
        )));
    }
    Ok(message)
}

/// An unnamed temporary file that buffers watch messages during a long step of the copy. etcd might
/// otherwise compact their revisions before they are read.
pub(super) struct Spool {
    file: File,
    unread: BytesMut,
}

impl Spool {
    /// Runs `work`, and buffers the messages of `watch` in `dir` until `work` has finished.
    pub(super) fn during<T: Send>(
        watch: &mut impl Messages,
        dir: &EtcdDir,
        work: impl FnOnce() -> Result<T> + Send,
    ) -> Result<(T, Self)> {
        let mut file = tempfile::tempfile_in(&dir.path)?;
        let done = std::thread::scope(|scope| {
            let working = scope.spawn(work);
            while !working.is_finished() {
                let Some(mut message) = watch.next(SIGNAL_POLL_INTERVAL)? else {
                    continue;
                };
                dir.expect_room()?;
                file.write_all(&framed(&message))?;
                while message.fragment {
                    message = watch.next_fragment()?;
                    file.write_all(&framed(&message))?;
                }
            }
            working
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })?;
        file.rewind()?;
        let unread = BytesMut::new();
        Ok((done, Self { file, unread }))
    }

    pub(super) fn apply_all(mut self, copy: &mut LiveCopy) -> Result<()> {
        while self.apply(copy, ETCD_CALL_TIMEOUT)? {}
        Ok(())
    }
}

impl Messages for Spool {
    fn next(&mut self, _: Duration) -> Result<Option<WatchResponse>> {
        loop {
            if let Some(message) = take_message(&mut self.unread)? {
                return Ok(Some(message));
            }
            let mut piece = [0; 16 << 10];
            match self.file.read(&mut piece)? {
                0 => return Ok(None),
                length => self.unread.extend_from_slice(&piece[..length]),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    /// A fake watch that sends one fragment, lets the work of `Spool::during` finish, and then
    /// stays silent.
    struct CutWatch(Option<Sender<()>>);

    impl Messages for CutWatch {
        fn next(&mut self, _: Duration) -> Result<Option<WatchResponse>> {
            Ok(self.0.take().map(|_| WatchResponse {
                fragment: true,
                ..WatchResponse::default()
            }))
        }
    }

    #[test]
    fn buffering_etcds_events_on_disk_fails_if_the_watch_stops_partway_through_a_revision() {
        let (sender, receiver) = channel();
        let mut watch = CutWatch(Some(sender));
        let work = move || Ok(receiver.recv());
        let dir = EtcdDir {
            path: std::env::temp_dir(),
            wal_dir: None,
        };
        let outcome = Spool::during(&mut watch, &dir, work);
        assert!(matches!(outcome, Err(MoveError::Outdated(_))));
    }
}
