//! The `simple` format: keys and values without decoration, one per line.

use varve_client::Answer;
use varve_client::display::printable;
use varve_protocol::{
    KeyVersion, LeaseListResponse, LeaseTimeToLiveResponse, MemberAddResponse, NamesResponse,
    RoleResponse, SpaceLine,
};
use varve_types::{
    Access, AlarmResponse, DeleteRangeResponse, KeyRange, KeyValue, Permission, PutResponse,
    RangeResponse, ResponseOp, TxnResponse,
};

use super::table::text;
use super::{Health, WatchNews, ended, kind_of};
use crate::called::Called;
use crate::go_format::{HexLease, hex_escaped, quote};
use crate::time::format_time;

/// Formats alarms. Like etcdctl, prints a space at the end of each.
pub(super) fn alarm(reply: &AlarmResponse) -> Vec<u8> {
    let lines = reply.alarms.iter().map(|alarm| {
        let member = match alarm.member_id {
            0 => String::new(),
            id => format!("memberID:{id} "),
        };
        format!("{member}alarm:{} \n", alarm.kind.name())
    });
    lines.collect::<String>().into_bytes()
}

pub(super) fn lease_time_to_live(lease: &LeaseTimeToLiveResponse, keys: bool) -> Vec<u8> {
    let id = HexLease(lease.id);
    let ttl = lease.ttl;
    let granted_ttl = lease.granted_ttl;
    if ttl == -1 {
        return format!("lease {id} already expired\n").into_bytes();
    }
    let text = format!("lease {id} granted with TTL({granted_ttl}s), remaining({ttl}s)");
    let mut out = text.into_bytes();
    if keys {
        out.extend_from_slice(b", attached keys([");
        out.extend(printable(lease.keys.join(&b' ')).bytes());
        out.extend_from_slice(b"])");
    }
    ended(out)
}

pub(super) fn leases(list: &LeaseListResponse) -> Vec<u8> {
    let lines = list.ids.iter().map(|id| format!("{}\n", HexLease(*id)));
    let lines: String = lines.collect();
    format!("found {} leases\n{lines}", list.ids.len()).into_bytes()
}

pub(super) fn names(list: &NamesResponse) -> Vec<u8> {
    let lines = list.names.iter().map(|name| printable(name) + "\n");
    lines.collect::<String>().into_bytes()
}

pub(super) fn role(name: &str, role: &RoleResponse) -> Vec<u8> {
    let mut out = format!("Role {}\n", printable(name)).into_bytes();
    for (heading, other) in [("KV Read:\n", Access::Write), ("KV Write:\n", Access::Read)] {
        out.extend_from_slice(heading.as_bytes());
        let listed = role.permissions.iter().filter(|one| one.access != other);
        for Permission { key, range_end, .. } in listed {
            out.push(b'\t');
            out.extend(range_text(key, range_end).bytes());
            if !range_end.is_empty() && *range_end == KeyRange::prefix_end(key) {
                out.extend(format!(" (prefix {})", printable(key)).bytes());
            }
            out.push(b'\n');
        }
    }
    out
}

/// Formats a key or a range of keys.
pub(crate) fn range_text(key: &[u8], range_end: &[u8]) -> String {
    let key = printable(key);
    match range_end {
        b"" => key,
        b"\0" => format!("[{key}, <open ended>"),
        end => format!("[{key}, {})", printable(end)),
    }
}

pub(super) struct Simple {
    pub(super) hex: bool,
    pub(super) value_only: bool,
}

impl Simple {
    fn bytes(&self, bytes: &[u8], out: &mut Vec<u8>) {
        if self.hex {
            out.extend(hex_escaped(bytes).bytes());
        } else {
            out.extend_from_slice(bytes);
        }
        out.push(b'\n');
    }

    /// Returns `first`, followed by keys and values.
    fn kvs<'k>(&self, first: &str, kvs: impl IntoIterator<Item = &'k KeyValue>) -> Vec<u8> {
        let mut out = first.into();
        for kv in kvs {
            if !self.value_only {
                self.bytes(&kv.key, &mut out);
            }
            self.bytes(&kv.value, &mut out);
        }
        out
    }

    pub(super) fn get(&self, reply: &RangeResponse) -> Vec<u8> {
        self.kvs("", &reply.kvs)
    }

    pub(super) fn put(&self, reply: &PutResponse) -> Vec<u8> {
        self.kvs("OK\n", &reply.prev_kv)
    }

    pub(super) fn delete(&self, reply: &DeleteRangeResponse) -> Vec<u8> {
        self.kvs(&format!("{}\n", reply.deleted), &reply.prev_kvs)
    }

    pub(super) fn txn(&self, reply: &TxnResponse) -> Vec<u8> {
        let verdict: &[u8] = if reply.succeeded {
            b"SUCCESS\n"
        } else {
            b"FAILURE\n"
        };
        let mut out = verdict.to_vec();
        for response in &reply.responses {
            out.push(b'\n');
            out.extend(match response {
                ResponseOp::Range(reply) => self.get(reply),
                ResponseOp::Put(reply) => self.put(reply),
                ResponseOp::DeleteRange(reply) => self.delete(reply),
                ResponseOp::Txn(reply) => self.txn(reply),
            });
        }
        out
    }

    pub(super) fn space(&self, lines: &[SpaceLine]) -> Vec<u8> {
        let mut out = Vec::new();
        for line in lines {
            let name = text(&line.name, self.hex);
            out.extend(format!("{name}, {}, {}\n", line.keys, line.bytes).into_bytes());
        }
        out
    }

    /// Formats the versions of a key. The value comes last, because it may contain any bytes.
    pub(super) fn history(&self, versions: &[KeyVersion]) -> Vec<u8> {
        let mut out = Vec::new();
        for version in versions {
            let time = format_time(version.time).unwrap_or_else(|| "unknown".to_owned());
            let revision = version.revision;
            let kind = kind_of(version);
            out.extend(format!("{revision}, {time}, {kind}").into_bytes());
            if version.is_deletion {
                out.push(b'\n');
                continue;
            }
            let value = text(&version.value, self.hex);
            out.extend(format!(", {}, {value}\n", version.version).into_bytes());
        }
        out
    }

    pub(super) fn watch(&self, news: &WatchNews<'_>) -> Vec<u8> {
        let mut out = Vec::new();
        for event in news.events {
            let kind = format!("{}\n", event.kind.name());
            out.extend(self.kvs(&kind, event.prev_kv.iter().chain([&event.kv])));
        }
        out
    }
}

pub(super) fn member_added(
    answer: &Answer<MemberAddResponse>,
    name: &str,
    peer_urls: &str,
) -> Vec<u8> {
    let reply = &answer.body;
    let members = reply.members.iter().flat_map(|member| {
        let is_new = member.id == reply.member.id;
        let name = if is_new { name } else { &member.name };
        member
            .peer_urls
            .iter()
            .map(move |url| format!("{name}={url}"))
    });
    let members = members.collect::<Vec<_>>().join(",");
    let quoted = |text: &str| quote(text.as_bytes());
    let node = Called::now().node_prefix();
    format!(
        "Member {:>16x} added to cluster {:>16x}\n\n\
         {node}_NAME={}\n\
         {node}_INITIAL_CLUSTER={}\n\
         {node}_INITIAL_ADVERTISE_PEER_URLS={}\n\
         {node}_INITIAL_CLUSTER_STATE=\"existing\"\n",
        reply.member.id,
        answer.header.cluster_id,
        quoted(name),
        quoted(&members),
        quoted(peer_urls),
    )
    .into_bytes()
}

pub(super) fn healthy(list: &[Health]) -> Vec<u8> {
    let healthy = list.iter().filter(|health| health.error.is_empty());
    let lines = healthy.map(|health| {
        format!(
            "{} is healthy: successfully committed proposal: took = {}\n",
            printable(&health.endpoint),
            health.took
        )
    });
    lines.collect::<String>().into_bytes()
}
