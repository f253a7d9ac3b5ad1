//! Tapes: temporary files of engine calls and their expected answers. Every trial of a cache trace
//! replays them in order.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use varve_harness::{Error, Result};
use xxhash_rust::xxh3::Xxh3;

/// Maximum requests or entries in a batch.
const BATCH_REQUESTS: u64 = 100;
/// Bytes of values at which a batch ends early.
const BATCH_BYTES: u64 = 4 << 20;
/// Buffer size in bytes for reading or writing a tape file. It is large, so that tape I/O takes few
/// of the engine's IOPS.
const BUFFER_BYTES: usize = 256 << 10;

/// The files of engine calls that are generated from one cache trace.
#[derive(Debug, Clone, Copy)]
pub(super) enum Tape {
    /// Loads the entries that exist before the trace's first request.
    Start,
    Requests,
    /// Loads the entries that exist after the trace's last request.
    End,
    /// Transforms the final entries back into the initial ones.
    Rewind,
}

impl Tape {
    fn path(self, folder: &Path) -> PathBuf {
        folder.join(format!("{self:?}.tape"))
    }
}

/// The identifier from which a value's bytes are derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ValueId {
    /// The seed of the bytes. It is never 0.
    pub(super) seed: u32,
    pub(super) length: u32,
}

impl ValueId {
    pub(super) fn pack(value: Option<Self>) -> u64 {
        value.map_or(0, |it| u64::from(it.seed) << 32 | u64::from(it.length))
    }

    pub(super) fn unpack(word: u64) -> Option<Self> {
        (word != 0).then_some(Self {
            seed: (word >> 32) as u32,
            length: word as u32,
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TapeCall<'k> {
    /// The next batch is due this many microseconds after the first.
    Time(u64),
    /// Reads a key that the batch has not changed, and expects this value.
    Get(&'k [u8], Option<ValueId>),
    Put(&'k [u8], ValueId),
    /// Deletes a key, and checks whether it existed.
    Delete(&'k [u8], bool),
    /// Ends a batch, and gives the number of trace requests that it represents.
    EndBatch(u64),
}

pub(super) struct TapeWriter {
    file: BufWriter<File>,
    path: PathBuf,
    digest: Xxh3,
    /// The number of the open batch, from 1.
    pub(super) batch: u64,
    /// The requests in the open batch.
    pub(super) requests: u64,
    /// The number of trace requests, expirations and loaded entries in the open batch.
    units: u64,
    put_bytes: u64,
}

impl TapeWriter {
    pub(super) fn create(folder: &Path, tape: Tape) -> Result<Self> {
        let path = tape.path(folder);
        let file = File::create(&path).map_err(Error::io("create", &path))?;
        Ok(Self {
            file: BufWriter::with_capacity(BUFFER_BYTES, file),
            path,
            digest: Xxh3::new(),
            batch: 1,
            requests: 0,
            units: 0,
            put_bytes: 0,
        })
    }

    /// Appends a call as a tag byte, a 64-bit argument, the length of its key, and the key.
    pub(super) fn push(&mut self, call: TapeCall<'_>) -> Result<()> {
        let (tag, word, key): (u8, u64, &[u8]) = match call {
            TapeCall::Time(micros) => (b't', micros, &[]),
            TapeCall::Get(key, value) => (b'g', ValueId::pack(value), key),
            TapeCall::Put(key, value) => {
                self.put_bytes += u64::from(value.length);
                (b'p', ValueId::pack(Some(value)), key)
            }
            TapeCall::Delete(key, existed) => (b'd', existed.into(), key),
            TapeCall::EndBatch(requests) => (b'e', requests, &[]),
        };
        let length = (key.len() as u16).to_le_bytes();
        for bytes in [&[tag][..], &word.to_le_bytes(), &length, key] {
            self.digest.update(bytes);
            let written = self.file.write_all(bytes);
            written.map_err(|error| Error::io("write", &self.path)(error))?;
        }
        Ok(())
    }

    /// Marks the end of the calls for one request, expiration or loaded entry. Closes the batch if
    /// it is full.
    pub(super) fn end_unit(&mut self) -> Result<()> {
        self.units += 1;
        if self.units >= BATCH_REQUESTS || self.put_bytes >= BATCH_BYTES {
            self.end_batch()?;
        }
        Ok(())
    }

    pub(super) fn end_batch(&mut self) -> Result<()> {
        if self.units > 0 {
            self.push(TapeCall::EndBatch(self.requests))?;
            self.batch += 1;
            self.requests = 0;
            self.units = 0;
            self.put_bytes = 0;
        }
        Ok(())
    }

    /// Completes the file. Returns a hash of its calls.
    pub(super) fn finish(&mut self) -> Result<u64> {
        self.end_batch()?;
        self.file.flush().map_err(Error::io("write", &self.path))?;
        Ok(self.digest.digest())
    }
}

pub(super) struct TapeReader {
    file: BufReader<File>,
    key: Vec<u8>,
    prefix_bytes: usize,
}

impl TapeReader {
    /// Opens a tape whose keys all get `prefix`.
    pub(super) fn open(folder: &Path, tape: Tape, prefix: &[u8]) -> Result<Self> {
        let path = tape.path(folder);
        let file = File::open(&path).map_err(Error::io("open", &path))?;
        Ok(Self {
            file: BufReader::with_capacity(BUFFER_BYTES, file),
            key: prefix.into(),
            prefix_bytes: prefix.len(),
        })
    }

    pub(super) fn next_call(&mut self) -> Result<Option<TapeCall<'_>>> {
        self.decode()
            .map_err(|error| Error::failed("read the prepared trace", error))
    }

    fn decode(&mut self) -> io::Result<Option<TapeCall<'_>>> {
        if self.file.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut head = [0; 11];
        self.file.read_exact(&mut head)?;
        let [tag, word @ .., low, high] = head;
        let word = u64::from_le_bytes(word);
        let length = usize::from(u16::from_le_bytes([low, high]));
        self.key.resize(self.prefix_bytes + length, 0);
        self.file.read_exact(&mut self.key[self.prefix_bytes..])?;
        Ok(Some(match (tag, ValueId::unpack(word)) {
            (b't', _) => TapeCall::Time(word),
            (b'g', value) => TapeCall::Get(&self.key, value),
            (b'p', Some(value)) => TapeCall::Put(&self.key, value),
            (b'd', _) => TapeCall::Delete(&self.key, word != 0),
            (b'e', _) => TapeCall::EndBatch(word),
            _ => return Err(io::ErrorKind::InvalidData.into()),
        }))
    }
}
