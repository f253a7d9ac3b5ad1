//! Corruption detection: the integrity check of an open store, the background scrub, and the
//! inspection of a closed file.

mod check;
#[cfg(feature = "simulation")]
pub mod fuzz;
pub mod inspect;
pub(super) mod scrub;

pub(super) use self::check::check;
