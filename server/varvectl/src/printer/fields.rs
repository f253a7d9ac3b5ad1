//! The `fields` format: one `"Name" : value` per line, with strings quoted like in Go.

use std::fmt::Display;

use varve_client::Answer;
use varve_protocol::{
    HashKvResponse, LeaseListResponse, LeaseTimeToLiveResponse, MemberListResponse, NamesResponse,
    RoleResponse, StatusResponse,
};
use varve_types::{
    Access, AlarmResponse, DeleteRangeResponse, KeyValue, PutResponse, RangeResponse,
    ResponseHeader, ResponseOp, TxnResponse,
};

use super::{At, Health, SnapshotStatus, Span, WatchNews, ended};
use crate::go_format::{HexLease, quote};

/// The variations of the `fields` format that etcdctl 3.6 introduced.
#[derive(Clone, Copy)]
pub(super) struct FieldStyle {
    pub(super) hex_ids: bool,
    pub(super) omits_revision_0: bool,
}

impl FieldStyle {
    /// Returns the lines that `write` produces for a value.
    pub(super) fn of<T>(self, value: T, write: impl FnOnce(&mut FieldLines, T)) -> Vec<u8> {
        let mut lines = FieldLines {
            text: String::new(),
            style: self,
        };
        write(&mut lines, value);
        lines.text.into_bytes()
    }

    /// Returns the lines of a reply: its header, and the lines that `write` produces for its body.
    pub(super) fn reply<T>(
        self,
        answer: &Answer<T>,
        write: impl FnOnce(&mut FieldLines, &T),
    ) -> Vec<u8> {
        [
            self.of(&answer.header, FieldLines::header),
            self.of(&answer.body, write),
        ]
        .concat()
    }

    /// Returns a paragraph for each element.
    pub(super) fn each<T>(self, list: &[T], write: impl Fn(&mut FieldLines, &T)) -> Vec<u8> {
        list.iter()
            .flat_map(|one| ended(self.of(one, &write)))
            .collect()
    }
}

pub(super) struct FieldLines {
    text: String,
    style: FieldStyle,
}

impl FieldLines {
    fn field(&mut self, name: &str, value: impl Display) {
        self.text.push_str(&format!("\"{name}\" : {value}\n"));
    }

    fn text(&mut self, name: &str, value: &[u8]) {
        self.field(name, quote(value));
    }

    /// Adds the id of a cluster or of a member.
    fn id(&mut self, name: &str, id: u64) {
        if self.style.hex_ids {
            self.field(name, format_args!("{id:x}"));
        } else {
            self.field(name, id);
        }
    }

    fn lease_id(&mut self, name: &str, id: i64) {
        if self.style.hex_ids {
            self.field(name, HexLease(id));
        } else {
            self.field(name, id);
        }
    }

    fn blank(&mut self) {
        self.text.push('\n');
    }

    pub(super) fn header(&mut self, header: &ResponseHeader) {
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        if header.revision > 0 || !self.style.omits_revision_0 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    fn kv(&mut self, prefix: &str, kv: &KeyValue) {
        self.text(&format!("{prefix}Key"), &kv.key);
        self.field(&format!("{prefix}CreateRevision"), kv.create_revision);
        self.field(&format!("{prefix}ModRevision"), kv.mod_revision);
        self.field(&format!("{prefix}Version"), kv.version);
        self.text(&format!("{prefix}Value"), &kv.value);
        self.lease_id(&format!("{prefix}Lease"), kv.lease);
    }

    pub(super) fn get(&mut self, reply: &RangeResponse) {
        for kv in &reply.kvs {
            self.kv("", kv);
        }
        self.field("More", reply.more);
        self.field("Count", reply.count);
    }

    pub(super) fn put(&mut self, reply: &PutResponse) {
        if let Some(kv) = &reply.prev_kv {
            self.kv("Prev", kv);
        }
    }

    pub(super) fn delete(&mut self, reply: &DeleteRangeResponse) {
        self.field("Deleted", reply.deleted);
        for kv in &reply.prev_kvs {
            self.kv("Prev", kv);
        }
    }

    pub(super) fn txn(&mut self, revision: i64, reply: &TxnResponse) {
        self.field("Succeeded", reply.succeeded);
        let mut headers = varve_etcd_api::inner_headers(revision, reply);
        for response in &reply.responses {
            let inner = headers(response);
            self.header(&inner);
            match response {
                ResponseOp::Range(reply) => self.get(reply),
                ResponseOp::Put(reply) => self.put(reply),
                ResponseOp::DeleteRange(reply) => self.delete(reply),
                ResponseOp::Txn(reply) => self.txn(inner.revision, reply),
            }
        }
    }

    pub(super) fn lease(&mut self, id: i64, ttl: i64) {
        self.lease_id("ID", id);
        self.field("TTL", ttl);
    }

    pub(super) fn lease_time_to_live(&mut self, lease: &LeaseTimeToLiveResponse) {
        self.lease(lease.id, lease.ttl);
        self.field("GrantedTTL", lease.granted_ttl);
        for key in &lease.keys {
            self.text("Key", key);
        }
    }

    pub(super) fn leases(&mut self, reply: &LeaseListResponse) {
        for id in &reply.ids {
            self.lease_id("ID", *id);
        }
    }

    pub(super) fn roles(&mut self, reply: &NamesResponse) {
        let names = reply.names.iter();
        let names: String = names
            .map(|name| format!(" {}", quote(name.as_bytes())))
            .collect();
        self.text.push_str(&format!("\"Roles\" :{names}\n"));
    }

    pub(super) fn role(&mut self, reply: &RoleResponse) {
        for permission in &reply.permissions {
            // The values begin with a space, because etcdctl prints two spaces before them.
            self.field(
                "PermType",
                match permission.access {
                    Access::Read => " READ",
                    Access::Write => " WRITE",
                    Access::ReadWrite => " READWRITE",
                },
            );
            self.text("Key", &permission.key);
            self.text("RangeEnd", &permission.range_end);
        }
    }

    pub(super) fn watch(&mut self, news: &WatchNews<'_>) {
        self.header(&news.header);
        for event in news.events {
            self.field("Type", event.kind.name());
            if let Some(prev) = &event.prev_kv {
                self.kv("Prev", prev);
            }
            self.kv("", &event.kv);
        }
    }

    pub(super) fn members(&mut self, reply: &MemberListResponse) {
        for member in &reply.members {
            self.id("ID", member.id);
            self.text("Name", member.name.as_bytes());
            for url in &member.peer_urls {
                self.text("PeerURL", url.as_bytes());
            }
            for url in &member.client_urls {
                self.text("ClientURL", url.as_bytes());
            }
            self.field("IsLearner", member.is_learner);
            self.blank();
        }
    }

    pub(super) fn health(&mut self, health: &Health) {
        self.text("Endpoint", health.endpoint.as_bytes());
        self.field("Health", health.error.is_empty());
        self.field("Took", &health.took);
        self.field("Error", &health.error);
    }

    pub(super) fn status(&mut self, At { endpoint, answer }: &At<StatusResponse>, is_3_5: bool) {
        let status = &answer.body;
        self.header(&answer.header);
        self.text("Version", status.version.as_bytes());
        if is_3_5 {
            self.field("DBSize", status.db_size);
        } else {
            self.text("StorageVersion", status.storage_version.as_bytes());
            self.field("DBSize", status.db_size);
            self.field("DBSizeInUse", status.db_size_in_use);
            self.field("DBSizeQuota", status.db_size_quota);
        }
        self.field("Leader", status.leader);
        self.field("IsLearner", status.is_learner);
        self.field("RaftIndex", status.raft_index);
        self.field("RaftTerm", status.raft_term);
        self.field("RaftAppliedIndex", status.raft_applied_index);
        self.field("Errors", format!("[{}]", status.errors.join(" ")));
        self.text("Endpoint", endpoint.as_bytes());
        if !is_3_5 {
            self.text("DowngradeTargetVersion", b"");
            self.field("DowngradeEnabled", false);
        }
    }

    pub(super) fn snapshot_status(&mut self, status: &SnapshotStatus) {
        self.field("Hash", status.hash);
        self.field("Revision", status.revision);
        self.field("Keys", status.total_keys);
        self.field("Size", status.total_size);
        if let Some(version) = &status.version {
            self.field("Version", version);
        }
        if let Some(since) = status.since {
            self.field("Since", since);
        }
    }

    pub(super) fn backup_status(&mut self, span: &Span) {
        self.text("Chain", span.chain.as_bytes());
        self.text("From", span.from.as_bytes());
        self.text("To", span.to.as_bytes());
        self.field("FirstRevision", span.first_revision);
        self.field("Revision", span.revision);
        self.field("AgeSeconds", span.age_seconds);
        self.text("History", span.history.as_bytes());
    }

    pub(super) fn alarm(&mut self, reply: &AlarmResponse) {
        for alarm in &reply.alarms {
            self.id("MemberID", alarm.member_id);
            self.field("AlarmType", alarm.kind.name());
            self.blank();
        }
    }

    pub(super) fn hash_kv(
        &mut self,
        At { endpoint, answer }: &At<HashKvResponse>,
        has_revision: bool,
    ) {
        self.header(&answer.header);
        self.text("Endpoint", endpoint.as_bytes());
        self.field("Hash", answer.body.hash32());
        if has_revision {
            self.field("HashRevision", answer.body.hash_revision);
        }
    }
}
