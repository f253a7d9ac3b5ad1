//! Chooses the endpoint for a connection.
//!
//! Invariant: a client's connection is closed only after connecting to every endpoint has failed.
//! Endpoints that have failed before come last.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use varve_client::socket;

use crate::tuning::GATEWAY_DIAL_TIMEOUT;

/// An endpoint, with the priority and weight of its SRV record.
#[derive(Debug, Default)]
pub(super) struct Route {
    pub(super) address: String,
    pub(super) priority: u16,
    pub(super) weight: u16,
}

#[derive(Debug, Clone, Default)]
struct RouteState {
    is_down: bool,
    /// The route's credit in the weighted round-robin. It grows while other routes are chosen, and the route
    /// with the most is next.
    credit: i64,
}

pub(super) struct Balancer {
    routes: Vec<Route>,
    states: Mutex<Vec<RouteState>>,
}

impl Balancer {
    pub(super) fn new(routes: Vec<Route>) -> Self {
        let states = Mutex::new(vec![RouteState::default(); routes.len()]);
        Self { routes, states }
    }

    /// Connects to an endpoint. Returns `None` if all fail.
    pub(super) async fn connect(&self) -> Option<TcpStream> {
        let mut untried: Vec<_> = (0..self.routes.len()).collect();
        loop {
            let index = self.pick(&untried)?;
            if let Some(socket) = self.dial(index).await {
                return Some(socket);
            }
            untried.retain(|other| *other != index);
        }
    }

    /// Probes the failed endpoints periodically, so that a recovered endpoint is detected without
    /// delaying a client.
    pub(super) async fn recheck(self: Arc<Self>, interval: Duration) {
        loop {
            sleep(interval).await;
            for index in 0..self.routes.len() {
                if self.states.lock()[index].is_down {
                    self.dial(index).await;
                }
            }
        }
    }

    /// Chooses among the `candidates` with the best priority by smooth weighted round-robin.
    fn pick(&self, candidates: &[usize]) -> Option<usize> {
        let mut states = self.states.lock();
        let rank = |index: &usize| (states[*index].is_down, self.routes[*index].priority);
        let best_rank = candidates.iter().map(rank).min()?;
        let mut best = candidates.to_vec();
        best.retain(|index| rank(index) == best_rank);
        let mut total = 0;
        for &index in &best {
            // An endpoint with weight 0 gets a very small share if other endpoints have a weight.
            let share = (100 * i64::from(self.routes[index].weight)).max(1);
            states[index].credit += share;
            total += share;
        }
        let chosen = *best.iter().min_by_key(|index| -states[**index].credit)?;
        states[chosen].credit -= total;
        Some(chosen)
    }

    /// Connects to one endpoint, and notes whether it is down.
    async fn dial(&self, index: usize) -> Option<TcpStream> {
        let address = &self.routes[index].address;
        let dialed = timeout(GATEWAY_DIAL_TIMEOUT, socket::connect(address)).await;
        let dialed = dialed.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let was_down = std::mem::replace(&mut self.states.lock()[index].is_down, dialed.is_err());
        match &dialed {
            Ok(_) if was_down => tracing::info!("reactivated endpoint {address}"),
            Err(error) if !was_down => tracing::warn!("deactivated endpoint {address}: {error}"),
            _ => {}
        }
        dialed.ok()
    }
}
