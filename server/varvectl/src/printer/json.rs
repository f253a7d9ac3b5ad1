//! The `json` format. Names, order and omitted fields are those that Go's encoder writes for etcd's
//! messages. Some commands of etcdctl have forms of their own.

use serde::ser::Serialize;
use varve_client::Answer;
use varve_client::display::printable;
use varve_etcd_api::json::{self, GoFormatter, Object, Style};
use varve_etcd_api::{self as etcd, Body, Field};
use varve_protocol::{
    HashKvResponse, KeyVersion, LeaseKeepAliveResponse, LeaseListResponse, LeaseTimeToLiveResponse,
    MemberListResponse, SpaceLine, StatusResponse,
};
use varve_types::{LeaseGrantResponse, ResponseHeader};

use super::{At, Health, WatchNews, ended, kind_of};
use crate::time::format_time;

/// Ends a line of JSON, and escapes the control characters that JSON allows. Most lines have none, and are
/// not copied.
fn finished(json: Vec<u8>) -> Vec<u8> {
    if json.is_ascii() && !json.contains(&b'\x7f') {
        return ended(json);
    }
    ended(printable(json))
}

/// Returns one line of JSON with an object.
fn object(fields: impl FnOnce(&mut Object<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    json::object(Style::Go, &mut out, fields);
    finished(out)
}

/// Returns one line of JSON with an array of objects.
fn objects<T>(list: &[T], fields: impl Fn(&T, &mut Object<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    append_objects(list, &mut out, fields);
    finished(out)
}

fn append_objects<T>(list: &[T], out: &mut Vec<u8>, fields: impl Fn(&T, &mut Object<'_>)) {
    json::list(list, out, |element, out| {
        json::object(Style::Go, out, |object| fields(element, object));
    });
}

/// Returns one line of JSON with a message of etcd's API.
pub(super) fn message(message: &impl Body) -> Vec<u8> {
    finished(json::to_vec(message, Style::Go))
}

/// Formats a reply about leases. etcdctl prints the fields of the header at the same level as the
/// others.
fn flat(header: &ResponseHeader, fields: impl FnOnce(&mut Object<'_>)) -> Vec<u8> {
    object(|object| {
        etcd::ResponseHeader::from(header).write_fields(object);
        fields(object);
    })
}

pub(super) fn lease_granted(answer: &Answer<LeaseGrantResponse>) -> Vec<u8> {
    flat(&answer.header, |object| {
        object.value("ID", &answer.body.id);
        object.value("TTL", &answer.body.ttl);
        object.value("Error", &String::new());
    })
}

pub(super) fn lease_renewed(answer: &Answer<LeaseKeepAliveResponse>) -> Vec<u8> {
    flat(&answer.header, |object| {
        object.value("ID", &answer.body.id);
        object.value("TTL", &answer.body.ttl);
    })
}

pub(super) fn lease_time_to_live(answer: &Answer<LeaseTimeToLiveResponse>) -> Vec<u8> {
    let lease = etcd::LeaseTimeToLiveResponse::new(&answer.header, answer.body.clone());
    flat(&answer.header, |object| {
        object.value("id", &lease.id);
        object.value("ttl", &lease.ttl);
        object.value("granted-ttl", &lease.granted_ttl);
        if lease.keys.is_empty() {
            object.name("keys").extend_from_slice(b"null");
        } else {
            object.value("keys", &lease.keys);
        }
    })
}

pub(super) fn leases(answer: &Answer<LeaseListResponse>) -> Vec<u8> {
    flat(&answer.header, |object| {
        let ids = &answer.body.ids;
        append_objects(ids, object.name("leases"), |id, object| {
            object.value("id", id)
        });
    })
}

pub(super) fn watch(news: &WatchNews<'_>) -> Vec<u8> {
    let events: Vec<_> = news.events.iter().cloned().map(etcd::Event::from).collect();
    object(|object| {
        object.value("Header", &etcd::ResponseHeader::from(&news.header));
        object.value("Events", &events);
        object.value("CompactRevision", &news.compact_revision);
        object.value("Canceled", &news.canceled);
        object.value("Created", &false);
    })
}

/// Formats members for `--hex`, which prints ids as strings. Before 3.6, etcdctl spells the field
/// `clientURLs` as `clientURLS`.
pub(super) fn members_in_hex(answer: &Answer<MemberListResponse>, is_3_6: bool) -> Vec<u8> {
    let client_urls = if is_3_6 { "clientURLs" } else { "clientURLS" };
    object(|object| {
        object.object("header", |object| {
            object.value("cluster_id", &format!("{:x}", answer.header.cluster_id));
            object.value("member_id", &format!("{:x}", answer.header.member_id));
            object.value("raft_term", &answer.header.raft_term);
        });
        let members = &answer.body.members;
        if !members.is_empty() {
            append_objects(members, object.name("members"), |member, object| {
                object.value("ID", &format!("{:x}", member.id));
                object.value("name", &member.name);
                object.value("peerURLs", &member.peer_urls);
                object.value(client_urls, &member.client_urls);
            });
        }
    })
}

pub(super) fn health(list: &[Health]) -> Vec<u8> {
    objects(list, |health, object| {
        object.value("endpoint", &health.endpoint);
        object.value("health", &health.error.is_empty());
        object.value("took", &health.took);
        object.field("error", &health.error);
    })
}

/// Formats the replies of several endpoints.
fn of_endpoints<T: Clone, M: Field>(
    name: &str,
    list: &[At<T>],
    message: impl Fn(&ResponseHeader, T) -> M,
) -> Vec<u8> {
    objects(list, |At { endpoint, answer }, object| {
        object.value("Endpoint", endpoint);
        object.value(name, &message(&answer.header, answer.body.clone()));
    })
}

pub(super) fn status(list: &[At<StatusResponse>], is_3_5: bool) -> Vec<u8> {
    of_endpoints("Status", list, |header, body| etcd::StatusResponse {
        // Varve has no downgrades.
        downgrade_info: (!is_3_5).then(etcd::DowngradeInfo::default),
        ..etcd::StatusResponse::new(header, body)
    })
}

pub(super) fn hash_kv(list: &[At<HashKvResponse>]) -> Vec<u8> {
    of_endpoints("HashKV", list, etcd::HashKvResponse::new)
}

/// Formats a list with a header.
fn listed<T>(
    header: &ResponseHeader,
    name: &str,
    list: &[T],
    fields: impl Fn(&T, &mut Object<'_>),
) -> Vec<u8> {
    object(|object| {
        object.value("header", &etcd::ResponseHeader::from(header));
        append_objects(list, object.name(name), fields);
    })
}

pub(super) fn space(header: &ResponseHeader, lines: &[SpaceLine]) -> Vec<u8> {
    listed(header, "lines", lines, |line, object| {
        json::base64(&line.name, object.name("name"));
        object.field("is_directory", &line.is_directory);
        object.value("keys", &line.keys);
        object.value("bytes", &line.bytes);
    })
}

pub(super) fn history(header: &ResponseHeader, versions: &[KeyVersion]) -> Vec<u8> {
    listed(header, "versions", versions, |version, object| {
        object.value("revision", &version.revision);
        if let Some(time) = format_time(version.time) {
            object.value("time", &time);
        }
        object.value("type", &kind_of(version).to_owned());
        object.field("create_revision", &version.create_revision);
        object.field("version", &version.version);
        if !version.value.is_empty() {
            json::base64(&version.value, object.name("value"));
        }
        object.field("lease", &version.lease);
    })
}

/// Serializes any value as one line of JSON.
pub(super) fn line(value: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::new();
    let mut serializer = serde_json::Serializer::with_formatter(&mut out, GoFormatter);
    // Writing to memory cannot fail.
    let _ = value.serialize(&mut serializer);
    finished(out)
}
