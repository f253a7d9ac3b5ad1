//! Connects the apply thread to the readers of history. It also writes membership changes that no
//! client requested to the audit log.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Instant;

use varve_engine::mvcc::{LiveEvents, View};
use varve_raft::{Change, WatchProbe, Watchers};
use varve_types::ApiError;

use super::Hub;
use crate::history::paging::Paging;
use crate::runtime::wakes::Courier;
use crate::telemetry::audit::AuditLog;
use crate::tuning::{
    DEFRAG_PAGING_TIMEOUT, HISTORY_READER_POLL_INTERVAL_MIN, HISTORY_READER_TIMEOUT,
};

/// Passes applied events to the watch hub, and reports which revisions readers still need.
pub(crate) struct Feed {
    hub: Arc<Hub>,
    paging: Arc<Paging>,
    audit: Option<Arc<AuditLog>>,
    courier: Courier,
    /// A cached pair: the store's compacted revision, and the oldest revision that any watch or paginated
    /// read still needed at that time. It saves scanning all of them for every check.
    last_look: (i64, i64),
    next_look: Option<Instant>,
}

impl Feed {
    pub(crate) fn new(
        hub: Arc<Hub>,
        paging: Arc<Paging>,
        audit: Option<Arc<AuditLog>>,
        courier: Courier,
    ) -> Self {
        Self {
            hub,
            paging,
            audit,
            courier,
            last_look: (0, 0),
            next_look: None,
        }
    }
}

impl Watchers for Feed {
    fn wanted(&self) -> bool {
        self.hub.watchers() > 0
    }

    fn probe(&self) -> WatchProbe {
        let hub = Arc::clone(&self.hub);
        Box::new(move || hub.watchers() > 0)
    }

    fn notify(&mut self, events: LiveEvents, _view: Arc<View>) {
        self.courier.together(|| self.hub.take(events));
    }

    fn answer(&mut self, answer_all: &mut dyn FnMut()) {
        self.courier.together(answer_all);
    }

    fn members_changed(&mut self, change: &Change, outcome: Result<(), ApiError>) {
        if let Some(log) = &self.audit {
            let refusal = outcome.as_ref().err();
            let pending = log.begin_change(&Arc::default(), change);
            pending.end(refusal.map(|error| error as &dyn Display));
        }
    }

    /// Returns the oldest revision that a reader still needs. Readers only move forward, and new
    /// readers begin at the compacted revision or later. So a cached answer is valid until the next
    /// compaction.
    fn oldest_needed(&mut self, compacted: i64, now: Instant, is_waiting: bool) -> i64 {
        let patience = if is_waiting {
            DEFRAG_PAGING_TIMEOUT
        } else {
            HISTORY_READER_TIMEOUT
        };
        let is_due = self.next_look.is_none_or(|due| due <= now);
        if is_due || self.last_look.0 != compacted {
            let started = Instant::now();
            // Events have their previous values only while the revision before them is kept.
            let watched = self.hub.oldest_unread(now).max(1) - 1;
            let oldest = watched.min(self.paging.oldest(now, patience));
            self.last_look = (compacted, oldest);
            // The interval grows with the duration of this scan, so that even with very many
            // watches the scans take at most 1 % of the time.
            self.next_look =
                Some(now + HISTORY_READER_POLL_INTERVAL_MIN.max(100 * started.elapsed()));
        }
        self.last_look.1
    }
}
