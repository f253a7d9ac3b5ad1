//! The same few requests at each frontend, with each kind of credential.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::LocalBoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use varve_client::tls::{ClientTls, Connector, TlsFiles};
use varve_client::{Client, ClientConfig, Credentials};
use varve_etcd_api::{RangeRequest, WatchResponse};

use crate::client::Grpc;
use crate::common::certificates::connector;
use crate::common::{PATIENCE, put};
use crate::watch::create;

/// The key that is read and watched, and the value that a watch waits for.
pub(crate) const KEY: &str = "/k";
pub(crate) const LATER: &str = "later";

#[derive(Debug, Clone)]
pub(crate) enum Credential {
    Token(String),
    Password(String, String),
    Certificate(TlsFiles),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Frontend {
    Binary,
    Grpc,
    Json,
    WebSocket,
    V2,
}

pub(crate) const FRONTENDS: [Frontend; 5] = [
    Frontend::Binary,
    Frontend::Grpc,
    Frontend::Json,
    Frontend::WebSocket,
    Frontend::V2,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Write,
    Read,
    LocalRead,
}

trait Io: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// A client of one frontend of one member.
#[derive(Debug, Clone)]
pub(crate) struct Visitor {
    pub(crate) frontend: Frontend,
    pub(crate) credential: Credential,
    /// The address of the member that this client connects to.
    pub(crate) address: String,
}

impl Visitor {
    /// Returns whether the request succeeds.
    pub(crate) async fn may(&self, operation: Operation) -> bool {
        let serializable = operation == Operation::LocalRead;
        let is_write = operation == Operation::Write;
        match self.frontend {
            Frontend::Binary if is_write => put(&self.client(), "/w", "").await.is_ok(),
            Frontend::Binary => {
                let range = varve_types::RangeRequest {
                    serializable,
                    ..varve_types::RangeRequest::new(KEY.as_bytes(), b"")
                };
                self.client().range(&range).await.is_ok()
            }
            Frontend::Grpc if is_write => self.grpc().await.put("/w", "").await.is_ok(),
            Frontend::Grpc => {
                let range = RangeRequest {
                    key: KEY.into(),
                    serializable,
                    ..RangeRequest::default()
                };
                self.grpc()
                    .await
                    .call::<()>("KV/Range", range)
                    .await
                    .is_ok()
            }
            Frontend::Json | Frontend::WebSocket => {
                let (path, body) = if is_write {
                    ("kv/put", r#"{"key":"L3c="}"#.to_owned())
                } else {
                    (
                        "kv/range",
                        format!(r#"{{"key":"L2s=","serializable":{serializable}}}"#),
                    )
                };
                shows(&mut self.call(path, &body).await, &["\"revision\""]).await
            }
            Frontend::V2 => {
                let line = if is_write {
                    "PUT /v2/keys/w?value=1".to_owned()
                } else {
                    format!("GET /v2/keys/k?quorum={}", !serializable)
                };
                shows(&mut self.http(&line, "", b"").await, &["\"action\""]).await
            }
        }
    }

    /// Opens a watch. The returned future yields whether the watch gets [`LATER`] before it is
    /// closed.
    pub(crate) async fn watch(&self) -> LocalBoxFuture<'static, bool> {
        match self.frontend {
            Frontend::Binary => {
                let request = varve_client::WatchRequest::new(KEY.as_bytes(), b"");
                let mut watch = self.client().watch(&request);
                watch.opened().await.unwrap();
                Box::pin(async move {
                    while let Some(Ok(update)) = watch.next().await {
                        if !update.events.is_empty() {
                            return true;
                        }
                    }
                    false
                })
            }
            Frontend::Grpc => {
                let mut call = self.grpc().await.start("Watch/Watch", create(KEY, |_| ()));
                assert!(!call.next::<WatchResponse>().await.unwrap().canceled);
                Box::pin(async move {
                    while let Ok(message) = call.next::<WatchResponse>().await {
                        if message.canceled || !message.events.is_empty() {
                            return !message.canceled;
                        }
                    }
                    false
                })
            }
            Frontend::Json | Frontend::WebSocket => {
                let mut stream = self
                    .call("watch", r#"{"create_request":{"key":"L2s="}}"#)
                    .await;
                assert!(shows(&mut stream, &["\"created\":true}"]).await, "{self:?}");
                Box::pin(
                    async move { shows(&mut stream, &[&STANDARD.encode(LATER), "canceled"]).await },
                )
            }
            Frontend::V2 => {
                let mut stream = self.http("GET /v2/keys/k?wait=true", "", b"").await;
                assert!(shows(&mut stream, &[" 200 OK"]).await, "{self:?}");
                Box::pin(async move { shows(&mut stream, &[LATER, "errorCode"]).await })
            }
        }
    }

    pub(crate) fn client(&self) -> Client {
        // Dozens of visitors connect at once, and a timeout would count as a refusal.
        let mut config = ClientConfig {
            dial_timeout: PATIENCE,
            command_timeout: PATIENCE,
            ..ClientConfig::default()
        };
        let mut endpoint = self.address.clone();
        match &self.credential {
            Credential::Token(token) => config.credentials = Some(Credentials::from_token(token)),
            Credential::Password(name, password) => {
                config.credentials = Some(Credentials::new(name, password));
            }
            Credential::Certificate(files) => {
                config.tls = Some(connector(files.clone()));
                endpoint.insert_str(0, "https://");
            }
        }
        Client::new(&[endpoint], config).unwrap()
    }

    fn authorization(&self) -> Option<String> {
        match &self.credential {
            Credential::Token(token) => Some(token.clone()),
            Credential::Password(name, password) => Some(format!(
                "Basic {}",
                STANDARD.encode(format!("{name}:{password}"))
            )),
            Credential::Certificate(_) => None,
        }
    }

    async fn connect(&self, protocol: &str) -> Box<dyn Io> {
        let socket = TcpStream::connect(&self.address).await.unwrap();
        let Credential::Certificate(files) = &self.credential else {
            return Box::new(socket);
        };
        let connector = Connector::new(ClientTls {
            files: files.clone(),
            protocols: vec![protocol.into()],
            ..ClientTls::default()
        });
        Box::new(
            connector
                .unwrap()
                .connect("127.0.0.1", socket)
                .await
                .unwrap(),
        )
    }

    async fn grpc(&self) -> Grpc {
        let grpc = Grpc::over(self.connect("h2").await).await;
        match self.authorization() {
            Some(value) => grpc.with("token", &value),
            None => grpc,
        }
    }

    /// Begins a call of `/v3`.
    async fn call(&self, path: &str, body: &str) -> Box<dyn Io> {
        if self.frontend == Frontend::Json {
            let length = format!("Content-Length: {}\r\n", body.len());
            return self
                .http(&format!("POST /v3/{path}"), &length, body.as_bytes())
                .await;
        }
        let upgrade = "Upgrade: websocket\r\nConnection: upgrade\r\nSec-WebSocket-Version: 13\r\n\
            Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
        let frame = [
            &[0x81, 0x80 | body.len() as u8, 0, 0, 0, 0],
            body.as_bytes(),
        ]
        .concat();
        self.http(&format!("GET /v3/{path}"), upgrade, &frame).await
    }

    /// Sends a request. Unless it has an `Upgrade` header, the connection is closed after the
    /// reply.
    async fn http(&self, line: &str, headers: &str, body: &[u8]) -> Box<dyn Io> {
        let mut head = format!("{line} HTTP/1.1\r\nHost: {}\r\n{headers}", self.address);
        if let Some(value) = self.authorization() {
            head += &format!("Authorization: {value}\r\n");
        }
        if !headers.contains("Upgrade") {
            head += "Connection: close\r\n";
        }
        let mut stream = self.connect("http/1.1").await;
        stream
            .write_all(&[head.as_bytes(), b"\r\n", body].concat())
            .await
            .unwrap();
        stream.flush().await.unwrap();
        stream
    }
}

/// Reads until one of `texts` arrives or the stream closes. Returns whether `texts[0]` arrived.
async fn shows(stream: &mut Box<dyn Io>, texts: &[&str]) -> bool {
    let mut seen = Vec::new();
    while let Ok(byte) = stream.read_u8().await {
        seen.push(byte);
        if let Some(found) = texts.iter().position(|it| seen.ends_with(it.as_bytes())) {
            return found == 0;
        }
    }
    false
}
