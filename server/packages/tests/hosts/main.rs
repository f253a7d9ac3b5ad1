//! Follows `deploy.md` on hosts with the Debian package and real systemd.

mod network;

use std::process::Command;

use varve_testing::{programs, skip};

use crate::network::Network;

const PAGE: &str = include_str!("../../../docs/deploy.md");
const TOOL: &str = env!("CARGO_BIN_EXE_varve-package");
const PROCESSES: &str = "for n in 1 2 3; do ssh 10.0.0.$n systemctl show -p MainPID etcd; done";

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

/// Returns the command blocks of `deploy.md`.
fn scripts() -> [&'static str; 5] {
    let blocks = PAGE.split("```sh\n").skip(1);
    let scripts = blocks.map(|block| block.split_once("```").unwrap().0);
    Vec::from_iter(scripts).try_into().unwrap()
}

fn network() -> Option<Network> {
    let binaries = programs::build(&["varve", "varve-etcd", "varvectl"], &[]);
    let mut network = Network::new(&binaries.join("varvectl"))?;
    if let Err(why) = network.boot(1) {
        skip::unsupported(&format!(
            "systemd does not start in a container: {}",
            why.trim()
        ));
        return None;
    }
    (2..=4).for_each(|number| network.boot(number).unwrap());
    let mut tool = Command::new(TOOL);
    tool.args(["deb", "--binaries"]).arg(binaries);
    assert!(
        tool.arg("--output")
            .arg(network.folder())
            .status()
            .unwrap()
            .success()
    );
    Some(network)
}

/// Makes typical operator mistakes, and checks that each error message names the mistake. Leaves no
/// node on the hosts.
fn make_mistakes(network: &Network) {
    let of_etcd = "/var/lib/etcd/default/member";
    network.run(&format!(
        "ssh 10.0.0.1 'mkdir -p {of_etcd}/snap; touch {of_etcd}/snap/db'"
    ));
    network.run("scp -r varve_*.deb cluster/n1 cluster/n2 10.0.0.1:; ssh 10.0.0.1 'apt-get install -y ./varve_*.deb'");
    let refusal = |line: &str| {
        network
            .try_run(&format!("ssh 10.0.0.1 '{line}'"))
            .unwrap_err()
    };
    assert_has(
        &refusal("set -a; . /etc/etcd/etcd.conf; timeout 60 etcd"),
        "it belongs to etcd",
    );
    network.run("ssh 10.0.0.1 rm -r /var/lib/etcd");

    let install = "varvectl bundle install n1";
    assert_has(
        &refusal("varvectl bundle install n2"),
        "n2 at 10.0.0.2:2380, which is no address",
    );
    let library = "$(echo /usr/lib/*/faketime/libfaketime.so.1)";
    if network.try_run(&format!("test -e {library}")).is_ok() {
        let late = format!("LD_PRELOAD={library} FAKETIME=-2h {install}");
        assert_has(&refusal(&late), "correct the clock");
    } else {
        skip::missing("libfaketime");
    }
    let started = format!("systemctl start etcd && {install}");
    assert_has(&refusal(&started), "default.etcd has the data of a node");
    network.run(
        "ssh 10.0.0.1 'test ! -e /etc/etcd/bundle && systemctl stop etcd && rm -r /var/lib/etcd/*'",
    );

    let elsewhere = format!(
        "mkdir -p /srv/data/member; echo ETCD_DATA_DIR=/srv/data >/etc/default/etcd; {install}"
    );
    assert_has(&refusal(&elsewhere), "/srv/data has the data of a node");

    let wrong_setting = format!("echo ETCD_HEARTBEAT_INTERVAL=soon >/etc/default/etcd; {install}");
    assert_has(&refusal(&wrong_setting), "ETCD_HEARTBEAT_INTERVAL");
    network.run("ssh 10.0.0.1 rm /etc/default/etcd; ssh 10.0.0.2 ip route add blackhole 10.0.0.1");
    assert_has(&refusal(install), "https://10.0.0.2:2380 does not answer");
    network.run("ssh 10.0.0.1 systemctl stop etcd; ssh 10.0.0.2 ip route delete 10.0.0.1");
}

#[test]
#[ignore = "slow"]
fn the_documented_commands_create_grow_and_repair_a_cluster_and_renew_its_certificates() {
    let Some(mut network) = network() else { return };
    let [create, install, use_it, add, renew] = scripts();
    network.run(create);
    make_mistakes(&network);
    let installed = network.run(install);
    assert_has(
        &installed,
        "n1 waits for https://10.0.0.2:2380, https://10.0.0.3:2380",
    );
    assert_has(&installed, "n3 serves cluster");
    network.run("for n in 1 2; do ssh 10.0.0.$n varvectl bundle install n$n; done");
    assert_eq!(network.run(use_it).matches("is healthy").count(), 3);
    let stranger = "varvectl --endpoints https://10.0.0.1:2379 --cacert cluster/ca.pem --command-timeout 1s get foo";
    assert_has(
        &network.try_run(stranger).unwrap_err(),
        "requires a certificate",
    );

    let before = network.run(PROCESSES);
    assert_eq!(network.run(create), "cluster is up to date.\n");
    let again = network.run("for n in 1 2 3; do ssh 10.0.0.$n varvectl bundle install n$n; done");
    assert!(
        again.lines().all(|line| line.contains("serves cluster")),
        "{again}"
    );
    assert_eq!(network.run(PROCESSES), before);

    let has_value = |network: &Network, number: u8| {
        let get = format!(
            "ETCDCTL_ENDPOINTS=https://10.0.0.{number}:2379 varvectl get foo --consistency s"
        );
        assert_eq!(
            network.run(&format!(". cluster/client.env; {get}")),
            "foo\nbar\n"
        );
    };
    network.boot(2).unwrap();
    network.run(&install.replace("1 2 3", "2"));
    has_value(&network, 2);

    assert_has(&network.run(add), "n4 serves cluster");
    has_value(&network, 4);
    let members = network.run(". cluster/client.env; varvectl member list");
    assert_eq!(
        members.lines().filter(|it| it.ends_with(", false")).count(),
        4
    );

    let before = network.run(PROCESSES);
    assert_eq!(
        network
            .run(renew)
            .matches("installed /etc/etcd/bundle/member.pem")
            .count(),
        4
    );
    assert_eq!(network.run(PROCESSES), before);
    has_value(&network, 1);

    let install = "ssh 10.0.0.1 varvectl bundle install n1";
    network.run("ssh 10.0.0.4 ip route add blackhole 10.0.0.1");
    assert_has(
        &network.try_run(install).unwrap_err(),
        "https://10.0.0.4:2380 does not answer",
    );
    network.run(&format!(
        "{} --dir other; scp -r other/n1 10.0.0.1:",
        create.trim()
    ));
    assert_has(
        &network.try_run(install).unwrap_err(),
        "another certificate authority",
    );
    has_value(&network, 1);
}
