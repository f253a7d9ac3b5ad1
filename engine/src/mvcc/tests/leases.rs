//! Leases and their keys.

use std::ops::ControlFlow;

use varve_types::{
    ApiError, ClusterVersion, Command, LeaseExpireRequest, LeaseGrantRequest, LeaseRevokeRequest,
    MAX_KEY_BYTES, PutRequest,
};

use super::super::CommandResponse;
use super::super::lease::commands::KeyChunk;
use super::{Bench, put};

fn grant(bench: &mut Bench, id: i64, ttl: i64) -> Result<CommandResponse, ApiError> {
    let request = LeaseGrantRequest { id, ttl };
    bench.apply(&Command::LeaseGrant(request)).result
}

fn revoke(bench: &mut Bench, id: i64) -> Result<CommandResponse, ApiError> {
    let request = LeaseRevokeRequest { id };
    bench.apply(&Command::LeaseRevoke(request)).result
}

fn attach(bench: &mut Bench, key: &str, lease: i64) {
    let with = PutRequest {
        lease,
        ..put(key, "v")
    };
    bench.put_with(with).unwrap();
}

fn keys(bench: &Bench, lease: i64) -> Vec<String> {
    let mut keys = Vec::new();
    let visit = &mut |key: &[u8]| {
        keys.push(String::from_utf8_lossy(key).into_owned());
        ControlFlow::Continue(())
    };
    bench.view().lease_keys(lease, visit).unwrap();
    keys
}

const DONE: Result<CommandResponse, ApiError> = Ok(CommandResponse::LeaseEnd { more: false });

#[test]
fn revoking_a_lease_deletes_its_keys_in_one_revision() {
    let mut bench = Bench::new();
    grant(&mut bench, 5, 60).unwrap();
    assert_eq!(bench.revision(), 1, "a grant is no change of a key");
    assert_eq!(bench.view().lease_ttl(5).unwrap(), Some(60));
    let long = "k".repeat(MAX_KEY_BYTES);
    for key in ["b", "a", "c", &long] {
        attach(&mut bench, key, 5);
    }
    bench.put("c", "detached");
    assert_eq!(keys(&bench, 5), ["a", "b", &long]);
    bench.check();
    let before = bench.revision();
    assert_eq!(revoke(&mut bench, 5), DONE);
    assert_eq!(bench.revision(), before + 1);
    assert_eq!(bench.dump(0), "c=detached");
    assert_eq!(bench.view().lease_ttl(5).unwrap(), None);
    assert_eq!(bench.view().lease_hash(), 0);
    bench.check();
}

#[test]
fn lease_errors_match_those_of_etcd() {
    let mut bench = Bench::new();
    assert_eq!(revoke(&mut bench, 5), Err(ApiError::LeaseNotFound));
    grant(&mut bench, 5, 60).unwrap();
    assert_eq!(grant(&mut bench, 5, 9), Err(ApiError::LeaseExists));
    let too_large = grant(&mut bench, 6, 9_000_000_001);
    assert_eq!(too_large, Err(ApiError::LeaseTtlTooLarge));
    grant(&mut bench, 6, 9_000_000_000).unwrap();
}

/// Gives a lease 25,000 keys, of which only the second 10,000 are adjacent.
fn attach_many(bench: &mut Bench, lease: i64) {
    for number in 0..25_000 {
        attach(bench, &format!("{number:05}"), lease);
    }
    bench.put("00007+", "other");
}

#[test]
fn all_keys_of_a_large_lease_go_in_one_revision() {
    let mut bench = Bench::new();
    grant(&mut bench, 5, 60).unwrap();
    attach_many(&mut bench, 5);
    let before = bench.revision();
    assert_eq!(revoke(&mut bench, 5), DONE);
    assert_eq!(bench.revision(), before + 1);
    assert_eq!(bench.dump(0), "00007+=other");
    assert!(bench.view().has_pieces(), "adjacent keys are deferred");
    // A lease with the same id does not inherit the deferred keys.
    grant(&mut bench, 5, 60).unwrap();
    assert_eq!(keys(&bench, 5), [""; 0]);
    bench.check();
    bench.compact_fully();
    assert_eq!(bench.view().lease_ttl(5).unwrap(), Some(60));
    bench.check();
}

#[test]
fn a_lease_that_expires_behind_a_large_one_keeps_all_its_keys_until_the_next_command() {
    let mut bench = Bench::new();
    grant(&mut bench, 5, 60).unwrap();
    grant(&mut bench, 6, 60).unwrap();
    attach_many(&mut bench, 5);
    attach(&mut bench, "y", 6);
    attach(&mut bench, "z", 6);
    let ids = vec![5, 6];
    let expire = Command::LeaseExpire(LeaseExpireRequest { term: 1, ids });
    let more = Ok(CommandResponse::LeaseEnd { more: true });
    assert_eq!(bench.apply(&expire).result, more);
    assert_eq!(bench.dump(0), "00007+=other y=v z=v");
    assert_eq!(bench.apply(&expire).result, DONE);
    assert_eq!(bench.dump(0), "00007+=other");
    bench.check();
}

#[test]
fn below_cluster_version_8_a_large_lease_is_revoked_in_several_commands() {
    let mut bench = Bench::new();
    bench.version = Some(ClusterVersion(7));
    grant(&mut bench, 5, 60).unwrap();
    grant(&mut bench, 6, 60).unwrap();
    for number in 0..10_001 {
        attach(&mut bench, &format!("{number:05}"), 5);
    }
    attach(&mut bench, "z", 6);
    let expire = Command::LeaseExpire(LeaseExpireRequest {
        term: 1,
        ids: vec![5, 6, 7],
    });
    let more = Ok(CommandResponse::LeaseEnd { more: true });
    assert_eq!(bench.apply(&expire).result, more);
    assert_eq!(bench.dump(0), "10000=v z=v");
    // The lease counts as revoked, so no keys can be added to those that remain.
    assert_eq!(bench.view().lease_ttl(5).unwrap(), None);
    let late = PutRequest {
        lease: 5,
        ..put("y", "v")
    };
    assert_eq!(bench.put_with(late), Err(ApiError::LeaseNotFound));
    bench.check();
    assert_eq!(bench.apply(&expire).result, DONE);
    assert_eq!(bench.dump(0), "");
    assert_eq!(bench.apply(&expire).result, DONE);
    bench.check();
}

#[test]
fn a_lease_with_long_keys_is_read_in_chunks_and_ends_in_one_revision() {
    for version in [ClusterVersion(7), ClusterVersion(8)] {
        let mut bench = Bench::new();
        bench.version = Some(version);
        grant(&mut bench, 5, 60).unwrap();
        for number in 0..300 {
            attach(&mut bench, &format!("{number:03}{}", "k".repeat(16_000)), 5);
        }
        let chunk = KeyChunk::read(bench.view().read(), 5, b"", 10_000).unwrap();
        assert!(chunk.keys.len() < 300);
        let before = bench.revision();
        assert_eq!(revoke(&mut bench, 5), DONE);
        assert_eq!(
            (bench.revision(), bench.dump(0)),
            (before + 1, String::new())
        );
    }
}
