//! The ten articles about etcd that Varve must fit, one test for each.
//!
//! Each transcript has the article's commands and what they print, with the article's own addresses.
//! `transcript.rs` has the rules. Downloads, installations and `kubectl` are left out.

mod machine;
mod transcript;

use transcript::follow;

#[test]
fn one_node_with_docker_compose() {
    follow("docker_compose.txt");
}

#[test]
#[ignore = "needs curl"]
fn repair_of_a_broken_member() {
    follow("repair.txt");
}

#[test]
fn database_space_exceeded() {
    follow("space_exceeded.txt");
}

#[test]
fn a_fourth_member() {
    follow("fourth_member.txt");
}

#[test]
fn first_steps_and_a_cluster_on_one_machine() {
    follow("one_machine.txt");
}

#[test]
fn storage_of_rafts_state() {
    follow("raft_storage.txt");
}

#[test]
#[ignore = "needs curl"]
fn a_cluster_with_docker() {
    follow("docker_cluster.txt");
}

#[test]
fn a_stateful_set_of_kubernetes() {
    follow("stateful_set.txt");
}

#[test]
#[ignore = "needs curl"]
fn keys_that_expire_on_time() {
    follow("ttl.txt");
}

#[test]
fn a_cluster_of_centos_7() {
    follow("centos.txt");
}
