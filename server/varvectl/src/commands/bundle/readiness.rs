//! Waits for a newly installed member to become ready, and reports why it cannot serve otherwise.

use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use tokio::time::{sleep, timeout};
use varve_client::http::{HttpClient, HttpError, HttpReply, Method};
use varve_client::socket;
use varve_client::tls::{ClientTls, Connector};
use varve_migrate::connection::bundle::tls_files;

use super::settings::{Place, client_url_beside};
use super::{INSTALLED, MEMBER, UNIT, turn_off};
use crate::failure::{CtlResult, bail, failed};
use crate::output::{note, say};
use crate::tuning::{BUNDLE_CLOCK_SKEW_SECONDS, BUNDLE_POLL_INTERVAL, BUNDLE_REQUEST_TIMEOUT};

/// The local node's URLs. They use loopback, because behind NAT a host may be unable to reach its
/// own advertised address.
const OWN_CLIENT_PORT: &str = "https://127.0.0.1:2379";
const OWN_PEER_PORT: &str = "https://127.0.0.1:2380";

/// The effect of an installation on the node.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Change {
    /// The node restarts, and this is the id of its former process.
    Restart {
        process: u32,
    },
    /// The node keeps running, and only loads new files.
    Renewal,
    Other,
}

/// The data with which the node starts.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Past {
    New,
    /// The node has run with a bundle before.
    Member,
    /// The node must serve this restored cluster.
    Restored {
        cluster_id: u64,
    },
}

/// The state of the other hosts.
#[derive(Default)]
struct Survey {
    /// The hosts that are up, and refuse connections. Their bundles are not installed yet.
    awaited: Vec<String>,
    /// Faults that will not resolve by themselves.
    faults: Vec<String>,
    /// Warnings about problems that do not prevent any member from serving.
    remarks: Vec<String>,
    /// The cluster that each host with data belongs to.
    clusters: Vec<(String, String)>,
}

/// Waits until the member is ready, or is waiting only for hosts that have no node yet. The latter is a
/// success only for a new node.
pub(super) async fn wait(place: &Place, change: Change, past: Past, limit: Duration) -> CtlResult {
    let name = &place.name;
    let http = client(Path::new(INSTALLED))?;
    let started = Instant::now();
    loop {
        sleep(BUNDLE_POLL_INTERVAL).await;
        let state = UNIT.property("SubState").map_err(failed)?;
        if ["failed", "dead", "auto-restart"].contains(&&*state) && !is_starting()? {
            bail!(
                "the node of {name} does not run. Its log ends with:\n{}",
                UNIT.journal()
            );
        }
        let is_late = started.elapsed() >= limit;
        let process = UNIT.process().map_err(failed)?;
        if process.is_some_and(|process| change == Change::Restart { process }) {
            if is_late {
                bail!("the former node of {name} is still stopping: run this again");
            }
            continue;
        }
        let readiness = get(&http, OWN_CLIENT_PORT, "/readyz").await;
        // Check both the client port and the peer port, because they reload new certificates
        // independently.
        if readiness.as_ref().is_ok_and(|reply| reply.status == 200)
            && let Ok(members) = get(&http, OWN_PEER_PORT, "/members").await
            && let Some(cluster) = cluster_of(&members)
        {
            check_restored(past, &cluster)?;
            return report_ready(place, &cluster, change, &http).await;
        }
        if readiness.is_err() && !is_late {
            continue;
        }
        let survey = Survey::of(place, &http).await;
        let is_early =
            past == Past::New && survey.clusters.is_empty() && !survey.awaited.is_empty();
        if is_early && survey.faults.is_empty() && readiness.is_ok() {
            survey.print();
            let awaited = survey.awaited.join(", ");
            return say!(
                "{name} waits for {awaited}. Install the bundles there, or open that port if you have."
            );
        }
        // A new cluster forms only when all hosts answer, so stop waiting if there is no cluster
        // yet and a host has a fault.
        if is_late || survey.clusters.is_empty() && !survey.faults.is_empty() {
            survey.print();
            for url in &survey.awaited {
                note!("{url} refuses connections");
            }
            let why = readiness.map_or_else(|error| error.to_string(), |reply| reason(&reply));
            bail!("{name} runs, but is not ready: {why}");
        }
    }
}

/// Fails if another host of the bundle in `folder` runs a cluster.
pub(super) async fn check_no_cluster(place: &Place, folder: &Path) -> CtlResult {
    match Survey::of(place, &client(folder)?).await.clusters.first() {
        Some((url, cluster)) => bail!(
            "{url} runs cluster {cluster}, and a restore would start a second one. To join it, leave out \
             --restore. To replace it, stop all its members, and move their data away"
        ),
        None => Ok(()),
    }
}

/// Turns the node off and fails, if it serves another `cluster` than the restored one.
fn check_restored(past: Past, cluster: &str) -> CtlResult {
    if let Past::Restored { cluster_id } = past
        && u64::from_str_radix(cluster, 16) != Ok(cluster_id)
    {
        turn_off()?;
        bail!(
            "the node served cluster {cluster} instead of the restored {cluster_id:x}, so it is off now. \
             `journalctl -u etcd | grep 'data in'` shows its data directory"
        );
    }
    Ok(())
}

/// Fails if the node is ready, and its cluster has a quorum only with it because other voters are down.
pub(super) async fn check_quorum_stays(place: &Place) -> CtlResult {
    // Without an installed bundle, the node is in no cluster of these hosts.
    let Ok(http) = client(Path::new(INSTALLED)) else {
        return Ok(());
    };
    let readiness = get(&http, OWN_CLIENT_PORT, "/readyz").await;
    if !readiness.is_ok_and(|reply| reply.status == 200) {
        return Ok(());
    }
    let Ok(reply) = get(&http, OWN_PEER_PORT, "/members").await else {
        return Ok(());
    };
    let members: Vec<serde_json::Value> = serde_json::from_slice(&reply.body).unwrap_or_default();
    let voters = members.iter().filter(|it| it["isLearner"] != true);
    let urls = Vec::from_iter(voters.filter_map(|it| it["peerURLs"][0].as_str()));
    let mut down = Vec::new();
    for url in urls.iter().filter(|it| **it != place.peer_url) {
        let other = get(&http, url, "/members").await;
        if other.ok().and_then(|it| cluster_of(&it)) != cluster_of(&reply) {
            down.push(*url);
        }
    }
    let staying = urls.len().saturating_sub(down.len() + 1);
    if !down.is_empty() && staying <= urls.len() / 2 {
        bail!(
            "the bundle needs a restart of {}, which would cost the cluster its quorum while {} is down: \
             repair or remove that member first, or add --force",
            place.name,
            down.join(", ")
        );
    }
    Ok(())
}

/// Returns whether systemd's start job for the node is still pending.
fn is_starting() -> CtlResult<bool> {
    Ok(!UNIT.property("Job").map_err(failed)?.is_empty())
}

/// Reports that the local member is ready. Fails if another host has a fault, because the cluster
/// then has less redundancy than it seems. A renewal only warns, so that it reaches the other hosts.
async fn report_ready(place: &Place, own: &str, change: Change, http: &HttpClient) -> CtlResult {
    let name = &place.name;
    let mut survey = Survey::of(place, http).await;
    for url in &survey.awaited {
        let advice = "install its bundle, start its node, or open that port";
        survey
            .remarks
            .push(format!("{url} refuses connections: {advice}"));
    }
    for (url, other) in survey.clusters.iter().filter(|(_, other)| other != own) {
        let advice = "stop the wrong one, and move its data away";
        survey.faults.push(format!(
            "{name} is in cluster {own}, but {url} is in {other}: {advice}"
        ));
    }
    survey.print();
    say!("{name} serves cluster {own} at {}", place.client_url)?;
    if !survey.faults.is_empty() && change != Change::Renewal {
        bail!("{name} does not work together with all other hosts");
    }
    Ok(())
}

impl Survey {
    async fn of(place: &Place, http: &HttpClient) -> Self {
        let mut survey = Self::default();
        for url in &place.others {
            survey.add(url, http).await;
        }
        survey
    }

    async fn add(&mut self, url: &str, http: &HttpClient) {
        let advice = "check that address, and that no firewall closes the port";
        let connection = socket::connect(url.trim_start_matches("https://"));
        match timeout(BUNDLE_REQUEST_TIMEOUT, connection).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
                return self.awaited.push(url.to_owned());
            }
            Ok(Err(error)) => return self.faults.push(format!("{url}: {error}: {advice}")),
            Err(_) => return self.faults.push(format!("{url} does not answer: {advice}")),
        }
        // Retry once, and treat a timeout as no fault: between two stages of its startup, a node
        // closes its connections and is slow to answer.
        let mut reply = get(http, url, "/members").await;
        if reply
            .as_ref()
            .is_err_and(|it| !matches!(it, HttpError::Timeout { .. }))
        {
            sleep(BUNDLE_POLL_INTERVAL).await;
            reply = get(http, url, "/members").await;
        }
        let reply = match reply {
            Ok(reply) => reply,
            Err(error @ HttpError::Timeout { .. }) => return self.remarks.push(error.to_string()),
            Err(error) => return self.faults.push(error.to_string()),
        };
        if let Some(ahead) = seconds_ahead(&reply).filter(|it| it.abs() > BUNDLE_CLOCK_SKEW_SECONDS)
        {
            let side = if ahead > 0 { "ahead of" } else { "behind" };
            let seconds = ahead.abs();
            (self.remarks).push(format!(
                "the clock at {url} is {seconds} s {side} this host's: run NTP on both"
            ));
        }
        match cluster_of(&reply) {
            Some(cluster) => self.clusters.push((url.to_owned(), cluster)),
            // Print the other host's reason for having no cluster yet. Only that host can tell
            // whether this host's port is unreachable from outside.
            None => self.remarks.push(format!("{url} says: {}", reason(&reply))),
        }
        if let Err(error) = get(http, &client_url_beside(url), "/version").await {
            self.remarks
                .push(format!("{error}: clients need that port"));
        }
    }

    fn print(&self) {
        for line in self.remarks.iter().chain(&self.faults) {
            note!("{line}");
        }
    }
}

/// Returns a client with the member's certificate from the bundle in `folder`.
fn client(folder: &Path) -> CtlResult<HttpClient> {
    let options = ClientTls {
        files: tls_files(folder, MEMBER),
        ..ClientTls::default()
    };
    let mut http = HttpClient::new(BUNDLE_REQUEST_TIMEOUT);
    http.tls = Some(Connector::new(options).map_err(failed)?);
    Ok(http)
}

async fn get(http: &HttpClient, url: &str, path: &str) -> Result<HttpReply, HttpError> {
    http.send(Method::GET, &format!("{url}{path}"), "", String::new())
        .await
}

/// Returns the cluster id in a reply of `/members`, or `None` if the request was not successful.
fn cluster_of(reply: &HttpReply) -> Option<String> {
    let id = reply.header("x-etcd-cluster-id");
    id.filter(|_| reply.status == 200).map(str::to_owned)
}

fn seconds_ahead(reply: &HttpReply) -> Option<i64> {
    let time = DateTimeParser::new().parse_timestamp(reply.header("date")?);
    Some(time.ok()?.as_second() - Timestamp::now().as_second())
}

/// Returns the reason in a reply of `/readyz` or `/members`.
fn reason(reply: &HttpReply) -> String {
    let json: serde_json::Value = serde_json::from_slice(&reply.body).unwrap_or_default();
    if let Some(message) = json["message"].as_str() {
        return message.to_owned();
    }
    let text = String::from_utf8_lossy(&reply.body);
    Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix("[-]"))).join("; ")
}
