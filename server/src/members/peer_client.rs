//! The HTTP client for the peer ports of other members. It is used before this node has a replica,
//! and for queries such as their load.

use futures_util::future::join_all;
use hyper::{Method, Response};
use varve_etcd_api::json;
use varve_etcd_api::own::MemberLoad;
use varve_raft::{Joining, Member, Membership};
use varve_types::ApiError;

pub(crate) use super::peer_http::FOLLOWS_HEADER;
use super::peer_http::{ExchangeError, exchange};
use crate::members::{Candidate, Features};
use crate::net::tls::Dialer;
use crate::tuning::{MEMBER_CHANGE_TIMEOUT, MEMBER_LIST_TIMEOUT, MEMBER_LOAD_TIMEOUT};

/// A running member's view of its cluster.
#[derive(Debug, Clone)]
pub(crate) struct MemberReport {
    pub(crate) url: String,
    pub(crate) cluster_id: u64,
    pub(crate) members: Membership,
    pub(crate) certainty: Certainty,
    /// The identity of the node that answered. Releases before 0.3.0 do not report it.
    pub(crate) stamp: Option<NodeStamp>,
}

impl MemberReport {
    /// Returns the startup settings of a member that joins this cluster.
    pub(crate) fn joining(&self, member_id: u64) -> Joining {
        Joining {
            cluster_id: self.cluster_id,
            member_id,
            members: self.members.clone(),
        }
    }
}

/// The identity of a running node, which it sends along with its member list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct NodeStamp {
    pub(crate) member: u64,
    /// A random number chosen at startup. It distinguishes the node from another node with a copy
    /// of its data directory.
    pub(crate) start: i64,
    /// The id of the cluster that the node's flags describe. A restore with another token gives another id.
    pub(crate) listed: u64,
}

impl NodeStamp {
    /// The HTTP header that carries the stamp as JSON.
    pub(crate) const HEADER: &str = "x-varve-node";
}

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
    /// The HTTP header that says whether a member list is confirmed by a linearizable read, possibly stale,
    /// or only the bootstrap configuration.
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
    /// A damaged member that is healing. Holds its new member id.
    Healing(u64),
    /// A node that has no data directory yet. Holds the id of the cluster that it will form. If the
    /// node has `--join`, also holds its description of itself.
    New(u64, Option<Candidate>),
}

/// Why a member gave no usable answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    #[error(transparent)]
    Exchange(#[from] ExchangeError),
    /// The status is not 200. It is 0 if the answer is not HTTP.
    #[error("it answers with status {0}")]
    Status(u16),
    #[error(
        "it is a member of etcd, which cannot share a cluster with Varve: move all members with \
         `varve-etcd move`, or stop this one if they have moved"
    )]
    Etcd,
    #[error("no list of members")]
    NoMembers,
    #[error("it answers with something else than an object")]
    NoObject,
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("it has no peer URL")]
    NoUrl,
    /// All URLs of a member failed. Holds the last URL and its error.
    #[error("{url}: {error}")]
    AtUrl { url: String, error: Box<Self> },
}

impl AskError {
    /// Returns whether either side has rejected the TLS handshake.
    pub(crate) fn is_of_tls(&self) -> bool {
        matches!(self, Self::Exchange(ExchangeError::Connection(it)) if it.kind() == std::io::ErrorKind::InvalidData)
    }

    /// Returns whether nothing listens at the port.
    pub(crate) fn is_refused(&self) -> bool {
        matches!(self, Self::Exchange(ExchangeError::Connection(it)) if it.kind() == std::io::ErrorKind::ConnectionRefused)
    }

    /// Returns whether the host has answered, but not as a peer port. A failed DNS lookup or a
    /// silent host does not prove that.
    pub(crate) fn is_wrong_port(&self) -> bool {
        use std::io::ErrorKind::{
            ConnectionRefused, ConnectionReset, InvalidData, Other, UnexpectedEof,
        };
        match self {
            Self::Exchange(ExchangeError::Connection(error)) => {
                matches!(
                    error.kind(),
                    ConnectionRefused | ConnectionReset | InvalidData | Other | UnexpectedEof
                )
            }
            Self::Exchange(_) => false,
            _ => true,
        }
    }
}

/// The answer at a peer URL, or the reason why there is none.
pub(crate) type Asked = Result<PeerAnswer, AskError>;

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

/// Why the contacted member did not carry out a membership change.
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

/// Requests the member list from the node at `url`.
pub(crate) async fn members(dialer: &Dialer, url: &str) -> Asked {
    ask(dialer, url, "/members").await
}

/// Requests the member list from all URLs concurrently. Returns each URL with its answer.
pub(crate) async fn survey(dialer: &Dialer, urls: Vec<String>) -> Vec<(String, Asked)> {
    let answers = join_all(urls.iter().map(|url| members(dialer, url))).await;
    urls.into_iter().zip(answers).collect()
}

/// Requests a member list that is confirmed by a linearizable read. The answer says whether the
/// read succeeded.
pub(crate) async fn confirmed_members(dialer: &Dialer, url: &str) -> Asked {
    ask(dialer, url, "/members?confirm=true").await
}

/// Requests the member list, and a promise to stay online while member `id` leaves. Without the
/// promise the list is not confirmed.
pub(crate) async fn promise_to_stay(dialer: &Dialer, url: &str, id: u64) -> Asked {
    let path = format!("/members?confirm=true&leaves={id:x}");
    ask(dialer, url, &path).await
}

async fn ask(dialer: &Dialer, url: &str, path: &str) -> Asked {
    let answer = exchange(dialer, url, Method::GET, path, "", MEMBER_LIST_TIMEOUT).await?;
    let answer = answer.ok_or(AskError::NoMembers)?;
    match parse(url, &answer).ok_or(AskError::NoMembers)? {
        // Every release of Varve sends this header, so a reply without it comes from etcd.
        PeerAnswer::Running(_) if !answer.headers().contains_key(Certainty::HEADER) => {
            Err(AskError::Etcd)
        }
        parsed => Ok(parsed),
    }
}

/// Asks how busy the member with these URLs is.
pub(crate) async fn load(dialer: &Dialer, urls: &[String]) -> Result<MemberLoad, AskError> {
    let read = |body: String| {
        let mut loads = json::read_all(body.as_bytes());
        match (loads.next(), loads.next()) {
            (Some(load), None) if body.starts_with('{') => Ok(load?),
            _ => Err(AskError::NoObject),
        }
    };
    first_answer(dialer, urls, "/load", read).await
}

/// Asks which tokens the member with these URLs has seen lately.
pub(crate) async fn token_uses(dialer: &Dialer, urls: &[String]) -> Result<String, AskError> {
    first_answer(dialer, urls, "/tokens", Ok).await
}

/// Asks whether the member with these URLs has granted the lock whose key was written at
/// `revision`. Returns false if the member does not answer.
pub(crate) async fn is_settled(dialer: &Dialer, urls: &[String], revision: i64) -> bool {
    let path = format!("/settled?{revision}");
    let answer = first_answer(dialer, urls, &path, Ok).await;
    answer.is_ok_and(|body| body == "true")
}

/// Asks the member with these URLs for its features. Returns `None` if it does not answer.
pub(crate) async fn features(dialer: &Dialer, urls: &[String]) -> Option<Features> {
    for url in urls {
        let asked = exchange(
            dialer,
            url,
            Method::GET,
            "/features",
            "",
            MEMBER_LOAD_TIMEOUT,
        );
        if let Ok(answer) = asked.await {
            return Some(Features::parse(answer?.body()));
        }
    }
    None
}

/// Tries a member's URLs in order, until `read` accepts an answer.
async fn first_answer<T>(
    dialer: &Dialer,
    urls: &[String],
    path: &str,
    read: impl Fn(String) -> Result<T, AskError>,
) -> Result<T, AskError> {
    let mut problem = AskError::NoUrl;
    for url in urls {
        match get(dialer, url, path).await.and_then(&read) {
            Ok(answer) => return Ok(answer),
            Err(error) => {
                problem = AskError::AtUrl {
                    url: url.clone(),
                    error: Box::new(error),
                }
            }
        }
    }
    Err(problem)
}

async fn get(dialer: &Dialer, url: &str, path: &str) -> Result<String, AskError> {
    let answer = exchange(dialer, url, Method::GET, path, "", MEMBER_LOAD_TIMEOUT).await?;
    let answer = answer.ok_or(AskError::Status(0))?;
    match answer.status().as_u16() {
        200 => Ok(answer.into_body()),
        status => Err(AskError::Status(status)),
    }
}

/// Asks the leader, which has these URLs, to hand leadership to member `to`. Fails with the leader's
/// refusal, or with a timeout if no URL answers.
pub(crate) async fn move_leader(dialer: &Dialer, urls: &[String], to: u64) -> Result<(), ApiError> {
    let path = format!("/members/leader?{to:x}");
    for url in urls {
        let asked = exchange(dialer, url, Method::POST, &path, "", MEMBER_CHANGE_TIMEOUT);
        let Ok(Some(answer)) = asked.await else {
            continue;
        };
        if answer.status().is_success() {
            return Ok(());
        }
        // A leader of release 0.5.0 lacks the path, so its answer has no error number.
        let refusal = answer.body().parse().ok().and_then(ApiError::from_number);
        return Err(refusal.unwrap_or(ApiError::NotLeader));
    }
    Err(ApiError::TimeoutConnectionLost)
}

/// Asks the cluster for a change of its members. Returns the new membership.
pub(crate) async fn change(
    dialer: &Dialer,
    url: &str,
    request: &ChangeRequest,
) -> Result<MemberReport, ReplaceError> {
    let (path, body) = match request {
        ChangeRequest::Join(it) => ("/members/join", serde_json::to_string(it)),
        ChangeRequest::Replace(it) => ("/members/replace", serde_json::to_string(it)),
    };
    let body = body.unwrap_or_default();
    let answer = exchange(
        dialer,
        url,
        Method::POST,
        path,
        &body,
        MEMBER_CHANGE_TIMEOUT,
    )
    .await;
    let answer = answer.map_err(|error| ReplaceError::NotYet(error.to_string()))?;
    let answer = answer.ok_or_else(|| ReplaceError::NotYet(AskError::Status(0).to_string()))?;
    if let Some(PeerAnswer::Running(report)) = parse(url, &answer) {
        return Ok(report);
    }
    let status = answer.status().as_u16();
    let message = serde_json::from_str(answer.body()).map(|body: Message| body.message);
    let message = message.unwrap_or_else(|_| AskError::Status(status).to_string());
    Err(match status {
        410 => ReplaceError::Removed(message),
        400..=499 => ReplaceError::Refused(message),
        _ => ReplaceError::NotYet(message),
    })
}

/// Parses an answer. Returns `None` if it is neither a list of members nor the status of
/// a standby node.
fn parse(url: &str, answer: &Response<String>) -> Option<PeerAnswer> {
    let status = answer.status();
    let body = answer.body();
    let header = |name: &str| answer.headers().get(name)?.to_str().ok();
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
        stamp: header(NodeStamp::HEADER).and_then(|text| serde_json::from_str(text).ok()),
    }))
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct Message {
    message: String,
    fresh_id: Option<String>,
    new_id: Option<String>,
    /// The node's name. Only a node that was started with `--join` sends it.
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
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;
    use crate::members::peer_http::send;

    const ANSWER: &str = "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: cdf818194e3a8c32\r\n\r\n[{\"id\":7,\
        \"peerURLs\":[\"http://h:2\",\"http://h:1\"],\"name\":\"a\",\"clientURLs\":[\"http://h:3\"]},\
        {\"id\":18446744073709551615,\"peerURLs\":[\"http://i:1\"],\"isLearner\":true}]\n";

    /// Parses the answer of a server that sends `text` and closes the connection.
    fn parse(url: &str, text: &str) -> Option<PeerAnswer> {
        let (client, mut server) = duplex(4096);
        let serve = async move {
            server.read_u8().await.unwrap();
            server.write_all(text.as_bytes()).await.unwrap();
        };
        let both = async { tokio::join!(send(client, hyper::Request::default()), serve) };
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let (answer, ()) = runtime.unwrap().block_on(both);
        let answer = answer.ok()?.map(|body| String::from_utf8(body).unwrap());
        super::parse(url, &answer)
    }

    pub(crate) fn report() -> MemberReport {
        match parse("http://h:1", ANSWER) {
            Some(PeerAnswer::Running(report)) => report,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_member_list_response_is_parsed_and_a_malformed_one_is_rejected() {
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
    fn a_response_header_says_how_reliable_the_member_list_is() {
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
    fn a_new_nodes_response_gives_its_id_and_the_node_that_it_promised_to_join() {
        let read = |body: &str| parse("http://h:1", &format!("HTTP/1.1 503 x\r\n\r\n{body}"));
        let plain = read("{\"message\":\"m\",\"newId\":\"a\"}");
        assert!(matches!(plain, Some(PeerAnswer::New(0, None))));
        let text = "{\"message\":\"m\",\"newId\":\"a\",\"name\":\"n\",\"promisedTo\":\"b\"}";
        let Some(PeerAnswer::New(_, Some(candidate))) = read(text) else {
            panic!("it is not read")
        };
        assert_eq!((candidate.id, candidate.promised_to), (10, Some(11)));
        // An unreadable promise must not be treated as no promise.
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
