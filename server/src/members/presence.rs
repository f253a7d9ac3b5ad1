//! Tracks whether this node is the one that answers at its member's registered peer URLs.
//!
//! Invariants:
//! - A node that may run on a copy of another node's data directory connects to no member.
//!   Otherwise it would replace the original node's connections, and vote a second time.
//! - A node is not ready if the other members reach it only over connections that it has opened. A
//!   rolling update would otherwise continue until no member can reach another.

use parking_lot::Mutex;
use tokio::sync::SetOnce;

/// A reason to suspect that this node is not reachable at its member's registered peer URLs.
#[derive(Debug, Clone)]
pub(crate) struct Doubt {
    pub(crate) why: String,
    /// Whether `/health` fails as well as `/readyz`. It is false if the node is merely unreachable
    /// at an unchanged URL, because a proxy there may forward only to healthy nodes.
    pub(crate) fails_health: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Presence {
    /// Set once this node may connect to other members.
    may_call: SetOnce<()>,
    /// Set once this node is confirmed as the one at its member's peer URLs.
    settled: SetOnce<()>,
    doubt: Mutex<Option<Doubt>>,
}

impl Presence {
    pub(crate) fn allow_calls(&self) {
        let _ = self.may_call.set(());
    }

    /// Marks this node's presence as confirmed, for example because another member has connected.
    pub(crate) fn settle(&self) {
        let _ = self.settled.set(());
        self.allow_calls();
    }

    pub(crate) fn set_doubt(&self, why: String, fails_health: bool) {
        *self.doubt.lock() = Some(Doubt { why, fails_health });
    }

    pub(crate) fn doubt(&self) -> Option<Doubt> {
        self.doubt
            .lock()
            .clone()
            .filter(|_| !self.settled.initialized())
    }

    pub(crate) async fn until_may_call(&self) {
        self.may_call.wait().await;
    }

    pub(crate) async fn until_settled(&self) {
        self.settled.wait().await;
    }
}
