//! Opens the data of Varve: a stopped member, a snapshot, or a running node.

use std::fs::{self, File, TryLockError};
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use varve_client::{Client, ClientConfig, ClientError};
use varve_engine::backend::{BackendError, Options};
use varve_engine::btree;
use varve_engine::disk::frozen::FrozenDisk;
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::engines::library;
use varve_engine::engines::registry;
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{SnapshotFileReader, SnapshotSink, Store};
use varve_raft::layout::{LOCK_FILE, Layout, member_dir};
use varve_raft::{
    Config, MEMBER_FILE, RaftError, engine_of, open_stopped, recover_stopped, salvage_stopped,
};
use varve_types::ApiError;

use crate::error::{MigrateError, Result, io_failed};
use crate::progress;

/// Bytes of a snapshot that are loaded into the temporary store between two checkpoints. This bounds the
/// dirty pages in memory.
const CHECKPOINT_BYTES: usize = 64 << 20;

/// The location of Varve's data.
#[derive(Debug)]
pub enum Source {
    /// The data directory of a stopped node, or a snapshot that `varvectl snapshot save` wrote.
    Path {
        /// The data directory of a stopped node, or a snapshot file.
        path: PathBuf,
        /// The directory of the log, if it is not in the data directory.
        wal_dir: Option<PathBuf>,
    },
    /// A running node.
    Node {
        /// The client address of the running node.
        endpoint: String,
        /// The client settings for connecting to the node, such as TLS and credentials.
        config: Box<ClientConfig>,
    },
}

/// The opened store to export. No other process changes it.
pub(crate) struct Opened {
    pub(crate) store: Store,
    /// Number of log entries that are left out because they may be uncommitted.
    pub(crate) left_out: u64,
    /// The damage of the log, if the store has only the writes before it.
    pub(crate) log_damage: Option<RaftError>,
    _lock: Option<File>,
}

impl Opened {
    fn whole(store: Store) -> Self {
        Self {
            store,
            left_out: 0,
            log_damage: None,
            _lock: None,
        }
    }

    fn committed(config: &Config) -> Result<Self, RaftError> {
        let (store, left_out) = open_stopped(config)?;
        Ok(Self {
            left_out,
            ..Self::whole(store)
        })
    }

    fn recovered(config: &Config) -> Result<Self, RaftError> {
        let error = match recover_stopped(config) {
            Ok(store) => return Ok(Self::whole(store)),
            Err(error) => error,
        };
        match salvage_stopped(config, &error)? {
            Some(store) => Ok(Self {
                log_damage: Some(error),
                ..Self::whole(store)
            }),
            None => Err(error),
        }
    }
}

/// Opens the store of a stopped member.
type OpenStopped = fn(&Config) -> Result<Opened, RaftError>;

impl Source {
    /// Opens the store with the writes that are known as committed. Nothing is written, except into
    /// the directory `scratch`.
    pub(crate) fn open(&self, scratch: &Path) -> Result<Opened> {
        self.open_with(Opened::committed, scratch)
    }

    /// Opens the store like [`Source::open`], but with every write that may have been acknowledged.
    /// A damaged or lost log is applied as far as it goes.
    pub(crate) fn recover(&self, scratch: &Path) -> Result<Opened> {
        self.open_with(Opened::recovered, scratch)
    }

    fn open_with(&self, open_member: OpenStopped, scratch: &Path) -> Result<Opened> {
        match self {
            Self::Node { endpoint, config } => fetch(endpoint, config, scratch),
            Self::Path { path, wal_dir } if path.is_dir() => {
                stopped(open_member, path, wal_dir.as_deref(), scratch)
            }
            Self::Path { path, .. } => snapshot(path, scratch),
        }
    }
}

fn stopped(
    open_member: OpenStopped,
    path: &Path,
    wal_dir: Option<&Path>,
    scratch: &Path,
) -> Result<Opened> {
    let refused = |why| Err(MigrateError::Refused(format!("{} {why}", path.display())));
    match Layout::of(path) {
        Layout::Upgrading => return refused("is half upgraded: start the node once"),
        // Its store can be rescued even if the member file is lost.
        Layout::Nested => {}
        _ if member_dir(path).join(MEMBER_FILE).is_file() => {}
        _ => return refused("is no data directory of varve"),
    }
    let lock_file = member_dir(path).join(LOCK_FILE);
    // A copied data directory may have no lock file.
    let lock = lock_file.exists().then(|| File::open(&lock_file));
    let lock = lock.transpose().map_err(io_failed("open", &lock_file))?;
    match lock.as_ref().map_or(Ok(()), File::try_lock_shared) {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            return refused("is in use: export from the running node with --endpoints");
        }
        Err(TryLockError::Error(source)) => return Err(io_failed("lock", &lock_file)(source)),
    }
    let config = |engine: String| {
        let copy = scratch.join("store");
        let options = Options::default();
        let open = move |path: &Path| {
            // A restored member records its engine only at its first start.
            let engine = varve_engine::engines::engine_of(path).unwrap_or_else(|| engine.clone());
            // An engine name that was read from a file must never load a shared library.
            if library::is_path(&engine) || registry::named(&engine).is_err() {
                return Err(BackendError::WrongEngine {
                    path: path.to_owned(),
                    owner: engine,
                    requested: registry::default_name().to_owned(),
                });
            }
            if engine == btree::NAME {
                return registry::open_store(&engine, &FrozenDisk, path, &options);
            }
            // Open a copy of the store, because engines other than the B+tree write to their files
            // when they open them.
            copy_all(path, &copy).map_err(|source| BackendError::Io {
                action: "copy",
                path: path.to_owned(),
                offset: 0,
                source,
            })?;
            registry::open_store(&engine, &PsyncDisk::new(), &copy, &options)
        };
        Config {
            wal_dir: wal_dir.map(Path::to_owned),
            // Each log entry is read only once, so a small cache suffices.
            log_cache_bytes: 1 << 20,
            ..Config::new(path, Arc::new(FrozenDisk), Arc::new(open))
        }
    };
    let engine = engine_of(&config(String::new()));
    let engine = engine.unwrap_or_else(|| registry::default_name().to_owned());
    Ok(Opened {
        _lock: lock,
        ..open_member(&config(engine))?
    })
}

/// Copies a file or a directory, if it exists.
fn copy_all(from: &Path, to: &Path) -> std::io::Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy_all(&from.join(&name), &to.join(&name))?;
        }
    } else if from.exists() {
        fs::copy(from, to)?;
    }
    Ok(())
}

/// Creates a temporary store in the file `path`.
pub(super) fn empty_store(path: &Path) -> Result<Store> {
    Ok(Store::open(temporary_backend(path)?)?)
}

fn temporary_backend(path: &Path) -> Result<LayeredStore, BackendError> {
    registry::open_store(btree::NAME, &PsyncDisk::new(), path, &Options::default())
}

/// Loads the chunks of a snapshot into a temporary store.
struct Loading {
    backend: LayeredStore,
    sink: SnapshotSink,
    unsaved: usize,
}

impl Loading {
    fn new(scratch: &Path) -> Result<Self> {
        let backend = temporary_backend(&scratch.join("store"))?;
        Ok(Self {
            sink: SnapshotSink::new(backend.clone())?,
            backend,
            unsaved: 0,
        })
    }

    fn push(&mut self, chunk: &[u8]) -> Result<(), varve_engine::mvcc::MvccError> {
        self.sink.push(chunk)?;
        self.unsaved += chunk.len();
        if self.unsaved >= CHECKPOINT_BYTES {
            self.backend.checkpoint()?;
            self.unsaved = 0;
        }
        Ok(())
    }

    fn finish(self) -> Result<Opened> {
        self.sink.finish()?;
        Ok(Opened::whole(Store::open(self.backend)?))
    }
}

fn snapshot(path: &Path, scratch: &Path) -> Result<Opened> {
    let file = File::open(path).map_err(io_failed("open", path))?;
    let length = file.metadata().map_err(io_failed("read", path))?.len();
    let damaged = |source| MigrateError::Snapshot {
        path: path.to_owned(),
        source,
    };
    let mut reader = SnapshotFileReader::new(BufReader::new(file), length).map_err(damaged)?;
    let mut loading = Loading::new(scratch)?;
    let bar = progress::of_bytes("loading", length);
    let loaded = reader.chunks(|chunk| {
        bar.inc(chunk.len() as u64);
        loading.push(chunk)
    });
    bar.finish_and_clear();
    loaded.map_err(damaged)?;
    loading.finish()
}

fn fetch(endpoint: &str, config: &ClientConfig, scratch: &Path) -> Result<Opened> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| MigrateError::Refused(format!("cannot start: {error}")))?;
    let mut loading = Loading::new(scratch)?;
    runtime.block_on(async {
        let client = Client::new(&[endpoint], config.clone())?;
        catch_up(&client, endpoint).await?;
        let mut snapshot = client.snapshot(endpoint).await?;
        while let Some(chunk) = snapshot.next().await? {
            loading.push(&chunk)?;
        }
        Ok::<_, MigrateError>(())
    })?;
    loading.finish()
}

/// Waits until the node has all acknowledged writes. Fails if it cannot ask a leader for them.
async fn catch_up(client: &Client, endpoint: &str) -> Result<()> {
    client.status(endpoint).await?;
    let is_unanswered = |error: &ClientError| {
        matches!(error, ClientError::Timeout { .. })
            || matches!(
                error.api(),
                Some(ApiError::NoLeader | ApiError::Timeout | ApiError::TimeoutLeaderFailure)
            )
    };
    // Other refusals, such as a learner's, do not keep a node from sending a snapshot.
    match client.member_list(true).await {
        Err(error) if is_unanswered(&error) => Err(MigrateError::Refused(format!(
            "{endpoint} reaches no leader, so its store may lack acknowledged writes: {error}. Export \
             from another member, or stop this one and export its data directory with --from"
        ))),
        _ => Ok(()),
    }
}
