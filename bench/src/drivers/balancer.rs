//! A client of several members. It spreads its calls over them as gRPC's policy `round_robin` does, or stays
//! with one until that fails.
//!
//! # Invariants
//! 1. A connection is used for new calls once the server's SETTINGS frame has arrived, and until it
//!    gets a GOAWAY or closes. Then a new one is opened, and the old one still carries the answers
//!    to its calls.
//! 2. A call is sent again only as [`Repeats`] allows.

use std::cell::Cell;
use std::future::poll_fn;
use std::mem::take;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::{ResponseFuture, SendRequest};
use http::Response;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use varve_harness::http::authority;
use varve_harness::{Error, Result};

use super::etcd::{self, Answer, CallError, Http2};
use crate::tuning::{
    CONNECT_TIMEOUT, FAILOVER_CALL_TIMEOUT, GRPC_CALL_TIMEOUT, GRPC_RETRY_BACKOFF,
    RECONNECT_BACKOFF,
};

/// The metadata of etcd's Go client. It tells Varve that the client resumes a watch that is closed.
const GO_CLIENT: (&str, &str) = ("client-api-version", "3.5");

/// For each endpoint, its connection if that connection is ready for calls.
type ReadyConnections = Vec<Option<SendRequest<Bytes>>>;

/// The retry policy: which failed calls a client sends again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeats {
    None,
    /// Retry once a call whose stream id is above the last stream id of a GOAWAY.
    Refused,
    /// Retry each call whose connection breaks, until its deadline. The call may take effect twice.
    Broken,
}

pub(crate) struct Balancer {
    pub(crate) repeats: Repeats,
    endpoints: Vec<String>,
    ready: watch::Sender<ReadyConnections>,
    /// The index of the next endpoint in round-robin order.
    next: Cell<usize>,
    /// The tasks that drive the connections. Dropping them closes the connections.
    tasks: JoinSet<()>,
}

impl Balancer {
    fn new(endpoints: &[String], repeats: Repeats) -> Self {
        Self {
            repeats,
            endpoints: endpoints.to_vec(),
            ready: watch::Sender::new(vec![None; endpoints.len()]),
            next: Cell::new(0),
            tasks: JoinSet::new(),
        }
    }

    /// Returns a client with one connection, which begins at endpoint `first`. When the connection
    /// breaks, the client fails over to the next endpoint, and retries its calls there.
    pub(crate) fn failing_over(endpoints: &[String], first: usize) -> Self {
        let mut balancer = Self::new(endpoints, Repeats::Broken);
        let mut route: Vec<_> = endpoints.iter().cloned().enumerate().collect();
        route.rotate_left(first % endpoints.len());
        let task = keep_connected(route, balancer.ready.clone());
        balancer.tasks.spawn(task);
        balancer
    }

    /// Returns a client with a connection to each endpoint, once all are ready.
    pub(crate) async fn connect(endpoints: &[String]) -> Result<Self> {
        let mut balancer = Self::new(endpoints, Repeats::None);
        let mut ready = balancer.ready.subscribe();
        for (index, endpoint) in endpoints.iter().enumerate() {
            let task = keep_connected(vec![(index, endpoint.clone())], balancer.ready.clone());
            balancer.tasks.spawn(task);
            let is_ready = ready.wait_for(|all| all[index].is_some());
            if timeout(CONNECT_TIMEOUT, is_ready).await.is_err() {
                let what = format!("takes no calls over gRPC within {CONNECT_TIMEOUT:?}");
                return Err(Error::failed(endpoint, what));
            }
        }
        Ok(balancer)
    }

    /// Makes a call with a deadline. Returns the index of the last endpoint that got it, if any did,
    /// and the answer.
    pub(crate) async fn call(&self, path: &str, message: Bytes) -> (Option<usize>, Answer) {
        self.attempt(path, message, None).await
    }

    /// Makes a call and sends its deadline to the server, as Go's client does.
    pub(crate) async fn call_within(
        &self,
        deadline: Duration,
        path: &str,
        message: Bytes,
    ) -> Answer {
        self.attempt(path, message, Some(deadline)).await.1
    }

    async fn attempt(
        &self,
        path: &str,
        message: Bytes,
        deadline: Option<Duration>,
    ) -> (Option<usize>, Answer) {
        let usual = match self.repeats {
            Repeats::Broken => GRPC_CALL_TIMEOUT,
            Repeats::None | Repeats::Refused => FAILOVER_CALL_TIMEOUT,
        };
        let due = Instant::now() + deadline.unwrap_or(usual);
        let mut member = None;
        let attempts = async {
            let mut may_repeat = self.repeats == Repeats::Refused;
            loop {
                let (index, send) = self.pick().await;
                member = Some(index);
                let left = deadline.map(|_| format!("{}m", (due - Instant::now()).as_millis()));
                let timeout = left.as_deref().map(|left| ("grpc-timeout", left));
                let answer =
                    match self.start(index, send, path, message.clone(), timeout.as_slice()) {
                        Ok(response) => match response.await {
                            Err(error) if is_refused(&error) && take(&mut may_repeat) => continue,
                            Err(error) => Err(etcd::broken(error)),
                            Ok(head) => etcd::receive_rest(head).await,
                        },
                        Err(why) => Err(CallError::Broken(why)),
                    };
                match answer {
                    Err(CallError::Broken(_)) if self.repeats == Repeats::Broken => {
                        sleep(GRPC_RETRY_BACKOFF).await;
                    }
                    answer => return answer,
                }
            }
        };
        let answer = timeout_at(due, attempts).await;
        let too_late = |_| Err(CallError::Status("deadline exceeded".into()));
        (member, answer.unwrap_or_else(too_late))
    }

    /// Starts a streaming call with one message and no deadline. Returns the response stream, or
    /// `None` if the call fails and the retry policy does not repeat it.
    pub(crate) async fn stream(&self, path: &str, message: Bytes) -> Option<RecvStream> {
        let response = self.stream_with(&[], path, message).await?;
        Some(response.into_body())
    }

    /// Like [`Balancer::stream`], but sends `metadata`, and returns the response with its headers.
    pub(crate) async fn stream_with(
        &self,
        metadata: &[(&'static str, &str)],
        path: &str,
        message: Bytes,
    ) -> Option<Response<RecvStream>> {
        let metadata = [metadata, &[GO_CLIENT]].concat();
        loop {
            let (index, send) = self.pick().await;
            if let Ok(response) = self.start(index, send, path, message.clone(), &metadata)
                && let Ok(response) = response.await
            {
                return Some(response);
            } else if self.repeats != Repeats::Broken {
                return None;
            }
            sleep(GRPC_RETRY_BACKOFF).await;
        }
    }

    fn start(
        &self,
        index: usize,
        mut send: SendRequest<Bytes>,
        path: &str,
        message: Bytes,
        metadata: &[(&'static str, &str)],
    ) -> std::result::Result<ResponseFuture, String> {
        let mut head = etcd::request(authority(&self.endpoints[index]), path)?;
        for (name, value) in metadata {
            let value = value.parse().expect("metadata is valid in a header");
            head.headers_mut().insert(*name, value);
        }
        etcd::start(&mut send, &head, message)
    }

    /// Returns the next connection that is ready, with its index. Waits if there is none.
    async fn pick(&self) -> (usize, SendRequest<Bytes>) {
        let count = self.endpoints.len();
        let mut ready = self.ready.subscribe();
        loop {
            let mut turns = (0..count).map(|step| (self.next.get() + step) % count);
            let found = turns.find_map(|index| Some((index, ready.borrow()[index].clone()?)));
            if let Some((index, send)) = found {
                self.next.set(index + 1);
                return (index, send);
            }
            ready.changed().await.expect("`self` has a sender");
        }
    }
}

/// Returns whether a call failed because its stream id is above the last stream id of a GOAWAY.
fn is_refused(error: &h2::Error) -> bool {
    error.is_go_away() && error.is_remote()
}

/// Makes one call on a new connection, after the server's settings have arrived. It has no deadline.
pub(crate) async fn call_once(endpoint: &str, path: &str, message: Bytes) -> Answer {
    let (mut send, mut connection) = etcd::open(endpoint).await.map_err(CallError::Broken)?;
    if !takes_calls_until(&send, &mut connection, etcd::has_settings).await {
        return Err(CallError::Broken("the connection takes no calls".into()));
    }
    let head = etcd::request(authority(endpoint), path).map_err(CallError::Broken)?;
    let response = etcd::start(&mut send, &head, message).map_err(CallError::Broken)?;
    let mut carrier = JoinSet::new();
    carrier.spawn(connection);
    etcd::receive(response).await
}

/// Keeps one connection open, and moves to the next endpoint of `route` whenever it closes.
/// Publishes each connection under its endpoint's index while it is ready for calls.
async fn keep_connected(route: Vec<(usize, String)>, ready: watch::Sender<ReadyConnections>) {
    let mut draining = JoinSet::new();
    for (index, endpoint) in route.into_iter().cycle() {
        if let Ok((send, mut connection)) = etcd::open(&endpoint).await
            && takes_calls_until(&send, &mut connection, etcd::has_settings).await
        {
            ready.send_modify(|all| all[index] = Some(send.clone()));
            takes_calls_until(&send, &mut connection, |_| false).await;
            ready.send_modify(|all| all[index] = None);
            while draining.try_join_next().is_some() {}
            draining.spawn(connection);
        } else {
            sleep(RECONNECT_BACKOFF).await;
        }
    }
}

/// Drives a connection until `is_done`. Returns false if a GOAWAY arrives or the connection closes
/// first.
async fn takes_calls_until(
    send: &SendRequest<Bytes>,
    connection: &mut Http2,
    is_done: fn(&SendRequest<Bytes>) -> bool,
) -> bool {
    let mut send = send.clone();
    let outcome = poll_fn(|context| {
        let has_ended = connection.as_mut().poll(context).is_ready();
        if has_ended || matches!(send.poll_ready(context), Poll::Ready(Err(_))) {
            return Poll::Ready(false);
        }
        if is_done(&send) {
            return Poll::Ready(true);
        }
        Poll::Pending
    });
    outcome.await
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    const EMPTY_MESSAGE: Bytes = Bytes::from_static(&[0; 5]);

    async fn listen() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        (listener, endpoint)
    }

    /// Starts a server that answers each call of one connection.
    async fn healthy() -> String {
        let (listener, endpoint) = listen().await;
        tokio::spawn(async move {
            let socket = listener.accept().await.unwrap().0;
            let mut connection = h2::server::handshake(socket).await.unwrap();
            while let Some(Ok((_, mut respond))) = connection.accept().await {
                let head = Response::builder().header("grpc-status", "0");
                let body = respond.send_response(head.body(()).unwrap(), false);
                body.unwrap().send_data(EMPTY_MESSAGE, true).unwrap();
            }
        });
        endpoint
    }

    async fn skip_to_first_call(socket: &mut TcpStream) {
        socket.read_exact(&mut [0; 24]).await.unwrap();
        loop {
            let length_and_type = socket.read_u32().await.unwrap();
            let rest = 5 + (length_and_type >> 8) as usize;
            socket.read_exact(&mut vec![0; rest]).await.unwrap();
            if length_and_type as u8 == 1 {
                return;
            }
        }
    }

    /// Starts a server that answers its first call with a GOAWAY and closes that connection. On the
    /// next connection it sends no HTTP/2 settings. The server's task returns that second
    /// connection.
    async fn leaving(last_stream: u8) -> (String, tokio::task::JoinHandle<TcpStream>) {
        let (listener, endpoint) = listen().await;
        let task = tokio::spawn(async move {
            let mut socket = listener.accept().await.unwrap().0;
            let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
            socket.write_all(&settings).await.unwrap();
            skip_to_first_call(&mut socket).await;
            let go_away = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_stream, 0, 0, 0, 0];
            socket.write_all(&go_away).await.unwrap();
            socket.shutdown().await.unwrap();
            let _ = socket.read_to_end(&mut Vec::new()).await;
            listener.accept().await.unwrap().0
        });
        (endpoint, task)
    }

    #[tokio::test]
    async fn calls_follow_the_retry_policy_and_avoid_a_connection_still_in_its_handshake() {
        for (repeats, last_stream, first) in [
            (Repeats::Refused, 0, (Some(1), true)),
            (Repeats::Refused, 1, (Some(0), false)),
            (Repeats::None, 0, (Some(0), false)),
            (Repeats::Broken, 1, (Some(1), true)),
        ] {
            let (endpoint, reconnected) = leaving(last_stream).await;
            let endpoints = [endpoint, healthy().await];
            let mut client = Balancer::connect(&endpoints).await.unwrap();
            client.repeats = repeats;
            let call = async || {
                let (member, answer) = client.call(etcd::PUT, EMPTY_MESSAGE).await;
                (member, answer.is_ok())
            };
            assert_eq!(call().await, first);
            let _silent = reconnected.await.unwrap();
            for _ in 0..4 {
                assert_eq!(call().await, (Some(1), true));
            }
        }
    }

    #[tokio::test]
    async fn a_client_with_one_connection_retries_at_the_next_member_when_that_connection_closes() {
        let endpoints = [healthy().await, leaving(1).await.0];
        let client = Balancer::failing_over(&endpoints, 1);
        let (member, answer) = client.call(etcd::PUT, EMPTY_MESSAGE).await;
        assert_eq!((member, answer.is_ok()), (Some(0), true));
    }
}
