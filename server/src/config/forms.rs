//! Tests that settings are accepted in the forms that templates, scripts and environment files
//! produce.

use std::time::Duration;

use varve_client::{Endpoint, url_list};
use varve_engine::conformance::Random;

use super::{AutoCompaction, ClusterState, Config, Console, Invocation, LogLevel, join, load};
use crate::telemetry::logging::Output;

fn run(arguments: &[&str], variables: &[(&str, &str)]) -> Result<Config, String> {
    let arguments: Vec<_> = arguments.iter().map(|text| (*text).to_owned()).collect();
    let variables = variables.iter();
    let variables = variables.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    match load(&arguments, variables).map_err(|error| error.to_string())? {
        Invocation::Run(config) => Ok(*config),
        Invocation::Print(text) => Err(text),
    }
}

fn from_file(text: &str) -> Result<Config, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    run(&["--config-file", file.path().to_str().unwrap()], &[])
}

#[test]
fn a_config_file_with_the_quirks_of_a_template_engine_is_accepted() {
    let text = "\u{feff}name: a\r\nname: b\r\nlog-level: WARN\r\nlog-outputs: []\r\n\
        quota-backend-bytes: 8.589934592e+09\r\nmax-request-bytes: '1.048576e+06'\r\n\
        grpc-keepalive-interval: 7.2e+12\r\nsnapshot-count: 0\r\nconsole: off\r\nproxy: off\r\n\
        enable-v2: no\r\nauto-compaction-mode: Revision\r\nauto-compaction-retention: 1e+06\r\n\
        initial-cluster-state: ''\r\nlisten-client-urls: ''\r\n";
    let config = from_file(text).unwrap();
    assert_eq!((&*config.name, config.log_level), ("b", LogLevel::Warn));
    assert_eq!(config.log.outputs, [Output::Stderr]);
    assert_eq!(config.quota_bytes, 8 << 30);
    assert_eq!(config.max_request_bytes, 1 << 20);
    assert_eq!(config.keepalive_interval, Duration::from_secs(7200));
    assert_eq!((config.console, config.http.v2), (Console::Off, false));
    assert_eq!(config.auto_compaction, AutoCompaction::Revisions(1_000_000));
    assert_eq!(join(&config.listen_client_urls), "http://localhost:2379");
    assert_eq!(config.snapshot_count, 10_000);
    let warning = "--snapshot-count 0 stands for the default, 10000";
    assert_eq!(config.warnings, [warning]);
}

#[test]
fn an_empty_value_or_zero_selects_the_default() {
    let usual = format!("{:?}", run(&[], &[]).unwrap());
    for flag in [
        "--max-txn-ops=0",
        "--max-request-bytes=0",
        "--auth-token-ttl=0",
        "--bcrypt-cost=0",
        "--self-signed-cert-validity=0",
        "--watch-progress-notify-interval=0s",
        "--auth-token=",
        "--auto-compaction-retention=",
        "--election-timeout=",
        "--log-level=",
        "--log-rotation-config-json=",
    ] {
        let mut config = run(&[flag], &[]).unwrap();
        config.warnings.clear();
        assert_eq!(format!("{config:?}"), usual, "{flag}");
    }
}

#[test]
fn an_empty_boolean_a_url_list_without_urls_and_a_malformed_count_are_rejected() {
    for flag in [
        "--client-cert-auth=",
        "--listen-peer-urls=0",
        "--listen-peer-urls=,",
        "--snapshot-count=1.000",
        "--snapshot-count=1.5e0",
        "--snapshot-count=1e30",
        "--snapshot-count=1e999",
    ] {
        let error = run(&[flag], &[]).unwrap_err();
        assert!(error.starts_with("invalid value"), "{flag}: {error}");
    }
}

/// `docker run --env-file` keeps the quotes that `member add` prints.
#[test]
fn environment_variables_may_have_quotes_stray_commas_and_duplicate_urls() {
    let variables = [
        ("ETCD_NAME", "a"),
        ("ETCD_INITIAL_CLUSTER_STATE", "\"existing\"\r"),
        ("ETCD_ELECTION_TIMEOUT", "'2000'"),
        (
            "ETCD_INITIAL_CLUSTER",
            "\",a=HTTP://h:1/, b=http://i:1,a=http://h:1\"",
        ),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", "\"Http://h:1/\""),
        ("ETCD_LISTEN_METRICS_URLS", "http://[::]:3/metrics,"),
    ];
    let config = run(&[], &variables).unwrap();
    assert_eq!(config.initial_cluster_state, ClusterState::Existing);
    assert_eq!(config.election_ms, 2000);
    let members = config.initial_cluster.to_string();
    assert_eq!(members, "a=http://h:1,b=http://i:1");
    assert_eq!(join(&config.advertise_peer_urls), "http://h:1");
    assert_eq!(join(&config.listen_metrics_urls), "http://[::]:3");
}

#[test]
fn client_transport_security_accepts_allowed_cn() {
    let section =
        "client-transport-security: {allowed-cn: [a, b], auto-tls: true, trusted-ca-file: c}\n";
    let urls = "listen-client-urls: https://0.0.0.0:1\nadvertise-client-urls: https://h:1\n";
    let config = from_file(&format!("{section}{urls}")).unwrap();
    assert_eq!(config.tls.clients.allowed_names, ["a", "b"]);
    let error = from_file(section).unwrap_err();
    assert!(
        error.contains("in spite of --client-cert-allowed-cn"),
        "{error}"
    );
}

#[test]
fn a_url_list_parses_the_same_with_any_quotes_brackets_and_separators() {
    let urls = ["http://a:1", "https://[::1]:2", "http://10.0.0.1:3"];
    let mut random = Random::new(1);
    for _ in 0..2000 {
        let mut pick = |from: &[&'static str]| from[random.below(from.len())];
        let items = urls.map(|url| {
            let quote = pick(&["", "\"", "'"]);
            let path = pick(&["", "/", "/v3/kv?a=b"]);
            let url = url.replace("http", pick(&["http", "HTTP", "Http"]));
            format!("{quote}{url}{path}{quote}")
        });
        let list = items.join(pick(&[",", ", ", " ", "\n", ",,"]));
        let list = pick(&["@", ",@", "@,\r\n", "[@]", "\"@\""]).replace('@', &list);
        assert_eq!(url_list::plain(&list), urls.join(","), "{list}");
        let address = |item: &String| Endpoint::parse(item).unwrap().address().to_owned();
        let addresses: Vec<_> = url_list::split(&list).iter().map(address).collect();
        assert_eq!(addresses, ["a:1", "[::1]:2", "10.0.0.1:3"], "{list}");
    }
    for list in ["my node=http://a:1", "unix:///run/a b:1", "[::1]:1,[::2]:1"] {
        assert_eq!(url_list::plain(list), list);
    }
}

#[test]
fn a_unitless_duration_warns_unless_it_is_zero_or_plausible_nanoseconds_in_a_file() {
    let warning = "--scrub-interval 600 has no unit, and counts as 600ns: add one";
    for config in [
        run(&["--scrub-interval", "600"], &[]),
        run(&[], &[("VARVE_SCRUB_INTERVAL", "600")]),
        from_file("scrub-interval: 600"),
    ] {
        let warnings = config.unwrap().warnings;
        assert!(warnings[0].starts_with(warning), "{warnings:?}");
    }
    for config in [
        run(&["--scrub-interval=0"], &[]),
        from_file("scrub-interval: 600000000000"),
    ] {
        assert_eq!(config.unwrap().warnings, [""; 0]);
    }
    let config = run(
        &["--auth-token=jwt,sign-method=HS256,priv-key=k,ttl=300"],
        &[],
    )
    .unwrap();
    assert!(config.warnings[0].contains("ttl=300 in --auth-token has no unit, and counts as 300s"));
}
