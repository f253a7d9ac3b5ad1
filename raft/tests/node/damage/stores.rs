//! A sole member, a `Db` and a `Kv` behind one interface.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use varve_engine::db::{Db, DbError, Kv, Options, WriteBatch};
use varve_engine::disk::Disk;
use varve_engine::disk::frozen::FrozenDisk;
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::engines::registry::open_store;
use varve_engine::mvcc::{DeletionLimits, SnapshotSource, Store, View};
use varve_raft::{Config, InitialCluster, NoTransport, Node, recover_stopped};
use varve_types::{ApiError, Command, CompactionRequest};

use crate::common::{TIMEOUT, answer, propose, read, wait};

const ENGINE: &str = "btree:deltas=true";
const MVCC_TREES: [&str; 8] = [
    "META", "LATEST", "DEAD", "UNDO_LOG", "LEASES", "LEASED", "TIMES", "tree 7",
];
const KV_TREES: [&str; 8] = ["keys", "the tag's copy", "", "", "", "", "", "tree 7"];

/// An operation has failed because of damage.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Damaged;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Member,
    Db,
    Kv,
}

pub(super) enum Open {
    Member(Node),
    Db(Db),
    Kv(Kv),
}

fn options() -> Options {
    Options {
        engine: ENGINE.to_owned(),
        scrub_interval: Duration::ZERO,
        ..Options::default()
    }
}

fn config(dir: &Path, disk: Arc<dyn Disk>) -> Config {
    let url = "http://localhost:2380";
    let of_store = Arc::clone(&disk);
    let open = move |path: &Path| open_store(ENGINE, &*of_store, path, &Default::default());
    let mut config = Config::new(dir, disk, Arc::new(open));
    config.name = "n".to_owned();
    config.advertise_peer_urls = vec![url.to_owned()];
    config.initial_cluster = InitialCluster::parse(&format!("n={url}")).unwrap();
    config.heartbeat_interval = Duration::from_millis(10);
    config.election_timeout = Duration::from_millis(100);
    config.wal_segment_bytes = 1 << 20;
    config
}

fn of_db<T>(result: Result<T, DbError>) -> Result<T, Damaged> {
    result.map_err(|error| {
        assert!(error.is_damage(), "{error}");
        Damaged
    })
}

/// Returns all files below `dir`.
pub(super) fn files(dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(dir) else {
        return vec![dir.to_owned()];
    };
    entries.flat_map(|it| files(&it.unwrap().path())).collect()
}

impl Kind {
    pub(super) fn open(self, dir: &Path) -> Open {
        match self {
            Self::Member => {
                let config = config(dir, Arc::new(PsyncDisk::new()));
                let node = Node::start(config, Box::new(NoTransport), Box::new(())).unwrap();
                wait("the replay", || read(node.handle()).ok());
                Open::Member(node)
            }
            Self::Db => Open::Db(Db::open(dir, options()).unwrap()),
            Self::Kv => Open::Kv(Kv::open(dir, options()).unwrap()),
        }
    }

    pub(super) fn trees(self) -> [&'static str; 8] {
        if self == Self::Kv {
            KV_TREES
        } else {
            MVCC_TREES
        }
    }

    pub(super) fn store_file(self, dir: &Path) -> PathBuf {
        let is_store = |path: &PathBuf| {
            path.extension()
                .is_some_and(|it| it == "db" || it == "btree")
        };
        files(dir).into_iter().find(is_store).unwrap()
    }

    /// Applies a deletion to the closed store in `dir`, and leaves all its keys to the sweep.
    pub(super) fn defer(self, dir: &Path, deletion: &Command<'_>, piece_keys: u32) {
        let path = self.store_file(dir);
        let backend = open_store(ENGINE, &PsyncDisk::new(), &path, &Default::default());
        let mut store = Store::open(backend.unwrap()).unwrap();
        store.limit_deletions(DeletionLimits {
            piece_keys,
            pieces_at_once: 0,
        });
        let applied = store.view().applied();
        let mut txn = store.begin(Default::default()).unwrap();
        txn.apply_silent(deletion).unwrap();
        txn.publish(applied).unwrap();
        assert!(store.compaction_pending());
        store.backend().checkpoint().unwrap();
    }

    /// Rescues the closed store in `dir`. Returns the number of named losses, and the values of
    /// `keys` in the copy.
    pub(super) fn rescue(self, dir: &Path, keys: &[&[u8]]) -> (usize, Vec<Option<Vec<u8>>>) {
        let to = dir.join("rescued");
        let rescued = match self {
            Self::Db => Db::rescue(dir, &to, options()),
            Self::Kv => Kv::rescue(dir, &to, options()),
            Self::Member => {
                let damaged = recover_stopped(&config(dir, Arc::new(FrozenDisk))).unwrap();
                let backend = open_store(ENGINE, &PsyncDisk::new(), &to, &Default::default());
                let mut copy = Store::open(backend.unwrap()).unwrap();
                let lost = damaged.rescue(&mut copy, Default::default()).unwrap();
                copy.check().unwrap();
                let view = copy.view();
                assert!(varve_raft::stored_members(&view).unwrap().is_some());
                let values = keys.iter().map(|key| value_at(&view, key, 0).unwrap());
                return (lost.len(), values.collect());
            }
        };
        let named = match rescued {
            Err(DbError::Incomplete { lost }) => lost.len(),
            rescued => rescued.map(|()| 0).unwrap(),
        };
        let copy = self.open(&to);
        assert!(copy.is_intact());
        (
            named,
            keys.iter().map(|key| copy.get(key).unwrap()).collect(),
        )
    }
}

pub(super) fn value_at(view: &View, key: &[u8], revision: i64) -> Result<Option<Vec<u8>>, Damaged> {
    let found = view.get_at(key, revision, |kv| kv.value.to_vec());
    of_db(found.map_err(DbError::from))
}

/// Returns the table of a key in a `Kv`.
fn table_of(key: &[u8]) -> &'static str {
    if key.ends_with(b"7") { "sevens" } else { "" }
}

impl Open {
    pub(super) fn view(&self) -> Option<Arc<View>> {
        match self {
            Self::Member(node) => Some(node.handle().view()),
            Self::Db(db) => Some(db.view()),
            Self::Kv(_) => None,
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Damaged> {
        let Self::Kv(kv) = self else {
            return value_at(&self.view().unwrap(), key, 0);
        };
        let table = kv.snapshot().unwrap().open_table(table_of(key)).unwrap();
        of_db(table.get(key).map(|value| value.map(Into::into)))
    }

    /// Applies a command. A `Kv` ignores leases and compactions.
    pub(super) fn apply(&self, command: &Command<'_>) -> Result<(), Damaged> {
        match self {
            Self::Member(node) => {
                let replies = propose(node.handle(), std::slice::from_ref(command));
                let replies = replies.recv_timeout(TIMEOUT).unwrap();
                assert_eq!(node.handle().failure(), None);
                match replies.unwrap().replies.remove(0).result {
                    Err(ApiError::StoreDamaged) => Err(Damaged),
                    result => result.map(drop).map_err(|error| panic!("{error}")),
                }
            }
            Self::Db(db) => of_db(db.apply(command).map(drop)),
            Self::Kv(kv) => {
                let mut batch = WriteBatch::new();
                match command {
                    Command::Put(put) => batch.put_in(table_of(put.key), put.key, put.value),
                    Command::DeleteRange(it) => batch.delete_in(table_of(it.key), it.key),
                    _ => Ok(()),
                }
                .unwrap();
                of_db(kv.write(&batch))
            }
        }
    }

    /// Compacts all history, and waits until it is removed.
    pub(super) fn compact(&self) {
        let Some(view) = self.view() else { return };
        let revision = view.revision();
        drop(view);
        let physical = false;
        let compaction = Command::Compaction(CompactionRequest { revision, physical });
        self.apply(&compaction).unwrap();
        self.await_sweep();
        wait("the compaction", || {
            (!self.view()?.compaction_pending()).then_some(())
        });
    }

    /// Waits until a member has finished its deferred deletions and its compaction.
    pub(super) fn await_sweep(&self) {
        if let Self::Member(node) = self {
            let (responder, done) = answer();
            node.handle().await_compaction(responder);
            done.recv_timeout(TIMEOUT).unwrap().unwrap();
        }
    }

    /// Vacuums the store. Returns false if damage has kept it from erasing all removed values.
    pub(super) fn vacuum(&self) -> bool {
        match self {
            Self::Member(node) => {
                let (responder, done) = answer();
                node.handle().defragment(responder);
                done.recv_timeout(TIMEOUT).unwrap().is_ok()
            }
            Self::Db(db) => db.vacuum().is_ok(),
            Self::Kv(kv) => kv.vacuum().is_ok(),
        }
    }

    pub(super) fn checkpoint(&self) {
        match self {
            Self::Member(node) => drop(node.handle().checkpoint().unwrap()),
            Self::Db(db) => db.checkpoint().unwrap(),
            Self::Kv(kv) => kv.checkpoint().unwrap(),
        }
    }

    /// Verifies all pages, so that the store learns of damage as from a scrub.
    pub(super) fn is_intact(&self) -> bool {
        match self {
            Self::Member(node) => {
                node.handle().backend().check().is_ok() && node.handle().view().check().is_ok()
            }
            Self::Db(db) => db.check().is_ok(),
            Self::Kv(kv) => kv.check().is_ok(),
        }
    }

    /// Returns whether a snapshot can be read to its end.
    pub(super) fn has_snapshot(&self) -> bool {
        let mut source = SnapshotSource::new(self.view().unwrap());
        std::iter::from_fn(|| source.next_chunk(1 << 20).transpose()).all(|chunk| chunk.is_ok())
    }

    /// Makes a checkpoint, after which the log releases no segment while the test copies it.
    pub(super) fn reopened(self, kind: Kind, dir: &Path) -> Self {
        self.checkpoint();
        self.close();
        kind.open(dir)
    }

    pub(super) fn close(self) {
        match self {
            Self::Member(node) => node.shutdown().unwrap(),
            Self::Db(db) => db.close().unwrap(),
            Self::Kv(kv) => kv.close().unwrap(),
        }
    }
}
