//! The client: it sends requests to one endpoint at a time and retries them at others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::time::{Instant, sleep, timeout_at};
use varve_protocol::{
    Empty, HashKvRequest, HashKvResponse, HelloRequest, HelloResponse, LeaseKeepAliveRequest,
    LeaseKeepAliveResponse, LeaseListResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    MemberAddRequest, MemberAddResponse, MemberIdRequest, MemberListRequest, MemberListResponse,
    MemberUpdateRequest, Request, SnapshotBase, SpaceRequest, SpaceResponse, StatusResponse,
    WatchRequest,
};
use varve_types::{
    AlarmAction, AlarmRequest, AlarmResponse, ApiError, CompactionRequest, DeleteRangeRequest,
    DeleteRangeResponse, KeyValue, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest,
    PutRequest, PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};

use crate::answer::{Answer, bare};
use crate::backoff::Backoff;
use crate::connection::{Bodies, CallError, NodeConnection};
use crate::endpoints::{EndpointSlot, Endpoints, dial};
use crate::refusal::is_refused;
use crate::reply::Joined;
use crate::tuning::{RETRY_BACKOFF_MAX, RETRY_BACKOFF_MIN};
use crate::{ClientConfig, ClientError, Endpoint, Snapshot, Watch};

/// Returns whether executing a request twice does no harm.
fn is_repeatable(request: &Request<'_>) -> bool {
    match request {
        Request::Txn(txn) => txn.is_read_only(),
        Request::Alarm(alarm) => alarm.action == AlarmAction::Get,
        // These requests change state, but a repeat is harmless: each is idempotent, or identifies
        // its key by the create revision.
        Request::LeaseKeepAlive(_)
        | Request::Authenticate(_)
        | Request::Proclaim(_)
        | Request::Resign(_)
        | Request::Defragment(_) => true,
        Request::Range(_)
        | Request::LeaseTimeToLive(_)
        | Request::LeaseList(_)
        | Request::MemberList(_)
        | Request::AuthStatus(_)
        | Request::UserGet(_)
        | Request::UserList(_)
        | Request::RoleGet(_)
        | Request::RoleList(_)
        | Request::Leader(_)
        | Request::Space(_)
        | Request::History(_)
        | Request::RevisionAt(_)
        | Request::WatchProgress(_)
        | Request::HashKv(_)
        | Request::Status(_)
        | Request::Hello(_)
        | Request::Ping(_) => true,
        _ => false,
    }
}

/// A client of a cluster. Cloning is cheap, and clones share connections.
///
/// Requests go to one endpoint until it fails, then to the next one. Failed reads are
/// repeated until the command timeout. Failed writes are repeated only if they certainly
/// had no effect: the request never left the client, or the node refused it before
/// proposing it.
#[derive(Debug, Clone)]
pub struct Client {
    inner: Arc<ClientCore>,
}

#[derive(Debug)]
struct ClientCore {
    config: ClientConfig,
    endpoints: Endpoints,
    created: Instant,
    /// When the endpoints are next refreshed from the member list, in milliseconds since the client's
    /// creation.
    sync_due: AtomicU64,
    /// Whether calls fail after the dial timeout, not the command timeout, while no node is reachable.
    /// [`Client::expecting_a_node`] sets it, and the first connection clears it.
    expects_a_node: AtomicBool,
}

impl Client {
    /// Connects to the first endpoint that answers.
    ///
    /// ```no_run
    /// # use varve_client::*;
    /// # async fn example(client: Client) -> Result<(), ClientError> {
    /// let endpoints = ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"];
    /// let client = Client::connect(&endpoints, ClientConfig::default()).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Those of [`Client::new`]. [`ClientError::Unreachable`] or [`ClientError::Timeout`] if no
    /// endpoint can be reached within the command timeout, and [`ClientError::Server`] if the login
    /// fails.
    pub async fn connect<S: AsRef<str>>(
        endpoints: &[S],
        config: ClientConfig,
    ) -> Result<Self, ClientError> {
        let client = Self::new(endpoints, config)?;
        client.any_connection().await?;
        Ok(client)
    }

    /// Creates a client that connects at its first call. Each element of `endpoints` may be a
    /// [list](crate::url_list::split).
    ///
    /// # Errors
    /// [`ClientError::InvalidEndpoint`] or [`ClientError::NoEndpoints`].
    pub fn new<S: AsRef<str>>(endpoints: &[S], config: ClientConfig) -> Result<Self, ClientError> {
        let lists = endpoints
            .iter()
            .map(|list| crate::url_list::split(list.as_ref()));
        let endpoints = lists.flatten().map(|text| Endpoint::parse(&text));
        let endpoints = endpoints.collect::<Result<_, _>>()?;
        Ok(Self {
            inner: Arc::new(ClientCore {
                config,
                endpoints: Endpoints::new(endpoints).ok_or(ClientError::NoEndpoints)?,
                created: Instant::now(),
                sync_due: AtomicU64::new(0),
                expects_a_node: AtomicBool::new(false),
            }),
        })
    }

    /// Makes calls give up after [`ClientConfig::dial_timeout`], instead of the command timeout, as
    /// long as the client has never connected. A wrong address is then reported early.
    #[must_use]
    pub fn expecting_a_node(self) -> Self {
        self.inner.expects_a_node.store(true, Ordering::Relaxed);
        self
    }

    /// Returns the settings.
    pub fn config(&self) -> &ClientConfig {
        &self.inner.config
    }

    /// Replaces the endpoints by the client URLs that the members publish. Set
    /// [`ClientConfig::sync_interval`] to do this periodically.
    ///
    /// # Errors
    /// Those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn sync(&self) -> Result<(), ClientError> {
        let members = self.member_list(false).await?.body.members;
        let urls = members.iter().flat_map(|member| &member.client_urls);
        let published = urls.filter_map(|url| Endpoint::parse(url).ok());
        // A client that is configured for TLS uses only the members' TLS endpoints.
        let endpoints = &self.inner.endpoints;
        let config = &self.inner.config;
        let needs_tls = endpoints.requires_tls(config);
        let published = published.filter(|one| !needs_tls || one.uses_tls(config));
        endpoints.replace(published.collect());
        Ok(())
    }

    /// Starts [`Client::sync`] if the interval has passed.
    fn sync_if_due(&self) {
        let interval = self.inner.config.sync_interval.as_millis() as u64;
        if interval == 0 {
            return;
        }
        let now = self.inner.created.elapsed().as_millis() as u64;
        let due = self.inner.sync_due.load(Ordering::Relaxed);
        let next = now + interval;
        let order = Ordering::Relaxed;
        let claim = || (self.inner.sync_due).compare_exchange(due, next, order, order);
        if now >= due && claim().is_ok() {
            let client = self.clone();
            // If the refresh fails, the endpoints stay unchanged until the next refresh.
            tokio::spawn(async move { client.sync().await });
        }
    }

    /// Reads keys at one revision. The read is linearizable unless `request.serializable` is set.
    ///
    /// The whole reply is held in memory. To read many keys in pages, set `request.limit`, and
    /// continue behind the last key at the revision of the first reply.
    ///
    /// ```no_run
    /// # use varve_client::*;
    /// # async fn example(client: Client) -> Result<(), ClientError> {
    /// let end = types::KeyRange::prefix_end(b"user/");
    /// let request = RangeRequest::new(b"user/", &end);
    /// let users = client.range(&request).await?.body.kvs;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `KeyNotProvided`, `Compacted`, `FutureRevision`, and those
    /// [of every call](crate::ClientError#errors-of-every-call).
    pub async fn range(
        &self,
        request: &RangeRequest<'_>,
    ) -> Result<Answer<RangeResponse>, ClientError> {
        self.call(&Request::Range(*request)).await
    }

    /// Returns the newest value of a key, or `None` if the key does not exist.
    ///
    /// ```no_run
    /// # use varve_client::*;
    /// # async fn example(client: Client) -> Result<(), ClientError> {
    /// if let Some(found) = client.get(b"greeting").await? {
    ///     println!("{} at revision {}", found.value.escape_ascii(), found.mod_revision);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `KeyNotProvided` if the key is empty, and those
    /// [of every call](crate::ClientError#errors-of-every-call).
    pub async fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, ClientError> {
        let request = RangeRequest::key(key);
        Ok(self.range(&request).await?.body.kvs.pop())
    }

    /// Writes a key, and returns once a quorum has synced the write. The header has its revision.
    ///
    /// A key has 1 byte to [16 KiB](varve_types::MAX_LONG_KEY_BYTES). The request must fit into
    /// the node's `--max-request-bytes`, which is 1.5 MiB by default.
    ///
    /// ```no_run
    /// # use varve_client::*;
    /// # async fn example(client: Client) -> Result<(), ClientError> {
    /// let request = PutRequest::new(b"greeting", b"hello");
    /// let revision = client.put(&request).await?.header.revision;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `KeyNotProvided`, `RequestTooLarge`, `LeaseNotFound`, `NoSpace` at the quota, `KeyNotFound`
    /// if the request keeps the value or lease of a missing key, and those
    /// [of every call](crate::ClientError#errors-of-every-call).
    pub async fn put(&self, request: &PutRequest<'_>) -> Result<Answer<PutResponse>, ClientError> {
        self.call(&Request::Put(*request)).await
    }

    /// Deletes any number of keys at one revision. With `request.prev_kv` it returns the deleted
    /// keys and values, which may total at most [64 MiB](varve_types::MAX_REPLY_BYTES).
    ///
    /// ```no_run
    /// # use varve_client::*;
    /// # async fn example(client: Client) -> Result<(), ClientError> {
    /// let request = DeleteRangeRequest::key(b"greeting");
    /// let existed = client.delete_range(&request).await?.body.deleted > 0;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `KeyNotProvided`, `PreviousValuesTooLarge`, and those
    /// [of every call](crate::ClientError#errors-of-every-call).
    pub async fn delete_range(
        &self,
        request: &DeleteRangeRequest<'_>,
    ) -> Result<Answer<DeleteRangeResponse>, ClientError> {
        self.call(&Request::DeleteRange(*request)).await
    }

    /// Executes `success` if all compares hold, and otherwise `failure`, at one revision.
    ///
    /// The node's `--max-txn-ops` limits each of the three lists, to 128 by default. A branch may
    /// write each key once. This example creates a key unless it exists:
    ///
    /// ```no_run
    /// # use varve_client::*;
    /// # async fn example(client: Client) -> Result<(), ClientError> {
    /// use types::{Compare, CompareTarget, RequestOp};
    ///
    /// let request = TxnRequest {
    ///     compare: vec![Compare::equal(b"owner", CompareTarget::Version(0))],
    ///     success: vec![RequestOp::Put(PutRequest::new(b"owner", b"me"))],
    ///     failure: Vec::new(),
    /// };
    /// let is_mine = client.txn(request).await?.body.succeeded;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `TooManyOps`, `DuplicateKey`, `TxnReadsTooMuch`, and those of its operations. Comparisons
    /// that do not hold are no error.
    pub async fn txn(&self, request: TxnRequest<'_>) -> Result<Answer<TxnResponse>, ClientError> {
        self.call(&Request::Txn(request)).await
    }

    /// Removes the history before a revision. Reads and watches of older revisions then fail.
    ///
    /// # Errors
    /// `Compacted`, `FutureRevision`, and those
    /// [of every call](crate::ClientError#errors-of-every-call).
    pub async fn compact(&self, request: &CompactionRequest) -> Result<Answer<()>, ClientError> {
        self.call(&Request::Compaction(*request)).await.map(bare)
    }

    /// Creates a lease that lives for `ttl` seconds unless it is renewed. With `id` 0 the node
    /// chooses an id. The node may raise a short time to live, and the reply has the granted value.
    /// A [`Session`](crate::Session) renews its lease in the background.
    ///
    /// ```no_run
    /// # use varve_client::*;
    /// # async fn example(client: Client) -> Result<(), ClientError> {
    /// let mut request = PutRequest::new(b"visitor", b"gone in a minute");
    /// request.lease = client.lease_grant(60, 0).await?.body.id;
    /// client.put(&request).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `LeaseExists`, `LeaseTtlTooLarge`, `NoSpace`, and those
    /// [of every call](crate::ClientError#errors-of-every-call).
    pub async fn lease_grant(
        &self,
        ttl: i64,
        id: i64,
    ) -> Result<Answer<LeaseGrantResponse>, ClientError> {
        let request = Request::LeaseGrant(LeaseGrantRequest { id, ttl });
        self.call(&request).await
    }

    /// Revokes a lease and deletes its keys.
    ///
    /// # Errors
    /// `LeaseNotFound`, and those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn lease_revoke(&self, id: i64) -> Result<Answer<()>, ClientError> {
        let request = Request::LeaseRevoke(LeaseRevokeRequest { id });
        self.call(&request).await.map(bare)
    }

    /// Renews a lease once. A time to live of 0 in the reply says that there is no such lease.
    ///
    /// # Errors
    /// Those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn lease_keep_alive(
        &self,
        id: i64,
    ) -> Result<Answer<LeaseKeepAliveResponse>, ClientError> {
        let request = Request::LeaseKeepAlive(LeaseKeepAliveRequest { id });
        self.call(&request).await
    }

    /// Returns the remaining time to live of a lease, and its keys if `keys` is set.
    ///
    /// # Errors
    /// Those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> Result<Answer<LeaseTimeToLiveResponse>, ClientError> {
        let request = Request::LeaseTimeToLive(LeaseTimeToLiveRequest { id, keys });
        self.call(&request).await
    }

    /// Lists the leases.
    ///
    /// # Errors
    /// Those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn lease_list(&self) -> Result<Answer<LeaseListResponse>, ClientError> {
        self.call(&Request::LeaseList(Empty)).await
    }

    /// Lists the members. Without `linearizable` the list comes from the answering node
    /// alone and may be old.
    ///
    /// # Errors
    /// Those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn member_list(
        &self,
        linearizable: bool,
    ) -> Result<Answer<MemberListResponse>, ClientError> {
        let request = Request::MemberList(MemberListRequest { linearizable });
        self.call(&request).await
    }

    /// Adds a member, which must then be started. It gets its vote when it has caught up. With
    /// `is_learner`, it gets its vote only from [`Client::member_promote`].
    ///
    /// # Errors
    /// `MemberBadUrls`, `PeerUrlExists`, `TooManyLearners`, `Unhealthy`, and those
    /// [of every call](crate::ClientError#errors-of-every-call).
    pub async fn member_add(
        &self,
        peer_urls: &[String],
        is_learner: bool,
    ) -> Result<Answer<MemberAddResponse>, ClientError> {
        let request = Request::MemberAdd(MemberAddRequest {
            peer_urls: peer_urls.to_vec(),
            is_learner,
        });
        self.call(&request).await
    }

    /// Removes a member, which then stops. Returns the remaining members.
    ///
    /// # Errors
    /// `MemberNotFound`, `NotEnoughStarted` or `Unhealthy` if the quorum would be at risk, and
    /// those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn member_remove(&self, id: u64) -> Result<Answer<MemberListResponse>, ClientError> {
        let request = Request::MemberRemove(MemberIdRequest { id });
        self.call(&request).await
    }

    /// Changes the peer URLs of a member.
    ///
    /// # Errors
    /// `MemberNotFound`, `MemberBadUrls`, `PeerUrlExists`, and those
    /// [of every call](crate::ClientError#errors-of-every-call).
    pub async fn member_update(
        &self,
        id: u64,
        peer_urls: &[String],
    ) -> Result<Answer<MemberListResponse>, ClientError> {
        let request = Request::MemberUpdate(MemberUpdateRequest {
            id,
            peer_urls: peer_urls.to_vec(),
        });
        self.call(&request).await
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    /// `LearnerNotReady` if it has not caught up, `MemberNotLearner`, `MemberNotFound`, and those
    /// [of every call](crate::ClientError#errors-of-every-call).
    pub async fn member_promote(&self, id: u64) -> Result<Answer<MemberListResponse>, ClientError> {
        let request = Request::MemberPromote(MemberIdRequest { id });
        self.call(&request).await
    }

    /// Lists the active alarms.
    ///
    /// # Errors
    /// Those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn alarm_list(&self) -> Result<Answer<AlarmResponse>, ClientError> {
        self.alarms(AlarmAction::Get).await
    }

    /// Disarms all alarms and returns them.
    ///
    /// # Errors
    /// Those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn alarm_disarm(&self) -> Result<Answer<AlarmResponse>, ClientError> {
        self.alarms(AlarmAction::Deactivate).await
    }

    async fn alarms(&self, action: AlarmAction) -> Result<Answer<AlarmResponse>, ClientError> {
        let request = Request::Alarm(AlarmRequest {
            action,
            member_id: 0,
            kind: None,
        });
        self.call(&request).await
    }

    /// Transfers leadership to member `id`. Only the current leader accepts this request.
    ///
    /// # Errors
    /// `NotLeader`, `BadLeaderTransferee`, and those of [`Client::status`].
    pub async fn move_leader(
        &self,
        leader_endpoint: &str,
        id: u64,
    ) -> Result<Answer<()>, ClientError> {
        let request = Request::MoveLeader(MemberIdRequest { id });
        self.call_at(leader_endpoint, &request).await.map(bare)
    }

    /// Returns the status of a node.
    ///
    /// # Errors
    /// [`ClientError::InvalidEndpoint`], [`ClientError::Unreachable`], and those
    /// [of every call](crate::ClientError#errors-of-every-call). No other node is tried.
    pub async fn status(&self, endpoint: &str) -> Result<Answer<StatusResponse>, ClientError> {
        self.call_at(endpoint, &Request::Status(Empty)).await
    }

    /// Returns the number of keys and bytes under a prefix, by path component. If the reply says
    /// that there are more entries, request the next page after the last entry.
    ///
    /// # Errors
    /// Those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn space(
        &self,
        request: &SpaceRequest<'_>,
    ) -> Result<Answer<SpaceResponse>, ClientError> {
        self.call(&Request::Space(*request)).await
    }

    /// Makes a node release its store's free space to the file system, and waits until that is
    /// done. The node keeps serving.
    ///
    /// # Errors
    /// Those of [`Client::status`].
    pub async fn defragment(&self, endpoint: &str) -> Result<Answer<()>, ClientError> {
        let request = Request::Defragment(Empty);
        self.call_at(endpoint, &request).await.map(bare)
    }

    /// Returns the hash of a node's store at a revision, or at the newest one for 0.
    ///
    /// # Errors
    /// `Compacted`, `FutureRevision`, and those of [`Client::status`].
    pub async fn hash_kv(
        &self,
        endpoint: &str,
        revision: i64,
    ) -> Result<Answer<HashKvResponse>, ClientError> {
        let request = Request::HashKv(HashKvRequest { revision });
        self.call_at(endpoint, &request).await
    }

    /// Opens a snapshot of a node's store.
    ///
    /// # Errors
    /// Those of [`Client::status`].
    pub async fn snapshot(&self, endpoint: &str) -> Result<Snapshot, ClientError> {
        Snapshot::dial(endpoint, self.config(), None).await
    }

    /// Opens an incremental snapshot: the changes of a node's store since `base`.
    ///
    /// # Errors
    /// Those of [`Client::status`]. The first chunk fails with `Compacted` if some of the changes
    /// are gone, with `FutureRevision` if the node is behind `base`, and with `ClusterIdMismatch`
    /// if it had other keys at that revision.
    pub async fn snapshot_since(
        &self,
        endpoint: &str,
        base: SnapshotBase,
    ) -> Result<Snapshot, ClientError> {
        Snapshot::dial(endpoint, self.config(), Some(base)).await
    }

    /// Returns the name and version of a node.
    ///
    /// # Errors
    /// Those of [`Client::status`].
    pub async fn hello(&self, endpoint: &str) -> Result<Answer<HelloResponse>, ClientError> {
        let client = &self.inner.config.name;
        self.call_at(endpoint, &Request::Hello(HelloRequest { client }))
            .await
    }

    /// Opens a watch. If the connection breaks, it continues at another endpoint.
    ///
    /// ```no_run
    /// # use varve_client::*;
    /// # async fn example(client: Client) -> Result<(), ClientError> {
    /// let mut watch = client.watch(&WatchRequest::new(b"greeting", b""));
    /// while let Some(update) = watch.next().await {
    ///     println!("{:?}", update?.events);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Watch::next`] returns them.
    pub fn watch(&self, request: &WatchRequest<'_>) -> Watch {
        Watch::new(self.clone(), request)
    }

    /// Returns a revision up to which all watches on the current connection have received
    /// every event.
    ///
    /// # Errors
    /// Those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn watch_progress(&self) -> Result<i64, ClientError> {
        let request = Request::WatchProgress(Empty);
        let answer: Answer<Empty> = self.call(&request).await?;
        Ok(answer.header.revision)
    }

    /// Sends any request that has one reply. The other methods use it, too.
    ///
    /// `R` must be the reply that the protocol defines for the request.
    ///
    /// # Errors
    /// The request's own refusals, and those
    /// [of every call](crate::ClientError#errors-of-every-call).
    pub async fn call<R: Joined>(&self, request: &Request<'_>) -> Result<Answer<R>, ClientError> {
        let (connection, bodies) = self.exchange(request).await?;
        connection.decode(&bodies)
    }

    /// Tries the endpoints until one replies. This function is not generic, so it is compiled only
    /// once.
    async fn exchange(
        &self,
        request: &Request<'_>,
    ) -> Result<(Arc<NodeConnection>, Bodies), ClientError> {
        self.check_size(request)?;
        self.sync_if_due();
        let deadline = Instant::now() + self.inner.config.command_timeout;
        let mut backoff = Backoff::new(RETRY_BACKOFF_MIN, RETRY_BACKOFF_MAX);
        let mut last_failure = None;
        for attempt in 1usize.. {
            let (index, slot) = self.inner.endpoints.current();
            let call = async {
                let connection = self.connection(&slot).await.map_err(CallError::unsent)?;
                let bodies = connection.call(request).await?;
                Ok::<_, CallError>((connection, bodies))
            };
            let failure = match timeout_at(deadline, call).await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(failure)) => failure,
                Err(_) => {
                    // This endpoint hangs, so the next call starts at another one.
                    self.inner.endpoints.leave(index);
                    // The result is a timeout and not the last rejection, because the unanswered
                    // attempt may still be executed.
                    return Err(ClientError::Timeout {
                        cause: last_failure.map(|error: ClientError| error.to_string()),
                    });
                }
            };
            let may_repeat = failure.may_repeat(is_repeatable(request));
            let error = failure.error;
            // A learner has not executed the request, and another member may be a voter.
            let is_learner = error.api() == Some(ApiError::NotSupportedForLearner);
            let may_go_on = is_learner && attempt < self.endpoint_count();
            if !may_repeat && !may_go_on {
                return Err(error);
            }
            last_failure = Some(error);
            self.inner.endpoints.leave(index);
            if attempt % self.endpoint_count() == 0 {
                let is_absent = self.inner.expects_a_node.load(Ordering::Relaxed)
                    && self.inner.created.elapsed() + backoff.delay()
                        >= self.inner.config.dial_timeout;
                if is_absent || Instant::now() + backoff.delay() >= deadline {
                    break;
                }
                sleep(backoff.advance()).await;
            }
        }
        Err(timed_out(last_failure))
    }

    async fn connection(&self, slot: &EndpointSlot) -> Result<Arc<NodeConnection>, ClientError> {
        let connection = slot.connection(&self.inner.config).await;
        let expects_a_node = &self.inner.expects_a_node;
        if expects_a_node.load(Ordering::Relaxed)
            && !matches!(connection, Err(ClientError::Unreachable { .. }))
        {
            expects_a_node.store(false, Ordering::Relaxed);
        }
        connection
    }

    /// Sends a request to the node at `endpoint`, which need not be in the client's endpoint list.
    async fn call_at<R: Joined>(
        &self,
        endpoint: &str,
        request: &Request<'_>,
    ) -> Result<Answer<R>, ClientError> {
        let wanted = Endpoint::parse(endpoint)?;
        let known = self.inner.endpoints.find(&wanted);
        let deadline = Instant::now() + self.inner.config.command_timeout;
        let call = async {
            let config = &self.inner.config;
            let connection = match &known {
                Some(slot) => slot.connection(config).await?,
                None => Arc::new(dial(&wanted, config).await?),
            };
            let mut outcome = connection.call(request).await;
            if let (Err(CallError { is_sent: false, .. }), Some(slot)) = (&outcome, &known) {
                // The request was not sent, because the connection was broken or its login had
                // expired. Retry it once on a new connection.
                outcome = slot.connection(config).await?.call(request).await;
            }
            connection.decode(&outcome?)
        };
        timeout_at(deadline, call)
            .await
            .unwrap_or_else(|_| Err(timed_out(None)))
    }

    /// Returns the connection to the current endpoint, or to the next one that can be
    /// reached within the command timeout.
    pub(crate) async fn any_connection(&self) -> Result<Arc<NodeConnection>, ClientError> {
        let deadline = Instant::now() + self.inner.config.command_timeout;
        let mut backoff = Backoff::new(RETRY_BACKOFF_MIN, RETRY_BACKOFF_MAX);
        let mut last_failure = None;
        for attempt in 1usize.. {
            let (index, slot) = self.inner.endpoints.current();
            match timeout_at(deadline, self.connection(&slot)).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) if is_refused(&error) => return Err(error),
                Ok(Err(error)) => last_failure = Some(error),
                Err(_) => break,
            }
            self.inner.endpoints.leave(index);
            if attempt % self.endpoint_count() == 0 {
                if Instant::now() + backoff.delay() >= deadline {
                    break;
                }
                sleep(backoff.advance()).await;
            }
        }
        Err(last_failure.unwrap_or_else(|| timed_out(None)))
    }

    /// Returns the endpoints in the order in which they are tried.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.inner.endpoints.texts()
    }

    pub(crate) fn endpoint_count(&self) -> usize {
        self.inner.endpoints.count()
    }

    /// Switches to the next endpoint, unless another call has done so already.
    pub(crate) fn leave_current(&self) {
        let (index, _) = self.inner.endpoints.current();
        self.inner.endpoints.leave(index);
    }

    fn check_size(&self, request: &Request<'_>) -> Result<(), ClientError> {
        let bytes = request.payload_bytes();
        let limit = self.inner.config.max_request_bytes;
        if bytes > limit {
            return Err(ClientError::RequestTooLarge { bytes, limit });
        }
        Ok(())
    }
}

/// Returns the error for a timeout between two attempts: the last error of a node, if
/// there is one.
fn timed_out(last_failure: Option<ClientError>) -> ClientError {
    match last_failure {
        Some(error @ ClientError::Server(_)) => error,
        other => ClientError::Timeout {
            cause: other.map(|error| error.to_string()),
        },
    }
}
