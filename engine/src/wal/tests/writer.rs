//! Group commit, on a thread as in production.

use std::sync::atomic::Ordering;
use std::sync::{Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::*;
use crate::disk::sim::{Fault, FaultOn};
use crate::pipeline;

const IDLE: Duration = Duration::from_millis(20);

/// A log with its writer on a thread.
struct Running {
    log: LogQueue,
    thread: JoinHandle<Wal>,
}

impl Running {
    fn start(wal: Wal, complete: impl FnMut(Completion) + Send + 'static) -> Self {
        let (mut writer, log) = LogWriter::new(wal, IDLE, complete);
        let thread = std::thread::spawn(move || {
            let Ok(()) = pipeline::run(&mut writer);
            writer.close()
        });
        Self { log, thread }
    }

    fn submit(&self, tag: u64, group: Group) {
        self.log.submit(tag, group).unwrap();
    }

    fn close(self) -> Wal {
        drop(self.log);
        self.thread.join().unwrap()
    }
}

fn group_of(number: u64) -> Group {
    let mut group = Group::new();
    group.push(1, &[&number.to_le_bytes()]).unwrap();
    group
        .push(2, &[&vec![number as u8; number as usize % 900]])
        .unwrap();
    group
}

#[test]
fn groups_complete_in_order_and_queued_groups_are_merged() {
    let disk = SimDisk::new();
    let (wal, ..) = open(&disk).unwrap();
    let (sender, completions) = mpsc::channel();
    let done = Arc::new(Mutex::new(()));
    let gate = done.clone();
    let held = gate.lock().unwrap();
    let running = Running::start(wal, move |completion| {
        // The callback blocks the writer at the first completion, so that later groups queue up.
        drop(done.lock().unwrap());
        sender.send(completion).unwrap();
    });
    for ticket in 0..500 {
        running.submit(ticket, group_of(ticket));
    }
    drop(held);
    let reader = running.log.reader();
    for ticket in 0..500u64 {
        let completion = completions.recv().unwrap();
        assert_eq!(completion.tag, ticket);
        let committed = completion.result.unwrap();
        let found = completion.group.iter();
        for (offset, kind, payload) in found {
            let read = reader.read(committed.first_lsn + offset).unwrap();
            assert_eq!(read, (kind, payload.to_vec()));
        }
    }
    let stats = running.log.stats();
    assert_eq!(stats.groups.load(Ordering::Relaxed), 500);
    assert_eq!(stats.batch_groups.sum(), 500);
    assert!(stats.syncs.load(Ordering::Relaxed) < 60, "{stats:?}");
    let wal = running.close();
    drop(wal);
    let (_, _, records) = open(&disk).unwrap();
    assert_eq!(records.len(), 1000);
}

#[test]
fn the_writer_appends_a_durability_marker_when_idle_and_at_shutdown() {
    let disk = SimDisk::new();
    let (wal, ..) = open(&disk).unwrap();
    let (sender, completions) = mpsc::channel();
    let running = Running::start(wal, move |done| sender.send(done.tag).unwrap());
    let stats = running.log.stats();
    running.submit(7, group_of(1));
    assert_eq!(completions.recv().unwrap(), 7);
    while stats.syncs.load(Ordering::Relaxed) < 2 {
        std::thread::sleep(Duration::from_millis(1));
    }
    std::thread::sleep(3 * IDLE);
    assert_eq!(stats.syncs.load(Ordering::Relaxed), 2, "one mark is enough");
    running.submit(8, group_of(2));
    let wal = running.close();
    assert_eq!(wal.stats().syncs.load(Ordering::Relaxed), 4);
    assert_eq!(
        completions.recv().unwrap(),
        8,
        "what was queued is committed first"
    );
}

/// The log must clear its low-space flag by itself, because no further request may arrive. Even an
/// idle log's write of a durability marker can find the disk full, because some file systems need
/// new space for an overwrite.
#[test]
fn an_idle_log_notices_that_its_disk_has_space_again() {
    let disk = SimDisk::new();
    let (wal, ..) = open(&disk).unwrap();
    let (sender, completions) = mpsc::channel();
    let running = Running::start(wal, move |done| sender.send(done.tag).unwrap());
    let stats = running.log.stats();
    disk.inject(Fault {
        on: FaultOn::Write,
        after: 2, // the group and the zeroes behind it
        forever: false,
        path_contains: String::new(),
        errno: libc::ENOSPC,
    });
    running.submit(7, group_of(1));
    assert_eq!(completions.recv().unwrap(), 7);
    for is_full in [1, 0] {
        while stats.low_space.load(Ordering::Relaxed) != is_full {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

#[test]
fn the_first_write_error_fails_all_later_groups() {
    let disk = SimDisk::new();
    let (wal, ..) = open(&disk).unwrap();
    let (sender, completions) = mpsc::channel();
    let running = Running::start(wal, move |done| sender.send(done.result).unwrap());
    let errno = libc::EIO;
    let path_contains = String::new();
    disk.inject(Fault {
        on: FaultOn::Sync,
        after: 1,
        forever: false,
        path_contains,
        errno,
    });
    running.submit(0, group_of(0));
    completions.recv().unwrap().unwrap();
    for ticket in 1..10 {
        running.submit(ticket, group_of(ticket));
    }
    for ticket in 1..10 {
        let error = completions.recv().unwrap().unwrap_err();
        assert!(
            error.to_string().contains("sync /data/wal/"),
            "{ticket}: {error}"
        );
    }
    let mut wal = running.close();
    assert!(matches!(
        wal.commit(&mut group_of(1)),
        Err(WalError::Latched(_))
    ));
}

#[test]
fn a_request_to_release_segments_is_processed_in_queue_order() {
    let disk = SimDisk::new();
    let (wal, ..) = open(&disk).unwrap();
    let (sender, completions) = mpsc::channel();
    let running = Running::start(wal, move |done| sender.send(done.result.unwrap()).unwrap());
    let mut lsn = 0;
    for number in 0..100 {
        running.submit(number, group_of(number));
        lsn = completions.recv().unwrap().first_lsn;
    }
    running.log.release(lsn);
    let stats = running.log.stats();
    let wal = running.close();
    assert_eq!(stats.segments.load(Ordering::Relaxed), 1);
    assert_eq!(
        stats.start_lsn.load(Ordering::Relaxed),
        wal.reader().range().0
    );
    assert!(wal.reader().range().0 <= lsn);
}

/// Submits groups until the log is full. Returns the groups submitted and the groups completed.
fn fill(running: &Running, completions: &mpsc::Receiver<Completion>) -> (u64, u64) {
    let is_low = || running.log.stats().low_space.load(Ordering::Relaxed) == 1;
    for ticket in 0.. {
        let mut group = Group::new();
        group.push(1, &[&[ticket as u8; 6000]]).unwrap();
        running.submit(ticket, group);
        let deadline = Instant::now() + Duration::from_secs(30);
        let completion = loop {
            match completions.recv_timeout(Duration::from_millis(400)) {
                Ok(completion) => break completion,
                Err(_) if is_low() => return (ticket + 1, ticket),
                Err(error) => assert_eq!(error, mpsc::RecvTimeoutError::Timeout),
            }
            let is_early = Instant::now() < deadline;
            assert!(is_early, "group {ticket} waits, but low_space is not set");
        };
        assert_eq!(completion.result.map(drop).ok(), Some(()));
    }
    unreachable!("the log is never full")
}

#[test]
fn groups_wait_in_order_while_the_disk_is_full() {
    let disk = SimDisk::new();
    let (wal, ..) = open(&disk).unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    let (sender, completions) = mpsc::channel();
    let complete = move |completion| sender.send(completion).unwrap();
    let running = Running::start(wal, complete);
    let (mut submitted, done) = fill(&running, &completions);
    let stats = running.log.stats();
    assert_eq!(stats.low_space.load(Ordering::Relaxed), 1);
    assert_eq!(stats.latched.load(Ordering::Relaxed), 0);
    // A small group would fit, but must not overtake the waiting groups.
    let mut group = Group::new();
    group.push(1, &[&[0xEE]]).unwrap();
    running.submit(submitted, group);
    submitted += 1;
    let early = completions.recv_timeout(Duration::from_millis(400));
    assert!(early.is_err(), "{early:?}");
    disk.set_capacity(None);
    for ticket in done..submitted {
        let completion = completions.recv_timeout(Duration::from_secs(20)).unwrap();
        assert_eq!(completion.tag, ticket);
        completion.result.unwrap();
    }
    assert_eq!(stats.low_space.load(Ordering::Relaxed), 0);
    drop(running.close());
    let (_, _, records) = open(&disk).unwrap();
    assert_eq!(records.len() as u64, submitted);
}

#[test]
fn a_shutdown_on_a_full_disk_rejects_waiting_groups_and_leaves_no_gap() {
    let disk = SimDisk::new();
    let (wal, ..) = open(&disk).unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    let (sender, completions) = mpsc::channel();
    let complete = move |completion| sender.send(completion).unwrap();
    let running = Running::start(wal, complete);
    let (submitted, done) = fill(&running, &completions);
    let mut group = Group::new();
    group.push(1, &[&[0xEE]]).unwrap();
    running.submit(submitted, group);
    drop(running.close());
    let refused: Vec<_> = completions
        .iter()
        .map(|completion| completion.result.is_err())
        .collect();
    assert_eq!(refused, [true, true]);
    disk.set_capacity(None);
    let (_, _, records) = open(&disk).unwrap();
    assert_eq!(records.len() as u64, done);
}

/// Fills two segments on a disk without room for a third, until a group waits for space. Then
/// offers an early release, modified by `adjust`. Returns whether the waiting group gets written.
fn passes_after_early_release(adjust: impl Fn(&mut EarlyRelease)) -> bool {
    let disk = SimDisk::new();
    let (mut wal, ..) = open(&disk).unwrap();
    wal.keep_room_for_release(4096);
    disk.set_capacity(Some(disk.used_bytes()));
    let (mut writer, log) = LogWriter::new(wal, IDLE, |completion: Completion| {
        completion.result.unwrap();
    });
    let now = Instant::now();
    let mut submitted = 0;
    while !writer.has_groups() {
        log.submit(submitted, group_of(submitted)).unwrap();
        submitted += 1;
        let Ok(_) = pipeline::Task::turn(&mut writer, now);
    }
    let mut release = EarlyRelease {
        after_groups: submitted - 1,
        group: group_of(800),
        lsn: log.reader().oldest_segment_end(),
    };
    adjust(&mut release);
    log.offer_early_release(release);
    writer.commit_taken(now + crate::tuning::FULL_DISK_RETRY_INTERVAL);
    let has_passed = !writer.has_groups();
    drop(writer);
    let (.., records) = open(&disk.crash_now(0)).unwrap();
    let has_its_group = records.iter().any(|(.., payload)| payload.len() == 800);
    assert_eq!(has_its_group, has_passed);
    has_passed
}

#[test]
fn a_segment_release_runs_before_a_queued_group_that_waits_for_disk_space() {
    assert!(passes_after_early_release(|_| {}));
    assert!(passes_after_early_release(|release| release.lsn = None));
}

#[test]
fn a_segment_release_that_is_outdated_or_frees_nothing_never_overtakes_writes_waiting_for_space() {
    assert!(!passes_after_early_release(|it| it.after_groups -= 1));
    assert!(!passes_after_early_release(|it| it.lsn = Some(FIRST_LSN)));
}

#[test]
fn the_next_segment_shrinks_by_half_to_free_disk_space_and_regrows_later() {
    let disk = SimDisk::new();
    let (wal, ..) = open(&disk).unwrap();
    let (mut writer, log) = LogWriter::new(wal, IDLE, |_: Completion| {});
    let length = |disk: &SimDisk| file(disk, &segment(2)).len().unwrap();
    assert!(!log.has_lent_its_room());
    for _ in 0..100 {
        log.borrow_room();
        writer.take_requests(Instant::now());
    }
    assert!(log.has_lent_its_room());
    assert_eq!(length(&disk), SEGMENT_BYTES / 2 + 2 * 4096);
    drop(writer);

    let full = disk.crash_now(0);
    full.set_capacity(Some(full.used_bytes()));
    let (mut wal, ..) = open(&full).unwrap();
    for _ in 0..20 {
        commit(&mut wal, &[b"in the short segment at last"]);
    }
    drop(wal);
    assert_eq!(open(&full).unwrap().2.len(), 20);

    open(&disk).unwrap();
    assert_eq!(length(&disk), SEGMENT_BYTES);
}

#[test]
fn a_commit_regrows_a_shrunken_segment_only_if_the_disk_has_free_space() {
    let disk = SimDisk::new();
    let (mut wal, ..) = open(&disk).unwrap();
    let length = || file(&disk, &segment(2)).len().unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    (0..100).for_each(|_| wal.lend_room());
    let shortened = length();
    assert!(shortened < SEGMENT_BYTES);

    commit(&mut wal, &[b"the store has not used the room yet"]);
    assert_eq!(length(), shortened);

    disk.set_capacity(None);
    commit(&mut wal, &[b"the disk has room again"]);
    assert_eq!(length(), SEGMENT_BYTES);
    let (_, log) = LogWriter::new(wal, IDLE, |_: Completion| {});
    assert!(!log.has_lent_its_room());
}

#[test]
fn to_free_disk_space_a_spare_segment_is_removed_before_the_next_one_shrinks() {
    let disk = SimDisk::new();
    let (mut wal, ..) = open(&disk).unwrap();
    while wal.reader().oldest_segment_end().is_none() {
        commit(&mut wal, &[b"fills the first segment"]);
    }
    wal.release(wal.next_lsn());
    let spare = segment::spare_path(dir(), 1);
    let used = disk.used_bytes();
    while disk.exists(&spare).unwrap() {
        assert_eq!(file(&disk, &segment(3)).len().unwrap(), SEGMENT_BYTES);
        wal.lend_room();
    }
    assert_eq!(disk.used_bytes(), used - SEGMENT_BYTES);
}

#[test]
fn without_a_next_segment_the_active_one_is_truncated_to_free_disk_space() {
    let disk = SimDisk::new();
    let (mut wal, ..) = open(&disk).unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    let mut records = 0;
    while wal.reader().oldest_segment_end().is_none() {
        commit(&mut wal, &[b"fills the first segment"]);
        records += 1;
    }
    (0..100).for_each(|_| wal.lend_room());
    // The header, one group, half a segment for further ones, and the seal record.
    let length = file(&disk, &segment(2)).len().unwrap();
    assert_eq!(length, SEGMENT_BYTES / 2 + 3 * 4096);

    disk.set_capacity(Some(disk.used_bytes()));
    for _ in 0..8 {
        commit(&mut wal, &[b"needs no new block"]);
    }
    let (_, log) = LogWriter::new(wal, IDLE, |_: Completion| {});
    assert!(log.has_lent_its_room());
    assert_eq!(open(&disk.crash_now(0)).unwrap().2.len(), records + 8);
}

#[test]
fn a_commit_that_ends_with_an_empty_group_still_gets_a_durability_marker() {
    let (wal, ..) = open(&SimDisk::new()).unwrap();
    let (mut writer, log) = LogWriter::new(wal, IDLE, drop);
    log.submit(1, group_of(1)).unwrap();
    log.submit(2, Group::new()).unwrap();
    let now = Instant::now();
    writer.take_requests(now);
    writer.commit_taken(now);
    assert!(writer.wal().wants_mark());
}

#[test]
fn a_commit_waits_until_its_window_ends_or_it_is_full_or_the_log_closes() {
    use crate::task::{Next, Task};
    const WINDOW: Duration = Duration::from_millis(10);
    let (wal, ..) = open(&SimDisk::new()).unwrap();
    let (mut writer, log) = LogWriter::new(wal, IDLE, drop);
    writer.set_group_commit(GroupCommit {
        window: WINDOW,
        max_bytes: 4096,
    });
    let stats = log.stats();
    let commits_and_groups = || (stats.batch_groups.count(), stats.batch_groups.sum());
    let start = Instant::now();

    // A later write does not extend the window.
    for (tag, elapsed) in [(1, Duration::ZERO), (2, WINDOW / 2)] {
        log.submit(tag, group_of(tag)).unwrap();
        let Ok(next) = writer.turn(start + elapsed);
        assert_eq!(next, Next::Within(WINDOW - elapsed));
    }
    assert_eq!(commits_and_groups(), (0, 0));
    let Ok(_) = writer.turn(start + WINDOW);
    assert_eq!(commits_and_groups(), (1, 2));

    // Four of these groups fit into a commit.
    (0..6).for_each(|tag| log.submit(tag, group_of(850)).unwrap());
    let Ok(_) = writer.turn(start + WINDOW);
    assert_eq!(commits_and_groups(), (3, 8));

    log.submit(3, group_of(3)).unwrap();
    drop(log);
    let Ok(next) = writer.turn(start + WINDOW);
    assert_eq!((next, commits_and_groups()), (Next::End, (4, 9)));
}
