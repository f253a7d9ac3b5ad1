//! The request and the reply that turn a connection of HTTP/1.1 into a WebSocket.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::BoxFuture;
use hyper::header::{CONNECTION, HeaderName, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper::{HeaderMap, Method, Request, StatusCode};
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::frontend::http::body::Incoming;
use crate::frontend::http::response::{PLAIN, Reply, reply, with_header, without_body};

const VERSION: &str = "13";
const KEY_BYTES: usize = 16;
/// The GUID that RFC 6455 appends to `Sec-WebSocket-Key` before hashing it into `Sec-WebSocket-Accept`.
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// The handler that takes over a connection after a protocol upgrade. An upgrade request has a
/// clone in its extensions.
#[derive(Clone, Default)]
pub(in crate::frontend::http) struct Successor(Arc<Mutex<Option<BoxFuture<'static, ()>>>>);

impl Successor {
    /// Runs the handler, if one is set.
    pub(in crate::frontend::http) async fn run(&self) {
        let work = self.0.lock().take();
        if let Some(work) = work {
            work.await;
        }
    }
}

/// Returns whether a request asks for a WebSocket.
pub(in crate::frontend::http) fn is_handshake(request: &Request<Incoming>) -> bool {
    request.method() == Method::GET
        && lists(request.headers(), &CONNECTION, "upgrade")
        && lists(request.headers(), &UPGRADE, "websocket")
}

fn lists(headers: &HeaderMap, name: &HeaderName, word: &str) -> bool {
    let values = headers.get_all(name).into_iter();
    let mut words = values.flat_map(|value| value.to_str().unwrap_or_default().split(','));
    words.any(|given| given.trim().eq_ignore_ascii_case(word))
}

/// Returns the reply to a handshake. If the handshake is accepted, `serve` takes over the
/// connection once the reply is sent.
pub(in crate::frontend::http) fn accept<F: Future<Output = ()> + Send>(
    mut request: Request<Incoming>,
    serve: impl FnOnce(Upgraded) -> F + Send + 'static,
) -> Reply {
    let refuse = |text| reply(StatusCode::BAD_REQUEST, PLAIN, text);
    let extensions = request.extensions_mut();
    let (Some(upgrade), Some(Successor(work))) =
        (extensions.remove::<OnUpgrade>(), extensions.remove())
    else {
        return refuse("a WebSocket needs HTTP/1.1\n");
    };
    if !lists(request.headers(), &SEC_WEBSOCKET_VERSION, VERSION) {
        let refusal = refuse("Sec-WebSocket-Version must be 13\n");
        return with_header(refusal, "sec-websocket-version", VERSION);
    }
    let key = request.headers().get(SEC_WEBSOCKET_KEY);
    let Some(proof) = key.and_then(|key| proof(key.as_bytes())) else {
        return refuse("Sec-WebSocket-Key must be 16 bytes in base64\n");
    };
    *work.lock() = Some(Box::pin(async move {
        if let Ok(connection) = upgrade.await {
            serve(connection).await;
        }
    }));
    let mut accepted = without_body(StatusCode::SWITCHING_PROTOCOLS);
    accepted = with_header(accepted, "upgrade", "websocket");
    accepted = with_header(accepted, "connection", "Upgrade");
    with_header(accepted, "sec-websocket-accept", &proof)
}

/// Returns the `Sec-WebSocket-Accept` value for a client's key, or `None` if the key is malformed.
fn proof(key: &[u8]) -> Option<String> {
    if STANDARD.decode(key).ok()?.len() != KEY_BYTES {
        return None;
    }
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key, KEY_SUFFIX].concat());
    Some(STANDARD.encode(hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_websocket_key_of_rfc_6455_gets_the_expected_accept_value() {
        let answer = proof(b"dGhlIHNhbXBsZSBub25jZQ==");
        assert_eq!(answer.unwrap(), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert_eq!(
            [proof(b""), proof(b"YQ=="), proof(b"!")],
            [None, None, None]
        );
    }
}
