//! The members that the continuous backup polls, one at a time.

use tokio::time::timeout;
use varve_client::{Answer, Client, Snapshot};
use varve_protocol::{SnapshotBase, StatusResponse};

use super::transfer::{Setback, Transfer};
use crate::failure::{CtlError, CtlResult};
use crate::settings::Settings;
use crate::tuning::BACKUP_SILENCE_TIMEOUT;

pub(super) struct Members {
    /// Each endpoint, with a client of its own. Requests go to the first one in the list.
    clients: Vec<(String, Client)>,
    /// Whether the endpoint in use has answered since the backup process switched to it.
    is_connected: bool,
    /// The last completed snapshot stream from the endpoint in use. The next snapshot reuses its connection.
    finished: Option<Snapshot>,
}

impl Members {
    pub(super) fn new(settings: &Settings) -> CtlResult<Self> {
        let mut config = settings.config()?;
        // Extend the timeout, because the first call also connects and logs in.
        config.command_timeout = config.command_timeout.saturating_add(config.dial_timeout);
        let mut clients = Vec::new();
        for endpoint in settings.endpoints.iter().chain(&settings.spare_endpoints) {
            let client = Client::new(std::slice::from_ref(endpoint), config.clone());
            clients.push((endpoint.clone(), client.map_err(CtlError::bad_args)?));
        }
        Ok(Self {
            clients,
            is_connected: false,
            finished: None,
        })
    }

    pub(super) fn count(&self) -> usize {
        self.clients.len()
    }

    pub(super) fn endpoint(&self) -> &str {
        &self.clients[0].0
    }

    pub(super) fn turn_to_next(&mut self) {
        self.clients.rotate_left(1);
        self.is_connected = false;
        self.finished = None;
    }

    /// Returns the member's status after a linearizable read. After that read, the member is behind
    /// the backup only if its cluster was restored, has lost data or was replaced.
    pub(super) async fn status(&mut self) -> Result<Answer<StatusResponse>, Setback> {
        let (endpoint, client) = &self.clients[0];
        if !self.is_connected {
            // The first request is exempt from `BACKUP_SILENCE_TIMEOUT`, because connecting may
            // take long and its own error names the cause, such as an unknown certificate.
            client.hello(endpoint).await?;
            self.is_connected = true;
        }
        let status = timeout(BACKUP_SILENCE_TIMEOUT, async {
            client.get(&[0]).await?;
            client.status(endpoint).await
        });
        let answered = status.await.map_err(|_| Setback::Silence)?;
        Ok(answered?)
    }

    pub(super) async fn full_snapshot(&mut self) -> Result<Transfer, Setback> {
        let (endpoint, client) = &self.clients[0];
        let opened = timeout(client.config().command_timeout, client.snapshot(endpoint)).await;
        Transfer::begin(opened.map_err(|_| Setback::Silence)??).await
    }

    pub(super) async fn changes_since(&mut self, base: SnapshotBase) -> Result<Transfer, Setback> {
        if let Some(finished) = self.finished.take()
            && let Some(snapshot) = finished.reopen_since(base).await
        {
            return Transfer::begin(snapshot).await;
        }
        let (endpoint, client) = &self.clients[0];
        let opening = client.snapshot_since(endpoint, base);
        let opened = timeout(client.config().command_timeout, opening).await;
        Transfer::begin(opened.map_err(|_| Setback::Silence)??).await
    }

    pub(super) fn reuse(&mut self, finished: Snapshot) {
        self.finished = Some(finished);
    }
}
