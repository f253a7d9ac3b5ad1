//! A watch that the node itself reads from a dedicated task, for locks and for `/v2`.

use std::ops::ControlFlow;
use std::sync::Arc;

use tokio::sync::Notify;
use varve_protocol::{WatchRequest, WireError};
use varve_types::{Action, Event};

use super::{Guarded, Resumption, WatchCursor};
use crate::history::watch::Subscriber;

/// Size in bytes of events at which one read of a watch stops.
const MAX_BYTES: usize = 1 << 20;

impl Subscriber for Notify {
    fn wake(&self, _watches: &[u64]) {
        self.notify_one();
    }
}

/// A watch of a key range. Dropping this value cancels the watch.
pub(crate) struct LocalWatch {
    pub(crate) cursor: WatchCursor,
    signal: Arc<Notify>,
    is_settled: bool,
}

impl LocalWatch {
    /// Opens a watch from a revision on. 0 stands for the next one. Fails as [`WatchCursor::open`].
    pub(crate) fn open(
        service: &Guarded,
        key: &[u8],
        range_end: &[u8],
        start_revision: i64,
        prev_kv: bool,
        resumption: Resumption,
    ) -> Result<Self, WireError> {
        let request = WatchRequest {
            key,
            range_end,
            start_revision,
            prev_kv,
            ..WatchRequest::default()
        };
        let signal = Arc::<Notify>::default();
        Ok(Self {
            cursor: WatchCursor::open(service, &request, resumption, signal.clone(), 0)?,
            signal,
            is_settled: false,
        })
    }

    /// Waits until there may be events to read.
    pub(crate) async fn changed(&self) {
        if self.is_settled {
            return self.signal.notified().await;
        }
        tokio::task::yield_now().await
    }

    /// Returns the next events, if there are any, with their actions for `/v2`. Fails as
    /// [`WatchCursor::read`].
    pub(crate) fn read(&mut self) -> Result<(Vec<Event>, Vec<Action>), WireError> {
        let mut events = Vec::new();
        let mut actions = Vec::new();
        let mut bytes = 0;
        let is_complete = self.cursor.read(|event| {
            if bytes >= MAX_BYTES {
                return ControlFlow::Break(());
            }
            bytes += event.encoded_len();
            actions.push(event.action);
            events.push(event.to_owned());
            ControlFlow::Continue(())
        })?;
        self.is_settled = is_complete && self.cursor.settle();
        Ok((events, actions))
    }
}
