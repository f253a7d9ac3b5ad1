//! The cluster version, and its encodings in version strings and role names.

use std::fmt;

/// The cluster version, which decides the rules and log records that the members use. It is stored
/// in the Raft log, and rises only when all members support the new version.
///
/// | version | first release | adds |
/// |---|---|---|
/// | 1 | 6837613 | |
/// | 2 | a5b6eb5 | history is compacted early to stay within the quota; a transaction may delete an open range and put a key in it |
/// | 3 | 8597b81 | the version is part of the membership; the limit for previous values counts them before compression; a negative revision in a transaction counts as compacted; keys of 16 KiB; requests of 32 MiB |
/// | 4 | 0.2.0 | each entry has the leader's time; a transaction whose reply would be truncated is rejected; proposals are bound to a term; the leader announces its durable index; voters send health reports |
/// | 5 | 0.3.0 | lease deadlines survive rolling restarts; a member sends keep-alives while it receives a long message, so silence means a dead connection; the key that signs tokens is random, and each member checks the revocation of all tokens in the log |
/// | 6 | 0.4.0 | links between members and snapshot files are compressed |
/// | 7 | 0.5.0 | the member that proposes a transaction compresses its values |
/// | 8 | 0.6.0 | history stays until the quota is nearly used; all keys of a lease go in one revision; `/v2` has a key prefix; only `/v2` opens a cluster to guests; the key that signs tokens is in no backup; the data has a random id |
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterVersion(pub u8);

/// The name prefix of an auth role that caps the cluster version. The rest of the role's name is the highest
/// allowed version.
///
/// The cap is a role, because that is the only record that every release replicates, backs up and
/// lets only root change, without interpreting it. So the cap can be set on a cluster whose release
/// has no cluster versions.
const HOLD: &str = "varve-holds-cluster-version-";
/// The separator between the program version and the cluster version, as in `0.1.0+cluster.3` (SemVer build
/// metadata).
const TAG: &str = "+cluster.";

impl ClusterVersion {
    /// The initial cluster version, in effect until a log entry raises it.
    pub const FIRST: Self = Self(1);
    /// Cluster version 2, the last whose releases do not announce their cluster version in the peer
    /// handshake.
    pub const SECOND: Self = Self(2);
    /// Cluster version 3, the first that allows keys of 16 KiB and requests of 32 MiB.
    pub const THIRD: Self = Self(3);
    /// The first version whose log has the time of each write.
    pub const FOURTH: Self = Self(4);
    /// Cluster version 5: lease deadlines survive restarts, auth tokens are always signed with a random key,
    /// and each member checks their revocation. Members also send keepalives while receiving long messages,
    /// so that dead peer connections are detected sooner.
    pub const FIFTH: Self = Self(5);
    /// The first version with compressed links between members, and compressed snapshot files.
    pub const SIXTH: Self = Self(6);
    /// The first version whose log has [compressed transactions](crate::opcode::COMPRESSED_TXN).
    pub const SEVENTH: Self = Self(7);
    /// The first version that keeps history until its room is needed, and gives `/v2` keys of its own.
    pub const EIGHTH: Self = Self(8);
    /// The highest cluster version that this release supports.
    pub const NEWEST: Self = Self::EIGHTH;

    /// Returns the name of the role that keeps a cluster from rising above this version.
    pub fn hold_role(self) -> String {
        format!("{HOLD}{self}")
    }

    /// Returns the version at which a role of this name caps the cluster version, if it is such a
    /// role.
    pub fn held_by(role: &str) -> Option<Self> {
        role.strip_prefix(HOLD)?.parse().ok().map(Self)
    }

    /// Appends the cluster version to the version of a program, as in `0.1.0+cluster.3`.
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
