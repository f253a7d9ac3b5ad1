//! The scrub finds damage on the disk and names it, even if nobody reads the page. It reports
//! nothing for an intact store, whatever runs beside it.

use varve_engine::backend::{Applied, Backend, BackendError, Scrub, Space, TreeId};
use varve_engine::btree::page::PAGE_BYTES;
use varve_engine::btree::{Btree, Options};
use varve_engine::conformance::{Model, Random};
use varve_engine::disk::sim::{Fault, FaultOn};
use varve_engine::disk::{Disk, OpenMode, SimDisk};

use crate::damage::{build, bytes_of, is_damage, is_used, named_page};
use crate::hooked::HookedDisk;
use crate::{check, new_disk, open, path};

/// Runs a whole scrub pass in steps of `budget` bytes. Returns the damage found.
fn pass(store: &Btree, budget: u64) -> Vec<BackendError> {
    let mut damage = Vec::new();
    let position = &mut Vec::new();
    for _ in 0..1_000_000 {
        let step = store.scrub_step(position, budget);
        damage.extend(step.damage);
        if step.is_finished {
            return damage;
        }
    }
    panic!("the pass does not end");
}

/// Reads everything and returns the errors. All values that are returned must be correct.
fn read_all(store: &Btree, model: &Model) -> Vec<BackendError> {
    let snapshot = store.snapshot().expect("a snapshot");
    let mut errors = Vec::new();
    for (key, value) in &model.trees[1] {
        match snapshot.get(TreeId(1), key) {
            Ok(found) => assert_eq!(found.as_deref(), Some(&value[..]), "a wrong answer"),
            Err(error) => errors.push(error),
        }
    }
    errors
}

#[test]
fn two_hundred_flipped_bits_are_each_found_and_named_and_never_served() {
    let (disk, model) = build();
    let bytes = bytes_of(&disk);
    let pages = 2..bytes.len() / PAGE_BYTES;
    let used: Vec<usize> = pages.filter(|page| is_used(&disk, &model, *page)).collect();
    let mut random = Random::new(200);
    let mut by_read = 0;
    let mut by_scrub = 0;
    let mut at_open = 0;
    let mut flips = 0;
    while flips < 200 {
        let page = used[random.below(used.len())];
        let at = page * PAGE_BYTES + random.below(PAGE_BYTES);
        let (first, length) = named_page(&disk, page);
        if at >= first * PAGE_BYTES + length {
            continue; // the bytes after the end of the value are unused
        }
        flips += 1;
        let named = format!("page {first} ");
        // Half of the damage happens while the store is open, half before.
        let damaged = disk.crash_now(1);
        let flip = || {
            damaged
                .corrupt(path(), at as u64, 1 << (flips % 8))
                .unwrap()
        };
        let opened = match flips % 2 {
            0 => {
                let store = open(&damaged);
                flip();
                store
            }
            _ => {
                flip();
                open(&damaged)
            }
        };
        let store = match opened {
            Ok(store) => store,
            Err(error) => {
                assert!(
                    is_damage(&error) && error.to_string().contains(&named),
                    "{error}"
                );
                at_open += 1;
                continue;
            }
        };
        let errors = read_all(&store, &model);
        by_read += usize::from(!errors.is_empty());
        for error in &errors {
            assert!(
                is_damage(error) && error.to_string().contains(&named),
                "{error}"
            );
        }
        let found = pass(&store, 1);
        // The open or a read may have repaired a branch or the free map.
        let is_derived = bytes[first * PAGE_BYTES + 4] != 1 && errors.is_empty();
        assert!(
            found.len() == 1 || found.is_empty() && is_derived,
            "byte {at}: {found:?}"
        );
        let is_named =
            |error: &BackendError| is_damage(error) && error.to_string().contains(&named);
        assert!(found.iter().all(is_named), "{found:?}");
        by_scrub += 1;
        // The corruption is recorded only once.
        let damage = store.damage();
        assert_eq!(damage.places, 1, "{damage:?}");
        assert!(damage.first.is_some_and(|first| first.contains(&named)));
    }
    assert_eq!(at_open + by_scrub, 200);
    assert!(
        by_read > 50 && at_open < 40,
        "{by_read} by reads, {at_open} at open"
    );
}

/// Flips a bit in every leaf.
fn damage_leaves(disk: &SimDisk) {
    let bytes = bytes_of(disk);
    for (page, bytes) in bytes.chunks(PAGE_BYTES).enumerate().skip(2) {
        if bytes[4] == 1 {
            let at = (page * PAGE_BYTES + 4000) as u64;
            disk.corrupt(path(), at, 1).expect("flipped");
        }
    }
}

#[test]
fn a_page_corrupted_after_readers_verified_it_is_found_and_then_fails_reads() {
    let (disk, model) = build();
    let store = open(&disk).expect("opens");
    assert!(read_all(&store, &model).is_empty());
    damage_leaves(&disk);
    assert!(!pass(&store, 1 << 20).is_empty());
    assert!(!read_all(&store, &model).is_empty());
}

#[test]
fn the_scrub_finds_a_page_that_is_corrupted_only_in_memory() {
    let (disk, model) = build();
    let mut hooked = HookedDisk::new(disk.clone(), "store");
    hooked.device = Some(disk.crash_now(1));
    let options = Options { map_bytes: 1 << 28 };
    let store = Btree::open(&hooked, path(), options).expect("opens");
    assert!(read_all(&store, &model).is_empty());
    assert!(pass(&store, 1 << 20).is_empty());
    damage_leaves(&disk);
    let found = pass(&store, 1 << 20);
    let text = found.first().expect("damage").to_string();
    assert!(text.contains("has changed in memory"), "{text}");
    assert!(!read_all(&store, &model).is_empty());
}

#[test]
fn a_scrub_pass_covers_all_batches_published_before_it() {
    let (disk, mut model) = build();
    let store = open(&disk).expect("opens");
    let mut batch = store.begin().expect("a batch");
    batch.put(TreeId(2), b"new", b"value").expect("put");
    model.applied.index += 1;
    batch.publish(model.applied).expect("publish");
    assert!(pass(&store, 1 << 20).is_empty());
    let bytes = bytes_of(&disk);
    let at = bytes.windows(8).position(|bytes| bytes == b"newvalue");
    let at = at.expect("the new entry is in the file") as u64;
    disk.corrupt(path(), at, 1).expect("flipped");
    assert_eq!(pass(&store, 1 << 20).len(), 1);
}

#[test]
fn a_scrub_interleaved_with_writes_checkpoints_and_vacuums_reports_no_false_damage() {
    let (disk, mut model) = build();
    let store = open(&disk).expect("opens");
    let mut random = Random::new(3);
    let mut passes = 0;
    let position = &mut Vec::new();
    for round in 10..400 {
        let mut batch = store.begin().expect("a batch");
        for _ in 0..20 {
            let key = format!("/registry/pods/{:05}", random.below(1000)).into_bytes();
            if random.below(3) == 0 {
                batch.delete(TreeId(1), &key).expect("delete");
                model.tree(1).remove(&key);
            } else {
                let value = vec![101; [120, 5000, 20_000][random.below(3)]];
                batch.put(TreeId(1), &key, &value).expect("put");
                model.tree(1).insert(key, value);
            }
        }
        model.applied = Applied {
            term: 1,
            index: round,
        };
        batch.publish(model.applied).expect("publish");
        match round % 5 {
            0 => drop(store.checkpoint().expect("checkpoint")),
            1 => store.start_vacuum(varve_engine::backend::VacuumExtent::All),
            2 => {
                let mut batch = store.begin().expect("a batch");
                batch.vacuum_step().expect("a step");
                batch.publish(model.applied).expect("publish");
            }
            _ => {}
        }
        let step = store.scrub_step(position, 40 * PAGE_BYTES as u64);
        assert!(step.damage.is_empty(), "{:?}", step.damage);
        // A step reads at least a page or a value, except at the end of a scrub pass, and not much
        // more than its budget.
        let pages = step.read_bytes / PAGE_BYTES as u64;
        assert!(step.is_finished || pages > 0);
        assert!(pages < 60, "{pages} pages");
        passes += u32::from(step.is_finished);
    }
    assert!(passes > 2, "{passes}");
    assert_eq!(store.damage(), Default::default());
    assert!(read_all(&store, &model).is_empty());
    check(&store);
}

#[test]
fn a_scrub_pass_finishes_although_the_tree_grows_and_the_store_restarts() {
    let disk = new_disk(false);
    let append = |store: &Btree, round: u64| {
        let mut batch = store.begin().expect("a batch");
        for number in 200 * round..200 * (round + 1) {
            batch
                .put(TreeId(1), &number.to_be_bytes(), &[7; 60])
                .expect("put");
        }
        batch
            .publish(Applied {
                term: 1,
                index: round + 1,
            })
            .expect("publish");
        store.checkpoint().expect("checkpoint");
    };
    let store = open(&disk).expect("a new store");
    (0..5).for_each(|round| append(&store, round));
    drop(store);
    let mut position = Vec::new();
    let has_ended = (5..100).any(|round| {
        let store = open(&disk).expect("the store");
        append(&store, round);
        let step = store.scrub_step(&mut position, 1);
        assert!(step.damage.is_empty(), "{:?}", step.damage);
        step.is_finished
    });
    assert!(has_ended);
}

#[test]
fn a_stale_version_of_a_page_is_detected() {
    let disk = new_disk(false);
    let store = open(&disk).expect("a new store");
    let mut images = Vec::new();
    for round in 1..30_u64 {
        let mut batch = store.begin().expect("a batch");
        for number in 0..40 {
            let key = format!("key/{:03}", (number * 7 + round * 13) % 200);
            let value = vec![b'a' + (round % 20) as u8; 30 + round as usize];
            batch.put(TreeId(0), key.as_bytes(), &value).expect("put");
        }
        let applied = Applied {
            term: 1,
            index: round,
        };
        batch.publish(applied).expect("publish");
        store.checkpoint().expect("checkpoint");
        images.push(bytes_of(&disk));
    }
    drop(store);
    let newest = images.pop().expect("images");
    let mut found = 0;
    let mut tried = 0;
    for page in 2..newest.len() / PAGE_BYTES {
        let range = page * PAGE_BYTES..(page + 1) * PAGE_BYTES;
        // An earlier version of the page.
        let older = images
            .iter()
            .rev()
            .filter_map(|image| image.get(range.clone()));
        let Some(older) = older
            .into_iter()
            .find(|older| **older != newest[range.clone()])
        else {
            continue;
        };
        if older[4] != 1 || newest[range.start + 4] != 1 {
            continue;
        }
        let damaged = disk.crash_now(1);
        let file = damaged.open(path(), OpenMode::Existing).expect("the file");
        let blank = damaged.crash_now(1);
        let blanked = blank.open(path(), OpenMode::Existing).expect("the file");
        blanked
            .write_at(&[0; PAGE_BYTES], range.start as u64)
            .expect("blanked");
        if open(&blank).is_ok_and(|store| store.check().is_ok()) {
            continue; // a free page
        }
        tried += 1;
        file.write_at(older, range.start as u64).expect("written");
        let store = open(&damaged).expect("leaves are not read at open");
        let damage = pass(&store, 1 << 20);
        let named = format!("page {page} ");
        found += usize::from(
            damage
                .iter()
                .any(|error| error.to_string().contains(&named)),
        );
    }
    assert!(tried > 3 && found == tried, "{found} of {tried}");
}

#[test]
fn a_scrub_continues_after_a_damaged_branch_and_counts_read_errors_as_damage() {
    let (disk, _) = build();
    let store = open(&disk).expect("opens");
    let bytes = bytes_of(&disk);
    let free_map: Vec<usize> = (2..bytes.len() / PAGE_BYTES)
        .filter(|page| [4, 5].contains(&bytes[page * PAGE_BYTES + 4]))
        .collect();
    // Corrupts all branch pages, including the root, and the pages of the free map.
    for page in 2..bytes.len() / PAGE_BYTES {
        if bytes[page * PAGE_BYTES + 4] == 2 || free_map.contains(&page) {
            disk.corrupt(path(), (page * PAGE_BYTES + 900) as u64, 1)
                .expect("flipped");
        }
    }
    let found: Vec<String> = pass(&store, 1).iter().map(ToString::to_string).collect();
    assert!(found.len() >= 2, "{found:?}");
    let in_free_map = |text: &&String| {
        free_map
            .iter()
            .any(|page| text.contains(&format!("page {page} ")))
    };
    assert!(found.iter().any(|text| in_free_map(&text)), "{found:?}");
    let disk: SimDisk = build().0;
    let store = open(&disk).expect("opens");
    disk.inject(Fault {
        on: FaultOn::Read,
        after: 3,
        forever: true,
        path_contains: String::new(),
        errno: libc::EIO,
    });
    let found = pass(&store, 1 << 20);
    assert!(
        matches!(found[..], [BackendError::Io { .. }, ..]),
        "{found:?}"
    );
    assert!(store.damage().places > 0);
}
