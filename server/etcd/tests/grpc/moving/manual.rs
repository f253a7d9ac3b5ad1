//! Runs the commands of `migration.md`, on a host whose root is a temporary folder.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use super::site::{Running, etcd_program};
use crate::common::certificates::{self, Authority};
use crate::common::{Cluster, NODE, NodeProcess, wait_until};

const MANUAL: &str = include_str!("../../../../docs/migration.md");

/// Stands in for systemd.
const SYSTEMCTL: &str = "#!/bin/sh
case $1 in
  show) echo MainPID=$(cat pid) ;;
  kill) signal=${2#--signal}; signal=${signal#=}; kill -s ${signal:-$3} $(cat pid) ;;
  stop) kill $(cat pid); flock var/lib/etcd/member/lock true ;;
  *) usr/bin/etcd $FLAGS >>n1.log 2>&1 & echo $! >pid ;;
esac
";

/// Returns the blocks of commands below a heading.
fn blocks(heading: &str) -> Vec<&'static str> {
    let (_, rest) = MANUAL.split_once(&format!("### {heading}\n")).unwrap();
    let section = rest.split("\n#").next().unwrap();
    section.split("```").skip(1).step_by(2).collect()
}

struct Host {
    cluster: Cluster,
    etcd: PathBuf,
}

impl Host {
    fn new() -> Option<Self> {
        let etcd = etcd_program()?;
        let mut cluster = Cluster::prepare(1, &[]);
        cluster.members[0]
            .extra
            .push("--data-dir=var/lib/etcd".to_owned());
        symlink(NODE, cluster.path().join("varve-etcd")).unwrap();
        let host = Self { cluster, etcd };
        fs::write(host.cluster.path().join("script"), SYSTEMCTL).unwrap();
        host.must(
            "install -D script usr/bin/systemctl; install $ETCD usr/bin; ln -s ${ETCD}ctl usr/bin",
        );
        Some(host)
    }

    fn shell(&self, script: &str) -> Running {
        let root = self.cluster.path();
        let below_root = |text: String, top| text.replace(top, &format!(".{top}"));
        let script = ["/var/", "/usr/", "/etc/"]
            .into_iter()
            .fold(script.to_owned(), below_root);
        Running::start(
            NodeProcess::command("sh")
                .args(["-ec", &format!("PATH=$PWD/usr/bin:$PATH\n{script}")])
                .current_dir(root)
                .env("ETCD", &self.etcd)
                .env("FLAGS", self.cluster.arguments_for_etcd(0).join(" "))
                .env("ETCDCTL_ENDPOINTS", self.cluster.members[0].endpoint()),
        )
    }

    #[track_caller]
    fn must(&self, script: &str) -> String {
        self.shell(script).end().unwrap()
    }

    fn repeat(&self, script: &str) {
        wait_until(script, || self.shell(script).end().is_ok());
    }

    /// Runs the manual's two command blocks for a move with systemd. The first block finishes
    /// before the switch.
    fn prepare_and_switch(&self) {
        let [prepare, switch] = blocks("With systemd")[..] else {
            panic!("two blocks")
        };
        self.shell(prepare).succeeds_with("ready: ");
        self.shell(prepare).succeeds_with("runs already");
        self.repeat(switch);
    }

    /// Runs the manual's two command blocks below `heading`: the copy, then the switch with the
    /// shell `variables` before it.
    fn follow(&self, heading: &str, variables: &str) {
        let [copy, switch] = blocks(heading)[..] else {
            panic!("{heading}")
        };
        let copy = self.shell(copy);
        copy.wait_for("ready: ");
        self.repeat(&format!("{variables}{switch}"));
        copy.succeeds_with("switched at");
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self
            .shell("fuser --kill usr/bin/etcd /var/lib/etcd/member.move/lock")
            .end();
    }
}

#[test]
#[ignore = "needs etcd"]
fn the_documented_systemd_commands_migrate_undo_and_migrate_again() {
    let Some(host) = Host::new() else { return };
    let runs_varve = || host.cluster.members[0].get("/metrics").1.contains("varve_");
    host.must("systemctl start etcd");
    host.repeat("etcdctl put first 1");
    host.prepare_and_switch();
    host.cluster.members[0].wait_for_log("took over from etcd");
    host.repeat("etcdctl get first");
    assert!(runs_varve());
    assert!(
        host.must(blocks("Undo")[0])
            .contains("etcd takes writes again")
    );
    host.must("etcdctl put second 2");
    assert!(!runs_varve());
    host.follow("Step by step", "");
    host.repeat("etcdctl put third 3");
    assert_eq!(host.must("etcdctl get a z --print-value-only"), "1\n2\n3\n");
    assert!(runs_varve());
}

#[test]
#[ignore = "needs etcd"]
fn the_documented_kubeadm_commands_migrate_a_member_with_mutual_tls() {
    let Some(mut host) = Host::new() else { return };
    let files = Authority::new(host.cluster.path(), "ca").certify("server", &["127.0.0.1"]);
    let url = format!("https://{}", host.cluster.members[0].endpoint());
    host.cluster.flags = certificates::flags("", &files);
    host.cluster
        .flags
        .extend(["listen", "advertise"].map(|it| format!("--{it}-client-urls={url}")));
    let variables: String = blocks("With kubeadm")[0]
        .split_inclusive('\n')
        .take(3)
        .collect();
    host.must(&format!(
        "{variables} mkdir -p $pki /etc/kubernetes/manifests
        cp ca.pem $pki/ca.crt; cp server-cert.pem $pki/server.crt; cp server-key.pem $pki/server.key
        echo '    image: etcd:3' >/etc/kubernetes/manifests/etcd.yaml
        echo 'echo ctr $@ >ctr.log' >usr/bin/ctr; chmod +x usr/bin/ctr
        systemctl start etcd"
    ));
    host.repeat(&format!("{variables} etcdctl put first 1"));
    host.follow("With kubeadm", &variables);
    // Do what the kubelet would do.
    let names = concat!("/varve:", env!("CARGO_PKG_VERSION"), " etcd:3\n");
    assert!(host.must("cat ctr.log").ends_with(names));
    host.cluster.spawn(0);
    host.repeat(&format!("{variables} etcdctl put second 2"));
    assert_eq!(
        host.must(&format!("{variables} etcdctl get a z --print-value-only")),
        "1\n2\n"
    );
}

#[test]
#[ignore = "needs etcd"]
fn a_host_prepared_for_migration_keeps_running_etcd_if_a_late_v2_write_invalidates_its_copy() {
    let Some(mut host) = Host::new() else { return };
    host.cluster.flags.push("--enable-v2".to_owned());
    host.must("systemctl start etcd");
    host.repeat("etcdctl put first 1");
    // A v2 write arrives just before etcd is paused.
    let late = "[ _$2 != _--signal=STOP ] || ETCDCTL_API=2 ETCDCTL_ENDPOINTS=http://$ETCDCTL_ENDPOINTS etcdctl set k v";
    host.must(&format!("sed -i '1a {late}' usr/bin/systemctl"));
    host.prepare_and_switch();
    host.repeat("grep 'the v2 API has got 1 key' /var/lib/etcd/move.log");
    host.must("etcdctl put second 2; cmp $ETCD /usr/bin/etcd");
    host.repeat("test ! -e /usr/bin/etcd.for-etcd");
}
