//! The path of all writes. Those that arrive together on a connection are one proposal.
//!
//! A front adds each write to its [`Writes`], proposes each [`Batch`], and encodes the results of
//! the [`Committed`].
//!
//! Invariants:
//! - A write that waits for more than the log has a batch of its own, so it delays no other one.
//! - A batch is proposed only once there is room for its replies.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use varve_engine::mvcc::{
    CommandResponse, View, always_grows, announcement, least_version, reply_bytes, validate,
};
use varve_protocol::{ErrorCode, WireError};
use varve_raft::{NodeHandle, Proposal, Replies, Responder, Stages};
use varve_types::{
    ApiError, ClusterVersion, Command, MAX_KEY_BYTES, MAX_REPLY_BYTES, ResponseHeader, push_command,
};

use super::{Guarded, Service, ask, too_long};
use crate::memory::Place;
use crate::metrics::{Kind, Kinds, add};

/// A batch of this size takes no further writes. It is far below the log's limit.
const BATCH_BYTES: usize = 1 << 20;
/// Pause between checks whether the cluster version has risen.
const VERSION_PAUSE: Duration = Duration::from_millis(10);

/// The reply to a command.
pub(crate) struct Outcome {
    pub(crate) header: ResponseHeader,
    pub(crate) response: CommandResponse,
    /// Room for the reply until it is encoded.
    pub(crate) room: Option<Arc<Place>>,
    pub(crate) stages: Option<Stages>,
}

/// The writes of a connection that are not proposed yet. Each batch has a `W`, in which the front
/// notes where the replies go.
#[derive(Default)]
pub(crate) struct Writes<W> {
    pub(crate) batches: Vec<Batch<W>>,
    /// The expected size of the next batch.
    pub(crate) size_hint: usize,
}

/// Writes of one client that are proposed together.
pub(crate) struct Batch<W> {
    client: Guarded,
    /// `[u32 length][u8 opcode][body]` for the sender and for each write.
    pub(crate) commands: Vec<u8>,
    pub(crate) count: usize,
    /// The largest possible size of the keys and values in the replies.
    pub(crate) reply_bytes: usize,
    pub(crate) waiters: W,
    kinds: Kinds,
    steps: ExtraSteps,
}

/// The steps that a write needs beside its proposal.
#[derive(Default, PartialEq)]
struct ExtraSteps {
    /// Before it, the cluster has to rise to this version.
    version: Option<ClusterVersion>,
    /// Before it, the members prepare for its large deletions. Empty if it has none.
    announcement: Vec<u8>,
    /// After it, the compacted history is removed.
    is_physical: bool,
}

/// The answer to a batch.
pub(crate) struct Committed {
    pub(crate) started: Instant,
    pub(crate) replies: Result<Replies, ApiError>,
    count: usize,
    kinds: Kinds,
    room: Option<Arc<Place>>,
}

impl<W: Default> Writes<W> {
    /// Adds a command whose encoding is `body`, and returns its batch. Fails if it is invalid, so that
    /// it takes no space in the log. The members check whether the client may do it.
    pub(crate) fn push(
        &mut self,
        client: &Guarded,
        command: &Command<'_>,
        body: &[u8],
    ) -> Result<&mut Batch<W>, WireError> {
        client.check_command(command, body.len())?;
        let reply_bytes = client.check_reply(command, || client.node.view())?;
        if reply_bytes >= MAX_REPLY_BYTES || matches!(command, Command::Txn(_)) {
            client.check_version(command, reply_bytes)?;
        }
        let steps = ExtraSteps::of(client, command);
        let may_join = steps == ExtraSteps::default() && reply_bytes < MAX_REPLY_BYTES;
        if !(may_join && self.batches.last().is_some_and(|last| last.takes(client))) {
            let mut commands = Vec::with_capacity(std::mem::take(&mut self.size_hint));
            commands.extend_from_slice(client.sender());
            self.batches.push(Batch {
                client: client.clone(),
                commands,
                count: 0,
                reply_bytes: 0,
                waiters: W::default(),
                kinds: Kinds::default(),
                steps,
            });
        }
        let last = self.batches.len() - 1;
        let batch = &mut self.batches[last];
        push_command(&mut batch.commands, command.opcode(), body);
        batch.count += 1;
        batch.reply_bytes += reply_bytes;
        batch.kinds[kind_of(command) as usize] += 1;
        Ok(batch)
    }
}

impl<W> Batch<W> {
    /// Returns whether another write of `client` may join.
    fn takes(&self, client: &Guarded) -> bool {
        self.client.is(client)
            && self.steps == ExtraSteps::default()
            && self.commands.len() < BATCH_BYTES
            && self.reply_bytes < client.memory.reply_bytes / 2
    }
}

impl<W: Send + 'static> Batch<W> {
    /// Returns once the batch is proposed or refused. `respond` gets the answer, on any thread.
    pub(crate) async fn propose(mut self, respond: impl FnOnce(W, Committed) + Send + 'static) {
        let (client, count, kinds) = (self.client, self.count, self.kinds);
        client.metrics.count_requests(&kinds);
        let node = self.steps.is_physical.then(|| client.node.clone());
        let steps = std::mem::take(&mut self.steps);
        let prepared = client.prepare(steps, self.reply_bytes).await;
        let (started, room) = (Instant::now(), prepared.clone().unwrap_or_default());
        let respond = move |replies| {
            let committed = Committed {
                started,
                replies,
                count,
                kinds,
                room,
            };
            respond(self.waiters, committed);
        };
        if let Err(error) = prepared {
            return respond(Err(error));
        }
        add(&client.metrics.proposals, 1);
        add(&client.metrics.proposed_commands, count as u64);
        let responder = Responder::new(move |replies: Result<Replies, _>| match (node, replies) {
            (Some(node), Ok(replies)) if replies.replies.iter().all(|it| it.result.is_ok()) => {
                let removed = |removed: Result<(), _>| respond(removed.map(|()| replies));
                node.await_compaction(Responder::new(removed));
            }
            (_, replies) => respond(replies),
        });
        client.submit(self.commands, (count, self.reply_bytes), responder);
    }

    /// Proposes the batch, and waits until it is committed and applied here.
    pub(super) async fn commit(self) -> Result<Committed, ApiError> {
        let (sender, receiver) = oneshot::channel();
        // The caller may have given up.
        let respond = |_, committed| drop(sender.send(committed));
        self.propose(respond).await;
        receiver.await.map_err(|_| ApiError::Stopped)
    }
}

impl Committed {
    /// Returns the result of each write, in order.
    pub(crate) fn results(
        self,
        service: &Service,
    ) -> impl Iterator<Item = Result<Outcome, WireError>> {
        service.metrics.observe(&self.kinds, self.started.elapsed());
        let mut answer = (self.replies).map(|all| (all.replies.into_iter(), all.term, all.stages));
        (0..self.count).map(move |_| {
            let (replies, term, stages) = answer.as_mut().map_err(|error| *error)?;
            let missing = || WireError::internal("the replica returned too few replies");
            let reply = replies.next().ok_or_else(missing)?;
            let response = reply.result.map_err(|error| match error {
                ApiError::Compacted => WireError::compacted(service.node.view().compacted()),
                error => error.into(),
            })?;
            Ok(Outcome {
                header: service.header(reply.revision, *term),
                response,
                room: self.room.clone(),
                stages: *stages,
            })
        })
    }
}

impl ExtraSteps {
    fn of(client: &Guarded, command: &Command<'_>) -> Self {
        let mut steps = Self::default();
        match command {
            Command::Txn(_) => {
                let version = client.node.members().cluster_version();
                let least = (version < ClusterVersion::NEWEST).then(|| least_version(command));
                steps.version = least.filter(|least| *least > version);
            }
            Command::Compaction(request) => steps.is_physical = request.physical,
            _ => {}
        }
        if let Some(announcement) = announcement(command, || client.node.view()) {
            steps.announcement.extend_from_slice(client.sender());
            let body = encoded(&announcement);
            push_command(&mut steps.announcement, announcement.opcode(), &body);
        }
        steps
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

/// Returns the body of a command.
pub(crate) fn encoded(command: &Command<'_>) -> Vec<u8> {
    let mut body = Vec::new();
    command.encode_body(&mut body);
    body
}

impl Service {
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

    /// Rejects a command of so many bytes if no member would carry it out.
    pub(crate) fn check_command(
        &self,
        command: &Command<'_>,
        bytes: usize,
    ) -> Result<(), WireError> {
        if bytes > self.limits.request_bytes {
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
}

impl Guarded {
    /// Proposes one command, and returns the reply once it is committed and applied here.
    pub(crate) async fn write(&self, command: &Command<'_>) -> Result<Outcome, WireError> {
        let mut writes = Writes::<()>::default();
        writes.push(self, command, &encoded(command))?;
        let committed = writes.batches.remove(0).commit().await?;
        let result = committed.results(self).next();
        result.unwrap_or_else(|| Err(ApiError::Stopped.into()))
    }

    /// Waits for the cluster version, until large deletions will delay no other write here, and for
    /// room for replies of this size. The other members prepare at the same time.
    async fn prepare(
        &self,
        steps: ExtraSteps,
        reply_bytes: usize,
    ) -> Result<Option<Arc<Place>>, ApiError> {
        let lacks = |version| self.node.members().cluster_version() < version;
        while steps.version.is_some_and(lacks) {
            // Like every write, it fails if no leader comes.
            ask(|responder| self.node.read(responder)).await?;
            if self.node.members().quota().is_some() && steps.version.is_some_and(lacks) {
                return Err(ApiError::NotCapable);
            }
            tokio::time::sleep(VERSION_PAUSE).await;
        }
        if !steps.announcement.is_empty() {
            // If the members refuse an announcement, they give the reason with the deletion.
            ask(|responder| self.submit(steps.announcement, (1, 0), responder)).await?;
            ask(|responder| self.node.await_survey(responder)).await?;
        }
        let line = match reply_bytes {
            0 => return Ok(None),
            MAX_REPLY_BYTES.. => &self.memory.large_replies,
            _ => &self.memory.small_replies,
        };
        let room = line.enter(reply_bytes.div_ceil(1024)).await;
        add(&self.metrics.memory_refusals, u64::from(room.is_err()));
        room.map(|room| Some(Arc::new(room)))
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
