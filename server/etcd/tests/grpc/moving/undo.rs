//! An undo that goes from host to host, while clients still reach Varve.

use std::thread::sleep;
use std::time::Duration;

use varve_types::ClusterVersion;

use super::site::{Running, Site};
use crate::common::{wait_for_version, wait_until};

/// Returns three hosts that Varve has taken over. Their logs are outside of the data directories.
fn moved() -> Option<Site> {
    let mut site = Site::prepare(3, &[])?;
    for (index, member) in site.cluster.members.iter_mut().enumerate() {
        member.extra.push(format!("--wal-dir=log{index}"));
    }
    site.start_etcd();
    site.ctl("put first 1");
    let copy = |index| site.on_host(index, &format!("copy --wal-dir=log{index}"));
    site.switch([0, 1, 2].map(copy));
    wait_until_quiet(&site);
    Some(site)
}

/// Waits until Varve's first leader has written its own log entries. `move undo` could not
/// distinguish those from client writes.
fn wait_until_quiet(site: &Site) {
    let members = &site.cluster.members;
    wait_for_version(members, ClusterVersion::NEWEST.0);
    let applied = || {
        Vec::from_iter(
            members
                .iter()
                .map(|it| it.metric("etcd_server_proposals_applied_total")),
        )
    };
    wait_until("nothing is written", || {
        let before = applied();
        sleep(Duration::from_millis(500));
        applied() == before
    });
}

fn undo(site: &Site, index: usize) -> Running {
    site.on_host(index, &format!("undo --wal-dir=log{index}"))
}

/// Rolls a stopped host back to etcd. Returns the running `move undo`, which waits for etcd's
/// quorum.
fn go_back(site: &mut Site, index: usize) -> Running {
    let undoing = undo(site, index);
    undoing.wait_for("is etcd's again");
    site.spawn_etcd(index);
    undoing
}

fn has_varves_files(site: &Site, index: usize) -> bool {
    let dir = &site.cluster.members[index].data_dir;
    let log = site.cluster.path().join(format!("log{index}/varve"));
    let is_there = dir.join("member.undo").exists();
    assert_eq!(log.exists(), is_there);
    is_there
}

#[test]
#[ignore = "needs etcd"]
fn an_uncommitted_write_on_the_last_varve_host_does_not_block_the_rollback_to_etcd() {
    let Some(mut site) = moved() else { return };
    let members = &site.cluster.members;
    let leads = |index: &usize| members[*index].metric("etcd_server_is_leader") == 1.0;
    let last = (0..3).find(leads).unwrap();
    let others = [1, 2].map(|step| (last + step) % 3);
    for index in others {
        site.cluster.members[index].signal("TERM");
    }
    let endpoint = site.cluster.members[last].endpoint();
    let late = site.spawn_ctl_at(&endpoint, "put late 1 --command-timeout=1s");
    assert!(late.end().is_err());
    site.cluster.members[last].kill();
    for undoing in others.map(|index| go_back(&mut site, index)) {
        undoing.end().unwrap();
    }
    go_back(&mut site, last).end().unwrap();
    site.ctl("put second 2");
    assert_eq!(site.ctl("get a z --print-value-only"), "1\n2\n");
    assert!((0..3).all(|index| !has_varves_files(&site, index)));
}

#[test]
#[ignore = "needs etcd"]
fn a_host_rolled_back_to_etcd_rejoins_varve_after_another_host_refuses_to_roll_back() {
    let Some(mut site) = moved() else { return };
    site.cluster.members[0].signal("TERM");
    undo(&site, 0).wait_for("is etcd's again");
    assert!(has_varves_files(&site, 0));
    wait_until("Varve writes", || site.try_ctl("put second 2").is_ok());
    site.cluster.members[1].signal("TERM");
    undo(&site, 1).fails_with("Start Varve again on all hosts");
    // Kill the third host, so that Varve has a quorum only if the first host rejoins.
    site.cluster.members[2].kill();
    site.cluster.spawn(0);
    site.cluster.spawn(1);
    wait_until("Varve writes", || site.try_ctl("put third 3").is_ok());
    assert_eq!(site.ctl("get a z --print-value-only"), "1\n2\n3\n");
}
