//! TLS on the ports of a node and on its connections to other members.
//!
//! Invariants:
//! - A port with an `https` URL never serves plain text.
//! - On the peer port, a certificate is good only for the member whose peer URLs it names. A CA
//!   signs the certificates of all members and often those of clients, so its signature alone
//!   proves no membership.

mod acceptor;
mod dialer;
mod expiry;
#[cfg(test)]
mod forms;
mod identity;
mod self_signed;
#[cfg(test)]
mod tests;
pub(crate) mod trial;

pub(crate) use acceptor::{Acceptor, BUFFER_BYTES, HTTP1_FIRST, linger, open};
pub(crate) use dialer::Dialer;
pub(crate) use expiry::Certificates;
pub(crate) use identity::MemberCertificate;
