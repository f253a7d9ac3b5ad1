//! The node's reports about itself: metrics, the diagnostic log, the audit log, and slow requests.

pub mod audit;
mod line_queue;
pub mod log_limit;
pub mod logging;
pub mod metrics;
mod rotation;
pub mod slow_log;
