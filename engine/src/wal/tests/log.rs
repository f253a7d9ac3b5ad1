//! The log on a working disk.

use super::*;

#[test]
fn committed_records_are_read_back() {
    let disk = SimDisk::new();
    let (mut wal, recovered, _) = open(&disk).unwrap();
    assert_eq!(
        (recovered.case, recovered.start_lsn),
        (Case::New, FIRST_LSN)
    );
    let mut expected = Vec::new();
    let mut group = Group::new();
    for round in 0..50u8 {
        group.clear();
        let mut offsets = Vec::new();
        for part in 0..=round % 5 {
            let kind = 1 + part;
            let payload = vec![round; usize::from(part) * 700 + 1];
            let offset = group.push(kind, &[&payload[..1], &payload[1..]]).unwrap();
            offsets.push((offset, kind, payload));
        }
        let committed = wal.commit(&mut group).unwrap();
        expected.extend(
            offsets
                .into_iter()
                .map(|(o, k, p)| (committed.first_lsn + o, k, p)),
        );
        assert_eq!(committed.end_lsn, wal.next_lsn());
    }
    check_reader(&wal, &expected);
    assert!(
        wal.stats()
            .rotations
            .load(std::sync::atomic::Ordering::Relaxed)
            > 3
    );
    drop(wal);
    let (wal, recovered, records) = open(&disk).unwrap();
    assert_eq!(records, expected);
    assert!(recovered.half_prepared && recovered.truncated_bytes == 0);
    check_reader(&wal, &expected);
    let middle = expected[3].0 + 8;
    assert!(matches!(
        wal.reader().read(middle),
        Err(WalError::DamagedRecord { .. })
    ));
    let past = wal.next_lsn();
    assert!(matches!(
        wal.reader().read(past),
        Err(WalError::OutOfRange { .. })
    ));
    assert!(matches!(
        wal.reader().read(0),
        Err(WalError::OutOfRange { .. })
    ));
}

#[test]
fn released_segments_are_removed_or_reused() {
    let disk = SimDisk::new();
    let (mut wal, _, _) = open(&disk).unwrap();
    let mut at = Vec::new();
    for round in 0..60u8 {
        at.push(commit(&mut wal, &[&[round; 5000]]).first_lsn);
        if round >= 20 {
            wal.release(at[usize::from(round) - 20]);
        }
    }
    let names = disk.list(dir()).unwrap();
    assert!(names.len() <= 8, "{names:?}");
    assert!(
        wal.reader()
            .read(at[0])
            .unwrap_err()
            .to_string()
            .contains("no record at lsn 4096")
    );
    assert_eq!(wal.reader().read(at[45]).unwrap().1, [45; 5000]);
    drop(wal);
    let (wal, recovered, records) = open(&disk).unwrap();
    assert_eq!(records.last().unwrap().2, [59; 5000]);
    assert!(recovered.start_lsn > FIRST_LSN && recovered.start_lsn <= at[39]);
    assert_eq!(
        wal.reader().range(),
        (recovered.start_lsn, recovered.end_lsn)
    );
}

#[test]
fn large_records_get_a_larger_segment_and_too_large_ones_an_error() {
    let disk = SimDisk::new();
    let (mut wal, _, _) = open(&disk).unwrap();
    let large = vec![7; 2 << 20];
    commit(&mut wal, &[b"before"]);
    let lsn = commit(&mut wal, &[&large]).first_lsn;
    commit(&mut wal, &[b"after"]);
    assert_eq!(wal.reader().read(lsn).unwrap().1, large);
    let mut group = Group::new();
    let error = group
        .push(1, &[&vec![0; MAX_PAYLOAD_BYTES + 1]])
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "log: record of 33562625 bytes is over the limit of 33562624"
    );
    group.push(1, &[&vec![0; MAX_PAYLOAD_BYTES]]).unwrap();
    let error = group.push(1, &[&vec![0; MAX_PAYLOAD_BYTES]]).unwrap_err();
    assert!(matches!(error, WalError::TooLarge { what: "group", .. }));
    assert_eq!(group.records(), 1);
    wal.commit(&mut group).unwrap();
    drop(wal);
    let (_, _, records) = open(&disk).unwrap();
    assert_eq!(records.len(), 4);
    assert_eq!(records[1].2, large);
}

#[test]
fn committing_an_empty_group_writes_and_syncs_nothing() {
    let disk = SimDisk::new();
    let (mut wal, _, _) = open(&disk).unwrap();
    let before = disk.sync_count();
    let committed = wal.commit(&mut Group::new()).unwrap();
    assert_eq!(
        (committed.first_lsn, committed.end_lsn),
        (FIRST_LSN, FIRST_LSN)
    );
    wal.sync_mark().unwrap();
    assert_eq!(disk.sync_count(), before, "nothing to mark in a new log");
    commit(&mut wal, &[b"x"]);
    wal.sync_mark().unwrap();
    wal.sync_mark().unwrap();
    assert_eq!(disk.sync_count(), before + 2, "one commit, one mark");
}

#[test]
fn the_log_works_on_a_real_file_system() {
    for name in crate::disk::NAMES {
        let opened = crate::disk::by_name(name).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let config = WalConfig {
            segment_bytes: 1 << 20,
            prepare_in_background: true,
            ..config()
        };
        let mut expected = Vec::new();
        for round in 0..2 {
            let mut records = Vec::new();
            let (mut wal, _) = Wal::open(
                opened.disk.clone(),
                &dir.path().join("wal"),
                config.clone(),
                IDENTITY,
                &mut |lsn, kind, payload| records.push((lsn, kind, payload.to_vec())),
            )
            .unwrap();
            assert_eq!(records, expected, "round {round}");
            for number in 0..60u8 {
                let payload = vec![number; 50_000];
                expected.push((commit(&mut wal, &[&payload]).first_lsn, 1, payload));
            }
            check_reader(&wal, &expected);
            let keep = expected.len() / 2;
            wal.release(expected[keep].0);
            let start = wal.reader().range().0;
            expected.retain(|(lsn, ..)| *lsn >= start);
        }
    }
}

#[test]
fn a_busy_log_keeps_released_segments_as_spares_and_each_close_deletes_a_few() {
    let disk = crate::disk::by_name("psync");
    let dir = tempfile::tempdir().unwrap();
    let config = WalConfig {
        prepare_in_background: true,
        ..config()
    };
    let disk = disk.unwrap().disk;
    let open = || {
        let disk = disk.clone();
        let config = config.clone();
        Wal::open(disk, dir.path(), config, IDENTITY, &mut |_, _, _| {}).unwrap()
    };
    let (mut wal, _) = open();
    let files = |ending: &str| {
        let names = std::fs::read_dir(&dir)
            .unwrap()
            .map(|it| it.unwrap().path());
        names
            .filter(|name| name.extension() == Some(ending.as_ref()))
            .count()
    };
    let fill = |wal: &mut Wal, segments| {
        let commits = (0..segments).map(|_| commit(wal, &[&[1; 50_000]]).first_lsn);
        commits.last().unwrap()
    };
    let end = fill(&mut wal, 20);
    wal.release(end);
    // Filling two more segments waits for the release: the pool thread works in order, so it
    // handles the release before it prepares the second one.
    fill(&mut wal, 2);
    let before = files("spare");
    assert!(before > 10);
    // Closing removes only a few spares. One more may become the next segment meanwhile.
    drop(wal);
    assert!((4..=5).contains(&(before - files("spare"))));
    for _ in 0..4 {
        drop(open());
    }
    assert_eq!(files("spare"), 1);
}

/// Opens the log from the record at `first` on, and returns the positions that were visited.
fn visit_from(disk: &SimDisk, first: Lsn) -> Result<Vec<Lsn>> {
    let mut visited = Vec::new();
    let visit = &mut |lsn, _, _: &[u8]| visited.push(lsn);
    let (mut wal, _) = Wal::open_from(
        first,
        Arc::new(disk.clone()),
        dir(),
        config(),
        IDENTITY,
        visit,
    )?;
    wal.sync_mark()?;
    Ok(visited)
}

#[test]
fn recovery_can_start_at_any_record_and_detects_corruption_in_that_records_group_or_a_later_one() {
    let disk = SimDisk::new();
    let (mut wal, ..) = open(&disk).unwrap();
    for _ in 0..12 {
        commit(&mut wal, &[b"a", &[1; 9000], b"c"]);
    }
    drop(wal);
    let all: Vec<Lsn> = open(&disk)
        .unwrap()
        .2
        .iter()
        .map(|record| record.0)
        .collect();
    for (at, first) in all.iter().enumerate() {
        assert_eq!(visit_from(&disk, *first).unwrap(), all[at..]);
        assert_eq!(
            visit_from(&disk, first + 8).unwrap(),
            all,
            "no record is there"
        );
    }
    assert_eq!(visit_from(&disk, u64::MAX).unwrap(), all);
    // The records appended after each partial open continue the checksum chain.
    assert_eq!(open(&disk).unwrap().2.len(), all.len());

    let damaged = all[4];
    file(&disk, &segment(1))
        .write_at(b"rot", damaged + 100)
        .unwrap();
    for (at, first) in all.iter().enumerate() {
        let is_behind_its_group = at >= 6;
        assert_eq!(visit_from(&disk, *first).is_ok(), is_behind_its_group);
    }
}
