//! All storage engines, and the conformance suite that tests them.

mod conformance;
mod examples;
mod flawed_engines;
mod libraries;
mod outside_engines;
mod redb_4;
mod settings;
mod wrong_engine;
