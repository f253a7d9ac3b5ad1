//! `GET /features` on the peer port: the cluster versions that a member supports, and its settings
//! for the whole cluster.

use serde::{Deserialize, Serialize};
use varve_raft::Membership;
use varve_types::{ClusterVersion, Rule};

use crate::config::{AutoCompaction, Config};

/// The first line of a member's reply to `/features`, which signals support for cluster version 2. Releases
/// that support no higher version send and recognize only this line.
const SECOND_VERSION: &str = "early-compaction";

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
    /// The cluster-wide settings that the member's flags ask for. `None` from earlier releases, which do not
    /// send them.
    pub(crate) wishes: Option<Wishes>,
}

/// The refusal of a node whose release is too old for the cluster version.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster version is {version}, and a node of an earlier release cannot follow it: start \
     that node with the release of the other members"
)]
pub(crate) struct OutdatedNode {
    version: ClusterVersion,
}

/// Fails with a message for the operator if a node that supports cluster versions only up to
/// `follows` cannot be a member of this cluster.
pub(crate) fn check_follows(
    follows: ClusterVersion,
    members: &Membership,
) -> Result<(), OutdatedNode> {
    let version = members.cluster_version();
    if follows >= version {
        return Ok(());
    }
    Err(OutdatedNode { version })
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
        let json = serde_json::to_string(&features).unwrap_or_default();
        format!("{SECOND_VERSION}\n{json}\n")
    }
}

impl Features {
    /// Parses a features report. An empty report stands for the first cluster version.
    pub(crate) fn parse(body: &str) -> Self {
        let told = body
            .lines()
            .find_map(|line| serde_json::from_str(line).ok());
        told.unwrap_or(Self {
            follows: 1 + u8::from(body.lines().any(|line| line == SECOND_VERSION)),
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
    fn a_peers_list_of_supported_features_is_parsed_in_the_format_of_every_release() {
        let wishes = Wishes {
            quota_bytes: 7,
            early_compaction: true,
            auto_compaction: AutoCompaction::Revisions(9),
            v2_prefix: None,
        };
        let golden = "early-compaction\n{\"follows\":8,\"wishes\":{\"quotaBytes\":7,\
            \"earlyCompaction\":true,\"autoCompaction\":{\"Revisions\":9}}}\n";
        assert_eq!(wishes.answer(), golden);
        for (body, follows, wishes) in [
            (golden, 8, Some(wishes)),
            ("{\"follows\":5,\"more\":1}", 5, None),
            ("early-compaction", 2, None),
            ("404 page not found\n", 1, None),
            ("{\"message\":\"it heals\"}", 1, None),
        ] {
            assert_eq!(Features::parse(body), Features { follows, wishes });
        }
    }
}
