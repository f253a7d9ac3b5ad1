//! Reads the head and the JSON body of a request.

use hyper::Request;
use hyper::header::CONTENT_TYPE;
use serde::{Deserialize, Deserializer};

use crate::frontend::http::body::Incoming;

/// Reads a field that may be `null`, which Go writes for an empty list.
pub(super) fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    field: D,
) -> Result<T, D::Error> {
    Option::deserialize(field).map(Option::unwrap_or_default)
}

pub(super) fn content_type(request: &Request<Incoming>) -> &str {
    let kind = request.headers().get(CONTENT_TYPE);
    kind.and_then(|kind| kind.to_str().ok()).unwrap_or_default()
}
