//! Incremental backups with `varvectl`: `snapshot save --since`, and restores of chains.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;

use varve_protocol::{HEADER_SIZE, Request, RequestError, encode_error, opcode};

use crate::common::{Cluster, varvectl};

/// Runs `varvectl` in the directory of the cluster. Returns the output or the error.
fn run_at(cluster: &Cluster, endpoint: &str, line: &str) -> Result<String, String> {
    let mut command = varvectl();
    command.current_dir(cluster.path());
    command.args(["--endpoints", endpoint]);
    let output = command.args(line.split(' ')).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text)
    }
}

fn run(cluster: &Cluster, line: &str) -> Result<String, String> {
    run_at(cluster, &cluster.members[0].endpoint(), line)
}

fn assert_refused(cluster: &Cluster, line: &str, says: &str) {
    let error = run(cluster, line).unwrap_err();
    assert!(error.contains(says), "{line}: {error}");
    assert!(!cluster.path().join("new").exists());
}

/// Replaces the node by one that is restored with these arguments. Returns the final output of the
/// restore.
fn replace(cluster: &mut Cluster, arguments: &str) -> String {
    let member = &mut cluster.members[0];
    member.kill();
    fs::remove_dir_all(&member.data_dir).unwrap();
    let name = &member.name;
    let url = member.peer_url();
    let dir = member.data_dir.display();
    let line = format!(
        "snapshot restore {arguments} --name {name} --data-dir {dir} --initial-cluster \
         {name}={url} --initial-advertise-peer-urls {url}"
    );
    let said = run(cluster, &line).unwrap();
    cluster.spawn(0);
    cluster.wait_healthy();
    said.split_once(" of revision ").unwrap().1.to_owned()
}

#[test]
fn a_snapshot_chain_restores_keys_history_leases_and_users() {
    let mut cluster = Cluster::start(1, &[]);
    for (lines, save) in [
        (&["put a 1", "put b 1", "user add old:pw"][..], "full"),
        (&["put a 2", "del b", "compact 3"], "--since full one"),
        (&["user del old", "user add new:pw"], "--since one two"),
    ] {
        for line in lines {
            run(&cluster, line).unwrap();
        }
        let granted = run(&cluster, "lease grant 600").unwrap();
        let lease = granted.split(' ').nth(1).unwrap();
        run(&cluster, &format!("put leased v --lease={lease}")).unwrap();
        run(&cluster, &format!("snapshot save {save}")).unwrap();
    }
    run(&cluster, "snapshot save whole").unwrap();
    let status = run(&cluster, "snapshot status one -w json").unwrap();
    assert!(status.contains(r#""revision":7,"totalKey":3,"#), "{status}");
    assert!(status.contains(r#""since":4}"#), "{status}");
    let describe = |cluster: &Cluster| {
        let lines = ["get a --rev=3", "history b", "user list", "lease list"];
        let hash = run(cluster, "endpoint hashkv").unwrap();
        (hash, lines.map(|line| run(cluster, line).unwrap()))
    };
    let expected = describe(&cluster);
    run(&cluster, "put a lost").unwrap();
    let of_chain = replace(&mut cluster, "full one two --bump-revision=0");
    assert_eq!(describe(&cluster), expected);
    // The full snapshot restores the same revision and ids as the chain.
    assert_eq!(replace(&mut cluster, "whole --bump-revision=0"), of_chain);
}

#[test]
fn errors_about_incremental_snapshots_say_what_to_do() {
    let mut cluster = Cluster::start(1, &[]);
    for save in ["full", "--since full one", "--since one two"] {
        run(&cluster, "put a 1").unwrap();
        run(&cluster, &format!("snapshot save {save}")).unwrap();
    }
    let mut file = fs::read(cluster.path().join("one")).unwrap();
    fs::write(cluster.path().join("cut"), &file[..file.len() - 1]).unwrap();
    file[130] ^= 1;
    fs::write(cluster.path().join("bad"), file).unwrap();
    for (files, says) in [
        ("one", "snapshot one: it is incremental"),
        ("one full", "snapshot one: it is incremental"),
        ("full two", "snapshot two: it continues revision 3, but"),
        ("full cut two", "it is cut off"),
        ("full bad two", "snapshot bad: damaged at offset"),
    ] {
        let line = format!("snapshot restore {files} --data-dir new");
        assert_refused(&cluster, &line, says);
    }
    assert_refused(&cluster, "snapshot status bad", "damaged at offset");
    assert_refused(&cluster, "snapshot save --since cut new", "it is cut off");
    assert_refused(&cluster, "snapshot save --since one ./one", "would replace");

    replace(&mut cluster, "full --bump-revision=0");
    let save = "snapshot save --since one new";
    assert_refused(&cluster, save, "the node is behind");
    run(&cluster, "put a other").unwrap();
    assert_refused(&cluster, save, "another cluster");
    replace(&mut cluster, "full one");
    assert_refused(&cluster, save, "is compacted up to revision 1000000003");
}

#[test]
fn a_node_too_old_for_incremental_snapshots_is_reported() {
    let cluster = Cluster::start(1, &[]);
    run(&cluster, "snapshot save full").unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let older = std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().unwrap();
        let mut body = Vec::new();
        Request::SnapshotSince(Default::default()).encode(&mut body);
        let mut frame = vec![0; HEADER_SIZE + body.len()];
        socket.read_exact(&mut frame).unwrap();
        let id = u64::from_le_bytes(frame[8..16].try_into().unwrap());
        let error = RequestError::UnknownOpcode(opcode::SNAPSHOT_SINCE);
        let mut reply = Vec::new();
        encode_error(&mut reply, opcode::SNAPSHOT_SINCE, id, &(&error).into());
        socket.write_all(&reply).unwrap();
        socket
    });
    let error = run_at(&cluster, &endpoint, "snapshot save --since full new").unwrap_err();
    assert!(error.contains("upgrade it, or save a full"), "{error}");
    older.join().unwrap();
}
