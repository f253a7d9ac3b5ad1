//! A client for one etcd member, with the blocking calls that a move makes.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use prost::Message;
use tokio::runtime::{Builder, Runtime};
use varve::api::code;
use varve_client::http::{HttpClient, Method, is_etcd, url_at};
use varve_client::tls::Connector;
use varve_client::{Endpoint, socket, url_list};
use varve_etcd_api::{
    AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, EmptyRequest,
    LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, Member,
    MemberListRequest, MemberListResponse, RangeRequest, RangeResponse, RoleListResponse,
    SnapshotResponse, StatusResponse, UserListResponse,
};
use varve_migrate::connection::{SettingsError, may_log_in_at, no_prompt, url_of};
use varve_migrate::in_place::{EtcdIdentity, Leases};
use varve_migrate::output::Output;
use varve_migrate::paced::Paced;
use varve_migrate::progress;
use varve_types::ApiError;

use super::arguments::Access;
use super::error::{MoveError, Result, refuse};
use super::grpc::{Channel, ReplyStream, soon};
use crate::tuning::ETCD_CALL_TIMEOUT;

/// Number of leases that are looked up at a time.
const LEASES_AT_ONCE: usize = 32;

/// The program that may answer at an endpoint.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Etcd,
    Any,
}

pub(super) struct Etcd {
    channel: Channel,
    login: Option<AuthenticateRequest>,
    token: Mutex<Option<String>>,
    pub(super) runtime: Runtime,
}

impl From<SettingsError> for MoveError {
    fn from(error: SettingsError) -> Self {
        Self::Refused(error.to_string())
    }
}

impl Access {
    /// Returns the same connection settings with further endpoints, which are tried last.
    pub(super) fn with(&self, urls: impl Iterator<Item = String>) -> Self {
        let all: Vec<_> = [self.endpoints.clone()].into_iter().chain(urls).collect();
        Self {
            endpoints: all.join(","),
            ..self.clone()
        }
    }

    /// Returns the same connection settings with one other endpoint.
    pub(super) fn only(&self, url: &str) -> Self {
        Self {
            endpoints: url.to_owned(),
            ..self.clone()
        }
    }

    /// Returns the request that logs in at `endpoint`, or else the given token.
    fn login(&self, endpoint: &str) -> Result<(Option<AuthenticateRequest>, Option<String>)> {
        if !may_log_in_at(endpoint, &self.given, self.flags.tls(&self.given).is_some()) {
            return Ok((None, None));
        }
        if let Some(token) = self.flags.token() {
            return Ok((None, Some(token.to_owned())));
        }
        let request = self.flags.credentials(no_prompt)?.map(|credentials| {
            let (name, password) = credentials.login();
            AuthenticateRequest {
                name: name.to_owned(),
                password: password.to_owned(),
            }
        });
        Ok((request, None))
    }

    /// Returns a TLS connector for `protocol`, or `None` if the endpoint has no TLS.
    fn tls(&self, endpoint: &str, protocol: &str) -> Result<Option<Arc<Connector>>> {
        let mut endpoints = self.given.clone();
        endpoints.push(endpoint.to_owned());
        let tls = self.flags.tls(&endpoints);
        let Some(mut tls) = tls.filter(|_| socket::is_tls(&url_of(endpoint, true))) else {
            return Ok(None);
        };
        tls.protocols = vec![protocol.into()];
        Ok(Some(Connector::new(tls).map_err(SettingsError::Tls)?))
    }

    /// Fails if Varve answers at an endpoint. Varve's alarms must not be mistaken for etcd's.
    async fn expect_no_varve(&self, endpoint: &str) -> Result<()> {
        let mut http = HttpClient::new(ETCD_CALL_TIMEOUT);
        http.tls = self.tls(endpoint, "http/1.1")?;
        let url = url_at(&url_of(endpoint, http.tls.is_some()), "/metrics");
        let metrics = http.send(Method::GET, &url, "", String::new()).await;
        if metrics.ok().and_then(|metrics| is_etcd(&metrics)) == Some(false) {
            refuse!(
                "{endpoint} runs Varve already. To go back, stop it on all hosts, and run \
                 `varve-etcd move undo --data-dir PATH` on each"
            );
        }
        Ok(())
    }
}

impl Etcd {
    /// Connects to the first endpoint that answers, or to that of the `wanted` member.
    pub(super) fn connect(access: &Access, wanted: Option<EtcdIdentity>) -> Result<Self> {
        Self::find(access, Kind::Etcd, |etcd| {
            let found = etcd.identity()?;
            Ok(wanted.is_none_or(|it| it == found))
        })
    }

    /// Connects to a member of the cluster `cluster_id` that can reach a quorum.
    pub(super) fn connect_to_quorum(access: &Access, cluster_id: u64) -> Result<Self> {
        Self::find(access, Kind::Etcd, |etcd| {
            Ok(etcd.identity()?.cluster_id == cluster_id && etcd.revision()? > 0)
        })
    }

    /// Connects to the first endpoint that answers, even if Varve runs there.
    pub(super) fn connect_to_any_kind(access: &Access) -> Result<Self> {
        Self::find(access, Kind::Any, |_| Ok(true))
    }

    fn find(
        access: &Access,
        kind: Kind,
        is_wanted: impl Fn(&Self) -> Result<bool>,
    ) -> Result<Self> {
        let mut failure = None;
        for endpoint in url_list::split(&url_list::plain(&access.endpoints)) {
            match Self::open(access, &endpoint, kind).and_then(|etcd| Ok((is_wanted(&etcd)?, etcd)))
            {
                Ok((true, etcd)) => return Ok(etcd),
                Ok(_) => {}
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let why = "--endpoints must name the member of etcd that runs on this host";
        Err(failure.unwrap_or(MoveError::Refused(why.to_owned())))
    }

    fn open(access: &Access, text: &str, kind: Kind) -> Result<Self> {
        let endpoint = Endpoint::parse(text).map_err(|it| MoveError::Refused(it.to_string()))?;
        let tls = access.tls(text, "h2")?;
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        let channel = runtime.block_on(soon(Channel::open(&endpoint, tls.as_deref())))?;
        if kind == Kind::Etcd {
            runtime.block_on(soon(access.expect_no_varve(text)))?;
        }
        let (login, token) = access.login(text)?;
        let etcd = Self {
            channel,
            login,
            token: Mutex::new(token),
            runtime,
        };
        etcd.runtime.block_on(etcd.log_in())?;
        Ok(etcd)
    }

    async fn log_in(&self) -> Result<()> {
        let Some(login) = &self.login else {
            return Ok(());
        };
        let reply = soon(async {
            let mut call = self.channel.start("Auth/Authenticate", None, login).await?;
            call.expect::<AuthenticateResponse>().await
        });
        *self.token.lock() = match reply.await {
            Err(error) if error.is(ApiError::AuthNotEnabled) => None,
            reply => Some(reply?.token),
        };
        Ok(())
    }

    /// Starts a call, and returns its first reply. Logs in again if the token has expired.
    pub(super) async fn start<R: Message + Default>(
        &self,
        method: &'static str,
        request: impl Message,
    ) -> Result<(R, ReplyStream)> {
        let attempt = async || {
            let token = self.token.lock().clone();
            let mut call = self
                .channel
                .start(method, token.as_deref(), &request)
                .await?;
            Ok((call.expect().await?, call))
        };
        let mut outcome = soon(attempt()).await;
        // Some etcd methods report an expired token with other codes and messages.
        if matches!(&outcome, Err(MoveError::Status { message, .. }) if is_about_login(message)) {
            self.log_in().await?;
            outcome = soon(attempt()).await;
        }
        match outcome {
            Err(MoveError::Status { message, .. }) if is_about_login(&message) => {
                refuse!("{message}: a move needs the role root, by --user or by its certificate")
            }
            outcome => outcome,
        }
    }

    async fn unary<R: Message + Default>(
        &self,
        method: &'static str,
        request: impl Message,
    ) -> Result<R> {
        let (reply, mut call) = self.start(method, request).await?;
        // Read the call to its end. A call that is dropped earlier is reset, and HTTP/2 limits the
        // number of resets.
        soon(call.next::<()>()).await?;
        Ok(reply)
    }

    pub(super) fn call<R: Message + Default>(
        &self,
        method: &'static str,
        request: impl Message,
    ) -> Result<R> {
        self.runtime.block_on(self.unary(method, request))
    }

    pub(super) fn status(&self) -> Result<StatusResponse> {
        self.call("Maintenance/Status", EmptyRequest {})
    }

    pub(super) fn identity(&self) -> Result<EtcdIdentity> {
        let header = self.status()?.header.unwrap_or_default();
        Ok(EtcdIdentity {
            member_id: header.member_id,
            cluster_id: header.cluster_id,
        })
    }

    pub(super) fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        self.call("KV/Range", request)
    }

    /// Returns the newest revision by a linearizable read. The member has applied all earlier entries then.
    pub(super) fn revision(&self) -> Result<i64> {
        let reply = self.range(empty_read())?;
        Ok(reply.header.unwrap_or_default().revision)
    }

    /// Returns the oldest revision from `first` to `last` that is not compacted, or else `last`. No
    /// etcd method reports it, so this is a binary search.
    pub(super) fn oldest_revision(&self, mut first: i64, mut last: i64) -> Result<i64> {
        let mut revision = first;
        while first < last {
            let read = RangeRequest {
                revision,
                serializable: true,
                ..empty_read()
            };
            match self.range(read) {
                Ok(_) => last = revision,
                Err(error) if error.is(ApiError::Compacted) => first = revision + 1,
                Err(error) => return Err(error),
            }
            revision = first.midpoint(last);
        }
        Ok(last)
    }

    /// Returns the members in the order of their ids.
    pub(super) fn members(&self) -> Result<Vec<Member>> {
        let request = MemberListRequest { linearizable: true };
        let mut list: MemberListResponse = self.call("Cluster/MemberList", request)?;
        list.members.sort_by_key(|member| member.id);
        Ok(list.members)
    }

    /// Returns whether authentication is enabled, and the auth revision. etcd 3.4 does not report
    /// them, so it must have no users or roles, and the result is `None`.
    pub(super) fn auth_status(&self) -> Result<Option<(bool, u64)>> {
        match self.call::<AuthStatusResponse>("Auth/AuthStatus", EmptyRequest {}) {
            Err(MoveError::Status {
                code: code::UNIMPLEMENTED,
                ..
            }) => {}
            status => return status.map(|it| Some((it.enabled, it.auth_revision))),
        }
        let UserListResponse { users, .. } = self.call("Auth/UserList", EmptyRequest {})?;
        let RoleListResponse { roles, .. } = self.call("Auth/RoleList", EmptyRequest {})?;
        if !users.is_empty() || !roles.is_empty() {
            refuse!(
                "etcd 3.4 does not tell when its users change: upgrade it to 3.5, or use `move snapshot`"
            );
        }
        Ok(None)
    }

    pub(super) async fn lease(&self, id: i64) -> Result<LeaseTimeToLiveResponse> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        self.unary("Lease/LeaseTimeToLive", request).await
    }

    /// Returns this member's leases with their granted TTLs. Asks etcd only for the TTLs that are
    /// not in `known`.
    pub(super) fn leases(&self, known: &Leases) -> Result<Leases> {
        let list: LeaseLeasesResponse = self.call("Lease/LeaseLeases", EmptyRequest {})?;
        let with_ttl = async |id| match known.get(&id) {
            Some(ttl) => Ok((id, *ttl)),
            None => self.lease(id).await.map(|lease| (id, lease.granted_ttl)),
        };
        let lookups = stream::iter(list.leases).map(|lease| with_ttl(lease.id));
        let found = lookups.buffer_unordered(LEASES_AT_ONCE).try_collect();
        let mut leases: Leases = self.runtime.block_on(found)?;
        // Drop the leases that have expired since they were listed.
        leases.retain(|_, ttl| *ttl > 0);
        Ok(leases)
    }

    /// Saves a snapshot of this member, completely or not at all. Calls `may_go_on` before each
    /// chunk.
    pub(super) fn save_snapshot(
        &self,
        output: Output,
        may_go_on: impl Fn() -> Result<()>,
    ) -> Result<()> {
        self.write_snapshot(output.file(), may_go_on)?;
        Ok(output.finish()?)
    }

    /// Writes a snapshot of this member to `file`. Calls `may_go_on` before each chunk.
    pub(super) fn write_snapshot(
        &self,
        file: &File,
        may_go_on: impl Fn() -> Result<()>,
    ) -> Result<()> {
        let start = self.start::<SnapshotResponse>("Maintenance/Snapshot", EmptyRequest {});
        let (first, mut call) = self.runtime.block_on(start)?;
        let bar = progress::of_bytes(
            "downloading",
            first.remaining_bytes + first.blob.len() as u64,
        );
        let mut file = bar.wrap_write(Paced::new(file));
        let mut next = Some(first);
        while let Some(piece) = next {
            may_go_on()?;
            file.write_all(&piece.blob)?;
            next = self.runtime.block_on(soon(call.next()))?;
        }
        bar.finish_and_clear();
        Ok(())
    }
}

/// Opens the file for a snapshot. The snapshot contains all keys, so only its owner may read it.
pub(super) fn snapshot_file(path: &Path) -> Result<Output> {
    Output::create(path, 0o600).or_else(|error| refuse!("cannot write {}: {error}", path.display()))
}

fn is_about_login(message: &str) -> bool {
    let texts = [
        "auth token",
        "is old",
        "user name is empty",
        "permission denied",
    ];
    texts.iter().any(|text| message.ends_with(text))
}

/// Returns the range request that costs etcd the least.
fn empty_read() -> RangeRequest {
    RangeRequest {
        key: "\0".into(),
        count_only: true,
        ..RangeRequest::default()
    }
}
