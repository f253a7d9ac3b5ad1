//! The HTTP APIs on the client port.

mod console;
mod metrics;
mod pages;
mod v3;

pub(crate) use self::v3::post;
