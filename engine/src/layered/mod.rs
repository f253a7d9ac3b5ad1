//! An engine with the layers that all kinds of stores put above it.
//!
//! The traits of [`backend`](crate::backend) describe engines only. A `Kv` and the revisioned store
//! use the concrete types [`LayeredStore`] and [`LayeredBatch`] instead. These add
//! [compression](crate::compression::compressed), and remember the damage that the engine cannot see.
//!
//! | module | subject |
//! |---|---|
//! | `store`, `batch` | the two types |
//! | `as_engine` | a store with compression, for callers that expect an engine |
//! | [`scrub`] | verifies store and log in the background |
//! | `upkeep` | decides when to free space |
//! | `lookahead` | loads the pages for the next commands |
//! | `lost`, `loss` | work around damaged pages, and name the keys that they cost |

mod as_engine;
mod batch;
pub(crate) mod lookahead;
mod loss;
mod lost;
pub mod scrub;
mod store;
mod upkeep;

pub use batch::LayeredBatch;
pub use lookahead::Lookahead;
pub use loss::Loss;
pub(crate) use lost::{keys_around, lost_spans};
pub use scrub::{ScrubStats, Scrubber};
pub use store::LayeredStore;
pub(crate) use upkeep::CheckpointPace;
pub use upkeep::Upkeep;

pub use crate::compression::compressed::Put;
