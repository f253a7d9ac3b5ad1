//! The `varve` program: it reads the settings, starts a node, and stops it on a signal.
//! `gateway start` runs a gateway instead.
//!
//! It exits with 0 after a signal, because the node has stopped cleanly. Called as `etcd`, it is
//! terminated by the signal, like etcd; shells report 128 plus the signal's number. systemd takes
//! both for success.
//!
//! The node itself is [`RunningNode`]. If the running node finds
//! damage in its own files, the program stops it and starts it again to heal. It does the same if
//! a node with `--join` finds that its member was removed while it was down, or if other members
//! show that the node has lost its data directory.

use std::ffi::OsString;
use std::fmt::Display;
use std::io;
use std::process::ExitCode;
use std::sync::Arc;

use signal_hook::low_level::emulate_default_handler;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::sleep;
use varve_migrate::service::Variables;

use crate::config::{self, Called, Config, ConfigError, EXIT_START, GatewayConfig, Invocation};
use crate::gateway;
use crate::lifecycle::node::{Finding, NodeError, RunningNode};
use crate::lifecycle::{address_space, formation, founder, inquiry, open_files, orphans, systemd};
use crate::members::FormerCluster;
use crate::runtime::task::boxed;
use crate::telemetry::logging::{Log, LogLevel, LogOptions, Output};
use crate::tuning::{
    BLOCKING_THREAD_MEMORY_BYTES, FAILED_STOP_TIMEOUT, MAX_BLOCKING_THREADS, MIN_BLOCKING_THREADS,
    SYSTEMD_READY_TIMEOUT,
};

/// Runs the command line of this process as `varve` does. Programs with an engine of their own call
/// it after [`varve_engine::backend::register`].
pub fn main() -> ExitCode {
    address_space::spare();
    let fatal_calls = varve_engine::disk::seccomp::avoid_fatal_calls();
    let called = Called::by(std::env::args_os().next().as_deref());
    let arguments: Vec<_> = std::env::args_os().skip(1).map(text).collect();
    #[cfg(feature = "mutations")]
    let arguments = switch_on_mutation(arguments);
    if let Some(code) = varve_migrate::cli::run(&arguments) {
        return code;
    }
    match arguments.first().map(String::as_str) {
        Some("gateway") => gateway_main(called, &arguments[1..]),
        Some("move") => {
            let why =
                "a move speaks gRPC, so it is a command of the other program: 'varve-etcd move'.";
            refuse(called, "--help", &ConfigError::Flag(why.to_owned()))
        }
        Some("grpc-proxy") => {
            let why = "Varve has no grpc-proxy. Give clients the members' addresses, or use \
                       'gateway start' for one address that leads to a live member.";
            refuse(called, "gateway --help", &ConfigError::Flag(why.to_owned()))
        }
        _ => node_main(called, arguments, &fatal_calls),
    }
}

fn text(word: OsString) -> String {
    word.to_string_lossy().into_owned()
}

/// Runs a node. `fatal_calls` are the system calls that it must do without.
fn node_main(called: Called, arguments: Vec<String>, fatal_calls: &[&str]) -> ExitCode {
    let variables = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
    let variables = Variables::from_iter(variables);
    let mut config = match config::load_as(called, &arguments, variables.clone().into_iter()) {
        Ok(Invocation::Run(config)) => config,
        Ok(Invocation::Print(text)) => {
            print!("{text}");
            return ExitCode::SUCCESS;
        }
        Err(error) => return refuse(called, "--help", &error),
    };
    if variables.contains_key(varve_migrate::inquiry::VARIABLE) {
        return match inquiry::answer(&config, arguments, variables) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => refuse(called, "--help", &ConfigError::Invalid(error.to_string())),
        };
    }
    run_logged(called, config.log_level, &config.log.clone(), || {
        for warning in &config.warnings {
            tracing::warn!("{warning}");
        }
        for name in fatal_calls {
            tracing::warn!("the system call filter forbids {name}, so the node does without it");
        }
        config.max_connections =
            open_files::raise_limit_for(config.max_connections, config.wal_segment_mib);
        run(&config)
    })
}

/// Runs the command `gateway` with the arguments that follow it.
fn gateway_main(called: Called, arguments: &[String]) -> ExitCode {
    let config = match GatewayConfig::parse(arguments) {
        Ok(Some(config)) => config,
        Ok(None) => {
            print!("{}", GatewayConfig::usage(called));
            return ExitCode::SUCCESS;
        }
        Err(error) => return refuse(called, "gateway --help", &error),
    };
    let log = LogOptions {
        outputs: vec![Output::Stderr],
        ..LogOptions::default()
    };
    run_logged(called, LogLevel::Info, &log, || {
        open_files::raise();
        let failed = gateway::GatewayError::Process;
        let runtime = tokio::runtime::Runtime::new().map_err(failed)?;
        let outcome = runtime.block_on(async {
            let mut signals = Signals::new().map_err(failed)?;
            tokio::select! {
                Err(error) = gateway::run(&config) => Err(error),
                (signal, _) = signals.next() => Ok(Some(signal)),
            }
        });
        runtime.shutdown_background();
        outcome
    })
}

/// Reports invalid settings, and names the arguments that print the help.
fn refuse(called: Called, help: &str, error: &ConfigError) -> ExitCode {
    let program = called.program();
    eprintln!("{program}: {error}\nSee '{program} {help}'.");
    ExitCode::from(error.exit_code())
}

/// Starts logging and calls `run`, which returns the signal that stopped it.
fn run_logged<E: Display>(
    called: Called,
    level: LogLevel,
    options: &LogOptions,
    run: impl FnOnce() -> Result<Option<SignalKind>, E>,
) -> ExitCode {
    let log = match Log::start(level, options) {
        Ok(log) => log,
        Err(error) => {
            eprintln!("varve: {error}");
            return ExitCode::from(EXIT_START);
        }
    };
    let outcome = run();
    if let Err(error) = &outcome {
        tracing::error!("{error}");
    }
    drop(log);
    if let (Called::Etcd, Ok(Some(signal))) = (called, &outcome) {
        end_by(*signal);
    }
    let code = if outcome.is_ok() { 0 } else { EXIT_START };
    if varve_engine::engines::registry::has_library() {
        // Exit without running the destructors of the engine library. They would free memory of a
        // store that a reader may still hold.
        signal_hook::low_level::exit(code.into());
    }
    ExitCode::from(code)
}

/// Terminates the process with a signal. Returns if this is process 1, which such a signal does not
/// terminate.
fn end_by(signal: SignalKind) {
    if std::process::id() != 1 {
        // This call fails only for unknown signals.
        let _ = emulate_default_handler(signal.as_raw_value());
    }
}

/// Removes `--mutation=NAME` from the arguments and enables that deliberate bug.
#[cfg(feature = "mutations")]
fn switch_on_mutation(mut arguments: Vec<String>) -> Vec<String> {
    use varve_engine::mutations::{Mutation, switch_on_everywhere};
    arguments.retain(|argument| {
        let wanted = argument.strip_prefix("--mutation=");
        let mut known = Mutation::ON_REAL_FILES.iter();
        // An unknown name stays in the arguments, so that flag parsing rejects it.
        let Some((name, mutation)) = known.find(|(name, _)| Some(*name) == wanted) else {
            return true;
        };
        eprintln!("varve: this node has a deliberate bug: {name}");
        switch_on_everywhere(*mutation);
        false
    });
    arguments
}

/// Runs a node until it stops. Returns the signal that stopped it, if any.
fn run(config: &Config) -> Result<Option<SignalKind>, NodeError> {
    let failed = |action| move |source| NodeError::Process { action, source };
    varve_engine::disk::sigbus::install().map_err(failed("cannot handle SIGBUS"))?;
    let stand_ins = varve_engine::disk::memory_bytes() / BLOCKING_THREAD_MEMORY_BYTES;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(config.workers.into())
        .max_blocking_threads(stand_ins.clamp(MIN_BLOCKING_THREADS, MAX_BLOCKING_THREADS))
        .thread_name("varve-socket")
        .enable_all()
        .build()
        .map_err(failed("cannot start the socket threads"))?;
    let result = runtime.block_on(serve(config));
    runtime.shutdown_background();
    crate::lifecycle::storage::RECORDER.finish();
    result
}

async fn serve(config: &Config) -> Result<Option<SignalKind>, NodeError> {
    let failed = |source| NodeError::Process {
        action: "cannot handle signals",
        source,
    };
    tracing::info!(
        "{} {} starts as {:?}, data in {}, engine {}",
        Called::Varve.program(),
        env!("CARGO_PKG_VERSION"),
        config.name,
        config.data_dir.display(),
        config.engine.with_settings()
    );
    tracing::info!("{}", Called::kind());
    // Install the signal handlers before starting the node, which may wait for other members.
    // Process 1 of a container ignores signals that it has no handler for.
    let mut signals = Signals::new().map_err(failed)?;
    tokio::spawn(boxed(orphans::reap()));
    let waiting = tokio::spawn(boxed(async {
        sleep(SYSTEMD_READY_TIMEOUT).await;
        systemd::notify(systemd::WAITING);
    }));
    let mut stopped = None;
    loop {
        let start = async {
            match stopped.take() {
                Some(StopReason::Useless(found)) => RunningNode::start_again(config, found).await,
                Some(StopReason::Forgot(former)) => RunningNode::rejoin(config, former).await,
                _ => RunningNode::start(config).await,
            }
        };
        let node = tokio::select! {
            started = start => started?,
            (signal, name) = signals.next() => {
                tracing::info!("received {name} before the node was ready, stopping");
                return Ok(Some(signal));
            }
        };
        match serve_until(config, node, &mut signals, waiting.abort_handle()).await? {
            StopReason::Asked(signal) => return Ok(signal),
            reason => stopped = Some(reason),
        }
    }
}

/// The signals that ask for an orderly stop.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for the next signal and returns it with its name.
    async fn next(&mut self) -> (SignalKind, &'static str) {
        tokio::select! {
            _ = self.terminate.recv() => (SignalKind::terminate(), "SIGTERM"),
            _ = self.interrupt.recv() => (SignalKind::interrupt(), "SIGINT"),
        }
    }
}

/// Why a node stopped serving.
enum StopReason {
    /// The node received this signal, or its member was removed from the cluster (`None`).
    Asked(Option<SignalKind>),
    /// The node's files are unusable.
    Useless(Finding),
    /// The node ran as a cluster of its own, but belongs to the given former cluster.
    Forgot(FormerCluster),
}

/// Starts the task that publishes the member's attributes, and then reports that the node is ready.
fn announce(config: &Config, node: &RunningNode, waiting: AbortHandle) -> JoinHandle<()> {
    let handle = node.handle();
    let publish = RunningNode::publish(
        handle.clone(),
        config.name.clone(),
        config.advertise_client_urls.clone(),
    );
    let promoted = RunningNode::promoted(handle.clone());
    let service = Arc::clone(node.service());
    tokio::spawn(boxed(async move {
        publish.await;
        service.ready().await;
        promoted.await;
        service.cluster.presence.until_settled().await;
        waiting.abort();
        tracing::info!("ready to serve client requests");
        systemd::notify(systemd::READY);
    }))
}

async fn serve_until(
    config: &Config,
    mut node: RunningNode,
    signals: &mut Signals,
    waiting: AbortHandle,
) -> Result<StopReason, NodeError> {
    let handle = node.handle().clone();
    let announce = announce(config, &node, waiting);
    let service = Arc::clone(node.service());
    let mut found = None;
    let mut asked_by = None;
    let failure = tokio::select! {
        (signal, name) = signals.next() => {
            tracing::info!("received {name}, shutting down");
            asked_by = Some(signal);
            None
        }
        () = RunningNode::removed(handle.clone()) => {
            // A removed member that has served since startup exits, as in etcd. With `--join`, a
            // member that was removed while it was down rejoins, because its restart shows that it
            // is needed again.
            if config.formation.is_set() && !announce.is_finished() {
                found = Some(Finding::Removed);
            } else {
                tracing::error!("{}", varve_raft::REMOVED_HINT);
            }
            None
        }
        () = RunningNode::returned_too_late(Arc::clone(node.service())) => {
            found = Some(Finding::Removed);
            None
        }
        reason = RunningNode::failed(handle.clone()) => {
            let damage = handle.damage().map(str::to_owned);
            found = damage.or_else(|| handle.vanished_file()).map(Finding::Damaged);
            Some(reason)
        }
        damage = RunningNode::damaged(Arc::clone(node.service()), config) => {
            found = Some(Finding::Damaged(damage));
            None
        }
        former = service.lifecycle.former_cluster.wait() => {
            announce.abort();
            let may_heal = founder::check_may_heal(config, &handle, former, node.created);
            node.stop().await?;
            return may_heal.map(|()| StopReason::Forgot(former.clone()));
        }
        reason = node.task_panicked() => Some(reason),
    };
    announce.abort();
    if let Some(found) = found {
        // Although its files are unusable, the node stops gracefully, so that it transfers
        // leadership.
        if let Err(error) = node.stop().await {
            tracing::warn!("{error}");
        }
        return Ok(StopReason::Useless(found));
    }
    systemd::notify(systemd::STOPPING);
    let stop = async {
        if asked_by.is_some() {
            formation::leave_if_retired(&service).await;
        }
        node.stop().await
    };
    tokio::select! {
        stopped = stop => stopped?,
        // A second signal skips the graceful shutdown.
        _ = signals.next() => tracing::warn!("stopping at once"),
        () = sleep(FAILED_STOP_TIMEOUT), if failure.is_some() => {
            tracing::warn!("stopping at once, because a thread hangs");
        }
    }
    match failure {
        None => {
            tracing::info!("stopped");
            Ok(StopReason::Asked(asked_by))
        }
        Some(reason) => Err(varve_raft::RaftError::Stopped(reason).into()),
    }
}
