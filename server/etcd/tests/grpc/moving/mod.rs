//! Tests of `varve-etcd move`, and other tests against a real etcd. The variable `ETCD` names
//! etcd's executable.

mod manual;
mod random;
mod rehearsal;
mod site;
mod switch;
mod undo;

use std::sync::atomic::{AtomicBool, Ordering};

use self::site::Site;
use crate::common::{run_to_end, run_varvectl, wait_until};

const READY: &str = "ready: ";

/// Puts a key with a new lease, and returns the lease's id.
fn put_leased_key(site: &Site) -> String {
    let granted = site.ctl("lease grant 600");
    let lease = granted.split(' ').nth(1).unwrap();
    site.ctl(&format!("put leased 1 --lease {lease}"));
    lease.to_owned()
}

#[test]
#[ignore = "needs etcd"]
fn a_migration_under_load_loses_no_write_when_its_copy_and_switch_commands_are_killed_and_rerun() {
    let Some(mut site) = Site::start(3, &[]) else {
        return;
    };
    site.ctl("put gone 1");
    for step in ["loading a snapshot", "compared", READY] {
        site.copy(0).wait_for(step);
    }
    // Delete a key and compact below, so that the other hosts' snapshots lack history that the
    // first host's copy has.
    site.ctl("del gone");
    let mut copies = vec![site.copy(0)];
    copies[0].wait_for("continuing the copy of an earlier run");
    copies[0].wait_for(READY);
    site.ctl("compact --physical 3");
    site.tool(0, "switch").fails_with("no copy is ready on n");
    copies.extend([site.copy(1), site.copy(2)]);
    copies.iter().for_each(|copy| copy.wait_for(READY));
    let lease = put_leased_key(&site);
    let watch = site.spawn_ctl("watch --prefix k --rev 3");

    let is_fenced = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let write = |number: &u32| site.try_ctl(&format!("put k{number} v")).is_ok();
        let goes_on = |_: &u32| !is_fenced.load(Ordering::Relaxed);
        let writer = scope.spawn(move || {
            (0..500)
                .take_while(goes_on)
                .filter(write)
                .collect::<Vec<_>>()
        });
        watch.wait_for("k2\n");
        drop(site.fence_without(&copies[2]));
        is_fenced.store(true, Ordering::Relaxed);
        writer.join().unwrap()
    });
    assert!(
        site.try_ctl("put late 1")
            .unwrap_err()
            .contains("corrupt cluster")
    );
    copies[1].wait_for("sealed at");
    copies.truncate(1);
    copies.extend([site.copy(1), site.copy(2)]);
    copies[1].wait_for("an earlier run has sealed the copy");
    let before = site.keys();
    site.tool(1, "switch --timeout 30s")
        .succeeds_with("this one continues");
    for (index, copy) in copies.into_iter().enumerate() {
        copy.succeeds_with("switched at");
        site.cluster.members[index].kill();
    }
    site.copy(2).succeeds_with("switched at");
    site.cluster
        .flags
        .push("--corrupt-check-time=1s".to_owned());
    site.start_varve();

    assert_eq!(site.keys(), before);
    assert!(
        site.ctl(&format!("lease timetolive {lease}"))
            .contains("TTL(600s)")
    );
    assert!(site.ctl("lease list").starts_with("found 1 leases"));
    assert!(
        site.try_ctl("get gone --rev 2")
            .unwrap_err()
            .contains("compacted")
    );
    site.ctl("put klast v");
    watch.wait_for("klast");
    assert!(
        written
            .iter()
            .all(|number| watch.output().contains(&format!("k{number}\n")))
    );
    site.tool(0, "undo").fails_with("runs Varve already");
    site.cluster.members[0].signal("TERM");
    site.on_host(0, "undo").fails_with("Varve has taken writes");

    std::fs::remove_dir_all(site.cluster.members[0].files()).unwrap();
    site.cluster.spawn(0);
    site.cluster.members[0].wait_for_log("healed: ");
    assert_eq!(site.ctl("alarm list"), "");
}

#[test]
#[ignore = "needs etcd"]
fn the_switch_aborts_if_a_host_does_not_confirm_its_copy_and_varve_then_starts_on_no_copy() {
    let Some(mut site) = Site::start(2, &[]) else {
        return;
    };
    let [first, second] = [0, 1].map(|index| site.copy(index));
    first.wait_for(READY);
    second.wait_for(READY);
    drop(site.fence_without(&second));
    first.wait_for("sealed at");
    drop((first, second));
    site.tool(0, "switch --timeout 100ms")
        .fails_with("so etcd takes writes again");
    site.ctl("put later 1");
    for (index, why) in ["the switch was undone", "no switch has sealed it"]
        .iter()
        .enumerate()
    {
        site.cluster.members[index].kill();
        site.cluster.spawn(index);
        assert!(!site.cluster.members[index].ended().success());
        site.cluster.members[index].wait_for_log(why);
    }
    site.start_etcd();
    // Compact etcd past the second copy's revision, so that this copy must start over.
    site.ctl("put later 2");
    site.ctl("compact 3");
    let copies = [0, 1].map(|index| site.copy(index));
    copies[1].wait_for("so it begins again");
    site.switch(copies);
    assert_eq!(site.ctl("get later"), "later\n2\n");
}

#[test]
#[ignore = "needs etcd"]
fn a_revision_split_into_watch_fragments_is_copied_completely() {
    let Some(mut site) = Site::start(1, &["--max-request-bytes=20000"]) else {
        return;
    };
    let copy = site.copy(0);
    copy.wait_for(READY);
    for number in 0..40 {
        site.ctl(&format!("put {number:0>16000} v"));
    }
    assert_eq!(site.ctl("del --prefix 0"), "40\n");
    site.switch([copy]);
    assert_eq!(site.keys(), "");
    assert_eq!(site.ctl("get --prefix 0 --rev 41").lines().count(), 80);
}

/// As on kubeadm's first host, the node's flags list no other member.
#[test]
fn a_host_that_missed_the_switch_from_etcd_does_not_bootstrap_a_new_cluster() {
    let top = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(top.path().join("data/member.move")).unwrap();
    let (code, said) = run_to_end(&["--data-dir=data"], top.path());
    assert!(
        code == Some(1) && said.contains("list all members"),
        "{said}"
    );
}

#[test]
#[ignore = "needs etcd"]
fn move_check_reports_each_obstacle_to_the_migration_and_changes_nothing() {
    let Some(site) = Site::start(1, &["--max-wals=3"]) else {
        return;
    };
    site.on_host(0, "check")
        .succeeds_with("no effect of --max-wals");
    let long_key = "k".repeat(17_000);
    site.ctl(&format!("put {long_key} v"));
    site.ctl(&format!("del {long_key}"));
    site.on_host(0, "check").fails_with("does not load");
    site.ctl(&format!("put {long_key} v"));
    site.ctl("member add late --learner --peer-urls http://127.0.0.1:1");
    for (flags, text) in [
        ("--proxy on", "Varve refuses the flags"),
        ("--force-new-cluster", "would remove the other members"),
    ] {
        let said = site
            .on_host(0, &format!("copy -- {flags}"))
            .fails_with("found 3 problems");
        for text in [text, "has 17000 bytes", "is a learner"] {
            assert!(said.contains(text), "{said}");
        }
    }
    assert_eq!(
        std::fs::read_dir(&site.cluster.members[0].data_dir)
            .unwrap()
            .count(),
        1
    );
}

#[test]
#[ignore = "needs etcd"]
fn move_snapshot_blocks_lease_revocation_in_etcd_and_its_file_restores_to_a_working_cluster() {
    let Some(mut site) = Site::start(3, &[]) else {
        return;
    };
    let lease = put_leased_key(&site);
    site.tool(0, "snapshot --to last.db")
        .succeeds_with("saved the last revision, 2,");
    assert!(site.try_ctl(&format!("lease revoke {lease}")).is_err());
    site.tool(0, "undo").fails_with("--snapshot-unused");
    let before = site.keys();
    let (code, said) = run_to_end(&["import", "--from", "last.db"], site.cluster.path());
    assert!(
        code == Some(1) && said.contains("--name n2 --initial-advertise-peer-urls"),
        "{said}"
    );
    for index in 0..3 {
        site.cluster.members[index].kill();
        std::fs::remove_dir_all(&site.cluster.members[index].data_dir).unwrap();
        let flags = site.cluster.identity(index).join(" ");
        site.ctl(&format!(
            "snapshot restore last.db --initial-cluster-token new {flags}"
        ));
    }
    site.start_varve();
    assert_eq!(site.keys(), before);
    site.ctl("put next 1");
    assert!(
        site.cluster.members[0]
            .data_dir
            .join("member.etcd/snap/db")
            .exists()
    );
}

#[test]
#[ignore = "needs etcd"]
fn varvectl_and_a_node_report_when_they_have_connected_to_etcd_instead_of_varve() {
    let Some(mut site) = Site::start(2, &[]) else {
        return;
    };
    let endpoint = site.cluster.members[0].endpoint();
    for command in [["get", "k"], ["endpoint", "status"]] {
        let flags = ["--endpoints", &endpoint, "--command-timeout=500ms"];
        wait_until("varvectl names etcd", || {
            format!("{:?}", run_varvectl(&[&flags[..], &command].concat())).contains("is etcd, and")
        });
    }
    site.cluster.members[1].kill();
    std::fs::remove_dir_all(site.cluster.members[1].files()).unwrap();
    site.cluster.spawn(1);
    site.cluster.members[1].wait_for_log("it is a member of etcd");
}
