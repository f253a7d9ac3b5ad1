//! Sends one HTTP request to a peer port, on a connection of its own.

use std::error::Error;
use std::future::pending;
use std::io;
use std::iter::successors;
use std::string::FromUtf8Error;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, CONTENT_LENGTH, HOST};
use hyper::{Method, Request, Response, Version};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use varve_types::ClusterVersion;

use crate::config::Url;
use crate::net::tls::Dialer;

/// The HTTP header with the highest cluster version that the requesting node supports.
pub(crate) const FOLLOWS_HEADER: &str = "x-varve-follows";

/// Maximum size in bytes of an HTTP response body from another member. A longer body is truncated, not
/// rejected, because a partial list of auth tokens is still useful.
const MAX_BYTES: usize = 2 << 20;

/// Why an HTTP request to a peer port failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
    /// [`Url::parse`] refuses the peer URL.
    #[error("{0}")]
    Url(String),
    #[error(transparent)]
    Request(#[from] hyper::http::Error),
    #[error(transparent)]
    Connection(#[from] io::Error),
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    #[error(transparent)]
    NotUtf8(#[from] FromUtf8Error),
}

/// Connects, sends a request and reads the answer, all within `limit`. Returns `None` if the other
/// side closes the connection without an answer, or does not speak HTTP.
pub(super) async fn exchange(
    dialer: &Dialer,
    url: &str,
    method: Method,
    path: &str,
    body: &str,
    limit: Duration,
) -> Result<Option<Response<String>>, ExchangeError> {
    let url = Url::parse(url).map_err(ExchangeError::Url)?;
    let exchange = async {
        let stream = dialer.connect(&url).await?;
        let request = Request::builder()
            .method(method)
            .uri(path)
            .version(Version::HTTP_10)
            .header(HOST, url.authority())
            .header(CONTENT_LENGTH, body.len())
            .header(FOLLOWS_HEADER, ClusterVersion::NEWEST.to_string())
            .header(CONNECTION, "close")
            .body(body.to_owned())?;
        // Boxed, so that the state of the connection does not enlarge the future of each caller.
        match Box::pin(send(stream, request)).await {
            Ok(answer) => {
                let (head, body) = answer.into_parts();
                Ok(Some(Response::from_parts(head, String::from_utf8(body)?)))
            }
            Err(error) => io_cause(&error).map_or(Ok(None), |cause| Err(cause.into())),
        }
    };
    let answer = timeout(limit, exchange).await;
    answer.map_err(|_| ExchangeError::Timeout(limit))?
}

/// Sends a request and reads the answer. It spawns no task, so dropping the future closes `stream`.
pub(super) async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<String>,
) -> hyper::Result<Response<Vec<u8>>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // Queue the request before polling the connection, so that the response future receives even
    // the connection's earliest error.
    let asked = sender.send_request(request);
    let read = async {
        let (head, body) = asked.await?.into_parts();
        Ok(Response::from_parts(head, read_body(body).await?))
    };
    let drive = async {
        // The connection may close before its buffered answer is read.
        let _ = connection.await;
        pending().await
    };
    tokio::select! {
        answer = read => answer,
        never = drive => never,
    }
}

/// Reads the first [`MAX_BYTES`] of a body.
async fn read_body(mut body: Incoming) -> hyper::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while bytes.len() < MAX_BYTES
        && let Some(frame) = body.frame().await
    {
        if let Some(data) = frame?.data_ref() {
            bytes.extend_from_slice(data);
        }
    }
    bytes.truncate(MAX_BYTES);
    Ok(bytes)
}

/// Returns a copy of the I/O error behind `error`, such as a TLS alert. hyper's text omits it.
fn io_cause(error: &hyper::Error) -> Option<io::Error> {
    let mut causes = successors(error.source(), |&cause| cause.source());
    let cause = causes.find_map(|cause| cause.downcast_ref::<io::Error>())?;
    Some(io::Error::new(cause.kind(), cause.to_string()))
}
