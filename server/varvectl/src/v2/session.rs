//! The client and the output format that etcd 2's commands share.

use std::sync::Arc;

use varve_client::http::HttpClient;
use varve_client::tls::Connector;
use varve_client::{V2Client, V2Error, V2Response, url_list};
use varve_migrate::connection::{
    ConnectionFlags, DEFAULT_ENDPOINT, path_or_variable, text_or_variable, url_of,
};

use super::cli::Global;
use super::errors::{EXIT_BAD_ARGS, EXIT_BAD_CONNECTION, EXIT_SERVER_ERROR, failure};
use crate::commands::http::logged_in;
use crate::failure::{CtlError, CtlResult};
use crate::output::{note, to_stderr, to_stdout};
use crate::password::prompt;
use crate::srv::{SrvFlags, SrvSearch};

/// The second default endpoint of etcd 2.
const OLD_DEFAULT_ENDPOINT: &str = "127.0.0.1:4001";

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
    pub(super) connection: ConnectionFlags,
    search: Option<SrvSearch>,
    /// The endpoints, unless they come from DNS.
    listed: Vec<String>,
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
        let srv = SrvFlags {
            domain: global.discovery_srv.clone(),
            name: global.discovery_srv_name.clone(),
            server: global.discovery_dns,
            is_insecure: global.insecure_discovery,
        };
        let search = srv.search()?;
        let list = text_of(&global.endpoints, &["ENDPOINTS", "ENDPOINT", "PEERS"]);
        let mut listed = url_list::split(list.as_deref().unwrap_or(DEFAULT_ENDPOINT));
        let mut connection = connection_flags(&global).with_variables()?;
        if search.is_none() {
            connection.use_bundle(&listed);
        }
        listed.extend(list.is_none().then(|| OLD_DEFAULT_ENDPOINT.to_owned()));
        Ok(Self {
            global,
            output,
            tls: connection.connector(&listed)?,
            connection,
            search,
            listed,
        })
    }

    pub(super) fn http(&self) -> HttpClient {
        let mut http = HttpClient::new(self.global.timeout);
        http.tls = self.tls.clone();
        http
    }

    pub(super) async fn endpoints(&self) -> CtlResult<Vec<String>> {
        if let Some(search) = &self.search {
            let found = search.endpoints().await;
            return found.map_err(|error| CtlError::new(EXIT_BAD_ARGS, error));
        }
        let urls = self.listed.iter().map(|it| url_of(it, self.tls.is_some()));
        Ok(urls.collect())
    }

    /// Creates a client for the given endpoints.
    pub(super) async fn client_without_sync(&self) -> CtlResult<V2Client> {
        let user = self.connection.credentials(prompt)?;
        let http = logged_in(self.http(), &self.connection, user.as_ref());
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
    let given = flag.clone().filter(|text| !text.is_empty());
    names
        .iter()
        .fold(given, |text, name| text_or_variable(text, name))
}

/// Returns the settings that have other names in etcd 2, from their flags and variables.
fn connection_flags(global: &Global) -> ConnectionFlags {
    let user = text_of(&global.username, &["USERNAME"]);
    // An empty password or token keeps those of the environment from replacing the user's own.
    let has_password = user.as_ref().is_some_and(|user| user.contains(':'));
    ConnectionFlags {
        cert: path_or_variable(global.cert_file.clone(), "CERT_FILE"),
        key: path_or_variable(global.key_file.clone(), "KEY_FILE"),
        cacert: path_or_variable(global.ca_file.clone(), "CA_FILE"),
        password: has_password.then(String::new),
        auth_jwt_token: user.is_some().then(String::new),
        user,
        ..ConnectionFlags::default()
    }
}
