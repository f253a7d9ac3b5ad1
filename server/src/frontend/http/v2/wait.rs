//! v2 watches, as long polls or streams. The events come from the store's history, so a wait can
//! begin at any index that is not compacted.

use std::sync::Arc;
use std::time::SystemTime;

use hyper::StatusCode;
use hyper::body::Bytes;
use tokio::time::timeout;
use varve_engine::mvcc::{EventLimits, MvccError, Revision, View};
use varve_protocol::WireError;
use varve_types::{Action, Check, Event, EventKind, KeyRange, KeyValue, KeyValueRef, Need};

use super::access::NodeAccess;
use super::error::{Code, V2Error};
use super::json::{NodeChange, NodeEnd, Times};
use super::lease_times::times_of;
use super::node::{TreeNode, below, is_hidden, is_in};
use super::prefix::Prefix;
use super::response::key_reply;
use crate::frontend::http::body::{Pieces, Sender};
use crate::frontend::http::response::Reply;
use crate::history::watch::OwnedRange;
use crate::runtime::task::boxed;
use crate::service::{Guarded, LocalWatch, Resumption};
use crate::telemetry::metrics::{OpenGuard, add};
use crate::tuning::V2_PREFIX_POLL_INTERVAL;

/// A request to wait for a change.
#[derive(Debug)]
pub(super) struct Wait {
    pub(super) path: Vec<u8>,
    /// The first revision whose changes this `/v2` watch reports, or 0 for the store's next revision.
    pub(super) index: i64,
    pub(super) is_recursive: bool,
    /// Whether this `/v2` watch keeps streaming changes instead of ending after the first.
    pub(super) is_stream: bool,
}

/// Answers with the headers at once. The body follows with the first change.
pub(super) async fn answer(
    service: &Guarded,
    wait: Wait,
    access: NodeAccess<'_>,
) -> Result<Reply, V2Error> {
    let view = access.view(service, true).await?.view;
    let start = match wait.index {
        0 => view.revision() + 1,
        index => index,
    };
    if start < view.compacted() {
        let cause = format!(
            "the requested history has been cleared [{}/{start}]",
            view.compacted()
        );
        let error = V2Error::at(Code::CLEARED, cause.as_bytes(), view.revision());
        return Err(error);
    }
    // The watched key range starts at the file's key. It ends after the directory's marker key, or
    // after the directory's content if the watch is recursive.
    let prefix = access.prefix;
    let key = prefix.key(&wait.path);
    let (marker, end) = below(&key);
    let end = if wait.is_recursive {
        end
    } else {
        [&marker[..], b"\0"].concat()
    };
    let hides_file =
        access.names_directory && !NodeAccess::to_read(prefix, &wait.path).is_allowed(service);
    let first = if wait.path.is_empty() || hides_file {
        &marker
    } else {
        &key
    };
    let mut watch = LocalWatch::open(service, first, &end, start, true, Resumption::Uncertain)?;
    // The range also contains keys outside the watched path. They are not reported.
    watch.cursor.needed = vec![
        OwnedRange::new(first, b""),
        OwnedRange::new(&marker, &below(&key).1),
    ];
    let header = service.header(view.revision(), service.term());
    let (sender, body) = Pieces::new();
    let waiter = Waiter {
        service: service.clone(),
        prefix: prefix.clone(),
        wait,
        begun_at: view.revision(),
        last: 0,
    };
    drop(view);
    tokio::spawn(boxed(async move {
        let gone = sender.clone();
        let metrics = Arc::clone(&waiter.service.metrics);
        let _open = OpenGuard::new(&metrics.nodes.waits);
        add(&metrics.nodes.all_waits, 1);
        tokio::select! {
            () = waiter.run(watch, sender) => {}
            // The client has disconnected.
            () = gone.closed() => {}
        }
    }));
    Ok(key_reply(service, StatusCode::OK, &header, "").map(|_| body))
}

struct Waiter {
    service: Guarded,
    prefix: Prefix,
    wait: Wait,
    /// The store's revision when this `/v2` watch began.
    begun_at: i64,
    /// The revision of the last change that was reported to the client.
    last: i64,
}

impl Waiter {
    async fn run(mut self, mut watch: LocalWatch, sender: Sender) {
        loop {
            let (lines, ends) = match self.next(&mut watch).await {
                Ok(next) => next,
                Err(error) => {
                    // The status has already been sent, and etcd's Go client would parse any body
                    // as a change. So the reply is aborted. The client retries, and then gets the
                    // error or reaches another member.
                    let _ = sender.send(Err(error.into())).await;
                    return;
                }
            };
            let mut start = 0;
            for end in ends {
                let line = lines.slice(start..end);
                if sender.send(Ok(line)).await.is_err() || !self.wait.is_stream {
                    return;
                }
                start = end;
            }
        }
    }

    /// Waits for changes. Returns one line per change, and the end offset of each line.
    async fn next(&mut self, watch: &mut LocalWatch) -> Result<(Bytes, Vec<usize>), WireError> {
        let service = self.service.clone();
        // Nothing changes below a former prefix, so the client must not go on waiting there.
        while (timeout(V2_PREFIX_POLL_INTERVAL, watch.changed()).await).is_err() {
            self.prefix.confirm(&service).await?;
        }
        // The permit bounds memory: one change may wake many watches, and only a few may hold their
        // events at a time.
        let _place = service.memory.changes.wait(1).await;
        let (events, actions) = watch.read()?;
        let mut lines = Vec::new();
        let mut ends = Vec::new();
        for (event, action) in events.into_iter().zip(actions) {
            let Some(change) = self.change_of(event, action) else {
                continue;
            };
            let times = self.times_of(&change).await;
            lines.append(&mut change.line(&times));
            ends.push(lines.len());
            if !self.wait.is_stream {
                break;
            }
        }
        let charge = service.account().wait(lines.capacity()).await;
        Ok((charge.hold(lines), ends))
    }

    /// Returns the change that an event stands for, if the client waits for it.
    fn change_of(&mut self, event: Event, action: Action) -> Option<NodeChange> {
        let key = self.prefix.path(&event.kv.key)?;
        let path = key.strip_suffix(b"/").unwrap_or(key);
        let watched = &self.wait.path[..];
        if path != watched && !is_in(path, watched) {
            return None;
        }
        let index = event.kv.mod_revision;
        if action == Action::Silent {
            // If the watched key is deleted with a parent directory, the deletion of that directory
            // is reported.
            if event.kind == EventKind::Put || self.last == index {
                return None;
            }
            let view = self.service.node.view();
            let directory = deleted_directory(&view, index);
            let (directory, plain) = directory.ok().flatten()?;
            // A client that may not read the directory learns only that the watched key is deleted.
            let needs = |check: &mut Check<'_>| check(Need::Read(KeyRange::One(&directory.kv.key)));
            self.last = index;
            let is_readable = self.service.check_now(&needs).is_ok();
            let of_directory = change_of(&self.prefix, &directory, plain).filter(|_| is_readable);
            return of_directory.or_else(|| change_of(&self.prefix, &event, Action::Plain));
        }
        // As in etcd, hidden keys are omitted only from changes made after the watch began.
        let is_new = index > self.begun_at;
        if is_new && path != watched && is_hidden(&path[watched.len() + 1..]) {
            return None;
        }
        self.last = index;
        change_of(&self.prefix, &event, action)
    }

    /// Returns the expiry of the v2 keys in a change. A key that has just expired gets the current
    /// time.
    async fn times_of(&self, change: &NodeChange) -> Times {
        let old_lease = change.prev.as_ref().map_or(0, |prev| prev.lease);
        let mut times = times_of(&self.service, [change.node.lease, old_lease]).await;
        if change.action == "expire" && change.node.modified > self.begun_at && old_lease != 0 {
            let at = SystemTime::now();
            times.insert(old_lease, NodeEnd { at, ttl: 0 });
        }
        times
    }
}

/// Returns the event and action of the directory deletion at revision `index`, if a v2 request or
/// an expired lease deleted a directory there. Such a deletion is the first event of its revision.
fn deleted_directory(view: &View, index: i64) -> Result<Option<(Event, Action)>, MvccError> {
    let limits = EventLimits {
        events: 1,
        ..EventLimits::default()
    };
    let mut found = None;
    let everything = KeyRange::From(b"");
    let from = Revision::first_of(index);
    view.events(everything, from, limits, true, &mut |event| {
        found = Some((event.to_owned(), event.action));
        std::ops::ControlFlow::Continue(())
    })?;
    Ok(found.filter(|(event, action)| {
        event.kv.mod_revision == index && *action != Action::Silent && event.kv.key.ends_with(b"/")
    }))
}

/// Returns the change that an event stands for, unless its key lacks the prefix.
fn change_of(prefix: &Prefix, event: &Event, action: Action) -> Option<NodeChange> {
    let key = prefix.path(&event.kv.key)?;
    let node_of = |kv: &KeyValue| {
        TreeNode::of(&KeyValueRef {
            key,
            ..KeyValueRef::from(kv)
        })
    };
    let prev = event.prev_kv.as_ref().map(node_of);
    let action = match (event.kind, action) {
        (EventKind::Put, Action::Create) => "create",
        (EventKind::Put, Action::Update) => "update",
        (EventKind::Put, Action::Compare) => "compareAndSwap",
        (EventKind::Put, _) => "set",
        (EventKind::Delete, Action::Expire) => "expire",
        (EventKind::Delete, Action::Compare) => "compareAndDelete",
        (EventKind::Delete, _) => "delete",
    };
    let mut node = node_of(&event.kv);
    if event.kind == EventKind::Delete {
        node.value = None;
        node.created = prev.as_ref().map_or(0, |prev| prev.created);
    }
    node.modified = event.kv.mod_revision;
    Some(NodeChange { action, node, prev })
}
