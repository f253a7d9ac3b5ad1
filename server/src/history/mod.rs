//! Readers of the store's history that outlast a single request: watches and paginated range reads.

pub(crate) mod paging;
#[cfg(test)]
mod testing;
pub(crate) mod watch;
