//! Connections with and without TLS, for clients, nodes and the links between nodes.
//!
//! A [`Stream`] is a connection of either kind. A [`Connector`] opens TLS streams. Its settings are
//! a [`ClientTls`]: the [`TlsFiles`] with this side's certificate and its trusted CAs, and a
//! [`TlsPolicy`]. The accepting side uses the same files through [`files`] and [`Trust`].

mod connector;
mod curve_p521;
mod error;
pub mod files;
mod policy;
mod restated;
mod stream;
mod trust;

pub use connector::{ClientTls, Connector};
pub use error::{TlsError, explain};
pub use files::TlsFiles;
pub use policy::TlsPolicy;
pub use restated::readable;
pub use stream::Stream;
pub use trust::Trust;
