//! The file in which a scrub notes its progress. It is overwritten in place, and progress is never
//! synced, because its loss only makes a scrub pass begin again. `FORMAT.md` has the layout.
//!
//! While corruption is known, the file records no progress. Instead, it marks the corruption by
//! setting the time at which the next pass is due to the Unix epoch, and records the position of
//! the corruption if the scrub has found it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use varve_types::fields::Field;
use varve_types::{DecodeError, Reader};

use crate::disk::{Disk, DiskError, File, OpenMode};
use crate::job::{from_millis, millis};
use crate::wal::Lsn;

/// The name of the file with a scrub's progress, in the directory of the log.
pub const BOOKMARK_FILE: &str = "scrub";

const VERSION: u32 = 1;

/// Maximum bytes read from the file that saves a scrub's progress across restarts. The saved cursor can
/// contain two keys, which must fit.
const MAX_BYTES: usize = 16 << 10;

/// The progress of a scrub, as it is saved across restarts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Bookmark {
    /// When the current scrub pass began, or when the next one is due.
    pub(super) began: SystemTime,
    /// When the last complete scrub pass ended.
    pub(super) completed: Option<SystemTime>,
    pub(super) pass_bytes: u64,
    pub(super) place: Place,
}

/// A position within a scrub pass. The default is the start of the pass.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Place {
    /// The WAL position that the scrub has reached. `None` while it still verifies the store, which comes
    /// first.
    pub(super) lsn: Option<Lsn>,
    /// The storage engine's opaque cursor for resuming its scrub: the position of
    /// [`Scrub::scrub_step`](crate::backend::Scrub::scrub_step).
    pub(super) position: Vec<u8>,
}

impl Bookmark {
    /// Returns whether corruption had been found when this bookmark was written.
    pub(super) fn tells_of_damage(&self) -> bool {
        self.began == UNIX_EPOCH
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        VERSION.encode_field(&mut out);
        millis(self.began).encode_field(&mut out);
        self.completed.map(millis).encode_field(&mut out);
        self.pass_bytes.encode_field(&mut out);
        self.place.lsn.encode_field(&mut out);
        self.place.position.encode_field(&mut out);
        crc32c::crc32c(&out).encode_field(&mut out);
        out
    }

    /// Decodes the start of `bytes`. The rest is left over from a longer bookmark.
    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes);
        u32::decode_field(reader, "version")?;
        let bookmark = Self {
            began: from_millis(reader.u64("start")?),
            completed: Option::decode_field(reader, "completion")?.map(from_millis),
            pass_bytes: reader.u64("bytes read")?,
            place: Place {
                lsn: Field::decode_field(reader, "lsn")?,
                position: Field::decode_field(reader, "position")?,
            },
        };
        if !bytes.starts_with(&bookmark.encode()) {
            return Err(reader.error("version or checksum"));
        }
        Ok(bookmark)
    }
}

#[derive(Debug)]
pub(super) struct BookmarkFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The position of corruption found since startup. If it is set, the file stores it instead of
    /// the scrub's progress.
    damaged: Option<Place>,
    /// Whether the position of the corruption has been durably written to the file.
    is_damage_saved: bool,
}

impl BookmarkFile {
    pub(super) fn new(disk: Arc<dyn Disk>, directory: &Path) -> Self {
        let path = directory.join(BOOKMARK_FILE);
        Self {
            disk,
            path,
            damaged: None,
            is_damage_saved: false,
        }
    }

    /// Returns the saved bookmark, or `None` if it cannot be read for any reason.
    pub(super) fn read(&self) -> Option<Bookmark> {
        let file = self.disk.open(&self.path, OpenMode::Existing).ok()?;
        let mut bytes = vec![0; MAX_BYTES];
        let length = file.read_at(&mut bytes, 0).ok()?;
        Bookmark::decode(&bytes[..length]).ok()
    }

    /// Saves the progress. Once corruption has been found, updates only the completion time of the
    /// last pass.
    pub(super) fn save_progress(&mut self, bookmark: &Bookmark) {
        if self.damaged.is_some() {
            self.write_damage(bookmark.completed);
        } else if let Err(error) = self.write(bookmark) {
            tracing::debug!("cannot note the progress of the scrub: {error}");
        }
    }

    /// Records that corruption was found, and its position unless `place` is the start of the scrub
    /// pass. The first recorded position is kept.
    pub(super) fn save_damage(&mut self, place: Place, completed: Option<SystemTime>) {
        let is_news = |known: &Place| *known == Place::default() && *known != place;
        if self.damaged.as_ref().is_none_or(is_news) {
            self.damaged = Some(place);
            self.is_damage_saved = false;
        }
        if !self.is_damage_saved {
            self.write_damage(completed);
        }
    }

    fn write_damage(&mut self, completed: Option<SystemTime>) {
        let written = self.write(&Bookmark {
            began: UNIX_EPOCH,
            completed,
            pass_bytes: 0,
            place: self.damaged.clone().unwrap_or_default(),
        });
        if self.is_damage_saved {
            return;
        }
        let directory = self.path.parent().unwrap_or(&self.path);
        let synced = written.and_then(|file| file.sync());
        match synced.and_then(|()| self.disk.sync_dir(directory)) {
            Ok(()) => self.is_damage_saved = true,
            Err(error) => tracing::debug!("cannot note the damage for the next start: {error}"),
        }
    }

    fn write(&self, bookmark: &Bookmark) -> Result<Arc<dyn File>, DiskError> {
        let file = self.disk.open(&self.path, OpenMode::Create)?;
        file.write_at(&bookmark.encode(), 0)?;
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &[u8] = b"\x01\0\0\0\x01\0\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\0\x02\0\0\0at\xf8\xb6\x87\xf3";

    #[test]
    fn the_saved_scrub_position_encodes_to_its_golden_bytes_and_corrupt_bytes_are_rejected() {
        let bookmark = Bookmark {
            began: from_millis(1),
            completed: Some(from_millis(2)),
            pass_bytes: 3,
            place: Place {
                lsn: None,
                position: b"at".to_vec(),
            },
        };
        assert_eq!(bookmark.encode(), GOLDEN);
        assert_eq!(Bookmark::decode(&[GOLDEN, b"rest"].concat()), Ok(bookmark));
        for at in 0..GOLDEN.len() {
            assert!(Bookmark::decode(&GOLDEN[..at]).is_err());
            for bit in 0..8 {
                let mut bytes = GOLDEN.to_vec();
                bytes[at] ^= 1 << bit;
                assert!(Bookmark::decode(&bytes).is_err());
            }
        }
    }
}
