//! Tells systemd (`Type=notify`) that the node is ready or stopping.

/// The systemd notification that the node is ready to serve clients.
pub const READY: &str = "READY=1\nSTATUS=ready";
/// The systemd notification that the node runs, but does not serve yet. systemd counts it as started.
pub const WAITING: &str = "READY=1\nSTATUS=not ready yet";
/// The systemd notification that the node is shutting down.
pub(crate) const STOPPING: &str = "STOPPING=1";

/// Sends `state` to systemd, if systemd started this process.
pub(crate) fn notify(state: &str) {
    if let Err(error) = varve_migrate::service::notify(state) {
        tracing::warn!("cannot tell systemd {state}: {error}");
    }
}
