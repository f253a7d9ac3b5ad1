//! Helpers for the tests of all packages.

pub mod programs;
pub mod skip;
