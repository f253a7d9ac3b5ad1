//! A simple model: a complete map of the store for each revision.

use std::collections::{BTreeMap, BTreeSet};

use varve_types::{
    ApiError, Command, Compare, CompareResult, CompareTarget, DeleteRangeRequest,
    DeleteRangeResponse, Event, EventKind, KeyRange, KeyValue, LeaseGrantResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseOp, SortOrder, SortTarget,
    TxnRequest, TxnResponse,
};

use super::super::entry_rules::EntryRules;
use super::super::validate::check_shape;
use super::super::{CommandResponse, Reply};

type Map = BTreeMap<Vec<u8>, KeyValue>;
type Refusable<T> = Result<T, ApiError>;

pub(super) struct Model {
    /// The store at each revision.
    states: Vec<Map>,
    /// The events of each revision.
    events: Vec<Vec<Event>>,
    pub(super) compacted: i64,
    /// Events of the current command.
    fresh: Vec<Event>,
    now: Map,
    /// The time to live of each lease.
    pub(super) leases: BTreeMap<i64, i64>,
    /// The leases that belong to a key.
    owned: BTreeSet<i64>,
}

impl Model {
    pub(super) fn new() -> Self {
        Self {
            states: vec![Map::new(), Map::new()],
            events: vec![vec![], vec![]],
            compacted: -1,
            fresh: vec![],
            now: Map::new(),
            leases: BTreeMap::new(),
            owned: BTreeSet::new(),
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.states.len() as i64 - 1
    }

    /// Returns the bytes in use: each tree entry for a key, a lease or a change counts 40 bytes of
    /// overhead besides its key and value.
    pub(super) fn bytes_in_use(&self) -> u64 {
        let keys = self.states.last().into_iter().flat_map(Map::values);
        let live = keys.map(|kv| {
            let leased = if kv.lease == 0 { 0 } else { 48 + kv.key.len() };
            40 + kv.key.len() + kv.value.len() + leased
        });
        let leases = self.leases.keys().map(|_| 40 + 8 + 8);
        let kept = self.events.iter().skip(1 + self.compacted.max(0) as usize);
        let history = kept.flatten().map(|event| {
            let old = event.prev_kv.as_ref().map_or(0, |old| old.value.len());
            let entry = 40 + event.kv.key.len();
            match event.kind {
                EventKind::Put => entry + old,
                EventKind::Delete => 2 * entry + old,
            }
        });
        live.chain(leases).chain(history).sum::<usize>() as u64
    }

    pub(super) fn keys_at(&self, revision: i64) -> Vec<KeyValue> {
        self.states[revision as usize].values().cloned().collect()
    }

    pub(super) fn events_from(&self, from: i64, prev_kv: bool) -> Vec<Event> {
        let events = self.events[from.max(0) as usize..].iter().flatten();
        events
            .map(|event| {
                let kept = prev_kv && event.kv.mod_revision > self.compacted;
                Event {
                    prev_kv: event.prev_kv.clone().filter(|_| kept),
                    ..event.clone()
                }
            })
            .collect()
    }

    pub(super) fn apply(&mut self, command: &Command<'_>) -> Reply {
        self.now = self.states.last().cloned().unwrap_or_default();
        let result =
            check_shape(command, EntryRules::newest()).and_then(|()| self.perform(command));
        assert!(self.fresh.is_empty() || result.is_ok());
        self.end_revision();
        Reply {
            revision: self.revision(),
            result,
        }
    }

    fn end_revision(&mut self) {
        if !self.fresh.is_empty() {
            self.states.push(self.now.clone());
            self.events.push(std::mem::take(&mut self.fresh));
        }
    }

    fn end_lease(&mut self, id: i64) -> Refusable<()> {
        self.leases.remove(&id).ok_or(ApiError::LeaseNotFound)?;
        let is_owned = self.owned.remove(&id);
        let keys: Vec<_> = self
            .now
            .values()
            .filter(|kv| kv.lease == id)
            .cloned()
            .collect();
        for kv in keys {
            self.delete(&DeleteRangeRequest::key(&kv.key));
            if is_owned && kv.key.ends_with(b"/") {
                self.delete(&DeleteRangeRequest::new(
                    &kv.key,
                    &KeyRange::prefix_end(&kv.key),
                ));
            }
        }
        Ok(())
    }

    /// Revokes a lease that belongs to a key, once no key is attached to it.
    fn leave(&mut self, id: i64) {
        if self.now.values().all(|kv| kv.lease != id) && self.owned.remove(&id) {
            self.leases.remove(&id);
        }
    }

    fn perform(&mut self, command: &Command<'_>) -> Refusable<CommandResponse> {
        Ok(match command {
            Command::Put(put) => {
                self.check_put(put)?;
                CommandResponse::Put(self.put(put))
            }
            Command::DeleteRange(delete) => CommandResponse::DeleteRange(self.delete(delete)),
            Command::Txn(txn) => {
                let before = self.now.clone();
                let mut ops = Vec::new();
                chosen(&before, txn, &mut ops);
                let mut deleted = Vec::new();
                let mut granted = BTreeSet::new();
                for op in &ops {
                    match op {
                        RequestOp::Put(put) => {
                            self.check_put(put)?;
                            if put.node.ttl > 0 && !granted.insert(put.lease) {
                                return Err(ApiError::LeaseExists);
                            }
                            if deleted
                                .iter()
                                .any(|range: &KeyRange<'_>| range.contains(put.key))
                            {
                                self.check_put_after_deletion(put)?;
                            }
                        }
                        RequestOp::DeleteRange(delete) => deleted.push(delete.range()),
                        _ => {}
                    }
                }
                for op in &ops {
                    if let RequestOp::Range(range) = op {
                        self.check_revision(range.revision)?;
                    }
                }
                CommandResponse::Txn(self.txn(&before, txn))
            }
            Command::Compaction(request) => {
                if request.revision <= self.compacted {
                    return Err(ApiError::Compacted);
                }
                if request.revision > self.revision() {
                    return Err(ApiError::FutureRevision);
                }
                self.compacted = request.revision;
                CommandResponse::Compaction
            }
            Command::MemberAttributes(_) => CommandResponse::MemberAttributes,
            Command::LeaseGrant(request) => {
                if self.leases.contains_key(&request.id) {
                    return Err(ApiError::LeaseExists);
                }
                self.leases.insert(request.id, request.ttl);
                CommandResponse::LeaseGrant(LeaseGrantResponse {
                    id: request.id,
                    ttl: request.ttl,
                })
            }
            Command::LeaseRevoke(request) => {
                self.end_lease(request.id)?;
                CommandResponse::LeaseEnd { more: false }
            }
            Command::LeaseExpire(request) => {
                for id in &request.ids {
                    let _ = self.end_lease(*id);
                    self.end_revision();
                }
                CommandResponse::LeaseEnd { more: false }
            }
            Command::Alarm(_) | Command::Quota(_) | Command::Auth(_) | Command::Caller(_) => {
                return Err(ApiError::NotCapable);
            }
        })
    }

    fn check_put(&self, put: &PutRequest<'_>) -> Refusable<()> {
        if (put.ignore_value || put.ignore_lease) && !self.now.contains_key(put.key) {
            return Err(ApiError::KeyNotFound);
        }
        let has = |kv: &KeyValue| kv.lease == put.lease;
        if self.owned.contains(&put.lease)
            && put.node.ttl == 0
            && !self.now.get(put.key).is_some_and(has)
        {
            return Err(ApiError::LeaseNotFound);
        }
        match self.leases.contains_key(&put.lease) {
            true if put.node.ttl > 0 => Err(ApiError::LeaseExists),
            false if put.node.ttl == 0 && put.lease != 0 => Err(ApiError::LeaseNotFound),
            _ => Ok(()),
        }
    }

    fn check_put_after_deletion(&self, put: &PutRequest<'_>) -> Refusable<()> {
        if put.ignore_value || put.ignore_lease {
            Err(ApiError::KeyNotFound)
        } else if self.owned.contains(&put.lease) {
            Err(ApiError::LeaseNotFound)
        } else {
            Ok(())
        }
    }

    fn check_revision(&self, revision: i64) -> Refusable<()> {
        match revision {
            ..=0 => Ok(()),
            revision if revision > self.revision() => Err(ApiError::FutureRevision),
            revision if revision < self.compacted => Err(ApiError::Compacted),
            _ => Ok(()),
        }
    }

    fn put(&mut self, put: &PutRequest<'_>) -> PutResponse {
        let before = self.now.get(put.key).cloned();
        let next = self.revision() + 1;
        let mut kv = before.clone().unwrap_or_default();
        if before.is_none() || put.node.is_new {
            kv.create_revision = next;
            kv.version = 0;
        }
        kv.key = put.key.to_vec();
        kv.mod_revision = next;
        kv.version += 1;
        if !put.ignore_value {
            kv.value = put.value.to_vec();
        }
        if !put.ignore_lease {
            kv.lease = put.lease;
        }
        if put.node.ttl > 0 {
            self.leases.insert(put.lease, put.node.ttl);
            self.owned.insert(put.lease);
        }
        self.now.insert(put.key.to_vec(), kv.clone());
        self.leave(before.as_ref().map_or(0, |before| before.lease));
        self.fresh.push(Event {
            kind: EventKind::Put,
            kv,
            prev_kv: before.clone(),
        });
        PutResponse {
            prev_kv: before.filter(|_| put.prev_kv),
        }
    }

    fn delete(&mut self, delete: &DeleteRangeRequest<'_>) -> DeleteRangeResponse {
        let range = delete.range();
        let gone: Vec<_> = self
            .now
            .values()
            .filter(|kv| range.contains(&kv.key))
            .cloned()
            .collect();
        for kv in &gone {
            self.now.remove(&kv.key);
            self.leave(kv.lease);
            self.fresh.push(Event {
                kind: EventKind::Delete,
                kv: KeyValue {
                    key: kv.key.clone(),
                    mod_revision: self.revision() + 1,
                    ..KeyValue::default()
                },
                prev_kv: Some(kv.clone()),
            });
        }
        DeleteRangeResponse {
            deleted: gone.len() as i64,
            prev_kvs: if delete.prev_kv { gone } else { vec![] },
        }
    }

    fn txn(&mut self, before: &Map, txn: &TxnRequest<'_>) -> TxnResponse {
        let succeeded = txn.compare.iter().all(|compare| holds(before, compare));
        let ops = if succeeded {
            &txn.success
        } else {
            &txn.failure
        };
        let responses = ops
            .iter()
            .map(|op| match op {
                RequestOp::Range(range) => ResponseOp::Range(if range.revision > 0 {
                    answer(&self.states[range.revision as usize], range)
                } else {
                    answer(&self.now, range)
                }),
                RequestOp::Put(put) => ResponseOp::Put(self.put(put)),
                RequestOp::DeleteRange(delete) => ResponseOp::DeleteRange(self.delete(delete)),
                RequestOp::Txn(nested) => ResponseOp::Txn(self.txn(before, nested)),
            })
            .collect();
        TxnResponse {
            succeeded,
            responses,
        }
    }

    pub(super) fn range(&self, request: &RangeRequest<'_>) -> Refusable<RangeResponse> {
        self.check_revision(request.revision)?;
        let revision = match request.revision {
            ..=0 => self.revision(),
            revision => revision,
        };
        Ok(answer(&self.states[revision as usize], request))
    }
}

/// Returns the operations that the compares of `txn` choose, including nested ones.
fn chosen<'t, 'a>(before: &Map, txn: &'t TxnRequest<'a>, ops: &mut Vec<&'t RequestOp<'a>>) {
    let succeeded = txn.compare.iter().all(|compare| holds(before, compare));
    for op in if succeeded {
        &txn.success
    } else {
        &txn.failure
    } {
        match op {
            RequestOp::Txn(nested) => chosen(before, nested, ops),
            op => ops.push(op),
        }
    }
}

fn holds(map: &Map, compare: &Compare<'_>) -> bool {
    let range = KeyRange::new(compare.key, compare.range_end);
    let mut kvs: Vec<_> = map
        .values()
        .filter(|kv| range.contains(&kv.key))
        .cloned()
        .collect();
    if kvs.is_empty() {
        if matches!(compare.target, CompareTarget::Value(_)) {
            return false;
        }
        kvs.push(KeyValue::default());
    }
    kvs.iter().all(|kv| {
        let order = match compare.target {
            CompareTarget::Version(given) => kv.version.cmp(&given),
            CompareTarget::Create(given) => kv.create_revision.cmp(&given),
            CompareTarget::Mod(given) => kv.mod_revision.cmp(&given),
            CompareTarget::Value(given) => kv.value.as_slice().cmp(given),
            CompareTarget::Lease(given) => kv.lease.cmp(&given),
        };
        match compare.result {
            CompareResult::Equal => order.is_eq(),
            CompareResult::NotEqual => order.is_ne(),
            CompareResult::Greater => order.is_gt(),
            CompareResult::Less => order.is_lt(),
        }
    })
}

fn answer(map: &Map, request: &RangeRequest<'_>) -> RangeResponse {
    let range = request.range();
    let mut kvs: Vec<_> = map
        .values()
        .filter(|kv| range.contains(&kv.key))
        .cloned()
        .collect();
    let count = kvs.len() as i64;
    if request.count_only {
        return RangeResponse {
            count,
            ..RangeResponse::default()
        };
    }
    let within =
        |value, least, most| (least == 0 || value >= least) && (most == 0 || value <= most);
    kvs.retain(|kv| {
        let modified = kv.mod_revision;
        let created = kv.create_revision;
        within(modified, request.min_mod_revision, request.max_mod_revision)
            && within(
                created,
                request.min_create_revision,
                request.max_create_revision,
            )
    });
    let descend = request.sort_order == SortOrder::Descend;
    kvs.sort_by(|a, b| {
        let order = match request.sort_target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        if descend { order.reverse() } else { order }
    });
    let limit = if request.limit > 0 {
        request.limit as usize
    } else {
        usize::MAX
    };
    let more = kvs.len() > limit;
    kvs.truncate(limit);
    if request.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value.clear());
    }
    RangeResponse { kvs, more, count }
}
