//! The systems under test, each with its own protocol.

pub(crate) mod balancer;
mod chore;
pub(crate) mod etcd;
mod grpc;
mod json;
pub(crate) mod leader;
mod nats;
pub(crate) mod peer;
mod pipe;
mod redis;
pub(crate) mod script;
pub(crate) mod stream;
pub(crate) mod system;
mod varve;
mod wire;
mod zookeeper;

use std::cell::RefCell;

use futures_util::future::LocalBoxFuture;
use varve_harness::{Error, Result};

pub(crate) use self::chore::{Chore, ChorePage, Notice, REVISION};
use self::peer::PeerSystem;
use self::script::SharedScript;
use self::system::TargetKind;
use crate::workload::pace::OpPace;
use crate::workload::shape::Protocol;
use crate::workload::slots::{ClientSlot, Worker};
use pipe::Pipe;
use wire::drive;

/// The result of a request. The error message does not name the endpoint.
type CallResult<T> = std::result::Result<T, String>;

/// A connection that carries load.
pub(crate) enum LoadLink {
    Varve(varve::VarveLink),
    Scripted(varve::VarveLink, SharedScript),
    Json(json::JsonLink),
    Pipe(Pipe),
}

impl LoadLink {
    pub(crate) async fn connect(target: TargetKind, over: Protocol, to: &str) -> CallResult<Self> {
        Ok(match (target, over) {
            (TargetKind::Other(it), _) => Self::Pipe(Pipe::connect(to, (it.codec)(None)).await?),
            (_, Protocol::Json) => Self::Json(json::JsonLink::connect(to).await?),
            (TargetKind::Varve, _) => Self::Varve(varve::VarveLink::connect(to).await?),
            _ => Self::Pipe(Pipe::connect(to, Box::new(grpc::Grpc::new(to))).await?),
        })
    }

    pub(crate) async fn scripted(script: SharedScript, to: &str) -> CallResult<Self> {
        Ok(Self::Scripted(varve::VarveLink::connect(to).await?, script))
    }

    /// Sends the operations of all simulated clients at the given pace until the load phase ends,
    /// and waits for the last answers. Fails if the connection breaks.
    pub(crate) async fn drive(
        &mut self,
        slots: &mut [ClientSlot],
        pace: &mut OpPace,
        worker: &RefCell<Worker>,
    ) -> CallResult<()> {
        match self {
            Self::Varve(link) => drive(link, slots, pace, worker).await,
            Self::Pipe(link) => drive(link, slots, pace, worker).await,
            Self::Json(link) => link.drive(slots, worker).await,
            Self::Scripted(link, script) => {
                let mut wire = script::ScriptWire {
                    link,
                    script,
                    numbers: vec![0; slots.len()],
                };
                drive(&mut wire, slots, pace, worker).await
            }
        }
    }
}

/// Prepares a node of a third-party system for the load. Fails if the node does not serve requests
/// yet.
pub(crate) async fn prepare(peer: &PeerSystem, endpoint: &str, nodes: usize) -> CallResult<()> {
    let codec = (peer.codec)(Some(nodes));
    Pipe::connect(endpoint, codec).await.map(drop)
}

enum AdminLink {
    Varve(varve::VarveLink),
    Etcd(etcd::EtcdLink),
}

/// A connection to a system with etcd's API, either for auxiliary requests outside the measured
/// load or for watches.
pub(crate) struct Admin {
    endpoint: String,
    link: AdminLink,
}

impl Admin {
    pub(crate) async fn connect(target: TargetKind, endpoint: &str) -> Result<Self> {
        let link = match target {
            TargetKind::Varve => varve::VarveLink::connect(endpoint)
                .await
                .map(AdminLink::Varve),
            TargetKind::Other(peer) => Err(format!("{} has no such requests", peer.name)),
            _ => etcd::EtcdLink::connect(endpoint).await.map(AdminLink::Etcd),
        };
        let link = link.map_err(|what| Error::failed(endpoint, what))?;
        let endpoint = endpoint.to_owned();
        Ok(Self { endpoint, link })
    }

    /// Sends one request on a new connection. The future is boxed, so that the futures of its many
    /// callers stay small.
    pub(crate) fn once<'a>(
        target: TargetKind,
        endpoint: &'a str,
        chore: Chore<'a>,
    ) -> LocalBoxFuture<'a, Result<ChorePage>> {
        Box::pin(async move { Self::connect(target, endpoint).await?.perform(chore).await })
    }

    pub(crate) async fn perform(&mut self, chore: Chore<'_>) -> Result<ChorePage> {
        let answer = match &mut self.link {
            AdminLink::Varve(link) => link.perform(chore).await,
            AdminLink::Etcd(link) => link.perform(chore).await,
        };
        answer.map_err(|what| Error::failed(&self.endpoint, what))
    }

    /// Opens a watch on each watcher's key, starting at the current revision. Call this at most
    /// once per connection.
    pub(crate) async fn watch(&mut self, watchers: &[(usize, Vec<u8>)]) -> CallResult<()> {
        match &mut self.link {
            AdminLink::Varve(link) => link.watch(watchers),
            AdminLink::Etcd(link) => link.watch(watchers).await?,
        }
        Ok(())
    }

    /// Passes the next batch of watch messages to `take`. Fails if a watch is cancelled.
    /// Cancel-safe.
    pub(crate) async fn notices(&mut self, mut take: impl FnMut(Notice<'_>)) -> CallResult<()> {
        match &mut self.link {
            AdminLink::Varve(link) => link.frames(|it| varve::notices(it, &mut take)).await,
            AdminLink::Etcd(link) => link.notices(&mut take).await,
        }
    }
}
