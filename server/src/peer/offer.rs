//! Opens a reverse connection to each other member, in case that member cannot connect to this
//! node.
//!
//! A restarted pod, for example, is in DNS only once it is ready. To use an offered connection, the
//! other member sends its hello, as if it had opened the connection itself. This node then offers
//! the next connection.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use varve_client::tls::Stream;
use varve_protocol::peer::{self, Channel, PeerHello};

use super::handshake::{PeerError, dial, own_hello, read_hello, write};
use super::{PeerPort, TransportState};
use crate::tuning::{OFFER_LIFETIME, OFFER_RETRY_INTERVAL, PEER_TIMEOUT};

impl PeerPort {
    /// Keeps a reverse connection on offer to every other member, until the node stops.
    pub(crate) async fn offer(self: Arc<Self>) {
        self.shared.presence.until_may_call().await;
        let mut changes = self.shared.changes.subscribe();
        let mut tasks = JoinSet::new();
        let mut offers = HashMap::<u64, AbortHandle>::new();
        while let Some(node) = self.shared.node.get() {
            let members = node.members();
            for (_, offer) in offers.extract_if(|id, _| members.get(*id).is_none()) {
                offer.abort();
            }
            while tasks.try_join_next().is_some() {}
            for other in members.members().filter(|it| it.id != node.member_id()) {
                let start = || tasks.spawn(Arc::clone(&self).offer_to(other.id));
                offers.entry(other.id).or_insert_with(start);
            }
            if changes.changed().await.is_err() {
                break;
            }
        }
    }

    async fn offer_to(self: Arc<Self>, to: u64) {
        let mut taken = JoinSet::new();
        loop {
            for url in self.shared.urls_of(to) {
                while let Ok((stream, hello)) = offer_at(&self.shared, to, &url).await {
                    while taken.try_join_next().is_some() {}
                    let port = Arc::clone(&self);
                    taken.spawn(async move {
                        if let Err(error) =
                            port.serve_member(stream, Ok((hello, false)), None).await
                        {
                            port.note(&format!("member {to:x}"), &error);
                        }
                    });
                    // The pause keeps this loop from spinning, whatever answers at the URL.
                    sleep(OFFER_RETRY_INTERVAL / 10).await;
                }
            }
            sleep(OFFER_RETRY_INTERVAL).await;
        }
    }
}

/// Offers a reverse connection, and waits until the member takes it. Fails after
/// [`OFFER_LIFETIME`], because an idle connection can die unnoticed behind a proxy.
async fn offer_at(
    shared: &TransportState,
    to: u64,
    url: &str,
) -> Result<(Stream, PeerHello), PeerError> {
    let dialed = timeout(PEER_TIMEOUT, dial(shared, url)).await;
    let mut stream = dialed.unwrap_or(Err(PeerError::Timeout))?;
    let mut offer = Vec::new();
    peer::encode_offer(&mut offer, &own_hello(shared, to, Channel::Messages));
    write(&mut stream, &offer, PEER_TIMEOUT).await?;
    let taken = timeout(OFFER_LIFETIME, read_hello(&mut stream)).await;
    match taken.unwrap_or(Err(PeerError::Timeout))? {
        (hello, false) if hello.from == to => Ok((stream, hello)),
        _ => Err(PeerError::Other("another member answers".to_owned())),
    }
}
