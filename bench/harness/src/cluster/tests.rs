use super::*;

/// Returns a cluster whose members only sleep.
fn sleepers(count: usize) -> LocalCluster {
    let mut cluster = LocalCluster::new(tempfile::tempdir().unwrap(), Network::default());
    cluster.add_members(count).unwrap();
    for index in 0..count {
        let mut command = cluster.command(index, Path::new("sleep"));
        command.arg("600");
        let disk = DiskModel::new(Default::default(), Writes::ByFlags);
        cluster.launch(index, command, disk).unwrap();
    }
    cluster
}

#[tokio::test]
async fn the_repair_of_a_kill_restarts_only_the_killed_members() {
    let mut cluster = sleepers(3);
    let kill = Fault::Kill(vec![0, 2]);
    cluster.hold(kill, Duration::ZERO).await.unwrap();
    cluster.check_alive().unwrap();
    let starts = Vec::from_iter(cluster.members.iter().map(Member::starts));
    assert_eq!(starts, [2, 1, 2]);
}

#[tokio::test]
async fn a_fault_that_the_cluster_cannot_suffer_is_an_error() {
    let mut cluster = sleepers(2);
    for fault in [
        cluster.isolation(0),
        Fault::Throttle(vec![(0, 1)], 1),
        Fault::Reject(vec![(0, 1)]),
        Fault::Reset(vec![(0, 1)]),
        Fault::BlackHole(vec![(0, 1)]),
        Fault::InterfaceDown(0),
        Fault::SlowSyncs(vec![0], Duration::from_secs(1)),
        Fault::FullDisk(0),
        Fault::FrozenDisk(0),
    ] {
        assert!(cluster.inject(&fault).await.is_err(), "{fault:?}");
    }
}

#[test]
fn isolation_cuts_both_directions_of_a_members_links_and_no_others() {
    let links = vec![(1, 0), (0, 1), (1, 2), (2, 1)];
    assert_eq!(sleepers(3).isolation(1), Fault::Cut(links));
}
