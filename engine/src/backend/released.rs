//! The parts of hidden modules that programs reach through `backend`. This crate imports them from their
//! own modules.

#[doc(inline)]
pub use crate::compression::compressed::Compression;
#[doc(inline)]
pub use crate::engines::adapter::database::{Changes, Database, Fallible, View, Wrapped};
#[doc(inline)]
pub use crate::engines::registry::{
    Opener, Options, open, register, register_database, register_with_settings,
};
#[doc(inline)]
pub use crate::job::JobStatus;
#[doc(inline)]
pub use crate::layered::{ScrubStats, Upkeep};

/// A test suite for any storage engine: start with [`check_database`](conformance::check_database), or
/// with [`Suite`](conformance::Suite) for a [`Backend`](super::Backend).
#[cfg(feature = "conformance")]
pub mod conformance {
    pub use crate::conformance::{
        Crash, Crashes, Opener, Suite, Traits, check_database, check_engine, skipped,
    };
}
