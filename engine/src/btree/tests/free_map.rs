//! The free map of a file with several bitmap chunks, written and read back.

use std::path::Path;

use crate::btree::file::{BatchToken, Claim, PageFile};
use crate::btree::page::{CHUNK_PAGES, Extent, META_PAGES, Meta, PageNumber, StateNumber};
use crate::btree::space::{FreeMap, Leftovers, Space};
use crate::btree::value_log::{Appender, Segment};
use crate::disk::{Disk, OpenMode, SimDisk};

const MAP_BYTES: usize = 1 << 30;

fn page_file(disk: &SimDisk, opened: u64) -> PageFile {
    let file = disk
        .open(Path::new("/map"), OpenMode::Create)
        .expect("a file");
    PageFile::new(file, MAP_BYTES, StateNumber(opened)).expect("a page file")
}

/// Makes a state with an overflow run of `pages` pages and plans its free map.
fn next(
    page_file: &PageFile,
    space: &mut Space,
    map: &FreeMap,
    number: u64,
    pages: u64,
) -> FreeMap {
    space
        .allocate_for_batch(page_file, pages, Claim::Entries)
        .expect("room");
    space.publish(
        StateNumber(number),
        Leftovers::default(),
        &Appender::default(),
    );
    let segments = (0..number * 100).map(Segment::decode).collect();
    let plan = map
        .plan(page_file, space, space.live(), segments, Default::default())
        .expect("a plan");
    plan.write(page_file, StateNumber(number), map);
    for page in map.replaced_by(&plan) {
        space.release(Extent::one(page));
    }
    plan
}

#[test]
fn a_free_map_of_several_chunks_and_directory_pages_reads_back_as_written() {
    let disk = SimDisk::new();
    let writer = page_file(&disk, 0);
    writer.grow(64, Claim::Entries).expect("room");
    let mut space = Space::new(64, PageNumber(META_PAGES), Vec::new(), &[], |_| false);
    let mut map = FreeMap::default();
    for (number, pages) in (1..).zip([10, CHUNK_PAGES, 3, 2 * CHUNK_PAGES, 1, CHUNK_PAGES]) {
        map = next(&writer, &mut space, &map, number, pages);
        for page in (META_PAGES..writer.end()).map(PageNumber) {
            let own = map.pages().any(|own| own == page);
            assert_eq!(map.is_used(page), space.is_live(page) || own, "page {page}");
            assert_eq!(map.is_used(page), !space.is_free(page), "page {page}");
        }
    }
    assert!(map.chunks.len() >= 5 && map.directory.len() >= 3);
    // Chunks that no longer change keep their bitmap pages, once the map's own
    // pages have settled in the few chunks with free pages.
    for number in 7..10 {
        map = next(&writer, &mut space, &map, number, 1);
    }
    let before: Vec<_> = map.chunks.iter().map(|(page, _)| *page).collect();
    map = next(&writer, &mut space, &map, 10, 1);
    let kept = before
        .iter()
        .zip(&map.chunks)
        .filter(|(old, (new, _))| *old == new)
        .count();
    assert!(
        kept >= 2,
        "{kept} of {} bitmap pages were kept",
        before.len()
    );

    // But none keeps a page that is known to be damaged.
    let damaged: Vec<_> = map.chunks.iter().map(|(page, _)| *page).collect();
    for page in &damaged {
        writer.damaged(*page, "has a wrong checksum");
    }
    map = next(&writer, &mut space, &map, 11, 1);
    assert!(map.pages().all(|page| !damaged.contains(&page)));

    writer.file().sync().expect("synced");
    let reader = page_file(&disk, 11);
    let token = BatchToken::new(StateNumber(11));
    let view = reader.working(&token);
    let segments = Some(map.table[0]);
    let load = |directory, end| {
        FreeMap::load(
            view,
            &Meta {
                directory: Some(directory),
                end,
                segments,
                ..Meta::default()
            },
        )
    };
    let read = load(map.directory[0], reader.end()).expect("the map");
    assert_eq!(
        (&read.directory, &read.chunks),
        (&map.directory, &map.chunks)
    );
    assert_eq!((read.table.len(), &read.segments), (3, &map.segments));
    assert_eq!(read.live(), space.live());
    // A directory that names more chunks than the file has is rejected.
    assert!(load(map.directory[0], CHUNK_PAGES).is_err());
    assert!(load(map.chunks[0].0, reader.end()).is_err());
}

#[test]
fn a_page_in_use_is_not_zeroed_even_if_it_is_listed_as_free() {
    let page_file = page_file(&SimDisk::new(), 0);
    page_file.grow(64, Claim::Entries).expect("room");
    let mut space = Space::new(64, PageNumber(META_PAGES), Vec::new(), &[], |_| false);
    let used = space
        .allocate_for_batch(&page_file, 1, Claim::Entries)
        .expect("room");
    space.publish(StateNumber(1), Leftovers::default(), &Appender::default());
    page_file
        .file()
        .write_at(b"data", used.page.offset())
        .expect("written");
    space.release(used);
    let error = space.zero_free(&page_file, used).expect_err("refused");
    assert!(error.to_string().contains("refusing to erase"), "{error}");
    assert!(!page_file.is_zero(used.bytes()).expect("readable"));
}
