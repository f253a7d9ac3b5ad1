//! How long the kernel may cache the answers of the file system.

use std::time::Duration;

/// How long the kernel may cache directory entries. It can be long, because only the kernel changes them.
pub(crate) const NAME_TTL: Duration = Duration::from_secs(3600);

/// How long the kernel may cache file attributes: not at all. It must ask for lengths and blocks each
/// time.
pub(crate) const ATTRIBUTE_TTL: Duration = Duration::ZERO;
