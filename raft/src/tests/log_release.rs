//! A full log releases the entries that the store has checkpointed. A wrong index or position never
//! releases entries that the store needs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use varve_engine::disk::{Disk, SimDisk};
use varve_engine::pipeline::Task;
use varve_engine::wal::WalConfig;
use varve_types::{Command, PutRequest};

use crate::config::Config;
use crate::consensus::io::TurnInput;
use crate::log::entry::push_command;
use crate::node::handle::NodeHandle;
use crate::node::parts::{Parts, Surroundings};
use crate::node::settings;
use crate::responder::{Proposal, Responder};
use crate::test_stores::TestStores;
use crate::transport::NoTransport;

const PUTS: i64 = 40;

/// The tasks of a cluster's only member. The maintenance task runs only when a test calls it.
struct Tasks {
    parts: Parts,
    handle: NodeHandle,
    now: Instant,
}

impl Tasks {
    fn start(config: &Config) -> Self {
        let surroundings = Surroundings {
            wal: WalConfig {
                segment_bytes: 64 << 10,
                prepare_in_background: false,
                ..WalConfig::default()
            },
            transport: Box::new(NoTransport),
            watchers: Box::new(()),
            wake_core: Arc::new(|| {}),
            clock: Arc::new(|| 0),
            now: Instant::now(),
        };
        let (parts, handle) = Parts::open(config, |id| settings(config, id), surroundings).unwrap();
        let mut tasks = Self {
            parts,
            handle,
            now: Instant::now(),
        };
        tasks.settle();
        tasks
    }

    fn settle(&mut self) {
        for _ in 0..6 {
            self.now += Duration::from_millis(60);
            let now = self.now;
            self.parts.core.turn(now).unwrap();
            let Ok(_) = self.parts.log.turn(now);
            self.parts.applier.turn(now).unwrap();
        }
    }

    /// Proposes a put that bypasses the full-disk check, as an entry from another member would.
    fn put(&mut self) {
        let command = Command::Put(PutRequest::new(b"key", b"value"));
        let mut body = Vec::new();
        command.encode_body(&mut body);
        let mut commands = Vec::new();
        push_command(&mut commands, command.opcode(), &body);
        let shared = &self.handle.shared;
        shared
            .proposal_bytes
            .fetch_add(commands.len(), Ordering::Relaxed);
        let proposal = Proposal {
            commands: commands.into(),
            count: 1,
            reply_bytes: 0,
            responder: Responder::new(|_| {}),
        };
        shared.input(TurnInput::Propose(None, proposal));
        self.settle();
    }
}

fn assert_restart_has_all_puts_after(mistake: impl FnOnce(&mut Tasks)) {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    let opener = TestStores::default().opener(disk.clone());
    let mut config = Config::new("/data", disk, opener);
    config.snapshot_catchup_entries = 0;
    let mut tasks = Tasks::start(&config);
    for _ in 0..PUTS {
        tasks.put();
    }
    mistake(&mut tasks);
    tasks.settle();
    drop(tasks);
    assert_eq!(Tasks::start(&config).handle.view().revision(), 1 + PUTS);
}

#[test]
fn a_checkpoint_that_is_reported_but_never_written_deletes_no_log_entries_that_a_restart_needs() {
    for input in [TurnInput::Checkpointed, TurnInput::DiskFull] {
        assert_restart_has_all_puts_after(|tasks| {
            let applied = tasks.handle.view().applied().index;
            tasks.handle.shared.input(input(applied));
        });
    }
}

#[test]
fn a_request_to_truncate_the_log_past_the_checkpoint_loses_no_writes() {
    assert_restart_has_all_puts_after(|tasks| {
        let (_, end) = tasks.parts.log_reader.reader.range();
        tasks.parts.core.output.release = Some(end);
    });
}

#[test]
fn a_log_write_blocked_by_a_full_disk_completes_after_old_segments_are_released() {
    let disk = SimDisk::new();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let opener = TestStores::default().opener(shared.clone());
    let config = Config::new("/data", shared, opener);
    let mut tasks = Tasks::start(&config);
    disk.set_capacity(Some(disk.used_bytes()));
    let mut revision = 1;
    for round in 1..=3 {
        while !tasks.parts.log.has_groups() {
            tasks.put();
            revision += 1;
        }
        for _ in 0..3 {
            tasks.parts.maintenance.turn(tasks.now).unwrap();
            tasks.settle();
        }
        assert_eq!(tasks.parts.log.early_releases(), round);
        assert_eq!(tasks.handle.view().revision(), revision);
    }
    drop(tasks);
    assert_eq!(Tasks::start(&config).handle.view().revision(), revision);
}
