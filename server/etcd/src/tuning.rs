//! The timeouts of the gRPC frontend.

use std::time::Duration;

/// Timeout for the next bytes of a partly received gRPC message.
pub(crate) const MESSAGE_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a client gets to close the connection after the node has.
pub(crate) const CONNECTION_LINGER_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a stalled or isolated member delays the HTTP/2 handshake (`SETTINGS`) of a new connection, so
/// that the client prefers another member. It must fit into the 1 s timeout of a Kubernetes probe.
pub(crate) const SETTINGS_HOLD_PERIOD: Duration = Duration::from_millis(250);

/// Time allowed for a client's already queued gRPC calls to arrive at a stalled or isolated member. It
/// applies after a delayed HTTP/2 handshake, and before the client is redirected with GOAWAY.
pub(crate) const FIRST_CALLS_PERIOD: Duration = Duration::from_millis(50);

/// Time within which a client that was sent away with GOAWAY is expected to reconnect.
pub(crate) const RETURN_PERIOD: Duration = Duration::from_secs(1);

/// How long a client that seems to reach no other member is exempt from being redirected with GOAWAY. The
/// exemption ends because another member may become reachable.
pub(crate) const STAY_PERIOD: Duration = Duration::from_secs(5);
