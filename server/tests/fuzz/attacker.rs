//! The base of all attackers: random choices, the members' addresses and ids, and sending.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use varve_client::tls::{Connector, Stream};
use varve_engine::conformance::Random;
use varve_raft::NodeHandle;

use crate::findings;
use crate::members::{Members, TLS_HOST};

/// Returns the TLS address that corresponds to a plaintext address.
pub(crate) fn with_tls(address: &str) -> String {
    address.replace("127.0.0.1", TLS_HOST)
}

/// Which messages an attacker sends in the name of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forgery {
    /// Only messages that a member can distinguish from honest ones, or that are harmless.
    Evident,
    /// Any message.
    Any,
}

/// A member as everybody can see it: its ids and state are public.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) id: u64,
    pub(crate) client_address: String,
    pub(crate) peer_address: String,
    pub(crate) handle: NodeHandle,
}

impl Target {
    pub(crate) fn peer_url(&self) -> String {
        format!("http://{}", self.peer_address)
    }
}

pub(crate) struct Attacker {
    pub(crate) random: Random,
    pub(crate) forgery: Forgery,
    pub(crate) targets: Vec<Target>,
    pub(crate) number: u64,
    /// A connector with a certificate that the members accept.
    connector: Arc<Connector>,
}

impl Attacker {
    pub(crate) fn new(members: &Members, seed: u64, number: u64, forgery: Forgery) -> Self {
        let targets = members.all.iter().map(|member| Target {
            id: member.handle.member_id(),
            client_address: member.client_address.clone(),
            peer_address: member.peer_address.clone(),
            handle: member.handle.clone(),
        });
        Self {
            random: Random::new(seed ^ number << 32),
            forgery,
            targets: targets.collect(),
            number,
            connector: Arc::clone(&members.connector),
        }
    }

    pub(crate) fn chance(&mut self, percent: usize) -> bool {
        self.random.below(100) < percent
    }

    /// Returns one of `choices`.
    pub(crate) fn one_of<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random.below(choices.len())].clone()
    }

    /// Returns a number below `limit`, biased towards small numbers.
    pub(crate) fn few(&mut self, limit: usize) -> usize {
        let bits = self.random.below(limit.ilog2() as usize + 2);
        self.random.below(limit.min(1 << bits))
    }

    /// Returns a boundary value that may break arithmetic, or an ordinary number.
    pub(crate) fn hostile(&mut self) -> u64 {
        let random = self.random.number();
        let limits = [
            0,
            1,
            2,
            i64::MAX as u64,
            1 << 63,
            u64::MAX - 1,
            u64::MAX,
            random,
        ];
        if self.chance(50) {
            self.one_of(&limits)
        } else {
            self.few(5000) as u64
        }
    }

    pub(crate) fn target(&mut self) -> Target {
        self.targets[self.random.below(self.targets.len())].clone()
    }

    /// Returns the id of a member, or another number.
    pub(crate) fn member_id(&mut self) -> u64 {
        if self.chance(70) {
            self.target().id
        } else {
            self.hostile()
        }
    }

    /// Changes a few bytes, or cuts some off.
    pub(crate) fn damage(&mut self, bytes: &mut Vec<u8>) {
        for _ in 0..self.few(8) {
            let place = self.random.below(bytes.len());
            match bytes.get_mut(place) {
                Some(byte) => *byte = self.one_of(&[0, 1, 0x7f, 0xff, *byte ^ 1, *byte ^ 0x80]),
                None => return,
            }
        }
        if self.chance(20) {
            bytes.truncate(self.random.below(bytes.len()));
        }
    }

    /// Opens a connection, sometimes with TLS, sends `bytes` in large or small pieces, and may read
    /// replies. It may close the connection at any moment.
    pub(crate) async fn send(&mut self, address: &str, bytes: &[u8]) {
        let stream = if self.chance(25) {
            let address = with_tls(address);
            let opening = async {
                let socket = TcpStream::connect(address).await?;
                self.connector.connect(TLS_HOST, socket).await
            };
            opening.await
        } else {
            TcpStream::connect(address).await.map(Stream::Plain)
        };
        if let Ok(stream) = stream {
            self.send_on(stream, bytes).await;
        }
    }

    /// As [`Attacker::send`], on an open connection.
    pub(crate) async fn send_on(&mut self, stream: Stream, bytes: &[u8]) {
        let patience = Duration::from_millis(self.one_of(&[1, 20, 20, 200, 200, 2000]));
        let is_slow = self.chance(10);
        let reads = self.chance(70);
        let ends = self.chance(50);
        findings::note(self.number, &(bytes.len(), patience, is_slow, reads, ends));
        let (mut read, mut write) = tokio::io::split(stream);
        let sending = async {
            for piece in bytes.chunks(if is_slow { 100 } else { 1 << 20 }) {
                if write.write_all(piece).await.is_err() || write.flush().await.is_err() {
                    return;
                }
                if is_slow {
                    sleep(Duration::from_millis(1)).await;
                }
            }
            if ends {
                let _ = write.shutdown().await;
            }
        };
        let receiving = async {
            let mut buffer = vec![0; 64 << 10];
            while reads && !matches!(read.read(&mut buffer).await, Ok(0) | Err(_)) {}
            if !reads {
                sleep(patience).await;
            }
        };
        let _ = timeout(patience, async { tokio::join!(sending, receiving) }).await;
    }
}
