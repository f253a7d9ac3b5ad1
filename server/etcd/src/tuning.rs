//! The timeouts of the gRPC frontend.

use std::time::Duration;

/// How long a client may pause inside a message.
pub(crate) const MESSAGE_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a client gets to close the connection after the node has.
pub(crate) const CONNECTION_LINGER_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a member that sends its clients away holds back the settings of a new connection. Then it
/// serves those that have no other member. `etcdctl` waits 2 s for a connection.
pub(crate) const SETTINGS_HOLD_PERIOD: Duration = Duration::from_secs(1);
