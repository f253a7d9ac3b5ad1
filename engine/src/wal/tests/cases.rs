//! One test for each [`Case`] of recovery.

use super::*;

const BLOCK: u64 = 4096;

/// Creates a log of five groups with two records each. Returns the positions of the groups.
fn five_groups() -> (SimDisk, Vec<Lsn>) {
    let disk = SimDisk::new();
    let (mut wal, _, _) = open(&disk).unwrap();
    let at = (0..5u8)
        .map(|n| commit(&mut wal, &[&[n; 3000], &[n; 3000]]).first_lsn)
        .collect();
    (disk, at)
}

/// Creates a log of several segments.
fn three_segments() -> SimDisk {
    let disk = SimDisk::new();
    let (mut wal, _, _) = open(&disk).unwrap();
    for n in 0..20u8 {
        commit(&mut wal, &[&[n; 3000], &[n; 3000]]);
    }
    assert!(disk.exists(&segment(3)).unwrap());
    disk
}

/// Returns the content of all files, to verify that nothing has changed.
fn bytes_of(disk: &SimDisk) -> Vec<(String, Vec<u8>)> {
    let names = disk.list(dir()).unwrap();
    let read = |name: String| {
        let file = file(disk, &dir().join(&name));
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        (name, bytes)
    };
    names.into_iter().map(read).collect()
}

/// Asserts that opening the log fails with the `expected` case. Returns the error message.
fn refused(disk: &SimDisk, identity: Identity, expected: Case) -> String {
    let before = bytes_of(disk);
    let error = open_as(disk, identity).unwrap_err();
    assert!(bytes_of(disk) == before, "a file was changed");
    match &error {
        WalError::Unrecoverable { case, .. } => assert_eq!(*case, expected, "{error}"),
        _ => panic!("{error}"),
    }
    error.to_string()
}

fn write(disk: &SimDisk, number: u64, offset: u64, bytes: &[u8]) {
    file(disk, &segment(number))
        .write_at(bytes, offset)
        .unwrap();
}

/// Writes to the log after a recovery, and verifies the log after the next recovery.
fn goes_on(disk: &SimDisk, mut expected: Vec<Record>) {
    let (mut wal, _, records) = open(disk).unwrap();
    assert_eq!(records, expected);
    for n in 100..103u8 {
        let committed = commit(&mut wal, &[&[n; 10]]);
        expected.push((committed.first_lsn, 1, vec![n; 10]));
    }
    drop(wal);
    let (wal, recovered, records) = open(disk).unwrap();
    assert_eq!(records, expected);
    assert_eq!(recovered.truncated_bytes, 0);
    check_reader(&wal, &expected);
}

#[test]
fn an_empty_directory_or_a_headerless_first_segment_opens_as_a_new_log() {
    let disk = SimDisk::new();
    let (_, recovered, records) = open(&disk).unwrap();
    assert_eq!(recovered.case, Case::New);
    assert!(records.is_empty() && !recovered.half_prepared);
    let (_, recovered, _) = open(&disk).unwrap();
    assert_eq!(recovered.case, Case::CleanEnd);
    // The power failed before the first segment got its header.
    write(&disk, 1, 0, &[0; 100]);
    disk.remove(&segment(2)).unwrap();
    let (_, recovered, records) = open(&disk).unwrap();
    assert_eq!((recovered.case, recovered.half_prepared), (Case::New, true));
    goes_on(&disk, records);
}

#[test]
fn a_log_with_a_clean_end_recovers_all_its_records() {
    let (disk, at) = five_groups();
    let (_, recovered, records) = open(&disk).unwrap();
    assert_eq!((recovered.case, records.len()), (Case::CleanEnd, 10));
    assert_eq!(recovered.end_lsn, at[4] + 2 * BLOCK);
    goes_on(&disk, records);
}

#[test]
fn stale_records_in_a_reused_segment_are_ignored() {
    let disk = SimDisk::new();
    let (mut wal, _, _) = open(&disk).unwrap();
    let mut round = 0u8;
    // Writes until a reused segment is active and not full.
    while wal
        .stats()
        .rotations
        .load(std::sync::atomic::Ordering::Relaxed)
        < 6
    {
        round += 1;
        let lsn = commit(&mut wal, &[&[round; 3000], &[round; 3000]]).first_lsn;
        wal.release(lsn);
    }
    drop(wal);
    let (_, recovered, records) = open(&disk).unwrap();
    assert_eq!(
        (recovered.case, recovered.truncated_bytes),
        (Case::StaleRecords, 0)
    );
    goes_on(&disk, records);
}

#[test]
fn recovery_discards_and_zeroes_a_partly_written_last_group() {
    let (disk, at) = five_groups();
    // The second block of the last group and half of its first block never arrived.
    write(&disk, 1, at[4] + 1024, &[0; 8192 - 1024]);
    let (wal, recovered, records) = open(&disk).unwrap();
    assert_eq!(
        (recovered.case, recovered.truncated_bytes),
        (Case::TornTail, BLOCK)
    );
    assert_eq!((recovered.end_lsn, records.len()), (at[4], 8));
    drop(wal);
    let mut left = vec![1; 8192];
    file(&disk, &segment(1))
        .read_exact_at(&mut left, at[4])
        .unwrap();
    assert_eq!(left, [0; 8192], "the remains of the cut group are gone");
    goes_on(&disk, records);
}

#[test]
fn recovery_discards_a_last_group_whose_middle_was_not_written() {
    let (disk, at) = five_groups();
    // The writes were reordered: the end of the second record arrived, but not its middle.
    write(&disk, 1, at[4] + 3584, &[0; 512]);
    let (wal, recovered, records) = open(&disk).unwrap();
    assert_eq!((recovered.case, records.len()), (Case::TornGroup, 8));
    assert_eq!(recovered.end_lsn, at[4]);
    drop(wal);
    goes_on(&disk, records);
}

#[test]
fn leftover_bytes_of_a_torn_write_never_make_a_later_torn_write_look_intact() {
    // The same group is written again after the first attempt was removed, and only its first
    // sector arrives. With the remains of the first attempt it would be intact.
    let (disk, at) = five_groups();
    let path = segment(1);
    let mut group = vec![0; 8192];
    file(&disk, &path).read_exact_at(&mut group, at[4]).unwrap();
    write(&disk, 1, at[4], &[0; 512]);
    drop(open(&disk).unwrap());
    write(&disk, 1, at[4], &group[..512]);
    let (_, recovered, records) = open(&disk).unwrap();
    assert_eq!((recovered.case, records.len()), (Case::TornTail, 8));
}

#[test]
fn a_preallocated_segment_without_a_valid_header_does_not_prevent_recovery() {
    let disk = three_segments();
    let last = disk.list(dir()).unwrap().len() as u64;
    assert!(disk.exists(&segment(last)).unwrap());
    let (_, recovered, records) = open(&disk).unwrap();
    assert!(recovered.half_prepared);
    assert_eq!(recovered.segments, last - 1);
    // A short file with a torn header.
    file(&disk, &segment(last)).truncate(300).unwrap();
    write(&disk, last, 0, b"VARVEWAL and nothing of use");
    let (_, recovered, again) = open(&disk).unwrap();
    assert!(recovered.half_prepared);
    assert_eq!(again, records);
    // The segment is sealed, and the power failed before the next one got its header.
    let (mut wal, ..) = open(&disk).unwrap();
    let before = wal
        .stats()
        .rotations
        .load(std::sync::atomic::Ordering::Relaxed);
    while wal
        .stats()
        .rotations
        .load(std::sync::atomic::Ordering::Relaxed)
        == before
    {
        commit(&mut wal, &[&[9; 3000]]);
    }
    drop(wal);
    let (_, _, mut records) = open(&disk).unwrap();
    records.pop();
    disk.remove(&segment(last + 1)).unwrap();
    write(&disk, last, 0, &[0; 3 * 4096]);
    goes_on(&disk, records);
}

#[test]
fn corruption_in_the_middle_of_the_log_fails_the_open() {
    let (clean, at) = five_groups();
    for (offset, xor) in [
        (at[2] + 100, 1),
        (at[2] + 8, 0x80),
        (at[1] + 3050, 0xFF),
        (at[0], 4),
    ] {
        let disk = clean.crash_now(1);
        disk.corrupt(&segment(1), offset, xor).unwrap();
        let message = refused(&disk, IDENTITY, Case::DamagedMiddle);
        assert!(message.contains("of segment 1 is damaged"), "{message}");
        assert!(
            message.contains("are whole. Nothing was changed"),
            "{message}"
        );
    }
    let disk = clean.crash_now(1);
    disk.corrupt(&segment(1), at[2] + 100, 1).unwrap();
    let message = refused(&disk, IDENTITY, Case::DamagedMiddle);
    let expected = format!(
        "log: /data/wal/0000000000000001.wal: record at offset {0} (lsn {0}) of segment 1 is \
         damaged: the checksum does not match. It had been synced; after it 4 records from lsn \
         {1} to {2} are whole. Records before it, up to lsn {0}, are whole. Nothing was changed: \
         set the directory aside and restore it from a backup",
        at[2],
        at[3],
        at[4] + 8192,
    );
    assert_eq!(message, expected);
    // A whole group was replaced by zeroes.
    write(&clean, 1, at[3], &[0; 8192]);
    refused(&clean, IDENTITY, Case::DamagedMiddle);
    // Corrupts the end of a segment that has a successor.
    let disk = three_segments();
    disk.corrupt(&segment(1), 13 * BLOCK + 1, 1).unwrap();
    let message = refused(&disk, IDENTITY, Case::DamagedMiddle);
    assert!(message.contains("segments 2 to 3 follow it"), "{message}");
}

#[test]
fn a_last_segment_that_was_cut_short_fails_the_open() {
    let (clean, at) = five_groups();
    let after_groups = [at[0], at[3], at[3] - 100];
    let within_groups = [100, BLOCK, BLOCK + 100].map(|bytes| [at[0] + bytes, at[3] + bytes]);
    for length in after_groups.into_iter().chain(within_groups.concat()) {
        let disk = clean.crash_now(1);
        file(&disk, &segment(1)).truncate(length).unwrap();
        let message = refused(&disk, IDENTITY, Case::DamagedMiddle);
        assert!(message.contains("was cut short"), "{message}");
    }
}

#[test]
fn a_segment_that_was_cut_short_within_its_header_does_not_pass_for_the_prepared_one() {
    for length in [0, 10, BLOCK - 1] {
        let disk = three_segments();
        if disk.exists(&segment(4)).unwrap() {
            disk.remove(&segment(4)).unwrap();
        }
        file(&disk, &segment(3)).truncate(length).unwrap();
        let message = refused(&disk, IDENTITY, Case::DamagedMiddle);
        assert!(message.contains("was cut short"), "{message}");
    }
}

#[test]
fn a_durability_marker_distinguishes_a_corrupt_last_group_from_a_torn_write() {
    let (disk, at) = five_groups();
    let (mut wal, ..) = open(&disk).unwrap();
    wal.sync_mark().unwrap();
    drop(wal);
    disk.corrupt(&segment(1), at[4] + 100, 1).unwrap();
    refused(&disk, IDENTITY, Case::DamagedMiddle);
}

#[test]
fn a_corrupt_segment_header_fails_the_open() {
    let disk = three_segments();
    for number in [1, 2, 3] {
        let disk = disk.crash_now(1);
        disk.corrupt(&segment(number), 20, 1).unwrap();
        refused(&disk, IDENTITY, Case::DamagedHeader);
        // The last segment must not be mistaken for a prepared one.
        disk.remove(&segment(4)).unwrap();
        let message = refused(&disk, IDENTITY, Case::DamagedHeader);
        assert!(message.contains("the header is damaged"), "{message}");
    }
    // Corrupts the header of the log's only remaining segment.
    let disk = disk.crash_now(1);
    for number in [1, 2, 4] {
        disk.remove(&segment(number)).unwrap();
    }
    write(&disk, 3, 0, &[0; 4096]);
    refused(&disk, IDENTITY, Case::DamagedHeader);
    // The second segment is replaced by one of another log of the same member.
    let disk = three_segments();
    let other = SimDisk::new();
    let (mut wal, ..) = open(&other).unwrap();
    for _ in 0..20 {
        commit(&mut wal, &[&[200; 3000], &[200; 3000]]);
    }
    let mut bytes = vec![0; SEGMENT_BYTES as usize];
    file(&other, &segment(2))
        .read_exact_at(&mut bytes, 0)
        .unwrap();
    write(&disk, 2, 0, &bytes);
    let message = refused(&disk, IDENTITY, Case::DamagedHeader);
    assert!(
        message.contains("does not follow the one before it"),
        "{message}"
    );
}

#[test]
fn a_missing_segment_fails_the_open_and_is_named() {
    let disk = three_segments();
    let middle = disk.crash_now(1);
    middle.remove(&segment(2)).unwrap();
    let message = refused(&middle, IDENTITY, Case::MissingSegment);
    assert!(message.contains("segment 2 is missing"), "{message}");
    // Removes the last segment. Its predecessor's seal record proves that it existed.
    disk.remove(&segment(4)).unwrap();
    disk.remove(&segment(3)).unwrap();
    let message = refused(&disk, IDENTITY, Case::MissingSegment);
    assert!(message.contains("segment 3 is missing"), "{message}");
}

#[test]
fn the_log_of_another_cluster_is_rejected() {
    let (disk, _) = five_groups();
    let other = Identity {
        cluster_id: 0xBAD,
        ..IDENTITY
    };
    let message = refused(&disk, other, Case::ForeignCluster);
    assert!(
        message.contains("the log of cluster c1, not of bad"),
        "{message}"
    );
}

#[test]
fn the_log_of_another_member_is_rejected() {
    let (disk, _) = five_groups();
    let other = Identity {
        member_id: 0xBAD,
        ..IDENTITY
    };
    let message = refused(&disk, other, Case::ForeignMember);
    assert!(
        message.contains("the log of member 31, not of bad"),
        "{message}"
    );
}

#[test]
fn a_raised_format_version_survives_a_crash_and_carries_over_to_new_segments() {
    let (disk, _) = five_groups();
    let (mut wal, _, records) = open(&disk).unwrap();
    assert!(wal.raise_format().unwrap());
    let disk = disk.crash_now(1);
    let (mut wal, _, after) = open(&disk).unwrap();
    assert_eq!(after, records);
    assert!(!wal.raise_format().unwrap());
    commit(&mut wal, &[&[7; SEGMENT_BYTES as usize]]);
    let header = segment::read_header(&*file(&disk, &segment(2))).unwrap();
    assert_eq!(header.unwrap().version, 7);
}

#[test]
fn a_record_too_large_for_log_format_1_upgrades_the_log_to_format_2() {
    let (disk, _) = five_groups();
    let (mut wal, _, _) = open(&disk).unwrap();
    for (more, number, version) in [(0, 2, 1), (1, 3, 2)] {
        commit(&mut wal, &[&vec![7; FIRST_MAX_PAYLOAD_BYTES + more]]);
        let header = segment::read_header(&*file(&disk, &segment(number))).unwrap();
        assert_eq!(header.unwrap().version, version);
    }
}

fn with_version(version: u32) -> SimDisk {
    let (disk, _) = five_groups();
    let header = segment::SegmentHeader {
        version,
        number: 1,
        base_lsn: FIRST_LSN,
        identity: IDENTITY,
        prev_crc: 0,
    };
    write(&disk, 1, 0, &header.encode());
    disk
}

#[test]
fn a_log_with_an_unsupported_older_format_is_rejected() {
    let message = refused(&with_version(0), IDENTITY, Case::OlderVersion);
    assert!(
        message.contains("format 0 is older than this program's 1"),
        "{message}"
    );
}

#[test]
fn a_log_with_a_newer_format_is_rejected() {
    let message = refused(&with_version(8), IDENTITY, Case::NewerVersion);
    assert!(
        message.contains("format 8 is newer than this program's 7"),
        "{message}"
    );
}
