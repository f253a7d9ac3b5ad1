//! A batch of entries while it is applied: each command changes the store or the membership.
//!
//! Invariant: a batch has no visible effect before it is published, because it may fail on a full
//! disk and be retried. So its log lines and counts wait in [`Notices`].

use bytes::Bytes;
use raft::eraftpb::ConfChangeType;
use varve_engine::layered::Lookahead;
use varve_engine::mutations::{Mutation, is_on};
use varve_engine::mvcc::{
    CommandResponse, CompressedValues, Detour, Failures, MvccError, Reply, WriteTxn,
};
use varve_engine::wal::WalReader;
use varve_types::{
    AlarmAction, AlarmKind, AlarmRequest, AlarmResponse, ApiError, AuthChange, Caller, Check,
    Command, Commands, MemberAttributes, Quota, Rule, opcode,
};

use crate::auth::Auth;
use crate::consensus::io::{EntryData, ToApply};
use crate::consensus::reconfiguration::AppliedChange;
use crate::data_dir::meta::DATA_ID_RECORD;
use crate::error::RaftError;
use crate::log::{entry, read_entry};
use crate::membership::Membership;
use crate::membership::change::{Change, Tagged};
use crate::node::metrics::OPERATIONS;
use crate::node::notices::Notices;
use crate::v2_prefix;

/// The numbers of successful and of refused commands, for each operation.
pub(super) type Operations = [[u32; 2]; OPERATIONS.len()];

/// Returns the position of a command in [`OPERATIONS`].
fn operation(opcode: u8) -> usize {
    match opcode {
        opcode::PUT => 0,
        opcode::DELETE_RANGE => 1,
        opcode::TXN | opcode::COMPRESSED_TXN => 2,
        opcode::COMPACTION => 3,
        opcode::LEASE_GRANT => 4,
        opcode::LEASE_REVOKE => 5,
        _ => 6,
    }
}

/// Returns opcode and body of the commands of an entry, unless it has to be read from the log.
pub(super) fn commands_in_memory(entry: &ToApply) -> impl Iterator<Item = (u8, &[u8])> {
    entry::commands_in(match &entry.data {
        EntryData::Here(data) if entry.change.is_none() => data,
        _ => &[],
    })
}

/// The replies to one proposal of a batch.
pub(super) struct ProposalReplies {
    /// Index, within the apply batch, of the log entry that holds the proposal.
    pub(super) entry: usize,
    /// Index of the proposal among those that share its log entry.
    pub(super) proposal: usize,
    pub(super) replies: Vec<Reply>,
}

pub(super) type ChangeOutcome = Result<(), ApiError>;

/// A batch while its entries are applied.
pub(super) struct ApplyBatch<'a> {
    pub(super) membership: &'a Membership,
    /// The new membership, if an entry changed it.
    pub(super) changed: Option<Membership>,
    pub(super) auth: &'a Auth,
    /// The new users and roles, if an entry changed them.
    pub(super) changed_auth: Option<Auth>,
    pub(super) answers: &'a mut Vec<ProposalReplies>,
    /// The commands that have met damage in earlier attempts at this batch.
    pub(super) failures: &'a mut Failures,
    /// Whether the log entry that is being applied was in the log at startup.
    pub(super) is_replayed: bool,
    /// The Raft term of the log entry that is being applied. A lease expiry decided in another term is
    /// rejected.
    pub(super) term: u64,
    /// The number of commands applied.
    pub(super) commands: u64,
    /// The bytes by which compressed transactions have grown.
    pub(super) decompressed_bytes: usize,
    /// The numbers of successful and of refused commands by operation, as in [`OPERATIONS`].
    pub(super) operations: Operations,
    pub(super) notices: Notices,
    pub(super) changes: Vec<AppliedChange>,
    /// The outcomes of membership changes, each with the position of its entry in the batch.
    pub(super) outcomes: Vec<(usize, ChangeOutcome)>,
}

impl<'a> ApplyBatch<'a> {
    pub(super) fn new(
        membership: &'a Membership,
        auth: &'a Auth,
        answers: &'a mut Vec<ProposalReplies>,
        failures: &'a mut Failures,
    ) -> Self {
        Self {
            membership,
            changed: None,
            auth,
            changed_auth: None,
            answers,
            failures,
            is_replayed: false,
            term: 0,
            commands: 0,
            decompressed_bytes: 0,
            operations: Operations::default(),
            notices: Notices::default(),
            changes: Vec::new(),
            outcomes: Vec::new(),
        }
    }

    /// Applies a committed entry of any kind, which has this position in the batch. `ahead` lists
    /// its [`commands_in_memory`].
    pub(super) fn apply_committed<'c>(
        &mut self,
        txn: &mut WriteTxn<'_>,
        entry: &ToApply,
        position: usize,
        ahead: &mut Lookahead<'c, impl Iterator<Item = (u8, &'c [u8])>>,
        reader: &WalReader,
    ) -> Result<(), RaftError> {
        if let Some(change) = &entry.change {
            self.apply_change(entry.index, position, &change.tagged);
            return Ok(());
        }
        match &entry.data {
            EntryData::Here(data) => self.apply_entry(txn, entry, position, data, ahead),
            EntryData::At(lsn) => {
                let data = &read_entry(reader, *lsn, entry.index)?.data;
                let ahead = &mut Lookahead::new(entry::commands_in(data));
                self.apply_entry(txn, entry, position, data, ahead)
            }
        }
    }

    /// Applies the commands in `data`. Keeps the replies only for the proposals that a client of
    /// this member waits for.
    fn apply_entry<'c>(
        &mut self,
        txn: &mut WriteTxn<'_>,
        entry: &ToApply,
        entry_position: usize,
        data: &Bytes,
        ahead: &mut Lookahead<'c, impl Iterator<Item = (u8, &'c [u8])>>,
    ) -> Result<(), RaftError> {
        if data.is_empty() {
            return Ok(()); // a new leader's first entry
        }
        if let Err(error) = entry::validate(data) {
            // The entry is malformed. All members have the same bytes, so all of them skip it.
            self.notices
                .error(format!("skipping entry {}: {error}", entry.index));
            return Ok(());
        }
        let Ok((header, mut proposals)) = entry::decode(data) else {
            return Ok(());
        };
        if let Some(time) = header.time {
            txn.set_time(time)?;
        }
        let mut proposal = 0;
        while let Ok(Some((count, commands))) = proposals.next_proposal() {
            if let Some(Some(_)) = entry.responders.get(proposal) {
                let mut replies = Vec::with_capacity(count as usize);
                self.apply_commands(txn, commands, ahead, Some(&mut replies))?;
                self.answers.push(ProposalReplies {
                    entry: entry_position,
                    proposal,
                    replies,
                });
            } else {
                self.apply_commands(txn, commands, ahead, None)?;
            }
            proposal += 1;
        }
        Ok(())
    }

    /// Applies the commands of a proposal. Appends their replies to `replies`, if a client
    /// waits for them.
    fn apply_commands<'c>(
        &mut self,
        txn: &mut WriteTxn<'_>,
        mut commands: Commands<'_>,
        ahead: &mut Lookahead<'c, impl Iterator<Item = (u8, &'c [u8])>>,
        mut replies: Option<&mut Vec<Reply>>,
    ) -> Result<(), RaftError> {
        let mut caller = None;
        while let Ok(Some((opcode, body))) = commands.next_command() {
            if opcode != opcode::CALLER {
                self.commands += 1;
                txn.look_ahead(ahead);
            }
            let (command, values) = self.decode(opcode, body);
            let detour = self.failures.enter(self.commands);
            let is_stuck = matches!(detour, Some(Detour::MarkOnly | Detour::Refuse));
            let command = match (command, &caller) {
                // Even the permission may need lost data, and the command may have had it.
                (command, _) if is_stuck && self.is_replayed => command,
                _ if detour == Some(Detour::Refuse) && opcode != opcode::CALLER => {
                    Err(ApiError::StoreDamaged)
                }
                (Ok(command), Some(caller)) => self.permit(txn, command, caller)?,
                (command, _) => command,
            };
            let result = match command {
                Ok(Command::Caller(sent_by)) => {
                    caller = Some(sent_by);
                    continue; // `Command::Caller` has no reply
                }
                Ok(Command::Auth(change)) => self.change_auth(&change),
                Ok(Command::MemberAttributes(attributes)) => self.publish_member(attributes),
                Ok(Command::Alarm(request)) => self.alarm(&request),
                Ok(Command::Quota(quota)) => Ok(self.set_quota(txn, quota)?),
                Ok(_) if self.is_corrupt() => Err(ApiError::Corrupt),
                // The lease expiry was decided in another term. The new leader makes its own
                // decision.
                Ok(Command::LeaseExpire(expire)) if expire.term != self.term => {
                    Err(ApiError::LeaderChanged)
                }
                Ok(Command::LeaseRevoke(_))
                    if is_on(Mutation::RevokeSkipped) && self.commands > 1 =>
                {
                    Ok(CommandResponse::LeaseEnd { more: false })
                }
                Ok(command) => {
                    let reply = match detour {
                        Some(detour) => self.take_detour(txn, opcode, &command, detour)?,
                        None => self.apply_command(txn, &command, &values, replies.is_some())?,
                    };
                    self.count_operation(opcode, reply.result.is_err());
                    if let Some(replies) = &mut replies {
                        replies.push(reply);
                    }
                    continue;
                }
                Err(_) if opcode == opcode::CLUSTER_VERSION => self.raise_version(body),
                Err(_) if opcode == opcode::TOKEN_KEY => Ok(self.replace_key(body, &caller)),
                Err(_) if opcode == opcode::ALLOW_GUESTS && self.follows(Rule::ExplicitGuests) => {
                    Ok(self.allow_guests(body))
                }
                Err(_) if opcode == opcode::V2_PREFIX && self.follows(Rule::V2Prefix) => {
                    Ok(self.set_v2_prefix(txn, body)?)
                }
                Err(_) if opcode == opcode::DATA_ID && self.follows(Rule::DataId) => {
                    txn.put_meta(DATA_ID_RECORD, body)?;
                    Ok(CommandResponse::MemberAttributes)
                }
                Err(error) => Err(error),
            };
            self.count_operation(opcode, result.is_err());
            if let Some(replies) = &mut replies {
                let revision = txn.revision();
                replies.push(Reply { revision, result });
            }
        }
        self.failures.leave();
        Ok(())
    }

    /// Refuses a command that needs damaged data, or applies what is left of it.
    #[cold]
    fn take_detour(
        &mut self,
        txn: &mut WriteTxn<'_>,
        opcode: u8,
        command: &Command<'_>,
        mut detour: Detour,
    ) -> Result<Reply, RaftError> {
        if opcode == opcode::COMPRESSED_TXN {
            detour = Detour::MarkOnly; // `command` lacks the compressed values
        }
        if self.is_replayed {
            let line = "a write in the log needs damaged data, and is replayed without the lost \
                        keys: stop the member and rescue the readable keys with `varve export`";
            self.notices.error(line.to_owned());
        }
        txn.follow(self.members().cluster_version());
        Ok(txn.apply_detour(command, detour, self.is_replayed)?)
    }

    /// Returns a command or its refusal, and its compressed values.
    fn decode<'c>(
        &mut self,
        opcode: u8,
        body: &'c [u8],
    ) -> (Result<Command<'c>, ApiError>, CompressedValues<'c>) {
        if opcode == opcode::COMPRESSED_TXN
            && self.follows(Rule::CompressedTxns)
            && let Some((txn, values)) = CompressedValues::split(body)
        {
            self.decompressed_bytes += Command::saved_bytes(opcode, body);
            return (Ok(Command::Txn(txn)), values);
        }
        let command = Command::decode_body(opcode, body).map_err(|_| ApiError::NotCapable);
        (command, CompressedValues::default())
    }

    fn count_operation(&mut self, opcode: u8, is_refused: bool) {
        let [succeeded, refused] = &mut self.operations[operation(opcode)];
        if is_refused {
            *refused += 1;
        } else {
            *succeeded += 1;
        }
    }

    /// Returns the command, or an error if `caller` lacks the permission for it.
    fn permit<'c>(
        &self,
        txn: &WriteTxn<'_>,
        command: Command<'c>,
        caller: &Caller,
    ) -> Result<Result<Command<'c>, ApiError>, RaftError> {
        let auth = self.auth();
        let needs = |check: &mut Check<'_>| command.needs(check);
        match auth.check(caller, needs, |id, from| txn.lease_key_from(id, from)) {
            Ok(()) => Ok(Ok(command)),
            Err(MvccError::Api(refusal)) => Ok(Err(refusal)),
            Err(error) => Err(error.into()),
        }
    }

    fn change_auth(&mut self, change: &AuthChange) -> Result<CommandResponse, ApiError> {
        let mut auth = self.auth().clone();
        auth.change_at(self.members().cluster_version(), change)?;
        self.changed_auth = Some(auth);
        Ok(CommandResponse::Auth)
    }

    /// Replaces a weak token signing key. With a `caller`, this command directly follows a client's
    /// change of root's password, which has revoked all tokens. Without one, the node itself has
    /// proposed it. From cluster version 8 on, a weak key admits nobody, so its replacement need not
    /// revoke anything else.
    fn replace_key(&mut self, key: &[u8], caller: &Option<Caller>) -> CommandResponse {
        if !self.auth().has_weak_key() {
            return CommandResponse::Auth;
        }
        if self.follows(Rule::PrivateTokenKey) {
            self.change_users().set_key(key);
        } else {
            self.change_users().replace_weak_key(key, caller.is_none());
        }
        if caller.is_none() {
            let line = "a random key signs tokens from now on, and all clients log in again";
            self.notices.info(line.to_owned());
        }
        CommandResponse::Auth
    }

    /// Allows anonymous requests to the v2 API, if the preceding command has enabled authentication.
    /// Only then is that command's `key` the one that signs tokens.
    fn allow_guests(&mut self, key: &[u8]) -> CommandResponse {
        if self.auth().is_enabled() && self.auth().secret() == key {
            self.change_users().open_to_guests(true);
        }
        CommandResponse::Auth
    }

    fn set_v2_prefix(
        &mut self,
        txn: &mut WriteTxn<'_>,
        prefix: &[u8],
    ) -> Result<CommandResponse, RaftError> {
        txn.put_meta(v2_prefix::RECORD, prefix)?;
        let shown = prefix.escape_ascii();
        self.notices
            .info(format!("/v2 has the keys that start with \"{shown}/\""));
        Ok(CommandResponse::MemberAttributes)
    }

    /// Applies a command if it fits into the quota.
    fn apply_command(
        &mut self,
        txn: &mut WriteTxn<'_>,
        command: &Command<'_>,
        values: &CompressedValues<'_>,
        is_awaited: bool,
    ) -> Result<Reply, RaftError> {
        let spare = txn.bytes_in_use() - self.counted_bytes(txn);
        txn.limit_bytes(self.members().max_bytes().saturating_add(spare));
        txn.follow(self.members().cluster_version());
        let reply = if self.is_replayed {
            txn.apply_replayed(command, values, is_awaited)?
        } else {
            txn.apply_with(command, values, is_awaited)?
        };
        if reply.result.is_ok() {
            self.notices.count(command);
        }
        let is_refused = matches!(reply.result, Err(ApiError::NoSpace));
        self.judge_space(txn, is_refused)?;
        Ok(reply)
    }

    /// Returns the bytes that count against the quota, excluding history that can be compacted
    /// early.
    fn counted_bytes(&self, txn: &WriteTxn<'_>) -> u64 {
        if self.members().history_gives_way() {
            txn.live_bytes()
        } else {
            txn.bytes_in_use()
        }
    }

    /// Compacts history early if the quota requires it after a command, then raises or clears the
    /// NOSPACE alarm.
    fn judge_space(&mut self, txn: &mut WriteTxn<'_>, is_refused: bool) -> Result<(), RaftError> {
        let members = self.members();
        if members.history_gives_way() && txn.give_way(members.quota_bytes())? {
            self.notices.early_compactions += 1;
        }
        let members = self.members();
        let in_use = self.counted_bytes(txn);
        let Some(request) = members.due_alarm(in_use, is_refused) else {
            return Ok(());
        };
        if request.action == AlarmAction::Activate {
            let remedy = if members.history_gives_way() {
                "delete keys or raise --quota-backend-bytes"
            } else {
                "compact old revisions or delete keys"
            };
            self.notices.warn(format!(
                "the quota is used up, with {in_use} bytes in use: writes that need space are \
                 refused until a tenth of it is free; {remedy}"
            ));
        }
        let kind = AlarmKind::NoSpace.name();
        self.notices
            .warn(format!("alarm {kind}: {:?}", request.action));
        self.change_members().judge_space(&request);
        Ok(())
    }

    fn set_quota(
        &mut self,
        txn: &mut WriteTxn<'_>,
        quota: Quota,
    ) -> Result<CommandResponse, RaftError> {
        self.change_members().set_quota(quota);
        txn.follow(self.members().cluster_version());
        self.judge_space(txn, false)?;
        Ok(CommandResponse::Quota)
    }

    fn raise_version(&mut self, body: &[u8]) -> Result<CommandResponse, ApiError> {
        let mut members = self.members().clone();
        members.raise_version(body, self.auth())?;
        let before = self.members().cluster_version();
        let after = members.cluster_version();
        if after > before {
            let line = format!("the cluster version rises from {before} to {after}");
            self.notices.info(line);
            if self.auth().is_enabled() {
                self.change_users().rise(before, after);
            }
            if self.auth().allows_guests() {
                let line = "/v2 goes on admitting anonymous requests as the user guest";
                self.notices.info(line.to_owned());
            }
        }
        self.changed = Some(members);
        Ok(CommandResponse::MemberAttributes)
    }

    /// Changes the membership. The leader proposes only valid changes. If one is invalid
    /// nevertheless, all members ignore it.
    fn apply_change(&mut self, index: u64, position: usize, tagged: &Tagged) {
        let members = self.change_members();
        let outcome = members.change(&tagged.change);
        let id = tagged.change.member_id();
        let made = tagged.change.conf_change().map(|kind| (kind, id));
        let learner = tagged.change.replacement();
        let learner = learner.map(|id| (ConfChangeType::AddLearnerNode, id));
        let change = &tagged.change;
        let notices = &mut self.notices;
        notices.promotions += u64::from(outcome.is_ok() && matches!(change, Change::Promote(_)));
        match outcome {
            Ok(()) => notices.info(format!("membership changed at entry {index}: {change}")),
            Err(error) => notices.error(format!(
                "ignoring membership change in entry {index}: {error}"
            )),
        }
        self.changes.push(AppliedChange {
            index,
            origin: tagged.origin,
            number: tagged.number,
            conf: [made, learner].map(|conf| conf.filter(|_| outcome.is_ok())),
        });
        self.outcomes.push((position, outcome));
    }

    /// Returns the members as of the last command.
    fn members(&self) -> &Membership {
        self.changed.as_ref().unwrap_or(self.membership)
    }

    fn change_members(&mut self) -> &mut Membership {
        self.changed.get_or_insert_with(|| self.membership.clone())
    }

    /// Returns whether the cluster version has `rule` as of the last command.
    fn follows(&self, rule: Rule) -> bool {
        self.members().cluster_version().has(rule)
    }

    /// Returns the users and roles as of the last command.
    fn auth(&self) -> &Auth {
        self.changed_auth.as_ref().unwrap_or(self.auth)
    }

    fn change_users(&mut self) -> &mut Auth {
        self.changed_auth.get_or_insert_with(|| self.auth.clone())
    }

    /// Returns whether the CORRUPT alarm is on. Writes are refused then, as in etcd.
    fn is_corrupt(&self) -> bool {
        self.members().is_on(AlarmKind::Corrupt)
    }

    fn alarm(&mut self, request: &AlarmRequest) -> Result<CommandResponse, ApiError> {
        let alarms = self.change_members().alarm(request)?;
        for alarm in &alarms {
            let id = alarm.member_id;
            let name = alarm.kind.name();
            let line = format!("alarm {name} of member {id:x}: {:?}", request.action);
            self.notices.warn(line);
        }
        Ok(CommandResponse::Alarm(AlarmResponse { alarms }))
    }

    fn publish_member(
        &mut self,
        attributes: MemberAttributes,
    ) -> Result<CommandResponse, ApiError> {
        self.change_members().publish(attributes)?;
        Ok(CommandResponse::MemberAttributes)
    }
}
