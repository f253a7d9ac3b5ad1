//! A log whose files lose their names while it runs.

use super::*;
use crate::wal::segment::segment_path;

const STORE: &str = "/data/store";
const ELSEWHERE: &str = "/data/elsewhere";

fn anchored(disk: &SimDisk) -> (Wal, Arc<Anchors>) {
    let (mut wal, ..) = open(disk).unwrap();
    disk.open(Path::new(STORE), OpenMode::Create).unwrap();
    let anchors = Arc::new(Anchors::new(Arc::new(disk.clone())));
    anchors.set_store(Path::new(STORE));
    wal.anchor(Arc::clone(&anchors)).unwrap();
    (wal, anchors)
}

fn write(wal: &mut Wal, number: u8) -> Result<Committed> {
    let mut group = Group::new();
    group.push(1, &[&[number]]).unwrap();
    wal.commit(&mut group)
}

#[test]
fn no_group_is_acknowledged_while_the_segment_or_the_store_is_gone_or_replaced() {
    // The counts cover each position in a segment, and so the change to the next one.
    for count in 0..32 {
        for is_store in [false, true] {
            let disk = SimDisk::new();
            let (mut wal, _) = anchored(&disk);
            (0..count).for_each(|number| _ = write(&mut wal, number).unwrap());
            let active = wal
                .stats()
                .segments
                .load(std::sync::atomic::Ordering::Relaxed);
            let segment = segment_path(dir(), active);
            let path = if is_store { Path::new(STORE) } else { &segment };

            disk.rename(path, Path::new(ELSEWHERE)).unwrap();
            assert!(matches!(write(&mut wal, 99), Err(WalError::NoSpace(_))));
            disk.open(path, OpenMode::CreateNew).unwrap();
            let refusal = write(&mut wal, 99).unwrap_err().to_string();
            assert!(refusal.contains(path.to_str().unwrap()), "{refusal}");

            disk.rename(Path::new(ELSEWHERE), path).unwrap();
            write(&mut wal, count).unwrap();
            drop(wal);
            let (_, _, records) = open(&disk).unwrap();
            let numbers = records.iter().filter(|it| it.1 == 1).map(|it| it.2[0]);
            assert_eq!(Vec::from_iter(numbers), Vec::from_iter(0..=count));
        }
    }
}

#[test]
fn a_log_whose_files_were_replaced_removes_none_of_them() {
    let disk = SimDisk::new();
    let (mut wal, _) = anchored(&disk);
    (0..32).for_each(|number| _ = write(&mut wal, number).unwrap());
    let names = disk.list(dir()).unwrap();
    for name in &names {
        disk.remove(&dir().join(name)).unwrap();
        disk.open(&dir().join(name), OpenMode::CreateNew).unwrap();
    }
    wal.release(wal.next_lsn());
    assert_eq!(disk.list(dir()).unwrap(), names);
}

#[test]
fn a_survey_misses_an_older_segment_until_it_returns_and_no_released_one() {
    let disk = SimDisk::new();
    let (mut wal, anchors) = anchored(&disk);
    (0..32).for_each(|number| _ = write(&mut wal, number).unwrap());
    let oldest = segment_path(dir(), 1);
    disk.rename(&oldest, Path::new(ELSEWHERE)).unwrap();
    assert!(anchors.survey());
    assert_eq!(anchors.missing().as_ref(), Some(&oldest));
    assert!(matches!(write(&mut wal, 99), Err(WalError::NoSpace(_))));

    disk.rename(Path::new(ELSEWHERE), &oldest).unwrap();
    assert!(anchors.survey());
    write(&mut wal, 32).unwrap();
    wal.release(wal.next_lsn());
    assert!(!disk.exists(&oldest).unwrap());
    assert!(!anchors.survey());
}
