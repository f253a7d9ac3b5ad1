//! The commands `varve import` and `varve export`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use varve_client::{ClientConfig, display, url_list};
use varve_engine::engines::registry;
use varve_types::counted;

use crate::connection::{ConnectionFlags, SettingsError, no_prompt, text_or_variable};
use crate::etcd::members::Member;
use crate::flags::safe_error;
use crate::new_member::NewMember;
use crate::output::Target;
use crate::{Export, Exported, Import, Imported, MigrateError, Source};

/// The default of `--initial-cluster`, as in the node.
const DEFAULT_CLUSTER: &str = "default=http://localhost:2380";

/// Moves data between etcd and Varve.
#[derive(Debug, Parser)]
#[command(name = "varve", disable_help_subcommand = true)]
struct MigrateCli {
    #[command(subcommand)]
    command: MigrateCommand,
}

#[derive(Debug, Subcommand)]
enum MigrateCommand {
    /// Creates a data directory from the data of etcd 3.4 to 3.6
    Import(Box<ImportArgs>),
    /// Writes a snapshot for `etcdutl snapshot restore`, or rescues the keys of a damaged store
    Export(Box<ExportArgs>),
}

#[derive(Debug, Args)]
struct ImportArgs {
    /// Data directory of a stopped etcd, or a snapshot that `etcdctl snapshot save` wrote
    #[arg(long, value_name = "PATH")]
    from: PathBuf,
    /// Directory of etcd's log, if it is not in the data directory
    #[arg(long, value_name = "PATH")]
    wal_dir: Option<PathBuf>,
    /// Data directory to create [default: NAME.varve]
    #[arg(long, value_name = "PATH")]
    data_dir: Option<PathBuf>,
    /// Directory for the new member's log, if its node has a --wal-dir
    #[arg(long, value_name = "PATH")]
    new_wal_dir: Option<OsString>,
    /// Name of the new member
    #[arg(long, default_value = "default")]
    name: String,
    /// Members of the new cluster; required if etcd had several [default: default=http://localhost:2380]
    #[arg(long)]
    initial_cluster: Option<String>,
    /// Token of the new cluster
    #[arg(long, default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// Peer URLs of the new member
    #[arg(long, default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// How much to increase the revision, if clients have seen newer revisions than the snapshot
    /// has; the history before it is then compacted
    #[arg(long, default_value = "0", value_parser = clap::value_parser!(i64).range(0..))]
    bump_revision: i64,
    /// Storage engine of the new data directory, or the path of its shared library
    #[arg(long, default_value = registry::default_name(), value_parser = registry::named)]
    engine: &'static str,
}

#[derive(Debug, Args)]
struct ExportArgs {
    /// Data directory of a stopped node, or a snapshot that `varvectl snapshot save` wrote
    #[arg(long, value_name = "PATH")]
    from: Option<PathBuf>,
    /// Address of a running node
    #[arg(long, value_name = "URL", conflicts_with = "from")]
    endpoints: Option<String>,
    /// File or pipe to write
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// Directory of the node's log, if it is not in the data directory
    #[arg(long, value_name = "PATH")]
    wal_dir: Option<PathBuf>,
    /// Shared library of the stopped node's storage engine, if it has one
    #[arg(long, value_name = "PATH", conflicts_with = "endpoints")]
    engine: Option<PathBuf>,
    #[command(flatten, next_help_heading = "The connection to a running node")]
    connection: ConnectionFlags,
}

/// Runs the command in `arguments`, which do not include the program's name. Returns `None` if they
/// begin with neither command.
pub fn run(arguments: &[String]) -> Option<ExitCode> {
    if !matches!(arguments.first()?.as_str(), "import" | "export") {
        return None;
    }
    let program = std::iter::once(OsString::from("varve"));
    let arguments = program.chain(arguments.iter().map(OsString::from));
    let command = match MigrateCli::try_parse_from(arguments) {
        Ok(cli) => cli.command,
        Err(error) => {
            let error = safe_error(error);
            // Nothing can be done if the terminal is gone.
            let _ = error.print();
            return Some(ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(1)));
        }
    };
    // An export to a stream prints its report to standard error, so that the report cannot end up
    // in the snapshot.
    let mut to_stderr = false;
    let outcome = match command {
        MigrateCommand::Import(args) => import(*args),
        MigrateCommand::Export(args) => {
            to_stderr = matches!(Target::of(&args.to), Ok(Target::Stream(_)));
            export(*args)
        }
    };
    Some(match outcome {
        Ok(text) => {
            let text = display::message(&text);
            if to_stderr {
                eprint!("{text}");
            } else {
                print!("{text}");
            }
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("varve: {}", display::message(&error.to_string()));
            ExitCode::FAILURE
        }
    })
}

fn import(args: ImportArgs) -> Result<String, MigrateError> {
    let default = PathBuf::from(format!("{}.varve", args.name));
    let mut data_dir = match &args.data_dir {
        Some(given) => given.clone(),
        None => crate::location::find(&default)?,
    };
    let mut advice = String::new();
    // etcd's own directory is a namesake of the default, but cannot be the target.
    let source = args.from.canonicalize().ok();
    if args.data_dir.is_none() && source.is_some() && data_dir.canonicalize().ok() == source {
        advice = format!(
            "move {} away, or start the node with --data-dir {}\n",
            data_dir.display(),
            default.display()
        );
        data_dir = default;
    }
    let has_members = args.initial_cluster.is_some();
    let import = Import {
        from: args.from,
        wal_dir: args.wal_dir,
        member: NewMember {
            data_dir,
            engine: args.engine,
            name: args.name,
            initial_cluster: args.initial_cluster.unwrap_or(DEFAULT_CLUSTER.to_owned()),
            initial_cluster_token: args.initial_cluster_token,
            advertise_peer_urls: args.initial_advertise_peer_urls,
            bump_revision: args.bump_revision,
        },
    };
    // If the members cannot be read, the import reports a better error.
    if !has_members && let Ok(voters @ [_, _, ..]) = import.voters().as_deref() {
        return Err(needs_members(voters));
    }
    let imported = import.run_with_log_in(args.new_wal_dir.as_ref().map(Path::new))?;
    Ok(describe(&import, &imported) + &advice)
}

/// Returns the error for an import that would turn each of these members into a separate cluster.
fn needs_members(voters: &[Member]) -> MigrateError {
    let mut pairs = Vec::new();
    let mut hosts = String::new();
    for Member {
        name, peer_urls, ..
    } in voters
    {
        pairs.extend(peer_urls.iter().map(|url| format!("{name}={url}")));
        let urls = peer_urls.join(",");
        hosts += &format!("  --name {name} --initial-advertise-peer-urls {urls}\n");
    }
    MigrateError::Refused(format!(
        "this etcd had {} members, and each host would become a cluster of its own. Import the same \
         data on all hosts, with\n  --initial-cluster {}\nand with the host's own line:\n{hosts}\
         For a single member, give --initial-cluster {DEFAULT_CLUSTER}. If etcd still runs, \
         `varve-etcd move` needs no outage",
        voters.len(),
        pairs.join(",")
    ))
}

fn describe(import: &Import, imported: &Imported) -> String {
    let restored = &imported.restored;
    let mut text = String::new();
    for member in &imported.members {
        text.push_str(&format!("member of etcd: {member}\n"));
    }
    for note in &imported.notes {
        text.push_str(&format!("note: {note}.\n"));
    }
    text.push_str(&format!(
        "imported {}, {} and {} at revision {} into {}\n\
         member {:x} of cluster {:x}\n",
        counted(imported.keys, "key"),
        counted(imported.leases, "lease"),
        counted(imported.users, "user"),
        restored.revision,
        import.member.data_dir.display(),
        restored.member_id,
        restored.cluster_id
    ));
    text
}

fn export(args: ExportArgs) -> Result<String, MigrateError> {
    if let Some(library) = &args.engine {
        registry::load_library(library)?;
    }
    let source = match (args.from, text_or_variable(args.endpoints, "ENDPOINTS")) {
        (Some(path), _) => Source::Path {
            path,
            wal_dir: args.wal_dir,
        },
        (None, Some(list)) => running_node(&list, args.connection)
            .map_err(|error| MigrateError::Refused(error.to_string()))?,
        (None, None) => {
            let why = "name the data with --from, or a running node with --endpoints";
            return Err(MigrateError::Refused(why.to_owned()));
        }
    };
    let to = args.to;
    let export = Export { source, to };
    let (exported, last) = export.run_to_last_entry()?;
    let Exported {
        revision,
        changes,
        bytes,
        ..
    } = exported;
    let mut report = format!(
        "exported {} up to revision {revision} to {} ({bytes} bytes)\n",
        counted(changes, "change"),
        export.to.display()
    );
    if matches!(&export.source, Source::Path { path, .. } if path.is_dir()) {
        report += &format!(
            "the member's last log entry has term {} and index {}; among the exports of several \
             members, take the highest term, then the highest index\n",
            last.term, last.index
        );
    }
    Ok(report)
}

/// Returns the first node of a list of endpoints. One suffices, because every member has all data.
fn running_node(list: &str, flags: ConnectionFlags) -> Result<Source, SettingsError> {
    let flags = flags.complete(list)?;
    let endpoints = url_list::split(list);
    let config = ClientConfig {
        tls: flags.connector(&endpoints)?,
        credentials: flags.credentials(no_prompt)?,
        ..ClientConfig::default()
    };
    Ok(Source::Node {
        endpoint: endpoints.into_iter().next().unwrap_or_default(),
        config: Box::new(config),
    })
}
