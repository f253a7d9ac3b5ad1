//! The permissions that a request for a v2 key or directory needs.
//!
//! The v2 path `/a` may be a file with the key `/a`, or a directory with the keys that start with
//! `/a/`. So a request needs permission for both, unless it names the directory as `/a/`. As in
//! etcd, the pattern `/a/*` is enough for a request to `/a/`.

use varve_protocol::WireError;
use varve_raft::ReadView;
use varve_types::{ApiError, Check, KeyRange, Need};

use super::node::{below, find};
use super::prefix::{Prefix, Tree};
use crate::service::Guarded;

/// The access to a v2 key or directory that a request needs.
#[derive(Clone, Copy)]
pub(super) struct NodeAccess<'p> {
    pub(super) prefix: &'p Prefix,
    /// The v2 path, without a trailing slash.
    pub(super) path: &'p [u8],
    /// Whether the path in the request had a trailing slash.
    pub(super) names_directory: bool,
    pub(super) is_write: bool,
}

impl<'p> NodeAccess<'p> {
    /// Returns the access that is needed to read a v2 key or directory.
    pub(super) fn to_read(prefix: &'p Prefix, path: &'p [u8]) -> Self {
        Self {
            prefix,
            path,
            names_directory: false,
            is_write: false,
        }
    }

    /// Calls `check` for each permission that the request needs. The reply to a write contains the
    /// previous value, so a write also needs read access.
    pub(super) fn needs(self, check: &mut Check<'_>) -> Result<(), ApiError> {
        let key = self.prefix.key(self.path);
        let (marker, end) = below(&key);
        let may_be_file = !self.path.is_empty() && !self.names_directory;
        let file = may_be_file.then_some(KeyRange::One(&key));
        for range in file.into_iter().chain([KeyRange::Between(&marker, &end)]) {
            check(Need::Read(range))?;
            if self.is_write {
                check(Need::Write(range))?;
            }
        }
        Ok(())
    }

    /// Returns whether the client has this access, according to this member's current permissions.
    pub(super) fn is_allowed(self, client: &Guarded) -> bool {
        client.check_now(&|check| self.needs(check)).is_ok()
    }

    /// Returns a read view for the request. Fails if the client lacks permission. If the path has a
    /// trailing slash but names a file, the client needs permission for that file too.
    pub(super) async fn view(
        self,
        client: &Guarded,
        is_local: bool,
    ) -> Result<ReadView, WireError> {
        let read = client.read(is_local, &|check| self.needs(check)).await?;
        let to_file = Self {
            names_directory: false,
            ..self
        };
        if self.names_directory && !to_file.is_allowed(client) {
            let tree = Tree {
                view: &read.view,
                prefix: self.prefix,
            };
            let node = find(tree, self.path).map_err(|it| client.wire_error(&it, &read.view))?;
            if node.is_some_and(|node| !node.is_dir) {
                return Err(ApiError::PermissionDenied.into());
            }
        }
        Ok(read)
    }
}
