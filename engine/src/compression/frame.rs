//! Compresses one value into a zstd frame of its own.

use std::cell::RefCell;
use std::io::Cursor;

use zstd::zstd_safe::{CCtx, DCtx, compress_bound};

use super::scratch::with_scratch;
use crate::tuning::ZSTD_LEVEL;

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// Returns the frame of `value`, or `None` if zstd fails.
pub(crate) fn pack(value: &[u8]) -> Option<Vec<u8>> {
    let mut frame = Vec::with_capacity(compress_bound(value.len()));
    let packed = with_scratch(&COMPRESSOR, |it| it.compress(&mut frame, value, ZSTD_LEVEL));
    packed.ok().map(|_| frame)
}

/// Appends the content of `frame` to `out`. Returns `None`, and appends nothing, if the frame is
/// invalid or its content is longer than `most`.
pub(crate) fn unpack(frame: &[u8], most: usize, out: &mut Vec<u8>) -> Option<()> {
    let start = out.len();
    out.reserve(most);
    let mut end = Cursor::new(&mut *out);
    end.set_position(start as u64);
    let written = with_scratch(&DECOMPRESSOR, |it| it.decompress(&mut end, frame));
    let written = written.ok().filter(|written| *written <= most);
    out.truncate(start + written.unwrap_or(0));
    written.map(drop)
}
