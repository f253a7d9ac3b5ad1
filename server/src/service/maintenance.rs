//! Requests about this member: its status, hashes, alarms and space.

use std::ops::ControlFlow;
use std::time::Instant;

use varve_engine::backend::Stats;
use varve_engine::mvcc::{CommandResponse, MvccError, SpaceQuery, View};
use varve_protocol::{
    Empty, ErrorCode, HashKvRequest, HashKvResponse, HelloResponse, Request, SpaceLine,
    SpaceRequest, SpaceResponse, StatusResponse, WireError,
};
use varve_types::{AlarmAction, AlarmRequest, AlarmResponse, ClusterVersion, Command};

use super::{Answer, Guarded, Service, ask};
use crate::VERSION;
use crate::tuning::STATUS_CATCH_UP_TIMEOUT;

/// Maximum number of entries in one reply about space usage. Computing that many takes a few milliseconds.
const MAX_SPACE_LINES: usize = 256;

impl Service {
    /// Returns the reply to a client's HELLO request.
    pub fn hello(&self) -> HelloResponse {
        HelloResponse {
            server_version: ClusterVersion::NEWEST.tag(VERSION),
            cluster_version: self.node.members().cluster_version().tag(VERSION),
            member_name: self.identity.name.clone(),
            max_request_bytes: self.limits.request_bytes as u64,
        }
    }

    /// Returns the store's hash at the requested revision.
    pub fn hash_kv(
        &self,
        view: &View,
        request: &HashKvRequest,
    ) -> Result<HashKvResponse, MvccError> {
        let started = Instant::now();
        let hash = view.hash_at(request.revision)?;
        let [newest, older] = &self.metrics.hash_times;
        let (times, hash_revision) = match request.revision {
            ..=0 => (newest, view.revision()),
            revision => (older, revision),
        };
        times.observe(started.elapsed(), 1);
        Ok(HashKvResponse {
            hash,
            hash_revision,
            compact_revision: view.compacted(),
        })
    }

    /// Returns the alarms that match `request`.
    pub fn alarms(&self, request: &AlarmRequest) -> AlarmResponse {
        let members = self.node.members();
        let alarms = members.alarms().filter(|alarm| request.matches(alarm));
        AlarmResponse {
            alarms: alarms.copied().collect(),
        }
    }

    /// Returns the store's figures as etcd's tools get them. These tools compare the size with the
    /// quota, to tell when writes will stop. So both sizes are at least the used part of the quota,
    /// which counts plain bytes. History that gives way stops no write, so it counts only up to half
    /// of the room that live data leaves. The difference of the sizes is never more than a
    /// defragmentation frees.
    pub(crate) fn reported_sizes(&self) -> Stats {
        let stats = self.node.backend().stats();
        let view = self.node.view();
        let members = self.node.members();
        let quota = members.quota().map_or(0, |it| it.bytes);
        let (least, most) = match quota {
            0 => (0, u64::MAX),
            _ if self.node.is_quota_used_up() => (view.bytes_in_use().max(quota), u64::MAX),
            _ if members.history_gives_way() => {
                (view.bytes_in_use(), view.live_bytes().midpoint(quota))
            }
            _ => (view.bytes_in_use(), u64::MAX),
        };
        Stats {
            file_bytes: stats.file_bytes.max(least).min(most),
            used_bytes: stats.used_bytes.max(least).min(most),
            ..stats
        }
    }

    /// Returns the reply to a status request.
    pub fn status(&self) -> StatusResponse {
        let mut status = self.node.status();
        if let Some(damaged) = self.healing() {
            status.errors.push(format!(
                "HEALING: member {damaged:x} was damaged; {:x} is in its place and catches up as \
                 a learner",
                self.identity.member_id
            ));
        }
        let stats = self.reported_sizes();
        let quota = self.node.members().quota();
        StatusResponse {
            version: VERSION.to_owned(),
            storage_version: VERSION.to_owned(),
            engine: self.identity.engine.to_owned(),
            db_size: signed(stats.file_bytes),
            db_size_in_use: signed(stats.used_bytes),
            db_size_quota: signed(quota.map_or(0, |quota| quota.bytes)),
            leader: status.leader,
            raft_index: status.commit_index,
            raft_term: status.term,
            raft_applied_index: status.applied_index,
            is_learner: status.is_learner,
            errors: status.errors,
        }
    }
}

impl Guarded {
    /// Returns this member's status. While the member catches up after startup, the header has
    /// revision 0, because its own revision may be far behind the cluster's, and tools compact at
    /// the reported revision. A voter without a leader reports its own revision, because a recovery
    /// begins with the most up-to-date member.
    pub(crate) async fn own_status(&self) -> Answer<StatusResponse> {
        let is_behind = tokio::time::timeout(STATUS_CATCH_UP_TIMEOUT, self.ready())
            .await
            .is_err()
            && (self.node.is_learner() || self.node.status().leader != 0);
        let mut header = self.own_header();
        let mut status = self.status();
        if is_behind {
            header.revision = 0;
            let text = format!("member {:x} has not caught up yet", self.identity.member_id);
            status.errors.insert(0, text);
        }
        Ok((header, status))
    }

    /// Returns the hash of the live keys at a revision.
    pub(crate) fn hash(&self, request: &HashKvRequest) -> Answer<HashKvResponse> {
        let view = self.node.view();
        let hash = self.hash_kv(&view, request);
        let hash = hash.map_err(|error| self.wire_error(&error, &view))?;
        Ok((self.header(view.revision(), self.term()), hash))
    }

    /// Lists, activates or disarms alarms.
    pub(crate) async fn alarm(&self, request: AlarmRequest) -> Answer<AlarmResponse> {
        if request.action == AlarmAction::Get {
            let list = |_: &View| Ok(self.alarms(&request));
            return self.read_short(&Request::Alarm(request), list).await;
        }
        if request.action == AlarmAction::Activate && request.kind.is_none() {
            let text = "name the alarm to activate: NOSPACE or CORRUPT";
            return Err(WireError::new(ErrorCode::MalformedBody, text));
        }
        let outcome = self.write(&Command::Alarm(request)).await?;
        match outcome.response {
            CommandResponse::Alarm(alarms) => Ok((outcome.header, alarms)),
            _ => Err(WireError::internal("the reply to an alarm is missing")),
        }
    }

    /// Returns the free space of the store to the file system.
    pub(crate) async fn defragment(&self) -> Answer<Empty> {
        // A member that lags would miss the compaction that its caller has just made through another.
        self.confirm_rights_if_led().await;
        ask(|responder| self.node.defragment(responder)).await?;
        Ok((self.own_header(), Empty))
    }

    /// Returns how much space the keys take at this member. With compressed values, and in some engines, that
    /// scans all keys.
    pub(crate) async fn space(&self, request: SpaceRequest<'_>) -> Answer<SpaceResponse> {
        let read = |view: &View| space(view, &request).map_err(|it| self.wire_error(&it, view));
        self.read_long(&Request::Space(request), true, read).await
    }
}

/// Returns how much space the keys take, by path component.
pub fn space(view: &View, request: &SpaceRequest<'_>) -> Result<SpaceResponse, MvccError> {
    let query = SpaceQuery {
        prefix: request.prefix,
        separator: request.separator,
        depth: request.depth as usize,
        after: request.after,
    };
    let limit = match request.limit as usize {
        0 => MAX_SPACE_LINES,
        limit => limit.min(MAX_SPACE_LINES),
    };
    let mut reply = SpaceResponse::default();
    view.space(&query, &mut |line| {
        if reply.lines.len() == limit {
            reply.more = true;
            return ControlFlow::Break(());
        }
        reply.lines.push(SpaceLine {
            name: line.name,
            is_directory: line.is_directory,
            keys: line.sums.keys,
            bytes: line.sums.bytes,
        });
        ControlFlow::Continue(())
    })?;
    Ok(reply)
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
