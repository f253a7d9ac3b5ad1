//! A running node, and its shutdown. `start` and `assembly` create it, and `supervision` watches
//! it.

use std::sync::Arc;
use std::time::Instant;

use tokio::runtime::Handle;
use tokio::task::JoinSet;
use varve_raft::{Node, NodeHandle, RaftError};

use crate::lifecycle::data_dir::DataDir;
pub use crate::lifecycle::error::NodeError;
use crate::peer::{CoreThread, RuntimeThread};
use crate::service::Service;
use crate::tuning::{STOP_FLUSH_PERIOD, STOP_REFUSAL_PERIOD};

/// Why a running node stops and restarts with fresh files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// The node's files are damaged. Holds the description.
    Damaged(String),
    /// The node's member was removed while the node was down. With `--join` it becomes a new member.
    Removed,
}

/// A node that serves requests.
pub struct RunningNode {
    pub(super) node: Node,
    pub(super) service: Arc<Service>,
    pub(super) tasks: JoinSet<()>,
    pub(super) _core_thread: CoreThread,
    pub(super) _peer_thread: RuntimeThread,
    /// The handle of the data directory, held to keep it locked while the node runs.
    pub(super) data_dir: Option<DataDir>,
    /// The time at which the node finished starting as a newly created member. `None` if the member already
    /// existed.
    pub(crate) created: Option<Instant>,
}

impl RunningNode {
    /// Returns the handle of the replica.
    pub fn handle(&self) -> &NodeHandle {
        self.node.handle()
    }

    /// Returns the service that the ports of this node share.
    pub fn service(&self) -> &Arc<Service> {
        &self.service
    }

    /// Tells clients to use other members, transfers leadership, refuses new requests, finishes the
    /// running ones, and stops the replica.
    pub async fn stop(mut self) -> Result<(), NodeError> {
        let node = self.node;
        let service = Arc::clone(&self.service);
        let runtime = Handle::current();
        service.send_away().await;
        let ending = tokio::task::spawn_blocking(move || {
            node.hand_over();
            service.drain();
            std::thread::sleep(STOP_REFUSAL_PERIOD);
            // A failed or damaged member cannot finish calls, and its restart is urgent.
            if service.node.failure().is_none() && service.node.damage().is_none() {
                runtime.block_on(service.finish_calls());
            }
            node.drain();
            // Give finished replies time to be sent. New requests are still refused meanwhile.
            std::thread::sleep(STOP_FLUSH_PERIOD);
            if let Some(audit) = &service.audit {
                audit.flush();
            }
            service.login.save();
            node.shutdown()
        });
        let stopped = ending
            .await
            .map_err(|error| RaftError::Stopped(error.to_string()))?;
        self.tasks.shutdown().await;
        Ok(stopped?)
    }
}
