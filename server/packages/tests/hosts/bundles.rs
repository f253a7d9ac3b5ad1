//! Clusters from bundles, from the first day to the loss of all hosts.

use varve_testing::skip;

use crate::network::Network;
use crate::{assert_has, commands, network, on_host};

const CREATE: (&str, &str) = ("deploy.md", "Start the cluster");
/// Starts a unit that must not notice a restart of the node.
pub(crate) const START_NEIGHBOUR: &str = r#"printf "[Unit]\nRequires=etcd.service\nBindsTo=etcd.service\nAfter=etcd.service
    [Service]\nExecStart=sleep infinity\n" >/etc/systemd/system/neighbour.service; systemctl start neighbour"#;

fn processes(network: &Network, unit: &str) -> String {
    network.run(&format!(
        "for n in 1 2 3; do ssh 10.0.0.$n systemctl show -p MainPID {unit}; done"
    ))
}

/// Asserts that root on each host reads the value from the local member, without any flag for TLS.
#[track_caller]
fn assert_value(network: &Network, hosts: &str) {
    for host in hosts.split(' ') {
        let found = network.run(&format!("ssh 10.0.0.{host} varvectl get foo"));
        assert_eq!(found, "foo\nbar\n");
    }
}

/// Makes typical operator mistakes, and checks that each error message names the mistake. Leaves no
/// node on the hosts.
fn make_mistakes(network: &Network) {
    let of_etcd = "/var/lib/etcd/default/member";
    network.run(&format!(
        "ssh 10.0.0.1 'mkdir -p {of_etcd}/snap; touch {of_etcd}/snap/db'"
    ));
    network.run("scp -r varve_*.deb cluster/n1 cluster/n2 10.0.0.1:; ssh 10.0.0.1 'apt-get install -y ./varve_*.deb'");
    let refusal = |line: &str| network.refusal(&format!("ssh 10.0.0.1 '{line}'"));
    assert_has(
        &refusal("cd /var/lib/etcd; timeout 60 etcd"),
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
        "mkdir -p /srv/data/member; touch /srv/data/member/member; echo ETCD_DATA_DIR=/srv/data >/etc/default/etcd; {install}"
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
fn mistakes_are_named_and_a_second_run_changes_nothing() {
    let Some(network) = network(3) else { return };
    let [create, install, use_it] = commands(CREATE);
    network.run(&create);
    make_mistakes(&network);
    let installed = network.run(&install);
    assert_has(
        &installed,
        "n1 waits for https://10.0.0.2:2380, https://10.0.0.3:2380",
    );
    assert_has(&installed, "n3 serves cluster");
    network.run("for n in 1 2; do ssh 10.0.0.$n varvectl bundle install n$n; done");
    assert_eq!(network.run(&use_it).matches("is healthy").count(), 3);
    let stranger = "varvectl --endpoints https://10.0.0.1:2379 --cacert cluster/ca.pem --command-timeout 1s get foo";
    assert_has(&network.refusal(stranger), "requires a certificate");
    let plain = "varvectl --endpoints 10.0.0.1:2379 --command-timeout 1s get foo";
    assert_has(&network.refusal(plain), "the server uses TLS");
    let user = "ssh 10.0.0.1 runuser -u nobody -- varvectl --command-timeout 1s get foo";
    assert_has(&network.refusal(user), "run this as root");

    let before = processes(&network, "etcd");
    assert_eq!(network.run(&create), "cluster is up to date.\n");
    let again = network.run("for n in 1 2 3; do ssh 10.0.0.$n varvectl bundle install n$n; done");
    assert!(
        again.lines().all(|line| line.contains("serves cluster")),
        "{again}"
    );
    network.run("varvectl bundle create n3=10.0.0.3 n2=10.0.0.2 n1=10.0.0.1");
    network.run("sed -i 's/$/ # edited\r/' cluster/n2/member.conf");
    network.run(&install);
    assert_eq!(processes(&network, "etcd"), before);

    let install = "ssh 10.0.0.1 varvectl bundle install n1";
    network.run("ssh 10.0.0.3 ip route add blackhole 10.0.0.1");
    assert_has(
        &network.refusal(install),
        "https://10.0.0.3:2380 does not answer",
    );
    network.run(&format!(
        "{} --dir other; scp -r other/n1 10.0.0.1:",
        create.trim()
    ));
    assert_has(&network.refusal(install), "another certificate authority");
    let backup = "echo VARVECTL_ENDPOINTS=https://10.0.0.1:1 >/etc/etcd/backup.conf; systemctl start varve-backup";
    network.refusal(&format!("ssh 10.0.0.1 '{backup}'"));
    assert_value(&network, "1");

    network.run("ssh 10.0.0.3 'ip route delete 10.0.0.1; systemctl stop etcd'");
    let before = processes(&network, "etcd");
    let changed = "ssh 10.0.0.2 'cp -r n2 new; echo ETCD_MAX_WALS=7 >>new/member.conf; varvectl bundle install new'";
    network.until("ssh 10.0.0.2 varvectl get foo");
    assert_has(
        &network.refusal(changed),
        "would cost the cluster its quorum",
    );
    assert_eq!(processes(&network, "etcd"), before);

    network.run("ssh 10.0.0.1 systemctl stop etcd");
    network.until("! ssh 10.0.0.2 varvectl --command-timeout 1s get foo");
    network.until("ssh 10.0.0.2 varvectl bundle install --wait 1s n2 2>&1 | grep 'is not ready'");
}

#[test]
#[ignore = "slow"]
fn the_manuals_commands_keep_the_data_from_the_deployment_to_a_restore_after_the_loss_of_all_hosts()
{
    let Some(mut network) = network(4) else {
        return;
    };
    let [create, install, use_it] = commands(CREATE);
    network.run(&format!("{create}{install}"));
    network.until("ssh 10.0.0.1 varvectl get foo && ssh 10.0.0.2 varvectl get foo");
    network.run(&use_it);
    network.run(&format!(
        "for n in 1 2 3; do ssh 10.0.0.$n '{START_NEIGHBOUR}'; done"
    ));
    let neighbours = processes(&network, "neighbour");
    assert_value(&network, "1 2 3");

    let [users] = commands(("security.md", "Users and roles"));
    network.run(&format!(
        ". cluster/client.env; yes secrets | {{\n{users}}}"
    ));
    assert_value(&network, "1 2 3");
    let [back_up] = commands(("backups.md", "Continuous backup"));
    network.run(&back_up);

    let [add] = commands(("deploy.md", "Add a host"));
    assert_has(&network.run(&add), "n4 serves cluster");
    assert_value(&network, "1 2 3 4");

    let [upgrade] = commands(("upgrades.md", "Upgrade the members"));
    let before = processes(&network, "etcd");
    network.run(&upgrade);
    let nodes = processes(&network, "etcd");
    assert!(
        nodes
            .lines()
            .zip(before.lines())
            .all(|(new, old)| new != old)
    );
    assert_value(&network, "1 2 3 4");

    network.run("ssh 10.0.0.4 ip link set eth0 down");
    let [renew] = commands(("deploy.md", "Renew the certificates"));
    let renewed = network.run(&renew);
    assert_eq!(renewed.matches("serves cluster").count(), 3);
    network.run("for n in 1 2 3; do ssh 10.0.0.$n cat /etc/etcd/bundle/member.pem | cmp - cluster/n$n/member.pem; done");
    assert_eq!(processes(&network, "etcd"), nodes);
    assert_eq!(processes(&network, "neighbour"), neighbours);
    assert_value(&network, "1 2 3");

    network.boot(4).unwrap();
    network.run(&install.replace("1 2 3", "4"));
    assert_value(&network, "4");

    let revision =
        network.run("ssh 10.0.0.4 varvectl put late 1 -w fields | sed -n 's/^.Revision. : //p'");
    network.until(&format!(
        "ssh 10.0.0.1 'ls /var/lib/varve-backup/*/*-{}.snap'",
        revision.trim()
    ));
    network
        .run("ssh 10.0.0.1 'systemctl stop varve-backup; tar -cC /var/lib varve-backup' | tar -x");
    (1..=4).for_each(|number| network.boot(number).unwrap());
    let [restore] = commands(("recovery.md", "With bundles"));
    network.run(&restore);
    assert_value(&network, "1 2 3");
    assert_eq!(network.run("ssh 10.0.0.3 varvectl get late"), "late\n1\n");
    network.run("ssh 10.0.0.2 varvectl --user shop:secrets get shop/open | grep yes");
    network.run(
        "scp -r varve_*.deb cluster/n4 varve-backup 10.0.0.4:; ssh 10.0.0.4 dpkg -i 'varve_*.deb'",
    );
    let second = "ssh 10.0.0.4 varvectl bundle install n4 --restore varve-backup";
    assert_has(&network.refusal(second), "would start a second one");
}

#[test]
#[ignore = "slow"]
fn a_host_behind_nat_with_a_bundle_of_0_4_0_serves_and_never_starts_empty_beside_a_restore() {
    let Some(network) = network(1) else { return };
    network.run(
        "varvectl bundle create n1=10.9.0.1; rm cluster/n1/admin*
         scp -r varve_*.deb cluster/n1 10.0.0.1:; ssh 10.0.0.1 dpkg -i 'varve_*.deb'",
    );
    let install = on_host("varvectl bundle install --foreign-address --force n1");
    network.run(&install);
    network.run(&on_host(
        "varvectl put foo bar; varvectl snapshot save b.db; systemctl stop etcd; rm -r /var/lib/etcd/*
         varvectl snapshot restore b.db --data-dir /var/lib/etcd",
    ));
    assert_has(
        &network.refusal(&install),
        "would start empty in /var/lib/etcd/default.etcd",
    );
    network.run(&on_host(
        "rm -r /var/lib/etcd/*; varvectl snapshot restore b.db --data-dir /var/lib/etcd/default.etcd --name n1 \
             --initial-cluster n1=https://10.9.0.1:2380 --initial-advertise-peer-urls https://10.9.0.1:2380
         systemctl start etcd",
    ));
    assert_value(&network, "1");
    network.run("varvectl bundle create --renew; scp -r cluster/n1 10.0.0.1:");
    assert_has(
        &network.run(&install),
        "installed /etc/etcd/bundle/admin.pem",
    );
    assert_value(&network, "1");

    network.run("varvectl bundle create --dir other n1=10.9.0.1; rm other/n1/admin*; scp -r other/n1 10.0.0.1:");
    network.run(&on_host(
        "rm n1/admin*; systemctl stop etcd; rm -r /var/lib/etcd/*; echo ETCD_DATA_DIR=/srv/new/data >>/etc/etcd/etcd.conf",
    ));
    network.run(&install);
    network.run(&on_host(
        "varvectl put foo bar; test -d /srv/new/data/member",
    ));

    network.run(&on_host(
        "systemctl stop etcd; rm -r /srv/new/data/member; mkdir /srv/wal; echo ETCD_WAL_DIR=/srv/wal >>/etc/etcd/etcd.conf
         varvectl bundle install --foreign-address --restore b.db n1",
    ));
    assert_value(&network, "1");

    // A shared volume keeps its owner, and so do the files of other programs on it.
    network.run(&on_host(
        "chown root:etcd /srv/new/data; chmod 775 /srv/new/data; mkdir /srv/new/data/other; chown -R root /srv/new/data/member",
    ));
    network.run(&install);
    let owners = on_host("cd /srv/new/data; stat -c %U . other member/member");
    assert_eq!(network.run(&owners), "root\nroot\netcd\n");
    network.run(&on_host("chmod 700 /srv/new/data"));
    network.run(&install);
    assert_eq!(network.run(&owners), "etcd\nroot\netcd\n");

    // One directory lies in the other, and root's new folders are closed to others.
    for (data, wal, restore) in [
        ("a", "a/member/wal", ""),
        ("b", "b/logs/wal", ""),
        ("c/data", "c", ""),
        ("d", "d/wal", "--restore b.db"),
        ("e", "e/member/wal", "--restore b.db"),
        ("f", "f/logs/wal", "--restore b.db"),
        ("g/nodes/data", "g", "--restore b.db"),
    ] {
        network.run(&on_host(&format!(
            "systemctl stop etcd; rm -rf /srv/new /srv/nested; umask 027
             echo ETCD_DATA_DIR=/srv/nested/{data} >>/etc/etcd/etcd.conf
             echo ETCD_WAL_DIR=/srv/nested/{wal} >>/etc/etcd/etcd.conf
             varvectl bundle install --foreign-address {restore} n1; varvectl put foo bar"
        )));
    }

    // The log's empty folder does not count as data.
    network.run(&on_host(
        "systemctl stop etcd; rm -r /srv/nested; mkdir -p /srv/nested/h/logs/wal
         echo ETCD_DATA_DIR=/srv/nested/h >>/etc/etcd/etcd.conf
         echo ETCD_WAL_DIR=/srv/nested/h/logs/wal >>/etc/etcd/etcd.conf
         varvectl bundle install --foreign-address --restore b.db n1",
    ));
    assert_value(&network, "1");

    // Other programs keep their files in the log's directory, also those with names like the node's.
    network.run(&on_host(
        "systemctl stop etcd; rm -r /srv/nested /srv/wal; install -d -o etcd /srv/wal; mkdir /srv/wal/leases
         touch /srv/wal/other /srv/wal/leases/other
         echo ETCD_WAL_DIR=/srv/wal >>/etc/etcd/etcd.conf
         varvectl bundle install --foreign-address --restore b.db n1
         touch /srv/wal/app.db.wal; varvectl bundle install --foreign-address n1",
    ));
    assert_value(&network, "1");
    let owners = on_host("cd /srv/wal; stat -c %U other leases/other app.db.wal");
    assert_eq!(network.run(&owners), "root\nroot\nroot\n");

    // A restore gives the user a data directory of root in the log's directory, and a former member's files.
    let owners = network.run(&on_host(
        "systemctl stop etcd; rm -r /srv/wal; install -d -o etcd /srv/wal; mkdir /srv/wal/data
         touch /srv/wal/other /srv/wal/scrub
         varvectl snapshot restore b.db --data-dir /srv/wal/data --wal-dir /srv/wal
         cd /srv/wal; stat -c %U other scrub data data/member/member",
    ));
    assert!(owners.ends_with("root\netcd\netcd\netcd\n"), "{owners}");
}

#[test]
#[ignore = "slow"]
fn a_restore_reaches_the_data_directory_in_any_form_of_settings_or_leaves_the_node_off() {
    let Some(network) = network(1) else { return };
    network.run("varvectl bundle create n1=10.0.0.1; scp -r varve_*.deb cluster/n1 10.0.0.1:");
    network.run(&on_host(
        "dpkg -i varve_*.deb; varvectl bundle install n1; varvectl put foo bar; varvectl snapshot save b.db",
    ));
    let restore = |lines: &str, file: &str| {
        std::fs::write(
            network.folder().join("own.conf"),
            format!("[Service]\n{lines}\n"),
        )
        .unwrap();
        std::fs::write(network.folder().join("etcd.site"), file).unwrap();
        network.run("scp -r own.conf etcd.site 10.0.0.1:");
        network.try_run(&on_host(
            "systemctl stop etcd; rm -rf /var/lib/etcd/* /srv/*; install -d -o etcd /srv/top; cp etcd.site /etc
             install -D -m 644 own.conf /etc/systemd/system/etcd.service.d/own.conf
             varvectl bundle install n1 --restore b.db",
        ))
    };
    for (lines, file) in [
        (
            "EnvironmentFile=/etc/%p.sit?",
            "DAEMON_ARGS=\"--max-wals=7\n  --data-dir=/srv/data\"\n",
        ),
        (
            "Environment=ETCD_CONFIG_FILE=/etc/etcd.site",
            r#"{"data-dir": "/srv/data"}"#,
        ),
        (
            "ExecStart=\nExecStart=sh -c '. /etc/etcd.site; exec etcd'",
            "export ETCD_DATA_DIR=/srv/data",
        ),
        (
            "WorkingDirectory=/srv/top\nEnvironment='ETCD_DATA_DIR=a b'",
            "",
        ),
    ] {
        restore(lines, file).unwrap();
        assert_value(&network, "1");
    }
    let hidden = restore("BindPaths=/srv/top:/var/lib/etcd", "");
    assert_has(&hidden.unwrap_err(), "does not find it there");
    let is_off = on_host("! systemctl is-active etcd && ! systemctl is-enabled etcd");
    network.run(&is_off);

    restore("", "").unwrap();
    network.refusal(&on_host(
        "systemctl stop etcd; rm -r /var/lib/etcd/*; varvectl bundle install n1 --restore missing.db",
    ));
    network.run(&is_off);

    // Only root can pass the folder between the two directories.
    network.run(&on_host(
        "mkdir -m 700 /srv/top/closed
         varvectl snapshot restore b.db --data-dir /srv/top/closed/data --wal-dir /srv/top
         runuser -u etcd -- test -w /srv/top/closed/data/member/member",
    ));
}
