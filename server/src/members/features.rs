//! `GET /features` on the peer port: the cluster versions that a member supports, and its settings
//! for the whole cluster.

use serde::{Deserialize, Serialize};
use varve_raft::Membership;
use varve_types::{ClusterVersion, Rule};

use crate::config::{AutoCompaction, Config};

/// The settings that a member's flags ask for, and that hold for the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Wishes {
    /// The quota in bytes that the member's flags ask for. 0 is no limit.
    pub(crate) quota_bytes: u64,
    pub(crate) early_compaction: bool,
    pub(crate) auto_compaction: AutoCompaction,
    /// The key prefix of `/v2`, if the flags name one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) v2_prefix: Option<String>,
}

/// The features and settings that a member reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Features {
    follows: u8,
    /// The cluster-wide settings that the member's flags ask for. `None` if a proxy has answered in
    /// its place.
    pub(crate) wishes: Option<Wishes>,
}

/// The refusal of a node whose release is too old.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OutdatedNode {
    #[error(
        "one of the two nodes runs a release before 0.5.0, to which this release does not talk: \
         {UPGRADE_ADVICE}"
    )]
    ForThisRelease,
    #[error(
        "the cluster version is {version}, and a node of an earlier release cannot follow it: start \
         that node with the release of the other members"
    )]
    ForTheCluster { version: ClusterVersion },
}

/// The two ways from a release before 0.5.0 to this one.
pub(crate) const UPGRADE_ADVICE: &str =
    "stop all members before you start this release on each, or upgrade all to 0.5.0 first";

/// Fails with a message for the operator if a node that supports cluster versions only up to
/// `follows` cannot be a member of this cluster.
pub(crate) fn check_follows(
    follows: ClusterVersion,
    members: &Membership,
) -> Result<(), OutdatedNode> {
    let version = members.cluster_version();
    if follows < ClusterVersion::OLDEST {
        Err(OutdatedNode::ForThisRelease)
    } else if follows < version {
        Err(OutdatedNode::ForTheCluster { version })
    } else {
        Ok(())
    }
}

impl Wishes {
    pub(crate) fn of(config: &Config) -> Self {
        Self {
            quota_bytes: config.quota_bytes,
            early_compaction: config.early_compaction,
            auto_compaction: config.auto_compaction,
            v2_prefix: config.v2_prefix.clone(),
        }
    }

    /// Returns the history that the flags demand, unless they leave that to the quota.
    pub(crate) fn retention(&self) -> Option<AutoCompaction> {
        let names_none = self.auto_compaction == AutoCompaction::Off && self.early_compaction;
        (!names_none).then_some(self.auto_compaction)
    }

    /// Returns the features report of a member with these settings.
    pub(crate) fn answer(&self) -> String {
        let features = Features {
            follows: ClusterVersion::NEWEST.0,
            wishes: Some(self.clone()),
        };
        serde_json::to_string(&features).unwrap_or_default() + "\n"
    }
}

impl Features {
    /// Parses a features report, whose JSON may follow other lines. Any other text counts as the report of
    /// the oldest release that the handshake accepts.
    pub(crate) fn parse(body: &str) -> Self {
        let told = body
            .lines()
            .find_map(|line| serde_json::from_str(line).ok());
        told.unwrap_or(Self {
            follows: ClusterVersion::OLDEST.0,
            wishes: None,
        })
    }

    /// Returns the history that the member demands, if any. A member of 0.5.0 always names a retention.
    pub(crate) fn retention(&self) -> Option<AutoCompaction> {
        let wishes = self.wishes.as_ref()?;
        if self.follows().has(Rule::LongHistory) {
            return wishes.retention();
        }
        Some(wishes.auto_compaction)
    }

    /// Returns the highest cluster version that the member supports.
    pub(crate) fn follows(&self) -> ClusterVersion {
        ClusterVersion(self.follows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_features_report_matches_its_golden_text_and_other_answers_count_as_the_oldest_release() {
        let wishes = Wishes {
            quota_bytes: 7,
            early_compaction: true,
            auto_compaction: AutoCompaction::Revisions(9),
            v2_prefix: None,
        };
        let golden = "{\"follows\":8,\"wishes\":{\"quotaBytes\":7,\
            \"earlyCompaction\":true,\"autoCompaction\":{\"Revisions\":9}}}\n";
        assert_eq!(wishes.answer(), golden);
        for (body, follows, wishes) in [
            (golden, 8, Some(wishes)),
            ("early-compaction\n{\"follows\":5,\"more\":1}", 5, None),
            ("404 page not found\n", 7, None),
            ("{\"message\":\"it heals\"}", 7, None),
        ] {
            assert_eq!(Features::parse(body), Features { follows, wishes });
        }
    }
}
