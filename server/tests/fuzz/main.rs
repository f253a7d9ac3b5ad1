//! Attacks both ports of the members of a cluster that runs in this process, with and without TLS.
//!
//! | test | input | must hold |
//! |---|---|---|
//! | `a_cluster_keeps_serving_under_attack` | anything that a member can tell from an honest message | no panic, bounded memory, every member serves and keeps acknowledged writes |
//! | `unauthenticated_clients_change_nothing_while_auth_is_enabled` | requests on the client ports, without a password | the same, and no key, member or user changes |
//! | `no_forged_message_stops_a_member` | also forged messages of members | no panic, and no member stops |
//!
//! The third test requires less, because of a limit of clusters without TLS. The ids of their
//! members are public, and a well-formed message with a plausible term proves nothing about its
//! sender. So a forged vote or acknowledgement can cost acknowledged writes, and only certificates
//! prevent that.
//!
//! `VARVE_NODE_FUZZ_SECONDS` is the time of each test, and `VARVE_NODE_FUZZ_SEED` selects other
//! inputs. The same seed repeats each attacker's inputs, but threads and clocks decide how they
//! mix. A failure prints the seed and the last inputs.

mod attacker;
mod client_port;
#[path = "../common/mod.rs"]
mod common;
mod findings;
mod honest_client;
mod http;
mod members;
mod peer_port;
mod raft_message;
mod requests;
mod tls;

use std::ops::Range;
use std::time::{Duration, Instant};

use attacker::{Attacker, Forgery};
use findings::Findings;
use honest_client::HonestClient;
use members::Members;
use tokio::task::JoinSet;

/// The maximum number of test clusters that run concurrently.
const CLUSTERS_AT_ONCE: usize = 1;
const WAL_SEGMENT_MIB: u32 = 64;
/// Default duration of each test in seconds.
const SECONDS: u64 = 5;
/// The number of attackers of each kind.
const ON_CLIENT_PORTS: u64 = 16;
const ON_PEER_PORTS: u64 = 6;
const WITH_HTTP: u64 = 4;
const WITH_TLS: u64 = 4;
/// Duration of one round of forged messages. Afterwards the cluster may never elect a leader again.
const FORGED_ROUND: Duration = Duration::from_secs(20);

fn setting(name: &str, default: u64) -> u64 {
    let text = std::env::var(name);
    text.map_or(default, |text| text.parse().expect("a number"))
}

fn time() -> Duration {
    Duration::from_secs(setting("VARVE_NODE_FUZZ_SECONDS", SECONDS))
}

fn seed() -> u64 {
    let seed = setting("VARVE_NODE_FUZZ_SEED", 1);
    println!("VARVE_NODE_FUZZ_SEED={seed}");
    seed
}

/// Starts attackers, which stop when the result is dropped. Each has its own seed.
fn attack(members: &Members, seed: u64, forgery: Forgery) -> JoinSet<()> {
    let numbers = 0..ON_CLIENT_PORTS + ON_PEER_PORTS + WITH_HTTP + WITH_TLS;
    attack_by(numbers, members, seed, forgery)
}

/// Starts the attackers with these numbers.
fn attack_by(numbers: Range<u64>, members: &Members, seed: u64, forgery: Forgery) -> JoinSet<()> {
    let mut attackers = JoinSet::new();
    for number in numbers {
        let mut attacker = Attacker::new(members, seed, number, forgery);
        let attack = async move {
            loop {
                if number < ON_CLIENT_PORTS {
                    client_port::attack(&mut attacker).await;
                } else if number < ON_CLIENT_PORTS + ON_PEER_PORTS {
                    peer_port::attack(&mut attacker).await;
                } else if number < ON_CLIENT_PORTS + ON_PEER_PORTS + WITH_HTTP {
                    http::attack(&mut attacker).await;
                } else {
                    tls::attack(&mut attacker).await;
                }
            }
        };
        attackers.spawn_on(attack, members.clients.handle());
    }
    attackers
}

#[test]
#[ignore = "slow"]
fn a_cluster_keeps_serving_under_attack() {
    let mut findings = Findings::start(seed());
    let members = Members::start();
    let honest = HonestClient::start(&members);
    let attackers = attack(&members, findings.seed, Forgery::Evident);
    let end = Instant::now() + time();
    while Instant::now() < end {
        std::thread::sleep(Duration::from_millis(100));
        findings.check(&members);
        findings.check_memory();
        honest.check();
    }
    println!("used at most {} MiB of memory", findings.most_memory_mib);
    drop(attackers);
    honest.check_all_members(&members);
    findings.check(&members);
}

#[test]
#[ignore = "slow"]
fn unauthenticated_clients_change_nothing_while_auth_is_enabled() {
    let mut findings = Findings::start(seed());
    let members = Members::start();
    members.check_users();
    let state = || {
        let node = &members.all[0].handle;
        let count = node.members().members().count();
        (node.view().revision(), node.auth().revision(), count)
    };
    let before = state();
    let clients = 0..ON_CLIENT_PORTS;
    let attackers = attack_by(clients, &members, findings.seed, Forgery::Evident);
    let end = Instant::now() + time();
    while Instant::now() < end {
        std::thread::sleep(Duration::from_millis(100));
        findings.check(&members);
        findings.check_memory();
    }
    drop(attackers);
    assert_eq!(state(), before);
}

#[test]
#[ignore = "slow"]
fn no_forged_message_stops_a_member() {
    let findings = Findings::start(seed());
    let end = Instant::now() + time();
    for round in 0.. {
        let members = Members::start();
        let _attackers = attack(&members, findings.seed + round, Forgery::Any);
        let end_of_round = end.min(Instant::now() + FORGED_ROUND);
        while Instant::now() < end_of_round {
            std::thread::sleep(Duration::from_millis(100));
            findings.check_running(&members);
        }
        if Instant::now() >= end {
            return;
        }
    }
}
