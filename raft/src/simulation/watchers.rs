//! Simulated watchers. Each reads the events of one key, or of all keys, like a watch of the
//! server.
//!
//! An idle watcher has all events so far and gets each new batch from the applier. A watcher that
//! is behind reads from the store. Either way it must get exactly the events of the reference
//! history: each one once, in order.

use std::ops::ControlFlow;
use std::sync::Arc;

use varve_engine::mvcc::{EventLimits, LiveEvents, Revision, View};
use varve_types::{ApiError, KeyRange};

use super::event::Event;
use super::history::Event as Change;
use super::world::World;

/// One watcher.
#[derive(Default)]
pub(super) struct SimWatcher {
    /// The watched key, or `None` for all keys.
    key: Option<Vec<u8>>,
    /// The member that the watcher is connected to, and that member's incarnation.
    at: Option<(u64, u64)>,
    /// The next revision that the watcher expects. It has all earlier events.
    pub(super) next: i64,
    /// Whether the watcher has caught up, and gets new batches from the applier.
    is_idle: bool,
    pub(super) seen: u64,
    pub(super) resumed: u64,
}

impl SimWatcher {
    fn range(&self) -> KeyRange<'_> {
        match &self.key {
            Some(key) => KeyRange::One(key),
            None => KeyRange::From(&[0]),
        }
    }
}

/// Returns all events from revision `first` on, or `None` if they or their previous values are
/// compacted.
fn stored_events(view: &Arc<View>, first: i64) -> Option<Vec<Change>> {
    let view = Some(view.resumed(first - 1)).filter(|view| view.compacted() < first)?;
    let mut events = Vec::new();
    let mut next = Revision::first_of(first);
    while next.main <= view.revision() {
        let all = KeyRange::From(&[0]);
        let limits = EventLimits::default();
        let end = view.events(all, next, limits, true, &mut |event| {
            events.push(Change::of(&event));
            ControlFlow::Continue(())
        });
        next = end.ok()?.next;
    }
    Some(events)
}

impl World {
    pub(super) fn add_watcher(&mut self, number: usize) {
        let key = (number > 0).then(|| self.random_key());
        self.watchers.push(SimWatcher {
            key,
            next: 1,
            ..SimWatcher::default()
        });
        self.schedule.after(1_000, Event::Watch(number));
    }

    /// Adds the events of applied batches to the reference history, and delivers them to the
    /// watchers that have caught up.
    pub(super) fn notify_watchers(&mut self, id: u64) {
        let Some(node) = self.hosts.get_mut(&id).and_then(|host| host.node.as_mut()) else {
            return;
        };
        let life = node.life;
        for (events, view) in node.take_notifications() {
            let (first, last, batch) = match events {
                LiveEvents::None => continue,
                LiveEvents::ReadFromStore { first, last } => {
                    if let Some(events) = stored_events(&view, first) {
                        self.record(id, &events);
                    }
                    (first, last, None)
                }
                LiveEvents::Batch(batch) => {
                    let events: Vec<Change> = batch.iter().map(|e| Change::of(&e)).collect();
                    self.record(id, &events);
                    (batch.first_revision(), batch.last_revision(), Some(events))
                }
            };
            let position = self.node(id).map_or(0, |node| node.watch_position);
            let has_gap = first > position;
            self.with_node(id, |node| node.watch_position = position.max(last + 1));
            for number in 0..self.watchers.len() {
                let watcher = &mut self.watchers[number];
                if watcher.at != Some((id, life)) || !watcher.is_idle {
                    continue;
                }
                match &batch {
                    Some(events) if !has_gap => {
                        let next = watcher.next;
                        let range = watcher.range();
                        let own =
                            |event: &&Change| event.revision >= next && range.contains(&event.key);
                        let got: Vec<Change> = events.iter().filter(own).cloned().collect();
                        self.give(number, &view, got, next.max(last + 1));
                    }
                    _ => watcher.is_idle = watcher.next > last,
                }
            }
        }
    }

    /// Adds the events that a member has applied to the reference history, or compares them with it
    /// if they are known.
    fn record(&mut self, id: u64, events: &[Change]) {
        let now = self.schedule.now();
        let known = self.ledger.last();
        let mut checked = self.ledger.take(events);
        for event in events.iter().filter(|event| event.revision > known) {
            checked = checked.and_then(|()| self.sessions.promises.changed(now, event));
        }
        if let Err(what) = checked
            && !self.skips_state_check
        {
            self.violation(&format!("member {id:x}: {what}"));
        }
    }

    /// Delivers events to a watcher. Checks that they are exactly the events that it still lacks
    /// below revision `next`.
    fn give(&mut self, number: usize, view: &View, got: Vec<Change>, next: i64) {
        let watcher = &mut self.watchers[number];
        let range = watcher.range();
        let expected: Vec<&Change> = self
            .ledger
            .from(watcher.next)
            .take_while(|event| event.revision < next)
            .filter(|event| range.contains(&event.key))
            .collect();
        let is_same = |(got, expected): (&Change, &&Change)| {
            // An event may lack its previous value if that revision is compacted.
            let is_cut = got.replaced.is_none() && expected.revision <= view.compacted();
            let same = (&got.key, &got.put, got.revision)
                == (&expected.key, &expected.put, expected.revision);
            same && (got.replaced == expected.replaced || is_cut)
        };
        let fine = got.len() == expected.len() && got.iter().zip(&expected).all(is_same);
        if !fine && !self.skips_state_check {
            let text = format!(
                "a watcher of {:?} from revision {} to {next} got\n{got:?}\ninstead of\n{expected:?}",
                watcher.key, watcher.next
            );
            self.violation(&text);
        }
        watcher.next = next;
        watcher.seen += got.len() as u64;
    }

    /// Runs one step of a watcher. It reconnects if it has lost its member, and sometimes at
    /// random. If it is behind, it reads events from the store.
    pub(super) fn watch(&mut self, number: usize) {
        self.after_about(50_000, Event::Watch(number));
        let reconnects = self.rng.below(200) == 0;
        let is_connected = self.watchers[number].at.is_some_and(|(id, life)| {
            // After the faults have ended, a watcher disconnects from a removed member, which may
            // never learn of its removal.
            let current = self.newest().filter(|_| self.is_healing);
            self.is_alive(id, life) && current.is_none_or(|members| members.get(id).is_some())
        });
        if !is_connected || reconnects {
            let running = self.running();
            let Some(id) = self.pick(&running) else {
                return;
            };
            let life = self.hosts[&id].lives;
            let again = self.rng.chance(20).then(|| {
                let last = self.ledger.last() as u64;
                1 + self.rng.below(last) as i64
            });
            let watcher = &mut self.watchers[number];
            watcher.at = Some((id, life));
            watcher.is_idle = false;
            // Some watchers restart from a random revision.
            watcher.next = again.unwrap_or(watcher.next);
            watcher.resumed += 1;
        }
        if !self.watchers[number].is_idle {
            self.read_events(number);
        }
    }

    /// Lets a watcher that is behind catch up by reading events from its member's store.
    pub(super) fn read_events(&mut self, number: usize) {
        let watcher = &self.watchers[number];
        let Some((id, _)) = watcher.at else {
            return;
        };
        let Some(node) = self.node(id) else {
            return;
        };
        let view = node.view();
        let position = node.watch_position;
        if watcher.next > view.revision() {
            // The watcher has received more from another member than this member has applied.
            self.watchers[number].is_idle = true;
            return;
        }
        let limits = EventLimits {
            events: 1 + self.rng.below(20) as usize,
            ..EventLimits::default()
        };
        let mut got = Vec::new();
        let from = self.watchers[number].next;
        let visit = &mut |event: varve_types::EventRef<'_>| {
            got.push(Change::of(&event));
            ControlFlow::Continue(())
        };
        let range = self.watchers[number].range();
        let mut end = view.events(range, Revision::first_of(from), limits, true, visit);
        // Read on to the end of the revision, because a watcher gets only whole revisions.
        while let Ok(part) = &end
            && part.next.sub > 0
        {
            end = view.events(range, part.next, limits, true, visit);
        }
        match end {
            Ok(end) => {
                self.give(number, &view, got, end.next.main);
                let watcher = &mut self.watchers[number];
                watcher.is_idle = end.done && watcher.next >= position;
            }
            Err(error) => match error.api() {
                Some(ApiError::Compacted) if from < view.compacted() => {
                    // A real client gets this error and continues at the compacted revision.
                    self.watchers[number].next = view.compacted();
                }
                _ if self.hosts.get(&id).is_some_and(|host| host.has_bit_rot) => {
                    self.watchers[number].at = None;
                }
                _ => self.violation(&format!("a watcher from revision {from}: {error}")),
            },
        }
    }
}
