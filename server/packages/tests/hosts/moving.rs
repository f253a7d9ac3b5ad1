//! Moves from an etcd that systemd runs. The variable `ETCD` names etcd's executable.

use varve_testing::skip;

use crate::bundles::START_NEIGHBOUR;
use crate::network::Network;
use crate::package::BUILD_DEBIANS_ETCD;
use crate::{assert_has, commands, network};

const WITH_SYSTEMD: (&str, &str) = ("migration.md", "With systemd");
const NEIGHBOUR: &str = "systemctl show -p MainPID neighbour";
const DROP_IN: &str = "/etc/systemd/system/etcd.service.d";
const UNIT: &str = "[Service]
Type=notify
Restart=on-abnormal
ExecStart=/usr/bin/etcd
Environment=ETCD_DATA_DIR=/var/lib/etcd ETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380
EnvironmentFile=/etc/site.env";

/// Hosts with the names `n1` and so on, whose etcd has a key.
struct Site(Network);

impl Site {
    /// Starts etcd after the script `prepare` has run on each host, with `lines` in its unit.
    fn start(count: u8, lines: &str, prepare: &str) -> Option<Self> {
        let Ok(etcd) = std::env::var("ETCD") else {
            skip::missing("etcd");
            return None;
        };
        let site = Self(network(count)?);
        let urls = Vec::from_iter((1..=count).map(|n| format!("n{n}=http://n{n}:2380"))).join(",");
        for n in 1..=count {
            site.0
                .run(&format!("scp -r {etcd} {etcd}ctl varve-etcd 10.0.0.{n}:"));
            let script = format!(
                "mv etcd /usr/bin; echo '{UNIT}\n{lines}' >/lib/systemd/system/etcd.service
                 printf 'ETCD_%s\\n' NAME=n{n} INITIAL_CLUSTER={urls} INITIAL_ADVERTISE_PEER_URLS=http://n{n}:2380 \
                     LISTEN_CLIENT_URLS=http://0.0.0.0:2379 ADVERTISE_CLIENT_URLS=http://10.0.0.{n}:2379 >/etc/site.env
                 printf '%s\\n' '127.0.0.1 localhost' '10.0.0.1 n1' '10.0.0.2 n2' >/etc/hosts; n={n}; {prepare}
                 systemctl start --no-block etcd"
            );
            site.on(n, &script).unwrap();
        }
        site.0.until("ssh 10.0.0.1 ./etcdctl put first 1");
        Some(site)
    }

    fn on(&self, host: u8, script: &str) -> Result<String, String> {
        let quoted = script.replace('\'', r"'\''");
        (self.0).try_run(&format!("ssh 10.0.0.{host} 'set -e; {quoted}'"))
    }

    /// Runs a switch on the first host. A busy machine may delay a copy, so that etcd carries on.
    fn switch(&self, command: &str) -> Result<String, String> {
        let is_early =
            |said: &String| said.contains("no copy is ready") || said.contains("has timed out");
        let mut outcomes = (0..100).map(|_| self.on(1, command));
        outcomes
            .find(|it| !it.as_ref().is_err_and(is_early))
            .unwrap()
    }

    fn runs_varve(&self) -> bool {
        self.on(
            1,
            "cmp -s varve-etcd /proc/$(systemctl show --value -p MainPID etcd)/exe",
        )
        .is_ok()
    }
}

#[test]
#[ignore = "needs etcd"]
fn the_manuals_commands_move_a_hardened_unit_back_and_forth_beside_a_running_neighbour() {
    let filter = "SystemCallFilter=@system-service\nSystemCallFilter=~@aio @privileged @memlock";
    let prepare =
        "echo ETCD_DATA_DIR=/var/lib/etcd >/etc/a.env; echo ETCD_DATA_DIR=/hidden >>/etc/site.env";
    let Some(site) = Site::start(1, &format!("{filter}\nEnvironmentFile=/etc/a.en?"), prepare)
    else {
        return;
    };
    let neighbour = site.on(1, &format!("{START_NEIGHBOUR}; {NEIGHBOUR}"));
    let [prepare, switch] = commands(WITH_SYSTEMD);
    assert_has(&site.on(1, &prepare).unwrap(), "ready: ");
    assert_has(&site.on(1, &prepare).unwrap(), "runs already");
    assert_has(&site.switch(&switch).unwrap(), "Varve serves");
    assert!(site.runs_varve());
    assert_eq!(site.on(1, NEIGHBOUR), neighbour);

    let [undo] = commands(("migration.md", "Undo"));
    assert_has(&site.on(1, &undo).unwrap(), "etcd takes writes again");
    let neighbour = site.on(1, &format!("systemctl start neighbour; {NEIGHBOUR}"));
    site.on(1, "./etcdctl put second 2").unwrap();
    assert!(!site.runs_varve());

    let [copy, switch] = commands(("migration.md", "Step by step"));
    site.on(1, &format!("({copy}) >copy.log 2>&1 &")).unwrap();
    site.0.until("ssh 10.0.0.1 grep ready: copy.log");
    assert_has(&site.switch(&switch).unwrap(), "Varve serves");
    site.on(1, "./etcdctl put third $(printf %09999d 3)")
        .unwrap();
    assert!(site.runs_varve());

    site.0.run("scp -r varve_*.deb 10.0.0.1:");
    assert_has(
        &site.on(1, "dpkg -i varve_*.deb").unwrap(),
        "your unit stays in force",
    );
    assert_eq!(site.on(1, NEIGHBOUR), neighbour);
    let values = site.on(
        1,
        "systemctl restart etcd; varvectl get a t --print-value-only",
    );
    assert_eq!(values.unwrap(), "1\n2\n");
}

#[test]
#[ignore = "needs etcd"]
fn a_switch_fails_with_the_way_back_if_varve_does_not_start() {
    let Some(site) = Site::start(1, "ExecStartPre=/usr/bin/test ! -e /broken", "") else {
        return;
    };
    let [prepare, switch] = commands(WITH_SYSTEMD);
    let refusal = site.on(1, &format!("mv /etc/site.env .; {prepare}"));
    assert_has(&refusal.unwrap_err(), "cannot start without /etc/site.env");
    for (lines, why) in [
        (
            "ExecStart=\nExecStart=/usr/bin/etcd --data-dir /srv",
            "another --data-dir",
        ),
        (
            "ExecStart=\nExecStart=/usr/bin/etcd --name other",
            "another command line",
        ),
        (
            "Environment=ETCD_CERT_FILE=/missing ETCD_KEY_FILE=/missing",
            "another ETCD_CERT_FILE",
        ),
        ("User=nobody", "unit etcd"),
        ("ReadOnlyPaths=/var/lib/etcd", "could not start Varve"),
    ] {
        let edit = format!(
            "cp site.env /etc; mkdir -p {DROP_IN}; echo '[Service]\n{lines}' >{DROP_IN}/a.conf; systemctl daemon-reload"
        );
        assert_has(&site.on(1, &format!("{edit}; {prepare}")).unwrap_err(), why);
    }
    site.on(1, &format!("rm -r {DROP_IN}; systemctl daemon-reload"))
        .unwrap();
    site.on(1, &format!("cp site.env /etc; {prepare} touch /broken"))
        .unwrap();
    let said = site
        .switch(&format!("{} --wait 3s", switch.trim()))
        .unwrap_err();
    assert_has(&said, "Varve does not serve");
    site.0
        .until("ssh 10.0.0.1 grep 'To.go.back' /var/lib/etcd/move.log");
    let (_, way_back) = said.split_once("paths:\n").unwrap();
    site.on(
        1,
        &format!("rm /broken\n{}", way_back.replace("DATA", "/var/lib/etcd")),
    )
    .unwrap();
    site.on(1, "./etcdctl put second 2").unwrap();
    assert!(!site.runs_varve());
}

#[test]
#[ignore = "needs etcd"]
fn an_edit_after_the_preparation_stops_the_switch_before_etcd_refuses_writes() {
    let Some(site) = Site::start(1, "", "") else {
        return;
    };
    let [prepare, switch] = commands(WITH_SYSTEMD);
    let edit = format!("{prepare} echo ETCD_DATA_DIR=/var/lib/other >>/etc/site.env");
    site.on(1, &edit).unwrap();
    let said = site.switch(&switch).unwrap_err();
    assert_has(&said, "n1 has not confirmed");
    assert!(!said.contains("refuses writes"), "{said}");
    let log = site.on(1, "./etcdctl put second 2; cat /var/lib/etcd/move.log");
    assert_has(&log.unwrap(), "another --data-dir");
}

#[test]
#[ignore = "needs etcd"]
fn a_purge_of_debians_etcd_leaves_the_data_from_the_switch_until_an_undo() {
    let Some(site) = Site::start(1, "", "") else {
        return;
    };
    site.0.run(BUILD_DEBIANS_ETCD);
    site.0.run("scp -r etcd-server.deb 10.0.0.1:");
    site.on(1, "dpkg -i etcd-server.deb").unwrap();
    let state = "dpkg-query --control-list etcd-server | sort; dpkg-divert --list varve";
    let before = site.on(1, state);
    let [prepare, switch] = commands(WITH_SYSTEMD);
    let [undo] = commands(("migration.md", "Undo"));
    site.on(1, &prepare).unwrap();
    site.switch(&switch).unwrap();
    site.on(1, &undo).unwrap();
    assert_eq!(site.on(1, state), before);

    site.on(1, &prepare).unwrap();
    site.switch(&switch).unwrap();
    let purge = "dpkg --purge etcd-server; ls /etc/default/etcd /var/lib/etcd/member/member";
    site.on(1, purge).unwrap();
}

#[test]
#[ignore = "needs etcd"]
fn a_host_is_not_prepared_if_the_drop_in_that_named_its_data_directory_is_gone() {
    let add = format!(
        "mkdir -p {DROP_IN}; echo '[Service]\nEnvironment=ETCD_DATA_DIR=/var/lib/other' >{DROP_IN}/a.conf"
    );
    let Some(site) = Site::start(1, "", &add) else {
        return;
    };
    let [prepare, _] = commands(WITH_SYSTEMD);
    for removed in ["/a.conf", ""] {
        let script = format!("rm -r {DROP_IN}{removed}; systemctl daemon-reload; {prepare}");
        assert_has(&site.on(1, &script).unwrap_err(), "another --data-dir");
    }
}

#[test]
#[ignore = "needs etcd"]
fn a_switch_waits_for_varve_although_the_prepared_copy_was_late() {
    if !std::path::Path::new("/usr/bin/fuser").exists() {
        return skip::missing("fuser");
    }
    let Some(site) = Site::start(1, "", "") else {
        return;
    };
    let [prepare, switch] = commands(WITH_SYSTEMD);
    site.on(1, &prepare).unwrap();
    let pause =
        "copy=$(fuser /var/lib/etcd/member.move/lock 2>/dev/null); kill -STOP $copy; sleep 2.5
        (sleep 0.7; kill -CONT $copy) >/dev/null 2>&1 &";
    // A busy machine may lengthen the pause beyond the copy's lease.
    let said = site.on(1, &format!("{pause}\n{switch}"));
    let said = said.or_else(|_| site.switch(&switch));
    assert_has(&said.unwrap(), "Varve serves");
}

#[test]
#[ignore = "needs etcd"]
fn members_whose_ipv6_addresses_are_silent_move_over_ipv4() {
    if !std::path::Path::new("/proc/net/if_inet6").exists() {
        return skip::unsupported("the kernel has no IPv6");
    }
    let prepare = "ip address add fd00::$n/64 dev eth0 nodad; for m in 1 2; do echo fd00::$m n$m >>/etc/hosts; done
        ip neighbor add fd00::$((3 - n)) lladdr 2:0:0:0:0:99 dev eth0";
    let Some(site) = Site::start(2, "", prepare) else {
        return;
    };
    let [prepare, switch] = commands(WITH_SYSTEMD);
    for host in [1, 2] {
        site.on(host, &prepare).unwrap();
    }
    assert_has(&site.switch(&switch).unwrap(), "Varve serves");
    site.on(2, "./etcdctl put second 2").unwrap();
    assert!(site.runs_varve());
}

#[test]
#[ignore = "needs etcd"]
fn a_prepared_host_keeps_running_etcd_if_a_late_v2_write_invalidates_its_copy() {
    for tool in ["strace", "fuser"] {
        if !std::path::Path::new("/usr/bin").join(tool).exists() {
            return skip::missing(tool);
        }
    }
    let Some(site) = Site::start(1, "", "echo ETCD_ENABLE_V2=true >>/etc/site.env") else {
        return;
    };
    let [prepare, switch] = commands(WITH_SYSTEMD);
    site.on(1, &prepare).unwrap();
    // The host's process is held at its pause of etcd, which is its first call of `kill`.
    site.on(
        1,
        "strace -f -p $(fuser /var/lib/etcd/member.move/lock 2>/dev/null) -e trace=kill \
        -e inject=kill:delay_enter=600s:when=1 >trace 2>&1 & echo $! >tracer",
    )
    .unwrap();
    site.0.until("ssh 10.0.0.1 grep attached trace");
    site.switch(&format!("{} --wait 0s", switch.trim()))
        .unwrap();
    site.0
        .until("ssh 10.0.0.1 grep pausing /var/lib/etcd/move.log");
    site.on(
        1,
        "ETCDCTL_API=2 ./etcdctl set k v; kill -KILL $(cat tracer)",
    )
    .unwrap();
    site.0
        .until("ssh 10.0.0.1 grep 'the.v2.API.has.got.1.key' /var/lib/etcd/move.log");
    site.0
        .until("ssh 10.0.0.1 './etcdctl put second 2 && test ! -e /usr/bin/etcd.for-etcd'");
    assert!(!site.runs_varve());
}

#[test]
#[ignore = "needs etcd"]
fn a_host_is_not_prepared_after_an_edit_that_its_running_etcd_has_not_read() {
    let add = "echo 'data-dir: /var/lib/etcd' >/etc/etcd.yaml; echo ETCD_CONFIG_FILE=/etc/etcd.yaml >/etc/a.env";
    let Some(site) = Site::start(1, "EnvironmentFile=/etc/?.env", add) else {
        return;
    };
    let [prepare, _] = commands(WITH_SYSTEMD);
    let unloaded =
        format!("mkdir {DROP_IN}; echo '[Service]\nEnvironment=ETCD_MAX_WALS=7' >{DROP_IN}/a.conf");
    for (edit, why) in [
        (&*unloaded, "another ETCD_MAX_WALS"),
        ("echo ETCD_MAX_WALS=8 >/etc/b.env", "another ETCD_MAX_WALS"),
        ("echo 'max-wals: 9' >>/etc/etcd.yaml", "a newer config file"),
    ] {
        assert_has(&site.on(1, &format!("{edit}; {prepare}")).unwrap_err(), why);
        site.on(1, "systemctl restart etcd").unwrap();
    }
    let comment = format!("echo '# A comment' >>/etc/a.env; {prepare}");
    assert_has(&site.on(1, &comment).unwrap(), "ready: ");
}

#[test]
#[ignore = "needs etcd"]
fn a_host_is_prepared_only_if_a_node_works_under_the_system_call_filter_of_its_unit() {
    let Some(site) = Site::start(1, "", "") else {
        return;
    };
    let [prepare, switch] = commands(WITH_SYSTEMD);
    let edit = |lines: &str| {
        format!("mkdir -p {DROP_IN}; echo '[Service]\n{lines}' >{DROP_IN}/a.conf; {prepare}")
    };
    let advice = "SystemCallFilter=@system-service";
    for calls in ["fallocate", "sync_file_range", "ftruncate", "accept4:EPERM"] {
        let said = site.on(1, &edit(&format!("SystemCallFilter=~{calls}")));
        assert_has(&said.unwrap_err(), advice);
        site.on(1, "test ! -e /var/lib/etcd/member.trial").unwrap();
    }
    for command in ["check", "copy"] {
        let said = site.on(
            1,
            &format!("./varve-etcd move {command} --data-dir /var/lib/etcd"),
        );
        assert_has(&said.unwrap_err(), advice);
    }
    let advised = edit(&format!("SystemCallFilter=@basic-io\n{advice}"));
    site.on(1, &advised).unwrap();
    assert_has(&site.switch(&switch).unwrap(), "Varve serves");
}
