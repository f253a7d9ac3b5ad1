//! etcd's messages for the methods of [`service`]. Only messages are converted here.
//!
//! A front of etcd's API decodes the request into a message of [`varve_etcd_api`], calls the function
//! that [`methods!`](crate::methods) names, and encodes its reply. The function gets the node from the
//! [`Gate`], which checks the client. One with a stream of replies sends them to an [`Out`]. The front
//! drops it when the client is gone.
#![allow(
    missing_docs,
    reason = "a method does what etcd's method of that name does"
)]

mod auth;
mod cluster;
mod coordination;
mod failure;
mod keys;
mod leader;
mod lease;
mod load;
mod maintenance;
mod out;
mod range;
mod snapshot;
mod space;
mod watch;

use std::sync::Arc;

use varve_types::ResponseHeader;

pub use self::auth::*;
pub use self::cluster::*;
pub use self::coordination::*;
pub use self::failure::{Failure, code};
pub use self::keys::*;
pub use self::leader::*;
pub use self::lease::*;
pub(crate) use self::load::{load, own_load};
pub use self::maintenance::*;
pub use self::out::{Out, Requests};
pub use self::range::RangeReply;
pub use self::snapshot::*;
pub(crate) use self::space::*;
pub use self::watch::watch;
use crate::service;
pub use crate::service::{Credentials, Gate, Peer};

/// A reply, or the reason why there is none.
pub type Answer<M> = Result<Reply<M>, Failure>;

/// A reply that is not encoded yet.
pub struct Reply<M> {
    pub message: M,
    /// Whether the request has changed something.
    pub is_write: bool,
    /// The room for keys and values in the reply.
    _room: Option<Arc<service::Room>>,
}

impl<M> From<M> for Reply<M> {
    fn from(message: M) -> Self {
        Self {
            message,
            is_write: false,
            _room: None,
        }
    }
}

/// Returns the service's answer as a message.
fn reply<T, M>(answer: service::Answer<T>, message: fn(&ResponseHeader, T) -> M) -> Answer<M> {
    let (header, body) = answer?;
    Ok(message(&header, body).into())
}

/// Returns the outcome of a command as a message, whose body is in this variant of the response.
macro_rules! replied {
    ($outcome:expr, $is_write:expr, $response:pat => $message:ident($body:expr)) => {{
        let outcome: $crate::service::WriteOutcome = $outcome;
        let body = match outcome.response {
            $response => $body,
            _ => Default::default(),
        };
        Ok($crate::api::Reply {
            message: $message::new(&outcome.header, body),
            is_write: $is_write,
            _room: outcome.room,
        })
    }};
}
use replied;
