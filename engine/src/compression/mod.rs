//! Compression: the codecs that the store, the log, snapshot files and the links between members share, and
//! the layer [`compressed`], which stores compressed values in any engine.

mod backoff;
pub mod compressed;
pub(crate) mod delta;
pub(crate) mod frame;
mod scratch;
mod stream;

pub use backoff::Backoff;
pub(crate) use backoff::looks_random;
pub use stream::{Packer, Unpacker};
