//! Requests one at a time, for HTTP and for tasks of the node. They pass the same checks and
//! limits as those of the binary protocol, which sends many together.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use varve_engine::mvcc::{
    CommandResponse, View, always_grows, announcement, least_version, reply_bytes, validate,
};
use varve_protocol::{ErrorCode, WireError, opcode};
use varve_raft::{LeaseTime, NodeHandle, Proposal, ReadView};
use varve_types::{
    ApiError, ClusterVersion, Command, LeaseGrantRequest, MAX_KEY_BYTES, MAX_REPLY_BYTES,
    ResponseHeader, push_command,
};

use super::{Guarded, Needs, Service, ask, too_long};
use crate::memory::Place;
use crate::metrics::{Kind, Kinds, add};

/// Pause between checks whether the cluster version has risen.
const VERSION_PAUSE: Duration = Duration::from_millis(10);

/// The reply to a write.
pub(crate) struct Written {
    pub(crate) header: ResponseHeader,
    pub(crate) response: CommandResponse,
    /// Room for the reply until it is encoded.
    pub(crate) room: Option<Place>,
}

/// The steps that must come before a proposal.
#[derive(Default)]
pub(crate) struct Announcements {
    /// The announcements of large deletions, encoded as a proposal.
    commands: Vec<u8>,
    count: u32,
    /// The version to which the cluster has to rise.
    version: Option<ClusterVersion>,
}

impl Announcements {
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0 && self.version.is_none()
    }
}

fn kind_of(command: &Command<'_>) -> Kind {
    match command {
        Command::Put(_) => Kind::Put,
        Command::DeleteRange(_) => Kind::DeleteRange,
        Command::Txn(_) => Kind::Txn,
        Command::Compaction(_) => Kind::Compaction,
        _ => Kind::Other,
    }
}

impl Service {
    /// Rejects invalid writes before they take space in the log. Returns the largest possible
    /// size of the reply.
    pub(crate) fn check_write(
        &self,
        command: &Command<'_>,
        body: &[u8],
    ) -> Result<usize, WireError> {
        self.check_command(command, body)?;
        let reply_bytes = self.check_reply(command, || self.node.view())?;
        if reply_bytes >= MAX_REPLY_BYTES || matches!(command, Command::Txn(_)) {
            self.check_version(command, reply_bytes)?;
        }
        Ok(reply_bytes)
    }

    /// Rejects writes that the members would not apply alike at the present cluster version.
    fn check_version(&self, command: &Command<'_>, reply_bytes: usize) -> Result<(), ApiError> {
        let members = self.node.members();
        let version = members.cluster_version();
        if version > ClusterVersion::SECOND {
            return Ok(());
        }
        // A new cluster gets its version before its quota. Until then the write waits.
        if version < least_version(command) && members.quota().is_some() {
            return Err(ApiError::NotCapable);
        }
        // Members with compression might accept it, and the others would not.
        let size = || self.node.view().previous_size(command, MAX_REPLY_BYTES);
        if reply_bytes >= MAX_REPLY_BYTES
            && tokio::task::block_in_place(size).is_ok_and(|size| size > MAX_REPLY_BYTES)
        {
            return Err(ApiError::PreviousValuesTooLarge);
        }
        Ok(())
    }

    /// Rejects commands that no member would carry out.
    pub(crate) fn check_command(
        &self,
        command: &Command<'_>,
        body: &[u8],
    ) -> Result<(), WireError> {
        if body.len() > self.limits.request_bytes {
            return Err(ApiError::RequestTooLarge.into());
        }
        validate(command, &self.limits.store).map_err(|error| match error {
            // The check knows no other sizes than those of keys.
            ApiError::RequestTooLarge => too_long("key", MAX_KEY_BYTES),
            error => error.into(),
        })?;
        // All members would refuse it, but it would take space in the log.
        if self.node.is_quota_used_up() && always_grows(command) {
            return Err(ApiError::NoSpace.into());
        }
        Ok(())
    }

    /// Returns the largest possible size of the reply to a command. Refuses the command if this
    /// member has no memory to build the reply. The other members may have more, so this must
    /// happen before the command is proposed.
    pub(crate) fn check_reply(
        &self,
        command: &Command<'_>,
        view: impl FnOnce() -> Arc<View>,
    ) -> Result<usize, WireError> {
        // No stored value is longer than a request.
        let (most, room) = (
            reply_bytes(command, self.limits.request_bytes),
            self.memory.reply_bytes,
        );
        if most <= room {
            return Ok(most);
        }
        let view = view();
        match tokio::task::block_in_place(|| view.reply_size(command, room)) {
            Ok(size) if size > room => Err(self.reply_too_large()),
            // The members decide about the command itself.
            Err(error) if error.api().is_none() => Err(self.wire_error(&error, &view)),
            _ => Ok(most),
        }
    }

    /// Returns the refusal of a request whose reply would take too much memory.
    fn reply_too_large(&self) -> WireError {
        add(&self.metrics.memory_refusals, 1);
        let text = format!(
            "{}: its reply takes over {} KiB, a quarter of --client-memory-mib",
            ApiError::RequestTooLarge,
            self.memory.reply_bytes >> 10
        );
        WireError::new(ErrorCode::Api(ApiError::RequestTooLarge), text)
    }

    /// Completes a request for a lease: the node chooses an id if the client did not, and no
    /// lease ends before the cluster can elect a new leader.
    pub(crate) fn complete_grant(&self, grant: &LeaseGrantRequest) -> LeaseGrantRequest {
        LeaseGrantRequest {
            id: match grant.id {
                0 => random_id(),
                id => id,
            },
            ttl: grant.ttl.max(self.limits.least_lease_ttl),
        }
    }

    /// Renews leases if `renew` is set, and returns how long each of them lives.
    pub(crate) async fn lease_times(
        &self,
        ids: Vec<i64>,
        renew: bool,
    ) -> Result<Vec<LeaseTime>, WireError> {
        if let Some(refusal) = self.refusal(opcode::LEASE_KEEP_ALIVE, &[]) {
            return Err(refusal);
        }
        let times = ask(|responder| self.node.leases(ids, renew, responder)).await?;
        if renew {
            self.metrics.count_renewed(&times);
        }
        Ok(times)
    }

    /// Returns a view for the node's own reads. Unless `serializable` is set, it contains every write
    /// that any member acknowledged before this call.
    pub(crate) async fn newest_view(&self, serializable: bool) -> Result<ReadView, WireError> {
        if let Some(refusal) = self.refusal(opcode::RANGE, &[u8::from(serializable)]) {
            return Err(refusal);
        }
        if serializable {
            let (view, term) = (self.node.view(), self.term());
            return Ok(ReadView { view, term });
        }
        Ok(ask(|responder| self.node.read(responder)).await?)
    }
}

impl Guarded {
    /// Proposes a command, and returns the reply once it is committed and applied here. The members
    /// check whether the client may do it.
    pub(crate) async fn write(&self, command: &Command<'_>) -> Result<Written, WireError> {
        let mut kinds = Kinds::default();
        kinds[kind_of(command) as usize] = 1;
        self.metrics.count_requests(&kinds);
        let started = Instant::now();
        let written = self.propose(command).await;
        self.metrics.observe(&kinds, started.elapsed());
        add(&self.metrics.failed, u64::from(written.is_err()));
        written
    }

    /// Adds the announcement of `command` if it may delete many keys, and the cluster version that it
    /// lacks.
    pub(crate) fn announce(&self, command: &Command<'_>, announced: &mut Announcements) {
        if matches!(command, Command::Txn(_)) {
            let version = self.node.members().cluster_version();
            let least = (version < ClusterVersion::NEWEST).then(|| least_version(command));
            if least > Some(version) {
                announced.version = announced.version.max(least);
            }
        }
        let Some(announcement) = announcement(command, || self.node.view()) else {
            return;
        };
        if let (true, Some(sender)) = (announced.count == 0, self.sender()) {
            announced.commands.extend_from_slice(sender);
            announced.count += 1;
        }
        let mut body = Vec::new();
        announcement.encode_body(&mut body);
        push_command(&mut announced.commands, announcement.opcode(), &body);
        announced.count += 1;
    }

    /// Proposes announcements, and waits until their deletions will delay no other write here. The
    /// other members prepare at the same time. In a new cluster, also waits for its version.
    pub(crate) fn prepare(
        &self,
        Announcements {
            commands,
            count,
            version,
        }: Announcements,
    ) -> impl Future<Output = Result<(), ApiError>> + Send + use<> {
        let service = self.clone();
        let proposal = move |responder| Proposal {
            commands: Bytes::from(commands),
            count,
            reply_bytes: 0,
            responder,
        };
        async move {
            while version > Some(service.node.members().cluster_version()) {
                // Like every write, it fails if no leader comes.
                ask(|responder| service.node.read(responder)).await?;
                let members = service.node.members();
                if members.quota().is_some() && version > Some(members.cluster_version()) {
                    return Err(ApiError::NotCapable);
                }
                tokio::time::sleep(VERSION_PAUSE).await;
            }
            if count == 0 {
                return Ok(());
            }
            // If the members refuse an announcement, they give the reason with the deletion.
            ask(|responder| service.submit(proposal(responder))).await?;
            ask(|responder| service.node.await_survey(responder)).await
        }
    }

    async fn propose(&self, command: &Command<'_>) -> Result<Written, WireError> {
        let (mut body, opcode) = (Vec::new(), command.opcode());
        command.encode_body(&mut body);
        if let Some(refusal) = self.refusal(opcode, &body) {
            return Err(refusal);
        }
        let reply_bytes = self.check_write(command, &body)?;
        let mut announced = Announcements::default();
        self.announce(command, &mut announced);
        if !announced.is_empty() {
            self.prepare(announced).await?;
        }
        let room = match reply_bytes {
            0 => None,
            MAX_REPLY_BYTES.. => Some(&self.memory.large_replies),
            _ => Some(&self.memory.small_replies),
        };
        let room = match room {
            Some(line) => Some(line.enter(reply_bytes.div_ceil(1024)).await?),
            None => None,
        };
        let sender = self.sender();
        let mut commands = sender.unwrap_or_default().to_vec();
        commands.reserve_exact(body.len() + 5);
        push_command(&mut commands, opcode, &body);
        add(&self.metrics.proposals, 1);
        add(&self.metrics.proposed_commands, 1);
        let proposal = |responder| Proposal {
            commands: Bytes::from(commands),
            count: 1 + u32::from(sender.is_some()),
            reply_bytes,
            responder,
        };
        let mut answer = ask(|responder| self.submit(proposal(responder))).await?;
        self.note_stages(answer.stages);
        let reply = answer.replies.pop();
        let reply = reply.ok_or_else(|| WireError::internal("the replica returned no reply"))?;
        let response = reply.result.map_err(|error| match error {
            ApiError::Compacted => WireError::compacted(self.node.view().compacted()),
            error => error.into(),
        })?;
        if matches!(command, Command::Compaction(request) if request.physical) {
            ask(|responder| self.node.await_compaction(responder)).await?;
        }
        Ok(Written {
            header: self.header(reply.revision, answer.term),
            response,
            room,
        })
    }

    /// Returns a view for reads, as [`Service::newest_view`]. Fails if the client may not read it.
    pub(crate) async fn read(
        &self,
        serializable: bool,
        needs: &Needs<'_>,
    ) -> Result<ReadView, WireError> {
        let read = self.newest_view(serializable).await?;
        self.check(self.auth().as_deref(), &read.view, needs)?;
        Ok(read)
    }

    /// Returns the newest view for the next piece of a long reply. Fails if the client may no longer
    /// read it.
    pub(crate) fn next_view(&self, needs: &Needs<'_>) -> Result<Arc<View>, WireError> {
        let view = self.node.view();
        self.check(self.auth().as_deref(), &view, needs)?;
        Ok(view)
    }
}

/// Proposes a command of the node itself, which needs no checks. Waits until it is applied, and
/// drops its reply.
pub(crate) async fn propose_own(
    node: &NodeHandle,
    opcode: u8,
    body: &[u8],
) -> Result<(), ApiError> {
    let propose = |responder| node.propose(Proposal::of_encoded(opcode, body, responder));
    ask(propose).await.map(drop)
}

/// Returns an id for a lease: a positive number, as etcd does.
pub(crate) fn random_id() -> i64 {
    let random = RandomState::new().hash_one(0);
    (random >> 1).max(1) as i64
}
