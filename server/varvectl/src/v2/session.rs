//! The client and the output format that etcd 2's commands share.

use std::path::PathBuf;
use std::sync::Arc;

use varve_client::http::HttpClient;
use varve_client::tls::{Connector, TlsFiles};
use varve_client::{SrvLookup, V2Client, V2Error, V2Response};

use super::cli::Global;
use super::errors::{EXIT_BAD_ARGS, EXIT_BAD_CONNECTION, EXIT_SERVER_ERROR, failure};
use crate::failure::{CtlError, CtlResult};
use crate::output::{note, to_stderr, to_stdout};
use crate::password::ask;
use crate::settings::{is_secure, variable};
use crate::tls::{TlsOptions, given};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum V2Format {
    Simple,
    Extended,
    Json,
}

/// The global flags of a command.
pub(super) struct V2Session {
    pub(super) global: Global,
    pub(super) output: V2Format,
    /// The TLS connector for `https` endpoints. `None` trusts the system's certificate authorities.
    pub(super) tls: Option<Arc<Connector>>,
}

impl V2Session {
    pub(super) fn new(global: Global) -> CtlResult<Self> {
        let output = match global.output.as_str() {
            "simple" => V2Format::Simple,
            "extended" => V2Format::Extended,
            "json" => V2Format::Json,
            other => {
                let text = format!("Unsupported output format: {other}");
                return Err(CtlError::new(EXIT_BAD_ARGS, text));
            }
        };
        let path = |flag: &Option<PathBuf>, name| {
            let from_variable = || variable(name).map(PathBuf::from);
            given(flag.clone()).or_else(from_variable)
        };
        let files = TlsFiles {
            cert: path(&global.cert_file, "CERT_FILE"),
            key: path(&global.key_file, "KEY_FILE"),
            ca: path(&global.ca_file, "CA_FILE"),
            crl: None,
        };
        let options = TlsOptions {
            files,
            ..TlsOptions::default()
        };
        let tls = options.connector(&[])?;
        Ok(Self {
            global,
            output,
            tls,
        })
    }

    pub(super) fn http(&self) -> HttpClient {
        let mut http = HttpClient::new(self.global.timeout);
        http.tls = self.tls.clone();
        http
    }

    pub(super) async fn endpoints(&self) -> CtlResult<Vec<String>> {
        if let Some(domain) = text_of(&self.global.discovery_srv, &["DISCOVERY_SRV"]) {
            let name = text_of(&self.global.discovery_srv_name, &["DISCOVERY_SRV_NAME"]);
            let lookup = SrvLookup {
                server: self.global.discovery_dns,
            };
            let found = lookup
                .endpoints(&domain, name.as_deref().unwrap_or_default())
                .await;
            let mut found = found.map_err(|error| CtlError::new(EXIT_BAD_ARGS, error))?;
            if self.global.insecure_discovery == Some(false) {
                found.retain(|endpoint| is_secure(endpoint));
            }
            return Ok(found);
        }
        let variables = ["ENDPOINTS", "ENDPOINT", "PEERS"];
        let list = text_of(&self.global.endpoints, &variables);
        let list = list.unwrap_or_else(|| "http://127.0.0.1:2379,http://127.0.0.1:4001".to_owned());
        let urls = varve_client::url_list::split(&list).into_iter();
        let urls = urls.map(|one| {
            if one.contains("://") {
                one
            } else {
                format!("http://{one}")
            }
        });
        Ok(urls.collect())
    }

    /// Creates a client for the given endpoints.
    pub(super) async fn client_without_sync(&self) -> CtlResult<V2Client> {
        let mut http = self.http();
        if let Some(user) = text_of(&self.global.username, &["USERNAME"]) {
            let (name, password) = match user.split_once(':') {
                Some((name, password)) => (name, password.to_owned()),
                None => (&*user, ask("Password: ")?),
            };
            http = http.with_user(name, &password);
        }
        Ok(V2Client::new(self.endpoints().await?, http))
    }

    /// Creates a client for the endpoints that the members publish.
    pub(super) async fn client(&self) -> CtlResult<V2Client> {
        let mut client = self.client_without_sync().await?;
        let debug = |line: String| {
            if self.global.debug {
                to_stderr(&line);
            }
        };
        if self.global.debug {
            client.trace = Some(|command| note!("cURL Command: {command}"));
        }
        if !self.global.no_sync {
            let given = client.endpoints().join(",");
            debug(format!("start to sync cluster using endpoints({given})"));
            match self.limited(client.sync()).await? {
                Err(error @ V2Error::NoEndpoints) => {
                    to_stderr("etcd cluster has no published client endpoints.");
                    note!(
                        "Try '--no-sync' if you want to access non-published client \
                         endpoints({given})."
                    );
                    return Err(failure(EXIT_SERVER_ERROR, &error));
                }
                Err(error @ V2Error::Unavailable(_)) => {
                    return Err(failure(EXIT_BAD_CONNECTION, &error));
                }
                // An endpoint that cannot list the members may still serve keys.
                Ok(()) | Err(_) => {}
            }
            let found = client.endpoints().join(",");
            debug(format!("got endpoints({found}) after sync"));
        }
        let used = client.endpoints().join(", ");
        debug(format!("Cluster-Endpoints: {used}"));
        Ok(client)
    }

    /// Runs a command, and fails if it takes longer than `--total-timeout`.
    pub(super) async fn limited<T>(&self, command: impl Future<Output = T>) -> CtlResult<T> {
        let limited = tokio::time::timeout(self.global.total_timeout, command);
        let late = |_| CtlError::new(EXIT_SERVER_ERROR, " context deadline exceeded").unanswered();
        limited.await.map_err(late)
    }

    /// Prints the reply to a request for a key.
    pub(super) fn print(&self, reply: &V2Response) -> CtlResult {
        let node = &reply.node;
        let previous = reply.prev_node.as_ref().map(|node| &node.value);
        let previous = previous.map(|value| format!("PrevNode.Value: {value}\n"));
        let is_deletion = reply.action == "delete";
        let text = match self.output {
            V2Format::Simple if is_deletion => previous.unwrap_or_default(),
            V2Format::Simple => format!("{}\n", node.value),
            V2Format::Json => format!("{}\n", serde_json::to_string(reply).unwrap_or_default()),
            V2Format::Extended => {
                let value = if is_deletion {
                    String::new()
                } else {
                    format!("\n{}\n", node.value)
                };
                format!(
                    "Key: {}\nCreated-Index: {}\nModified-Index: {}\n{}TTL: {}\nIndex: {}\n{value}",
                    node.key,
                    node.created_index,
                    node.modified_index,
                    previous.unwrap_or_default(),
                    node.ttl,
                    reply.index,
                )
            }
        };
        to_stdout(text.as_bytes())
    }
}

/// Returns the flag's value. If the flag is unset or empty, returns the value of the first
/// environment variable in `names` that is set.
fn text_of(flag: &Option<String>, names: &[&str]) -> Option<String> {
    let variables = || names.iter().find_map(|name| variable(name));
    let from_variable = || Some(variables()?.to_string_lossy().into_owned());
    let given = flag.clone().filter(|text| !text.is_empty());
    given.or_else(from_variable)
}
