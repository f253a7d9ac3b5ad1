//! The status that a node on standby reports while it waits for other members and cannot serve yet.

use std::sync::Arc;

use parking_lot::Mutex;
use varve_protocol::EtcdVersion;
use varve_raft::Healing;

use super::Candidate;

/// Why a node is on standby.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StandbyCause {
    /// The member is damaged and waits to be replaced.
    Healing {
        /// The damaged member's id.
        damaged_id: u64,
        /// The damage that was found.
        damage: String,
    },
    /// The member waits to be certain that it has never run before.
    New,
}

/// The state that a node on standby reports.
#[derive(Debug)]
pub(crate) struct StandbyNotice {
    /// The member's name.
    pub(crate) name: String,
    /// The cluster's id.
    pub(crate) cluster_id: u64,
    /// The member id under which this node will join its cluster, or 0 if it is not known yet.
    pub(crate) member_id: u64,
    /// The reason why the member does not serve clients yet, such as corrupt data that awaits repair.
    pub(crate) cause: StandbyCause,
    /// The state that this node reports to other nodes while it forms or joins a cluster with `--join`.
    candidate: Mutex<Option<Candidate>>,
    waits_for: Mutex<String>,
    /// The version of etcd that clients see. It is set before the ports open.
    pub(crate) etcd_version: Mutex<EtcdVersion>,
}

impl StandbyNotice {
    /// Describes a member that heals.
    pub(crate) fn healing(name: &str, healing: &Healing) -> Arc<Self> {
        let cause = StandbyCause::Healing {
            damaged_id: healing.damaged_id,
            damage: healing.reason.clone(),
        };
        Self::new(name, healing.cluster_id, healing.fresh_id, cause)
    }

    /// Describes a member without a data directory.
    pub(crate) fn new_member(name: &str, cluster_id: u64, member_id: u64) -> Arc<Self> {
        Self::new(name, cluster_id, member_id, StandbyCause::New)
    }

    /// Describes a node without data that looks for its cluster.
    pub(crate) fn candidate(candidate: Candidate) -> Arc<Self> {
        let notice = Self::new(&candidate.name, 0, 0, StandbyCause::New);
        notice.set_candidate(candidate);
        notice
    }

    /// Sets the state that this node reports to the other nodes.
    pub(crate) fn set_candidate(&self, candidate: Candidate) {
        *self.candidate.lock() = Some(candidate);
    }

    /// Returns the state that this node reports to the other nodes, if it has `--join`.
    pub(crate) fn as_candidate(&self) -> Option<Candidate> {
        self.candidate.lock().clone()
    }

    fn new(name: &str, cluster_id: u64, member_id: u64, cause: StandbyCause) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            cluster_id,
            member_id,
            cause,
            candidate: Mutex::default(),
            waits_for: Mutex::new("it has just started".to_owned()),
            etcd_version: Mutex::default(),
        })
    }

    /// Sets the text that says what the node is waiting for.
    pub(crate) fn wait_for(&self, what: String) {
        *self.waits_for.lock() = what;
    }

    /// Returns the full reason in one line.
    pub(crate) fn reason(&self) -> String {
        let waits_for = self.waits_for.lock();
        match &self.cause {
            StandbyCause::Healing { damaged_id, damage } => format!(
                "HEALING: member {damaged_id:x} is damaged ({damage}) and will be replaced by \
                 {:x}; {waits_for}",
                self.member_id
            ),
            StandbyCause::New if self.member_id == 0 => {
                format!("this node has no data yet; {waits_for}")
            }
            StandbyCause::New => format!("member {:x} is new; {waits_for}", self.member_id),
        }
    }

    /// Returns the id of the damaged member, if this node is healing.
    pub(crate) fn damaged_id(&self) -> Option<u64> {
        match &self.cause {
            StandbyCause::Healing { damaged_id, .. } => Some(*damaged_id),
            StandbyCause::New => None,
        }
    }
}
