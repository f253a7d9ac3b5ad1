//! The write path. Writes that arrive together on a connection form one Raft proposal.
//!
//! A frontend adds each write to its [`Writes`], proposes each [`ClientBatch`], and encodes the
//! results of the [`Committed`].
//!
//! Invariants:
//! - A write that must wait for more than its Raft commit gets a batch of its own, so it delays no
//!   other write. The exception is the revocation of a lease with many keys, which cannot be
//!   foreseen and delays the replies of its batch.
//! - A batch is proposed only after memory is reserved for its replies: for the largest possible
//!   size, or while memory is scarce, for the size of the stored values. A reply that turns out
//!   larger takes memory from the budget for connections, or is dropped.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::oneshot;
use varve_engine::mvcc::{
    CommandResponse, Reply, View, always_grows, announcement, may_grow, reply_bytes, validate,
};
use varve_protocol::{ErrorCode, WireError};
use varve_raft::{Replies, Responder, Stages};
use varve_types::{
    ApiError, Command, MAX_LONG_KEY_BYTES, MAX_REPLY_BYTES, MAX_STORED_KEY_BYTES, ResponseHeader,
    TxnRequest, opcode, push_command,
};

use super::commands::encoded;
use super::{Guarded, Service, ask, too_long};
use crate::memory::{NO_ROOM_FOR_REPLY, Permit, Share};
use crate::runtime::wakes;
use crate::telemetry::metrics::{Kind, Kinds, add};

/// Size in bytes at which a batch takes no further writes. A write of this size starts a new batch.
const BATCH_BYTES: usize = 1 << 20;
/// The size in bytes assumed for a stored value when a write reserves memory for its reply, capped by
/// `--max-request-bytes`. More is reserved only if the store actually holds a longer value.
const USUAL_VALUE_BYTES: usize = 4 << 20;

/// The reply to a command.
pub(crate) struct WriteOutcome {
    pub(crate) header: ResponseHeader,
    pub(crate) response: CommandResponse,
    /// The share of the client memory budget that is held for the reply until it is encoded.
    pub(crate) reservation: Option<Arc<ReplyReservation>>,
    pub(crate) stages: Option<Stages>,
}

/// The writes of a connection that are not proposed yet. Each batch has a `W`, in which the
/// frontend records where the replies go.
#[derive(Default)]
pub(crate) struct Writes<W> {
    pub(crate) batches: Vec<ClientBatch<W>>,
    /// The expected size in bytes of the next batch, used as the initial capacity of its buffer.
    pub(crate) size_hint: usize,
}

/// Writes of one client that are proposed together.
pub(crate) struct ClientBatch<W> {
    client: Guarded,
    /// The payload of the batch's Raft proposal: a command with the client's identity, then the writes. Each
    /// is encoded as `[u32 length][u8 opcode][body]`.
    pub(crate) commands: Vec<u8>,
    /// The bytes of the writes as their client sent them, before compression.
    plain_bytes: usize,
    pub(crate) count: usize,
    /// The largest possible size of the keys and values in the replies.
    pub(crate) reply_bytes: usize,
    /// The estimated size in bytes of the batch's replies, for which memory is reserved before it is
    /// proposed.
    likely_reply_bytes: usize,
    pub(crate) waiters: W,
    kinds: Kinds,
    steps: ExtraSteps,
    /// The index in the batch and the lease id of each lease revocation.
    revoked: Vec<(usize, i64)>,
}

/// The steps that a write needs before or after its Raft proposal.
#[derive(Default, PartialEq)]
struct ExtraSteps {
    /// An encoded command that is proposed ahead of the write, so that the members prepare for its large
    /// deletions. Empty if the write has none.
    announcement: Vec<u8>,
    /// Whether the write is a physical compaction, which then waits until the compacted history is removed.
    is_physical: bool,
}

/// The results of a proposed batch of writes.
pub(crate) struct Committed {
    pub(crate) started: Instant,
    pub(crate) replies: Result<Replies, ApiError>,
    count: usize,
    kinds: Kinds,
    reservation: Option<Arc<ReplyReservation>>,
}

impl<W: Default> Writes<W> {
    /// Adds a command whose encoding is `body`, and returns its batch. Fails if it is invalid, so
    /// that it takes no space in the log. The members check the client's permissions when they
    /// apply it.
    pub(crate) fn push(
        &mut self,
        client: &Guarded,
        command: &Command<'_>,
        body: &[u8],
    ) -> Result<&mut ClientBatch<W>, WireError> {
        client.check_command(command, body.len())?;
        let reply_bytes = client.check_reply(command, || client.node.view())?;
        let steps = ExtraSteps::of(client, command);
        let may_join = steps == ExtraSteps::default()
            && reply_bytes < MAX_REPLY_BYTES
            && body.len() < BATCH_BYTES;
        if !(may_join && self.batches.last().is_some_and(|last| last.takes(client))) {
            let mut commands = Vec::with_capacity(std::mem::take(&mut self.size_hint));
            commands.extend_from_slice(client.sender());
            self.batches.push(ClientBatch {
                client: client.clone(),
                commands,
                plain_bytes: 0,
                count: 0,
                reply_bytes: 0,
                likely_reply_bytes: 0,
                waiters: W::default(),
                kinds: Kinds::default(),
                steps,
                revoked: Vec::new(),
            });
        }
        let last = self.batches.len() - 1;
        let batch = &mut self.batches[last];
        match client.compress(command, body.len()) {
            Some(short) => push_command(&mut batch.commands, opcode::COMPRESSED_TXN, &short),
            None => push_command(&mut batch.commands, command.opcode(), body),
        }
        batch.plain_bytes += body.len();
        if let Command::LeaseRevoke(revoke) = command {
            batch.revoked.push((batch.count, revoke.id));
        }
        batch.count += 1;
        batch.reply_bytes += reply_bytes;
        batch.likely_reply_bytes += client.likely_reply_bytes(command, body.len(), reply_bytes);
        batch.kinds[kind_of(command) as usize] += 1;
        Ok(batch)
    }
}

impl<W> ClientBatch<W> {
    /// Returns whether another write of `client` may be added to this batch.
    fn takes(&self, client: &Guarded) -> bool {
        self.client.is(client)
            && self.steps == ExtraSteps::default()
            && self.commands.len().max(self.plain_bytes) < BATCH_BYTES
            && self.reply_bytes < client.memory.reply_bytes / 2
    }
}

impl<W: Send + 'static> ClientBatch<W> {
    /// Returns once the batch is proposed or refused. `respond` gets the answer, on any thread.
    /// `abandoned` returns the positions of the writes whose callers have given up: see
    /// [`Responder::with_abandoned`].
    pub(crate) async fn propose(
        mut self,
        abandoned: impl Fn() -> Vec<usize> + Send + 'static,
        respond: impl FnOnce(W, Committed) + Send + 'static,
    ) {
        let client = self.client;
        let count = self.count;
        let kinds = self.kinds;
        client.metrics.own().count_requests(&kinds);
        let node = self.steps.is_physical.then(|| client.node.clone());
        let steps = std::mem::take(&mut self.steps);
        let prepared = client.prepare(steps, self.likely_reply_bytes).await;
        let started = Instant::now();
        let refusal = prepared.as_ref().err().copied();
        let mut reservation = prepared.unwrap_or_default();
        let respond = move |mut replies: Result<Replies, _>| {
            if let (Some(reservation), Ok(all)) = (&mut reservation, &mut replies) {
                reservation.fit(&mut all.replies, self.likely_reply_bytes);
            }
            let committed = Committed {
                started,
                replies,
                count,
                kinds,
                reservation: reservation.map(Arc::new),
            };
            respond(self.waiters, committed);
        };
        if let Some(error) = refusal {
            return respond(Err(error));
        }
        add(&client.metrics.own().proposals, 1);
        add(&client.metrics.own().proposed_commands, count as u64);
        let mut responder =
            Responder::new(move |replies: Result<Replies, _>| match (node, replies) {
                (Some(node), Ok(replies)) if replies.replies.iter().all(|it| it.result.is_ok()) => {
                    let removed = |removed: Result<(), _>| respond(removed.map(|()| replies));
                    node.await_compaction(Responder::new(removed));
                }
                (_, replies) => respond(replies),
            });
        if !self.revoked.is_empty() {
            responder = client.service().after_revocations(self.revoked, responder);
        }
        let responder = responder.with_abandoned(abandoned);
        client.submit(self.commands, count, self.reply_bytes, responder);
    }

    /// Proposes the batch, and waits until it is committed and applied here.
    pub(super) async fn commit(
        self,
        abandoned: impl Fn() -> Vec<usize> + Send + 'static,
    ) -> Result<Committed, ApiError> {
        let (sender, receiver) = oneshot::channel();
        // The caller may have given up.
        let respond = |_, committed| wakes::soon(|| drop(sender.send(committed)));
        self.propose(abandoned, respond).await;
        receiver.await.map_err(|_| ApiError::Stopped)
    }
}

impl Committed {
    /// Returns the result of each write, in order.
    pub(crate) fn results(
        self,
        service: &Service,
    ) -> impl Iterator<Item = Result<WriteOutcome, WireError>> {
        let metrics = &service.metrics;
        metrics
            .own()
            .observe_writes(&self.kinds, self.started.elapsed(), self.replies.is_ok());
        let mut answer = (self.replies).map(|all| (all.replies.into_iter(), all.term, all.stages));
        (0..self.count).map(move |_| {
            let (replies, term, stages) = answer.as_mut().map_err(|error| *error)?;
            let missing = || WireError::internal("the replica returned too few replies");
            let reply = replies.next().ok_or_else(missing)?;
            let response = reply.result.map_err(|error| match error {
                ApiError::Compacted => WireError::compacted(service.node.view().compacted()),
                ApiError::ReplyDropped => {
                    add(&service.metrics.memory_refusals, 1);
                    WireError::internal(NO_ROOM_FOR_REPLY)
                }
                error => error.into(),
            })?;
            Ok(WriteOutcome {
                header: service.header(reply.revision, *term),
                response,
                reservation: self.reservation.clone(),
                stages: *stages,
            })
        })
    }
}

impl ExtraSteps {
    fn of(client: &Guarded, command: &Command<'_>) -> Self {
        let mut steps = Self {
            is_physical: matches!(command, Command::Compaction(request) if request.physical),
            ..Self::default()
        };
        if let Some(announcement) = announcement(command, || client.node.view()) {
            steps.announcement.extend_from_slice(client.sender());
            let body = encoded(&announcement);
            push_command(&mut steps.announcement, announcement.opcode(), &body);
        }
        steps
    }
}

/// Memory for the replies to a batch.
pub(crate) struct ReplyReservation {
    _reserved: Permit,
    /// Additional memory that is reserved when the replies to a write batch turn out larger than estimated.
    extra: Share,
}

impl ReplyReservation {
    pub(super) fn new(service: &Service, reserved: Permit) -> Self {
        Self {
            _reserved: reserved,
            extra: Share::new(Arc::clone(&service.memory)),
        }
    }

    /// Grows the reservation from `reserved` bytes to the size of `replies`. Drops the replies for
    /// which there is no memory.
    fn fit(&mut self, replies: &mut [Reply], reserved: usize) {
        let mut bytes = 0;
        for reply in replies {
            let size = reply.result.as_ref().map_or(0, |it| it.reply_bytes());
            if self.extra.cover((bytes + size).saturating_sub(reserved)) {
                bytes += size;
            } else {
                reply.result = Err(ApiError::ReplyDropped);
            }
        }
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
    /// Rejects a command of length `bytes` if no member would execute it.
    pub(crate) fn check_command(
        &self,
        command: &Command<'_>,
        bytes: usize,
    ) -> Result<(), WireError> {
        if bytes > self.limits.request_bytes {
            return Err(ApiError::RequestTooLarge.into());
        }
        validate(command, &self.limits.store).map_err(|error| match error {
            // `validate` checks no size except key lengths, so this error means that a key is too
            // long.
            ApiError::RequestTooLarge => too_long("key", MAX_LONG_KEY_BYTES),
            error => error.into(),
        })?;
        // All members would reject this write anyway. Rejecting it here keeps it out of the Raft
        // log.
        if self.node.is_quota_used_up() && always_grows(command) {
            return Err(ApiError::NoSpace.into());
        }
        // The reserve on a full disk is kept for deletions and compactions.
        if self.node.is_on_reserve() && may_grow(command) {
            return Err(ApiError::NoSpace.into());
        }
        // If deletions have used up the reserve of a full disk, they are rejected too: they need
        // space, and only a compaction frees it.
        if self.node.needs_compaction() && adds_history(command) {
            return Err(ApiError::NoSpace.into());
        }
        match command {
            Command::Txn(txn) => self.check_counts(txn),
            _ => Ok(()),
        }
    }

    /// Returns the body of a transaction of length `bytes` with compressed values, if that is
    /// shorter.
    fn compress(&self, command: &Command<'_>, bytes: usize) -> Option<Vec<u8>> {
        match command {
            Command::Txn(txn) if self.compresses_proposals => self.node.compress(txn, bytes),
            _ => None,
        }
    }

    /// Rejects a transaction that counts so many keys that it would delay later writes.
    fn check_counts(&self, txn: &TxnRequest<'_>) -> Result<(), WireError> {
        if !View::counts_ranges(txn) {
            return Ok(());
        }
        let view = self.node.view();
        if !view.has_long_keys() {
            return Ok(());
        }
        let checked = tokio::task::block_in_place(|| view.check_counts(txn));
        checked.map_err(|error| {
            if error.api() != Some(ApiError::TxnReadsTooMuch) {
                return self.wire_error(&error, &view);
            }
            let error = ApiError::RequestTooLarge;
            let text = format!(
                "{error}: its ranges have too many keys over {MAX_STORED_KEY_BYTES} bytes; read \
                 them outside of the transaction"
            );
            WireError::new(ErrorCode::Api(error), text)
        })
    }

    /// Returns the largest possible size of the reply to a command. Refuses the command if this
    /// member has no memory to build the reply. The check must precede the proposal, because other
    /// members may have more memory and would execute the command.
    pub(crate) fn check_reply(
        &self,
        command: &Command<'_>,
        view: impl FnOnce() -> Arc<View>,
    ) -> Result<usize, WireError> {
        // No stored value is longer than a request. Reserving memory for the longest possible value
        // would leave none for other writes, so values above the usual size are counted only if the
        // store holds them.
        let usual = self.limits.request_bytes.min(USUAL_VALUE_BYTES);
        let most = reply_bytes(command, usual);
        let limit = self.memory.reply_bytes;
        if most == 0 || most <= limit && usual == self.limits.request_bytes {
            return Ok(most);
        }
        let view = view();
        let size = if most <= limit && most < MAX_REPLY_BYTES {
            view.reply_size(command, limit)
        } else {
            tokio::task::block_in_place(|| view.reply_size(command, limit))
        };
        match size {
            Ok(size) if size > limit => Err(self.reply_too_large()),
            // Errors in the command itself are left for the members to report when they apply it.
            Err(error) if error.api().is_none() => Err(self.wire_error(&error, &view)),
            size => Ok(most.max(size.unwrap_or(0))),
        }
    }

    /// Returns the memory to reserve for the reply to a command of length `bytes`, if the reply's
    /// maximum size is `most`. Values may grow meanwhile, so their current sizes are used only if
    /// the command returns a few keys.
    fn likely_reply_bytes(&self, command: &Command<'_>, bytes: usize, most: usize) -> usize {
        let longest = self.limits.request_bytes;
        let is_few = (1..MAX_REPLY_BYTES.min(4 * longest)).contains(&most);
        if is_few && self.memory.small_replies.is_busy() {
            most.min(self.node.view().likely_reply_bytes(command, longest) + bytes)
        } else {
            most
        }
    }

    /// Returns the refusal of a request whose reply or sort would take too much memory.
    fn reply_too_large(&self) -> WireError {
        add(&self.metrics.memory_refusals, 1);
        let text = format!(
            "{}: its reply or the data that it sorts takes over {} KiB, a quarter of \
             --client-memory-mib",
            ApiError::RequestTooLarge,
            self.memory.reply_bytes >> 10
        );
        WireError::new(ErrorCode::Api(ApiError::RequestTooLarge), text)
    }
}

impl Guarded {
    /// Proposes one command, and returns the reply once it is committed and applied here. Once the
    /// future is dropped, the command is not sent or resent to a leader.
    pub(crate) fn write<'g>(
        &'g self,
        command: &Command<'_>,
    ) -> impl Future<Output = Result<WriteOutcome, WireError>> + use<'g> {
        self.write_before(command, None)
    }

    /// Proposes one command and returns its reply, as `write` does, but appends one of the node's
    /// own commands, given by opcode and body, to the proposal.
    pub(super) fn write_before<'g>(
        &'g self,
        command: &Command<'_>,
        own: Option<(u8, &[u8])>,
    ) -> impl Future<Output = Result<WriteOutcome, WireError>> + use<'g> {
        let mut writes = Writes::<()>::default();
        let checked = writes.push(self, command, &encoded(command)).map(|batch| {
            if let Some((opcode, body)) = own {
                push_command(&mut batch.commands, opcode, body);
                batch.count += 1;
            }
        });
        async move {
            checked?;
            let caller = Arc::new(());
            let presence = Arc::downgrade(&caller);
            let abandoned = move || Vec::from_iter((presence.strong_count() == 0).then_some(0));
            let committed = writes.batches.remove(0).commit(abandoned).await?;
            let result = committed.results(self).next();
            result.unwrap_or_else(|| Err(ApiError::Stopped.into()))
        }
    }

    /// Waits until this member has pre-read the keys of large deletions so that they delay no other
    /// write, and until memory for the replies is available. The other members pre-read those keys at the
    /// same time.
    async fn prepare(
        &self,
        steps: ExtraSteps,
        reply_bytes: usize,
    ) -> Result<Option<ReplyReservation>, ApiError> {
        if !steps.announcement.is_empty() {
            // If the members reject the advance notice of a large deletion, they report the reason
            // in the reply to the deletion itself.
            ask(|responder| self.submit(steps.announcement, 1, 0, responder)).await?;
            ask(|responder| self.node.await_survey(responder)).await?;
        }
        let pool = match reply_bytes {
            0 => return Ok(None),
            MAX_REPLY_BYTES.. => &self.memory.large_replies,
            _ => &self.memory.small_replies,
        };
        let reservation = pool.acquire(reply_bytes.div_ceil(1024)).await;
        add(
            &self.metrics.memory_refusals,
            u64::from(reservation.is_err()),
        );
        Ok(Some(ReplyReservation::new(self, reservation?)))
    }
}

/// Returns whether a command can change keys, whose former versions then stay until a compaction.
fn adds_history(command: &Command<'_>) -> bool {
    match command {
        Command::Put(_) | Command::DeleteRange(_) | Command::LeaseRevoke(_) => true,
        Command::Txn(txn) => !txn.is_read_only(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use varve_types::{KeyValue, PutResponse};

    use super::*;

    #[test]
    fn replies_larger_than_estimated_reserve_more_memory_or_are_dropped() {
        let memory = crate::memory::ClientMemory::new(2 << 20);
        let mut reservation = ReplyReservation {
            _reserved: memory.small_replies.try_acquire(200).unwrap(),
            extra: Share::new(Arc::clone(&memory)),
        };
        let mut replies = [100, 600, 600, 500, 100].map(|kib| {
            let value = vec![0; kib << 10];
            let prev_kv = Some(KeyValue {
                value,
                ..KeyValue::default()
            });
            let result = Ok(CommandResponse::Put(PutResponse { prev_kv }));
            Reply {
                revision: 1,
                result,
            }
        });
        reservation.fit(&mut replies, 200 << 10);
        let kept = replies.map(|reply| reply.result.is_ok());
        assert_eq!(kept, [true, true, false, true, false]);
        drop(reservation);
        assert_eq!(memory.usage().0, 0);
    }
}
