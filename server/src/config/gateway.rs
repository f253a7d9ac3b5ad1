//! The flags of `gateway start`. As in etcd, the gateway reads neither the environment nor a config
//! file.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use varve_client::{ClientError, Endpoint, url_list};
use varve_migrate::flags::shown_argument;

use super::values::{ValueError, address, boolean, duration, path};
use super::{Called, ConfigError, flags};

const FLAGS: &str = "
  --endpoints '127.0.0.1:2379'
    List of the members' client addresses or URLs.
  --listen-addr '127.0.0.1:23790'
    Address to listen on, as HOST:PORT.
  --retry-delay '1m'
    Interval between checks of an endpoint that has failed.
  --discovery-srv ''
    DNS domain whose SRV records name the endpoints: _etcd-client-ssl._tcp.
  --discovery-srv-name ''
    Suffix of the service name in DNS: with x, the records are _etcd-client-ssl-x._tcp.
  --discovery-dns ''
    Name server (IP:PORT) for SRV records, instead of those in /etc/resolv.conf.
  --insecure-discovery 'false'
    Also use the records _etcd-client._tcp, and verify no certificates.
  --trusted-ca-file ''
    Use only those endpoints from DNS that have a certificate of this CA for the domain.
";

/// The settings of a gateway. Each field holds the flag of the same name.
#[derive(Debug, Default)]
pub(crate) struct GatewayConfig {
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) listen_addr: String,
    pub(crate) retry_delay: Duration,
    pub(crate) discovery_srv: String,
    pub(crate) discovery_srv_name: String,
    pub(crate) discovery_dns: Option<SocketAddr>,
    pub(crate) insecure_discovery: bool,
    pub(crate) trusted_ca_file: Option<PathBuf>,
}

/// Why a flag of the gateway is invalid.
#[derive(Debug, thiserror::Error)]
enum GatewayFlagError {
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error(transparent)]
    Endpoint(#[from] ClientError),
    #[error("expected HOST:PORT, such as 127.0.0.1:23790")]
    ListenAddress,
    #[error("no such flag")]
    Unknown,
}

impl GatewayConfig {
    /// Returns the text of `gateway --help`.
    pub(crate) fn usage(called: Called) -> String {
        format!(
            "Usage:\n\n  {} gateway start [flags]\n    \
             Forward each TCP connection to a live member.\n\nFlags:{FLAGS}",
            called.name()
        )
    }

    /// Parses the arguments after `gateway`. Returns `None` if they ask for help.
    pub(crate) fn parse(arguments: &[String]) -> Result<Option<Self>, ConfigError> {
        let is_help = |word: &String| matches!(word.as_str(), "-h" | "-help" | "--help");
        if arguments.is_empty() || arguments.iter().any(is_help) {
            return Ok(None);
        }
        let is_switch = |name: &str| {
            let is_known = FLAGS.contains(&format!("\n  --{name} '"));
            is_known.then_some(name == "insecure-discovery")
        };
        // Flags may come before the command.
        let is_command = |at: &usize| {
            arguments[*at] == "start" && flags::split(&arguments[..*at], is_switch).is_ok()
        };
        let Some(command) = (0..arguments.len()).find(is_command) else {
            let first = shown_argument(&arguments[0]);
            let why = format!("expected the command start, not {first:?}");
            return Err(ConfigError::Flag(why));
        };
        let mut given = flags::split(&arguments[..command], is_switch)?;
        given.extend(flags::split(&arguments[command + 1..], is_switch)?);
        let names_endpoints = |(name, text): &(&str, &str)| {
            *name == "endpoints" || (*name == "discovery-srv" && !text.is_empty())
        };
        if !given.iter().any(names_endpoints) {
            given.push(("endpoints", "127.0.0.1:2379"));
        }
        let mut config = Self::default();
        let defaults = [("listen-addr", "127.0.0.1:23790"), ("retry-delay", "1m")];
        for (name, text) in defaults.into_iter().chain(given) {
            let set = config.set(name, text);
            set.map_err(|why| flags::invalid(name, text, why))?;
        }
        Ok(Some(config))
    }

    fn set(&mut self, name: &str, text: &str) -> Result<(), GatewayFlagError> {
        match name {
            "endpoints" => {
                for endpoint in url_list::split(text) {
                    self.endpoints.push(Endpoint::parse(&endpoint)?);
                }
            }
            "listen-addr" => match text.rsplit_once(':') {
                Some((host, _)) if !host.is_empty() && !host.contains('/') => {
                    self.listen_addr = text.to_owned();
                }
                _ => return Err(GatewayFlagError::ListenAddress),
            },
            "retry-delay" => match duration(text)? {
                // As in etcd, a retry delay of zero means five minutes.
                Duration::ZERO => self.retry_delay = Duration::from_secs(300),
                delay => self.retry_delay = delay,
            },
            "discovery-srv" => self.discovery_srv = text.trim_end_matches('.').to_owned(),
            "discovery-srv-name" => self.discovery_srv_name = text.to_owned(),
            "discovery-dns" => self.discovery_dns = address(text)?,
            "insecure-discovery" => self.insecure_discovery = boolean(text)?,
            "trusted-ca-file" => self.trusted_ca_file = path(text)?,
            _ => return Err(GatewayFlagError::Unknown),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_flags_may_come_before_the_start_subcommand() {
        let line = "--endpoints=a:1 --discovery-srv-name start start --endpoints b:1";
        let arguments: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let config = GatewayConfig::parse(&arguments).unwrap().unwrap();
        assert_eq!(
            (config.endpoints.len(), &*config.discovery_srv_name),
            (2, "start")
        );
    }
}
