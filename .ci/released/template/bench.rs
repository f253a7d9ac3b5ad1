//! The benchmarks with this engine: `cargo build --release --features bench`, then
//! `target/release/varve-template-bench engines`

use std::process::ExitCode;

use varve_engine::backend::register_database;
use varve_template::Engine;

fn main() -> ExitCode {
    register_database::<Engine>();
    varve_bench::main()
}
