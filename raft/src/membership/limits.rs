//! Limits of a membership.
//!
//! A member names its peer URLs when it connects to another one, and every marker in the log holds
//! the whole membership. These limits ensure that the handshake message and the marker record never
//! exceed their maximum sizes. All members enforce the same limits.

use varve_engine::wal::FIRST_MAX_PAYLOAD_BYTES;
use varve_types::ApiError;

use crate::membership::MAX_REMOVED;

/// Maximum number of members of a cluster.
pub(crate) const MAX_MEMBERS: usize = 64;
/// Limit on active alarms. Once it is reached, new alarms for unknown member ids are refused, but others are
/// not.
pub(crate) const MAX_ALARMS: usize = 100;
/// Maximum bytes of a member's name.
pub const MAX_NAME_BYTES: usize = 256;
/// Maximum bytes of a member's peer URLs together, each with `URL_OVERHEAD`. The same limit holds for its
/// client URLs.
pub const MAX_URL_BYTES: usize = 2048;
/// Bytes charged for each URL on top of its length when a member's URLs are checked against
/// `MAX_URL_BYTES`.
const URL_OVERHEAD: usize = 4;

/// Upper bound, in bytes, of the fixed-size fields of one encoded member, or of a log marker record. Used to
/// assert that the largest membership fits in one log record.
const REST_BYTES: usize = 64;

const _: () = {
    let member = MAX_NAME_BYTES + 2 * MAX_URL_BYTES + REST_BYTES;
    assert!(
        MAX_MEMBERS * member + 8 * (MAX_REMOVED + 2 * MAX_ALARMS) + REST_BYTES
            <= FIRST_MAX_PAYLOAD_BYTES
    );
};

/// Returns the longest prefix of a member's URL list that is within the size limit.
pub fn fitting_urls(urls: &[String]) -> &[String] {
    let mut bytes = 0;
    let fits = |url: &&String| {
        bytes += url.len() + URL_OVERHEAD;
        bytes <= MAX_URL_BYTES
    };
    let count = urls.iter().take_while(fits).count();
    &urls[..count]
}

/// Fails if a member's URLs or its name are too long.
pub(crate) fn check(name: &str, urls: &[String]) -> Result<(), ApiError> {
    let fits = name.len() <= MAX_NAME_BYTES && fitting_urls(urls).len() == urls.len();
    fits.then_some(()).ok_or(ApiError::MemberBadUrls)
}
