//! Downloads one snapshot file of a backup chain.

use std::fs;
use std::path::{Path, PathBuf};

use varve_client::{ClientError, Snapshot};
use varve_engine::mvcc::SnapshotFileWriter;
use varve_migrate::output::Output;
use varve_protocol::SnapshotBase;

use crate::backup::chain::cannot;
use crate::backup::name::{ChainFile, HistoryId, idle_note};
use crate::failure::{CtlError, failed};
use crate::restore::{FILE_MODE, base_of, beside_the_sockets, download};
use crate::tuning::BACKUP_AWAY_SECONDS;

/// Why a round of the continuous backup failed.
pub(super) enum Setback {
    Member(ClientError),
    /// The member gives no answer.
    Silence,
    /// The file cannot be written.
    Local(CtlError),
}

impl From<ClientError> for Setback {
    fn from(error: ClientError) -> Self {
        Self::Member(error)
    }
}

impl From<CtlError> for Setback {
    fn from(failure: CtlError) -> Self {
        Self::Local(failure)
    }
}

/// The last file of a backup chain, which the next incremental snapshot continues.
#[derive(Clone)]
pub(super) struct ChainEnd {
    pub(super) folder: PathBuf,
    pub(super) history: HistoryId,
    pub(super) last: ChainFile,
    pub(super) base: SnapshotBase,
    /// The last second in which a later round found the cluster still in this state.
    pub(super) idle_until: Option<i64>,
}

impl ChainEnd {
    /// Records how long the state lasted, if the next change is saved only at `next_time`. A restore
    /// could not tell the time between both files from an outage of the backup otherwise.
    pub(super) fn note_idle_time(&self, next_time: i64) -> Result<(), CtlError> {
        let is_long = next_time - self.last.time > BACKUP_AWAY_SECONDS;
        let Some(second) = self.idle_until.filter(|_| is_long) else {
            return Ok(());
        };
        // No sync: without the note, a restore fails instead of being wrong.
        let path = idle_note(&self.path());
        fs::write(&path, format!("{second}\n")).map_err(cannot("write", &path))
    }

    pub(super) fn path(&self) -> PathBuf {
        self.folder.join(self.last.name())
    }
}

/// A snapshot whose first chunk has arrived.
pub(super) struct Transfer {
    snapshot: Snapshot,
    first: Vec<u8>,
    /// The applied index, revision and state hash of this snapshot: the base of the next incremental one.
    pub(super) base: SnapshotBase,
}

impl Transfer {
    pub(super) async fn begin(mut snapshot: Snapshot) -> Result<Self, Setback> {
        let first = snapshot.next().await?.unwrap_or_default().to_vec();
        let mut head = SnapshotFileWriter::new(std::io::sink()).map_err(failed)?;
        head.push(&first).map_err(failed)?;
        Ok(Self {
            base: base_of(&head.info().unwrap_or_default()),
            snapshot,
            first,
        })
    }

    /// Returns the chunks in order, and `None` after the last one.
    pub(super) async fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, Setback> {
        if !self.first.is_empty() {
            return Ok(Some(std::mem::take(&mut self.first)));
        }
        Ok(self.snapshot.next().await?.map(|chunk| chunk.to_vec()))
    }

    /// Downloads the rest of the snapshot to `path`, and makes the file durable. Returns the
    /// finished stream, whose connection the next snapshot may reuse.
    pub(super) async fn save(mut self, path: &Path) -> Result<Snapshot, Setback> {
        let unwritten = |error| failed(format!("cannot write {}: {error}", path.display()));
        let output = Output::create(path, FILE_MODE).map_err(cannot("write", path))?;
        download::<Setback>(&mut self.snapshot, &self.first, output.file(), unwritten).await?;
        let finished = beside_the_sockets(|| output.finish()).await;
        // If only the sync of the folder fails, remove the file, so that the next round can reuse
        // its sequence number.
        let finished = finished.inspect_err(|_| drop(fs::remove_file(path)));
        finished.map_err(cannot("write", path))?;
        Ok(self.snapshot)
    }
}
