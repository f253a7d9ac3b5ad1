//! Orphaned processes in a container.
//!
//! If a process leaves children behind, for example a health check, the kernel gives them to
//! process 1 of the container. They stay as zombies until that process reads their exit status.

use rustix::process::{WaitOptions, wait};
use tokio::signal::unix::{SignalKind, signal};

/// Reaps all child processes if this is process 1. The node itself starts no processes.
pub(crate) async fn reap() {
    if std::process::id() != 1 {
        return;
    }
    let mut exits = match signal(SignalKind::child()) {
        Ok(exits) => exits,
        Err(error) => return tracing::warn!("zombies of this container will stay: {error}"),
    };
    while exits.recv().await.is_some() {
        // Reap in a loop, because several child exits may cause only one signal.
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
    }
}
