//! Asks other members over HTTP: before this node has a replica, and for their load.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use varve_etcd_api::json;
use varve_etcd_api::own::MemberLoad;
use varve_raft::{Joining, Member, Membership};
use varve_types::ClusterVersion;

use crate::config::Url;
use crate::members::{Candidate, Features};
use crate::net::tls::Dialer;
use crate::tuning::{MEMBER_CHANGE_TIMEOUT, MEMBER_LIST_TIMEOUT, MEMBER_LOAD_TIMEOUT};

/// Limit for the length of an answer.
const MAX_BYTES: u64 = 2 << 20;

/// A running member's view of its cluster.
#[derive(Debug, Clone)]
pub(crate) struct MemberReport {
    pub(crate) url: String,
    pub(crate) cluster_id: u64,
    pub(crate) members: Membership,
    pub(crate) certainty: Certainty,
}

impl MemberReport {
    /// Returns the start of a member that joins this cluster.
    pub(crate) fn joining(&self, member_id: u64) -> Joining {
        Joining {
            cluster_id: self.cluster_id,
            member_id,
            members: self.members.clone(),
        }
    }
}

/// The header that says that the member has found damage. Release 8597b81 chooses its successor by it.
pub(crate) const DAMAGED_HEADER: &str = "x-varve-damaged";

/// The header with the highest cluster version that the asking node follows.
pub(crate) const FOLLOWS_HEADER: &str = "x-varve-follows";

/// How reliable a member's list of members is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Certainty {
    /// The member holds only the bootstrap entry and has not taken part in anything yet.
    BootstrapOnly,
    /// A linearizable read has shown that the list includes every earlier committed
    /// change.
    Confirmed,
    /// The list may lag behind.
    Unconfirmed,
}

impl Certainty {
    /// The HTTP header that carries the certainty of a member list.
    pub(crate) const HEADER: &str = "x-varve-members";

    /// Returns the value of the header.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::BootstrapOnly => "bare",
            Self::Confirmed => "confirmed",
            Self::Unconfirmed => "unconfirmed",
        }
    }
}

/// The answer at a peer URL.
#[derive(Debug, Clone)]
pub(crate) enum PeerAnswer {
    /// A running member.
    Running(MemberReport),
    /// A damaged member that heals. Holds its fresh id.
    Healing(u64),
    /// A node that has no data directory yet. Holds the id of the cluster that it will form. With
    /// `--join` it describes itself.
    New(u64, Option<Candidate>),
}

/// The answer at a peer URL, or the reason why there is none.
pub(crate) type Asked = Result<PeerAnswer, String>;

/// The body of a request to add this node.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct JoinRequest {
    /// The id that the member will have, in hexadecimal.
    pub(crate) id: String,
    #[serde(rename = "peerURLs")]
    pub(crate) peer_urls: Vec<String>,
}

/// The body of a request to replace a damaged member.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct ReplaceRequest {
    /// The cluster's id. Ids are hexadecimal text, because many JSON readers lose digits of numbers above
    /// 2^53.
    pub(crate) cluster_id: String,
    pub(crate) damaged_id: String,
    pub(crate) fresh_id: String,
    pub(crate) name: String,
    #[serde(rename = "peerURLs")]
    pub(crate) peer_urls: Vec<String>,
}

pub(crate) enum ChangeRequest {
    Join(JoinRequest),
    Replace(ReplaceRequest),
}

/// Why the asked member did not change the members.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) enum ReplaceError {
    /// The replacement may succeed later.
    NotYet(String),
    /// The replacement will not succeed.
    Refused(String),
    /// The damaged member has been removed by an operator.
    Removed(String),
}

/// Asks for the members.
pub(crate) async fn members(dialer: &Dialer, url: &str) -> Asked {
    ask(dialer, url, "GET /members").await
}

/// Asks for the members at all URLs at once. Returns each URL with its answer.
pub(crate) async fn survey(dialer: &Dialer, urls: Vec<String>) -> Vec<(String, Asked)> {
    let answers = join_all(urls.iter().map(|url| members(dialer, url))).await;
    urls.into_iter().zip(answers).collect()
}

/// Asks for the members after a linearizable read. The answer says whether the read
/// succeeded.
pub(crate) async fn confirmed_members(dialer: &Dialer, url: &str) -> Asked {
    ask(dialer, url, "GET /members?confirm=true").await
}

/// Asks for the members, and for a promise to stay while member `id` leaves. Without the
/// promise the list is not confirmed.
pub(crate) async fn promise_to_stay(dialer: &Dialer, url: &str, id: u64) -> Asked {
    let request = format!("GET /members?confirm=true&leaves={id:x}");
    ask(dialer, url, &request).await
}

async fn ask(dialer: &Dialer, url: &str, request: &str) -> Asked {
    let answer = exchange(dialer, url, request, "", MEMBER_LIST_TIMEOUT).await?;
    parse(url, &answer).ok_or_else(|| "no list of members".to_owned())
}

/// Asks how busy the member with these URLs is.
pub(crate) async fn load(dialer: &Dialer, urls: &[String]) -> Result<MemberLoad, String> {
    let read = |body: String| {
        let mut loads = json::read_all(body.as_bytes());
        match (loads.next(), loads.next()) {
            (Some(load), None) if body.starts_with('{') => load.map_err(|error| error.to_string()),
            _ => Err("it answers with something else than an object".to_owned()),
        }
    };
    first_answer(dialer, urls, "GET /load", read).await
}

/// Asks which tokens the member with these URLs has seen lately.
pub(crate) async fn token_uses(dialer: &Dialer, urls: &[String]) -> Result<String, String> {
    first_answer(dialer, urls, "GET /tokens", Ok).await
}

/// Asks whether the member with these URLs has left the key of a lock to its client, as it was written
/// at `revision`. A member that does not answer has not.
pub(crate) async fn is_settled(dialer: &Dialer, urls: &[String], revision: i64) -> bool {
    let request = format!("GET /settled?{revision}");
    let answer = first_answer(dialer, urls, &request, Ok).await;
    answer.is_ok_and(|body| body == "true")
}

/// Asks the member with these URLs for its features. Returns `None` if it does not answer.
pub(crate) async fn features(dialer: &Dialer, urls: &[String]) -> Option<Features> {
    for url in urls {
        if let Ok(answer) = exchange(dialer, url, "GET /features", "", MEMBER_LOAD_TIMEOUT).await {
            return Some(Features::parse(status_and_body(&answer)?.1));
        }
    }
    None
}

/// Asks a member at one URL after the other, until `read` takes the answer.
async fn first_answer<T>(
    dialer: &Dialer,
    urls: &[String],
    request: &str,
    read: impl Fn(String) -> Result<T, String>,
) -> Result<T, String> {
    let mut problem = "it has no peer URL".to_owned();
    for url in urls {
        match get(dialer, url, request).await.and_then(&read) {
            Ok(answer) => return Ok(answer),
            Err(error) => problem = format!("{url}: {error}"),
        }
    }
    Err(problem)
}

async fn get(dialer: &Dialer, url: &str, request: &str) -> Result<String, String> {
    let answer = exchange(dialer, url, request, "", MEMBER_LOAD_TIMEOUT).await?;
    match status_and_body(&answer).unwrap_or_default() {
        (200, body) => Ok(body.to_owned()),
        (status, _) => Err(format!("it answers with status {status}")),
    }
}

/// Asks the cluster for a change of its members. Returns the new membership.
pub(crate) async fn change(
    dialer: &Dialer,
    url: &str,
    request: &ChangeRequest,
) -> Result<MemberReport, ReplaceError> {
    let (path, body) = match request {
        ChangeRequest::Join(it) => ("POST /members/join", serde_json::to_string(it)),
        ChangeRequest::Replace(it) => ("POST /members/replace", serde_json::to_string(it)),
    };
    let body = body.unwrap_or_default();
    let answer = exchange(dialer, url, path, &body, MEMBER_CHANGE_TIMEOUT).await;
    let answer = answer.map_err(ReplaceError::NotYet)?;
    if let Some(PeerAnswer::Running(report)) = parse(url, &answer) {
        return Ok(report);
    }
    let (status, body) = status_and_body(&answer).unwrap_or((0, ""));
    let message = serde_json::from_str(body).map(|body: Message| body.message);
    let message = message.unwrap_or_else(|_| format!("it answers with status {status}"));
    Err(match status {
        410 => ReplaceError::Removed(message),
        400..=499 => ReplaceError::Refused(message),
        _ => ReplaceError::NotYet(message),
    })
}

async fn exchange(
    dialer: &Dialer,
    url: &str,
    request: &str,
    body: &str,
    limit: Duration,
) -> Result<String, String> {
    let url = Url::parse(url)?;
    let authority = url.authority();
    let length = body.len();
    let follows = ClusterVersion::NEWEST;
    let exchange = async {
        let mut stream = dialer.connect(&url).await?;
        // HTTP 1.0, so that the answer is not chunked and ends with the connection.
        let request = format!(
            "{request} HTTP/1.0\r\nHost: {authority}\r\nContent-Length: {length}\r\n\
             {FOLLOWS_HEADER}: {follows}\r\nConnection: close\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        let mut answer = Vec::new();
        stream.take(MAX_BYTES).read_to_end(&mut answer).await?;
        Ok::<_, std::io::Error>(answer)
    };
    let answer = timeout(limit, exchange).await;
    let answer = answer.map_err(|_| format!("no answer within {limit:?}"))?;
    let answer = answer.map_err(|error| error.to_string())?;
    String::from_utf8(answer).map_err(|error| error.to_string())
}

fn status_and_body(answer: &str) -> Option<(u16, &str)> {
    let (head, body) = answer.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body))
}

/// Parses an answer. Returns `None` if it is neither a list of members nor the status of
/// a standby node.
fn parse(url: &str, answer: &str) -> Option<PeerAnswer> {
    let (status, body) = status_and_body(answer)?;
    let (head, _) = answer.split_once("\r\n\r\n")?;
    let header = |wanted: &str| {
        head.lines().find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.eq_ignore_ascii_case(wanted).then(|| value.trim())
        })
    };
    let cluster_id = header("x-etcd-cluster-id").and_then(|id| u64::from_str_radix(id, 16).ok());
    if status == 503 {
        let body: Message = serde_json::from_str(body).ok()?;
        let id = |text: &str| u64::from_str_radix(text, 16).ok();
        if let Some(new_id) = &body.new_id {
            let cluster_id = cluster_id.unwrap_or(0);
            let Some(name) = body.name else {
                return Some(PeerAnswer::New(cluster_id, None));
            };
            let candidate = Candidate {
                id: id(new_id)?,
                name,
                promised_to: match &body.promised_to {
                    Some(promised) => Some(id(promised)?),
                    None => None,
                },
                was_member: body.was_member,
            };
            return Some(PeerAnswer::New(cluster_id, Some(candidate)));
        }
        return id(&body.fresh_id?).map(PeerAnswer::Healing);
    }
    if status != 200 {
        return None;
    }
    let certainty = header(Certainty::HEADER).unwrap_or_default();
    let known = [Certainty::BootstrapOnly, Certainty::Confirmed];
    let certainty = known.into_iter().find(|known| known.name() == certainty);
    let list: Vec<MemberJson> = serde_json::from_str(body).ok()?;
    let mut members = Membership::default();
    for mut member in list {
        member.peer_urls.sort_unstable();
        members.insert(Member {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_urls,
            client_urls: member.client_urls,
            is_learner: member.is_learner,
            ..Member::default()
        });
    }
    Some(PeerAnswer::Running(MemberReport {
        url: url.to_owned(),
        cluster_id: cluster_id?,
        members,
        certainty: certainty.unwrap_or(Certainty::Unconfirmed),
    }))
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct Message {
    message: String,
    fresh_id: Option<String>,
    new_id: Option<String>,
    /// The node's name. Only a node with `--join` sends it, and `promised_to` and `was_member`.
    name: Option<String>,
    promised_to: Option<String>,
    #[serde(default)]
    was_member: bool,
}

/// A member as etcd's `/members` shows it, with the fields in etcd's order.
#[derive(Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub(crate) struct MemberJson {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", skip_serializing_if = "Vec::is_empty")]
    client_urls: Vec<String>,
}

impl From<&Member> for MemberJson {
    fn from(member: &Member) -> Self {
        Self {
            id: member.id,
            peer_urls: member.peer_urls.clone(),
            is_learner: member.is_learner,
            name: member.name.clone(),
            client_urls: member.client_urls.clone(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const ANSWER: &str = "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: cdf818194e3a8c32\r\n\r\n[{\"id\":7,\
        \"peerURLs\":[\"http://h:2\",\"http://h:1\"],\"name\":\"a\",\"clientURLs\":[\"http://h:3\"]},\
        {\"id\":18446744073709551615,\"peerURLs\":[\"http://i:1\"],\"isLearner\":true}]\n";

    pub(crate) fn report() -> MemberReport {
        match parse("http://h:1", ANSWER) {
            Some(PeerAnswer::Running(report)) => report,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn lists_are_read() {
        let MemberReport {
            cluster_id,
            members,
            ..
        } = report();
        assert_eq!(cluster_id, 0xcdf8_1819_4e3a_8c32);
        assert_eq!(
            members.get(7).unwrap().peer_urls,
            ["http://h:1", "http://h:2"]
        );
        assert!(members.get(u64::MAX).unwrap().is_learner);
        for bad in ["", "HTTP/1.1 404 x\r\n\r\n[]", "HTTP/1.1 200 OK\r\n\r\n[]"] {
            assert!(parse("http://h:1", bad).is_none());
        }
    }

    #[test]
    fn the_header_says_how_reliable_the_list_is() {
        assert_eq!(report().certainty, Certainty::Unconfirmed);
        for certainty in [Certainty::BootstrapOnly, Certainty::Confirmed] {
            let header = format!("OK\r\nX-Varve-Members: {}\r\n", certainty.name());
            let answer = ANSWER.replacen("OK\r\n", &header, 1);
            let Some(PeerAnswer::Running(report)) = parse("http://h:1", &answer) else {
                panic!("{answer}")
            };
            assert_eq!(report.certainty, certainty);
        }
    }

    #[test]
    fn a_new_node_describes_itself() {
        let read = |body: &str| parse("http://h:1", &format!("HTTP/1.1 503 x\r\n\r\n{body}"));
        let plain = read("{\"message\":\"m\",\"newId\":\"a\"}");
        assert!(matches!(plain, Some(PeerAnswer::New(0, None))));
        let text = "{\"message\":\"m\",\"newId\":\"a\",\"name\":\"n\",\"promisedTo\":\"b\"}";
        let Some(PeerAnswer::New(_, Some(candidate))) = read(text) else {
            panic!("it is not read")
        };
        assert_eq!((candidate.id, candidate.promised_to), (10, Some(11)));
        // An unreadable promise must not count as none.
        assert!(read(&text.replace("\"b\"", "\"x\"")).is_none());
    }

    #[test]
    fn a_healing_member_reports_its_new_id() {
        let answer = "HTTP/1.1 503 x\r\n\r\n{\"message\":\"m\",\"freshId\":\"ffffffffffffffff\"}";
        assert!(matches!(
            parse("http://h:1", answer),
            Some(PeerAnswer::Healing(u64::MAX))
        ));
        for bad in ["{\"message\":\"m\"}", "{\"freshId\":\"1\"}", "[]"] {
            assert!(parse("http://h:1", &format!("HTTP/1.1 503 x\r\n\r\n{bad}")).is_none());
        }
    }
}
