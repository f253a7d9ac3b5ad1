//! The parts of compression that the store, the log, snapshot files and the links between members share.

mod backoff;
mod stream;

pub use backoff::Backoff;
pub(crate) use backoff::looks_random;
pub use stream::{Packer, Unpacker};
