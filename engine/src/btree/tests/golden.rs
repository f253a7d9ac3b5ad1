//! The exact bytes of the format. If one of these tests fails, the format has changed: raise
//! the version in `meta.rs` and describe the difference in `FORMAT.md`.

use super::{insert, leaf};
use crate::backend::{Applied, Sums};
use crate::btree::page::{
    Child, Count, FoundMeta, Kind, LongValue, Meta, NewCell, OverflowRef, PAGE_BYTES, PageNumber,
    Place, Root, StateNumber, StoreState, TreePage, ValuePlace, append_checksum, cell_checksum,
    checksum_of, decode,
};
use crate::btree::value_log::{Appender, Segment, Trailer};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns all bytes of a page with its checksum.
fn bytes_of(page: &TreePage) -> Vec<u8> {
    let mut bytes = page.stored_checksum().to_le_bytes().to_vec();
    bytes.extend_from_slice(page.span(4..PAGE_BYTES));
    bytes
}

fn sealed(mut page: TreePage, birth: u64, number: u64) -> Vec<u8> {
    page.identify(StateNumber(birth), PageNumber(number));
    page.set_checksum(page.checksum());
    let bytes = bytes_of(&page);
    decode(&bytes, number).expect("a whole page");
    bytes
}

#[test]
fn a_leaf_without_checksums_encodes_to_its_golden_bytes() {
    let mut page = leaf(b"key/");
    assert!(insert(&mut page, b"key/b", b"two"));
    assert!(insert(&mut page, b"key/abcdef", b""));
    let run = OverflowRef {
        page: PageNumber(0x0102),
        birth: StateNumber(0x1121),
        length: 70_000,
    };
    let mut long = [0; 30];
    LongValue::new(Place::Run(run), b"ABC", None).encode(b"head ", &mut long);
    page.insert_cell(2, (b"long", b"er"), &long, true);
    let bytes = sealed(page, 0x1122, 0x33);
    let expected = [
        "bcd03bbc",             // checksum
        "01000300cc0f00000400", // leaf, level 0, 3 slots, heap, garbage, prefix of 4
        "0100",                 // flags: overflow below
        "22110000000000003300000000000000",
        "6b65792f",         // the prefix "key/"
        "64636261f20f0600", // head "abcd", cell at 4082, suffix of 6
        "00000062fa0f0100",
        "676e6f6ccc0f0600",
    ];
    assert_eq!(hex(&bytes[..60]), expected.concat());
    let cells = [
        "1e806c6f6e676572", // 30 bytes, and the flag; "longer"
        "02010000000000002111000000000000701101000500",
        "6865616420414243", // "head " before the run, which starts with "ABC"
        "0000616263646566", // no payload, "abcdef"
        "03006274776f",     // 3 bytes, "b", "two"
    ];
    assert_eq!(hex(&bytes[0xfcc..]), cells.concat());
}

#[test]
fn value_positions_and_segment_table_entries_encode_to_their_golden_bytes() {
    let segment = Segment {
        crc: 0x0102_0304,
        length: 0x0506,
        live: 0x0407,
    };
    assert_eq!(hex(&segment.encode().to_le_bytes()), "0403020106050704");
    assert_eq!(Segment::decode(segment.encode()), segment);
    let mut appender = Appender::default();
    appender.continue_in(0x0809, segment);
    let place = Place::Segment(appender.push(&[0; 0x0a0b]));
    let mut payload = [0; 15];
    LongValue::new(place, b"ABC", None).encode(b"hd", &mut payload);
    // The offset, the length with its top bit set, the length of the head (2), the head "hd", and
    // the copy of the value's first bytes, "ABC".
    assert_eq!(
        hex(&payload),
        ["060509080000", "0b8a", "0200", "6864", "414243"].concat()
    );
}

#[test]
fn the_trailer_of_an_older_format_holds_a_cumulative_checksum_for_each_page() {
    let content: Vec<u8> = (0..53_240).map(|at| (at % 251) as u8).collect();
    let ends = (1..=12).map(|page| page * PAGE_BYTES).chain([53_240]);
    let words = ends.flat_map(|end| crc32c::crc32c(&content[..end]).to_le_bytes());
    let trailer = Trailer::decode(&Vec::from_iter(words), content.len());
    assert_eq!(trailer.crc(), crc32c::crc32c(&content));
    assert!((0..13).all(|page| trailer.matches(&content, page)));
}

#[test]
fn a_leaf_with_checksums_encodes_to_its_golden_bytes() {
    let position = ValuePlace::new(0x0001_0203, 5);
    let mut inline = b"value".to_vec();
    append_checksum(b"k/a", &mut inline, false);
    let mut separated = position.0.to_le_bytes().to_vec();
    separated.extend(cell_checksum(b"k/b", b"value").to_le_bytes());
    let mut long = Vec::new();
    let checksum = Some(checksum_of(b"value"));
    LongValue::new(Place::Segment(position), b"v", checksum).append_to(b"hd", &mut long);
    append_checksum(b"k/c", &mut long, true);
    let mut page = leaf(b"k/");
    for (key, payload) in [(b"k/a", &inline), (b"k/b", &separated), (b"k/c", &long)] {
        let cell = NewCell {
            key,
            payload,
            overflow: key != b"k/a",
            has_checksum: true,
        };
        page.insert_new(page.count(), &cell);
    }
    let bytes = sealed(page, 1, 2);
    assert_eq!(
        hex(&bytes[14..16]),
        "0300",
        "overflow below, and of version 5"
    );
    let cells = [
        "15c063",           // 21 bytes, and both flags; "c"
        "0302010000000580", // the position
        "0200686476",       // "hd" before the position, whose bytes start with "v"
        "6303e0e1",         // the checksum of "value"
        "be77c1d8",         // the checksum of the cell
        "0cc062",           // 12 bytes, and both flags; "b"
        "0302010000000580",
        "568f8bcd",
        "09406176616c7565", // 9 bytes, and the flag of the checksum; "a", "value"
        "069c7f3e",
    ];
    assert_eq!(hex(&bytes[PAGE_BYTES - 51..]), cells.concat());
    assert_eq!(
        [256, 257].map(|it| checksum_of(&vec![7; it])),
        [
            crc32c::crc32c(&[7; 256]),
            xxhash_rust::xxh3::xxh3_64(&[7; 257]) as u32
        ]
    );
    let moved = position.with_suffix();
    assert_eq!(hex(&moved.0.to_le_bytes()), "0302010000800580");
    assert_eq!((moved.offset(), moved.value_len()), (0x0001_0203, 1));
}

#[test]
fn a_branch_page_encodes_to_its_golden_bytes() {
    let mut page = TreePage::zeroed();
    page.format(Kind::Branch, 1);
    let child = |page, has_overflow| Child {
        page: PageNumber(page),
        has_overflow,
        sums: Sums {
            entries: 5,
            bytes: 0x0607,
        },
    };
    page.insert_cell(0, (&[], &[]), &child(8, false).encode(), false);
    page.insert_cell(1, (b"m", &[]), &child(9, true).encode(), false);
    page.note_overflow_below();
    let bytes = sealed(page, 1, 2);
    assert_eq!(hex(&bytes[4..16]), "02010200cb0f000000000300");
    assert_eq!(hex(&bytes[32..48]), "00000000e60f00000000006dcb0f0100");
    let cells = [
        "18006d", // 24 bytes, "m"
        "0900000000000080",
        "0500000000000000",
        "0706000000000000",
        "1800",
        "0800000000000000",
        "0500000000000000",
        "0706000000000000",
    ];
    assert_eq!(hex(&bytes[0xfcb..]), cells.concat());
}

#[test]
fn an_overflow_page_header_encodes_to_its_golden_bytes() {
    let mut page = TreePage::zeroed();
    page.format_run(0x0001_0203);
    page.identify(StateNumber(7), PageNumber(9));
    assert_eq!(
        hex(&bytes_of(&page)[4..32]),
        "03000000030201000000000007000000000000000900000000000000"
    );
    assert_eq!(page.run_length(), 0x0001_0203);
}

#[test]
fn a_meta_page_encodes_to_its_golden_bytes() {
    let mut state = StoreState {
        number: StateNumber(3),
        applied: Applied { term: 4, index: 5 },
        saved_bytes: Some(0),
        ..StoreState::default()
    };
    state.roots[1] = Root {
        page: Some(PageNumber(0x10)),
        sums: Sums {
            entries: 0x11,
            bytes: 0x12,
        },
    };
    let meta = Meta {
        sequence: 7,
        state,
        end: 64,
        directory: Some(PageNumber(9)),
        segments: Some(PageNumber(0x0a0b)),
        copies: None,
        older_version: None,
    };
    let bytes = meta.encode();
    let expected = [
        "5641525645425400", // "VARVEBT\0"
        "05000000",         // version
        "00100000",         // bytes of a page
        "0700000000000000",
        "0300000000000000",
        "04000000000000000500000000000000",
        "4000000000000000",
        "0900000000000000",
        "000000000000000000000000000000000000000000000000", // tree 0
        "100000000000000011000000000000001200000000000000", // tree 1
    ];
    assert_eq!(hex(&bytes[..112]), expected.concat());
    assert_eq!(hex(&bytes[256..264]), "0b0a000000000000");
    let mut older = bytes;
    older[8] = 2;
    older[256] = 0;
    older[257] = 0;
    older[508..512].copy_from_slice(&[0x6d, 0xed, 0x31, 0xa8]);
    let expected = Box::new(Meta {
        segments: None,
        older_version: Some(2),
        state: StoreState {
            saved_bytes: None,
            has_old_pages: true,
            ..state
        },
        ..meta
    });
    assert_eq!(
        Meta::decode(&older, PageNumber(1)),
        FoundMeta::Valid(expected)
    );
    assert!(bytes[512..].iter().all(|byte| *byte == 0));
    assert_eq!(
        Meta::decode(&bytes, PageNumber(1)),
        FoundMeta::Valid(Box::new(meta))
    );
    assert!(matches!(
        Meta::decode(&bytes, PageNumber(0)),
        FoundMeta::Invalid(_)
    ));
}

#[test]
fn a_count_and_the_meta_page_of_its_store_encode_to_their_golden_bytes() {
    for (is_inline, golden) in [(false, "0302010000000080"), (true, "0302010001000080")] {
        let length = 0x0001_0203;
        let count = Count { length, is_inline };
        assert_eq!(hex(&count.encode()), golden);
        let payload = [&count.encode()[..], b"rest"].concat();
        assert_eq!(Count::split(&payload), (Some(count), &b"rest"[..]));
    }
    let mut meta = Meta {
        older_version: Some(4),
        ..Meta::default()
    };
    meta.state.saved_bytes = Some(0x0102);
    meta.state.has_old_pages = true;
    let bytes = meta.encode();
    assert_eq!(
        (bytes[8], hex(&bytes[264..272])),
        (4, "0201000000000000".to_owned())
    );
    assert_eq!(Meta::decode(&bytes, PageNumber(0)).valid(), Some(meta));
    meta.older_version = None;
    let upgraded = meta.encode();
    assert_eq!((upgraded[8], upgraded[504], bytes[504]), (5, 1, 0));
    assert_eq!(Meta::decode(&upgraded, PageNumber(0)).valid(), Some(meta));
}

#[test]
fn meta_page_decoding_distinguishes_blank_foreign_corrupt_and_unsupported_pages() {
    let mut bytes = Meta::default().encode();
    let seal = |bytes: &mut [u8; PAGE_BYTES]| {
        let crc = crc32c::crc32c(&bytes[..508]);
        bytes[508..512].copy_from_slice(&crc.to_le_bytes());
    };
    assert!(matches!(
        Meta::decode(&[0; PAGE_BYTES], PageNumber(0)),
        FoundMeta::Blank
    ));
    assert!(matches!(
        Meta::decode(&[b'x'; PAGE_BYTES], PageNumber(0)),
        FoundMeta::Foreign(_)
    ));
    bytes[40] ^= 1;
    assert!(matches!(
        Meta::decode(&bytes, PageNumber(0)),
        FoundMeta::Invalid(_)
    ));
    seal(&mut bytes);
    assert!(matches!(
        Meta::decode(&bytes, PageNumber(0)),
        FoundMeta::Valid(_)
    ));
    bytes[8] = 6;
    seal(&mut bytes);
    assert!(
        matches!(Meta::decode(&bytes, PageNumber(0)), FoundMeta::Version(what) if what.contains("version 6"))
    );
    bytes[8] = 2;
    bytes[13] = 0x20;
    seal(&mut bytes);
    assert!(
        matches!(Meta::decode(&bytes, PageNumber(0)), FoundMeta::Version(what) if what.contains("8192"))
    );
}
