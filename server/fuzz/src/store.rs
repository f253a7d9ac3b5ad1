//! The pages and value segments of the B+tree, and the records of the log.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::path::Path;
use std::sync::{Arc, LazyLock};

use varve_engine::backend::{Applied, Backend, Compression, Direction, Result, Scrub, TreeId};
use varve_engine::btree::page::PAGE_BYTES;
use varve_engine::btree::{Btree, Options};
use varve_engine::compression::{Packer, Unpacker};
use varve_engine::disk::{Disk, OpenMode, SimDisk};
use varve_engine::engines::memory::Memory;
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{BatchOptions, CompressedValues, Store};
use varve_engine::wal::MAX_PAYLOAD_BYTES;
use varve_engine::wal::record::{
    GroupScan, MAX_GROUP_BYTES, decode_group, decode_header, decode_record,
};
use varve_types::{
    Command, Compare, CompareTarget, PutRequest, RangeRequest, RequestOp, TxnRequest, opcode,
};

const TREE: TreeId = TreeId(1);
const KEYS: u8 = 40;
const RECORD_HEADER_BYTES: usize = 32;
const RECORD_CHECKSUM: std::ops::Range<usize> = 28..RECORD_HEADER_BYTES;

/// The bytes of a valid B+tree store file, copies of which the fuzzer corrupts. Its value log has a full
/// segment, a partly filled segment, and overwritten values.
static FILE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let disk = SimDisk::new();
    let store = open(&disk).expect("a new store");
    write(&store, 0..KEYS, 1).expect("room");
    write(&store, 0..KEYS / 4, 2).expect("room");
    drop(store);
    let file = disk
        .open(Path::new("/store"), OpenMode::Existing)
        .expect("the file");
    let mut bytes = vec![0; file.len().expect("a length") as usize];
    file.read_exact_at(&mut bytes, 0).expect("the file");
    bytes
});

/// The numbers of the pages that are not all zeros in the fuzzer's sample store file (`FILE`).
static PAGES: LazyLock<Vec<usize>> = LazyLock::new(|| {
    let pages = FILE.chunks(PAGE_BYTES).enumerate();
    let used = pages.filter(|(_, page)| page.iter().any(|byte| *byte != 0));
    used.map(|(number, _)| number).collect()
});

fn open(disk: &SimDisk) -> Result<Btree> {
    Btree::open(disk, Path::new("/store"), Options { map_bytes: 1 << 22 })
}

fn value_of(key: u8) -> Vec<u8> {
    vec![100 + key; 100 * usize::from(key) + 300]
}

fn write(store: &Btree, keys: std::ops::Range<u8>, index: u64) -> Result<()> {
    let mut batch = store.begin()?;
    for key in keys {
        batch.put(TREE, &[key], &value_of(key))?;
    }
    batch.publish(Applied { term: 1, index })?;
    store.checkpoint().map(drop)
}

pub(crate) fn page_seeds() -> Vec<Vec<u8>> {
    let pages = PAGES
        .iter()
        .map(|it| FILE[it * PAGE_BYTES..][..PAGE_BYTES].to_vec());
    pages
        .filter(|it| varve_engine::btree::fuzz::decode(it))
        .collect()
}

pub(crate) fn no_changes() -> Vec<Vec<u8>> {
    vec![vec![0; 9], vec![1; 1]]
}

/// Corrupts bytes of a store. The input has a mode, followed by the page, offset and bits of each
/// change. In mode 0, checksums stay invalid, and no read may return a wrong value. Otherwise the
/// pages get valid checksums again, and a store that passes its check must accept writes.
pub(crate) fn value_segments(data: &[u8]) -> bool {
    let Some((&mode, changes)) = data.split_first() else {
        return false;
    };
    let mut bytes = FILE.clone();
    for &[page, low, high, bits] in changes.as_chunks().0.iter().take(64) {
        let page = &mut bytes[PAGES[usize::from(page) % PAGES.len()] * PAGE_BYTES..][..PAGE_BYTES];
        let has_checksum = page[..4] == crc32c::crc32c(&page[4..]).to_le_bytes();
        page[usize::from(u16::from_le_bytes([low, high])) % PAGE_BYTES] ^= bits;
        if mode != 0 && has_checksum {
            let checksum = crc32c::crc32c(&page[4..]);
            page[..4].copy_from_slice(&checksum.to_le_bytes());
        }
    }
    let disk = SimDisk::new();
    let file = disk
        .open(Path::new("/store"), OpenMode::Create)
        .expect("a file");
    file.write_at(&bytes, 0).expect("room");
    let Ok(store) = open(&disk) else {
        return false;
    };
    let read = read_all(&store);
    if let (0, Ok(entries)) = (mode, &read) {
        assert!(entries.iter().eq(&BTreeMap::from_iter(
            (0..KEYS).map(|it| (vec![it], value_of(it)))
        )));
    }
    store.scrub_step(&mut Vec::new(), u64::MAX);
    let is_intact = store.check().is_ok();
    if is_intact {
        read.expect("an intact store can be read");
        if write(&store, 0..KEYS, 3).is_ok() {
            store.check().expect("writes keep a store intact");
        }
    }
    is_intact
}

fn read_all(store: &Btree) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let mut entries = BTreeMap::new();
    let snapshot = store.snapshot()?;
    for key in 0..KEYS {
        let _ = snapshot.get(TREE, &[key]);
    }
    let all = (Bound::Unbounded, Bound::Unbounded);
    snapshot.scan(TREE, all, Direction::Forward, &mut |key, value| {
        entries.insert(key.to_vec(), value.to_vec());
        ControlFlow::Continue(())
    })?;
    Ok(entries)
}

/// Decodes the input as a write-ahead log record and as a group of records, at the lsn in the
/// input's own header.
pub(crate) fn wal_record(data: &[u8]) -> bool {
    let named = data.get(8..).and_then(<[u8]>::first_chunk);
    let lsn = named.map_or(4096, |field| u64::from_le_bytes(*field));
    let mut data = data.to_vec();
    if let Ok(header) = decode_header(&data, lsn)
        && let Some(payload) = data[RECORD_HEADER_BYTES..].get(..header.length as usize)
    {
        let checksum =
            crc32c::crc32c_append(crc32c::crc32c(&data[..RECORD_CHECKSUM.start]), payload);
        data[RECORD_CHECKSUM].copy_from_slice(&checksum.to_le_bytes());
    }
    match decode_group(&data, lsn, None) {
        GroupScan::Whole(whole) => assert!(whole.bytes <= MAX_GROUP_BYTES),
        GroupScan::Bad(bad) => assert!(bad.offset <= data.len()),
        GroupScan::NeedMore => assert!(data.len() < MAX_GROUP_BYTES + 64),
    }
    decode_record(&data, lsn).is_ok_and(|(header, payload)| {
        assert_eq!(header.length as usize, payload.len());
        assert!(header.lsn == lsn && header.durable_lsn <= lsn);
        true
    })
}

/// Returns the seed for the write-ahead log target: a group of one record with 8 bytes, at lsn
/// 4096.
pub(crate) fn wal_seeds() -> Vec<Vec<u8>> {
    let fields = [
        [8, 0, 0, 0, 1, 1, 0, 0],
        4096_u64.to_le_bytes(),
        [0; 8],
        [0; 8],
        *b"a record",
    ];
    vec![fields.concat()]
}

/// Reads the chunks of a compressed peer connection or snapshot file, each preceded by a one-byte
/// length.
pub(crate) fn compressed_stream(mut data: &[u8]) -> bool {
    let mut unpacker = Unpacker::default();
    while let Some((length, rest)) = data.split_first() {
        let (packed, rest) = rest.split_at(rest.len().min((*length).into()));
        let Some(piece) = unpacker.unpack(packed) else {
            return false;
        };
        assert!(piece.len() <= 4 << 20 && packed.starts_with(&(piece.len() as u32).to_le_bytes()));
        data = rest;
    }
    true
}

pub(crate) fn stream_seeds() -> Vec<Vec<u8>> {
    let mut packer = Packer::default();
    let mut stream = Vec::new();
    for number in 0..3 {
        let piece = format!("phase: Pending, restarts: {number}; ").repeat(20);
        let mut packed = Vec::new();
        assert!(packer.pack(piece.as_bytes(), &mut packed));
        stream.push(packed.len() as u8);
        stream.extend(packed);
    }
    vec![stream]
}

fn object(version: u8) -> Vec<u8> {
    let lines = (0..200).map(|line| format!("field {line}: {}\n", version * u8::from(line == 90)));
    String::from_iter(lines).into_bytes()
}

/// Returns a store in which the key `a` has an object at revision 2.
fn store_with_object(has_deltas: bool) -> Store {
    let compression = if has_deltas {
        Compression::Dense
    } else {
        Compression::None
    };
    let backend = LayeredStore::new(Arc::new(Memory::new()), compression).expect("an engine");
    let mut store = Store::open(backend).expect("a store");
    let mut batch = store.begin(BatchOptions::default()).expect("a batch");
    let put = batch.apply(&Command::Put(PutRequest::new(b"a", &object(0))));
    put.and_then(|_| batch.publish(Applied::default()))
        .expect("room");
    store
}

/// Applies the body of a compressed transaction. An invalid one is refused, and never
/// counts as damage of the store.
pub(crate) fn compressed_transaction(body: &[u8]) -> bool {
    let saved = Command::saved_bytes(opcode::COMPRESSED_TXN, body);
    if saved > MAX_PAYLOAD_BYTES {
        return false; // A replica rejects the entry.
    }
    let Some((txn, values)) = CompressedValues::split(body) else {
        return false;
    };
    let txn = Command::Txn(txn);
    // The first store composes deltas, and the second builds the values.
    let [composed, built] = [true, false].map(|has_deltas| {
        let mut store = store_with_object(has_deltas);
        let before = store.view().bytes_in_use();
        let mut batch = store.begin(BatchOptions::default()).expect("a batch");
        let reply = batch.apply_with(&txn, &values, true).expect("no damage");
        let view = batch.publish(Applied::default()).expect("room").view;
        assert!(view.bytes_in_use() <= 2 * before + (saved + 20 * body.len()) as u64);
        let all = view.range(&RangeRequest::new(b"\0", b"\0"));
        // Only its reader can find out that a delta has a wrong hash.
        (reply, view.hash(), all.ok())
    });
    assert!(composed == built);
    built.0.result.is_ok()
}

pub(crate) fn transaction_seeds() -> Vec<Vec<u8>> {
    let body_of = |value: Vec<u8>| {
        let txn = TxnRequest {
            compare: vec![Compare::equal(b"a", CompareTarget::Mod(2))],
            success: vec![RequestOp::Put(PutRequest::new(b"a", &value))],
            failure: Vec::new(),
        };
        let body = store_with_object(true)
            .view()
            .compress(&txn, value.len() + 100);
        body.expect("a delta or a frame")
    };
    vec![body_of(object(1)), body_of(b"unrelated ".repeat(2000))]
}
