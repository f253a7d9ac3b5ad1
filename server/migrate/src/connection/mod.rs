//! The settings with which a tool connects to a cluster: TLS, and the login.
//!
//! Flags override `VARVECTL_*`, which overrides `ETCDCTL_*`. Without any certificate, a tool uses
//! those of the host's [`bundle`].
//!
//! Invariant: if a setting asks for TLS, endpoints without a scheme get TLS in every tool and
//! protocol. So no tool sends a password in plain text that another one would encrypt.

pub mod bundle;
mod variables;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use varve_client::socket::{UnixUrl, is_tls};
use varve_client::tls::{ClientTls, Connector, TlsError, TlsFiles};
use varve_client::{Credentials, url_list};

use self::bundle::InstalledBundle;
pub use self::variables::{resolve, text_or_variable, variable};
use crate::flags::{GoFlag, parse_bool};

/// The endpoint of a tool that is given none.
pub const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";

/// Why the connection settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// An environment variable is invalid.
    #[error("invalid value {value:?} for environment variable {name}: {why}")]
    Variable {
        /// The variable's name without its prefix.
        name: String,
        /// Its value, without secrets.
        value: String,
        /// The parser's error.
        why: String,
    },
    /// A user has no password, and the tool does not prompt for one.
    #[error("--user has no password: write NAME:PASSWORD, or set ETCDCTL_PASSWORD")]
    NoPassword,
    /// A certificate or a key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// The flags for TLS and the login. An empty value counts as unset, as in etcdctl.
#[derive(Clone, Default, Args)]
pub struct ConnectionFlags {
    /// Identify secure client using this TLS certificate file
    #[arg(long, global = true, value_parser = path(), value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Identify secure client using this TLS key file
    #[arg(long, global = true, value_parser = path(), value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Verify certificates of TLS-enabled secure servers using this CA bundle
    #[arg(long, global = true, value_parser = path(), value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// Disable transport security for endpoints without a scheme [default: true]
    #[arg(long, global = true, optional_switch())]
    pub insecure_transport: Option<bool>,
    /// Skip server certificate verification (use it only for testing)
    #[arg(long, global = true, optional_switch())]
    pub insecure_skip_tls_verify: Option<bool>,
    /// User name and password; varvectl prompts if the password is omitted
    #[arg(
        long,
        global = true,
        value_name = "NAME[:PASSWORD]",
        allow_hyphen_values = true
    )]
    pub user: Option<String>,
    /// Password of the user, if --user does not include it
    #[arg(long, global = true, allow_hyphen_values = true)]
    pub password: Option<String>,
    /// Token to authenticate with, instead of --user and --password
    #[arg(long, global = true, value_name = "TOKEN", allow_hyphen_values = true)]
    pub auth_jwt_token: Option<String>,
    /// The name that server certificates must have instead of the endpoint's host.
    #[arg(skip)]
    pub server_name: Option<String>,
}

impl fmt::Debug for ConnectionFlags {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = out.debug_struct("ConnectionFlags");
        out.field("files", &self.files()).finish_non_exhaustive()
    }
}

/// Parses the path of a file, which may be empty.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

/// Returns the flag's path, or else the one in the variable `name`.
pub fn path_or_variable(flag: Option<PathBuf>, name: &str) -> Option<PathBuf> {
    given(&flag).or_else(|| variable(name).map(PathBuf::from))
}

fn given(path: &Option<PathBuf>) -> Option<PathBuf> {
    path.clone().filter(|path| !path.as_os_str().is_empty())
}

/// Returns an endpoint as a URL. One without a scheme gets `https` if the tool has TLS settings.
pub fn url_of(endpoint: &str, has_tls: bool) -> String {
    if endpoint.contains("://") || UnixUrl::parse(endpoint).is_some() {
        return endpoint.to_owned();
    }
    let scheme = if has_tls { "https" } else { "http" };
    format!("{scheme}://{endpoint}")
}

/// Returns whether a tool that was given `endpoints` may send its login to another member's `url`.
/// It may not if all of them have TLS, and the URL has none.
pub fn may_log_in_at(url: &str, endpoints: &[String], has_tls: bool) -> bool {
    let is_encrypted = |endpoint: &str| is_tls(&url_of(endpoint, has_tls));
    is_encrypted(url) || !endpoints.iter().all(|endpoint| is_encrypted(endpoint))
}

/// Refuses a missing password, for [`ConnectionFlags::credentials`].
pub fn no_prompt() -> Result<String, SettingsError> {
    Err(SettingsError::NoPassword)
}

impl ConnectionFlags {
    /// Fills in the unset flags from the environment.
    pub fn with_variables(self) -> Result<Self, SettingsError> {
        let skips = self.insecure_skip_tls_verify;
        Ok(Self {
            cert: path_or_variable(self.cert, "CERT"),
            key: path_or_variable(self.key, "KEY"),
            cacert: path_or_variable(self.cacert, "CACERT"),
            insecure_transport: resolve(self.insecure_transport, "INSECURE_TRANSPORT", parse_bool)?,
            insecure_skip_tls_verify: resolve(skips, "INSECURE_SKIP_TLS_VERIFY", parse_bool)?,
            user: text_or_variable(self.user, "USER"),
            password: text_or_variable(self.password, "PASSWORD"),
            auth_jwt_token: text_or_variable(self.auth_jwt_token, "AUTH_JWT_TOKEN"),
            server_name: self.server_name,
        })
    }

    /// Takes the certificates of this host's bundle, if none are set and all `endpoints` are its
    /// members. Returns the bundle then.
    pub fn use_bundle(&mut self, endpoints: &[String]) -> Option<InstalledBundle> {
        let bundle = InstalledBundle::read().filter(|bundle| {
            let are_members = endpoints.iter().all(|it| bundle.leads_to_member(it));
            are_members && self.files() == TlsFiles::default()
        })?;
        self.set_files(bundle.files());
        Some(bundle)
    }

    /// Completes the flags from the environment and the bundle, for a list of endpoints.
    pub fn complete(self, endpoints: &str) -> Result<Self, SettingsError> {
        let mut flags = self.with_variables()?;
        flags.use_bundle(&url_list::split(endpoints));
        Ok(flags)
    }

    /// Returns the files for TLS.
    pub fn files(&self) -> TlsFiles {
        TlsFiles {
            cert: given(&self.cert),
            key: given(&self.key),
            ca: given(&self.cacert),
            crl: None,
        }
    }

    /// Replaces the files for TLS.
    pub fn set_files(&mut self, files: TlsFiles) {
        self.cert = files.cert;
        self.key = files.key;
        self.cacert = files.ca;
    }

    /// Returns the TLS options, or `None` if neither a flag nor an endpoint asks for TLS. As in
    /// etcdctl, `--insecure-skip-tls-verify` alone does not.
    pub fn tls(&self, endpoints: &[String]) -> Option<ClientTls> {
        let files = self.files();
        let is_asked_for = self.insecure_transport == Some(false)
            || self.server_name.is_some()
            || files != TlsFiles::default()
            || endpoints.iter().any(|endpoint| is_tls(endpoint));
        is_asked_for.then(|| ClientTls {
            files,
            skip_verify: self.insecure_skip_tls_verify == Some(true),
            server_name: self.server_name.clone(),
            ..ClientTls::default()
        })
    }

    /// Reads the files of [`ConnectionFlags::tls`].
    pub fn connector(&self, endpoints: &[String]) -> Result<Option<Arc<Connector>>, SettingsError> {
        Ok(self.tls(endpoints).map(Connector::new).transpose()?)
    }

    /// Returns the token to log in with.
    pub fn token(&self) -> Option<&str> {
        self.auth_jwt_token.as_deref().filter(|it| !it.is_empty())
    }

    /// Returns the login, and calls `prompt` for a missing password. As in etcdctl, there is no login
    /// if the name or the password is empty.
    pub fn credentials<E>(
        &self,
        prompt: impl FnOnce() -> Result<String, E>,
    ) -> Result<Option<Credentials>, E> {
        if let Some(token) = self.token() {
            return Ok(Some(Credentials::from_token(token)));
        }
        let user = self.user.as_deref().unwrap_or_default();
        let (name, password) = match (self.password.as_deref(), user.split_once(':')) {
            _ if user.is_empty() => return Ok(None),
            (None | Some(""), Some((name, password))) => (name, password.to_owned()),
            (Some(password), _) => (user, password.to_owned()),
            (None, None) => (user, prompt()?),
        };
        let is_complete = !name.is_empty() && !password.is_empty();
        Ok(is_complete.then(|| Credentials::new(name, password)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tool_with_only_tls_endpoints_logs_in_at_no_plain_url() {
        let may =
            |url, endpoint: &str, has_tls| may_log_in_at(url, &[endpoint.to_owned()], has_tls);
        assert!(!may("http://b:1", "a:1", true) && !may("http://b:1", "https://a:1", true));
        assert!(may("https://b:1", "a:1", true) && may("b:1", "a:1", true));
        assert!(may("http://b:1", "a:1", false) && may("http://b:1", "http://a:1", true));
    }

    #[test]
    fn the_debug_output_of_the_flags_has_no_secret() {
        let secret = || Some("root:hunter2".to_owned());
        let flags = ConnectionFlags {
            user: secret(),
            password: secret(),
            auth_jwt_token: secret(),
            ..ConnectionFlags::default()
        };
        assert!(!format!("{flags:?}").contains("hunter2"));
    }
}
