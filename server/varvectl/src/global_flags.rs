//! The flags that all commands take.

use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;
use varve_migrate::connection::ConnectionFlags;
use varve_types::parse_duration;

use crate::flags::GoFlag;

/// Flags of every command. Missing ones are read from the environment.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Client addresses of the nodes, or unix://PATH [default: 127.0.0.1:2379]
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub(crate) endpoints: Option<Vec<String>>,
    /// Domain name to query for SRV records describing cluster endpoints
    #[arg(short, long, global = true, value_name = "DOMAIN")]
    pub(crate) discovery_srv: Option<String>,
    /// Service name to query when using DNS discovery
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) discovery_srv_name: Option<String>,
    /// Name server for SRV records, instead of those in /etc/resolv.conf
    #[arg(long, global = true, value_name = "IP:PORT")]
    pub(crate) discovery_dns: Option<SocketAddr>,
    /// Accept insecure SRV records describing cluster endpoints [default: true]
    #[arg(long, global = true, optional_switch())]
    pub(crate) insecure_discovery: Option<bool>,
    /// Output format: fields, json, protobuf, simple or table [default: simple]
    #[arg(short, long, global = true, value_name = "FORMAT")]
    pub(crate) write_out: Option<String>,
    /// Print byte strings as hex encoded strings
    #[arg(long, global = true, optional_switch())]
    pub(crate) hex: Option<bool>,
    /// Timeout for a command, including retries [default: 8s, or 5s when invoked as etcdctl]
    #[arg(long, global = true, value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) command_timeout: Option<Duration>,
    /// Timeout for connecting to one node [default: 2s]
    #[arg(long, global = true, value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) dial_timeout: Option<Duration>,
    /// Ping a node after this much inactivity [default: 2s]
    #[arg(long, global = true, value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) keepalive_time: Option<Duration>,
    /// Close the connection if a ping stays unanswered for this long [default: 6s]
    #[arg(long, global = true, value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) keepalive_timeout: Option<Duration>,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    /// Maximum request size in bytes; 0 for the default of 512 MiB
    #[arg(long, global = true, value_name = "BYTES")]
    pub(crate) max_request_bytes: Option<usize>,
    /// No effect: replies of any size are already streamed (for scripts written for etcdctl)
    #[arg(long, global = true, hide = true)]
    max_recv_bytes: Option<usize>,
    /// No effect: no command waits for the lock of a file (for scripts written for etcdutl)
    #[arg(long, global = true, hide = true, value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// No effect: errors say what failed (for scripts written for etcdctl)
    #[arg(long, global = true, optional_switch())]
    debug: Option<bool>,
}
