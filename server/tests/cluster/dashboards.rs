//! Varve's and etcd's dashboards and alert rules, evaluated by a real Prometheus.
//!
//! `dashboards.txt` lists their queries.

use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::common::{Cluster, free_port, get, http, put, run_varvectl, wait_until};

const QUERIES: &str = include_str!("dashboards.txt");
const ALERTS: &str = include_str!("../../packages/helm/alerts.yaml");
const DASHBOARD: &str = include_str!("../../packages/helm/dashboard.json");

/// Returns the expression of an alert.
fn rule(name: &str) -> &'static str {
    let (_, rest) = ALERTS.split_once(&format!("alert: {name}\n")).unwrap();
    let line = rest.lines().next().unwrap();
    line.trim().strip_prefix("expr: ").unwrap()
}

/// Returns the queries of Varve's dashboard, as Grafana sends them.
fn panel_queries() -> Vec<String> {
    let filled = DASHBOARD
        .replace("$job", "etcd")
        .replace("$__rate_interval", "1m");
    let dashboard: Value = serde_json::from_str(&filled).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels
        .filter_map(|panel| panel["targets"].as_array())
        .flatten();
    targets
        .map(|it| it["expr"].as_str().unwrap().to_owned())
        .collect()
}

struct Prometheus {
    process: Child,
    port: u16,
}

impl Prometheus {
    /// Starts a Prometheus server that scrapes all members twice a second.
    fn start(cluster: &Cluster) -> Self {
        let folder = cluster.path().join("prometheus");
        let port = free_port();
        std::fs::create_dir_all(&folder).unwrap();
        let config = serde_json::json!({
            "global": { "scrape_interval": "500ms" },
            // Prometheus does not start if it cannot parse a rule.
            "rule_files": [
                concat!(env!("CARGO_MANIFEST_DIR"), "/packages/helm/alerts.yaml"),
                concat!(env!("CARGO_MANIFEST_DIR"), "/docs/backup-alerts.yaml"),
            ],
            "scrape_configs": [{
                "job_name": "etcd",
                "static_configs": [{ "targets": cluster.endpoints() }],
            }],
        });
        // JSON is also YAML.
        std::fs::write(folder.join("config.yml"), config.to_string()).unwrap();
        let process = Command::new("prometheus")
            .current_dir(&folder)
            .args(["--config.file=config.yml", "--storage.tsdb.path=data"])
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let prometheus = Self { process, port };
        wait_until("Prometheus listens", || {
            std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        prometheus
    }

    /// Returns the values of all series that a query finds.
    fn ask(&self, query: &str) -> Vec<String> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let form = format!("query={encoded}");
        let text = http::send(self.port, "POST", "/api/v1/query", &form).text();
        // Prometheus refuses requests until it is ready.
        let answer: Value = serde_json::from_str(&text).unwrap_or_default();
        assert_ne!(answer["status"], "error", "{query}: {answer}");
        let series = answer["data"]["result"].as_array();
        let values = series.into_iter().flatten().map(|one| &one["value"][1]);
        let values = values.map(|value| value.as_str().unwrap().to_owned());
        values.filter(|value| value != "NaN").collect()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Exercises the features that the panels show: keys, leases, a snapshot, and the JSON API.
async fn work(cluster: &Cluster, round: u32) {
    for member in &cluster.members {
        let client = member.client();
        for number in 0..50 {
            let key = format!("key{number}");
            put(&client, &key, &round.to_string()).await.unwrap();
            get(&client, &key).await.unwrap();
        }
        let json = ("application/json", r#"{"key":"aw=="}"#);
        http::send_as(member.client_port, "POST", "/v3/kv/put", json).text();
    }
    let endpoint = cluster.members[0].endpoint();
    let file = cluster.path().join("saved");
    let _ = std::fs::remove_file(&file);
    for command in [
        &["lease", "grant", "60"][..],
        &["snapshot", "save", file.to_str().unwrap()],
    ] {
        let (_, error, code) = run_varvectl(&[&["--endpoints", &endpoint], command].concat());
        assert_eq!(code, Some(0), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Prometheus"]
async fn the_queries_of_dashboards_and_alert_rules_find_their_metrics() {
    if Command::new("prometheus")
        .arg("--version")
        .output()
        .is_err()
    {
        return varve_testing::skip::missing("prometheus");
    }
    // A short checkpoint interval makes sure that checkpoints occur.
    let flags = ["--metrics", "extensive", "--snapshot-count", "100"];
    let mut cluster = Cluster::start(3, &flags);
    let watch = ("application/json", r#"{"create_request":{"key":"aw=="}}"#);
    let _watch = http::send_as(cluster.members[0].client_port, "POST", "/v3/watch", watch);
    let prometheus = Prometheus::start(&cluster);
    let scraped = |times: u32| {
        let query = format!("count(count_over_time(up{{job=\"etcd\"}}[1m]) >= {times})");
        wait_until("the members are scraped", || {
            prometheus.ask(&query) == ["3"]
        });
    };
    // Wait for a first scrape, because rate queries need samples from before and after the
    // workload.
    scraped(1);
    for round in 1..=2 {
        work(&cluster, round).await;
        scraped(2 * round);
    }
    let page = cluster.members[0].get("/metrics").1;
    for rule in ALERTS
        .lines()
        .filter_map(|line| line.trim().strip_prefix("expr: "))
    {
        let mut words = rule.split(|it: char| !it.is_ascii_lowercase() && it != '_');
        let metric = words.find(|word| {
            ["varve_", "etcd_", "grpc_"]
                .iter()
                .any(|it| word.starts_with(it))
        });
        // Skip two kinds of rules, because these members have no certificates, and may lack
        // io_uring.
        if !rule.contains("certificate") && !rule.contains("fallback") {
            assert!(page.contains(metric.unwrap()), "{rule}");
            assert_eq!(prometheus.ask(rule), [""; 0], "{rule}");
        }
    }
    let lines = QUERIES.lines().filter(|line| !line.starts_with('#'));
    for line in lines.filter(|line| !line.is_empty()) {
        let fields: Vec<_> = line.splitn(3, " | ").collect();
        let [kind, name, query] = fields[..] else {
            panic!("malformed: {line}");
        };
        wait_until(name, || !prometheus.ask(query).is_empty());
        if let Some(limit) = kind.strip_prefix("alert ") {
            let firing = prometheus.ask(&format!("({query}) {limit}"));
            assert!(firing.is_empty(), "{name} fires: {firing:?}");
        }
    }
    for query in panel_queries() {
        wait_until(&query, || !prometheus.ask(&query).is_empty());
    }

    let wait_for = |name: &str, series: usize| {
        wait_until(name, || prometheus.ask(rule(name)).len() == series);
    };
    cluster.members[0].kill();
    wait_for("VarveMemberIsDown", 1);
    wait_for("VarveLacksAPeer", 2);
    wait_for("VarveHasNoQuorum", 0);
    cluster.members[1].kill();
    wait_for("VarveHasNoQuorum", 1);
    wait_for("VarveIsIsolated", 1);
    cluster.members[2].kill();
    wait_for("VarveMemberIsDown", 3);
    wait_for("VarveHasNoQuorum", 1);
}
