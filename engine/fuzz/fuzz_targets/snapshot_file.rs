//! Reads arbitrary bytes as a snapshot file. Reading must not panic, and verifying and
//! loading must agree.
#![no_main]

use libfuzzer_sys::fuzz_target;
use varve_engine::mvcc::fuzz::{read_increment, read_snapshot, repair};

fuzz_target!(|data: &[u8]| {
    read_snapshot(data);
    read_snapshot(&repair(data));
    read_increment(&repair(data));
});
