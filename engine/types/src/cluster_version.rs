//! The cluster version, and its encodings in version strings and role names.

use std::fmt;

/// The cluster version, which decides the [rules](crate::Rule) by which members apply log entries. It is
/// stored in the Raft log, and rises only when all members support the new version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterVersion(pub u8);

/// The name prefix of an auth role that caps the cluster version. The rest of the role's name is the highest
/// allowed version.
///
/// The cap is a role, so it is replicated and backed up, and only root may change it.
const HOLD: &str = "varve-holds-cluster-version-";
/// The separator between the program version and the cluster version, as in `0.5.0+cluster.7` (SemVer build
/// metadata).
const TAG: &str = "+cluster.";

impl ClusterVersion {
    /// The version of a cluster's founding entry, in effect until a later entry raises it.
    pub const FIRST: Self = Self(1);
    /// The version of release 0.5.0. Members talk to no earlier release, and raise a lower version to this one
    /// before they accept a write.
    pub const OLDEST: Self = Self(7);
    /// The highest cluster version that this release supports.
    pub const NEWEST: Self = Self(8);

    /// Returns the name of the role that keeps a cluster from rising above this version.
    pub fn hold_role(self) -> String {
        format!("{HOLD}{self}")
    }

    /// Returns the version at which a role of this name caps the cluster version, if it is such a
    /// role.
    pub fn held_by(role: &str) -> Option<Self> {
        role.strip_prefix(HOLD)?.parse().ok().map(Self)
    }

    /// Appends the cluster version to the version of a program, as in `0.5.0+cluster.7`.
    pub fn tag(self, program: &str) -> String {
        format!("{program}{TAG}{self}")
    }

    /// Reads the version that [`ClusterVersion::tag`] has appended.
    pub fn of_tag(text: &str) -> Option<Self> {
        text.split_once(TAG)?.1.parse().ok().map(Self)
    }
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_version_round_trips_through_a_version_string_and_the_role_name_that_caps_it() {
        let version = ClusterVersion(3);
        assert_eq!(version.tag("0.1.0"), "0.1.0+cluster.3");
        assert_eq!(version.hold_role(), "varve-holds-cluster-version-3");
        assert_eq!(ClusterVersion::of_tag("0.1.0+cluster.3"), Some(version));
        assert_eq!(ClusterVersion::held_by(&version.hold_role()), Some(version));
        for other in ["", "0.1.0", "1+cluster.", "1+cluster.256", HOLD, "root"] {
            assert_eq!(ClusterVersion::of_tag(other), None);
            assert_eq!(ClusterVersion::held_by(other), None);
        }
    }
}
