//! The cluster version in the replicated state.
//!
//! A member proposes a higher version once all members support it. An operator's pin on the version
//! is checked when that command is applied, so the version never rises past an acknowledged pin.

use varve_types::{ApiError, ClusterVersion};

use crate::auth::Auth;
use crate::membership::Membership;

impl Membership {
    /// Returns the cluster version.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.version
    }

    /// Applies the command that raises the version. `body` is the new version. The version never
    /// decreases.
    pub(crate) fn raise_version(&mut self, body: &[u8], auth: &Auth) -> Result<(), ApiError> {
        let &[version] = body else {
            return Err(ApiError::NotCapable);
        };
        let version = ClusterVersion(version);
        if version > auth.allowed_version() {
            return Err(ApiError::NotCapable);
        }
        self.version = self.version.max(version);
        Ok(())
    }
}

impl Auth {
    /// Returns the highest cluster version that this release supports and that no operator has
    /// ruled out by pinning the version.
    pub fn allowed_version(&self) -> ClusterVersion {
        let holds = self.roles().filter_map(ClusterVersion::held_by);
        holds.fold(ClusterVersion::NEWEST, Ord::min)
    }
}

#[cfg(test)]
mod tests {
    use varve_types::{AuthChange, Reader};

    use super::*;
    use crate::membership::tests::example;

    #[test]
    fn the_cluster_version_never_decreases_and_never_exceeds_the_version_that_an_operator_pinned() {
        let mut members = example();
        let mut held = Auth::default();
        let name = ClusterVersion(2).hold_role();
        held.change(&AuthChange::AddRole { name }).unwrap();
        let free = Auth::default();
        for (body, auth, is_done, version) in [
            (&[3][..], &held, false, 1),
            (&[2], &held, true, 2),
            (&[], &free, false, 2),
            (&[9], &free, false, 2),
            (&[3], &free, true, 3),
            (&[1], &held, true, 3),
            (&[4], &free, true, 4),
            (&[5], &free, true, 5),
            (&[6], &free, true, 6),
            (&[7], &free, true, 7),
            (&[8], &free, true, 8),
        ] {
            assert_eq!(members.raise_version(body, auth).is_ok(), is_done);
            assert_eq!(members.cluster_version(), ClusterVersion(version));
            let mut bytes = Vec::new();
            members.encode(&mut bytes);
            assert_eq!(
                Membership::decode(&mut Reader::new(&bytes)).unwrap(),
                members
            );
        }
    }

    /// Release a5b6eb5 decodes the membership up to the quota's compaction flag, and release
    /// 6837613 stops before that flag.
    #[test]
    fn cluster_versions_2_and_3_each_append_fields_to_the_encoded_membership() {
        let encoded = |version| {
            let mut members = example();
            let mut bytes = Vec::new();
            members.raise_version(&[version], &Auth::default()).unwrap();
            members.encode(&mut bytes);
            bytes
        };
        let no_alarm_and_no_quota = [0; 4 + 16 + 1];
        let second = [&encoded(1)[..], &no_alarm_and_no_quota, &[0]].concat();
        assert_eq!(encoded(2), second);
        assert_eq!(encoded(3), [&second[..], &[3]].concat());
    }
}
