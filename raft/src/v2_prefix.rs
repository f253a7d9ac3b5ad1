//! The key prefix under which the v2 API keeps its keys.
//!
//! The prefix is a record of the store, so that all members agree on it and backups contain it. The
//! leader sets it at cluster version 8. Below that version there is no prefix, and the v2 API shares
//! its keys with the other APIs.

use std::ops::ControlFlow;

use varve_engine::backend::Direction;
use varve_engine::mvcc::{MvccError, View};
use varve_types::{KeyRange, KeyValueRef};

use crate::auth::Auth;

/// The name of the record.
pub const RECORD: &[u8] = b"raft/v2-prefix";

/// The prefix of a new cluster. No path of the v2 API can name a key outside of it.
pub const DEFAULT: &str = "_varve/v2";

/// Returns the prefix, unless none is set yet. The empty prefix shares all keys that start with a
/// slash.
pub fn stored(view: &View) -> Result<Option<Vec<u8>>, MvccError> {
    view.meta(RECORD)
}

/// Returns whether clients may depend on the v2 API without a prefix: it may have written keys, or its
/// users have rights that a prefix would void.
pub fn may_be_used(view: &View, auth: &Auth) -> bool {
    let roles = auth.roles().filter_map(|name| auth.role(name));
    let mut paths = (roles.flatten().map(|right| &right.key)).filter(|key| key.starts_with(b"/"));
    // A right for less than a directory lets the v2 API write a file without the directory's marker.
    let has_rights = paths.any(|path| auth.is_enabled() || !path.ends_with(b"/"));
    has_rights || auth.allows_guests() || has_shared_keys(view)
}

/// Returns whether the v2 API may have written keys without a prefix. Reads up to all keys that start
/// with a slash. A store that cannot be read may have such keys.
fn has_shared_keys(view: &View) -> bool {
    let mut is_found = false;
    let paths = KeyRange::Between(b"/", b"0");
    let scanned = view.scan(paths, 0, Direction::Forward, &mut |kv| {
        is_found = may_be_of_v2(&kv);
        if is_found {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    });
    is_found || scanned.is_err()
}

/// Returns whether a key is the marker of a directory, or a file in the root. The v2 API writes every
/// other file together with the marker of its directory, unless a role forbids that.
fn may_be_of_v2(kv: &KeyValueRef<'_>) -> bool {
    let is_marker = kv.key.ends_with(b"/") && kv.value.is_empty();
    is_marker || !kv.key[1..].contains(&b'/')
}
