//! The parts that all ports share: listeners, the limit of open connections, and TLS.

pub(crate) mod admission;
pub(crate) mod socket;
pub(crate) mod tls;
