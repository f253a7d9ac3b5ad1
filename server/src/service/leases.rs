//! Leases and their keys.

use std::ops::ControlFlow;

use varve_engine::mvcc::View;
use varve_protocol::WireError;
use varve_types::{ApiError, Need};

use super::Guarded;

impl Guarded {
    /// Returns the ids of the leases whose keys the client may all read.
    pub(crate) fn readable_leases(&self, view: &View) -> Result<Vec<i64>, WireError> {
        let auth = self.auth();
        let may = |need: Need<'_>| match self.check(auth.as_deref(), view, &|check| check(need)) {
            Err(error) if error.api() == Some(ApiError::PermissionDenied) => Ok(false),
            checked => checked.map(|()| true),
        };
        let is_root = may(Need::Root)?;
        let leases = view.leases();
        let mut ids = Vec::new();
        for lease in leases.map_err(|error| self.wire_error(&error, view))? {
            // Those with a time to live of 0 have ended.
            if lease.ttl != Some(0) && (is_root || may(Need::ReadLease(lease.id))?) {
                ids.push(lease.id);
            }
        }
        Ok(ids)
    }
}

/// Returns the keys of a lease, if they fit into a reply of `max_bytes`.
pub(crate) fn lease_keys(view: &View, id: i64, max_bytes: usize) -> Result<Vec<Vec<u8>>, ApiError> {
    let (mut keys, mut bytes) = (Vec::new(), 0);
    let found = view.lease_keys(id, &mut |key| {
        bytes += size_of::<Vec<u8>>() + key.len();
        if bytes > max_bytes {
            return ControlFlow::Break(());
        }
        keys.push(key.to_vec());
        ControlFlow::Continue(())
    });
    match found {
        Ok(()) if bytes > max_bytes => Err(ApiError::RequestTooLarge),
        Ok(()) => Ok(keys),
        Err(error) => {
            tracing::error!("cannot read the keys of a lease: {error}");
            Err(ApiError::Corrupt)
        }
    }
}
