//! etcd's messages for the methods of [`service`](crate::service). Only messages are converted here.
//!
//! A frontend of etcd's API decodes the request into a message of [`varve_etcd_api`], calls the
//! function that [`methods!`](crate::methods) names, and encodes its reply. The function gets the
//! node from the [`Gate`], which checks the client. A streaming function sends its replies to an
//! [`Out`]. The frontend drops the function's future when the client disconnects.
#![allow(
    missing_docs,
    reason = "a method does what etcd's method of that name does"
)]

mod answer;
mod auth;
mod cluster;
mod coordination;
mod deadline;
mod failure;
mod keys;
mod leader;
mod lease;
mod load;
mod maintenance;
mod method;
mod out;
mod range;
mod snapshot;
mod space;
mod table;
mod watch;

pub use self::answer::{Answer, Reply};
pub use self::auth::*;
pub use self::cluster::*;
pub use self::coordination::*;
pub use self::deadline::{deadline_exceeded, parse_timeout};
pub use self::failure::{Failure, code};
pub use self::keys::*;
pub use self::leader::*;
pub use self::lease::*;
pub(crate) use self::load::{load, own_load};
pub use self::maintenance::*;
pub use self::method::{StreamCall, StreamMethod, UnaryCall, UnaryMethod};
pub use self::out::{Framing, Out, Requests};
pub use self::range::{RangeReply, get_at_once, is_get};
pub use self::snapshot::*;
pub(crate) use self::space::*;
pub use self::watch::watch;
pub use crate::service::{Credentials, Gate, Peer};
