//! Requests about the members and the leader.

use std::sync::Arc;

use varve_protocol::{
    Empty, Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberUpdateRequest, Request, WireError,
};
use varve_raft::{Change, Membership, identity, parse_urls, wall_clock};
use varve_types::ApiError;

use super::{Answer, Guarded, Service, ask};
use crate::members::peer_client;
use crate::telemetry::audit::Origin;

impl Service {
    /// Returns the members as of the last applied entry.
    pub fn members(&self) -> MemberListResponse {
        listed(&self.node.members())
    }

    /// Makes another member the leader.
    pub(crate) async fn move_leader(&self, to: u64) -> Answer<Empty> {
        ask(|responder| self.node.move_leader(to, responder)).await?;
        Ok((self.own_header(), Empty))
    }

    /// Changes the membership on behalf of another node, or on this member's own initiative. The
    /// outcome goes to the audit log, unless the change only has to wait for other members. In that
    /// case, the caller retries.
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
    /// Lists the members. Unless `linearizable` is set, this member answers from its local state.
    pub(crate) async fn list_members(&self, list: MemberListRequest) -> Answer<MemberListResponse> {
        if list.linearizable {
            return (self.read_short(&Request::MemberList(list), |_| Ok(self.members()))).await;
        }
        Ok((self.own_header(), self.members()))
    }

    /// Adds a member. A voter that never starts could break the quorum, so the new member begins as
    /// a learner.
    pub(crate) async fn add_member(&self, add: &MemberAddRequest) -> Answer<MemberAddResponse> {
        let peer_urls = checked(&add.peer_urls)?;
        let known = self.node.members();
        // Member ids are derived from the current second. The id of a member that was removed in
        // this second must not be reused.
        let id = (wall_clock()..)
            .map(|seconds| identity::added_member_id(&peer_urls, seconds))
            .find(|id| !known.is_removed(*id));
        let new = varve_raft::Member {
            id: id.unwrap_or_default(),
            peer_urls,
            is_learner: true,
            is_promotable: !add.is_learner,
            ..varve_raft::Member::default()
        };
        let member = one(&new);
        let (header, MemberListResponse { members }) = self.change(Change::Add(new)).await?;
        Ok((header, MemberAddResponse { member, members }))
    }

    /// Changes the peer URLs of a member.
    pub(crate) async fn update_member(
        &self,
        update: &MemberUpdateRequest,
    ) -> Answer<MemberListResponse> {
        let id = update.id;
        let peer_urls = checked(&update.peer_urls)?;
        self.change(Change::Update { id, peer_urls }).await
    }

    /// Executes a membership change, and returns the resulting member list.
    pub(crate) async fn change(&self, change: Change) -> Answer<MemberListResponse> {
        let is_promotion = matches!(change, Change::Promote(_));
        let members = ask(|responder| self.node.change(change, responder)).await;
        if let (true, Err(error)) = (is_promotion, &members) {
            self.metrics.count_failed_promotion(error);
        }
        Ok((self.own_header(), listed(&*members?)))
    }

    /// Makes a member the leader. A follower forwards the request to the present leader.
    pub(crate) async fn move_leader_or_forward(&self, to: u64) -> Answer<Empty> {
        let leader = self.node.status().leader;
        if leader == self.identity.member_id {
            return self.move_leader(to).await;
        }
        let members = self.node.members();
        let leader = members.get(leader).ok_or(ApiError::NoLeader)?;
        peer_client::move_leader(&self.cluster.dialer, &leader.peer_urls, to).await?;
        Ok((self.own_header(), Empty))
    }
}

fn listed(members: &Membership) -> MemberListResponse {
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
