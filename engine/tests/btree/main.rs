//! The B+tree with crashes, faults, damage and concurrent readers.

use std::path::Path;

use varve_engine::backend::conformance::Traits;
use varve_engine::backend::{Backend, Result};
use varve_engine::btree::page::MAX_KEY_BYTES;
use varve_engine::btree::{Btree, Options};
use varve_engine::disk::{Disk, SimDisk};

mod address_space;
mod bulk;
mod checksums;
mod cold;
mod crash;
mod damage;
mod erasure;
mod faults;
#[path = "../hooked/mod.rs"]
mod hooked;
mod inline;
mod inspect;
mod large_pages;
#[path = "../marks/mod.rs"]
mod marks;
mod pace;
mod page_size;
mod readers;
mod repair;
mod scrub;
mod vacuum;
mod values;

const TRAITS: Traits = Traits {
    durable: true,
    max_key_bytes: MAX_KEY_BYTES,
};

fn path() -> &'static Path {
    Path::new("/data/store")
}

fn new_disk(recording: bool) -> SimDisk {
    let disk = if recording {
        SimDisk::recording()
    } else {
        SimDisk::new()
    };
    disk.set_kernel_page_bytes(64 << 10);
    let dir = path().parent().expect("a directory");
    disk.create_dir(dir).expect("a directory can be made");
    disk.sync_dir(Path::new("/"))
        .expect("directories can be synced");
    disk
}

/// Opens the store with a small address-space reservation, because tests open many stores.
fn open(disk: &SimDisk) -> Result<Btree> {
    let options = Options { map_bytes: 1 << 28 };
    Btree::open(disk, path(), options)
}

/// Runs the integrity check. Every test calls this last.
fn check(store: &dyn Backend) {
    store.check().expect("the store passes its integrity check");
}
