//! The etcd version that Varve reports. Clients read it to choose their requests.

use std::fmt;
use std::str::FromStr;

use crate::StatusResponse;

/// The etcd release whose API and commands Varve implements, and the default of [`EtcdVersion`].
pub const ETCD_VERSION: &str = "3.6.14";

/// A version of etcd from 3.4.0 on. Clients of earlier ones use other paths and requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EtcdVersion {
    minor: u16,
    patch: u16,
}

impl Default for EtcdVersion {
    fn default() -> Self {
        Self {
            minor: 6,
            patch: 14,
        }
    }
}

impl EtcdVersion {
    /// Returns the version without its last number, such as `3.6`.
    pub fn series(self) -> String {
        format!("3.{}", self.minor)
    }

    /// Returns the version of a cluster of members with this version, such as `3.6.0`.
    pub fn cluster(self) -> String {
        format!("3.{}.0", self.minor)
    }

    /// Returns the storage version that this etcd reports, or `None` before 3.6.
    pub fn storage(self) -> Option<String> {
        (self.minor >= 6).then(|| self.cluster())
    }

    /// Rewrites the status of a node as this version of etcd reports it. An unlimited quota is
    /// reported as the largest number, because monitoring tools divide by the quota.
    pub fn restate(self, status: &mut StatusResponse) {
        status.version = self.to_string();
        status.storage_version = self.storage().unwrap_or_default();
        if status.storage_version.is_empty() {
            status.db_size_quota = 0;
        } else if status.db_size_quota == 0 {
            status.db_size_quota = i64::MAX;
        }
    }
}

impl fmt::Display for EtcdVersion {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "3.{}.{}", self.minor, self.patch)
    }
}

impl FromStr for EtcdVersion {
    type Err = String;

    /// Parses three numbers, with or without the `v` of etcd's releases.
    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let numbers = text.strip_prefix('v').unwrap_or(text);
            let (minor, patch) = numbers.strip_prefix("3.")?.split_once('.')?;
            Some(Self {
                minor: minor.parse().ok().filter(|minor| *minor >= 4)?,
                patch: patch.parse().ok()?,
            })
        };
        parse().ok_or_else(|| {
            format!("expected a version of etcd 3 from 3.4.0 on, such as 3.5.24 or {ETCD_VERSION}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_supported_versions_of_the_form_major_minor_patch_parse() {
        assert_eq!(EtcdVersion::default().to_string(), ETCD_VERSION);
        let version: EtcdVersion = "v3.10.2".parse().unwrap();
        assert_eq!(version.storage().unwrap(), "3.10.0");
        for text in [
            "",
            "3.6",
            "3.6.",
            "3.3.9",
            "4.6.0",
            "3.6.1.1",
            "3.6.0-rc.1",
            "3.6.99999",
        ] {
            assert!(text.parse::<EtcdVersion>().is_err(), "{text}");
        }
    }
}
