//! A connection of an API server. It moves to the next member when its own fails.

use std::time::Instant;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use prost::Message;
use tokio::sync::Mutex;
use varve_harness::http::authority;

use crate::drivers::etcd::{CallError, framed, open, receive, request, start};
use crate::tuning::{GRPC_CALL_TIMEOUT, GRPC_RETRY_BACKOFF};

pub(super) struct Channel {
    endpoints: Vec<String>,
    link: Mutex<Link>,
}

/// The connection of a channel to one member.
struct Link {
    /// The number of the current connection attempt, which selects the endpoint to connect to.
    attempt: usize,
    /// The HTTP/2 request sender, or `None` until the link is connected.
    send: Option<SendRequest<Bytes>>,
}

impl Link {
    fn unconnected(attempt: usize) -> Self {
        Self {
            attempt,
            send: None,
        }
    }
}

impl Channel {
    pub(super) fn new(endpoints: &[String], first: usize) -> Self {
        Self {
            endpoints: endpoints.to_vec(),
            link: Mutex::new(Link::unconnected(first)),
        }
    }

    /// Runs `attempt` with a connection and the head of a call, until a member answers it.
    async fn retry<T>(
        &self,
        path: &str,
        attempt: impl AsyncFn(SendRequest<Bytes>, http::Request<()>) -> Result<T, CallError>,
    ) -> Result<T, String> {
        let started = Instant::now();
        loop {
            let mut link = self.link.lock().await;
            let number = link.attempt;
            let endpoint = &self.endpoints[number % self.endpoints.len()];
            let send = match link.send.clone() {
                Some(send) => Ok(send),
                None => Box::pin(open(endpoint)).await.map(|(send, connection)| {
                    tokio::spawn(connection);
                    link.send.insert(send).clone()
                }),
            };
            drop(link);
            let outcome = match send {
                Ok(send) => attempt(send, request(authority(endpoint), path)?).await,
                Err(why) => Err(CallError::Broken(why)),
            };
            if !matches!(outcome, Err(CallError::Broken(_)))
                || started.elapsed() > GRPC_CALL_TIMEOUT
            {
                return Ok(outcome?);
            }
            tokio::time::sleep(GRPC_RETRY_BACKOFF).await;
            let mut link = self.link.lock().await;
            if link.attempt == number {
                *link = Link::unconnected(number + 1);
            }
        }
    }

    pub(super) async fn call<M: Message + Default>(
        &self,
        path: &str,
        message: &impl Message,
    ) -> Result<M, String> {
        let answer = self.retry(path, async |mut send, head| {
            receive(start(&mut send, &head, framed(message)).map_err(CallError::Broken)?).await
        });
        M::decode(answer.await?).map_err(|error| format!("malformed answer: {error}"))
    }

    /// Sends one message, and returns the bytes of the answers.
    pub(super) async fn stream(
        &self,
        path: &str,
        message: &impl Message,
    ) -> Result<RecvStream, String> {
        let opened = self.retry(path, async |mut send, head| {
            let response = start(&mut send, &head, framed(message)).map_err(CallError::Broken)?;
            response
                .await
                .map_err(|error| CallError::Broken(error.to_string()))
        });
        Ok(opened.await?.into_body())
    }
}
