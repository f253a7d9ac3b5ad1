//! The embedded database: acknowledged writes survive however the process exits; files that do not
//! belong together are rejected; writers share syncs; readers keep their revision; log and memory
//! are bounded.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use varve_engine::db::{Db, DbError, Kv, Options};
use varve_engine::disk::{Disk, SimDisk};
use varve_engine::wal::WalConfig;
use varve_engine::{backend, btree};

mod backup;
mod bounds;
mod compression;
mod crash;
mod damage;
mod footprint;
mod full_disk;
#[path = "../hooked/mod.rs"]
mod hooked;
mod known_damage;
mod load;
mod locks;
mod order;
mod paths;
mod read_only;
mod reads;
mod refusals;
mod reopen;
mod slow;
mod transactions;
mod unsynced;
mod watches;
mod writers;

fn dir() -> &'static Path {
    Path::new("/data")
}

fn wal_dir() -> &'static Path {
    Path::new("/data/wal")
}

/// Returns options that are small enough for many stores and many segments.
fn options() -> Options {
    Options {
        backend: backend::Options {
            btree: btree::Options { map_bytes: 1 << 28 },
            ..backend::Options::default()
        },
        wal: WalConfig {
            segment_bytes: 16 * 4096,
            spare_segments: 1,
            prepare_in_background: false,
        },
        ..Options::default()
    }
}

fn db_on(disk: &SimDisk) -> Result<Db, DbError> {
    db_with(disk, options())
}

fn db_with(disk: &SimDisk, options: Options) -> Result<Db, DbError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Db::open_on(&disk, dir(), options)
}

fn kv_on(disk: &SimDisk) -> Result<Kv, DbError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Kv::open_on(&disk, dir(), options())
}

fn value(db: &Db, key: &[u8]) -> Option<Vec<u8>> {
    db.get(key).unwrap().map(|kv| kv.value)
}

fn until(what: &str, is_so: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_so() {
        assert!(start.elapsed() < Duration::from_secs(30), "never {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Returns `path` and everything below it, sorted.
fn files(path: &Path) -> Vec<PathBuf> {
    let below = path.read_dir().into_iter().flatten();
    let below = below.flat_map(|entry| files(&entry.unwrap().path()));
    let mut all: Vec<_> = below.chain([path.to_owned()]).collect();
    all.sort();
    all
}

/// Runs the calling test again in a process of its own, after the shell commands `setup`. There it
/// calls `test` with an empty directory.
fn in_own_process(setup: &str, test: impl FnOnce(&Path)) {
    const DIR: &str = "VARVE_TEST_OWN_PROCESS";
    if let Some(dir) = std::env::var_os(DIR) {
        return test(Path::new(&dir));
    }
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new("sh")
        .args(["-c", &format!(r#"{setup} exec "$0" "$@""#)])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()])
        .env(DIR, dir.path())
        // Each arena of glibc takes 64 MiB of addresses, and their number depends on the machine.
        .env("MALLOC_ARENA_MAX", "1")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("ok. 1 passed"), "{output:?}");
}
