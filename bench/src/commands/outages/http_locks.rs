//! Clients of the JSON APIs that renew a lock as Patroni, the failover manager for PostgreSQL,
//! does.
//!
//! Such a client moves to the next member if a connection fails or times out. After an error reply
//! it retries at the same member. A program that uses python-etcd directly would see that error.

use itertools::Itertools;
use tokio::time::{Instant, sleep};
use varve_client::http::{HttpClient, HttpError, HttpReply, Method};
use varve_harness::member::node_name;

use super::journal::HarmKind;
use super::scene::{MEMBERS, Scene};
use crate::tuning::{OUTAGE_POLL_INTERVAL, PATRONI_RETRY_TIMEOUT, RENEWAL_INTERVAL};

#[derive(Debug, Clone, Copy)]
enum Api {
    V2,
    V3,
}

pub(super) struct HttpLock {
    api: Api,
    /// The member that the client asks first whenever a fault begins.
    home: usize,
}

impl HttpLock {
    /// Returns a client of each API for each member.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let kinds = [Api::V2, Api::V3].into_iter().cartesian_product(MEMBERS);
        kinds.map(|(api, home)| Self { api, home })
    }

    pub(super) async fn run(self, scene: &Scene<'_>) -> ! {
        let name = format!("{:?} client of {}", self.api, node_name(self.home));
        let mut member = self.home;
        loop {
            if scene.is_calm.get() {
                member = self.home;
            }
            let mut error = None;
            let is_renewed = self.renew(scene, &mut member, &mut error).await;
            if let Some(error) = &error {
                scene.journal.note_harm(HarmKind::HttpError, &name, error);
            }
            if !is_renewed {
                let detail = error.as_deref().unwrap_or("no member has answered");
                scene
                    .journal
                    .note_harm(HarmKind::HttpLockLost, &name, detail);
                scene.await_calm().await;
            }
            sleep(RENEWAL_INTERVAL).await;
        }
    }

    /// Returns whether the lock was renewed in time. `error` receives the last error reply.
    async fn renew(
        &self,
        scene: &Scene<'_>,
        member: &mut usize,
        error: &mut Option<String>,
    ) -> bool {
        let due = Instant::now() + PATRONI_RETRY_TIMEOUT;
        while Instant::now() < due {
            match self.put(&scene.endpoints[*member]).await {
                // Status 404 comes from a release of etcd without `/v2`.
                Ok(reply) if reply.status < 300 || reply.status == 404 => return true,
                Ok(reply) => {
                    let text = String::from_utf8_lossy(&reply.body);
                    *error = Some(format!("{} {}", reply.status, text.trim()));
                }
                Err(_) => *member = (*member + 1) % MEMBERS.len(),
            }
            sleep(OUTAGE_POLL_INTERVAL).await;
        }
        false
    }

    async fn put(&self, endpoint: &str) -> Result<HttpReply, HttpError> {
        let (method, path, body) = match self.api {
            Api::V2 => (Method::PUT, "v2/keys/http-lock?value=x", ""),
            Api::V3 => (Method::POST, "v3/kv/put", r#"{"key":"aHR0cC1sb2Nr"}"#),
        };
        let client = HttpClient::new(PATRONI_RETRY_TIMEOUT / MEMBERS.len() as u32);
        let url = format!("http://{endpoint}/{path}");
        client.send(method, &url, "", body.to_owned()).await
    }
}
