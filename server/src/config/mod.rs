//! The settings of a node, with etcd's names and checks.
//!
//! Flags override environment variables, which override the config file, which overrides
//! the defaults. [`load`] returns a checked [`Config`]. [`Called`] is the name of the program: as
//! `etcd` it has other defaults.

mod auth;
mod called;
mod choices;
mod compaction;
mod discovery;
mod env;
mod error;
mod etcd;
mod file;
mod flags;
mod formation;
#[cfg(test)]
mod forms;
mod gateway;
mod help;
mod http;
mod node;
mod options;
mod port;
mod setting_error;
mod tls;
mod urls;
mod v2;
mod validate;
mod values;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub(crate) use auth::MAX_USER_BYTES;
pub use auth::{AuthToken, JwtOptions};
pub use called::Called;
pub(crate) use called::SERVES_GRPC;
pub use choices::{ClusterState, Console, Disk, Engine};
pub use compaction::AutoCompaction;
pub use discovery::Discovery;
pub use error::ConfigError;
pub(crate) use error::EXIT_START;
pub use formation::Formation;
pub(crate) use gateway::GatewayConfig;
pub(crate) use http::normal as normal_host;
pub use http::{HttpAccess, LocalNames};
pub use node::Config;
pub use port::Port;
pub use tls::{PortTls, TlsSettings};
pub(crate) use urls::Scheme;
pub use urls::{Url, join};
use varve_client::url_list::unquoted;
use varve_migrate::location::{self, LocationError};
use varve_protocol::EtcdVersion;
use varve_raft::InitialCluster;

use crate::memory::{fitting_connections, fitting_watches, memory_bytes};
pub use crate::telemetry::audit::AuditOptions;
pub use crate::telemetry::logging::{LogLevel, LogOptions, Output, RotationOptions};
use crate::tuning::{MIN_WORKERS, WORKER_MEMORY_BYTES};

/// The result of parsing the command line.
#[derive(Debug)]
pub enum Invocation {
    /// Run a node with these settings.
    Run(Box<Config>),
    /// Print this text and exit.
    Print(String),
}

/// Reads the settings of a program called `varve`; see [`load_as`].
pub fn load(
    arguments: &[String],
    variables: impl Iterator<Item = (String, String)>,
) -> Result<Invocation, ConfigError> {
    load_as(Called::Varve, arguments, variables)
}

/// Reads and checks the command line (without the program's name), the environment and
/// the config file.
pub fn load_as(
    called: Called,
    arguments: &[String],
    variables: impl Iterator<Item = (String, String)>,
) -> Result<Invocation, ConfigError> {
    let flags = flags::parse(arguments)?;
    if flags.help {
        return Ok(Invocation::Print(help::usage(called)));
    }
    let mut environment = env::read(variables);
    if flags.version {
        let etcd = named_version(&flags, environment);
        return Ok(Invocation::Print(help::version(called, etcd)));
    }
    let path = flags.config_file.or(environment.config_file.clone());
    let path = path.map(PathBuf::from);
    let mut config = Config {
        called,
        file: path.clone(),
        ..Config::default()
    };
    let from_file = match &path {
        Some(path) => file::read(path, &mut config.warnings)?,
        None => Vec::new(),
    };
    config.warnings.extend(environment.give_way_to(&from_file));
    let in_file = from_file.iter().map(|(flag, text)| (*flag, text));
    let in_variables = environment.settings.iter().map(|it| (it.flag, &it.value));
    let in_flags = flags.settings.iter().map(|(flag, text)| (*flag, text));
    let all = in_file.chain(in_variables).chain(in_flags);
    let last = |name| Some(all.clone().rfind(|(flag, _)| *flag == name)?.1.as_str());
    // The name is checked first, because an invalid one would garble `--initial-cluster`.
    check_name(last("name").unwrap_or_default())?;
    let engine = last("engine").map(unquoted).filter(|it| !it.is_empty());
    config.given_engine = engine.map(str::to_owned);

    let mut given = Vec::new();
    for setting in options::SETTINGS {
        // A test checks that every default is valid.
        (setting.set)(&mut config, setting.default()).map_err(ConfigError::invalid)?;
    }
    let mut unit_warnings = BTreeMap::new();
    let mut apply = |name: &'static str, text: &str, is_in_file| {
        given.retain(|earlier| *earlier != name);
        let setting = options::find(name);
        if setting.map_or(Ok(true), |setting| setting.take(&mut config, text))? {
            given.push(name);
        }
        // If a setting is repeated, only its last value can cause a warning about a missing unit.
        let warning = setting.and_then(|it| it.unit_warning(text, is_in_file));
        unit_warnings.insert(name, warning);
        Ok::<_, setting_error::SettingError>(())
    };
    for (name, text) in &from_file {
        apply(name, text, true).map_err(|why| file::invalid(path.as_deref(), name, text, why))?;
    }
    for variable in &environment.settings {
        apply(variable.flag, &variable.value, false).map_err(|why| variable.invalid(why))?;
    }
    for (name, text) in &flags.settings {
        apply(name, text, false).map_err(|why| flags::invalid(name, text, why))?;
    }
    config
        .warnings
        .extend(unit_warnings.into_values().flatten());
    let about_variables = environment.warnings(called, &flags.settings);
    config.warnings.extend(about_variables);
    config.warnings.extend(etcd::warnings(&given));
    finish(&mut config, &given).map_err(ConfigError::invalid)?;
    if path.is_some() {
        // etcd does not require `--advertise-client-urls` if there is a config file, so it counts
        // as given.
        given.push("advertise-client-urls");
    }
    let warnings = validate::check(&config, &given).map_err(ConfigError::invalid)?;
    config.warnings.extend(warnings);
    Ok(Invocation::Run(Box::new(config)))
}

fn check_name(name: &str) -> Result<(), ConfigError> {
    if name.contains([',', '=']) {
        let name = varve_client::display::without_secrets(name);
        return Err(ConfigError::Invalid(format!(
            "--name {name:?} must have no comma and no =, which separate the parts of --initial-cluster"
        )));
    }
    Ok(())
}

/// Returns the emulated etcd version that `--version` prints. It works even if the settings are
/// invalid.
fn named_version(flags: &flags::Flags, mut environment: env::Environment) -> EtcdVersion {
    const NAME: &str = "emulated-etcd-version";
    let path = flags
        .config_file
        .as_ref()
        .or(environment.config_file.as_ref());
    let from_file = path.and_then(|path| file::read(Path::new(path), &mut Vec::new()).ok());
    let from_file = from_file.unwrap_or_default();
    environment.give_way_to(&from_file);
    let in_file = from_file.iter().map(|(flag, text)| (*flag, text));
    let in_variables = environment.settings.iter().map(|it| (it.flag, &it.value));
    let in_flags = flags.settings.iter().map(|(flag, text)| (*flag, text));
    let mut all = in_file.chain(in_variables).chain(in_flags);
    let given = all.rfind(|(flag, _)| *flag == NAME);
    let given = given.and_then(|(_, text)| unquoted(text).parse().ok());
    given.unwrap_or_default()
}

/// Why the defaults that depend on other settings cannot be derived.
#[derive(Debug, thiserror::Error)]
enum DefaultsError {
    #[error(transparent)]
    Location(#[from] LocationError),
    #[error(transparent)]
    Discovery(#[from] discovery::DiscoveryConflict),
    #[error(transparent)]
    Join(#[from] formation::JoinFlagError),
    #[error(transparent)]
    Retention(#[from] compaction::RetentionError),
    #[error(transparent)]
    V2(#[from] v2::V2Conflict),
    #[error(transparent)]
    InitialCluster(#[from] varve_raft::InitialClusterError),
}

fn data_dir(config: &Config, given: &[&str]) -> Result<PathBuf, LocationError> {
    let configured = config.default_data_dir.as_deref();
    if given.contains(&"data-dir") && !config.data_dir.as_os_str().is_empty() {
        return location::confirm(&config.data_dir, configured);
    }
    location::find(configured.unwrap_or(&config.called.data_dir(&config.name)))
}

/// Fits the default numbers of threads, watches and connections to the machine or container.
fn fit_defaults_to_machine(config: &mut Config, given: &[&str]) {
    let memory = memory_bytes();
    if config.workers == 0 {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        config.workers = fitting_workers(cores, memory);
    }
    if !given.contains(&"max-watches") {
        config.max_watches = config.max_watches.min(fitting_watches(memory));
    }
    if !given.contains(&"max-connections") {
        config.max_connections = config.max_connections.min(fitting_connections(memory));
    }
}

/// Returns the default number of socket threads. A `memory_bytes` of 0 is unknown.
fn fitting_workers(cores: usize, memory_bytes: usize) -> u16 {
    let fitting = match memory_bytes {
        0 => cores,
        bytes => cores.min(bytes / WORKER_MEMORY_BYTES),
    };
    u16::try_from(fitting.max(MIN_WORKERS)).unwrap_or(u16::MAX)
}

/// Sets defaults that depend on other settings.
fn finish(config: &mut Config, given: &[&str]) -> Result<(), DefaultsError> {
    config.data_dir = data_dir(config, given)?;
    if config.max_request_bytes > validate::MAX_REQUEST_BYTES {
        config.warnings.push(format!(
            "using --max-request-bytes {} instead of {}: a larger request does not fit into a \
             record of the log",
            validate::MAX_REQUEST_BYTES,
            config.max_request_bytes
        ));
        config.max_request_bytes = validate::MAX_REQUEST_BYTES;
    }
    fit_defaults_to_machine(config, given);
    if config.called == Called::Etcd && given.contains(&"logger") && !given.contains(&"log-format")
    {
        config.log.is_json = config.is_zap;
    }
    config.listed_name.clone_from(&config.name);
    // Templates often set this flag to an empty value.
    config.cluster_given =
        given.contains(&"initial-cluster") && config.initial_cluster.members().next().is_some();
    config.discovery.check(config.cluster_given)?;
    formation::finish(config, given)?;
    config.http.local_names = LocalNames::of(config);
    // A cluster formed by discovery or `--join` is identified by the data directory, not by the
    // token flag.
    config.token_given = given.contains(&"initial-cluster-token")
        && !config.discovery.is_set()
        && !config.formation.is_set();
    compaction::finish(config, given)?;
    v2::finish(config, given)?;
    if !config.cluster_given {
        let pair = |url| format!("{}={url}", config.name);
        let pairs = Vec::from_iter(config.advertise_peer_urls.iter().map(pair)).join(",");
        config.initial_cluster = InitialCluster::parse(&pairs)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use varve_engine::conformance::Random;

    use super::*;

    fn run(line: &str, variables: &[(&str, &str)]) -> Result<Config, String> {
        run_as(Called::Varve, line, variables)
    }

    fn run_as(called: Called, line: &str, variables: &[(&str, &str)]) -> Result<Config, String> {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        let variables = variables
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        let loaded = load_as(called, &arguments, variables);
        match loaded.map_err(|error| error.to_string())? {
            Invocation::Run(config) => Ok(*config),
            Invocation::Print(text) => Err(text),
        }
    }

    #[test]
    fn without_flags_the_settings_have_their_defaults() {
        let config = run("", &[]).unwrap();
        assert_eq!(config.name, "default");
        assert_eq!(config.data_dir, PathBuf::from("default.varve"));
        assert_eq!(join(&config.listen_client_urls), "http://localhost:2379");
        assert_eq!(
            config.initial_cluster.to_string(),
            "default=http://localhost:2380"
        );
        assert_eq!((config.heartbeat_ms, config.election_ms), (100, 1000));
        assert_eq!(
            (config.snapshot_count, config.snapshot_catchup_entries),
            (10_000, 5_000)
        );
        assert_eq!(config.max_request_bytes, 1_572_864);
        assert_eq!(config.request_timeout(), Duration::from_secs(7));
        assert!(!config.cluster_given);
    }

    #[test]
    fn history_stays_until_its_room_is_needed_and_a_named_retention_is_a_guarantee() {
        let hours = |count: u64| AutoCompaction::Periodic(Duration::from_secs(count * 3600));
        let all = AutoCompaction::Off;
        for (line, kept, is_early) in [
            ("", all, true),
            ("--auto-compaction-mode revision", all, true),
            ("--auto-compaction-retention 72", hours(72), false),
            (
                "--auto-compaction-retention 72 --early-compaction",
                hours(72),
                true,
            ),
            ("--auto-compaction-retention 0", all, false),
            (
                "--auto-compaction-retention 0 --early-compaction",
                all,
                true,
            ),
            ("--early-compaction=false", hours(1), false),
            ("--quota-backend-bytes -1", hours(1), true),
        ] {
            let config = run(line, &[]).unwrap();
            assert_eq!(config.auto_compaction, kept, "{line}");
            assert_eq!(config.early_compaction, is_early, "{line}");
        }
    }

    #[test]
    fn flags_override_the_environment_and_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            file.path(),
            "name: from-file\nheartbeat-interval: 10\nelection-timeout: 100\n",
        )
        .unwrap();
        let path = file.path().display();
        let config = run(
            &format!("-config-file {path} --name from-flag"),
            &[
                ("VARVE_NAME", "from-env"),
                ("VARVE_HEARTBEAT_INTERVAL", "20"),
                ("VARVE_X", ""),
            ],
        )
        .unwrap();
        assert_eq!(config.name, "from-flag");
        assert_eq!((config.heartbeat_ms, config.election_ms), (20, 100));
        assert_eq!(config.data_dir, PathBuf::from("from-flag.varve"));
        assert_eq!(
            config.warnings,
            [
                "unrecognized environment variable VARVE_X",
                "--name overrides VARVE_NAME, which has another value"
            ]
        );
    }

    #[test]
    fn the_config_file_overrides_etcd_environment_variables() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "listen-client-urls: https://127.0.0.1:1\nclient-transport-security: \
                    {auto-tls: true, trusted-ca-file: ca, client-cert-auth: true}\n";
        std::fs::write(file.path(), text).unwrap();
        let variables = [
            ("ETCD_CONFIG_FILE", file.path().to_str().unwrap()),
            ("ETCD_CLIENT_CERT_AUTH", "false"),
            ("ETCD_LISTEN_CLIENT_URLS", "http://127.0.0.1:1"),
            ("ETCD_DATA_DIR", "/data"),
        ];
        let config = run_as(Called::Etcd, "", &variables).unwrap();
        assert!(config.tls.clients.client_cert_auth);
        assert_eq!(join(&config.listen_client_urls), "https://127.0.0.1:1");
        assert_eq!(config.data_dir, PathBuf::from("/data"));
        let ignored = "the config file overrides ETCD_CLIENT_CERT_AUTH, ETCD_LISTEN_CLIENT_URLS";
        assert_eq!(config.warnings[0], ignored);
    }

    #[test]
    fn the_flag_logger_zap_selects_json_logs_only_in_etcd_mode() {
        for (called, line, is_json) in [
            (Called::Etcd, "--logger zap", true),
            (Called::Etcd, "--logger zap --log-format console", false),
            (Called::Etcd, "--logger capnslog", false),
            (Called::Etcd, "", false),
            (Called::Varve, "--logger zap", false),
        ] {
            assert_eq!(
                run_as(called, line, &[]).unwrap().log.is_json,
                is_json,
                "{line}"
            );
        }
    }

    #[test]
    fn the_emulated_etcd_version_is_set_by_flag_variable_or_file() {
        assert_eq!(run("", &[]).unwrap().etcd_version, EtcdVersion::default());
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "emulated-etcd-version: 3.5.1\n").unwrap();
        let in_file = format!("--config-file {}", file.path().display());
        for (line, variables) in [
            ("--emulated-etcd-version 3.5.1", &[][..]),
            ("", &[("ETCD_EMULATED_ETCD_VERSION", "3.5.1")]),
            (&in_file, &[]),
        ] {
            let config = run(line, variables).unwrap();
            assert_eq!(config.etcd_version.to_string(), "3.5.1");
            let text = run_as(Called::Etcd, &format!("{line} --version"), variables).unwrap_err();
            assert!(text.starts_with("etcd Version: 3.5.1\n"), "{text}");
        }
        let error = run("--emulated-etcd-version 3.5", &[]).unwrap_err();
        assert!(error.contains("such as 3.5.24"), "{error}");
    }

    #[test]
    fn a_comma_in_the_member_name_is_reported_as_an_error_of_the_name_flag() {
        for line in ["--name a,b", "--initial-cluster a,b=http://h:1 --name a,b"] {
            let error = run(line, &[]).unwrap_err();
            assert!(
                error.starts_with("--name \"a,b\" must have no comma"),
                "{error}"
            );
        }
    }

    /// CentOS's unit file passes some of the environment variables as flags too.
    #[test]
    fn the_flags_and_variables_of_the_centos_etcd_package_are_accepted() {
        let line = "--name=default --data-dir=/var/lib/etcd/default.etcd \
                    --listen-client-urls=http://localhost:2379";
        let variables = [
            ("ETCD_NAME", "default"),
            ("ETCD_DATA_DIR", "/var/lib/etcd/default.etcd"),
            ("ETCD_LISTEN_CLIENT_URLS", "http://localhost:2379"),
            ("ETCD_ADVERTISE_CLIENT_URLS", "http://localhost:2379"),
            ("ETCD_WAL_DIR", ""),
        ];
        let config = run_as(Called::Etcd, line, &variables).unwrap();
        assert_eq!(config.data_dir, PathBuf::from("/var/lib/etcd/default.etcd"));
        assert_eq!(config.warnings, Vec::<String>::new());
        let config = run_as(Called::Etcd, "--data-dir=", &[("ETCD_NAME", "a")]).unwrap();
        assert_eq!(config.data_dir, PathBuf::from("a.etcd"));
        assert_eq!(config.auto_compaction, AutoCompaction::Off);
        assert!(config.early_compaction);
    }

    /// A file with the keys and values of etcd's sample.
    #[test]
    fn etcds_sample_config_file_is_accepted() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "\
            {name: default, data-dir: , wal-dir: , snapshot-count: 10000, heartbeat-interval: 100,\n\
            election-timeout: 1000, quota-backend-bytes: 0, max-snapshots: 5, max-wals: 5, cors: ,\n\
            listen-peer-urls: 'http://localhost:2380', listen-client-urls: 'http://localhost:2379',\n\
            initial-advertise-peer-urls: 'http://localhost:2380', discovery: , discovery-proxy: ,\n\
            advertise-client-urls: 'http://localhost:2379', discovery-fallback: 'proxy',\n\
            discovery-srv: , initial-cluster: , initial-cluster-token: 'etcd-cluster',\n\
            initial-cluster-state: 'new', strict-reconfig-check: false, enable-v2: true,\n\
            enable-pprof: true, proxy: 'off', proxy-failure-wait: 5000, proxy-read-timeout: 0,\n\
            client-transport-security: {cert-file: , client-cert-auth: false, auto-tls: false},\n\
            peer-transport-security: {trusted-ca-file: , allowed-cn: , allowed-hostname: },\n\
            self-signed-cert-validity: 1, log-level: debug, force-new-cluster: false,\n\
            auto-compaction-mode: periodic, auto-compaction-retention: \"1\",\n\
            cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256], tls-min-version: 'TLS1.2',\n\
            tls-max-version: 'TLS1.3', grpc-keepalive-interval: 7200000000000}\n";
        std::fs::write(file.path(), text).unwrap();
        let path = file.path().to_str().unwrap();
        let config = run_as(Called::Etcd, "", &[("ETCD_CONFIG_FILE", path)]).unwrap();
        assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
        assert_eq!(config.log_level, LogLevel::Debug);
        assert_eq!(config.keepalive_interval, Duration::from_secs(7200));
        assert!(!config.strict_reconfig_check && !config.cluster_given);
        let unused = config.warnings.iter();
        assert!(
            unused
                .clone()
                .all(|line| line.starts_with("no effect of --"))
        );
        assert_eq!(unused.count(), 3, "{:?}", config.warnings);
    }

    #[test]
    fn an_out_of_range_wal_segment_size_or_slow_snapshot_timeout_is_rejected() {
        let config = run("--wal-segment-mib 1024 --slow-snapshot-timeout 24h", &[]).unwrap();
        assert_eq!(config.wal_segment_mib, 1024);
        assert_eq!(config.slow_snapshot_timeout.as_secs(), 24 * 3600);
        for (flag, advice) in [
            ("--wal-segment-mib 3", "from 4 to 1024"),
            ("--wal-segment-mib 1025", "from 4 to 1024"),
            ("--slow-snapshot-timeout 999ms", "from 1s to 24h"),
            ("--slow-snapshot-timeout 25h", "from 1s to 24h"),
        ] {
            let error = run(flag, &[]).unwrap_err();
            assert!(error.ends_with(advice), "{error}");
        }
    }

    #[test]
    fn an_invalid_value_is_rejected_with_the_name_of_its_source() {
        assert_eq!(
            run("--heartbeat-interval abc", &[]).unwrap_err(),
            "invalid value \"abc\" for flag -heartbeat-interval: parse error"
        );
        assert_eq!(
            run("", &[("VARVE_HEARTBEAT_INTERVAL", "abc")]).unwrap_err(),
            "invalid value \"abc\" for VARVE_HEARTBEAT_INTERVAL: parse error"
        );
        assert!(
            run("--initial-cluster-state bad", &[])
                .unwrap_err()
                .starts_with(
                    "invalid value \"bad\" for flag -initial-cluster-state: invalid value"
                )
        );
        assert!(
            run("--config-file /no/such/file", &[])
                .unwrap_err()
                .contains("/no/such/file")
        );
    }

    /// Random values are built from pieces that are meaningful to one of the parsers.
    #[test]
    fn loading_a_random_configuration_never_panics() {
        load_random_input(1_000);
    }

    #[test]
    #[ignore = "slow"]
    fn loading_many_more_random_configurations_never_panics() {
        load_random_input(20_000);
    }

    fn load_random_input(rounds: usize) {
        let pieces = [
            "http://",
            "https://",
            "unix://",
            "127.0.0.1",
            "[::1",
            "]",
            ":",
            "2380",
            "99999",
            ",",
            "=",
            "n1",
            "/",
            "?",
            "-1",
            "18446744073709551616",
            "1e9",
            "5s",
            "h",
            "true",
            "é",
            "%00",
            "\0",
            " ",
            "new",
            "[",
            "{a: b}",
            "\"",
            "*x",
            "&x",
            "!!",
            "\n",
            "- ",
            "a: ",
        ];
        let mut random = Random::new(1);
        let mut taken = 0;
        let mut refused = 0;
        for _ in 0..rounds {
            let setting = &options::SETTINGS[random.below(options::SETTINGS.len())];
            let parts = (0..random.below(6)).map(|_| pieces[random.below(pieces.len())]);
            let value: String = parts.collect();
            let variable = env::variable(Called::Etcd, setting.name);
            let variable = (variable, value.clone());
            let flag = [format!("--{}={value}", setting.name)];
            let none = std::iter::empty::<(String, String)>;
            for outcome in [load(&flag, none()), load(&[], [variable].into_iter())] {
                match outcome {
                    Ok(_) => taken += 1,
                    Err(_) => refused += 1,
                }
            }
            let _ = file::parse(&format!("{}: {value}", setting.name), &mut Vec::new());
            let _ = file::parse(&value, &mut Vec::new());
        }
        assert!(
            taken > rounds / 20 && refused > rounds / 20,
            "{taken} taken, {refused} refused"
        );
    }

    #[test]
    fn the_socket_threads_follow_the_cores_as_far_as_memory_allows() {
        let cases = [(1, 8192), (64, 8192), (64, 256), (64, 64), (64, 0)];
        let workers = cases.map(|(cores, mib)| fitting_workers(cores, mib << 20));
        assert_eq!(workers, [2, 64, 4, 2, 64]);
    }
}
