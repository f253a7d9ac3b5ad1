//! Finds the endpoints in DNS, for `--discovery-srv`.

use std::net::SocketAddr;

use varve_client::SrvLookup;
use varve_migrate::connection::{resolve, text_or_variable};
use varve_migrate::flags::parse_bool;

use crate::failure::CtlResult;
use crate::go_format::quote;
use crate::output::note;

/// The flags for SRV records. Missing ones are read from the environment.
pub(crate) struct SrvFlags {
    pub(crate) domain: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) server: Option<SocketAddr>,
    pub(crate) is_insecure: Option<bool>,
}

/// A search for endpoints in DNS.
pub(crate) struct SrvSearch {
    pub(crate) domain: String,
    name: String,
    lookup: SrvLookup,
    /// Whether endpoints without TLS are left out (`--insecure-discovery=false`).
    pub(crate) needs_tls: bool,
}

impl SrvFlags {
    /// Returns the search, or `None` if no domain is set.
    pub(crate) fn search(self) -> CtlResult<Option<SrvSearch>> {
        let is_insecure = resolve(self.is_insecure, "INSECURE_DISCOVERY", parse_bool)?;
        let domain = self.domain.filter(|domain| !domain.is_empty());
        let Some(domain) = text_or_variable(domain, "DISCOVERY_SRV") else {
            return Ok(None);
        };
        let server = resolve(self.server, "DISCOVERY_DNS", |text| {
            text.parse().map_err(|_| "expected IP:PORT")
        })?;
        Ok(Some(SrvSearch {
            domain,
            name: text_or_variable(self.name, "DISCOVERY_SRV_NAME").unwrap_or_default(),
            lookup: SrvLookup { server },
            needs_tls: is_insecure == Some(false),
        }))
    }
}

impl SrvSearch {
    pub(crate) async fn endpoints(&self) -> CtlResult<Vec<String>> {
        let mut found = self.lookup.endpoints(&self.domain, &self.name).await?;
        if self.needs_tls {
            for endpoint in found.extract_if(.., |it| !it.starts_with("https://")) {
                let quoted = quote(endpoint.as_bytes());
                note!("ignoring discovered insecure endpoint {quoted}");
            }
        }
        Ok(found)
    }
}
