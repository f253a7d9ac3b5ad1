//! The file of a trace: a header, the calls in compressed blocks, and an empty block as its end.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use thiserror::Error;

use super::call::{BATCH, Call};

/// Maximum bytes of the calls in a trace, before compression.
pub const MAX_TRACE_BYTES: usize = 4000 << 20;

const MAGIC: &[u8; 8] = b"VARVETRC";
const VERSION: u32 = 1;
/// Maximum bytes of recorded engine calls in one block of a trace file.
const BLOCK_BYTES: usize = 256 << 10;

/// Why the bytes of a trace cannot be read.
#[derive(Debug, Error)]
pub(super) enum TraceFault {
    #[error(transparent)]
    Io(io::Error),
    #[error(
        "the trace is cut; a node writes it only when it reaches \
         its limit or stops in order, so wait for that, or copy it again"
    )]
    Truncated,
    #[error("this is no trace; record one with `varve --engine-trace FILE`")]
    NoTrace,
    #[error("the trace has format {version}, and this program reads {VERSION}; use a newer one")]
    UnknownFormat { version: u32 },
    #[error("the trace does not fit into memory; record a shorter one")]
    TooLarge,
    #[error("the trace is damaged: {0}; copy or record it again")]
    Damaged(#[from] TraceDamage),
}

/// The kinds of damage in a trace.
#[derive(Debug, Error)]
pub(super) enum TraceDamage {
    #[error("bytes follow its end")]
    TrailingBytes,
    #[error("a block is too long")]
    LongBlock,
    #[error("a block has a wrong checksum")]
    Checksum,
    #[error("call {number} is invalid")]
    InvalidCall { number: u64 },
    #[error(transparent)]
    Compression(lz4_flex::block::DecompressError),
}

/// The reason why a file is not a complete, valid trace.
#[derive(Debug, Error)]
#[error("{}: at byte {offset}: {what}", path.display())]
pub struct TraceError {
    /// The path of the trace file.
    pub path: PathBuf,
    /// File offset of the header or block in which the error occurred.
    pub offset: u64,
    /// A description of the problem and how to fix it, for the error message.
    pub what: String,
}

/// A whole and valid trace.
pub struct Trace {
    calls: Vec<u8>,
}

/// Writes a trace file that contains these encoded calls.
pub(super) fn write(calls: &[u8], out: &mut impl Write) -> io::Result<()> {
    out.write_all(MAGIC)?;
    out.write_all(&VERSION.to_le_bytes())?;
    // Each checksum continues the one before, so that a missing block is detected.
    let mut crc = 0;
    let blocks = calls.chunks(BLOCK_BYTES).map(lz4_flex::block::compress);
    for block in blocks.chain([Vec::new()]) {
        let length = (block.len() as u32).to_le_bytes();
        crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, &length), &block);
        out.write_all(&[&length[..], &block, &crc.to_le_bytes()].concat())?;
    }
    Ok(())
}

impl Trace {
    /// Reads a trace into memory, and checks all of it.
    ///
    /// # Errors
    /// If the file cannot be read, is cut or damaged, or has another format.
    pub fn read(path: &Path) -> Result<Self, TraceError> {
        let read = match File::open(path) {
            Ok(file) => Self::decode(BufReader::new(file)),
            Err(error) => Err((0, TraceFault::Io(error))),
        };
        read.map_err(|(offset, what)| TraceError {
            path: path.to_owned(),
            offset,
            what: what.to_string(),
        })
    }

    /// Decodes the bytes of a trace file. Fails with the file offset and the kind of the first
    /// error.
    pub(super) fn decode(mut file: impl Read) -> Result<Self, (u64, TraceFault)> {
        read_header(&mut file).map_err(|what| (0, what))?;
        let mut calls = Vec::new();
        let mut crc = 0;
        // For each block, its start in `calls` and in the file.
        let mut starts = Vec::new();
        let mut offset = (MAGIC.len() + size_of_val(&VERSION)) as u64;
        loop {
            starts.push((calls.len(), offset));
            let block = read_block(&mut file, &mut crc).map_err(|what| (offset, what))?;
            decompress(&block, &mut calls).map_err(|what| (offset, what))?;
            offset += (block.len() + 2 * size_of::<u32>()) as u64;
            if block.is_empty() {
                break;
            }
        }
        if file.read(&mut [0]).is_ok_and(|count| count > 0) {
            return Err((offset, TraceDamage::TrailingBytes.into()));
        }
        check_calls(&calls).map_err(|(at, what)| {
            let block = starts.iter().rfind(|(start, _)| *start <= at);
            (block.map_or(0, |(_, offset)| *offset), what)
        })?;
        Ok(Self { calls })
    }

    /// Returns the calls in their order.
    pub fn calls(&self) -> impl Iterator<Item = Call<'_>> {
        let mut rest = &self.calls[..];
        std::iter::from_fn(move || Call::decode(&mut rest))
    }
}

fn fill(file: &mut impl Read, bytes: &mut [u8]) -> Result<(), TraceFault> {
    file.read_exact(bytes).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => TraceFault::Truncated,
        _ => TraceFault::Io(error),
    })
}

fn read_u32(file: &mut impl Read) -> Result<u32, TraceFault> {
    let mut bytes = [0; _];
    fill(file, &mut bytes).map(|()| u32::from_le_bytes(bytes))
}

fn read_header(file: &mut impl Read) -> Result<(), TraceFault> {
    let mut magic = [0; _];
    fill(file, &mut magic)?;
    if magic != *MAGIC {
        return Err(TraceFault::NoTrace);
    }
    match read_u32(file)? {
        VERSION => Ok(()),
        version => Err(TraceFault::UnknownFormat { version }),
    }
}

fn read_block(file: &mut impl Read, crc: &mut u32) -> Result<Vec<u8>, TraceFault> {
    let length = read_u32(file)?;
    if length as usize > lz4_flex::block::get_maximum_output_size(BLOCK_BYTES) {
        return Err(TraceDamage::LongBlock.into());
    }
    let mut block = vec![0; length as usize];
    fill(file, &mut block)?;
    *crc = crc32c::crc32c_append(crc32c::crc32c_append(*crc, &length.to_le_bytes()), &block);
    if read_u32(file)? != *crc {
        return Err(TraceDamage::Checksum.into());
    }
    Ok(block)
}

fn decompress(block: &[u8], calls: &mut Vec<u8>) -> Result<(), TraceFault> {
    if block.is_empty() {
        return Ok(());
    }
    let plain = lz4_flex::block::decompress(block, BLOCK_BYTES);
    let plain = plain.map_err(TraceDamage::Compression)?;
    if calls.len() + plain.len() > MAX_TRACE_BYTES || calls.try_reserve(plain.len()).is_err() {
        return Err(TraceFault::TooLarge);
    }
    calls.extend(plain);
    Ok(())
}

/// Validates the encoded calls. Fails with the offset of the first call that is invalid or out of
/// order.
fn check_calls(calls: &[u8]) -> Result<(), (usize, TraceFault)> {
    let mut rest = calls;
    let mut order = CallOrder::default();
    for number in 1_u64.. {
        let at = calls.len() - rest.len();
        if rest.is_empty() && !order.is_in_batch {
            break;
        }
        if !Call::decode(&mut rest).is_some_and(|call| order.allows(call)) {
            return Err((at, TraceDamage::InvalidCall { number }.into()));
        }
    }
    Ok(())
}

/// The state that decides which calls may come next.
#[derive(Default)]
struct CallOrder {
    has_begun: bool,
    is_in_batch: bool,
    snapshots: HashSet<u64>,
}

impl CallOrder {
    fn allows(&mut self, call: Call<'_>) -> bool {
        self.has_begun |= !matches!(call, Call::Stored { .. });
        match call {
            Call::Stored { .. } => !self.has_begun,
            Call::Time(_) | Call::Checkpoint => !self.is_in_batch,
            Call::Snapshot(number) => {
                !self.is_in_batch && number != BATCH && self.snapshots.insert(number)
            }
            Call::Release(number) => !self.is_in_batch && self.snapshots.remove(&number),
            Call::Get { from, .. } | Call::Scan { from, .. } | Call::Sums { from, .. } => {
                match from {
                    BATCH => self.is_in_batch,
                    number => !self.is_in_batch && self.snapshots.contains(&number),
                }
            }
            Call::Begin => !std::mem::replace(&mut self.is_in_batch, true),
            Call::Publish | Call::Abandon => std::mem::take(&mut self.is_in_batch),
            Call::PutAndKeep {
                tree,
                key,
                keep_tree,
                keep_key,
                ..
            } => self.is_in_batch && (tree, key) != (keep_tree, keep_key),
            Call::Put { .. } | Call::Delete { .. } | Call::DeleteRange { .. } => self.is_in_batch,
        }
    }
}
