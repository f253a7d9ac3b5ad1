//! A build refuses the stores of builds with other pages. `.ci/light` also runs these tests with large
//! pages.

use std::collections::BTreeMap;
use std::fs;

use flate2::read::GzDecoder;
use tar::Archive;
use varve_engine::backend::BackendError;
use varve_engine::btree::inspect::Inspector;
use varve_engine::btree::page::PAGE_BYTES;
use varve_engine::db::{DbError, Kv, Options};
use varve_engine::disk::{Disk, OpenMode, SimDisk};

use crate::{new_disk, open, path};

/// Returns the disk of a store with pages of `page_bytes`, which has only one meta page left.
fn with_meta_page(page_bytes: usize, number: usize) -> SimDisk {
    let own = new_disk(false);
    drop(open(&own).unwrap());
    let mut sector = [0; 512];
    let file = own.open(path(), OpenMode::Existing).unwrap();
    file.read_exact_at(&mut sector, (number * PAGE_BYTES) as u64)
        .unwrap();
    sector[12..16].copy_from_slice(&(page_bytes as u32).to_le_bytes());
    let crc = crc32c::crc32c(&sector[..508]);
    sector[508..].copy_from_slice(&crc.to_le_bytes());

    let disk = new_disk(true);
    let file = disk.open(path(), OpenMode::Create).unwrap();
    file.allocate(0, 256 << 10).unwrap();
    file.write_at(&sector, (number * page_bytes) as u64)
        .unwrap();
    disk
}

#[test]
fn a_store_with_other_pages_is_refused_without_a_write_even_if_one_meta_page_is_lost() {
    for kib in [4, 8, 16, 32]
        .into_iter()
        .filter(|kib| kib << 10 != PAGE_BYTES)
    {
        for number in 0..2 {
            let disk = with_meta_page(kib << 10, number);
            let operations = disk.op_count();
            for error in [open(&disk).err(), Inspector::open(&disk, path()).err()] {
                let error = error.expect("refused");
                assert!(!error.is_damage());
                let text = error.to_string();
                let start = format!("/data/store: the store has pages of {kib} KiB");
                assert!(text.starts_with(&start), "{text}");
                assert!(text.contains(&format!("VARVE_PAGE_KIB={kib}.")), "{text}");
            }
            assert_eq!(disk.op_count(), operations);
        }
    }
}

#[test]
fn the_store_of_a_release_opens_only_with_pages_of_4_kib() {
    let folder = tempfile::tempdir().unwrap();
    let fixture = include_bytes!("../released/store-4.tar.gz");
    Archive::new(GzDecoder::new(&fixture[..]))
        .unpack(&folder)
        .unwrap();
    let store = folder.path().join("kv");
    let contents = || {
        let log = fs::read_dir(store.join("wal")).unwrap();
        let files = log
            .map(|it| it.unwrap().path())
            .chain([store.join("tree.btree")]);
        BTreeMap::from_iter(files.map(|file| (file.clone(), fs::read(file).unwrap())))
    };
    let before = contents();
    match Kv::open(&store, Options::default()) {
        Ok(_) => assert_eq!(PAGE_BYTES, 4096),
        Err(DbError::Backend(BackendError::PageSize { page_bytes, .. })) => {
            assert_eq!(page_bytes, 4096);
            assert_ne!(PAGE_BYTES, 4096);
            assert!(contents() == before);
        }
        Err(other) => panic!("{other}"),
    }
}
