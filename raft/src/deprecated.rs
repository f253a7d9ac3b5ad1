//! Released constants that the node no longer uses.

use std::time::Duration;

/// How long a thread polled its queue before it slept.
#[deprecated(note = "no thread polls")]
pub const SPIN_BEFORE_SLEEP: Duration = Duration::from_micros(250);

/// The longest yield between two polls.
#[deprecated(note = "no thread polls")]
pub const MAX_SPIN_YIELD: Duration = Duration::from_micros(10);
