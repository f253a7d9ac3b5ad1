//! The other end of a connection.

/// A client as its connection shows it.
#[derive(Clone)]
pub struct Peer {
    /// The client's address, for logs.
    pub address: String,
    /// The user in the client's certificate.
    pub certificate_user: Option<String>,
}
