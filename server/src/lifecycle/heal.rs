//! Heals a damaged member: the cluster replaces it by a fresh member that starts without
//! data. The files on disk are handled by `varve_raft::Healing`.
//!
//! The damaged member repeatedly asks the members that it knows to replace it. A running
//! member passes the request to the leader. The leader replaces the member once it has
//! not heard from it for an election timeout and the remaining voters are a quorum.
//!
//! The request is safe to repeat. The fresh id is added at most once, and until then this
//! member has no replica, so it cannot vote.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::sleep;
use varve_engine::backend::BackendError;
use varve_engine::engines::memory;
use varve_raft::{Damaged, Healing, Membership, RaftError};

use crate::config::Config;
use crate::lifecycle::error::NodeError;
use crate::lifecycle::first_start::JoinError;
use crate::lifecycle::ports::Ports;
use crate::lifecycle::standby::StandbyPorts;
use crate::members::StandbyNotice;
use crate::members::peer_client::{
    self, ChangeRequest, MemberReport, PeerAnswer, ReplaceError, ReplaceRequest,
};
use crate::net::tls::Dialer;
use crate::telemetry::log_limit::WaitLog;
use crate::tuning::HEAL_RETRY_INTERVAL;

/// Advice appended to the status message of a member with corrupt data, if the other voters are too few to
/// form a quorum without it, as in a cluster of two.
const NEVER_A_QUORUM: &str = ", which is impossible without this member. If the other member \
is intact, it has every acknowledged write: stop it and start it once with --force-new-cluster, \
so that it continues alone; then add this member again with `varvectl member add`. Otherwise \
restore a snapshot into new data directories with `varvectl snapshot restore`";

/// Returns the peer URLs of the other members in `--initial-cluster`.
fn others(config: &Config) -> Vec<String> {
    let own = config.peer_urls();
    let mut urls = config.listed_peer_urls();
    urls.retain(|url| !own.contains(url));
    urls
}

/// Fails if a change of `--engine` explains an error at startup. An engine from another crate may
/// mistake the files of other engines for corrupt files.
pub(crate) fn check_engine(
    config: &Config,
    engine_before: Option<&str>,
    error: &NodeError,
) -> Result<(), RaftError> {
    let requested = config.engine.name();
    let is_unexplained = match error {
        NodeError::Raft(RaftError::Engine(BackendError::WrongEngine { .. })) => false,
        NodeError::Raft(RaftError::Engine(_)) => true,
        NodeError::Raft(RaftError::Inconsistent(_)) => requested == memory::NAME,
        _ => false,
    };
    match engine_before {
        Some(owner) if is_unexplained && owner != requested && owner != memory::NAME => {
            Err(RaftError::Engine(BackendError::WrongEngine {
                path: config.data_dir.clone(),
                owner: owner.to_owned(),
                requested: requested.to_owned(),
            }))
        }
        _ => Ok(()),
    }
}

/// Returns whether an error at startup means corrupt files.
///
/// Two errors count as corruption only at startup. A log that contradicts itself or the store has
/// lost records. A store that seems to belong to another engine has a corrupt header, unless that
/// engine was in use here.
pub(crate) fn is_damage_at_start(
    config: &Config,
    engine_before: Option<&str>,
    error: &RaftError,
) -> bool {
    match error {
        RaftError::Inconsistent(_) => true,
        RaftError::Engine(BackendError::Foreign { .. }) => {
            engine_before == Some(config.engine.name())
        }
        error => error.is_damage(),
    }
}

/// Records durably that the member is damaged. `known` are peer URLs of other members, in addition
/// to those in the settings and in the files. Fails if the member cannot or must not heal.
pub(crate) fn begin(
    config: &Config,
    raft: &varve_raft::Config,
    damaged: Option<Damaged>,
    known: Vec<String>,
    found: &str,
) -> Result<(), NodeError> {
    // Cut off the end of the message, which addresses an operator who repairs the files by hand.
    let found = found.split(". Nothing was changed").next().unwrap_or(found);
    let refused = |why: &str| NodeError::Damaged {
        found: found.to_owned(),
        why: why.to_owned(),
    };
    if !config.auto_heal {
        return Err(refused(
            "Nothing was changed. Automatic healing is off (--auto-heal=false): start the member \
             without that flag, or replace it: `varvectl member remove` its id, `varvectl member \
             add`, and start it on an empty data directory with --initial-cluster-state existing",
        ));
    }
    let Some(damaged) = damaged else {
        return Err(refused(
            "The files no longer tell which member this is. Move everything out of the data \
             directory and start the member again, so that it is replaced as a whole. A sole member \
             would then be empty: restore a snapshot, or rescue its keys with `varve export`",
        ));
    };
    let known = known.into_iter().chain(others(config));
    let healing = Healing::begin(raft, damaged, found, known)?;
    if healing.peer_urls.is_empty() {
        healing.call_off(raft)?;
        return Err(refused(
            "Nothing was changed. There is no other member to heal from: restore a snapshot into \
             another data directory with `varvectl snapshot restore`, or rescue the readable keys \
             with `varve export --from DATA_DIR --to FILE`",
        ));
    }
    tracing::error!(
        "member {:x} is damaged: {found}. It will be replaced by member {:x}, a learner that gets \
         its vote when it has caught up",
        healing.damaged_id,
        healing.fresh_id
    );
    Ok(())
}

/// Moves the damaged files aside and waits until the cluster has replaced this member.
/// Meanwhile the ports report the reason.
///
/// If the member was removed from the cluster, and the node has `--join`, the data directory has no
/// member afterwards.
pub(crate) async fn replace_member(
    config: &Config,
    raft: &varve_raft::Config,
    healing: &Healing,
    ports: &Ports,
) -> Result<(), NodeError> {
    if healing.is_finished(raft)? {
        return Ok(healing.finish(raft, &Membership::default())?);
    }
    let damaged = healing.damaged_id;
    let fresh = healing.fresh_id;
    let aside = healing.set_aside(raft)?;
    tracing::warn!(
        "member {damaged:x} will be replaced by {fresh:x}; the damaged files are in {}",
        aside.display()
    );
    let notice = StandbyNotice::healing(&config.name, healing);
    let standby = StandbyPorts::open(ports, &notice, config);
    let members = wait_until_replaced(config, healing, &notice, &ports.dialer).await;
    drop(standby);
    let Some(members) = members.map_err(|error| NodeError::Join(error.to_string()))? else {
        tracing::warn!(
            "member {damaged:x} was removed from the cluster, so this node joins as a new member"
        );
        return Ok(healing.call_off(raft)?);
    };
    healing.finish(raft, &members)?;
    tracing::warn!("member {damaged:x} is replaced by {fresh:x}, which is catching up");
    Ok(())
}

/// Waits until the cluster has replaced this member, and returns the new membership. If the member
/// was removed instead, returns `None` with `--join`, and fails otherwise.
async fn wait_until_replaced(
    config: &Config,
    healing: &Healing,
    notice: &Arc<StandbyNotice>,
    dialer: &Dialer,
) -> Result<Option<Membership>, JoinError> {
    let peer_urls = config.peer_urls();
    let request = ChangeRequest::Replace(ReplaceRequest {
        cluster_id: format!("{:x}", healing.cluster_id),
        damaged_id: format!("{:x}", healing.damaged_id),
        fresh_id: format!("{:x}", healing.fresh_id),
        name: config.name.clone(),
        peer_urls: peer_urls.clone(),
    });
    let mut urls: BTreeSet<String> = healing.peer_urls.iter().cloned().collect();
    urls.extend(others(config));
    let mut log = WaitLog::default();
    for round in 0.. {
        let survey = PeerSurvey::run(&urls, healing, dialer).await;
        for report in &survey.running {
            let others = report.members.members();
            let others = others.filter(|member| member.peer_urls != peer_urls);
            urls.extend(others.flat_map(|member| member.peer_urls.iter().cloned()));
        }
        let mut waits_for = survey.waits_for(healing, round);
        // The log message is rate-limited by `waits_for` alone. The answer to the replacement
        // request is left out, because a different member is asked in each round.
        let is_due = log.pass(&waits_for);
        if let Some(report) = survey.next_to_ask(round) {
            match peer_client::change(dialer, &report.url, &request).await {
                Ok(report) if report.members.get(healing.fresh_id).is_some() => {
                    return Ok(Some(report.members));
                }
                Ok(report) => {
                    waits_for = format!("{} does not know of the replacement yet", report.url)
                }
                Err(ReplaceError::Removed(_)) if config.formation.is_set() => return Ok(None),
                Err(ReplaceError::Removed(why)) => {
                    return Err(JoinError::RemovedWhileDamaged {
                        id: healing.damaged_id,
                        damage: healing.reason.clone(),
                        why,
                    });
                }
                Err(ReplaceError::Refused(why)) => {
                    waits_for = format!("{} refuses the replacement: {why}", report.url);
                }
                Err(ReplaceError::NotYet(why)) => {
                    waits_for += &format!("; {} says: {why}", report.url);
                }
            }
        }
        notice.wait_for(waits_for);
        if is_due {
            tracing::warn!("{}", notice.reason());
        }
        sleep(HEAL_RETRY_INTERVAL).await;
    }
    unreachable!("the loop has no other end")
}

/// The answers of the other members in one round.
#[derive(Default)]
struct PeerSurvey {
    /// Running members of the same cluster.
    running: Vec<MemberReport>,
    /// The peer URLs of the other members that report damaged data of their own.
    damaged: Vec<String>,
    /// URLs of members that do not answer.
    silent: Vec<String>,
    /// URL and cluster id of members of another cluster.
    foreign: Vec<(String, u64)>,
}

impl PeerSurvey {
    async fn run(urls: &BTreeSet<String>, healing: &Healing, dialer: &Dialer) -> Self {
        let mut survey = Self::default();
        for (url, answer) in peer_client::survey(dialer, urls.iter().cloned().collect()).await {
            match answer {
                Ok(PeerAnswer::Running(report)) if report.cluster_id == healing.cluster_id => {
                    survey.running.push(report);
                }
                Ok(PeerAnswer::Running(report)) => survey.foreign.push((url, report.cluster_id)),
                Ok(PeerAnswer::Healing(_)) => survey.damaged.push(url),
                Ok(PeerAnswer::New(..)) | Err(_) => survey.silent.push(url),
            }
        }
        // A member that was started with `--force-new-cluster` has removed this member. It is asked
        // only if no running member still lists this one.
        let ids = [healing.damaged_id, healing.fresh_id];
        let knows = |report: &MemberReport| ids.iter().any(|id| report.members.get(*id).is_some());
        if survey.running.iter().any(knows) {
            survey.running.retain(knows);
        }
        survey
    }

    /// Returns the member to ask in this round. The members are asked in turn, since one of them
    /// may know no leader.
    fn next_to_ask(&self, round: usize) -> Option<&MemberReport> {
        self.running.get(round.checked_rem(self.running.len())?)
    }

    /// Describes what the replacement waits for, judging from the answers.
    fn waits_for(&self, healing: &Healing, round: usize) -> String {
        let mut text = match self.next_to_ask(round) {
            None => "it waits for another member of the cluster to answer".to_owned(),
            Some(report) => {
                let voters: Vec<_> = report.members.voters().collect();
                let quorum = voters.len() / 2 + 1;
                let is_up = |urls: &[String]| self.running.iter().any(|it| urls.contains(&it.url));
                let up = voters.iter().filter(|voter| is_up(&voter.peer_urls));
                let up = up.filter(|voter| voter.id != healing.damaged_id).count();
                let advice = if voters.len() <= quorum {
                    NEVER_A_QUORUM
                } else {
                    ""
                };
                format!(
                    "it waits to be replaced: this needs {quorum} of {} voters, and {up} \
                     answer{advice}",
                    voters.len()
                )
            }
        };
        for (what, urls) in [
            ("also damaged", &self.damaged),
            ("no answer from", &self.silent),
        ] {
            if !urls.is_empty() {
                text += &format!("; {what}: {}", urls.join(", "));
            }
        }
        for (url, cluster) in &self.foreign {
            text += &format!("; {url} belongs to another cluster, {cluster:x}");
        }
        text
    }
}
