//! Lists the versions of a key.

use std::ops::ControlFlow;

use varve_types::KeyValueRef;

use super::LATEST;
use super::entries::key_value;
use super::error::{MvccError, Result};
use super::history::{older_version, version_at};
use super::keys::Revision;
use super::view::View;

/// Called with the revision of each version, and with the key as it was then, or `None` for a
/// deletion. It ends the list by returning `Break`.
pub type KeyVersionVisitor<'v> =
    dyn FnMut(Revision, Option<KeyValueRef<'_>>) -> ControlFlow<()> + 'v;

impl View {
    /// Calls `visit` for the versions of `key` that were written before `before`, newest first.
    /// The last one is the version that can be read at the compacted revision.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn versions(
        &self,
        key: &[u8],
        before: Revision,
        visit: &mut KeyVersionVisitor<'_>,
    ) -> Result<()> {
        let read = self.read();
        let compacted = self.compacted();
        let newest = before.previous();
        if newest.main < compacted {
            return Ok(());
        }
        let mut next = version_at(read, key, newest, true)?;
        while let Some(version) = next {
            let record = version.record();
            let record = record.ok_or_else(|| MvccError::damaged(LATEST, key, "not a record"))?;
            let is_last = record.modified.main <= compacted;
            if is_last && !record.live {
                break; // compacted, although it may not be removed yet
            }
            let kv = record.live.then(|| key_value(key, &record));
            if visit(record.modified, kv).is_break() || is_last {
                break;
            }
            next = older_version(read, key, &record, record.modified.previous(), true)?;
        }
        Ok(())
    }
}
