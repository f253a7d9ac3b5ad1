//! The table of all settings.
//!
//! The flags, the environment, the config file and `--help` all use this table, so they
//! cannot disagree.

use std::ops::RangeInclusive;
use std::time::Duration;

use varve_client::url_list::{self, unquoted};
use varve_engine::backend::Compression;
use varve_engine::engines::registry;
use varve_engine::pipeline::CheckpointPolicy;
use varve_engine::trace::MAX_TRACE_BYTES;
use varve_engine::wal::{GroupCommit, WalConfig};
use varve_raft::InitialCluster;
use varve_types::parse_duration;

use super::setting_error::SettingError;
use super::values::{
    ValueError, address, boolean, duration, lacks_unit, list, number, path, positive, trimmed,
    verbatim, word,
};
use super::{
    AuthToken, ClusterState, Config, Console, Disk, Engine, LogLevel, Url, auth, etcd, v2,
};
use crate::telemetry::logging::{Output, RotationOptions};
use crate::tuning::SHORTEST_MEANT_DURATION;

/// Parses a number in `range`.
fn within(text: &str, range: RangeInclusive<u32>) -> Result<u64, SettingError> {
    let (min, max) = range.into_inner();
    match number(text)? {
        value if (min.into()..=max.into()).contains(&value) => Ok(value),
        _ => Err(SettingError::OutOfRange { min, max }),
    }
}

/// The section of `--help` that lists a setting. The sections have these titles and this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Group {
    /// This member.
    Member,
    /// The cluster.
    Clustering,
    /// Users and roles.
    Auth,
    /// Limits of requests.
    Limits,
    /// Certificates and encryption.
    Security,
    /// Storage.
    Storage,
    /// Logging and the process.
    Process,
}

/// The default of `--quota-backend-bytes`, as in etcd.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// Parses a setting's text into the configuration. The error text follows `invalid value
/// "x" for flag -name: `.
type Setter = fn(&mut Config, &str) -> Result<(), SettingError>;

/// One configuration setting, with its flag name, default, help text and parser.
pub(super) struct Setting {
    pub(super) name: &'static str,
    pub(super) group: Group,
    /// The default value. `{engine}` stands for the default storage engine of this program.
    default: &'static str,
    /// The help text. `{engines}` is replaced by the names of the storage engines.
    pub(super) help: &'static str,
    pub(super) set: Setter,
}

impl Setting {
    /// Returns the default value.
    pub(super) fn default(&self) -> &'static str {
        match self.default {
            "{engine}" => registry::default_name(),
            text => text,
        }
    }

    /// Returns whether the flag can be given without a value.
    pub(super) fn is_switch(&self) -> bool {
        matches!(self.default, "true" | "false")
    }

    /// Sets a value, tolerating the forms that templates and environment files produce. If the
    /// setting rejects the text, surrounding quotes are removed, and an empty text or 0 selects the
    /// default. Returns false if it fell back to the default.
    pub(super) fn take(&self, config: &mut Config, text: &str) -> Result<bool, SettingError> {
        let Err(why) = (self.set)(config, text) else {
            return Ok(true);
        };
        let name = self.name;
        let text = unquoted(text);
        let default = self.default();
        if (self.set)(config, text).is_ok() {
            return Ok(true);
        }
        if duration(text) == Ok(Duration::ZERO) && duration(default).is_ok() {
            let warning = format!("--{name} {text} stands for the default, {default}");
            config.warnings.push(warning);
        } else if !text.is_empty() || self.is_switch() {
            // Falling back to the default of a boolean flag could leave a port unprotected.
            return Err(why);
        }
        (self.set)(config, default).map(|()| false)
    }

    /// Returns a warning if an accepted value is a duration without a unit. etcd's config files use
    /// nanoseconds, so in a file only an implausibly short duration causes the warning.
    pub(super) fn unit_warning(&self, text: &str, is_in_file: bool) -> Option<String> {
        let Self { name, default, .. } = *self;
        let text = unquoted(text);
        if name == "auth-token" {
            return auth::unit_warning(text);
        }
        // A retention without a unit is a number of hours or revisions, so it needs no warning.
        let is_duration = name != "auto-compaction-retention"
            && default != "0"
            && parse_duration(default).is_ok();
        let value = duration(text).ok()?;
        let is_meant = is_in_file && value >= SHORTEST_MEANT_DURATION;
        (is_duration && lacks_unit(text) && !is_meant).then(|| {
            format!(
                "--{name} {text} has no unit, and counts as {value:?}: add one, as in {default}"
            )
        })
    }
}

/// Defines the settings. A row has a setting's group, name and default, its field and parser, and
/// its help. A setting with special rules has no field; its row ends with the code that sets it.
macro_rules! settings {
    ($($group:ident $name:literal = $default:literal $(=> $($field:ident).+: $parse:expr)?,
        $help:literal $(, |$config:ident, $text:ident| $set:expr)?;)+) => {
        /// All settings, in the order of `--help`.
        pub(super) const SETTINGS: &[Setting] = &[$(Setting {
            name: $name,
            group: Group::$group,
            default: $default,
            help: $help,
            $(set: |config, text| {
                config.$($field).+ = $parse(text)?;
                Ok(())
            },)?
            $(set: |$config, $text| {
                $set;
                Ok(())
            },)?
        }),+];
    };
}

settings! {
    Member "name" = "default" => name: verbatim,
        "Human-readable name for this member.";
    Member "data-dir" = "${name}.varve" => data_dir: verbatim,
        "Path to the data directory. Without it: the one of ${name}, ${name}.etcd and ${name}.varve\n\
         that has data, or else the default.";
    Member "default-data-dir" = "" => default_data_dir: path,
        "Data directory if nothing sets --data-dir. For packages, whose settings must override no others.";
    Member "wal-dir" = "" => wal_dir: path,
        "Path to the write-ahead log (WAL) directory, for example on a separate disk.";
    Member "listen-client-urls" = "http://localhost:2379"
        => listen_client_urls: Url::parse_client_list,
        "List of URLs to listen on for clients (binary protocol and HTTP). unix://PATH is a socket.";
    Member "listen-client-http-urls" = "" => listen_client_http_urls: urls,
        "List of URLs to listen on for HTTP clients. If set, --listen-client-urls does not serve them.";
    Member "listen-peer-urls" = "http://localhost:2380" => listen_peer_urls: Url::parse_list,
        "List of URLs to listen on for other members.";
    Member "listen-metrics-urls" = "" => listen_metrics_urls: urls,
        "List of URLs to listen on for /metrics, /health, /livez, /readyz, /version and /debug/vars\n\
         only. Client connections do not count toward their connection limit.";
    Member "socket-reuse-port" = "false" => reuse_port: boolean,
        "Listen even if another process listens on the same port (SO_REUSEPORT).";
    Member "heartbeat-interval" = "100" => heartbeat_ms: number,
        "Time (in milliseconds) of a heartbeat interval.";
    Member "election-timeout" = "1000" => election_ms: number,
        "Time (in milliseconds) for an election to timeout.";
    Clustering "initial-cluster" = "default=http://localhost:2380",
        "Members of the initial cluster: name=peer-URL,name=peer-URL.",
        |config, text| config.initial_cluster = InitialCluster::parse(&url_list::plain(text))?;
    Clustering "initial-cluster-state" = "new",
        "'new' to form a cluster, 'existing' to join one.\n\
         Ignored once the data directory is initialized.",
        |config, text| config.initial_cluster_state =
            word(text, &[("new", ClusterState::New), ("existing", ClusterState::Existing)])?;
    Clustering "initial-cluster-token" = "etcd-cluster" => initial_cluster_token: verbatim,
        "Token that distinguishes clusters with the same URLs. All ids depend on it.";
    Clustering "join" = "",
        "Addresses of all nodes: dns:///HOST[:PORT], where HOST resolves to them, or a list of peer\n\
         URLs. All nodes use the same command line, apart from their names. A node without data\n\
         bootstraps the cluster, joins it, or replaces the member that lost its data.",
        |config, text| config.formation.parse(text)?;
    Clustering "expect" = "0",
        "With --join, bootstrap a cluster if none is running and at least this many nodes are up. 0\n\
         only joins an existing cluster.",
        |config, text| config.formation.expect = number::<u16>(text)?.into();
    Clustering "forget-after" = "10m" => formation.forget_after: duration,
        "With --join dns:///HOST, remove a member that has been unreachable and absent from DNS for\n\
         this long. 0 to disable.";
    Clustering "discovery" = "" => discovery.url: trimmed,
        "URL of a directory for this cluster in the v2 API of any running cluster, as in\n\
         http://host:2379/v2/keys/discovery/TOKEN. Members find each other there.";
    Clustering "discovery-proxy" = "" => discovery.proxy: trimmed,
        "HTTP proxy for requests to --discovery.";
    Clustering "discovery-fallback" = "exit",
        "Accepted for etcd compatibility. If discovery fails, the node always exits.",
        |_config, text| word(text, &[("exit", ()), ("proxy", ())])?;
    Clustering "proxy" = "off",
        "Accepted for etcd compatibility. There is no proxy mode, so it must be off.",
        |_config, text| word(text, &[("off", ())])?;
    Clustering "discovery-token" = "" => discovery.token: trimmed,
        "Name of this cluster at --discovery-endpoints.";
    Clustering "discovery-endpoints" = "",
        "Client addresses of a running cluster that lists the members of this one.",
        |config, text| config.discovery.endpoints = url_list::split(text);
    Clustering "discovery-dial-timeout" = "2s" => discovery.dial_timeout: duration,
        "Timeout for connecting to --discovery or --discovery-endpoints.";
    Clustering "discovery-request-timeout" = "5s" => discovery.request_timeout: duration,
        "Timeout for requests to --discovery-endpoints.";
    Clustering "discovery-keepalive-time" = "2s" => discovery.keepalive_time: duration,
        "Ping a discovery endpoint after this much inactivity.";
    Clustering "discovery-keepalive-timeout" = "6s" => discovery.keepalive_timeout: duration,
        "Close the connection if a ping stays unanswered for this long.";
    Clustering "discovery-cert" = "" => discovery.files.cert: path,
        "Path to the client certificate for --discovery-endpoints.";
    Clustering "discovery-key" = "" => discovery.files.key: path,
        "Path to the key of --discovery-cert.";
    Clustering "discovery-cacert" = "" => discovery.files.ca: path,
        "Path to the CA certificates used to verify --discovery-endpoints.";
    Clustering "discovery-user" = "" => discovery.user: verbatim,
        "User at --discovery-endpoints, with or without a password: NAME[:PASSWORD].";
    Clustering "discovery-password" = "" => discovery.password: verbatim,
        "Password of --discovery-user.";
    Clustering "discovery-insecure-transport" = "true" => discovery.insecure_transport: boolean,
        "Do not encrypt connections to --discovery-endpoints without https://.";
    Clustering "discovery-insecure-skip-tls-verify" = "false"
        => discovery.insecure_skip_tls_verify: boolean,
        "Skip certificate verification for --discovery-endpoints.";
    Clustering "discovery-srv" = "" => discovery.srv: trimmed,
        "DNS domain whose SRV records name the members: _etcd-server-ssl._tcp for https:// URLs, and\n\
         _etcd-server._tcp for http://.";
    Clustering "discovery-srv-name" = "" => discovery.srv_name: trimmed,
        "Suffix of the service name in DNS: with x, the records are _etcd-server-x._tcp.";
    Clustering "discovery-dns" = "",
        "Name server (IP:PORT) for SRV records and --join, instead of those in /etc/resolv.conf.",
        |config, text| config.discovery.dns = address(text.trim())?;
    Clustering "strict-reconfig-check" = "true" => strict_reconfig_check: boolean,
        "Refuse membership changes that would lose the quorum.";
    Clustering "peer-compression" = "zstd",
        "Compression of the transactions that this member proposes and of the snapshots that it\n\
         sends: zstd or none.",
        |config, text| config.peer_compression = word(text, &[("zstd", true), ("none", false)])?;
    Clustering "auto-heal" = "true" => auto_heal: boolean,
        "If this member's log or store is damaged, move the files aside and let the\n\
         cluster replace it by a fresh member on this node. If false, exit with an error.";
    Clustering "force-new-cluster" = "false" => force_new_cluster: boolean,
        "Restart the cluster from this member's data as its only member. Keeps keys and revision\n\
         and removes all other members. Use it if the quorum is lost, with the others stopped.";
    Clustering "leader-priority" = "0" => leader_priority: number,
        "Among equally healthy members, the one with the highest priority becomes leader. Raise it\n\
         on the member closest to most clients. It may be negative.";
    Clustering "max-learners" = "1" => max_learners: number,
        "Maximum number of learners that were added with `member add --learner`.";
    Clustering "initial-advertise-peer-urls" = "http://localhost:2380"
        => advertise_peer_urls: Url::parse_list,
        "List of this member's peer URLs to advertise to the rest of the cluster.";
    Clustering "advertise-client-urls" = "http://localhost:2379"
        => advertise_client_urls: Url::parse_client_list,
        "List of this member's client URLs to advertise to clients.";
    Member "cors" = "" => cors: list,
        "List of origins whose web pages may use the HTTP API (cross-origin resource sharing),\n\
         such as https://example.com. '*' allows all, an empty value only the node's own pages.";
    Member "host-whitelist" = "local" => http.hosts: list,
        "List of host names accepted in HTTP requests without TLS. 'local' allows IP addresses and\n\
         all names that an external web site cannot use. '*' allows all.";
    Member "enable-grpc-gateway" = "true" => http.v3: boolean,
        "Serve etcd's JSON API under /v3.";
    Member "enable-v2" = "true" => http.v2: boolean,
        "Serve etcd's /v2 API. Defaults to false with --enable-grpc-gateway=false.";
    Member "v2-deprecation" = "not-yet",
        "Any stage of etcd's other than 'not-yet', such as 'write-only', closes the /v2 API. No stage\n\
         deletes its keys.",
        |config, text| config.is_v2_deprecated = word(text, &[
            ("not-yet", false),
            ("write-only", true),
            ("write-only-skip-check", true),
            ("write-only-drop-data", true),
            ("gone", true),
        ])?;
    Member "experimental-enable-v2v3" = "" => v2_prefix: v2::prefix,
        "Key prefix of the /v2 API, which the cluster adopts once all members name it. '/' shares the\n\
         keys with the other APIs. A new cluster starts with _varve/v2.";
    Member "emulated-etcd-version" = "3.6.14" => etcd_version: str::parse,
        "Version of etcd that clients see in Status, /version and the metrics. Below 3.6.0, replies\n\
         lack the fields that etcd 3.6 has added to them.";
    Member "console" = "read-only",
        "Web console on the client URLs: 'read-only', 'read-write' to also allow changes, or 'off'.\n\
         User permissions always apply.",
        |config, text| config.console = word(text, &[
            ("read-only", Console::ReadOnly),
            ("read-write", Console::ReadWrite),
            ("off", Console::Off),
        ])?;
    Auth "auth-token" = "simple" => auth_token: AuthToken::parse,
        "Tokens for clients: 'simple', or JSON Web Tokens with\n\
         'jwt,pub-key=FILE,priv-key=FILE,sign-method=RS256,ttl=10m'.";
    Auth "auth-token-ttl" = "300",
        "Time (in seconds) after which an unused simple token expires.",
        |config, text| config.auth_token_ttl = Duration::from_secs(positive::<u32>(text)?.into());
    Auth "bcrypt-cost" = "10",
        "Cost of hashing a password, from 4 to 31. Each step doubles the time.",
        |config, text| config.bcrypt_cost = match number(text)? {
            cost @ 4..=31 => cost,
            _ => return Err(SettingError::OutOfRange { min: 4, max: 31 }),
        };
    Limits "max-request-bytes" = "1572864",
        "Maximum client request size in bytes the server will accept.",
        |config, text| {
            config.max_request_bytes = positive::<u64>(text)?.try_into().unwrap_or(u32::MAX);
        };
    Limits "max-txn-ops" = "128" => max_txn_ops: positive,
        "Maximum number of operations permitted in a transaction.";
    Limits "max-connections" = "10000" => max_connections: positive,
        "Maximum number of open client connections. At the limit, the node closes the oldest one\n\
         that uses HTTP or has sent no request yet. If there is none, it closes the new one.\n\
         The default is at most 4 for each MiB of the machine's or container's memory.";
    Limits "grpc-keepalive-interval" = "1m" => keepalive_interval: duration,
        "Idle time before the node sends TCP keepalive probes to a client. 0 to disable.";
    Limits "grpc-keepalive-timeout" = "1m" => keepalive_timeout: duration,
        "Close a client connection if keepalive probes go unanswered for this long.";
    Limits "max-concurrent-streams" = "4294967295" => max_concurrent_streams: number,
        "Maximum number of concurrent gRPC calls per connection. The client queues additional calls.\n\
         --client-memory-mib also limits this number.";
    Limits "max-watches" = "250000" => max_watches: positive,
        "Maximum number of open watches on this member. Additional watches are rejected. Each full\n\
         KiB of a watch's keys counts as one more watch. The default is at most 128 for each MiB of\n\
         the machine's or container's memory.";
    Limits "client-memory-mib" = "0",
        "Total memory (in MiB) for client requests and replies, in addition to 64 KiB per connection\n\
         (128 KiB with TLS). 0 means a quarter of the machine's or container's memory.",
        |config, text| config.client_memory_mib = number::<u32>(text)?.into();
    Limits "slow-snapshot-timeout" = "30s",
        "How long a client may stall while reading a snapshot, from 1s to 24h. After that, the\n\
         snapshot is aborted if it makes the store grow or delays another snapshot.",
        |config, text| config.slow_snapshot_timeout = match duration(text)? {
            time if (1..=24 * 3600).contains(&time.as_secs()) => time,
            _ => return Err(SettingError::TimeoutOutOfRange),
        };
    Security "cert-file" = "" => tls.clients.files.cert: path,
        "Path to the PEM certificate for https:// client URLs. All files in this section are\n\
         reloaded when they change.";
    Security "key-file" = "" => tls.clients.files.key: path,
        "Path to the key of --cert-file.";
    Security "client-cert-auth" = "false" => tls.clients.client_cert_auth: boolean,
        "On https:// URLs, require a client certificate signed by a CA in --trusted-ca-file.";
    Security "trusted-ca-file" = "" => tls.clients.files.ca: path,
        "Path to the CA certificates of clients. If it is set, every client needs a certificate.";
    Security "client-crl-file" = "" => tls.clients.files.crl: path,
        "Path to the list of revoked client certificates.";
    Security "client-cert-allowed-cn" = "" => tls.clients.allowed_names: list,
        "List of allowed common names. A client certificate must have one of them.";
    Security "client-cert-allowed-hostname" = "" => tls.clients.allowed_hosts: list,
        "List of allowed hosts. A client certificate must name one of them.";
    Security "auto-tls" = "false" => tls.clients.auto_tls: boolean,
        "Generate a certificate at each start if --cert-file is not set. Clients cannot verify it.";
    Security "client-cert-file" = "" => tls.clients.client_cert: path,
        "Accepted for etcd compatibility. Unused, because a node never connects to clients.";
    Security "client-key-file" = "" => tls.clients.client_key: path,
        "Path to the key of --client-cert-file.";
    Security "peer-cert-file" = "" => tls.peers.files.cert: path,
        "Path to this member's certificate, in PEM. It must name the host of a URL in\n\
         --initial-advertise-peer-urls, because that is how other members recognize this one.";
    Security "peer-key-file" = "" => tls.peers.files.key: path,
        "Path to the key of --peer-cert-file.";
    Security "peer-client-cert-auth" = "false" => tls.peers.client_cert_auth: boolean,
        "Require a peer certificate signed by a CA in --peer-trusted-ca-file.";
    Security "peer-trusted-ca-file" = "" => tls.peers.files.ca: path,
        "Path to the CA certificates of members. If it is set, every member needs a certificate.";
    Security "peer-crl-file" = "" => tls.peers.files.crl: path,
        "Path to the list of revoked member certificates.";
    Security "peer-cert-allowed-cn" = "" => tls.peers.allowed_names: list,
        "List of allowed common names. A peer certificate must have one of them.";
    Security "peer-cert-allowed-hostname" = "" => tls.peers.allowed_hosts: list,
        "List of allowed hosts. A peer certificate must name one of them.";
    Security "peer-skip-client-san-verification" = "false" => tls.members_name_no_host: boolean,
        "Do not check that a connecting member's certificate names a host of its peer URLs. Any\n\
         certificate signed by a CA in --peer-trusted-ca-file can then act as any member.";
    Security "peer-auto-tls" = "false" => tls.peers.auto_tls: boolean,
        "Generate a certificate at each start if --peer-cert-file is not set. Traffic is encrypted\n\
         but not authenticated: any program that can reach the peer port can act as a member.";
    Security "peer-client-cert-file" = "" => tls.peers.client_cert: path,
        "Path to the certificate for connections to other members, if not --peer-cert-file.";
    Security "peer-client-key-file" = "" => tls.peers.client_key: path,
        "Path to the key of --peer-client-cert-file.";
    Security "self-signed-cert-validity" = "1" => tls.self_signed_years: positive,
        "Validity in years of the certificates of --auto-tls and --peer-auto-tls.";
    Security "cipher-suites" = "" => tls.cipher_suites: list,
        "List of cipher suites for TLS 1.2, such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256.\n\
         Empty allows all that are safe.";
    Security "tls-min-version" = "TLS1.2",
        "Lowest TLS version: TLS1.2 or TLS1.3.",
        |config, text| config.tls.min_version = unquoted(text).to_ascii_uppercase();
    Security "tls-max-version" = "",
        "Highest TLS version. Empty means the newest one.",
        |config, text| config.tls.max_version = unquoted(text).to_ascii_uppercase();
    Storage "quota-backend-bytes" = "0",
        "Size limit for keys, values and history; see --early-compaction. 0 means 2 GiB, and a\n\
         negative number disables the limit. The largest setting among all members applies.",
        |config, text| config.quota_bytes = match number::<i64>(text)? {
            0 => DEFAULT_QUOTA_BYTES,
            bytes => u64::try_from(bytes).unwrap_or(0),
        };
    Storage "early-compaction" = "true" => early_compaction: boolean,
        "Compact the oldest history, regardless of retention, once the quota is nearly used. If false,\n\
         writes are rejected when the quota is exhausted. Defaults to false if\n\
         --auto-compaction-retention is set.";
    Storage "auto-compaction-mode" = "periodic",
        "Retention mode of automatic compaction: 'periodic' keeps history for a period of time,\n\
         'revision' keeps a number of revisions.",
        |config, text| config.compacts_by_period =
            word(text, &[("periodic", true), ("revision", false)])?;
    Storage "auto-compaction-retention" = "1h",
        "How much history automatic compaction keeps: a period such as 30m, or a number of hours or\n\
         revisions. 0 keeps all. If this flag is not set, history stays until its room is needed, and\n\
         the default applies only without a quota or without early compaction.",
        |config, text| config.compaction_retention = match unquoted(text) {
            "" => return Err(SettingError::NoRetention),
            text => text.to_owned(),
        };
    Storage "snapshot-count" = "10000" => snapshot_count: positive,
        "Number of applied entries that triggers a checkpoint, once 10 seconds have passed and the\n\
         WAL has grown enough to justify the checkpoint's writes.";
    Storage "checkpoint-interval-s" = "30",
        "Maximum time (in seconds, up to 86400) for which changes wait for a checkpoint.",
        |config, text| config.checkpoint_interval_s = within(text, CheckpointPolicy::INTERVAL_SECONDS)?;
    Storage "checkpoint-max-log-mib" = "1024" => checkpoint_max_log_mib: positive,
        "Maximum WAL growth (in MiB) between checkpoints. Higher values speed up heavy writes to a\n\
         large store; lower values shorten crash recovery.";
    Storage "wal-segment-mib" = "64",
        "Maximum size (in MiB) of new WAL segments, from 4 to 1024. By default, they start at 8 MiB.\n\
         Smaller segments save space, but need more open files and may stall heavy writes.",
        |config, text| config.wal_segment_mib = within(text, WalConfig::SEGMENT_MIB)?;
    Storage "wal-group-window-us" = "0",
        "Time (in microseconds, up to 100000) for which a WAL write waits for others that share its\n\
         sync. With 0, only the writes that arrive during a sync share the next one.",
        |config, text| config.wal_group_window_us = within(text, GroupCommit::WINDOW_MICROS)?;
    Storage "wal-group-kib" = "4096",
        "Maximum size (in KiB) to which WAL writes are merged for one sync, from 4 to 32768.",
        |config, text| config.wal_group_kib = within(text, GroupCommit::MAX_KIB)?;
    Storage "memory-mlock" = "false" => memory_mlock: boolean,
        "Lock the whole store in memory, so that the kernel cannot evict its pages. The store must\n\
         fit in RAM and within `ulimit -l`.";
    Storage "snapshot-catchup-entries" = "5000" => snapshot_catchup_entries: number,
        "Number of log entries kept for slow followers after a checkpoint, up to 256 MiB,\n\
         or 16 MiB in a cluster of one member.";
    Storage "snapshot-rate-limit-mib" = "0",
        "Maximum combined rate (in MiB per second) of snapshots sent to other members, measured\n\
         before compression. 0 means no limit.",
        |config, text| config.snapshot_rate_limit_mib = number::<u32>(text)?.into();
    Storage "experimental-initial-corrupt-check" = "false" => initial_corrupt_check: boolean,
        "Verify the whole store and log before serving. A damaged store is not served.";
    Storage "feature-gates" = "",
        "etcd's feature gates. InitialCorruptCheck=true enables\n\
         --experimental-initial-corrupt-check. The others are accepted and have no effect.",
        |config, text| if let Some(is_on) = etcd::corrupt_check_gate(text)? {
            config.initial_corrupt_check = is_on;
        };
    Storage "corrupt-check-time" = "500ms" => corrupt_check_time: duration,
        "Interval between comparisons of the members' state hashes. 0s to disable.";
    Storage "engine" = "{engine}" => engine: Engine::named,
        "Storage engine. This build has: {engines}.\n\
         A path such as ./mine.so loads an engine from a shared library.\n\
         Settings follow the name or the path, as in btree:gc_pace=3:inline_bytes=256.";
    Storage "engine-trace" = "" => engine_trace.path: verbatim,
        "New file for a trace of the engine's calls, without values, for `varve-bench replay`.\n\
         It is written when the trace reaches its limit, or when the node stops.";
    Storage "engine-trace-mib" = "128",
        "Memory limit (in MiB) at which tracing stops. Existing keys may take up to half of it.",
        |config, text| config.engine_trace.max_bytes = match positive::<usize>(text)? {
            mib if mib <= MAX_TRACE_BYTES >> 20 => mib << 20,
            _ => return Err(SettingError::TooLarge { max: MAX_TRACE_BYTES >> 20 }),
        };
    Storage "engine-trace-hide-keys" = "false" => engine_trace.hides_keys: boolean,
        "Obfuscate keys in the trace, preserving lengths, order and most shared prefixes.";
    Storage "disk" = "auto",
        "Disk access: uring (io_uring, or psync if the system forbids it),\n\
         psync (pwrite and fdatasync), or auto (psync for short writes, uring for others).",
        |config, text| (config.disk, config.disk_auto) = word(text, &[
            ("auto", (Disk::Uring, true)), ("uring", (Disk::Uring, false)), ("psync", (Disk::Psync, false)),
        ])?;
    Storage "unsafe-no-fsync" = "false" => unsafe_no_fsync: boolean,
        "Do not wait until writes are on the disk. Only for tests: a power loss destroys the data.";
    Storage "value-compression" = "delta",
        "Compression of new values: delta (stores and replicates the difference from an earlier\n\
         version), dense (like delta, but also under full load, which is slower), lz4 (compresses\n\
         each value of 1 KiB or more separately), or none. Existing values stay readable, and\n\
         members may use different settings.",
        |config, text| config.value_compression = word(text, &[
            ("delta", Compression::Delta), ("dense", Compression::Dense),
            ("lz4", Compression::Lz4), ("none", Compression::None),
        ])?;
    Storage "scrub-interval" = "24h" => scrub_interval: duration,
        "Period over which the background scrub verifies all of the node's files. 0 to disable.";
    Process "workers" = "0" => workers: number,
        "Number of network I/O threads. 0 means one for each core that the process may use, but at\n\
         least 2, and at most one for each 64 MiB of the machine's or container's memory.";
    Process "watch-progress-notify-interval" = "10m",
        "Interval between progress notifications of an idle watch.",
        |config, text| config.watch_progress_interval = match duration(text)? {
            Duration::ZERO => return Err(ValueError::NotPositive.into()),
            interval => interval,
        };
    Process "log-level" = "info",
        "Lowest level that is logged: debug, info, warn, error, panic, or fatal.",
        |config, text| {
            let levels = [
                ("debug", LogLevel::Debug),
                ("info", LogLevel::Info),
                ("warn", LogLevel::Warn),
                ("warning", LogLevel::Warn),
                ("error", LogLevel::Error),
                ("dpanic", LogLevel::Error),
                ("panic", LogLevel::Error),
                ("fatal", LogLevel::Error),
            ];
            config.log_level =
                word(text, &levels).map_err(|_| SettingError::UnknownLevel(text.to_owned()))?;
        };
    Process "logger" = "zap",
        "zap or capnslog. When invoked as etcd, an explicit zap makes --log-format default to 'json'.",
        |config, text| config.is_zap = word(text, &[("zap", true), ("capnslog", false)])?;
    Process "log-format" = "console",
        "Log format: 'console' (human-readable), or 'json' with the same fields as etcd.",
        |config, text| config.log.is_json = word(text, &[("console", false), ("json", true)])?;
    Process "log-outputs" = "default" => log.outputs: Output::parse_list,
        "List of log outputs: stderr (the default), stdout, systemd/journal, or file paths.";
    Process "enable-log-rotation" = "false" => log.rotates: boolean,
        "Rotate the log file in --log-outputs when it reaches its maximum size.";
    Process "log-rotation-config-json" = "{\"maxsize\": 100}"
        => log.rotation: RotationOptions::parse,
        "Log rotation settings: maxsize (in MiB), maxage (in days), maxbackups, localtime and\n\
         compress. For maxage and maxbackups, 0 means no limit.";
    Process "warning-unary-request-duration" = "300ms" => slow_request: duration,
        "Log requests that take longer than this, with the time of each stage. 0s to disable.";
    Process "warning-apply-duration" = "100ms" => slow_apply: duration,
        "Log batches of writes that take longer than this to apply. 0s to disable.";
    Process "metrics" = "basic",
        "'extensive' adds histograms of how long each kind of request takes.",
        |config, text| config.extensive_metrics =
            word(text, &[("basic", false), ("extensive", true)])?;
    Process "audit-log" = "" => audit.path: verbatim,
        "File that records every administrative request with its sender and its result.";
    Process "audit-log-writes" = "false" => audit.writes: boolean,
        "Also record every write. Values are left out.";
    Process "audit-log-size-mib" = "100",
        "Size (in MiB) at which the audit log is rotated.",
        |config, text| config.audit.file_bytes = u64::from(positive::<u32>(text)?) << 20;
    Process "audit-log-files" = "10" => audit.old_files: positive,
        "Number of rotated audit log files to keep.";
}

/// Parses a list of client URLs. The list may be empty.
fn urls(text: &str) -> Result<Vec<Url>, SettingError> {
    match text {
        "" => Ok(Vec::new()),
        text => Ok(Url::parse_client_list(text)?),
    }
}

/// Returns the setting with this name.
pub(super) fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}
