//! Replicas with their threads, on simulated disks and a network in memory.

mod cluster;
mod common;
mod order;
#[path = "../released/mod.rs"]
mod released;
mod single;
