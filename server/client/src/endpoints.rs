//! The endpoints of a client, and the connection to each.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;
use tokio::sync::Mutex;

use crate::connection::NodeConnection;
use crate::{ClientConfig, ClientError, Endpoint};

/// An endpoint with its connection, if there is one.
#[derive(Debug)]
pub(crate) struct EndpointSlot {
    endpoint: Endpoint,
    connection: Mutex<Option<Arc<NodeConnection>>>,
}

impl EndpointSlot {
    fn new(endpoint: Endpoint) -> Arc<Self> {
        let connection = Mutex::default();
        Arc::new(Self {
            endpoint,
            connection,
        })
    }

    /// Returns the endpoint as the application wrote it.
    pub(crate) fn text(&self) -> &str {
        self.endpoint.text()
    }

    /// Returns the open connection, or opens one.
    pub(crate) async fn connection(
        &self,
        config: &ClientConfig,
    ) -> Result<Arc<NodeConnection>, ClientError> {
        let mut connection = self.connection.lock().await;
        if let Some(open) = connection.as_ref().filter(|open| open.is_open()) {
            return Ok(Arc::clone(open));
        }
        let opened = Arc::new(dial(&self.endpoint, config).await?);
        *connection = Some(Arc::clone(&opened));
        Ok(opened)
    }
}

pub(crate) async fn dial(
    endpoint: &Endpoint,
    config: &ClientConfig,
) -> Result<NodeConnection, ClientError> {
    let opened = NodeConnection::open(endpoint, config).await;
    let connection = opened.map_err(|error| ClientError::Unreachable {
        endpoint: endpoint.text().to_owned(),
        reason: error.to_string(),
    })?;
    if let Some(credentials) = &config.credentials {
        credentials.log_in(&connection).await?;
    }
    Ok(connection)
}

/// The endpoints of a client. One of them is in use. There is always at least one.
#[derive(Debug)]
pub(crate) struct Endpoints {
    /// The endpoints that the application gave.
    given: Vec<Arc<EndpointSlot>>,
    /// The endpoints that the client tries, in this order.
    list: RwLock<Arc<[Arc<EndpointSlot>]>>,
    current: AtomicUsize,
}

impl Endpoints {
    /// Creates the endpoint list. Returns `None` if `given` is empty.
    pub(crate) fn new(given: Vec<Endpoint>) -> Option<Self> {
        let given: Vec<_> = given.into_iter().map(EndpointSlot::new).collect();
        (!given.is_empty()).then(|| Self {
            list: RwLock::new(given.clone().into()),
            given,
            current: AtomicUsize::new(0),
        })
    }

    fn list(&self) -> Arc<[Arc<EndpointSlot>]> {
        Arc::clone(&self.list.read())
    }

    /// Returns the endpoints as they were written.
    pub(crate) fn texts(&self) -> Vec<String> {
        let list = self.list();
        list.iter().map(|slot| slot.text().to_owned()).collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.list().len()
    }

    /// Returns the endpoint in use, and its index for [`Endpoints::leave`].
    pub(crate) fn current(&self) -> (usize, Arc<EndpointSlot>) {
        let list = self.list();
        let index = self.current.load(Ordering::Relaxed);
        // A refresh may have shortened the list since the index was stored.
        (index, Arc::clone(&list[index % list.len()]))
    }

    /// Switches to the next endpoint, unless another call has done so already.
    pub(crate) fn leave(&self, index: usize) {
        let next = (index + 1) % self.count();
        // Fails if another call has already switched away from this endpoint.
        let _ = self
            .current
            .compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    pub(crate) fn find(&self, wanted: &Endpoint) -> Option<Arc<EndpointSlot>> {
        let list = self.list();
        let mut list = list.iter();
        list.find(|slot| slot.endpoint.address() == wanted.address())
            .map(Arc::clone)
    }

    /// Returns whether all endpoints that the application gave use TLS.
    pub(crate) fn requires_tls(&self, config: &ClientConfig) -> bool {
        let mut given = self.given.iter();
        given.all(|slot| slot.endpoint.uses_tls(config))
    }

    /// Replaces the list by the client URLs that the members publish. The configured endpoints stay
    /// at the end of the list, because some clients cannot reach the published URLs.
    pub(crate) fn replace(&self, published: Vec<Endpoint>) {
        // Skip published Unix sockets, which work only on the member's machine, unless the
        // application configured a Unix socket itself.
        let is_unix = |one: &Endpoint| crate::socket::is_unix(one.address());
        let is_local = self.given.iter().any(|slot| is_unix(&slot.endpoint));
        let published = published
            .into_iter()
            .filter(|one| is_local || !is_unix(one));
        let published =
            published.map(|one| self.find(&one).unwrap_or_else(|| EndpointSlot::new(one)));
        let mut list = Vec::<Arc<EndpointSlot>>::new();
        for slot in published.chain(self.given.iter().map(Arc::clone)) {
            let address = slot.endpoint.address();
            if list.iter().all(|other| other.endpoint.address() != address) {
                list.push(slot);
            }
        }
        let (_, current) = self.current();
        let place = list.iter().position(|slot| Arc::ptr_eq(slot, &current));
        *self.list.write() = list.into();
        self.current.store(place.unwrap_or(0), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(list: &[&str]) -> Vec<Endpoint> {
        let parsed = list.iter().map(|text| Endpoint::parse(text));
        parsed.collect::<Result<_, _>>().unwrap()
    }

    #[test]
    fn refreshing_the_endpoint_list_keeps_the_current_endpoint() {
        let endpoints = Endpoints::new(parse(&["a:1", "b:1"])).unwrap();
        endpoints.leave(0);
        endpoints.replace(parse(&["http://c:1", "http://b:1"]));
        assert_eq!(endpoints.texts(), ["http://c:1", "b:1", "a:1"]);
        assert_eq!(endpoints.current().1.text(), "b:1");
        endpoints.replace(parse(&["http://d:1"]));
        assert_eq!(endpoints.texts(), ["http://d:1", "a:1", "b:1"]);
        assert_eq!(endpoints.current().1.text(), "b:1");
        assert!(Endpoints::new(Vec::new()).is_none());
    }
}
