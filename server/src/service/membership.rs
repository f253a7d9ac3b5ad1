//! Requests that change the membership or the leader, and the check for requests that
//! this member refuses.

use std::sync::Arc;

use varve_protocol::{Member, MemberAddResponse, MemberListResponse, Request, WireError, opcode};
use varve_raft::{Change, Membership, Responder, identity, parse_urls, wall_clock};
use varve_types::ApiError;

use crate::audit::Origin;
use crate::service::{Guarded, Service, ask};

/// A change of the membership or the leader.
enum Step {
    Change(Change),
    MoveLeader(u64),
}

impl Step {
    /// Returns the id of the member that it adds, or 0.
    fn added(&self) -> u64 {
        match self {
            Self::Change(Change::Add(member)) => member.id,
            _ => 0,
        }
    }
}

impl Service {
    /// Returns an error if this member must refuse the request. A stopping member refuses
    /// everything but status requests. A learner also answers logins, serializable ranges and
    /// snapshots.
    pub fn refusal(&self, opcode: u8, body: &[u8]) -> Option<WireError> {
        let is_about_this_node = matches!(opcode, opcode::HELLO | opcode::PING | opcode::STATUS);
        if is_about_this_node {
            return None;
        }
        if self.is_draining() {
            return Some(WireError::shutting_down());
        }
        // A corrupt member does not serve its data, but still answers questions about
        // itself.
        let is_about_state = matches!(
            opcode,
            opcode::RANGE
                | opcode::TXN
                | opcode::WATCH
                | opcode::SNAPSHOT
                | opcode::SNAPSHOT_SINCE
                | opcode::SPACE
                | opcode::LEADER
                | opcode::HISTORY
                | opcode::REVISION_AT
        );
        if is_about_state && self.node.is_corrupt() {
            return Some(ApiError::Corrupt.into());
        }
        let is_serializable_range =
            opcode == opcode::RANGE && body.first().is_some_and(|bits| bits & 1 != 0);
        let is_local = matches!(
            opcode,
            opcode::SNAPSHOT
                | opcode::SNAPSHOT_SINCE
                | opcode::SNAPSHOT_CREDIT
                | opcode::SPACE
                | opcode::AUTHENTICATE
        );
        let is_answered = is_serializable_range || is_local;
        (self.node.is_learner() && !is_answered).then(|| ApiError::NotSupportedForLearner.into())
    }

    /// Starts a change of the membership or the leader. `responder` gets the id of the member that it
    /// adds, or 0, and returns who is told.
    pub(crate) fn change(
        &self,
        request: &Request<'_>,
        responder: impl FnOnce(u64) -> Responder<Arc<Membership>>,
    ) -> Result<(), WireError> {
        let step = self.step(request)?;
        let added = step.added();
        self.start(step, responder(added));
        Ok(())
    }

    fn start(&self, step: Step, responder: Responder<Arc<Membership>>) {
        match step {
            Step::Change(change @ Change::Promote(_)) => {
                let metrics = Arc::clone(&self.metrics);
                let counted = Responder::new(move |outcome: Result<Arc<Membership>, ApiError>| {
                    if let Err(error) = &outcome {
                        metrics.count_failed_promotion(error);
                    }
                    responder.respond(outcome);
                });
                self.node.change(change, counted);
            }
            Step::Change(change) => self.node.change(change, responder),
            Step::MoveLeader(to) => self.node.move_leader(to, responder),
        }
    }

    /// Returns the step that a request stands for.
    fn step(&self, request: &Request<'_>) -> Result<Step, WireError> {
        let change = match request {
            Request::MemberAdd(add) => {
                let peer_urls = checked(&add.peer_urls)?;
                // Ids depend on the current second. A member removed in this same second
                // must not come back.
                let members = self.node.members();
                let id = (wall_clock()..)
                    .map(|seconds| identity::added_member_id(&peer_urls, seconds))
                    .find(|id| !members.is_removed(*id));
                // A voter that never starts could cost the quorum. So every member begins as a
                // learner.
                Change::Add(varve_raft::Member {
                    id: id.unwrap_or_default(),
                    peer_urls,
                    is_learner: true,
                    is_promotable: !add.is_learner,
                    ..varve_raft::Member::default()
                })
            }
            Request::MemberRemove(remove) => Change::Remove(remove.id),
            Request::MemberUpdate(update) => {
                let peer_urls = checked(&update.peer_urls)?;
                let id = update.id;
                Change::Update { id, peer_urls }
            }
            Request::MemberPromote(promote) => Change::Promote(promote.id),
            Request::MoveLeader(to) => return Ok(Step::MoveLeader(to.id)),
            _ => return Err(WireError::internal("the request changes no member")),
        };
        Ok(Step::Change(change))
    }

    /// Returns the members as of the last applied entry.
    pub fn members(&self) -> MemberListResponse {
        listed(&self.node.members())
    }

    /// Changes the members for another node, or of this member's own accord. The audit log gets the
    /// outcome, unless the change only has to wait for other members: then the caller tries again.
    pub(crate) async fn change_for(
        &self,
        origin: &Arc<Origin>,
        change: Change,
    ) -> Result<Arc<Membership>, ApiError> {
        let log = self.audit.as_ref();
        let pending = log.map(|log| log.begin_change(origin, &change));
        let changed = ask(|responder| self.node.change(change, responder)).await;
        match (pending, &changed) {
            (Some(pending), Err(ApiError::Unhealthy | ApiError::NotEnoughStarted)) => {
                pending.forget();
            }
            (Some(pending), Err(error)) => pending.end(Some(error)),
            (Some(pending), Ok(_)) => pending.end(None),
            (None, _) => {}
        }
        changed
    }
}

impl Guarded {
    /// Carries out a change of the membership or the leader. Returns the members after it, and
    /// the id of the one that it has added, or 0.
    pub(crate) async fn change_now(
        &self,
        request: &Request<'_>,
    ) -> Result<(Arc<Membership>, u64), WireError> {
        let step = self.step(request)?;
        let added = step.added();
        let members = ask(|responder| self.start(step, responder)).await?;
        Ok((members, added))
    }
}

/// Returns the members after the one with the id `added` was added.
pub(crate) fn with_added(members: &Membership, added: u64) -> MemberAddResponse {
    MemberAddResponse {
        // The member may have been removed again already. Then only its id is known.
        member: members.get(added).map_or_else(
            || Member {
                id: added,
                ..Member::default()
            },
            one,
        ),
        members: listed(members).members,
    }
}

/// Returns the members for a client.
pub(crate) fn listed(members: &Membership) -> MemberListResponse {
    MemberListResponse {
        members: members.members().map(one).collect(),
    }
}

fn one(member: &varve_raft::Member) -> Member {
    Member {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}

/// Parses and sorts the URLs, as the member's id is computed from them.
fn checked(urls: &[String]) -> Result<Vec<String>, WireError> {
    if urls.iter().any(|url| url.contains(',')) {
        return Err(ApiError::MemberBadUrls.into());
    }
    parse_urls(&urls.join(",")).map_err(|_| ApiError::MemberBadUrls.into())
}
