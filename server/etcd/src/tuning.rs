//! The timeouts of the gRPC frontend.

use std::time::Duration;

/// How long a client may pause inside a message.
pub(crate) const MESSAGE_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a client gets to close the connection after the node has.
pub(crate) const CONNECTION_LINGER_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a member that sends its clients away holds back the settings of a new connection. Then it
/// serves those that have no other member. A probe of Kubernetes has 1 s for connection and answer.
pub(crate) const SETTINGS_HOLD_PERIOD: Duration = Duration::from_millis(250);

/// Calls that have waited for the settings of a connection arrive within this time after them.
pub(crate) const FIRST_CALLS_PERIOD: Duration = Duration::from_millis(50);

/// A client that was sent away with GOAWAY connects again within this time.
pub(crate) const RETURN_PERIOD: Duration = Duration::from_secs(1);

/// How long a client that seems to have no other member is not sent away. It may get one meanwhile.
pub(crate) const STAY_PERIOD: Duration = Duration::from_secs(5);
