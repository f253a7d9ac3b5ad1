//! The size of the B+tree's pages. The environment variable `VARVE_PAGE_KIB` chooses it when this
//! crate is compiled, so that all offsets stay constants. It is no Cargo feature, because
//! `--all-features` or another crate would then change the format of a program's stores.
//!
//! Invariant: the size affects only the layout of a store's file. Keys, cells, values and value
//! segments have the same limits with each size.

/// The page sizes that a build can have, in bytes. Offsets in a page have 16 bits.
pub(crate) const PAGE_SIZES: [usize; 4] = [4 << 10, 8 << 10, 16 << 10, 32 << 10];

/// Bytes of a page.
pub const PAGE_BYTES: usize = match option_env!("VARVE_PAGE_KIB") {
    None => 4 << 10,
    Some(kib) => match kib.as_bytes() {
        b"" | b"4" => 4 << 10,
        b"8" => 8 << 10,
        b"16" => 16 << 10,
        b"32" => 32 << 10,
        _ => panic!("set VARVE_PAGE_KIB to 4, 8, 16 or 32, or unset it for pages of 4 KiB"),
    },
};

/// Returns the number of pages that hold `bytes`.
pub(crate) const fn pages_for(bytes: u64) -> u64 {
    bytes.div_ceil(PAGE_BYTES as u64)
}
