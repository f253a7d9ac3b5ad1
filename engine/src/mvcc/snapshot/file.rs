//! Snapshot files: the chunks of the stream, each preceded by its length.
//!
//! The file starts with `magic "varvsnap" | format u32 | crc32c u32`, where the checksum
//! covers the fields before it. Then `length u32 | chunk` follows for each chunk,
//! little-endian. The checksum of a chunk also detects a wrong length. The file ends with
//! the last chunk.
//!
//! In format 2, the top bit of a length marks a [packed](Packer) chunk. The first and the last chunk are never packed.

use std::io::{self, Read, Seek, SeekFrom, Write};

use super::{
    BODY_AT, KIND_END, KIND_ENTRIES, ORDER, SnapshotCheck, SnapshotInfo, is_intact, refused,
};
use crate::compression::{Packer, Unpacker};
use crate::mvcc::error::MvccError;
use crate::mvcc::times::TimeMark;
use crate::mvcc::upgrade::StreamUpgrade;
use crate::mvcc::{META, TIMES};

pub(super) const MAGIC: [u8; 8] = *b"varvsnap";
pub(super) const FORMAT: u32 = 1;
/// The format of a file that may have compressed chunks.
pub(super) const COMPRESSED_FORMAT: u32 = 2;
const IS_PACKED: u32 = 1 << 31;
pub(super) const HEADER_BYTES: usize = 16;
pub(super) const LENGTH_BYTES: usize = 4;

/// Longest chunk that is read. A chunk with the longest value that a request can carry is
/// far shorter.
const MAX_CHUNK_BYTES: u32 = 256 << 20;

pub(super) fn header_of(format: u32) -> Vec<u8> {
    let mut header = [&MAGIC[..], &format.to_le_bytes()].concat();
    header.extend(crc32c::crc32c(&header).to_le_bytes());
    header
}

/// An error of a snapshot file. Offsets count from the start of the file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotFileError {
    /// The disk failed.
    #[error("at offset {offset}: {source}")]
    Io {
        /// Offset in the file.
        offset: u64,
        /// The system's error.
        source: io::Error,
    },
    /// The file does not start with a valid header.
    #[error("it is not a snapshot of varve, or its first {HEADER_BYTES} bytes are damaged")]
    NotASnapshot,
    /// This version does not know the format.
    #[error(
        "it has format {0}, this version reads formats {FORMAT} and {COMPRESSED_FORMAT}; use the version that wrote it"
    )]
    Format(u32),
    /// The content is not damaged, but cannot be loaded.
    #[error(transparent)]
    Content(MvccError),
    /// The file ends too early.
    #[error("it is cut off: at offset {offset} it should have {needed} more bytes, but has {left}")]
    Cut {
        /// File offset of the header, length field or chunk that is truncated.
        offset: u64,
        /// Number of bytes that the reader tried to read when it found the snapshot file truncated.
        needed: u64,
        /// Number of bytes that were left in the file.
        left: u64,
    },
    /// The length of a chunk is out of range.
    #[error("damaged at offset {offset}: a chunk cannot have {length} bytes")]
    Length {
        /// File offset of the invalid length field.
        offset: u64,
        /// The invalid chunk length, in bytes.
        length: u32,
    },
    /// A chunk is damaged, or the chunks are incomplete.
    #[error("damaged at offset {offset}: {source}")]
    Chunk {
        /// File offset of the invalid chunk, or the end of the file if the snapshot as a whole is invalid.
        offset: u64,
        /// The reason why the chunk was rejected.
        source: MvccError,
    },
}

impl SnapshotFileError {
    /// Wraps the error of the chunk at `offset`.
    fn of_chunk(offset: u64, source: MvccError) -> Self {
        match source {
            MvccError::Format { .. } | MvccError::Backend(_) | MvccError::Chain(_) => {
                Self::Content(source)
            }
            source => Self::Chunk { offset, source },
        }
    }
}

/// Writes a snapshot file, and verifies the chunks that it gets.
#[derive(Debug)]
pub struct SnapshotFileWriter<W> {
    output: W,
    offset: u64,
    check: SnapshotCheck,
    upgrade: StreamUpgrade,
    /// The compressor of the chunks. `None` in an uncompressed file (format 1).
    packer: Option<Packer>,
}

impl<W: Write> SnapshotFileWriter<W> {
    /// Writes the header of the file to `output`.
    ///
    /// # Errors
    /// [`SnapshotFileError::Io`] if `output` fails.
    pub fn new(output: W) -> Result<Self, SnapshotFileError> {
        Self::begin(output, FORMAT)
    }

    /// Writes the header of a compressed file to `output`. Releases up to 0.3.0 cannot read such a file.
    ///
    /// # Errors
    /// [`SnapshotFileError::Io`] if `output` fails.
    pub fn compressed(output: W) -> Result<Self, SnapshotFileError> {
        Self::begin(output, COMPRESSED_FORMAT)
    }

    fn begin(output: W, format: u32) -> Result<Self, SnapshotFileError> {
        let mut writer = Self {
            output,
            offset: 0,
            check: SnapshotCheck::default(),
            upgrade: StreamUpgrade::default(),
            packer: (format == COMPRESSED_FORMAT).then(Packer::default),
        };
        writer.write(&header_of(format))?;
        Ok(writer)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), SnapshotFileError> {
        let offset = self.offset;
        self.output
            .write_all(bytes)
            .map_err(|source| SnapshotFileError::Io { offset, source })?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    /// Describes the snapshot, once it has its first chunk.
    pub fn info(&self) -> Option<SnapshotInfo> {
        self.check.info()
    }

    /// Returns the output, for example to empty a buffer.
    pub fn output(&mut self) -> &mut W {
        &mut self.output
    }

    /// Appends the next chunk of the stream.
    ///
    /// # Errors
    /// [`SnapshotFileError`] if the chunk is damaged, out of order or too long, or if the output
    /// fails.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), SnapshotFileError> {
        let offset = self.offset;
        let failed = |source| SnapshotFileError::of_chunk(offset, source);
        let chunk = &*self.upgrade.chunk(chunk).map_err(failed)?;
        self.check
            .accept(chunk, &mut |_, _, _| Ok(()))
            .map_err(failed)?;
        let length = u32::try_from(chunk.len()).unwrap_or(u32::MAX);
        if length > MAX_CHUNK_BYTES {
            return Err(SnapshotFileError::Length { offset, length });
        }
        let mut packed = Vec::new();
        if let Some(packer) = &mut self.packer
            && chunk.get(BODY_AT - 1) == Some(&KIND_ENTRIES)
            && packer.pack(chunk, &mut packed)
        {
            self.write(&(packed.len() as u32 | IS_PACKED).to_le_bytes())?;
            return self.write(&packed);
        }
        self.write(&length.to_le_bytes())?;
        self.write(chunk)
    }

    /// Verifies that the snapshot is complete. Returns the output and the description of
    /// the snapshot.
    ///
    /// # Errors
    /// [`SnapshotFileError::Chunk`] if it is incomplete, or does not match its description.
    pub fn finish(self) -> Result<(W, SnapshotInfo), SnapshotFileError> {
        let offset = self.offset;
        let info = self
            .check
            .finish()
            .map_err(|source| SnapshotFileError::Chunk { offset, source })?;
        Ok((self.output, info))
    }
}

/// An item of a snapshot other than keys and leases: a timestamp or a metadata record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotFact<'a> {
    /// The timestamp of a run of revisions. These items come in revision order.
    Time {
        /// The first of a run of revisions that share one timestamp. The run ends where the snapshot's next
        /// `Time` item begins.
        revision: i64,
        /// The time at which a run of revisions was written, in seconds since 1970. `None` if unknown.
        time: Option<i64>,
    },
    /// A record of the store or of a layer above it.
    Record {
        /// The key of this entry of the store's metadata tree.
        name: &'a [u8],
        /// The encoded value of this entry of the store's metadata tree.
        value: &'a [u8],
    },
}

/// Reads a snapshot file, with one chunk in memory at a time.
#[derive(Debug)]
pub struct SnapshotFileReader<R> {
    input: R,
    length: u64,
    offset: u64,
    upgrade: StreamUpgrade,
    /// The decompressor of the chunks. `None` in an uncompressed file (format 1).
    unpacker: Option<Unpacker>,
}

impl<R: Read> SnapshotFileReader<R> {
    /// Reads the header of a file of `length` bytes.
    ///
    /// # Errors
    /// [`SnapshotFileError::NotASnapshot`], [`SnapshotFileError::Format`] or
    /// [`SnapshotFileError::Io`].
    pub fn new(input: R, length: u64) -> Result<Self, SnapshotFileError> {
        let mut reader = Self {
            input,
            length,
            offset: 0,
            upgrade: StreamUpgrade::default(),
            unpacker: None,
        };
        if length < HEADER_BYTES as u64 {
            return Err(SnapshotFileError::NotASnapshot);
        }
        let mut header = [0; HEADER_BYTES];
        reader.fill(&mut header)?;
        let format = u32::from_le_bytes([header[8], header[9], header[10], header[11]]);
        if header_of(format) != header {
            return Err(SnapshotFileError::NotASnapshot);
        }
        match format {
            FORMAT => {}
            COMPRESSED_FORMAT => reader.unpacker = Some(Unpacker::default()),
            other => return Err(SnapshotFileError::Format(other)),
        }
        Ok(reader)
    }

    /// Returns the length of the file.
    pub fn file_bytes(&self) -> u64 {
        self.length
    }

    /// Fails unless `needed` bytes are left for the part that starts at `offset`.
    fn check_left(&self, offset: u64, needed: u64) -> Result<(), SnapshotFileError> {
        let left = self.length - self.offset;
        if left < needed {
            return Err(SnapshotFileError::Cut {
                offset,
                needed,
                left,
            });
        }
        Ok(())
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), SnapshotFileError> {
        let offset = self.offset;
        let needed = bytes.len() as u64;
        self.check_left(offset, needed)?;
        self.input
            .read_exact(bytes)
            .map_err(|source| SnapshotFileError::Io { offset, source })?;
        self.offset += needed;
        Ok(())
    }

    fn next_chunk(&mut self, chunk: &mut Vec<u8>) -> Result<bool, SnapshotFileError> {
        if self.offset == self.length {
            return Ok(false);
        }
        let offset = self.offset;
        let mut length = [0; LENGTH_BYTES];
        self.fill(&mut length)?;
        let mut length = u32::from_le_bytes(length);
        let is_packed = self.unpacker.is_some() && length & IS_PACKED != 0;
        if is_packed {
            length -= IS_PACKED;
        }
        self.check_left(offset, length.into())?;
        if length > MAX_CHUNK_BYTES {
            return Err(SnapshotFileError::Length { offset, length });
        }
        chunk.resize(length as usize, 0);
        self.fill(chunk)?;
        if let Some(unpacker) = self.unpacker.as_mut().filter(|_| is_packed) {
            let source = refused("a compressed chunk is invalid");
            let unpacked = unpacker.unpack(chunk);
            *chunk = unpacked.ok_or(SnapshotFileError::Chunk { offset, source })?;
        }
        Ok(true)
    }

    /// Calls `take` with each chunk, in the current format. Adds the offset of the chunk to an
    /// error of `take`.
    ///
    /// # Errors
    /// [`SnapshotFileError`] if the file is damaged, cut off or unreadable, or if `take` fails.
    pub fn chunks(
        &mut self,
        mut take: impl FnMut(&[u8]) -> Result<(), MvccError>,
    ) -> Result<(), SnapshotFileError> {
        let mut chunk = Vec::new();
        loop {
            let offset = self.offset;
            if !self.next_chunk(&mut chunk)? {
                return Ok(());
            }
            let upgraded = self.upgrade.chunk(&chunk);
            upgraded
                .and_then(|chunk| take(&chunk))
                .map_err(|source| SnapshotFileError::of_chunk(offset, source))?;
        }
    }

    /// Returns the newest revision that the snapshot's source member had written by the end of the
    /// second `time`. For an incremental snapshot, the result is at least the revision of its base.
    ///
    /// # Errors
    /// [`SnapshotFileError`] if the file is damaged or unreadable.
    pub fn revision_at(mut self, time: i64) -> Result<i64, SnapshotFileError> {
        let mut check = SnapshotCheck::default();
        let mut revision = i64::MAX;
        self.chunks(|chunk| {
            check.accept(chunk, &mut |tree, key, value| {
                if tree == TIMES
                    && let mark = TimeMark::decode(key, value)?
                    && mark.earliest() > time
                {
                    revision = revision.min(mark.revision.saturating_sub(1));
                }
                Ok(())
            })
        })?;
        Ok(revision.min(check.info().unwrap_or_default().revision))
    }

    /// Verifies the rest of the file.
    ///
    /// # Errors
    /// [`SnapshotFileError`] if the file is damaged, cut off or unreadable.
    pub fn verify(self) -> Result<SnapshotCheck, SnapshotFileError> {
        self.verify_and_tell(|_| {})
    }

    /// Verifies the rest of the file, and passes the times of revisions and the records of other
    /// layers to `tell`.
    ///
    /// # Errors
    /// Returns the errors of [`SnapshotFileReader::verify`].
    pub fn verify_and_tell(
        mut self,
        mut tell: impl FnMut(SnapshotFact<'_>),
    ) -> Result<SnapshotCheck, SnapshotFileError> {
        let mut check = SnapshotCheck::default();
        self.chunks(|chunk| {
            check.accept(chunk, &mut |tree, name, value| {
                if tree == TIMES {
                    let mark = TimeMark::decode(name, value)?;
                    tell(SnapshotFact::Time {
                        revision: mark.revision,
                        time: mark.known_time(),
                    });
                } else if tree == META {
                    tell(SnapshotFact::Record { name, value });
                }
                Ok(())
            })
        })?;
        let offset = self.offset;
        check
            .finish()
            .map_err(|source| SnapshotFileError::Chunk { offset, source })?;
        Ok(check)
    }
}

impl<R: Read + Seek> SnapshotFileReader<R> {
    /// Verifies only the first chunk, which describes the snapshot, and that the last one is there.
    ///
    /// # Errors
    /// [`SnapshotFileError`] if the file is damaged, cut off or unreadable.
    pub fn outline(mut self) -> Result<SnapshotCheck, SnapshotFileError> {
        let mut check = SnapshotCheck::default();
        let mut chunk = Vec::new();
        let offset = self.offset;
        if self.next_chunk(&mut chunk)? {
            let first = self.upgrade.chunk(&chunk);
            first
                .and_then(|first| check.accept(&first, &mut |_, _, _| Ok(())))
                .map_err(|source| SnapshotFileError::of_chunk(offset, source))?;
        }
        // Searches the end of the file for the last chunk. Its offset is not fixed, because earlier
        // releases wrote a shorter one.
        let longest = (BODY_AT + 8 * ORDER.len()) as u64;
        let offset = self.length.saturating_sub(longest).max(self.offset);
        let sought = self.input.seek(SeekFrom::Start(offset));
        self.offset = sought.map_err(|source| SnapshotFileError::Io { offset, source })?;
        let mut end = vec![0; (self.length - offset) as usize];
        self.fill(&mut end)?;
        let is_last = |chunk: &[u8]| chunk.get(BODY_AT - 1) == Some(&KIND_END) && is_intact(chunk);
        if !(0..end.len()).any(|at| is_last(&end[at..])) {
            let source = refused("it is cut off, or its end is damaged; use another copy");
            return Err(SnapshotFileError::Chunk { offset, source });
        }
        Ok(check)
    }
}
