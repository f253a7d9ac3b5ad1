//! Installations and updates of the package, which must keep the node's data directory.

use crate::network::Network;
use crate::{assert_has, network, on_host};

/// Builds `old.deb`, which has the settings of release 0.4.0.
const BUILD_OLD_PACKAGE: &str = r#"dpkg-deb --raw-extract varve_*.deb old; cd old; rm DEBIAN/preinst usr/bin/varve
    sed '/^VARVE_/d; /^#ETCD_NAME/,/^$/s/^#//' usr/share/varve/etcd.conf >etc/etcd/etcd.conf
    echo /etc/etcd/etcd.conf >DEBIAN/conffiles; dpkg-deb -Znone --build . ../old.deb"#;
const DROP_IN: &str = r#"mkdir /etc/systemd/system/etcd.service.d
    printf "[Service]\nEnvironment=ETCD_DATA_DIR=/var/lib/etcd/main\nSystemCallFilter=~@ipc @resources\n" >/etc/systemd/system/etcd.service.d/override.conf"#;

/// Installs a package on a host, runs `edit`, and returns the data directories after a write.
fn install(network: &Network, host: u8, package: &str, edit: &str) -> String {
    network.run(&format!(
        "scp -r {package} 10.0.0.{host}:
         ssh 10.0.0.{host} 'set -e; dpkg -i {package} </dev/null; {edit}
             systemctl daemon-reload; systemctl start etcd; varvectl put foo bar' >/dev/null
         ssh 10.0.0.{host} ls /var/lib/etcd"
    ))
}

#[test]
#[ignore = "slow"]
fn a_drop_in_sets_the_data_directory_but_an_update_never_changes_the_one_in_use() {
    let Some(mut network) = network(1) else {
        return;
    };
    assert_eq!(install(&network, 1, "varve_*.deb", DROP_IN), "main\n");
    network.run(BUILD_OLD_PACKAGE);
    for (edit, folder) in [
        (DROP_IN, "default.etcd\n"),
        ("sed -i s,/default.etcd,/own, /etc/etcd/etcd.conf", "own\n"),
        (
            &format!("{DROP_IN}; sed -i /DATA_DIR/d /etc/etcd/etcd.conf"),
            "main\n",
        ),
        ("echo ETCD_NAME=n1 >/etc/etcd/etcd.conf", "n1.etcd\n"),
    ] {
        network.boot(1).unwrap();
        assert_eq!(install(&network, 1, "old.deb", edit), folder);
        assert_eq!(install(&network, 1, "varve_*.deb", ""), folder);
        assert_has(
            &network.run("ssh 10.0.0.1 varvectl get foo -w fields"),
            "\"Version\" : 2",
        );
    }
}

/// Builds `etcd-server.deb`, whose purge does what Debian's does.
pub(crate) const BUILD_DEBIANS_ETCD: &str = r#"mkdir -p etcd/DEBIAN etcd/etc/default; cd etcd
    touch etc/default/etcd; echo /etc/default/etcd >DEBIAN/conffiles
    printf '%s\n' 'Package: etcd-server' 'Version: 3.4' 'Architecture: all' 'Maintainer: none' 'Description: etcd' >DEBIAN/control
    printf '%s\n' '#!/bin/sh' '[ $1 != purge ] || { userdel -f etcd; rm -rf /var/lib/etcd; }' >DEBIAN/postrm
    chmod 755 DEBIAN/postrm; dpkg-deb --build . ../etcd-server.deb"#;
/// Leaves a member with a key in the data directory of Debian's unit.
const RUN_AS_DEBIANS_ETCD: &str =
    "dpkg -i etcd-server.deb; dpkg-deb -x varve_*.deb programs; useradd -r etcd
    programs/usr/bin/etcd --name $(hostname) --data-dir /var/lib/etcd/default 2>/dev/null &
    until programs/usr/bin/varvectl put foo bar; do sleep 0.1; done; kill $!; wait $! || true
    chown -R etcd: /var/lib/etcd; echo ETCD_MAX_WALS=7 >/etc/default/etcd";

fn host_after_debians_etcd() -> Option<Network> {
    let network = network(1)?;
    network.run(BUILD_DEBIANS_ETCD);
    network.run("scp -r etcd-server.deb varve_*.deb 10.0.0.1:");
    network.run(&on_host(RUN_AS_DEBIANS_ETCD));
    network.run(&on_host(
        "apt-get install -y ./varve_*.deb; systemctl enable --now etcd",
    ));
    Some(network)
}

#[test]
#[ignore = "slow"]
fn a_member_keeps_its_name_data_user_and_settings_when_debians_etcd_is_replaced_and_purged() {
    let Some(network) = host_after_debians_etcd() else {
        return;
    };
    network.run(&on_host(
        "dpkg --purge etcd-server; varvectl put other 1; systemctl restart etcd",
    ));
    assert_eq!(network.run(&on_host("varvectl get foo")), "foo\nbar\n");
    network.run(&on_host(
        r#"grep MAX_WALS=7 /etc/default/etcd; varvectl member list | grep ", $(hostname), "
           dpkg --purge varve; test -z "$(dpkg-divert --list varve)"; test -d /var/lib/etcd/default/member"#,
    ));
}

#[test]
#[ignore = "slow"]
fn a_restore_beside_the_data_directory_is_never_ignored() {
    let Some(network) = host_after_debians_etcd() else {
        return;
    };
    network.run(&on_host(
        "varvectl snapshot save b.db; varvectl put foo later; systemctl stop etcd
         varvectl snapshot restore b.db --data-dir /var/lib/etcd/default.etcd",
    ));
    for (setting, why) in [
        ("", "either may be the data directory"),
        (
            "ETCD_DATA_DIR=/var/lib/etcd/default",
            "has a restore that has never started",
        ),
    ] {
        network.refusal(&on_host(&format!(
            "echo {setting} >/etc/default/etcd; systemctl restart etcd"
        )));
        network.until(&on_host(&format!(r#"journalctl -u etcd | grep "{why}""#)));
    }
    network.run(&on_host(
        ": >/etc/default/etcd; rm -r /var/lib/etcd/default; systemctl restart etcd",
    ));
    assert_eq!(network.run(&on_host("varvectl get foo")), "foo\nbar\n");
}

#[test]
#[ignore = "slow"]
fn the_package_restarts_and_stops_the_node_only_if_policy_rc_d_allows_it() {
    let Some(network) = network(1) else {
        return;
    };
    install(&network, 1, "varve_*.deb", "");
    // A stop, or a queued restart, changes the first or the second.
    let state = || network.run(&on_host("systemctl show -p MainPID -p Job etcd"));
    let forbid = |unit: &str| {
        network.run(&on_host(&format!(
            r##"printf "#!/bin/sh\n[ \$1 != {unit} ] || exit 101\n" >/usr/sbin/policy-rc.d
                chmod +x /usr/sbin/policy-rc.d"##
        )))
    };
    let first = state();
    forbid("etcd.service");
    for command in ["-i varve_*.deb", "--remove varve", "-i varve_*.deb"] {
        network.run(&on_host(&format!("dpkg {command}")));
        assert_eq!(state(), first, "{command}");
    }
    forbid("varve-backup.service");
    network.run(&on_host("dpkg -i varve_*.deb"));
    assert_ne!(state(), first);
    network.run(&on_host(
        "dpkg --remove varve; if systemctl is-active etcd; then exit 1; fi",
    ));
}
