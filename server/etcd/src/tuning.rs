//! The timeouts of the gRPC frontend.

use std::time::Duration;

/// How long a client may pause inside a message.
pub(crate) const MESSAGE_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a client gets to close the connection after the node has.
pub(crate) const CONNECTION_LINGER_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a member that sends its clients away delays the HTTP/2 settings of a new connection. Then it
/// serves the clients that have no other member. A probe of Kubernetes has 1 s for connection and answer.
pub(crate) const SETTINGS_HOLD_PERIOD: Duration = Duration::from_millis(250);

/// Time after a connection's HTTP/2 settings within which the calls that waited for them arrive.
pub(crate) const FIRST_CALLS_PERIOD: Duration = Duration::from_millis(50);

/// Time within which a client that was sent away with GOAWAY is expected to reconnect.
pub(crate) const RETURN_PERIOD: Duration = Duration::from_secs(1);

/// How long a client that seems to have no other member is not sent away. It may get one meanwhile.
pub(crate) const STAY_PERIOD: Duration = Duration::from_secs(5);
