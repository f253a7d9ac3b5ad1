//! `move check` finds each obstacle to starting Varve while etcd still serves.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use varve_testing::skip;

use super::READY;
use super::site::Site;
use crate::common::certificates::{self, Authority};

/// A file system of 600 MB in memory.
struct Mount(PathBuf);

impl Mount {
    fn at(path: PathBuf) -> Option<Self> {
        fs::create_dir_all(&path).unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=600m,mode=700", "disk"]);
        if !mount.arg(&path).output().unwrap().status.success() {
            skip::unsupported("a mount is not permitted");
            return None;
        }
        Some(Self(path))
    }

    fn free_bytes(&self) -> u64 {
        let space = statvfs(&self.0).unwrap();
        space.f_bavail * space.f_frsize
    }

    fn leave(&self, bytes: u64) {
        let file = File::create(self.0.join("ballast")).unwrap();
        fallocate(file, FallocateFlags::empty(), 0, self.free_bytes() - bytes).unwrap();
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
#[ignore = "needs etcd"]
fn move_check_accepts_a_peer_certificate_without_a_host_only_if_san_verification_is_skipped() {
    let Some(mut site) = Site::prepare(1, &[]) else {
        return;
    };
    let authority = Authority::new(site.cluster.path(), "ca");
    let caller = authority.certify("caller", &[]);
    let url = site.cluster.members[0].peer_url().replace("http", "https");
    site.cluster.flags = certificates::flags("peer-", &authority.certify("n1", &["127.0.0.1"]));
    site.cluster.flags.extend([
        format!("--listen-peer-urls={url}"),
        format!("--initial-advertise-peer-urls={url}"),
        format!("--initial-cluster={}={url}", site.cluster.members[0].name),
    ]);
    site.start_etcd();
    site.on_host(0, "check").succeeds_with("can move");
    let calling = |files: varve_client::tls::TlsFiles| {
        format!(
            "check -- --peer-client-cert-file={} --peer-client-key-file={}",
            files.cert.unwrap().display(),
            files.key.unwrap().display()
        )
    };
    let check = calling(caller);
    site.on_host(0, &check)
        .fails_with("does not name 127.0.0.1");
    site.on_host(0, &format!("{check} --peer-skip-client-san-verification"))
        .succeeds_with("so all members need");
    let stranger = Authority::new(site.cluster.path(), "other").certify("s", &["127.0.0.1"]);
    site.on_host(0, &calling(stranger))
        .fails_with("would refuse the peer certificate");
}

#[test]
#[ignore = "needs etcd"]
fn move_copy_rejects_flags_that_varve_cannot_start_with_and_a_failed_start_keeps_etcds_files() {
    let Some(mut site) = Site::start(1, &[]) else {
        return;
    };
    fs::write(site.cluster.path().join("bad.pem"), "no key").unwrap();
    let token = "--auth-token=jwt,priv-key=bad.pem,sign-method=RS256";
    for (flag, text) in [
        (token, "bad.pem"),
        ("--log-outputs=/proc/none", "/proc/none"),
        ("--data-dir=other", "would not find etcd's files"),
        ("--force-new-cluster", "would remove the other members"),
    ] {
        site.on_host(0, &format!("copy -- {flag}")).fails_with(text);
    }
    site.decide(site.ready_copies());
    site.cluster.members[0].kill();
    site.cluster.flags.push(token.to_owned());
    site.cluster.spawn(0);
    assert!(!site.cluster.members[0].ended().success());
    assert!(site.cluster.members[0].files().join("snap/db").exists());
}

#[test]
#[ignore = "needs etcd"]
fn move_check_fails_if_etcds_member_directory_is_or_has_a_mount_point() {
    for below in ["", "snap"] {
        let Some(mut site) = Site::prepare(1, &[]) else {
            return;
        };
        let Some(_mount) = Mount::at(site.cluster.members[0].files().join(below)) else {
            return;
        };
        site.start_etcd();
        site.on_host(0, "check").fails_with("is a mount point");
        site.ctl("put still 1");
    }
}

#[test]
#[ignore = "needs etcd"]
fn the_check_and_a_ready_copy_fail_if_varve_would_exceed_the_quota_that_etcd_keeps() {
    let flags = [
        "--quota-backend-bytes=1500000",
        "--auto-compaction-retention=10h",
    ];
    let Some(site) = Site::start(1, &flags) else {
        return;
    };
    site.on_host(0, "check").succeeds_with("can move");
    let copy = site.copy(0);
    copy.wait_for(READY);
    // Varve counts a key for its history too, and etcd has it only once.
    for number in 0..52 {
        site.ctl(&format!("put {number}{} 1", "k".repeat(15_500)));
    }
    copy.fails_with("would soon refuse writes");
    site.on_host(0, "check")
        .fails_with("would soon refuse writes");
    site.on_host(0, "check -- --early-compaction")
        .succeeds_with("may be compacted early");
    site.ctl("put still 1");
}

#[test]
#[ignore = "needs etcd"]
fn move_copy_fails_and_removes_its_copy_of_etcds_data_when_the_disk_is_nearly_full() {
    let Some(mut site) = Site::prepare(1, &[]) else {
        return;
    };
    let Some(mount) = Mount::at(site.cluster.members[0].data_dir.clone()) else {
        return;
    };
    site.start_etcd();
    let copy = site.copy(0);
    copy.wait_for(READY);
    mount.leave(100_000_000);
    copy.fails_with("The copy has been removed");
    assert_eq!(
        fs::read_dir(mount.0.join("member.move")).unwrap().count(),
        1
    );
    site.copy(0).fails_with("the copy needs");
    site.ctl("put still 1");
}
