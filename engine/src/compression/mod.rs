//! The parts of compression that the store, the log, snapshot files and the links between members share.

mod backoff;
pub(crate) mod delta;
pub(crate) mod frame;
mod stream;

pub use backoff::Backoff;
pub(crate) use backoff::looks_random;
pub use stream::{Packer, Unpacker};
