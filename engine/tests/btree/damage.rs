//! Damaged pages: a flipped bit in any page is found and named, and never causes a wrong answer
//! or a panic.

use std::ops::Bound::Included;

use varve_engine::backend::{Applied, Backend, BackendError, Scrub, TreeId};
use varve_engine::btree::inspect::Inspector;
use varve_engine::btree::page::{PAGE_BYTES, decode};
use varve_engine::conformance::{KeyShape, Model, Random, compare_all, operations};
use varve_engine::conformance::{Operation, Session};
use varve_engine::disk::{Disk, OpenMode, SimDisk};

use crate::{TRAITS, check, new_disk, open, path};

const KINDS: [(u8, &str); 5] = [
    (1, "leaf"),
    (2, "branch"),
    (3, "overflow"),
    (4, "bitmap"),
    (5, "directory"),
];

/// Creates a closed store with pages of all kinds.
pub(crate) fn build() -> (SimDisk, Model) {
    let disk = new_disk(false);
    let store = open(&disk).expect("a new store");
    let mut model = Model::default();
    for round in 1..4_u64 {
        let mut batch = store.begin().expect("a batch");
        for number in 0..400_u32 {
            let key = format!(
                "/registry/pods/{:05}",
                number.wrapping_mul(round as u32 * 7919) % 1000
            );
            // The byte that fills the values is not a valid page kind, so the inner pages of an
            // overflow run or a value segment can be recognised.
            let length = [20_000, 120, 9000]
                .get(number as usize % 100)
                .unwrap_or(&64);
            let value = vec![round as u8 + 100; *length];
            batch.put(TreeId(1), key.as_bytes(), &value).expect("put");
            model.tree(1).insert(key.into_bytes(), value);
        }
        model.applied = Applied {
            term: 1,
            index: round,
        };
        batch.publish(model.applied).expect("publish");
        store.checkpoint().expect("checkpoint");
    }
    check(&store);
    (disk, model)
}

pub(crate) fn bytes_of(disk: &SimDisk) -> Vec<u8> {
    let file = disk.open(path(), OpenMode::Existing).expect("the file");
    let mut bytes = vec![0; file.len().expect("a length") as usize];
    file.read_exact_at(&mut bytes, 0).expect("readable");
    bytes
}

/// Returns the page that an error reports for corruption in `page`, and the number of significant
/// bytes from the start of the reported page.
pub(crate) fn named_page(disk: &SimDisk, page: usize) -> (usize, usize) {
    let inspector = Inspector::open(disk, path()).expect("the file");
    let header = |page: usize| inspector.page(page as u64).expect("a page").header;
    match header(page).kind {
        Some("values") => (page / 16 * 16, header(page).run_length),
        Some("overflow") => (page, 32 + header(page).run_length),
        Some(_) => (page, PAGE_BYTES),
        None => named_page(disk, page - 1),
    }
}

/// The effect of some damage on a store.
enum Verdict {
    /// The damage was reported.
    Found(BackendError),
    /// The damage was in unused bytes, and the content is unchanged.
    Harmless,
}

fn judge(disk: &SimDisk, model: &Model) -> Verdict {
    let store = match open(disk) {
        Ok(store) => store,
        Err(error) => return Verdict::Found(error),
    };
    let snapshot = store.snapshot().expect("a snapshot");
    // Reading may or may not find the damage, but never returns a wrong value.
    for (key, value) in &model.trees[1] {
        match snapshot.get(TreeId(1), key) {
            Ok(found) if snapshot.applied() == model.applied => {
                assert_eq!(found.as_deref(), Some(value.as_slice()), "a wrong answer");
            }
            Ok(_) => {}
            Err(error) => assert!(is_damage(&error), "{error}"),
        }
    }
    if let Err(error) = store.check() {
        return Verdict::Found(error);
    }
    if snapshot.applied() == model.applied {
        compare_all(&*snapshot, model).expect("undamaged content");
    }
    // A repair is reported too.
    store.damage().first.map_or(Verdict::Harmless, |what| {
        let engine = "repair";
        Verdict::Found(BackendError::Corrupt { engine, what })
    })
}

pub(crate) fn is_damage(error: &BackendError) -> bool {
    matches!(
        error,
        BackendError::Damaged { .. } | BackendError::Corrupt { .. } | BackendError::Foreign { .. }
    )
}

#[test]
fn a_flipped_bit_in_any_kind_of_page_is_found_and_named() {
    let (disk, model) = build();
    let bytes = bytes_of(&disk);
    let mut random = Random::new(5);
    let mut found = [0; 6];
    for page in 2..bytes.len() / PAGE_BYTES {
        let content = &bytes[page * PAGE_BYTES..(page + 1) * PAGE_BYTES];
        let kind = usize::from(content[4]);
        for _ in 0..2 {
            let offset = page * PAGE_BYTES + random.below(PAGE_BYTES);
            let damaged = disk.crash_now(1);
            damaged
                .corrupt(path(), offset as u64, 1 << random.below(8))
                .expect("flipped");
            if let Verdict::Found(error) = judge(&damaged, &model) {
                assert!(is_damage(&error), "{error}");
                found[kind.min(5)] += usize::from((1..=5).contains(&kind));
                let named = format!("page {page} ");
                // Damage inside an overflow run is reported for its first page.
                let inside_run = !(1..=5).contains(&kind) || kind == 3;
                assert!(
                    inside_run || error.to_string().contains(&named),
                    "{page}: {error}"
                );
            }
        }
    }
    for (kind, name) in KINDS {
        assert!(
            found[usize::from(kind)] > 0,
            "no damage was found in a {name} page: {found:?}"
        );
    }
}

/// Returns whether the store uses `page`, by checking whether it reports damage once that page is
/// zeroed.
pub(crate) fn is_used(disk: &SimDisk, model: &Model, page: usize) -> bool {
    let without = disk.crash_now(1);
    let file = without.open(path(), OpenMode::Existing).expect("the file");
    file.write_at(&[0; PAGE_BYTES], (page * PAGE_BYTES) as u64)
        .expect("blanked");
    matches!(judge(&without, model), Verdict::Found(_))
}

#[test]
fn every_flipped_bit_of_a_page_in_use_is_found_and_its_page_named() {
    let (disk, model) = build();
    let bytes = bytes_of(&disk);
    let mut random = Random::new(8);
    let mut flips = [0; 6];
    for page in 2..bytes.len() / PAGE_BYTES {
        if !is_used(&disk, &model, page) {
            continue;
        }
        let kind = usize::from(bytes[page * PAGE_BYTES + 4]);
        let (named, length) = named_page(&disk, page);
        for _ in 0..6 {
            let at = random.below(PAGE_BYTES);
            let damaged = disk.crash_now(1);
            damaged
                .corrupt(
                    path(),
                    (page * PAGE_BYTES + at) as u64,
                    1 << random.below(8),
                )
                .expect("flipped");
            let Verdict::Found(error) = judge(&damaged, &model) else {
                // The bytes after the end of the value are not used.
                let is_after = (page - named) * PAGE_BYTES + at >= length;
                assert!(is_after, "byte {at} of page {page}, kind {kind}: not found");
                continue;
            };
            assert!(
                error.to_string().contains(&format!("page {named} ")),
                "byte {at} of page {page}, kind {kind}: {error}"
            );
            flips[if kind > 5 { 0 } else { kind }] += 1;
        }
    }
    assert!(flips.iter().all(|count| *count >= 6), "{flips:?}");
}

#[test]
fn a_meta_page_corrupted_while_the_store_is_open_is_found_and_named() {
    let (disk, _) = build();
    let mut named = [0; 2];
    let mut random = Random::new(9);
    for _ in 0..60 {
        let disk = disk.crash_now(1);
        let store = open(&disk).expect("undamaged so far");
        let page = random.below(2);
        let at = page * PAGE_BYTES + random.below(PAGE_BYTES);
        disk.corrupt(path(), at as u64, 1 << random.below(8))
            .expect("flipped");
        // The check may pass, because one of the two meta pages is not in use. The next checkpoint
        // overwrites that page.
        if let Err(error) = store.check() {
            assert!(
                error
                    .to_string()
                    .contains(&format!("page {page} is damaged")),
                "{error}"
            );
            named[page] += 1;
        }
    }
    assert!(
        named == [0, named[1]] || named == [named[0], 0],
        "{named:?}"
    );
    assert!(named[0] + named[1] > 15, "{named:?}");
}

#[test]
fn with_a_corrupt_meta_page_the_store_opens_from_the_other_one_or_fails() {
    let (disk, model) = build();
    let mut random = Random::new(6);
    for _ in 0..40 {
        for page in 0..2 {
            let damaged = disk.crash_now(1);
            let offset = page * PAGE_BYTES as u64 + random.below(512) as u64;
            damaged
                .corrupt(path(), offset, 1 << random.below(8))
                .expect("flipped");
            if let Verdict::Found(error) = judge(&damaged, &model) {
                assert!(is_damage(&error), "{error}");
            }
        }
    }
    // Both meta pages are damaged: an error, never an empty store.
    for offset in [8, 20, 100] {
        let damaged = disk.crash_now(1);
        for page in 0..2 {
            damaged
                .corrupt(path(), page * PAGE_BYTES as u64 + offset, 4)
                .expect("flipped");
        }
        assert!(matches!(open(&damaged), Err(BackendError::Damaged { .. })));
    }
}

#[test]
fn a_store_with_zeroed_meta_pages_does_not_open_as_empty() {
    let (disk, _) = build();
    let file = disk.open(path(), OpenMode::Existing).expect("the file");
    file.write_at(&[0; 2 * PAGE_BYTES], 0).expect("blanked");
    let error = open(&disk).expect_err("refused");
    assert!(
        error
            .to_string()
            .contains("is blank, but the file has data"),
        "{error}"
    );
}

#[test]
fn a_foreign_file_is_reported_as_foreign_and_a_truncated_one_as_damaged() {
    let disk = new_disk(false);
    let file = disk.open(path(), OpenMode::Create).expect("a file");
    file.write_at(&[b'x'; 3 * PAGE_BYTES], 0).expect("written");
    assert!(matches!(open(&disk), Err(BackendError::Foreign { .. })));
    let (disk, _) = build();
    let file = disk.open(path(), OpenMode::Existing).expect("the file");
    file.truncate(20 * PAGE_BYTES as u64).expect("cut");
    let error = open(&disk).expect_err("refused");
    assert!(error.to_string().contains("its file only 20"), "{error}");
}

/// Only one meta page has the newer format version. Falling back to the other one, which is valid
/// but older, would lose the newer checkpoint.
#[test]
fn a_store_with_one_meta_page_of_a_newer_format_is_rejected_and_left_unchanged() {
    for newer in 0..2 {
        let (disk, _) = build();
        let file = disk.open(path(), OpenMode::Existing).expect("the file");
        let mut page = [0; PAGE_BYTES];
        let offset = newer * PAGE_BYTES as u64;
        file.read_exact_at(&mut page, offset).expect("read");
        page[8] = 6;
        let crc = crc32c::crc32c(&page[..508]);
        page[508..512].copy_from_slice(&crc.to_le_bytes());
        file.write_at(&page, offset).expect("written");
        let before = bytes_of(&disk);
        let error = open(&disk).expect_err("refused");
        assert!(matches!(error, BackendError::Version { .. }), "{error}");
        let text = error.to_string();
        assert!(
            text.contains("version 6, this program reads versions 2 to 5"),
            "{text}"
        );
        assert_eq!(bytes_of(&disk), before);
    }
}

#[test]
fn decoding_mutated_pages_never_panics() {
    let (disk, _) = build();
    let bytes = bytes_of(&disk);
    let mut random = Random::new(7);
    let mut accepted = 0;
    let mut refused = 0;
    for page in 2..bytes.len() / PAGE_BYTES {
        for _ in 0..50 {
            let mut mutated = bytes[page * PAGE_BYTES..].to_vec();
            mutated.truncate(3 * PAGE_BYTES);
            for _ in 0..=random.below(4) {
                // Most mutations hit the page's header or its slots.
                let limit = [32, 200, PAGE_BYTES][random.below(3)];
                mutated[random.below(limit)] = random.number() as u8;
            }
            if random.below(20) == 0 {
                mutated.truncate(random.below(mutated.len() + 1));
            }
            // With a correct checksum the mutation gets past the checksum check.
            if mutated.len() >= PAGE_BYTES {
                let crc = crc32c::crc32c(&mutated[4..PAGE_BYTES]);
                mutated[..4].copy_from_slice(&crc.to_le_bytes());
            }
            match decode(&mutated, page as u64) {
                Ok(()) => accepted += 1,
                Err(_) => refused += 1,
            }
        }
    }
    assert!(
        accepted > 0 && refused > accepted,
        "{accepted} accepted, {refused} refused"
    );
}

#[test]
fn a_leaf_fills_up_and_empties_beside_a_damaged_neighbour() {
    const TREE: TreeId = TreeId(1);
    let key = |number: u16, child: u16| [number.to_be_bytes(), child.to_be_bytes()].concat();
    let disk = new_disk(false);
    let store = open(&disk).expect("a new store");
    let mut batch = store.begin().expect("a batch");
    for number in 0..1000 {
        let value = if number == 500 { [b'!'; 40] } else { [0; 40] };
        batch.put(TREE, &key(number, 0), &value).expect("put");
    }
    batch.publish(Applied::default()).expect("publish");
    store.checkpoint().expect("checkpoint");
    drop(store);
    let bytes = bytes_of(&disk);
    let marked = bytes.windows(40).position(|it| it == [b'!'; 40]);
    let marked = marked.expect("the value") as u64;
    disk.corrupt(path(), marked, 1).expect("the file");

    let store = open(&disk).expect("opens");
    let snapshot = store.snapshot().expect("a snapshot");
    let is_lost = |number: &u16| snapshot.get(TREE, &key(*number, 0)).is_err();
    let (lost, intact): (Vec<_>, Vec<_>) = (0..1000).partition(is_lost);
    let beside = [lost[0] - 2, lost[lost.len() - 1] + 1];
    let added = beside.map(|number| (1..500).map(move |child| key(number, child)));
    let added = Vec::from_iter(added.into_iter().flatten());
    let mut batch = store.begin().expect("a batch");
    for key in &added {
        batch.put(TREE, key, &[0; 40]).expect("a put beside damage");
    }
    let last = key(lost[0] - 1, 0);
    let range = (Included(&last[..]), Included(&last[..]));
    assert_eq!(batch.delete_range(TREE, range).expect("a range"), 1);
    let old = intact.iter().map(|number| key(*number, 0));
    let old = old.filter(|key| *key != last);
    for key in old.chain(added) {
        assert!(batch.delete(TREE, &key).expect("a deletion beside damage"));
    }
    batch.publish(Applied::default()).expect("publish");
}

#[test]
fn an_undamaged_store_agrees_with_the_model_in_a_random_run() {
    let disk = new_disk(false);
    let steps: Vec<Operation> = operations(9, 1500, KeyShape::Mixed { max: 1920 }, 400, true);
    let mut opener = || open(&disk).map(|store| std::sync::Arc::new(store) as _);
    let mut session = Session::new(&mut opener, TRAITS).expect("opens");
    session.run(&steps).expect("engine and model agree");
}
