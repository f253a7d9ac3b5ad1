//! `inspect`: shows the contents of a store and a log without a node. All files are
//! opened read-only.

mod check;
mod log;
mod store;
mod target;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::Value;
use varve_client::display::printable;

use crate::failure::{CtlError, CtlResult};
use crate::go_format::{hex, quote};
use crate::output::{show, to_stdout};
use crate::printer::Format;
use crate::settings::Settings;

#[derive(Debug, Subcommand)]
pub(crate) enum InspectCommand {
    /// Both meta pages of a store, and which one is in use
    Meta(TargetArgs),
    /// A page of a store: header, checksum and keys
    Page(PageArgs),
    /// The trees of a store: depth, pages, fill and sums
    Tree(TreeArgs),
    /// The log: segments and records
    Wal(WalArgs),
    /// Verifies everything: checksums, order, sums, free space, revisions and the log's
    /// chain. The exit code is 1 if anything is damaged
    Check(TargetArgs),
}

/// The files to inspect.
#[derive(Debug, Args)]
pub(crate) struct TargetArgs {
    /// A data directory or a store file
    #[arg(value_name = "PATH")]
    path: PathBuf,
    /// The WAL directory, if it is outside the data directory
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
}

/// Arguments of `inspect page`.
#[derive(Debug, Args)]
pub(crate) struct PageArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The page number
    #[arg(value_name = "NUMBER")]
    number: u64,
}

/// Arguments of `inspect tree`.
#[derive(Debug, Args)]
pub(crate) struct TreeArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Only this tree, by its name (such as log) or number
    #[arg(long, value_name = "NAME")]
    tree: Option<String>,
}

/// Arguments of `inspect wal`.
#[derive(Debug, Args)]
pub(crate) struct WalArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// First index to show (first lsn for a log without Raft)
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Maximum number of records to show, 0 for all
    #[arg(long, default_value_t = 0)]
    limit: u64,
    /// Show only the segments
    #[arg(long)]
    segments: bool,
}

pub(super) fn run(command: &InspectCommand, settings: &Settings) -> CtlResult {
    let out = Out::new(settings)?;
    match command {
        InspectCommand::Meta(args) => store::meta(args, &out),
        InspectCommand::Page(args) => store::page(args, &out),
        InspectCommand::Tree(args) => store::tree(args, &out),
        InspectCommand::Wal(args) => log::wal(args, &out),
        InspectCommand::Check(args) => check::check(args, &out),
    }
}

/// The output format.
struct Out {
    json: bool,
    hex: bool,
}

impl Out {
    fn new(settings: &Settings) -> CtlResult<Self> {
        let printer = settings.printer()?;
        let json = match printer.format {
            Format::Simple { .. } => false,
            Format::Json => true,
            Format::Fields | Format::Table => {
                let message = "inspect supports the formats simple and json";
                return Err(CtlError::unsupported(message));
            }
        };
        let hex = printer.hex;
        Ok(Self { json, hex })
    }

    /// Formats bytes as text, with Go's escapes or in hex.
    fn text(&self, bytes: &[u8]) -> String {
        if self.hex { hex(bytes) } else { quote(bytes) }
    }

    /// Prints text, or the value as JSON.
    fn print(&self, simple: &str, json: impl FnOnce() -> Value) -> CtlResult {
        if self.json {
            to_stdout((printable(json().to_string()) + "\n").as_bytes())
        } else {
            show(simple)
        }
    }
}

/// Converts bytes for JSON. Unlike etcd's base64, the result is readable.
fn json_bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => Value::from(text),
        Err(_) => serde_json::json!({ "hex": hex(bytes) }),
    }
}
