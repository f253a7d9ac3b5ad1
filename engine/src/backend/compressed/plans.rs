//! Searches for the bases of upcoming puts on all cores, so that the single writer does not limit
//! the write throughput.
//!
//! The writer announces some puts, and waits while a pool of threads runs a [`Search`] for each. These threads read only
//! the index and the cache of bases. The writer then completes each search when its put arrives.
//!
//! Invariants:
//! 1. A plan is only a hint. It is used only for a value that ends with the announced bytes, and only if the store
//!    still has its base.
//! 2. The threads change nothing but their own plans, so their number and schedule do not affect the result.

use std::collections::VecDeque;
use std::process;
use std::sync::LazyLock;
use std::thread::available_parallelism;

use rayon_core::{ThreadPool, ThreadPoolBuilder};

use super::bases::{BaseCache, BaseId};
use super::encoder::{Request, Search};
use super::similarity::Index;
use crate::tuning::{MAX_ENCODER_THREADS, MIN_PARALLEL_BYTES};

/// The threads that all stores of the process share, and the id of the process that started them.
static POOL: LazyLock<Option<(ThreadPool, u32)>> = LazyLock::new(|| {
    let cores = available_parallelism().map_or(1, usize::from);
    if cores == 1 {
        return None;
    }
    let pool = ThreadPoolBuilder::new()
        .num_threads(cores.min(MAX_ENCODER_THREADS))
        .thread_name(|number| format!("varve-encode-{number}"))
        .build()
        .inspect_err(|error| tracing::warn!("only one thread will compute deltas: {error}"));
    Some((pool.ok()?, process::id()))
});

/// Returns the pool, unless there is none or the caller must not wait for it.
fn pool() -> Option<&'static ThreadPool> {
    // A worker of another pool would run that pool's jobs while it waits, with the store locked.
    if rayon_core::current_thread_index().is_some() {
        return None;
    }
    // A forked child inherits the pool without its threads.
    let (pool, owner) = POOL.as_ref()?;
    (*owner == process::id()).then_some(pool)
}

/// An announced put, with the search for its base that ran in advance.
pub(super) struct Plan {
    key: Vec<u8>,
    /// The suffix of the value that will be put. A revisioned store prepends a record header to it.
    pub(super) value: Vec<u8>,
    pub(super) search: Search,
}

/// A put that will probably come, and the base of the value that it replaces.
pub(super) struct Expected<'v> {
    pub(super) key: &'v [u8],
    pub(super) value: &'v [u8],
    pub(super) former: Option<BaseId>,
}

impl Expected<'_> {
    fn plan(&self, index: &Index, cache: &BaseCache) -> Plan {
        let request = Request {
            value: self.value,
            head: 0,
            former: self.former,
        };
        let mut search = Search::default();
        search.run(&request, index, &|id| cache.peek(id));
        Plan {
            key: self.key.to_vec(),
            value: self.value.to_vec(),
            search,
        }
    }
}

/// The plans for the next puts, in their order.
#[derive(Default)]
pub(super) struct Plans(VecDeque<Plan>);

impl Plans {
    pub(super) fn new(puts: &[Expected<'_>], index: &Index, cache: &BaseCache) -> Self {
        let bytes: usize = puts.iter().map(|put| put.value.len()).sum();
        let Some(pool) = (bytes >= MIN_PARALLEL_BYTES).then(pool).flatten() else {
            return Self(puts.iter().map(|put| put.plan(index, cache)).collect());
        };
        let mut plans = Vec::from_iter(puts.iter().map(|_| None));
        pool.scope(|scope| {
            for (put, plan) in puts.iter().zip(&mut plans) {
                scope.spawn(move |_| *plan = Some(put.plan(index, cache)));
            }
        });
        Self(plans.into_iter().flatten().collect())
    }

    /// Returns the plan for a put, if there is one. Drops the earlier plans, whose puts did not come.
    pub(super) fn take(&mut self, key: &[u8], value: &[u8]) -> Option<Plan> {
        let fits = |plan: &Plan| plan.key == key && value.ends_with(&plan.value);
        let position = self.0.iter().position(fits)?;
        self.0.drain(..=position).next_back()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_of_another_rayon_pool_does_not_use_the_thread_pool_that_computes_deltas() {
        let other = ThreadPoolBuilder::new().num_threads(1).build().unwrap();
        assert!(other.install(|| pool().is_none()));
    }
}
