//! The chart, as Helm lints and renders it: `helm/*.*` and `helm/templates/*.*`.

use std::process::Command;

use varve_testing::skip;

/// Values that switch on all parts.
const ALL: &str = "tlsSecret=certs,backup.enabled=true,backup.userSecret=root,restore.claim=old,\
    dashboard.enabled=true,podMonitor.enabled=true,podMonitor.labels.release=prometheus,userId=auto,priorityClassName=high,\
    nodeSelector.disk=fast,tolerations[0].operator=Exists,imagePullSecrets[0].name=pull,\
    podAnnotations.a=b,serviceAnnotations.c=d,flags={--listen-peer-urls=https://0.0.0.0:2390}";

fn has_helm() -> bool {
    let is_there = Command::new("helm").arg("version").output().is_ok();
    if !is_there {
        skip::missing("helm");
    }
    is_there
}

fn helm(line: &str) -> Result<String, String> {
    let mut helm = Command::new("helm");
    helm.args(line.split(' '))
        .current_dir(env!("CARGO_MANIFEST_DIR"));
    let output = helm.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() {
        Ok(text(output.stdout))
    } else {
        Err(text(output.stdout) + &text(output.stderr))
    }
}

fn render(flags: &str) -> Result<String, String> {
    helm(&format!("template varve ./helm --namespace shop {flags}"))
}

/// Returns the YAML documents of a file, sorted. Comments, quotes and spaces are removed, but the
/// indentation is kept.
fn documents(text: &str) -> Vec<Vec<String>> {
    let plain = |line: &str| {
        let (indent, rest) = line.split_at(line.len() - line.trim_start().len());
        (!rest.is_empty() && !rest.starts_with('#'))
            .then(|| indent.to_owned() + &rest.replace(['"', ' '], ""))
    };
    let mut all: Vec<Vec<_>> = text
        .split("---\n")
        .map(|it| it.lines().filter_map(plain).collect())
        .collect();
    all.retain(|lines| !lines.is_empty());
    all.sort();
    all
}

#[test]
#[ignore = "needs helm"]
fn the_default_chart_renders_the_plain_kubernetes_manifest() {
    if !has_helm() {
        return;
    }
    let chart = render("--show-only templates/varve.yaml")
        .unwrap()
        .replace(
            r#"{"app.kubernetes.io/instance":"varve","app.kubernetes.io/name":"varve"}"#,
            "{app: varve}",
        )
        .replace("envFrom: [configMapRef: {name: varve-replicas}]", "")
        .replace("$(REPLICAS)", "3");
    assert_eq!(
        documents(&chart),
        documents(include_str!("../kubernetes/varve.yaml"))
    );
    assert!(chart.contains(concat!("varve:", env!("CARGO_PKG_VERSION"))));
}

#[test]
#[ignore = "needs helm"]
fn each_chart_value_appears_in_every_resource_that_uses_it() {
    if !has_helm() {
        return;
    }
    helm("lint --strict ./helm").unwrap();
    helm(&format!("lint --strict ./helm --set {ALL}")).unwrap();
    let all = render(&format!("--set {ALL}")).unwrap();
    // Five resources have pods: the members, the backup, the restore and two hooks.
    for field in [
        "priorityClassName",
        "nodeSelector",
        "tolerations",
        "imagePullSecrets",
    ] {
        assert_eq!(all.matches(field).count(), 5, "{field}");
    }
    assert!(!all.contains("runAsUser") && !all.contains("fsGroup:"));
    for text in [
        "--initial-cluster=varve-0=https://varve-0.varve-members.shop.svc:2390",
        r#"expr: (varve_alarms > 0) and on (job) last_over_time(up{job="shop/varve"}[1d])"#,
        r#"deployment="varve-backup"} == 0"#,
        r#"grafana_dashboard":"1""#,
        "value: https://$(POD_NAME).varve-members.$(POD_NAMESPACE).svc:2379",
        r#"annotations: {"c":"d"}"#,
    ] {
        assert!(all.contains(text), "{text}");
    }
}

#[test]
#[ignore = "needs helm"]
fn the_pod_template_does_not_change_with_the_replica_count_or_with_unset_optional_chart_values() {
    if !has_helm() {
        return;
    }
    let members =
        |values| render(&format!("--show-only templates/varve.yaml --set {values}")).unwrap();
    let usual = members("replicas=3");
    assert_eq!(
        members("replicas=5").replace("replicas: 5", "replicas: 3"),
        usual
    );
    assert_eq!(
        members(
            "userId=null,backup=null,restore=null,podMonitor=null,dashboard=null,affinity=null"
        ),
        usual
    );
}

#[test]
#[ignore = "needs helm"]
fn invalid_chart_values_are_rejected_with_an_error_that_names_them() {
    if !has_helm() {
        return;
    }
    for (values, text) in [
        ("replica=5", "replica"),
        ("backup.enable=true", "enable"),
        ("storage.size=20GB", "size"),
        (
            "flags={--listen-client-urls=http://0.0.0.0:4001}",
            "must keep port 2379",
        ),
        (
            "restore.claim=old --is-upgrade",
            "only `helm install` restores",
        ),
    ] {
        let error = render(&format!("--set {values}")).unwrap_err();
        assert!(error.contains(text), "{error}");
    }
}
