//! Compression: the codecs that the store, the log, snapshot files and the links between members share, and
//! the layer [`compressed`], which stores compressed values in any engine.

mod backoff;
#[cfg(feature = "codecs")]
mod cache;
pub mod compressed;
pub(crate) mod delta;
#[cfg(feature = "codecs")]
pub(crate) mod frame;
#[cfg(feature = "codecs")]
pub(crate) mod lz4;
#[cfg(not(feature = "codecs"))]
mod no_codecs;
mod scratch;
#[cfg(feature = "codecs")]
mod stream;

pub use backoff::Backoff;
pub(crate) use backoff::looks_random;
#[cfg(not(feature = "codecs"))]
pub(crate) use no_codecs::{cache, frame, lz4};
#[cfg(feature = "codecs")]
pub use stream::{Packer, Unpacker};

use crate::backend::{BackendError, Result};

/// Fails in a build without the codecs. `because` says why a store needs them.
pub(crate) fn require_codecs(because: &str) -> Result<()> {
    if cfg!(feature = "codecs") {
        return Ok(());
    }
    let what = format!(
        "{because}, but this program has no codecs; build varve-engine with the feature `codecs`"
    );
    Err(BackendError::other("compression", what))
}
