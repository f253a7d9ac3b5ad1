//! The members agree on the cluster version, the key prefix of `/v2`, the quota, a random key for
//! tokens, and a random id for their data.
//!
//! Each member proposes a higher cluster version once all members support it. The leader proposes
//! the quota that keeps the most history, so the flags of one member never remove history that the
//! others keep.
//!
//! A member that has never run does not count unless it answers. If it turns out to be of an earlier
//! release, the handshake refuses it.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::timeout;
use varve_client::Backoff;
use varve_engine::mvcc::MvccError;
use varve_protocol::WireError;
use varve_raft::{Auth, DATA_ID_RECORD, Member, Membership};
use varve_types::{ApiError, ClusterVersion, Command, Quota, Rule, opcode};

use super::v2_prefix::{self, PrefixObstacle};
use crate::login::{LoginError, random_bytes};
use crate::members::{Features, Wishes, peer_client};
use crate::service::{Guarded, Service, ask, propose_own, random_id};
use crate::telemetry::log_limit::LogLimit;
use crate::tuning::{AGREEMENT_BACKOFF_MAX, AGREEMENT_BACKOFF_MIN, MAINTENANCE_WARNING_INTERVAL};

/// The features that each other member has reported, or `None` if it did not answer.
pub(super) type Answers = Vec<(u64, Option<Features>)>;

/// Asks the other members for their features and settings. Returns `None` unless a quorum answers.
pub(super) async fn ask_members(service: &Service) -> Option<Answers> {
    // Catch up with a linearizable read first. A lagging member may not know all other members, or
    // which of them have ever run.
    ask(|responder| service.node.read(responder)).await.ok()?;
    let members = service.node.members();
    let others = members
        .members()
        .filter(|it| it.id != service.identity.member_id);
    // A move keeps the client URLs of etcd's members, so before the first agreement they prove nothing.
    let has_agreed = members.quota().is_some();
    let asked = join_all(others.map(|member| async move {
        let answer = peer_client::features(&service.cluster.dialer, &member.peer_urls).await;
        let has_run = has_agreed && !member.client_urls.is_empty();
        (answer.is_some() || has_run).then_some((member.id, answer))
    }));
    let answers: Answers = asked.await.into_iter().flatten().collect();
    let has_answered = |voter: &&Member| {
        let is_its = |(id, answer): &(u64, Option<_>)| *id == voter.id && answer.is_some();
        voter.id == service.identity.member_id || answers.iter().any(is_its)
    };
    if 2 * members.voters().filter(has_answered).count() <= members.voters().count() {
        // An earlier round may have set it.
        let _ = service.lifecycle.cannot_agree.set(());
        return None;
    }
    Some(answers)
}

/// Runs the background task that negotiates cluster-wide settings. Any member may raise the cluster
/// version. Only the leader sets the quota and replaces the token key.
pub(super) async fn run(service: Arc<Service>) {
    let node = &service.node;
    let warnings = LogLimit::new(MAINTENANCE_WARNING_INTERVAL);
    let situation = || {
        (
            node.status().leader,
            node.members(),
            node.auth().allowed_version(),
            node.auth().has_weak_key(),
        )
    };
    let disconnects = || service.metrics.peers.total(|peer| &peer.disconnects);
    let mut backoff = Backoff::new(AGREEMENT_BACKOFF_MIN, AGREEMENT_BACKOFF_MAX);
    // The count of peer disconnects at the last complete negotiation. A member's flags and release
    // change only at a restart, which raises that count.
    let mut agreed_at = None;
    loop {
        let seen = situation();
        let (leader, members, allowed, _) = &seen;
        let leads = *leader == service.identity.member_id;
        let may_rise = members.cluster_version() < *allowed;
        let lost = disconnects();
        if *leader != 0 && (leads || may_rise) && agreed_at != Some(lost) {
            match agree(&service, leads, *allowed).await {
                Ok(is_complete) => agreed_at = is_complete.then_some(lost),
                Err(obstacle) if backoff.is_at_max() && warnings.pass().is_some() => {
                    tracing::warn!("{obstacle}");
                }
                Err(_) => {}
            }
        }
        let changed = node.until(|| situation() != seen);
        if timeout(backoff.advance(), changed).await.is_ok() {
            backoff.reset();
            agreed_at = None;
        }
    }
}

/// Why the cluster does not yet have the cluster version, quota or token key that this member
/// wants.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("cannot raise the cluster version yet: {error}")]
    RaiseVersion { error: ApiError },
    #[error(
        "the cluster version stays at {version}, because member {id:x} does not answer or runs an \
         earlier release: start, upgrade or remove it"
    )]
    MemberBehind { version: ClusterVersion, id: u64 },
    #[error(transparent)]
    NewKey(#[from] LoginError),
    #[error("cannot replace the key for tokens yet: {error}")]
    ReplaceKey { error: ApiError },
    #[error("cannot read the id of the data: {0}")]
    ReadDataId(#[from] MvccError),
    #[error("cannot set the id of the data yet: {error}")]
    SetDataId { error: ApiError },
    #[error(transparent)]
    Prefix(#[from] PrefixObstacle),
    #[error("cannot set the quota yet: {error}")]
    SetQuota { error: WireError },
    #[error(
        "the cluster keeps a quota of {bytes} bytes with --early-compaction={is_early}, because \
         another member has other flags than this one, or does not tell them: give all members \
         the same flags"
    )]
    OtherFlags { bytes: u64, is_early: bool },
}

/// Runs one round of the negotiation. Returns whether all members have answered, or the reason why
/// it cannot complete.
async fn agree(
    service: &Arc<Service>,
    leads: bool,
    allowed: ClusterVersion,
) -> Result<bool, Obstacle> {
    let Some(answers) = ask_members(service).await else {
        if leads {
            // Logins wait for the key, which needs no answer of another member.
            replace_weak_key(service).await?;
        }
        return Ok(false);
    };
    let mut obstacle = raise_version(service, &answers, allowed).await;
    // The first quota tells that the version and the prefix are set.
    if leads && !matches!(obstacle, Some(Obstacle::RaiseVersion { .. })) {
        obstacle = replace_weak_key(service).await.err().or(obstacle);
        obstacle = set_data_id(service).await.err().or(obstacle);
        v2_prefix::set(service, &answers).await?;
        obstacle = obstacle.or(set_quota(service, &answers).await);
        let flags = v2_prefix::check_flags(service, &answers);
        obstacle = obstacle.or(flags.err().map(Obstacle::from));
    }
    let answered = answers
        .iter()
        .filter(|(_, answer)| answer.is_some())
        .count();
    obstacle.map_or(
        Ok(answered + 1 == service.node.members().members().count()),
        Err,
    )
}

/// Raises the cluster version as far as all members support. Returns why it stays below `allowed`.
async fn raise_version(
    service: &Service,
    answers: &Answers,
    allowed: ClusterVersion,
) -> Option<Obstacle> {
    let current = service.node.members().cluster_version();
    let follows = |answer: &Option<Features>| answer.as_ref().map_or(current, Features::follows);
    let lowest = answers.iter().map(|(id, it)| (follows(it), *id)).min();
    let (version, id) = lowest.unwrap_or((allowed, 0));
    if version.min(allowed) > current {
        let body = [version.min(allowed).0];
        if let Err(error) = propose_own(&service.node, opcode::CLUSTER_VERSION, &body).await {
            return Some(Obstacle::RaiseVersion { error });
        }
    }
    (version.max(current) < allowed).then(|| Obstacle::MemberBehind {
        version: version.max(current),
        id,
    })
}

/// Replaces the key that signs auth tokens with a random key, if the current one is weak.
async fn replace_weak_key(service: &Service) -> Result<(), Obstacle> {
    let node = &service.node;
    if !node.auth().has_weak_key() {
        return Ok(());
    }
    let key = random_bytes(Auth::KEY_BYTES)?;
    let replaced = propose_own(node, opcode::TOKEN_KEY, &key).await;
    replaced.map_err(|error| Obstacle::ReplaceKey { error })
}

/// Gives the data a random id, unless it has got one in this cluster. A restored cluster has another
/// cluster id than its source, and so gets a new one.
async fn set_data_id(service: &Service) -> Result<(), Obstacle> {
    let node = &service.node;
    let cluster_id = service.identity.cluster_id.to_le_bytes();
    let stored = node.view().meta(DATA_ID_RECORD)?;
    let has_one = stored.is_some_and(|id| id.starts_with(&cluster_id));
    if has_one || !node.members().cluster_version().has(Rule::DataId) {
        return Ok(());
    }
    let id = [cluster_id, random_id().to_le_bytes()].concat();
    let set = propose_own(node, opcode::DATA_ID, &id).await;
    set.map_err(|error| Obstacle::SetDataId { error })
}

/// Proposes the quota that results from all members' settings, unless it is already set. Returns
/// the error if that fails, or the reason why the quota differs from this member's flags.
async fn set_quota(service: &Arc<Service>, answers: &Answers) -> Option<Obstacle> {
    let members = service.node.members();
    let own = &service.cluster.wishes;
    let others = answers
        .iter()
        .map(|(_, answer)| answer.as_ref()?.wishes.as_ref());
    let (bytes, is_early) = common_quota(own, others, &members);
    let gives_way = is_early && bytes > 0;
    let mut quota = Quota {
        member_id: service.identity.member_id,
        bytes: bytes.min(Quota::GIVES_WAY - 1),
    };
    if (members.quota(), members.history_gives_way()) != (Some(quota), gives_way) {
        quota.bytes |= if gives_way { Quota::GIVES_WAY } else { 0 };
        if let Err(error) = Guarded::for_node(service)
            .write(&Command::Quota(quota))
            .await
        {
            return Some(Obstacle::SetQuota { error });
        }
    }
    (bytes != own.quota_bytes || bytes > 0 && is_early != own.early_compaction)
        .then_some(Obstacle::OtherFlags { bytes, is_early })
}

/// Returns the largest quota that a member wants, and whether all want early compaction. A member
/// that does not report its settings is taken to want the current quota.
fn common_quota<'w>(
    own: &Wishes,
    others: impl Iterator<Item = Option<&'w Wishes>>,
    members: &Membership,
) -> (u64, bool) {
    let of = |wishes: &Wishes| (wishes.quota_bytes, wishes.early_compaction);
    let set = members
        .quota()
        .map(|it| (it.bytes, members.history_gives_way()));
    let others = others.filter_map(|wishes| wishes.map(of).or(set));
    others.fold(of(own), |(most, all), (bytes, is_early)| {
        let is_unlimited = most == 0 || bytes == 0;
        (
            if is_unlimited { 0 } else { most.max(bytes) },
            all && is_early,
        )
    })
}
