//! Replicas with their threads, on simulated disks and a network in memory.

mod cluster;
mod common;
mod damage;
mod full_disk;
mod order;
#[path = "../released/mod.rs"]
mod released;
mod single;
