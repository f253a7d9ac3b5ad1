//! The handler of `/v2/keys`.

use std::sync::Arc;

use hyper::{Method, Request, StatusCode};
use tokio::runtime::Handle;
use varve_engine::mvcc::View;
use varve_protocol::{Request as Similar, WatchRequest, WireError};
use varve_types::{ApiError, MAX_LONG_KEY_BYTES, RangeRequest, TxnRequest};

use super::access::NodeAccess;
use super::error::{Code, V2Error, ViewRefusal};
use super::form::Form;
use super::json::{Times, listing};
use super::lease_times::times_of;
use super::node::{ListBudget, find, list, missing};
use super::parameters::{Ask, parse};
use super::plan::WriteKind;
use super::prefix::{Prefix, Tree};
use super::request::content_type;
use super::response::key_reply;
use super::wait;
use super::write;
use crate::frontend::http::body::Incoming;
use crate::frontend::http::request::{self, ReadError};
use crate::frontend::http::response::Reply;
use crate::memory::{NO_ROOM_FOR_REPLY, Share};
use crate::service::{Gate, Guarded, Service, too_long};
use crate::telemetry::metrics::{NodeRequest, add};

/// Largest body of a form, as in etcd.
const MAX_FORM_BYTES: usize = 10 << 20;
/// Memory reserved for a form body, as a multiple of its length. The form is held as sent, decoded, and in
/// the Raft proposal.
const COPIES: usize = 4;

/// Answers a request for the v2 key or directory at `path`.
pub(super) async fn answer(
    service: &Arc<Service>,
    gate: Result<Gate, WireError>,
    path: &[u8],
    request: Request<Incoming>,
) -> Reply {
    let directory = path.strip_suffix(b"/");
    let path = directory.unwrap_or(path);
    let mut share = Share::new(Arc::clone(&service.memory));
    let method = request.method().clone();
    let form = read_form(service, request, &mut share).await;
    let ask = form.and_then(|form| parse(&method, path.to_vec(), &form));
    let answer = async {
        let ask = ask?;
        let gate = gate?;
        let similar = match &ask {
            Ask::Wait(_) => Similar::Watch(WatchRequest::default()),
            Ask::Get { is_local, .. } => Similar::Range(RangeRequest {
                serializable: *is_local,
                ..RangeRequest::default()
            }),
            Ask::Write { .. } => Similar::Txn(TxnRequest::default()),
        };
        // A member that has not caught up may not know the prefix, so the gate comes first.
        let prefix = Prefix::of(gate.admit_if(&similar, &|_| Ok(())).await?).await?;
        // The key of a directory also has a slash.
        let longest = MAX_LONG_KEY_BYTES - 1 - prefix.len();
        if path.len() > longest {
            return Err(too_long("key", longest).into());
        }
        let access = NodeAccess {
            prefix: &prefix,
            path,
            names_directory: directory.is_some(),
            is_write: matches!(similar, Similar::Txn(_)),
        };
        let service = gate
            .admit_if(&similar, &|check| access.needs(check))
            .await?;
        let answer = carry_out(service, ask, access).await;
        prefix.confirm(service).await?;
        answer.map_err(|error| shown(service, error, access))
    };
    let answer = answer.await;
    answer.unwrap_or_else(|error| refused(service, &error))
}

/// Returns an error in the form that the client may see. It reveals nothing about parent
/// directories of the requested path that the client may not read.
fn shown(service: &Guarded, error: V2Error, access: NodeAccess<'_>) -> V2Error {
    let path = access.path;
    let is_around = matches!(error.code, Code::KEY_NOT_FOUND | Code::NOT_DIRECTORY)
        && error.cause != String::from_utf8_lossy(path);
    let around = NodeAccess {
        names_directory: error.code == Code::KEY_NOT_FOUND,
        ..NodeAccess::to_read(access.prefix, error.cause.as_bytes())
    };
    if is_around && !around.is_allowed(service) {
        return V2Error::at(Code::KEY_NOT_FOUND, path, error.index);
    }
    error
}

/// Executes an authorized request.
async fn carry_out(service: &Guarded, ask: Ask, access: NodeAccess<'_>) -> Result<Reply, V2Error> {
    let counters = &service.metrics.nodes;
    match ask {
        Ask::Wait(wait) => wait::answer(service, wait, access).await,
        Ask::Get {
            is_recursive,
            is_local,
        } => {
            let got = get(service, access, is_recursive, is_local).await;
            counters.count(NodeRequest::Get, got.is_ok());
            got
        }
        Ask::Write { write, hides_value } => {
            let done = write::write(service, &write, access).await;
            counters.count(counted(write.kind), done.is_ok());
            add(&service.metrics.own().failed, u64::from(done.is_err()));
            let done = done?;
            let status = if done.is_created() {
                StatusCode::CREATED
            } else {
                StatusCode::OK
            };
            let body = if hides_value {
                format!("{{\"action\":\"{}\"}}\n", done.change.action).into_bytes()
            } else {
                done.change.line(&done.times)
            };
            let kept = service.account().keep(body);
            let body = kept.map_err(|_| V2Error::invalid(Code::INTERNAL, NO_ROOM_FOR_REPLY))?;
            Ok(key_reply(service, status, &done.header, body))
        }
    }
}

/// Returns the counter of `/v2/stats/store` for this kind of write.
fn counted(kind: WriteKind) -> NodeRequest {
    match kind {
        WriteKind::Set => NodeRequest::Set,
        WriteKind::Create | WriteKind::CreateInOrder => NodeRequest::Create,
        WriteKind::Update => NodeRequest::Update,
        WriteKind::CompareAndSwap => NodeRequest::CompareAndSwap,
        WriteKind::Delete => NodeRequest::Delete,
        WriteKind::CompareAndDelete => NodeRequest::CompareAndDelete,
    }
}

fn refused(service: &Service, error: &V2Error) -> Reply {
    let header = service.header(error.index, service.term());
    key_reply(service, error.status(), &header, error.body())
}

async fn get(
    service: &Guarded,
    access: NodeAccess<'_>,
    is_recursive: bool,
    is_local: bool,
) -> Result<Reply, V2Error> {
    let read = access.view(service, is_local).await?;
    let header = service.header(read.view.revision(), read.term);
    let get = Get {
        service: service.clone(),
        view: read.view,
        prefix: access.prefix.clone(),
        path: access.path.to_vec(),
        is_recursive,
        is_local,
    };
    let body = match get.body(ListBudget::SMALL).await {
        Err(ViewRefusal::Store(error)) if error.api() == Some(ApiError::RequestTooLarge) => {
            // A large directory is listed on a blocking thread, so that it does not delay this
            // worker's other connections. The read continues if the client disconnects, and keeps
            // its permit until it finishes.
            let permit = service.memory.long_reads.acquire(1).await?;
            let runtime = Handle::current();
            let read = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                let budget = ListBudget::large(get.service.memory.reply_bytes);
                let body = runtime.block_on(get.body(budget));
                body.map_err(|refusal| get.error(refusal))
            });
            read.await
                .map_err(|error| WireError::internal(error.to_string()))?
        }
        body => body.map_err(|refusal| get.error(refusal)),
    };
    let body = service.account().keep(body?)?;
    Ok(key_reply(service, StatusCode::OK, &header, body))
}

/// A request to read a v2 key or directory.
struct Get {
    service: Guarded,
    view: Arc<View>,
    prefix: Prefix,
    path: Vec<u8>,
    is_recursive: bool,
    is_local: bool,
}

impl Get {
    /// Returns the body of the reply. Fails if the listing exceeds `budget`.
    async fn body(&self, budget: ListBudget) -> Result<Vec<u8>, ViewRefusal> {
        let tree = Tree {
            view: &self.view,
            prefix: &self.prefix,
        };
        let Some(node) = find(tree, &self.path)? else {
            return Err(missing(tree, &self.path)?.into());
        };
        let nodes = list(tree, node, self.is_recursive, budget)?;
        let times = if self.is_local && self.service.node.status().leader == 0 {
            // Without a leader, the reply omits expiry times: only the leader knows the remaining
            // time of leases.
            Times::default()
        } else {
            times_of(&self.service, nodes.iter().map(|node| node.lease)).await
        };
        let body = listing(&nodes, &times, self.service.memory.reply_bytes);
        body.ok_or_else(|| ViewRefusal::Request(ApiError::RequestTooLarge.into()))
    }

    fn error(&self, refusal: ViewRefusal) -> V2Error {
        match refusal {
            ViewRefusal::Request(error) => error,
            ViewRefusal::Store(error) => self.service.wire_error(&error, &self.view).into(),
        }
    }
}

/// Returns the fields of the body, if it is a form, and then those of the URL. Their memory is
/// reserved in `share`.
async fn read_form(
    service: &Service,
    request: Request<Incoming>,
    share: &mut Share,
) -> Result<Form, V2Error> {
    let invalid = |cause: String| V2Error::invalid(Code::BAD_FORM, cause);
    let mut form = Form::default();
    let query = request.uri().query().unwrap_or_default().to_owned();
    let kind = content_type(&request).split(';').next().unwrap_or_default();
    let has_form = kind
        .trim()
        .eq_ignore_ascii_case("application/x-www-form-urlencoded");
    if has_form && matches!(*request.method(), Method::PUT | Method::POST) {
        // Percent-encoding makes a value up to three times as long.
        let limit = MAX_FORM_BYTES.min(3 * service.limits.request_bytes + (64 << 10));
        let body = request::read(service, request, limit, COPIES, share).await;
        let body = body.map_err(|error| match error {
            ReadError::TooLong { .. } => invalid("http: POST too large".to_owned()),
            ReadError::NoMemory => ApiError::TooManyRequests.into(),
            ReadError::Broken(cause) => invalid(cause),
        })?;
        form.add(&body)
            .map_err(|error| invalid(error.to_string()))?;
    }
    form.add(query.as_bytes())
        .map_err(|error| invalid(error.to_string()))?;
    Ok(form)
}
