//! The node's reports about itself: metrics, the diagnostic log, the audit log, and slow requests.

pub(crate) mod audit;
mod line_queue;
pub(crate) mod log_limit;
pub(crate) mod logging;
pub mod metrics;
mod rotation;
pub(crate) mod slow_log;
