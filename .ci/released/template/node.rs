//! The node on this engine: `cargo run --release --features node`

use std::process::ExitCode;

use varve_engine::backend::register_database;
use varve_template::Engine;

fn main() -> ExitCode {
    register_database::<Engine>();
    varve::main()
}
