//! Historical reads: the earlier versions of a key, and the revision that was current at a given
//! time.

use std::ops::ControlFlow;

use varve_engine::mvcc::{MvccError, Revision, View};
use varve_protocol::{
    ErrorCode, HistoryRequest, HistoryResponse, KeyVersion, Request, RevisionAtRequest,
    RevisionAtResponse, WireError,
};
use varve_raft::wall_clock;
use varve_types::ApiError;

use super::{Answer, Guarded};

/// Maximum number of versions in one history reply.
const MAX_VERSIONS: usize = 1000;
/// Threshold for the bytes of values in one reply with a key's history. No version is added once it is
/// reached, so the last value may exceed it.
const MAX_BYTES: usize = 1 << 20;

fn history(view: &View, request: &HistoryRequest<'_>) -> Result<HistoryResponse, MvccError> {
    let before = match request.before {
        ..=0 => Revision::first_of(i64::MAX),
        main => Revision {
            main,
            sub: request.before_change,
        },
    };
    let limit = match request.limit as usize {
        0 => MAX_VERSIONS,
        limit => limit.min(MAX_VERSIONS),
    };
    let mut reply = HistoryResponse::default();
    let mut last = before;
    let mut bytes = 0;
    view.versions(request.key, before, &mut |revision, kv| {
        if reply.versions.len() == limit || bytes >= MAX_BYTES {
            reply.next = last.main;
            reply.next_change = last.sub;
            return ControlFlow::Break(());
        }
        last = revision;
        let mut version = KeyVersion {
            is_deletion: kv.is_none(),
            revision: revision.main,
            ..KeyVersion::default()
        };
        if let Some(kv) = kv {
            bytes += kv.value.len();
            version.create_revision = kv.create_revision;
            version.version = kv.version;
            version.lease = kv.lease;
            version.value = kv.value.to_vec();
        }
        reply.versions.push(version);
        ControlFlow::Continue(())
    })?;
    for version in &mut reply.versions {
        version.time = view.time_of(version.revision)?.unwrap_or_default();
    }
    Ok(reply)
}

impl Guarded {
    /// Returns versions of a key, newest first.
    pub(crate) async fn history(&self, request: HistoryRequest<'_>) -> Answer<HistoryResponse> {
        let read = |view: &View| history(view, &request).map_err(|it| self.wire_error(&it, view));
        (self.read_long(&Request::History(request), false, read)).await
    }

    /// Returns the newest revision at `time`, in seconds since 1970, or in seconds before now if it
    /// is 0 or less. The current time comes from this member's clock.
    pub(crate) async fn revision_at(&self, at: RevisionAtRequest) -> Answer<RevisionAtResponse> {
        (self.read_short(&Request::RevisionAt(at), |it| self.revision_in(it, at.time))).await
    }

    fn revision_in(&self, view: &View, time: i64) -> Result<RevisionAtResponse, WireError> {
        let now = wall_clock();
        let time = match time {
            ..=0 => now.saturating_add(time),
            time => time,
        };
        if time > now {
            let text = format!(
                "the time is in the future: the clock of member {:x} is {} s behind it",
                self.identity.member_id,
                time - now
            );
            return Err(WireError::new(
                ErrorCode::Api(ApiError::FutureRevision),
                text,
            ));
        }
        let failed = |error| self.wire_error(&error, view);
        let revision = view.revision_at(time).map_err(failed)?;
        // The history of a store that was never compacted begins with its first write.
        let first = view.compacted().max(2);
        match (revision, view.time_of(first).map_err(failed)?) {
            (Some(revision), _) => Ok(RevisionAtResponse { revision }),
            (None, start) => Err(WireError {
                message: match start {
                    Some(start) if start <= time => {
                        "the writes around that time have no time, because a leader's clock went back; \
                         name a revision"
                            .to_owned()
                    }
                    Some(start) => format!(
                        "that time is compacted: the history begins {} s ago",
                        now - start
                    ),
                    None => "the history does not go back to that time".to_owned(),
                },
                ..WireError::compacted(view.compacted())
            }),
        }
    }
}
