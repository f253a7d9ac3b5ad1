//! Programs that follow the docs of release 0.5.0. They are compiled, and never run.
//!
//! The folders `examples` and `template` hold unchanged files of that release. An error in this crate
//! means that a change breaks the programs of users, so correct the change and not the copy.

// Frozen code cannot follow new lints, and nothing calls it.
#![allow(warnings, clippy::all)]

// The template's programs import its library by this name.
extern crate self as varve_template;

mod doc_examples;
mod names;

mod examples {
    mod client;
    mod custom_engine;
    mod election;
    mod embedded;
    mod lock;
    mod session;
}

#[path = "template/lib.rs"]
mod template;
#[path = "template/bench.rs"]
mod template_bench;
#[path = "template/node.rs"]
mod template_node;
#[path = "template/conformance.rs"]
mod template_tests;

use template::Engine;
