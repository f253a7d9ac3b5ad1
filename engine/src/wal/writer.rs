//! Group commit: all queued groups share one write and one sync. Further groups queue while the
//! disk is busy, so batches grow with the load. A [window](GroupCommit::window) makes them grow further.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender, TryRecvError, unbounded};

use super::error::{Result, WalError};
use super::group::Group;
use super::group_commit::{GroupCommit, Window};
use super::log::{Committed, EarlyRelease, Wal};
use super::reader::WalReader;
use super::stats::WalStats;
use super::types::Lsn;
use crate::sync::lock;
use crate::task::{NO_TIMEOUT, Next, Task};
use crate::threads;
use crate::tuning::FULL_DISK_RETRY_INTERVAL;

/// The result of one submitted record group.
#[derive(Debug)]
pub struct Completion<T = u64> {
    /// The value that the caller submitted with the records, to match this completion to its request.
    pub tag: T,
    /// The submitted records, handed back so that their buffer can be reused after [`Group::clear`].
    pub group: Group,
    /// The position of the group in the log, or the reason why it is not durable.
    ///
    /// After the first error all later groups fail with [`WalError::Latched`]. A full disk is
    /// not an error: groups wait until there is space, the log is closed, or its owner gives up on them.
    /// [`WalStats::low_space`] warns earlier.
    pub result: Result<Committed>,
}

/// A request in a [`LogQueue`].
#[derive(Debug)]
pub enum LogRequest<T> {
    /// Makes a record group durable.
    Commit(T, Group),
    /// Releases the log below a position.
    Release(Lsn),
}

/// Requests that bypass the queue. A repeated request replaces the previous one.
#[derive(Debug, Default)]
struct FullDiskRequests {
    early_release: Mutex<Option<EarlyRelease>>,
    is_loan_wanted: AtomicBool,
}

/// The queue of a [`LogWriter`]. When it is dropped, the writer finishes the queued requests and
/// exits.
#[derive(Debug)]
pub struct LogQueue<T = u64> {
    requests: Sender<LogRequest<T>>,
    for_full_disk: Arc<FullDiskRequests>,
    reader: WalReader,
    stats: Arc<WalStats>,
}

impl<T> LogQueue<T> {
    /// Queues a record group without waiting for the disk. The queue has no limit: the caller must
    /// bound it by counting completions.
    ///
    /// # Errors
    /// [`WalError::Closed`] if the writer has exited.
    pub fn submit(&self, tag: T, group: Group) -> Result<()> {
        let request = LogRequest::Commit(tag, group);
        self.requests.send(request).map_err(|_| WalError::Closed)
    }

    /// Queues a call of [`Wal::release`].
    pub fn release(&self, lsn: Lsn) {
        // If the writer has exited, the next startup releases the segments.
        let _ = self.requests.send(LogRequest::Release(lsn));
    }

    /// Hands `release` to the writer, replacing any earlier one. The writer uses it only if the
    /// disk has no room for the next group. See [`Wal::keep_room_for_release`].
    pub fn offer_early_release(&self, release: EarlyRelease) {
        *lock(&self.for_full_disk.early_release) = Some(release);
    }

    /// Asks the writer to lend some of the log's unwritten space to a store that cannot continue
    /// without it. The log keeps about half a small segment.
    pub fn borrow_room(&self) {
        let is_wanted = &self.for_full_disk.is_loan_wanted;
        is_wanted.store(true, Ordering::SeqCst);
        self.wake();
    }

    /// Makes the writer take a turn.
    pub(crate) fn wake(&self) {
        self.release(0); // releases nothing
    }

    /// Returns whether the log has lent nearly all the space that it can spare, so that
    /// [`LogQueue::borrow_room`] can free space for only a few more writes.
    pub fn has_lent_its_room(&self) -> bool {
        self.reader.shared.has_lent_its_room.load(Ordering::Relaxed)
    }

    /// Returns a reader of the log.
    pub fn reader(&self) -> WalReader {
        self.reader.clone()
    }

    /// Returns the log's counters.
    pub fn stats(&self) -> Arc<WalStats> {
        Arc::clone(&self.stats)
    }
}

/// A callback that receives the result of each group, in the order of submission. It must not
/// block.
type Complete<T> = Box<dyn FnMut(Completion<T>) + Send>;

/// The task that owns an open log.
pub struct LogWriter<T = u64> {
    wal: Wal,
    requests: Receiver<LogRequest<T>>,
    /// The request that woke the writer and is not processed yet.
    received: Option<LogRequest<T>>,
    complete: Complete<T>,
    /// The submitted record batches, each with its caller's tag, that the writer has dequeued but not yet
    /// written.
    waiting: VecDeque<(T, Group)>,
    policy: GroupCommit,
    /// The window of the groups that were dequeued since the last commit, if there are any.
    window: Option<Window>,
    /// The buffer in which several callers' record batches are merged for one group commit.
    merged: Group,
    /// The callers' record batches in the current group commit, each with its tag and its byte offset in
    /// the merged buffer.
    parts: Vec<(T, Group, u64)>,
    /// Idle time after which the writer appends a marker record, which proves that the earlier ones were
    /// durable ([`Wal::sync_mark`]).
    idle: Duration,
    last_request: Option<Instant>,
    /// The time of the next attempt, while the disk is full.
    retry_at: Option<Instant>,
    /// The time since which the disk is full and no attempt has written a group.
    full_since: Option<Instant>,
    for_full_disk: Arc<FullDiskRequests>,
    completed_groups: u64,
    early_releases: u64,
}

impl<T> LogWriter<T> {
    /// Returns a task that owns `wal`, and its queue. `complete` gets the result of each group, and
    /// must not block. After a time of `idle` without a request, the task appends a durability
    /// marker ([`Wal::sync_mark`]).
    pub fn new(
        wal: Wal,
        idle: Duration,
        complete: impl FnMut(Completion<T>) + Send + 'static,
    ) -> (Self, LogQueue<T>) {
        let (sender, requests) = unbounded();
        let queue = LogQueue {
            requests: sender,
            for_full_disk: Arc::default(),
            reader: wal.reader(),
            stats: wal.stats(),
        };
        let writer = Self {
            wal,
            requests,
            received: None,
            complete: Box::new(complete),
            waiting: VecDeque::new(),
            policy: GroupCommit::default(),
            window: None,
            merged: Group::new(),
            parts: Vec::new(),
            idle,
            last_request: None,
            retry_at: None,
            full_since: None,
            for_full_disk: Arc::clone(&queue.for_full_disk),
            completed_groups: 0,
            early_releases: 0,
        };
        (writer, queue)
    }

    /// Replaces the default settings of group commit.
    pub fn set_group_commit(&mut self, policy: GroupCommit) {
        self.policy = policy;
    }

    /// Returns whether a write waits for others, so that it must not [commit alone](Self::commit_alone).
    pub(crate) fn has_window(&self) -> bool {
        !self.policy.window.is_zero()
    }

    /// Takes all requests off the queue. Returns whether it still has a sender.
    pub fn take_requests(&mut self, now: Instant) -> bool {
        if let Some(request) = self.received.take() {
            self.take(request, now);
        }
        loop {
            match self.requests.try_recv() {
                Ok(request) => self.take(request, now),
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Disconnected) => return false,
            }
        }
    }

    fn take(&mut self, request: LogRequest<T>, now: Instant) {
        match request {
            LogRequest::Commit(tag, group) => {
                let window = self.window.get_or_insert_with(|| Window::open(now));
                window.add(group.bytes());
                self.waiting.push_back((tag, group));
            }
            LogRequest::Release(lsn) => {
                self.wal.release(lsn);
                let is_loan_wanted = &self.for_full_disk.is_loan_wanted;
                if is_loan_wanted.swap(false, Ordering::SeqCst) {
                    self.wal.lend_room();
                }
                // The release or the loan may have freed space, so a waiting group is retried at
                // once.
                self.retry_at = self.retry_at.map(|_| now);
            }
        }
        self.last_request = Some(now);
    }

    /// Returns whether [`LogWriter::commit_taken`] has record groups to write.
    pub fn has_groups(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Writes the record groups that were taken off the queue. Does nothing if the disk was full a
    /// moment ago.
    pub fn commit_taken(&mut self, now: Instant) {
        if self.retry_at.is_some_and(|at| now < at) {
            return;
        }
        self.window = None;
        let has_groups = self.has_groups();
        let completed_groups = self.completed_groups;
        let mut committed = self.commit_waiting();
        if committed.is_err() && self.release_early() {
            committed = self.commit_waiting();
        }
        if committed.is_ok() || self.completed_groups > completed_groups {
            self.full_since = None;
        }
        match committed {
            Ok(()) => {
                self.retry_at = None;
                if has_groups {
                    self.wal.zero_ahead(); // while the callers get their results
                }
            }
            Err(error) => {
                if self.retry_at.is_none() {
                    tracing::error!("writes wait: {error}");
                }
                self.retry_at = Some(now + FULL_DISK_RETRY_INTERVAL);
                self.full_since.get_or_insert(now);
            }
        }
    }

    /// Returns whether groups have waited for disk space for `time`, without progress.
    pub(crate) fn has_waited_for_space(&self, now: Instant, time: Duration) -> bool {
        self.full_since.is_some_and(|since| now - since >= time)
    }

    /// Returns the tags of the groups that are dequeued and not written, in order.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = &T> {
        self.waiting.iter().map(|(tag, _)| tag)
    }

    /// Writes the first waiting group alone, or fails it with [`WalError::NoSpace`] if no segment has room
    /// for it. Returns false if it must keep waiting, because a failed write may have left it in the file.
    pub(crate) fn finish_first(&mut self) -> bool {
        let Some((tag, mut group)) = self.waiting.pop_front() else {
            return false;
        };
        let result = self.wal.commit(&mut group);
        let is_full = matches!(result, Err(WalError::NoSpace(_)));
        if is_full && self.wal.has_room(group.padded_bytes() as u64) {
            self.waiting.push_front((tag, group));
            return false;
        }
        if self.waiting.is_empty() {
            self.retry_at = None;
            self.full_since = None;
        }
        self.count(1);
        (self.complete)(Completion { tag, group, result });
        true
    }

    /// Writes `group` at once. No other group may be queued. `finish` gets the result first, and may return
    /// it for the usual callback. On a full disk, the group waits like any other, and `finish` is dropped.
    ///
    /// Returns whether the task needs a turn sooner than it has asked for.
    pub(crate) fn commit_alone(
        &mut self,
        tag: T,
        mut group: Group,
        now: Instant,
        finish: impl FnOnce(Completion<T>) -> Option<Completion<T>>,
    ) -> bool {
        debug_assert!(!self.has_groups());
        self.last_request = Some(now);
        debug_assert!(
            self.parts.is_empty(),
            "the group would overtake merged ones"
        );
        let has_timer = self.wal.wants_mark();
        let result = self.wal.commit(&mut group);
        if let Err(WalError::NoSpace(_)) = result {
            self.waiting.push_back((tag, group));
            return true;
        }
        self.count(1);
        if let Some(completion) = finish(Completion { tag, group, result }) {
            (self.complete)(completion);
        }
        self.wal.zero_ahead();
        !has_timer
    }

    /// Returns the log.
    pub(crate) fn wal(&mut self) -> &mut Wal {
        &mut self.wal
    }

    /// Carries out the offered early release of log segments, unless it is outdated. Returns
    /// whether it did.
    fn release_early(&mut self) -> bool {
        let offered = lock(&self.for_full_disk.early_release).take();
        let current = offered.filter(|release| release.after_groups == self.completed_groups);
        let is_released = current.is_some_and(|release| self.wal.release_early(release));
        self.early_releases += u64::from(is_released);
        is_released
    }

    /// Returns how many releases of log segments have overtaken record groups that waited for disk
    /// space.
    pub fn early_releases(&self) -> u64 {
        self.early_releases
    }

    /// Appends a durability marker to the log. If that fails, the next record group fails.
    pub fn mark(&mut self) {
        match self.wal.sync_mark() {
            Ok(()) | Err(WalError::NoSpace(_)) => {}
            Err(error) => tracing::error!(%error, "cannot mark the log"),
        }
    }

    /// Writes the waiting record groups, appends a durability marker, and returns the log. On a
    /// full disk the remaining groups fail.
    pub fn close(mut self) -> Wal {
        let mut error = self.commit_waiting().err();
        for (tag, group) in std::mem::take(&mut self.waiting) {
            // A later group might still fit, but the log must have no gap.
            let result = Err(error.take().unwrap_or(WalError::Closed));
            (self.complete)(Completion { tag, group, result });
        }
        self.mark();
        self.wal
    }

    /// Writes all waiting record groups, with one write and one sync for as many as fit into a
    /// batch. Fails only if the disk is full. The remaining groups then keep waiting.
    fn commit_waiting(&mut self) -> Result<()> {
        while let Some((tag, mut group)) = self.waiting.pop_front() {
            let next = self.waiting.front();
            if next.is_some_and(|(_, next)| group.fits(next, self.policy.max_bytes)) {
                self.merge(tag, group);
                self.commit_merged()?;
                continue;
            }
            let result = self.wal.commit(&mut group);
            if let Err(error @ WalError::NoSpace(_)) = result {
                self.waiting.push_front((tag, group));
                return Err(error);
            }
            self.count(1);
            (self.complete)(Completion { tag, group, result });
        }
        Ok(())
    }

    /// Merges a record group with as many of the groups waiting after it as fit into a batch.
    fn merge(&mut self, tag: T, group: Group) {
        debug_assert!(self.parts.is_empty(), "a merged group has not completed");
        self.merged.clear();
        let mut next = Some((tag, group));
        while let Some((tag, group)) = next {
            let offset = self.merged.append(&group);
            self.parts.push((tag, group, offset));
            let fits = |(_, next): &mut (T, Group)| self.merged.fits(next, self.policy.max_bytes);
            next = self.waiting.pop_front_if(fits);
        }
    }

    fn commit_merged(&mut self) -> Result<()> {
        let mut result = self.wal.commit(&mut self.merged);
        if let Err(error @ WalError::NoSpace(_)) = result {
            for (tag, group, _) in self.parts.drain(..).rev() {
                self.waiting.push_front((tag, group));
            }
            return Err(error);
        }
        debug_assert!(
            self.parts.is_sorted_by_key(|(_, _, offset)| *offset),
            "groups complete in the log's order"
        );
        self.count(self.parts.len() as u64);
        for (tag, group, offset) in self.parts.drain(..) {
            let own = match &result {
                Ok(all) => Ok(Committed {
                    first_lsn: all.first_lsn + offset,
                    ..*all
                }),
                // The error cannot be cloned: the first group gets it, the others get its text.
                Err(error) => {
                    let text = WalError::Latched(error.to_string());
                    std::mem::replace(&mut result, Err(text))
                }
            };
            (self.complete)(Completion {
                tag,
                group,
                result: own,
            });
        }
        Ok(())
    }

    fn count(&mut self, groups: u64) {
        self.completed_groups += groups;
        let stats = self.wal.stats_ref();
        stats.groups.fetch_add(groups, Ordering::Relaxed);
        stats.batch_groups.record(groups);
    }

    /// Retries writes after a full disk, and appends a durability marker to an idle log. Returns
    /// the time until there is more to do.
    fn maintain(&mut self, now: Instant) -> Duration {
        let last_request = *self.last_request.get_or_insert(now);
        if self.wal.lacks_space() && last_request != now {
            self.wal.retry_space();
        }
        if self.wal.lacks_space() || self.has_groups() {
            return FULL_DISK_RETRY_INTERVAL;
        }
        if !self.wal.wants_mark() {
            return NO_TIMEOUT;
        }
        let left = self.idle.saturating_sub(now - last_request);
        if !left.is_zero() {
            return left;
        }
        self.mark();
        if self.wal.wants_mark() {
            // The durability marker found no space. The log counts as full until a write succeeds.
            FULL_DISK_RETRY_INTERVAL
        } else {
            NO_TIMEOUT
        }
    }
}

impl<T> Task for LogWriter<T> {
    type Message = LogRequest<T>;
    type Error = !;

    fn queue(&self) -> &Receiver<LogRequest<T>> {
        &self.requests
    }

    fn sleep(&mut self, limit: Duration) {
        self.received = threads::receive_within(&self.requests, limit).ok();
    }

    fn turn(&mut self, now: Instant) -> std::result::Result<Next, !> {
        let is_open = self.take_requests(now);
        let window = self.window.as_ref().filter(|_| is_open);
        if let Some(left) = window.and_then(|it| it.time_left(self.policy, now)) {
            return Ok(Next::Within(left));
        }
        self.commit_taken(now);
        Ok(if is_open {
            Next::Within(self.maintain(now))
        } else {
            Next::End
        })
    }
}
