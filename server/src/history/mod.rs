//! Readers of the store's history that outlast a single request: watches and paginated range reads.

pub(crate) mod paging;
pub(crate) mod watch;
