//! The extra write options of the `/v2` API. A v2 node is stored as a key, and v2 directories are
//! keys that end with a slash.

use crate::ApiError;
use crate::codec::{DecodeError, Reader, put_i64};
use crate::fields::byte_enums;

/// Number of decimal digits of the revision that ends an automatically numbered key (an in-order key of
/// etcd's v2 API).
pub const IN_ORDER_DIGITS: usize = 20;

byte_enums! {
    /// Why a key changed, as the events of `/v2` report it.
    #[derive(Default)]
    Action {
        /// The key was set or deleted.
        #[default]
        Plain = 0,
        /// The key was created by a request that required it to be absent.
        Create = 1,
        /// The key was updated by a request that required it to exist.
        Update = 2,
        /// The key was written or deleted after a comparison.
        Compare = 3,
        /// The key's lease has expired or was revoked.
        Expire = 4,
        /// The change is not reported to `/v2` watchers by itself. Either only the time to live
        /// changed, or the change is a side effect of a change to another key: for example, a
        /// parent directory was created implicitly, or the key was deleted with its directory.
        Silent = 5,
    }
}

/// The extra options of a put through the `/v2` API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NodePut {
    /// The action that events of etcd's v2 API report for this put.
    pub action: Action,
    /// Whether the key counts as newly created even if it exists: its create revision becomes that of this
    /// put.
    pub is_new: bool,
    /// Whether the key is numbered automatically: this put's revision replaces a placeholder of
    /// [`IN_ORDER_DIGITS`] zeros at the end of the key, or before its trailing slash.
    pub in_order: bool,
    /// The key's time to live in seconds, or 0 for none; an expiring directory (a key with a
    /// trailing slash) takes its children with it. The put creates a lease under the request's
    /// lease id, and that lease is revoked when its last key is gone.
    pub ttl: i64,
}

impl NodePut {
    /// Appends the encoding.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let bits = u8::from(self.is_new) << 3 | u8::from(self.in_order) << 4;
        out.push(self.action as u8 | bits);
        put_i64(out, self.ttl);
    }

    /// Reads one encoding.
    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let bits = reader.u8("action")?;
        Ok(Self {
            action: Action::from_number(bits & 7).ok_or_else(|| reader.error("action"))?,
            is_new: bits & 8 != 0,
            in_order: bits & 16 != 0,
            ttl: reader.i64("ttl")?,
        })
    }
}

/// Returns the key that an in-order put writes at `revision`. Fails if `key` has no room for the
/// revision.
pub fn in_order_key(key: &[u8], revision: i64) -> Result<Vec<u8>, ApiError> {
    let name_end = key.len() - usize::from(key.ends_with(b"/"));
    let digits = name_end.checked_sub(IN_ORDER_DIGITS);
    let digits = digits.map(|start| start..name_end);
    match digits.filter(|digits| key[digits.clone()] == [b'0'; IN_ORDER_DIGITS]) {
        Some(digits) => {
            let mut key = key.to_vec();
            key[digits].copy_from_slice(format!("{:020}", revision.max(0)).as_bytes());
            Ok(key)
        }
        None => Err(ApiError::InOrderKey),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_v2_in_order_key_gets_the_revision_in_place_of_its_trailing_zeros() {
        let zeros = "0".repeat(20);
        let named = |key: &str| in_order_key(key.as_bytes(), 345);
        let file = named(&format!("/q/{zeros}"));
        assert_eq!(file.as_deref(), Ok(&b"/q/00000000000000000345"[..]));
        let directory = named(&format!("/q/{zeros}/"));
        assert_eq!(directory.as_deref(), Ok(&b"/q/00000000000000000345/"[..]));
        for key in ["", "/", "/q", "/q/000", &format!("/q/1{}", &zeros[1..])] {
            assert_eq!(named(key), Err(ApiError::InOrderKey), "{key}");
        }
    }
}
