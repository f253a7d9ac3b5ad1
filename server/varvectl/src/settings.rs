//! The global settings, from flags and from the environment. [`varve_migrate::connection`] reads
//! those for TLS and the login.

use std::cell::OnceCell;
use std::time::Duration;

use varve_client::{Client, ClientConfig, ClientError, Credentials, url_list};
use varve_migrate::connection::{
    ConnectionFlags, DEFAULT_ENDPOINT, may_log_in_at, resolve, text_or_variable,
};
use varve_migrate::flags::parse_bool;
use varve_types::parse_duration;

use crate::called::Called;
use crate::failure::{CtlError, CtlResult};
use crate::global_flags::Global;
use crate::password::prompt;
use crate::printer::{Format, Printer};
use crate::srv::SrvFlags;
use crate::tuning::{COMMAND_TIMEOUT, ETCDCTL_TIMEOUT};

/// The settings of a command.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) endpoints: Vec<String>,
    /// The other members of this host's bundle, if no endpoint was given.
    pub(crate) spare_endpoints: Vec<String>,
    config: ClientConfig,
    /// The command timeout that the user set (`--command-timeout`), or `None` if the default applies.
    pub(crate) given_timeout: Option<Duration>,
    pub(crate) connection: ConnectionFlags,
    /// The login credentials, cached at first use so that a missing password is prompted for only once.
    credentials: OnceCell<Option<Credentials>>,
    write_out: String,
    hex: bool,
}

/// Returns the timeouts and limits of a client.
fn limits(global: &Global, given_timeout: Option<Duration>) -> CtlResult<ClientConfig> {
    let timeout = match Called::now() {
        Called::Varvectl => COMMAND_TIMEOUT,
        _ => ETCDCTL_TIMEOUT,
    };
    let mut config = ClientConfig {
        command_timeout: given_timeout.unwrap_or(timeout),
        name: concat!("varvectl/", env!("CARGO_PKG_VERSION")).to_owned(),
        ..ClientConfig::default()
    };
    let period = |flag, name| resolve(flag, name, parse_duration);
    let dial = period(global.dial_timeout, "DIAL_TIMEOUT")?;
    config.dial_timeout = dial.unwrap_or(config.dial_timeout);
    let silence = period(global.keepalive_time, "KEEPALIVE_TIME")?;
    config.keepalive_time = silence.unwrap_or(config.keepalive_time);
    let keepalive_timeout = period(global.keepalive_timeout, "KEEPALIVE_TIMEOUT")?;
    config.keepalive_timeout = keepalive_timeout.unwrap_or(config.keepalive_timeout);
    let bytes = resolve(global.max_request_bytes, "MAX_REQUEST_BYTES", |text| {
        text.parse().map_err(|_| "expected a number")
    })?;
    if let Some(bytes @ 1..) = bytes {
        config.max_request_bytes = bytes;
    }
    Ok(config)
}

impl Settings {
    /// Reads the settings. With `--discovery-srv`, the endpoints come from DNS. A local command
    /// connects to no node, so it reads no certificates.
    pub(crate) async fn new(global: Global, is_local: bool) -> CtlResult<Self> {
        let given_timeout = resolve(global.command_timeout, "COMMAND_TIMEOUT", parse_duration)?;
        let mut config = limits(&global, given_timeout)?;
        let mut connection = global.connection.with_variables()?;
        let srv = SrvFlags {
            domain: global.discovery_srv,
            name: global.discovery_srv_name,
            server: global.discovery_dns,
            is_insecure: global.insecure_discovery,
        };
        let list = text_or_variable(global.endpoints.map(|lists| lists.join(",")), "ENDPOINTS");
        let endpoints = match srv.search()? {
            Some(search) => {
                connection.server_name = search.needs_tls.then(|| search.domain.clone());
                search.endpoints().await?
            }
            None => url_list::split(list.as_deref().unwrap_or(DEFAULT_ENDPOINT)),
        };
        let mut spare_endpoints = Vec::new();
        if !is_local {
            if endpoints.is_empty() {
                return Err(CtlError::bad_args(ClientError::NoEndpoints));
            }
            if let Some(bundle) = connection.use_bundle(&endpoints).filter(|_| list.is_none()) {
                spare_endpoints = bundle.other_endpoints();
            }
            config.tls = connection.connector(&endpoints)?;
        }
        let write_out = text_or_variable(global.write_out, "WRITE_OUT");
        Ok(Self {
            endpoints,
            spare_endpoints,
            config,
            given_timeout,
            connection,
            credentials: OnceCell::new(),
            write_out: write_out.unwrap_or_else(|| "simple".to_owned()),
            hex: resolve(global.hex, "HEX", parse_bool)?.unwrap_or(false),
        })
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.config.tls.is_some()
    }

    /// Returns whether the login may go to a member's URL: not in plain text, if all endpoints have TLS.
    pub(crate) fn may_log_in_at(&self, url: &str) -> bool {
        may_log_in_at(url, &self.endpoints, self.has_tls())
    }

    /// Creates a client for the endpoints.
    pub(crate) fn client(&self) -> CtlResult<Client> {
        let client = Client::new(&self.endpoints, self.config()?).map_err(CtlError::bad_args)?;
        // Only `varvectl` without `--command-timeout` gives up early on an unreachable node.
        // Scripts for etcd start a node, and rely on etcdctl to wait until it is up.
        Ok(match (Called::now(), self.given_timeout) {
            (Called::Varvectl, None) => client.expecting_a_node(),
            _ => client,
        })
    }

    /// Creates a client with other endpoints and another command timeout.
    pub(crate) fn client_with(&self, endpoints: &[String], timeout: Duration) -> CtlResult<Client> {
        let mut config = self.config()?;
        config.command_timeout = timeout;
        Client::new(endpoints, config).map_err(CtlError::bad_args)
    }

    /// Returns the settings of a client. Asks for the user's password if it is missing.
    pub(crate) fn config(&self) -> CtlResult<ClientConfig> {
        let credentials = match self.credentials.get() {
            Some(known) => known.clone(),
            None => {
                let given = self.connection.credentials(prompt)?;
                self.credentials.get_or_init(|| given).clone()
            }
        };
        Ok(ClientConfig {
            credentials,
            ..self.config.clone()
        })
    }

    /// Returns whether the output format is `protobuf`.
    pub(crate) fn is_protobuf(&self) -> bool {
        self.write_out == "protobuf"
    }

    /// Creates a printer for the output format.
    pub(crate) fn printer(&self) -> CtlResult<Printer> {
        let format = match self.write_out.as_str() {
            "simple" => Format::Simple { value_only: false },
            "json" | "protobuf" => Format::Json,
            "fields" => Format::Fields,
            "table" => Format::Table,
            _ => return Err(CtlError::unsupported("unsupported output format")),
        };
        Ok(Printer {
            format,
            hex: self.hex,
            is_protobuf: self.is_protobuf(),
            is_etcdctl: Called::now() != Called::Varvectl,
        })
    }
}
