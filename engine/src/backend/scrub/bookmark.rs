//! The file in which a scrub notes its progress. It is overwritten in place and never synced, because its
//! loss only makes a pass begin again. `FORMAT.md` has the layout.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use varve_types::fields::Field;
use varve_types::{DecodeError, Reader};

use crate::disk::{Disk, OpenMode};
use crate::job::{from_millis, millis};
use crate::wal::Lsn;

/// The name of the file with a scrub's progress, in the directory of the log.
pub const BOOKMARK_FILE: &str = "scrub";

const VERSION: u32 = 1;

/// Maximum bytes read from the file that saves a scrub's progress across restarts. The saved cursor can
/// contain two keys, which must fit.
const MAX_BYTES: usize = 16 << 10;

/// The progress of a scrub.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Bookmark {
    /// When the current scrub pass began, or when the next one is due.
    pub(super) began: SystemTime,
    /// When the last complete scrub pass ended.
    pub(super) completed: Option<SystemTime>,
    pub(super) pass_bytes: u64,
    /// The WAL position that the scrub has reached. `None` while it still verifies the store, which comes
    /// first.
    pub(super) lsn: Option<Lsn>,
    /// The storage engine's opaque cursor for resuming its scrub, from
    /// [`Backend::scrub_position`](crate::backend::Backend::scrub_position).
    pub(super) position: Vec<u8>,
}

impl Bookmark {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        VERSION.encode_field(&mut out);
        millis(self.began).encode_field(&mut out);
        self.completed.map(millis).encode_field(&mut out);
        self.pass_bytes.encode_field(&mut out);
        self.lsn.encode_field(&mut out);
        self.position.encode_field(&mut out);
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
            lsn: Field::decode_field(reader, "lsn")?,
            position: Field::decode_field(reader, "position")?,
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
}

impl BookmarkFile {
    pub(super) fn new(disk: Arc<dyn Disk>, directory: &Path) -> Self {
        let path = directory.join(BOOKMARK_FILE);
        Self { disk, path }
    }

    /// Returns the bookmark, unless reading it fails in any way.
    pub(super) fn read(&self) -> Option<Bookmark> {
        let file = self.disk.open(&self.path, OpenMode::Existing).ok()?;
        let mut bytes = vec![0; MAX_BYTES];
        let length = file.read_at(&mut bytes, 0).ok()?;
        Bookmark::decode(&bytes[..length]).ok()
    }

    pub(super) fn write(&self, bookmark: &Bookmark) {
        let file = self.disk.open(&self.path, OpenMode::Create);
        if let Err(error) = file.and_then(|file| file.write_at(&bookmark.encode(), 0)) {
            tracing::debug!("cannot note the progress of the scrub: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &[u8] = b"\x01\0\0\0\x01\0\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\0\x02\0\0\0at\xf8\xb6\x87\xf3";

    #[test]
    fn a_bookmark_has_its_bytes_and_no_other_bytes_are_one() {
        let bookmark = Bookmark {
            began: from_millis(1),
            completed: Some(from_millis(2)),
            pass_bytes: 3,
            lsn: None,
            position: b"at".to_vec(),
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
