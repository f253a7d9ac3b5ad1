//! Decides what a node without a data directory does: form a cluster, join one, or heal.
//!
//! The node asks the members in `--initial-cluster` first. With `--initial-cluster-state existing`
//! it learns its id from them. With `new` it must not form a second cluster beside a running one. A
//! founding member of a cluster starts as with `new`, even if its flags say `existing`. With
//! `--join`, `formation` decides.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use varve_raft::identity::have_same_founders;
use varve_raft::{Damaged, InitialCluster, Member};

use crate::config::{ClusterState, Config};
use crate::lifecycle::first_start::{EarlierStarts, JoinError, has_run};
pub(crate) use crate::lifecycle::first_start::{FirstStart, LostMember};
use crate::lifecycle::formation;
use crate::lifecycle::peer_hosts::with_urls_of;
use crate::lifecycle::ports::Ports;
use crate::lifecycle::standby::StandbyPorts;
use crate::members::peer_client::{self, Asked, Certainty, MemberReport, PeerAnswer};
use crate::members::{Directory, StandbyNotice};
use crate::net::tls::Dialer;
use crate::tuning::{
    JOIN_FIRST_ANSWER_TIMEOUT, JOIN_LOG_INTERVAL, JOIN_MISMATCH_TIMEOUT, JOIN_POLL_INTERVAL,
    PEER_DNS_TIMEOUT,
};

/// Returns how this node starts. Fails if it must not start at all.
pub(crate) async fn plan_first_start(
    config: &Config,
    ports: &Ports,
    history: EarlierStarts,
) -> Result<FirstStart, JoinError> {
    if let Some(directory) = Directory::new(config) {
        return formation::plan_first_start(config, &directory, ports, history).await;
    }
    let cluster = &config.initial_cluster;
    let verify = cluster.verify(&config.listed_name, &config.peer_urls());
    match config.initial_cluster_state {
        // The replica reports the invalid flags when it starts.
        ClusterState::New if verify.is_err() => Ok(FirstStart::Form),
        ClusterState::New => start_new(config, ports).await,
        ClusterState::Existing => {
            verify?;
            if is_founder(config, &ports.dialer).await {
                start_new(config, ports).await
            } else {
                start_existing(config, &ports.dialer).await
            }
        }
    }
}

/// Returns whether this node is a founding member of the cluster that the others have formed or are
/// forming. Many setup guides start the last founder with `existing`.
///
/// A cluster's id is derived from its founding members, so a member that was added later does not
/// match.
async fn is_founder(config: &Config, dialer: &Dialer) -> bool {
    let token = &config.initial_cluster_token;
    let Ok(formed) = config.initial_cluster.membership(token) else {
        return false;
    };
    let mut members = formed.members();
    let Some(own) = members.find(|member| member.name == config.listed_name) else {
        return false;
    };
    let started = Instant::now();
    let others = loop {
        let others = ask_members(config, dialer).await;
        let is_answered = !others.running.is_empty() || !others.forming.is_empty();
        if is_answered || started.elapsed() >= JOIN_FIRST_ANSWER_TIMEOUT {
            break others;
        }
        sleep(JOIN_POLL_INTERVAL).await;
    };
    let has_own = |report: &MemberReport| {
        have_same_founders(report.cluster_id, formed.cluster_id())
            && report.members.get(own.id).is_some()
    };
    if others.running.is_empty() {
        return others.forming.contains(&formed.cluster_id());
    }
    others.running.iter().all(has_own)
}

/// Waits until it is certain that this member has never run before.
///
/// A member that has lost its data directory may have voted and acknowledged writes. If
/// it started anew, it could vote twice in one term, and acknowledged writes could be
/// lost. It is certainly new if a member that has seen every committed entry says so, or
/// if a quorum of members holds only the bootstrap entry.
async fn start_new(config: &Config, ports: &Ports) -> Result<FirstStart, JoinError> {
    let token = &config.initial_cluster_token;
    let formed = config.initial_cluster.membership(token)?;
    let cluster_id = formed.cluster_id();
    let own = formed
        .members()
        .find(|member| member.name == config.listed_name);
    let (Some(own), count) = (own, formed.members().count()) else {
        return Ok(FirstStart::Form); // The replica reports the invalid flags at its start.
    };
    if count == 1 {
        return Ok(FirstStart::Form);
    }
    let notice = StandbyNotice::new_member(&config.name, cluster_id, own.id);
    let _ports = StandbyPorts::open(ports, &notice, config);
    let others: Vec<_> = formed.members().filter(|one| one.id != own.id).collect();
    let mut new_ids = BTreeSet::new();
    let mut logged = Instant::now();
    loop {
        let ask = |other| ask_any_url(&ports.dialer, other);
        let answers = join_all(others.iter().copied().map(ask)).await;
        let mut running = Vec::new();
        let mut silent = Vec::new();
        for (other, answer) in others.iter().zip(answers) {
            let id = other.id;
            match answer {
                Some(Ok(PeerAnswer::Running(report))) => running.push((id, report)),
                Some(Ok(PeerAnswer::New(..))) => drop(new_ids.insert(id)),
                Some(Ok(PeerAnswer::Healing(_))) => silent.push((id, "it heals".to_owned())),
                Some(Err(error)) => silent.push((id, error.to_string())),
                None => silent.push((id, "it has no URL".to_owned())),
            }
        }
        let conflict = two_clusters(running.iter().map(|(_, report)| report));
        let mut is_restored = false;
        for (id, report) in running {
            is_restored |= report.cluster_id != cluster_id && is_meant(&report, cluster_id);
            let seen = match &conflict {
                Some(conflict) => Seen::Unsure(conflict.to_string()),
                None => judge(config, own, cluster_id, &report).await?,
            };
            match seen {
                Seen::Enough(start) => return Ok(start),
                Seen::New => drop(new_ids.insert(id)),
                Seen::Unsure(why) => silent.push((id, why)),
            }
        }
        if new_ids.len() >= count / 2 && !is_restored {
            return Ok(FirstStart::Form);
        }
        silent.retain(|(id, _)| !new_ids.contains(id));
        let silent = silent.iter().filter_map(|(id, why)| {
            let other = others.iter().find(|other| other.id == *id)?;
            Some(format!("{} ({why})", other.peer_urls.join(", ")))
        });
        let silent: Vec<_> = silent.collect();
        notice.wait_for(format!(
            "it waits for a quorum of new members, or for a member that has a leader, to be \
             certain that it has not lost its data directory; not found at {}",
            silent.join(", ")
        ));
        if logged.elapsed() >= JOIN_LOG_INTERVAL {
            tracing::warn!("{}", notice.reason());
            logged = Instant::now();
        }
        sleep(JOIN_POLL_INTERVAL).await;
    }
}

/// Returns whether the reported cluster is the one that this node's flags describe. `listed` is the
/// cluster id derived from those flags. A restored or imported cluster may have another id, and
/// then matches if the reporting member's flags give `listed` too.
fn is_meant(report: &MemberReport, listed: u64) -> bool {
    have_same_founders(report.cluster_id, listed)
        || report.stamp.is_some_and(|it| it.listed == listed)
}

/// Whether this member has run before, according to a running member's answer.
enum Seen {
    /// The running member's answer decides how this member starts.
    Enough(FirstStart),
    /// The running member is new, too.
    New,
    /// The running member's answer is inconclusive. Holds the reason.
    Unsure(String),
}

async fn judge(
    config: &Config,
    own: &Member,
    cluster_id: u64,
    report: &MemberReport,
) -> Result<Seen, JoinError> {
    // A cluster id mismatch is not final: a cluster may be rebuilt in place, member by member, so
    // the reporting member may be replaced soon.
    if !is_meant(report, cluster_id) {
        return Ok(Seen::Unsure(format!(
            "cluster ID mismatch: the flags describe cluster {cluster_id:x}, but it belongs to cluster \
             {:x}; to join that one, add this member with `varvectl member add` and start it with \
             --initial-cluster-state existing",
            report.cluster_id
        )));
    }
    // A member that was removed and then added again joins even if `--initial-cluster-state` is
    // `new`, because the pods of a StatefulSet always have the same flags.
    if report.members.get(own.id).is_none()
        && let Some(start) = join_if_listed(config, report, Instant::now()).await
    {
        return start.map(Seen::Enough);
    }
    if let Some(start) = check_own_entry(own, report)? {
        return Ok(Seen::Enough(start));
    }
    let is_restored = report.cluster_id != cluster_id;
    Ok(match report.certainty {
        // Join instead of bootstrapping, because the id of a restored cluster differs from the id
        // that is derived from the flags.
        Certainty::Confirmed if is_restored => {
            Seen::Enough(FirstStart::Join(report.joining(own.id)))
        }
        Certainty::Confirmed => Seen::Enough(FirstStart::Form),
        _ if is_restored => Seen::Unsure(
            "it was restored from a backup and has no leader: restore this member from the same \
             backup"
                .to_owned(),
        ),
        Certainty::BootstrapOnly => Seen::New,
        Certainty::Unconfirmed => Seen::Unsure("it has no leader".to_owned()),
    })
}

/// Returns advice if some of the members were restored from a backup, and others still belong to the
/// former cluster.
fn two_clusters<'r>(reports: impl Iterator<Item = &'r MemberReport>) -> Option<JoinError> {
    let mut reports = reports.peekable();
    let first = *reports.peek()?;
    let other = reports.find(|other| {
        other.cluster_id != first.cluster_id
            && have_same_founders(other.cluster_id, first.cluster_id)
    })?;
    Some(JoinError::TwoClusters {
        url: first.url.clone(),
        id: first.cluster_id,
        other_url: other.url.clone(),
        other_id: other.cluster_id,
    })
}

/// Returns the plan by which this member joins the reported cluster, or `None` if that cluster's
/// members differ from `--initial-cluster`. The timeout for resolving host names counts from
/// `started`.
async fn join_if_listed(
    config: &Config,
    report: &MemberReport,
    started: Instant,
) -> Option<Result<FirstStart, JoinError>> {
    let members = &report.members;
    let deadline = started + PEER_DNS_TIMEOUT;
    let listed = with_urls_of(members, &config.initial_cluster, deadline).await;
    let is_member = listed.matches(members).is_ok();
    is_member.then(|| join_as_listed(&listed, &config.listed_name, report))
}

/// Checks this member's entry in the membership that a running member reports. Returns the plan to
/// heal if the entry shows that this member has run before, and `None` if it does not. Fails if
/// there is no entry.
fn check_own_entry(own: &Member, report: &MemberReport) -> Result<Option<FirstStart>, JoinError> {
    let found = &report.cluster_id;
    let members = &report.members;
    // Match by peer URLs too, because the replacement for a damaged member does not have the id
    // that is derived from the flags.
    let mut here = members.members();
    let here = here.find(|member| member.id == own.id || member.peer_urls == own.peer_urls);
    match here {
        Some(member) if member.id != own.id || has_run(member) => {
            let lost = lost_member(member.id, *found);
            Ok(Some(FirstStart::Heal(lost)))
        }
        Some(_) => Ok(None),
        None => Err(JoinError::Removed {
            id: own.id,
            cluster_id: *found,
        }),
    }
}

/// Returns the answer of the first URL that answers, or the last error. Returns `None` if the
/// member has no URL.
async fn ask_any_url(dialer: &Dialer, member: &Member) -> Option<Asked> {
    let mut last = None;
    for url in &member.peer_urls {
        last = Some(peer_client::confirmed_members(dialer, url).await);
        if matches!(last, Some(Ok(_))) {
            break;
        }
    }
    last
}

fn lost_member(id: u64, cluster_id: u64) -> LostMember {
    let reason = format!(
        "member {id:x} of cluster {cluster_id:x} has already been bootstrapped, but its data-dir \
         is empty, so the writes that it acknowledged are missing; use the former --data-dir, or \
         replace it: `varvectl member remove {id:x}`, `varvectl member add`, and start it with \
         --initial-cluster-state existing"
    );
    let damaged = Damaged {
        cluster_id,
        member_id: id,
    };
    LostMember {
        damaged,
        reason,
        others: Vec::new(),
    }
}

async fn start_existing(config: &Config, dialer: &Dialer) -> Result<FirstStart, JoinError> {
    let started = Instant::now();
    loop {
        let others = ask_members(config, dialer).await;
        let Some(first) = others.running.first() else {
            return Err(JoinError::NoReport {
                reasons: others.errors,
                advice: same_name(&config.initial_cluster),
            });
        };
        if let Some(conflict) = two_clusters(others.running.iter()) {
            return Err(conflict);
        }
        let is_late = started.elapsed() >= JOIN_MISMATCH_TIMEOUT;
        for report in &others.running {
            if let Some(start) = join_if_listed(config, report, started).await {
                return start;
            }
        }
        if is_late {
            let listed = &config.initial_cluster;
            return Err(JoinError::Mismatch {
                difference: mismatch(listed, first),
                advice: same_name(listed),
            });
        }
        sleep(JOIN_POLL_INTERVAL).await;
    }
}

/// Returns a hint if a name in `--initial-cluster` has several URLs, because they then all belong
/// to one member.
fn same_name(listed: &InitialCluster) -> String {
    let found = listed.members().find(|(_, urls)| urls.len() > 1);
    found.map_or_else(String::new, |(name, urls)| {
        format!(
            "; --initial-cluster has the same name {name:?} for {}: if these are different members, \
             give each its own name, there and in --name",
            urls.join(" and ")
        )
    })
}

/// Finds this member in the reported membership by its peer URLs.
fn join_as_listed(
    listed: &InitialCluster,
    own_name: &str,
    report: &MemberReport,
) -> Result<FirstStart, JoinError> {
    let own = listed.members().find(|(name, _)| *name == own_name);
    let own_urls = own.map(|(_, urls)| urls);
    let is_own = |member: &&Member| Some(&member.peer_urls[..]) == own_urls;
    let Some(own) = report.members.members().find(is_own) else {
        // Unreachable, because `matches` has found each listed member's URLs in the report.
        return Err(JoinError::Mismatch {
            difference: mismatch(listed, report),
            advice: String::new(),
        });
    };
    if has_run(own) {
        return Ok(FirstStart::Heal(lost_member(own.id, report.cluster_id)));
    }
    Ok(FirstStart::Join(report.joining(own.id)))
}

/// Formats etcd's error for flags that do not match the cluster.
fn mismatch(listed: &InitialCluster, report: &MemberReport) -> String {
    let members: Vec<_> = report
        .members
        .members()
        .map(|member| {
            format!(
                "&{{ID:{:x} RaftAttributes:{{PeerURLs:[{}] IsLearner:{}}} Attributes:{{Name:{} \
                 ClientURLs:[{}]}}}}",
                member.id,
                member.peer_urls.join(" "),
                member.is_learner,
                member.name,
                member.client_urls.join(" ")
            )
        })
        .collect();
    let why = listed.matches(&report.members).err();
    format!(
        "error validating peerURLs {{ClusterID:{:x} Members:[{}] RemovedMemberIDs:[]}}: {}",
        report.cluster_id,
        members.join(" "),
        why.map_or_else(String::new, |why| why.to_string())
    )
}

/// The answers of the other members in `--initial-cluster`.
#[derive(Default)]
struct Others {
    /// Each running member's view of the cluster, in the order of `--initial-cluster`.
    running: Vec<MemberReport>,
    /// The cluster ids reported by peers that have no data yet and are about to bootstrap a cluster.
    forming: Vec<u64>,
    /// One error message for each peer URL that could not be queried or whose member is not running yet.
    errors: Vec<String>,
}

/// Asks all other members in `--initial-cluster` at once.
async fn ask_members(config: &Config, dialer: &Dialer) -> Others {
    let mut others = Others::default();
    for (url, answer) in peer_client::survey(dialer, config.listed_peer_urls()).await {
        match answer {
            Ok(PeerAnswer::Running(answer)) => others.running.push(answer),
            Ok(answer) => {
                others.errors.push(format!("{url} does not run yet"));
                if let PeerAnswer::New(cluster_id, _) = answer {
                    others.forming.push(cluster_id);
                }
            }
            Err(error) => others.errors.push(format!("{url}: {error}")),
        }
    }
    others
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::peer_client::tests::report;

    #[test]
    fn an_initial_cluster_mismatch_is_reported_with_etcds_error_message() {
        let listed = InitialCluster::parse("a=http://h:1,a=http://h:2").unwrap();
        let text = mismatch(&listed, &report());
        assert_eq!(
            text,
            "error validating peerURLs {ClusterID:cdf818194e3a8c32 Members:[&{ID:7 \
             RaftAttributes:{PeerURLs:[http://h:1 http://h:2] IsLearner:false} Attributes:{Name:a \
             ClientURLs:[http://h:3]}} &{ID:ffffffffffffffff \
             RaftAttributes:{PeerURLs:[http://i:1] IsLearner:true} Attributes:{Name: \
             ClientURLs:[]}}] RemovedMemberIDs:[]}: member count is unequal"
        );
        let listed = InitialCluster::parse("a=http://h:1,a=http://h:2,b=http://j:1").unwrap();
        assert!(mismatch(&listed, &report()).ends_with(
            ": PeerURLs: no match found for existing member (ffffffffffffffff, http://i:1)"
        ));
    }
}
