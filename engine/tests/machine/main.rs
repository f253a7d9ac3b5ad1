//! Stores on real disks: large ones, and on other file systems. Only `.ci/slow` runs these tests.

mod disk_quota;
mod file_systems;
#[path = "../../src/disk/forbid.rs"]
mod forbid;
mod free_space;
mod large_values;
mod loop_disk;
mod memory_limits;
mod scale;
