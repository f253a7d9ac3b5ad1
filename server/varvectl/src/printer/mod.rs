//! Formats replies like etcdctl.

mod fields;
#[cfg(test)]
mod goldens;
mod json;
mod simple;
mod table;

use varve_client::Answer;
use varve_client::display::printable;
use varve_etcd_api::{self as etcd, Body};
use varve_protocol::{
    AuthStatusResponse, Empty, HashKvResponse, KeyVersion, LeaseKeepAliveResponse,
    LeaseListResponse, LeaseTimeToLiveResponse, MemberAddResponse, MemberListResponse,
    NamesResponse, RoleResponse, SpaceLine, StatusResponse,
};
use varve_types::{
    AlarmResponse, DeleteRangeResponse, Event, LeaseGrantResponse, PutResponse, RangeResponse,
    ResponseHeader, TxnResponse,
};

use self::fields::{FieldLines, FieldStyle};
pub(crate) use self::simple::range_text;
use self::table::TextTable;
use crate::failure::{CtlError, CtlResult};
use crate::go_format::HexLease;

/// An output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Simple { value_only: bool },
    Json,
    Fields,
    Table,
}

/// The health of an endpoint.
#[derive(Debug, Clone)]
pub(crate) struct Health {
    pub(crate) endpoint: String,
    pub(crate) took: String,
    /// Why the health check failed, or empty if the endpoint is healthy.
    pub(crate) error: String,
}

/// The contents of a snapshot file. The names are those of etcdctl's JSON.
#[derive(Debug, Clone, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SnapshotStatus {
    pub(crate) hash: u32,
    pub(crate) revision: i64,
    #[serde(rename = "totalKey")]
    pub(crate) total_keys: u64,
    pub(crate) total_size: u64,
    /// The storage version, shown only if the program was invoked as `etcdctl` or `etcdutl`. It is empty for
    /// a file of etcd 3.5.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<String>,
    /// The base revision of an incremental snapshot, or `None` for a full one. If set, the status counts
    /// changes instead of keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<i64>,
}

/// The reply of one endpoint.
#[derive(Debug, Clone)]
pub(crate) struct At<T> {
    pub(crate) endpoint: String,
    pub(crate) answer: Answer<T>,
}

/// An update from a watch.
#[derive(Debug, Clone)]
pub(crate) struct WatchNews<'e> {
    pub(crate) header: ResponseHeader,
    pub(crate) events: &'e [Event],
    pub(crate) canceled: bool,
    pub(crate) compact_revision: i64,
}

/// How a member was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemberChange {
    Removed,
    Updated,
    Promoted,
}

/// Formats replies for standard output.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Printer {
    pub(crate) format: Format,
    pub(crate) hex: bool,
    /// Whether replies are printed as protobuf (`--write-out=protobuf`). This mode builds its messages with
    /// [`Format::Json`], and only encodes them differently.
    pub(crate) is_protobuf: bool,
    /// Whether the program was invoked as `etcdctl` or `etcdutl`. It then prints the same fields as those
    /// tools do in etcd 3.6.
    pub(crate) is_etcdctl: bool,
}

/// Returns the type of the event that wrote a version.
fn kind_of(version: &KeyVersion) -> &'static str {
    if version.is_deletion { "DELETE" } else { "PUT" }
}

type Printed = CtlResult<Vec<u8>>;

/// Appends a newline.
fn ended(text: impl Into<Vec<u8>>) -> Vec<u8> {
    let mut line = text.into();
    line.push(b'\n');
    line
}

/// The time span that a backup chain can restore. The field names are those of the JSON.
#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Span {
    pub(crate) chain: String,
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) first_revision: i64,
    pub(crate) revision: i64,
    pub(crate) age_seconds: i64,
    pub(crate) history: String,
}

impl Printer {
    /// Returns the failure for a reply that has no form in this format.
    fn unsupported(&self) -> CtlError {
        CtlError::unsupported(match self.format {
            Format::Table => "table not supported as output format",
            _ => "fields not supported as output format",
        })
    }

    /// Formats a reply that supports only two forms: a message of etcd's API, and the text
    /// `simple`.
    fn plain<T: Clone, M: Body>(
        &self,
        answer: &Answer<T>,
        new: impl Fn(&ResponseHeader, T) -> M,
        simple: impl Into<Vec<u8>>,
    ) -> Printed {
        match self.format {
            Format::Simple { .. } => Ok(simple.into()),
            Format::Json => Ok(self.reply(answer, new)),
            _ => Err(self.unsupported()),
        }
    }

    /// Formats rows as a table, or in the simple format.
    fn rows(&self, table: &TextTable) -> Vec<u8> {
        match self.format {
            Format::Table => table.render(),
            _ => table
                .rows
                .iter()
                .flat_map(|row| ended(row.join(", ")))
                .collect(),
        }
    }

    fn simple(&self) -> simple::Simple {
        let hex = self.hex;
        let value_only = self.format == Format::Simple { value_only: true };
        simple::Simple { hex, value_only }
    }

    fn fields(&self) -> FieldStyle {
        FieldStyle {
            hex_ids: self.is_etcdctl && self.hex,
            omits_revision_0: self.is_etcdctl,
        }
    }

    /// Encodes a message of etcd's API.
    fn message<M: Body>(&self, message: &M) -> Vec<u8> {
        if self.is_protobuf {
            message.encode_to_vec()
        } else {
            json::message(message)
        }
    }

    /// Converts a reply to etcd's message with `new`, and encodes that message.
    fn reply<T: Clone, M: Body>(
        &self,
        answer: &Answer<T>,
        new: impl Fn(&ResponseHeader, T) -> M,
    ) -> Vec<u8> {
        self.message(&new(&answer.header, answer.body.clone()))
    }

    /// Returns the output for a lease reply: `json`, or in protobuf mode only the encoded header,
    /// as in etcdctl.
    fn of_lease(&self, header: &ResponseHeader, json: Vec<u8>) -> Vec<u8> {
        if self.is_protobuf {
            self.message(&etcd::ResponseHeader::from(header))
        } else {
            json
        }
    }

    pub(crate) fn get(&self, answer: &Answer<RangeResponse>) -> Printed {
        Ok(match self.format {
            Format::Simple { .. } => self.simple().get(&answer.body),
            Format::Json => self.reply(answer, etcd::RangeResponse::new),
            Format::Fields => self.fields().reply(answer, FieldLines::get),
            Format::Table => return Err(self.unsupported()),
        })
    }

    pub(crate) fn put(&self, answer: &Answer<PutResponse>) -> Printed {
        Ok(match self.format {
            Format::Simple { .. } => self.simple().put(&answer.body),
            Format::Json => self.reply(answer, etcd::PutResponse::new),
            Format::Fields => self.fields().reply(answer, FieldLines::put),
            Format::Table => return Err(self.unsupported()),
        })
    }

    pub(crate) fn delete(&self, answer: &Answer<DeleteRangeResponse>) -> Printed {
        Ok(match self.format {
            Format::Simple { .. } => self.simple().delete(&answer.body),
            Format::Json => self.reply(answer, etcd::DeleteRangeResponse::new),
            Format::Fields => self.fields().reply(answer, FieldLines::delete),
            Format::Table => return Err(self.unsupported()),
        })
    }

    pub(crate) fn txn(&self, answer: &Answer<TxnResponse>) -> Printed {
        Ok(match self.format {
            Format::Simple { .. } => self.simple().txn(&answer.body),
            Format::Json => self.reply(answer, etcd::TxnResponse::new),
            Format::Fields => self
                .fields()
                .reply(answer, |lines, txn| lines.txn(answer.header.revision, txn)),
            Format::Table => return Err(self.unsupported()),
        })
    }

    pub(crate) fn watch(&self, news: &WatchNews<'_>) -> Printed {
        Ok(match self.format {
            Format::Simple { .. } => self.simple().watch(news),
            Format::Json if self.is_protobuf => self.message(&etcd::WatchResponse {
                header: Some((&news.header).into()),
                events: news.events.iter().cloned().map(etcd::Event::from).collect(),
                canceled: news.canceled,
                compact_revision: news.compact_revision,
                ..etcd::WatchResponse::default()
            }),
            Format::Json => json::watch(news),
            Format::Fields => self.fields().of(news, FieldLines::watch),
            Format::Table => return Err(self.unsupported()),
        })
    }

    pub(crate) fn member_list(&self, answer: &Answer<MemberListResponse>) -> Vec<u8> {
        match self.format {
            Format::Json if self.hex && !self.is_protobuf => {
                json::members_in_hex(answer, self.is_etcdctl)
            }
            Format::Json => self.reply(answer, etcd::MemberListResponse::new),
            Format::Fields => self.fields().reply(answer, FieldLines::members),
            _ => self.rows(&table::members(&answer.body)),
        }
    }

    /// Formats a new member. The simple format includes the settings that it must be
    /// started with.
    pub(crate) fn member_added(
        &self,
        answer: &Answer<MemberAddResponse>,
        name: &str,
        peer_urls: &str,
    ) -> Printed {
        let text = simple::member_added(answer, name, peer_urls);
        self.plain(answer, etcd::MemberAddResponse::new, text)
    }

    pub(crate) fn member_changed(
        &self,
        answer: &Answer<MemberListResponse>,
        id: u64,
        what: MemberChange,
    ) -> Printed {
        let what = match what {
            MemberChange::Removed => "removed from",
            MemberChange::Updated => "updated in",
            MemberChange::Promoted => "promoted in",
        };
        let cluster = answer.header.cluster_id;
        let text = format!("Member {id:>16x} {what} cluster {cluster:>16x}\n");
        self.plain(answer, etcd::MemberListResponse::new, text)
    }

    pub(crate) fn leader_moved(&self, from: u64, to: u64) -> Printed {
        Ok(match self.format {
            // etcd's reply has no header.
            Format::Json => self.message(&etcd::EmptyResponse::default()),
            Format::Simple { .. } => {
                ended(format!("Leadership transferred from {from:x} to {to:x}"))
            }
            _ => return Err(self.unsupported()),
        })
    }

    /// Formats the health of all endpoints. In the simple format, unhealthy endpoints go
    /// to standard error; see [`Printer::unhealthy`].
    pub(crate) fn health(&self, list: &[Health]) -> Vec<u8> {
        match self.format {
            Format::Simple { .. } => simple::healthy(list),
            Format::Json => json::health(list),
            Format::Fields => self.fields().each(list, FieldLines::health),
            Format::Table => table::health(list).render(),
        }
    }

    /// Returns the lines about unhealthy endpoints, for standard error.
    pub(crate) fn unhealthy(&self, list: &[Health]) -> Vec<String> {
        let line = |health: &Health| {
            let endpoint = &health.endpoint;
            let error = &health.error;
            format!("{endpoint} is unhealthy: failed to commit proposal: {error}")
        };
        let is_listed = |health: &&Health| self.is_simple() && !health.error.is_empty();
        list.iter().filter(is_listed).map(line).collect()
    }

    /// Formats the status of endpoints with the columns of etcd 3.6. If the program was invoked as
    /// `etcdctl` and all nodes report version 3.5, uses the columns of 3.5.
    pub(crate) fn status(&self, list: &[At<StatusResponse>]) -> Vec<u8> {
        let is_old = |at: &At<StatusResponse>| at.answer.body.storage_version.is_empty();
        let is_3_5 = self.is_etcdctl && !list.is_empty() && list.iter().all(is_old);
        match self.format {
            Format::Json => json::status(list, is_3_5),
            Format::Fields => self
                .fields()
                .each(list, |lines, at| lines.status(at, is_3_5)),
            _ => self.rows(&table::status(list, is_3_5)),
        }
    }

    /// Fails if the output format is not supported by the commands `space` and `history`.
    pub(crate) fn check_space(&self) -> CtlResult {
        match self.format {
            Format::Fields => Err(self.unsupported()),
            _ => Ok(()),
        }
    }

    /// Returns whether lines can be printed as they arrive.
    pub(crate) fn is_simple(&self) -> bool {
        matches!(self.format, Format::Simple { .. })
    }

    pub(crate) fn space(&self, header: &ResponseHeader, lines: &[SpaceLine]) -> Vec<u8> {
        match self.format {
            Format::Json => json::space(header, lines),
            Format::Table => table::space(lines, self.hex).render(),
            _ => self.simple().space(lines),
        }
    }

    pub(crate) fn history(&self, header: &ResponseHeader, versions: &[KeyVersion]) -> Vec<u8> {
        match self.format {
            Format::Json => json::history(header, versions),
            Format::Table => table::history(versions, self.hex).render(),
            _ => self.simple().history(versions),
        }
    }

    pub(crate) fn alarm(&self, answer: &Answer<AlarmResponse>) -> Printed {
        Ok(match self.format {
            Format::Simple { .. } => simple::alarm(&answer.body),
            Format::Json => self.reply(answer, etcd::AlarmResponse::new),
            Format::Fields => self.fields().reply(answer, FieldLines::alarm),
            Format::Table => return Err(self.unsupported()),
        })
    }

    pub(crate) fn lease_granted(&self, answer: &Answer<LeaseGrantResponse>) -> Printed {
        let LeaseGrantResponse { id, ttl } = answer.body;
        Ok(match self.format {
            Format::Simple { .. } => {
                ended(format!("lease {} granted with TTL({ttl}s)", HexLease(id)))
            }
            Format::Json => self.of_lease(&answer.header, json::lease_granted(answer)),
            Format::Fields => self.fields().reply(answer, |lines, _| lines.lease(id, ttl)),
            Format::Table => return Err(self.unsupported()),
        })
    }

    /// Formats a reply that has only a header. The simple format is the line `text`.
    pub(crate) fn done(&self, header: &ResponseHeader, text: impl Into<Vec<u8>>) -> Printed {
        Ok(match self.format {
            Format::Simple { .. } => ended(printable(text.into().trim_ascii_end())),
            Format::Json => self.message(&etcd::EmptyResponse::new(header, Empty)),
            Format::Fields => self.fields().of(header, FieldLines::header),
            Format::Table => return Err(self.unsupported()),
        })
    }

    pub(crate) fn lease_renewed(&self, answer: &Answer<LeaseKeepAliveResponse>) -> Printed {
        let LeaseKeepAliveResponse { id, ttl } = answer.body;
        Ok(match self.format {
            Format::Simple { .. } => {
                ended(format!("lease {} keepalived with TTL({ttl})", HexLease(id)))
            }
            Format::Json => self.of_lease(&answer.header, json::lease_renewed(answer)),
            Format::Fields => self.fields().reply(answer, |lines, _| lines.lease(id, ttl)),
            Format::Table => return Err(self.unsupported()),
        })
    }

    /// Formats the remaining time of a lease. `keys` says whether its keys were requested.
    pub(crate) fn lease_time_to_live(
        &self,
        answer: &Answer<LeaseTimeToLiveResponse>,
        keys: bool,
    ) -> Printed {
        Ok(match self.format {
            Format::Simple { .. } => simple::lease_time_to_live(&answer.body, keys),
            Format::Json => self.of_lease(&answer.header, json::lease_time_to_live(answer)),
            Format::Fields => self.fields().reply(answer, FieldLines::lease_time_to_live),
            Format::Table => return Err(self.unsupported()),
        })
    }

    pub(crate) fn leases(&self, answer: &Answer<LeaseListResponse>) -> Printed {
        Ok(match self.format {
            Format::Simple { .. } => simple::leases(&answer.body),
            Format::Json => self.of_lease(&answer.header, json::leases(answer)),
            Format::Fields => self.fields().reply(answer, FieldLines::leases),
            Format::Table => return Err(self.unsupported()),
        })
    }

    pub(crate) fn auth_status(&self, answer: &Answer<AuthStatusResponse>) -> Printed {
        let AuthStatusResponse { enabled, revision } = answer.body;
        let text = format!("Authentication Status: {enabled}\nAuthRevision: {revision}\n");
        self.plain(answer, etcd::AuthStatusResponse::new, text)
    }

    pub(crate) fn users(&self, answer: &Answer<NamesResponse>) -> Printed {
        let text = simple::names(&answer.body);
        self.plain(answer, etcd::UserListResponse::new, text)
    }

    /// Formats the roles of a user.
    pub(crate) fn user(&self, name: &str, answer: &Answer<NamesResponse>) -> Printed {
        let roles = answer.body.names.iter().map(|role| format!(" {role}"));
        let roles = printable(roles.collect::<String>());
        let text = format!("User: {}\nRoles:{roles}\n", printable(name));
        self.plain(answer, etcd::RoleListResponse::new, text)
    }

    pub(crate) fn roles(&self, answer: &Answer<NamesResponse>) -> Printed {
        Ok(match self.format {
            Format::Simple { .. } => simple::names(&answer.body),
            Format::Json => self.reply(answer, etcd::RoleListResponse::new),
            Format::Fields => self.fields().reply(answer, FieldLines::roles),
            Format::Table => return Err(self.unsupported()),
        })
    }

    /// Formats the permissions of a role.
    pub(crate) fn role(&self, name: &str, answer: &Answer<RoleResponse>) -> Printed {
        Ok(match self.format {
            Format::Simple { .. } => simple::role(name, &answer.body),
            Format::Json => self.reply(answer, etcd::RoleGetResponse::new),
            Format::Fields => self.fields().reply(answer, FieldLines::role),
            Format::Table => return Err(self.unsupported()),
        })
    }

    /// Formats hashes. `has_revision` adds the column of etcd 3.6.
    pub(crate) fn hash_kv(&self, list: &[At<HashKvResponse>], has_revision: bool) -> Vec<u8> {
        match self.format {
            Format::Json => json::hash_kv(list),
            Format::Fields => self
                .fields()
                .each(list, |lines, at| lines.hash_kv(at, has_revision)),
            _ => self.rows(&table::hash_kv(list, has_revision)),
        }
    }

    pub(crate) fn snapshot_status(&self, status: &SnapshotStatus) -> Vec<u8> {
        match self.format {
            Format::Json => json::line(status),
            Format::Fields => self.fields().of(status, FieldLines::snapshot_status),
            _ => self.rows(&table::snapshot_status(status)),
        }
    }

    pub(crate) fn backup_status(&self, spans: &[Span]) -> Vec<u8> {
        match self.format {
            Format::Json => json::line(&spans),
            Format::Fields => self.fields().each(spans, FieldLines::backup_status),
            _ => self.rows(&table::backup_status(spans)),
        }
    }
}
