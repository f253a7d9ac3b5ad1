//! The leader sets the key prefix of `/v2`.
//!
//! | the cluster | its prefix |
//! |---|---|
//! | has only members whose flags name the same prefix | that prefix, with the exception below |
//! | has a prefix | stays |
//! | is upgraded, and may have used `/v2` | is empty, so that its clients see the same keys as before |
//! | is any other | the default |
//!
//! 0.5.0 ignored the flag, so it may have stood there while `/v2` used the shared keys. Such a cluster
//! leaves them only for the default, which no earlier flag names.

use tokio::task::spawn_blocking;
use varve_engine::mvcc::MvccError;
use varve_raft::v2_prefix::{DEFAULT, may_be_used, stored};
use varve_types::{ApiError, Rule, opcode};

use super::agreement::Answers;
use crate::service::{Service, propose_own};

/// Why the cluster does not have the prefix that it should have.
#[derive(Debug, thiserror::Error)]
pub(super) enum PrefixObstacle {
    #[error("cannot read the key prefix of /v2: {0}")]
    Read(#[from] MvccError),
    #[error("cannot set the key prefix of /v2 yet: {0}")]
    Propose(#[from] ApiError),
    #[error(
        "/v2 keeps the keys that start with \"{kept}/\", because not all members name \"{wanted}/\" in \
         --experimental-enable-v2v3: give all members the same flags"
    )]
    OtherFlags { kept: String, wanted: String },
    #[error(
        "/v2 keeps sharing its keys with the other APIs, because \"{wanted}/\" in \
         --experimental-enable-v2v3 would hide them: remove the flag, or name {DEFAULT} on all members"
    )]
    Shared { wanted: String },
}

/// Proposes the prefix that the cluster should have, unless it has it.
pub(super) async fn set(service: &Service, answers: &Answers) -> Result<(), PrefixObstacle> {
    if !service.node.members().cluster_version().has(Rule::V2Prefix) {
        return Ok(());
    }
    let current = stored(&service.node.view())?;
    let own = service.cluster.wishes.v2_prefix.as_deref();
    let is_common = named(service, answers).all(|prefix| prefix == own);
    let is_shared = current.as_deref().is_none_or(<[u8]>::is_empty);
    let wanted = match own.filter(|_| is_common) {
        Some(common @ ("" | DEFAULT)) => common,
        None if current.is_some() => return Ok(()),
        _ if is_shared && has_used_v2(service).await => "",
        common => common.unwrap_or(DEFAULT),
    };
    if current.as_deref() != Some(wanted.as_bytes()) {
        propose_own(&service.node, opcode::V2_PREFIX, wanted.as_bytes()).await?;
    }
    Ok(())
}

/// Fails if the flags of a member name another prefix than the cluster has.
pub(super) fn check_flags(service: &Service, answers: &Answers) -> Result<(), PrefixObstacle> {
    let Some(kept) = stored(&service.node.view())? else {
        return Ok(());
    };
    let mut prefixes = named(service, answers).flatten();
    match prefixes.find(|prefix| prefix.as_bytes() != kept) {
        Some(wanted) if kept.is_empty() && wanted != DEFAULT => Err(PrefixObstacle::Shared {
            wanted: wanted.to_owned(),
        }),
        Some(wanted) => Err(PrefixObstacle::OtherFlags {
            kept: String::from_utf8_lossy(&kept).into_owned(),
            wanted: wanted.to_owned(),
        }),
        None => Ok(()),
    }
}

/// Returns the prefix in the flags of each member, or `None` if it names none or has not answered.
fn named<'a>(service: &'a Service, answers: &'a Answers) -> impl Iterator<Item = Option<&'a str>> {
    let others = answers.iter().map(|(_, it)| it.as_ref()?.wishes.as_ref());
    let all = others.chain([Some(&service.cluster.wishes)]);
    all.map(|wishes| wishes?.v2_prefix.as_deref())
}

/// Returns whether clients may have used `/v2` while it had no prefix. In a new cluster they have not:
/// their requests wait for the prefix, which precedes the first quota.
async fn has_used_v2(service: &Service) -> bool {
    if service.node.members().quota().is_none() && service.lifecycle.began_empty {
        return false;
    }
    let view = service.node.view();
    let auth = service.node.auth();
    let found = spawn_blocking(move || may_be_used(&view, &auth)).await;
    found.unwrap_or(true)
}
