//! The members of the cluster, and the changes of the membership.
//!
//! [`Membership`] has all members, the ids of removed ones, the alarms and the quota. Every member changes
//! its copy by the same log entries, so all copies are equal at the same index. The copy is stored
//! with the data, and again in the marker of the log. The leader decides which changes it proposes:
//! see `reconfiguration`.
//!
//! | module | subject |
//! |---|---|
//! | `change` | a change and its bytes |
//! | `encoding` | the bytes of a membership |
//! | `initial_cluster` | `--initial-cluster`: the first members |
//! | `identity` | member and cluster ids |
//! | `limits` | how many members there are, and how long their URLs and names |
//! | `quota` | the limit for the bytes in use, and the alarm NOSPACE |
//! | `version` | the cluster version |

pub(crate) mod change;
mod encoding;
pub mod identity;
pub(crate) mod initial_cluster;
pub(crate) mod limits;
mod quota;
mod version;

use std::collections::{BTreeMap, BTreeSet};

use raft::eraftpb::ConfState;
use varve_types::{
    Alarm, AlarmAction, AlarmKind, AlarmRequest, ApiError, ClusterVersion, MemberAttributes, Quota,
};

use crate::membership::change::Change;
use crate::membership::limits::{MAX_ALARMS, MAX_MEMBERS};

/// One member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Member {
    /// The member's id.
    pub id: u64,
    /// The member's name. An added member has an empty name until it has published its attributes.
    pub name: String,
    /// The URLs at which other members reach this one.
    pub peer_urls: Vec<String>,
    /// URLs for clients. Empty until the member has published its attributes.
    pub client_urls: Vec<String>,
    /// Whether the member has no vote.
    pub is_learner: bool,
    /// Whether this learner is promoted automatically once it has caught up.
    pub is_promotable: bool,
}

impl Member {
    /// Returns whether the member has ever started.
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }
}

/// Maximum number of removed members whose ids are remembered. The newest ones stay. A new member gets
/// its id from the time, so it does not get a forgotten id again.
const MAX_REMOVED: usize = 1 << 16;

/// All members, removed members, alarms, the quota and the version of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    members: BTreeMap<u64, Member>,
    /// Ids of removed members, the newest last. They never become members again.
    removed: Vec<u64>,
    alarms: BTreeSet<Alarm>,
    quota: Option<Quota>,
    /// Whether the NOSPACE alarm was raised automatically because the storage quota was used up. Such an
    /// alarm also clears automatically once there is room.
    is_full: bool,
    /// Whether MVCC history is compacted early to stay within the storage quota, so that only live data can
    /// exhaust it. A quota with the flag [`Quota::GIVES_WAY`] sets it.
    gives_way: bool,
    version: ClusterVersion,
}

impl Membership {
    /// Returns the member with this id.
    pub fn get(&self, id: u64) -> Option<&Member> {
        self.members.get(&id)
    }

    /// Returns all members by ascending id.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// Adds or replaces a member. Returns the previous one with this id.
    pub fn insert(&mut self, member: Member) -> Option<Member> {
        self.members.insert(member.id, member)
    }

    /// Sets the name and client URLs of a member. Fails if there is no such member, or if they are
    /// too long.
    pub fn publish(&mut self, attributes: MemberAttributes) -> Result<(), ApiError> {
        limits::check(&attributes.name, &attributes.client_urls)?;
        let member = self.members.get_mut(&attributes.member_id);
        let member = member.ok_or(ApiError::MemberNotFound)?;
        member.name = attributes.name;
        member.client_urls = attributes.client_urls;
        Ok(())
    }

    /// Returns all raised alarms by ascending member id.
    pub fn alarms(&self) -> impl Iterator<Item = &Alarm> {
        self.alarms.iter()
    }

    /// Returns whether this alarm is raised for this member.
    pub(crate) fn has_alarm(&self, member_id: u64, kind: AlarmKind) -> bool {
        self.alarms.contains(&Alarm { member_id, kind })
    }

    /// Returns whether the alarm CORRUPT is raised for this member.
    pub fn is_corrupt(&self, id: u64) -> bool {
        self.has_alarm(id, AlarmKind::Corrupt)
    }

    /// Returns whether this alarm is raised for any member.
    pub fn is_on(&self, kind: AlarmKind) -> bool {
        self.alarms.iter().any(|alarm| alarm.kind == kind)
    }

    /// Raises, lists or clears alarms, and returns the matching ones. Member 0 means the whole
    /// cluster. Fails if the request raises an alarm for an unknown member while there are already
    /// too many alarms.
    pub fn alarm(&mut self, request: &AlarmRequest) -> Result<Vec<Alarm>, ApiError> {
        let id = request.member_id;
        match (request.action, request.kind) {
            (AlarmAction::Activate, Some(kind))
                if id == 0 || self.get(id).is_some() || self.alarms.len() < MAX_ALARMS =>
            {
                let alarm = Alarm {
                    member_id: id,
                    kind,
                };
                self.alarms.insert(alarm);
                Ok(vec![alarm])
            }
            (AlarmAction::Activate, _) => Err(ApiError::MemberNotFound),
            (AlarmAction::Get, _) => Ok(self.matching(request)),
            (AlarmAction::Deactivate, _) => {
                let ended = self.matching(request);
                self.alarms.retain(|alarm| !request.matches(alarm));
                self.is_full &= self.is_on(AlarmKind::NoSpace);
                Ok(ended)
            }
        }
    }

    fn matching(&self, request: &AlarmRequest) -> Vec<Alarm> {
        let alarms = self.alarms.iter().copied();
        alarms.filter(|alarm| request.matches(alarm)).collect()
    }

    /// Returns the voting members by ascending id.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members().filter(|member| !member.is_learner)
    }

    /// Returns whether this member was removed.
    pub fn is_removed(&self, id: u64) -> bool {
        // Check the current members first: most calls ask about one, and `removed` can be long.
        !self.members.contains_key(&id) && self.removed.contains(&id)
    }

    /// Returns whether the cluster has one member, and has never had another one.
    pub fn was_always_one(&self) -> bool {
        self.members.len() == 1 && self.removed.is_empty()
    }

    /// Applies a change, or refuses it and changes nothing. The result is the same on every member.
    pub fn change(&mut self, change: &Change) -> Result<(), ApiError> {
        let id = change.member_id();
        let is_unknown = self.get(id).is_none() && !matches!(change, Change::Add(_));
        if id == 0 || self.is_removed(id) || is_unknown {
            return Err(ApiError::MemberNotFound);
        }
        match change {
            Change::Add(member) => {
                if self.get(id).is_some() {
                    return Err(ApiError::MemberExists);
                }
                if self.members.len() >= MAX_MEMBERS {
                    return Err(ApiError::TooManyLearners);
                }
                self.check_urls(id, &member.peer_urls)?;
                self.insert(Member {
                    id,
                    peer_urls: member.peer_urls.clone(),
                    is_learner: member.is_learner,
                    is_promotable: member.is_learner && member.is_promotable,
                    ..Member::default()
                });
            }
            Change::Replace { by, .. } => self.replace(id, by)?,
            Change::Remove(_) => {
                if self.voters().all(|voter| voter.id == id) {
                    return Err(ApiError::NotEnoughStarted);
                }
                self.remove(id);
            }
            Change::Update { peer_urls, .. } => {
                self.check_urls(id, peer_urls)?;
                if let Some(member) = self.members.get_mut(&id) {
                    member.peer_urls.clone_from(peer_urls);
                }
            }
            Change::Promote(_) => match self.members.get_mut(&id) {
                Some(member) if member.is_learner => {
                    member.is_learner = false;
                    member.is_promotable = false;
                }
                _ => return Err(ApiError::MemberNotLearner),
            },
        }
        Ok(())
    }

    /// Replaces member `id` with a learner in one step. The learner must have the same name and
    /// peer URLs.
    fn replace(&mut self, id: u64, by: &Member) -> Result<(), ApiError> {
        let former = self.get(id).ok_or(ApiError::MemberNotFound)?;
        if by.id == 0 || self.get(by.id).is_some() || self.is_removed(by.id) {
            return Err(ApiError::MemberExists);
        }
        limits::check(&by.name, &[])?;
        if former.peer_urls != by.peer_urls || (former.is_started() && former.name != by.name) {
            return Err(ApiError::MemberBadUrls);
        }
        if !former.is_learner && self.voters().count() < 2 {
            return Err(ApiError::NotEnoughStarted);
        }
        let is_promotable = !former.is_learner || former.is_promotable;
        self.remove(id);
        self.insert(Member {
            is_learner: true,
            is_promotable,
            client_urls: Vec::new(),
            ..by.clone()
        });
        Ok(())
    }

    /// Removes a member and its alarms for good.
    fn remove(&mut self, id: u64) {
        self.members.remove(&id);
        self.alarms.retain(|alarm| alarm.member_id != id);
        self.removed.push(id);
        if self.removed.len() > MAX_REMOVED {
            self.removed.remove(0);
        }
    }

    /// Fails if these peer URLs are too long, or if another member than `id` has one of them.
    fn check_urls(&self, id: u64, urls: &[String]) -> Result<(), ApiError> {
        limits::check("", urls)?;
        let mut others = self.members().filter(|member| member.id != id);
        if others.any(|member| member.peer_urls.iter().any(|url| urls.contains(url))) {
            return Err(ApiError::PeerUrlExists);
        }
        Ok(())
    }

    /// Computes the cluster id. The result is valid only for the founding members of a cluster.
    pub fn cluster_id(&self) -> u64 {
        identity::cluster_id(self.members.keys().copied())
    }

    /// Returns voters and learners for raft-rs.
    pub(crate) fn conf_state(&self) -> ConfState {
        let learners = self.members().filter(|member| member.is_learner);
        ConfState::from((self.voters().map(|it| it.id), learners.map(|it| it.id)))
    }
}

#[cfg(test)]
mod tests {
    use varve_types::Reader;

    use super::*;

    pub(super) fn example() -> Membership {
        let mut membership = Membership::default();
        membership.insert(Member {
            id: 2,
            name: "b".into(),
            peer_urls: vec!["http://h:2".into()],
            client_urls: vec![],
            is_learner: true,
            is_promotable: true,
        });
        membership.insert(Member {
            id: 1,
            name: "a".into(),
            peer_urls: vec!["http://h:1".into(), "http://i:1".into()],
            client_urls: vec!["http://h:9".into()],
            ..Member::default()
        });
        membership.removed = vec![9, 8];
        membership
    }

    #[test]
    fn membership_changes_are_applied_or_refused_as_in_etcd() {
        let member = |id, url: &str, is_learner| Member {
            id,
            peer_urls: vec![url.to_owned()],
            is_learner,
            ..Member::default()
        };
        let update = |id, url: &str| Change::Update {
            id,
            peer_urls: vec![url.to_owned()],
        };
        let mut members = example();
        for (change, refusal) in [
            (
                Change::Add(member(9, "http://n:1", false)),
                ApiError::MemberNotFound,
            ),
            (
                Change::Add(member(2, "http://n:1", false)),
                ApiError::MemberExists,
            ),
            (
                Change::Add(member(3, "http://i:1", true)),
                ApiError::PeerUrlExists,
            ),
            (
                Change::Add(member(0, "http://n:1", false)),
                ApiError::MemberNotFound,
            ),
            (Change::Remove(3), ApiError::MemberNotFound),
            (Change::Remove(8), ApiError::MemberNotFound),
            (Change::Remove(1), ApiError::NotEnoughStarted),
            (update(3, "http://n:1"), ApiError::MemberNotFound),
            (update(2, "http://h:1"), ApiError::PeerUrlExists),
            (Change::Promote(1), ApiError::MemberNotLearner),
            (Change::Promote(3), ApiError::MemberNotFound),
        ] {
            assert_eq!(members.change(&change), Err(refusal), "{change:?}");
            assert_eq!(members, example(), "{change:?}");
        }
        members
            .change(&Change::Add(member(3, "http://n:1", true)))
            .unwrap();
        members.change(&Change::Promote(3)).unwrap();
        members.change(&update(1, "http://i:1")).unwrap();
        assert_eq!(members.voters().map(|m| m.id).collect::<Vec<_>>(), [1, 3]);
        assert_eq!(members.get(1).unwrap().peer_urls, ["http://i:1"]);
        assert!(!members.get(3).unwrap().is_started());
        members.change(&Change::Remove(1)).unwrap();
        assert!(members.is_removed(1) && members.get(1).is_none());
        assert_eq!(
            members.change(&Change::Remove(3)),
            Err(ApiError::NotEnoughStarted)
        );
    }

    /// Every membership that the members accept must fit into a log marker and into a hello
    /// message.
    #[test]
    fn the_member_count_and_the_length_of_names_and_urls_are_limited() {
        let long = |bytes| vec!["u".repeat(bytes)];
        let add = |id, peer_urls| {
            Change::Add(Member {
                id,
                peer_urls,
                ..Member::default()
            })
        };
        let mut members = example();
        let before = members.clone();
        for change in [
            add(3, long(2045)),
            add(3, (0..500).map(|number| number.to_string()).collect()),
            Change::Update {
                id: 1,
                peer_urls: long(2 << 20),
            },
        ] {
            assert_eq!(members.change(&change), Err(ApiError::MemberBadUrls));
        }
        for (name, client_urls) in [("n".repeat(257), vec![]), (String::new(), long(2045))] {
            let published = members.publish(MemberAttributes {
                member_id: 1,
                name,
                client_urls,
            });
            assert_eq!(published, Err(ApiError::MemberBadUrls));
        }
        assert_eq!(members, before);
        members.change(&add(3, long(2044))).unwrap();
        for id in 10..10 + MAX_MEMBERS as u64 - 3 {
            members.change(&add(id, vec![id.to_string()])).unwrap();
        }
        let more = members.change(&add(4, vec![]));
        assert_eq!(more, Err(ApiError::TooManyLearners));
    }

    #[test]
    fn one_membership_change_replaces_a_member_with_a_learner_of_the_same_name_and_urls() {
        let by = |id, name: &str, url: &str| Change::Replace {
            id: 1,
            by: Member {
                id,
                name: name.into(),
                peer_urls: [url, "http://i:1"].map(str::to_owned).to_vec(),
                ..Member::default()
            },
        };
        let mut members = example();
        let alone = by(7, "a", "http://h:1");
        assert_eq!(members.change(&alone), Err(ApiError::NotEnoughStarted));
        members.change(&Change::Promote(2)).unwrap();
        let before = members.clone();
        for (change, refusal) in [
            (by(7, "b", "http://h:1"), ApiError::MemberBadUrls),
            (by(7, "a", "http://h:2"), ApiError::MemberBadUrls),
            (by(2, "a", "http://h:1"), ApiError::MemberExists),
            (by(9, "a", "http://h:1"), ApiError::MemberExists),
        ] {
            assert_eq!(members.change(&change), Err(refusal), "{change:?}");
            assert_eq!(members, before);
        }
        members.change(&alone).unwrap();
        assert!(members.is_removed(1) && members.get(1).is_none());
        let new = members.get(7).unwrap();
        assert!(new.is_learner && new.is_promotable && new.client_urls.is_empty());
        assert_eq!(members.voters().map(|m| m.id).collect::<Vec<_>>(), [2]);
        // A repeated replacement finds no such member.
        assert_eq!(members.change(&alone), Err(ApiError::MemberNotFound));
    }

    #[test]
    fn alarms_are_raised_listed_and_cleared() {
        let mut members = example();
        let request = |action, member_id, kind| AlarmRequest {
            action,
            member_id,
            kind,
        };
        let corrupt = AlarmKind::Corrupt;
        let full = AlarmKind::NoSpace;
        for (id, kind) in [(1, corrupt), (2, corrupt), (2, full), (0, corrupt)] {
            let raised = members.alarm(&request(AlarmAction::Activate, id, Some(kind)));
            assert_eq!(raised.unwrap().len(), 1);
        }
        // As in etcd, an alarm may name any id.
        let mut many = members.clone();
        let unknown = |id| request(AlarmAction::Activate, id, Some(corrupt));
        let refused = (100..).find(|id| many.alarm(&unknown(*id)).is_err());
        assert_eq!(refused, Some(100 + MAX_ALARMS as u64 - 4));
        let listed = |members: &mut Membership, id, kind| {
            members
                .alarm(&request(AlarmAction::Get, id, kind))
                .unwrap()
                .len()
        };
        assert_eq!(listed(&mut members, 0, None), 4);
        assert_eq!(listed(&mut members, 2, None), 2);
        assert_eq!(listed(&mut members, 0, Some(corrupt)), 3);
        assert!(members.is_corrupt(1) && !members.is_corrupt(9));
        let mut bytes = Vec::new();
        members.encode(&mut bytes);
        let mut reader = Reader::new(&bytes);
        assert_eq!(Membership::decode(&mut reader).unwrap(), members);
        reader.finish().unwrap();
        // Removing a member clears its alarms.
        members.change(&Change::Remove(2)).unwrap();
        assert_eq!(listed(&mut members, 0, None), 2);
        members
            .alarm(&request(AlarmAction::Deactivate, 0, None))
            .unwrap();
        assert_eq!(listed(&mut members, 0, None), 0);
        assert!(!members.is_on(corrupt));
    }

    #[test]
    fn learners_do_not_vote() {
        let conf_state = example().conf_state();
        assert_eq!(conf_state.get_voters(), [1]);
        assert_eq!(conf_state.get_learners(), [2]);
    }

    #[test]
    fn publishing_member_attributes_sets_the_name_and_keeps_the_peer_urls() {
        let mut membership = example();
        let mut attributes = MemberAttributes {
            member_id: 2,
            name: "bee".into(),
            client_urls: vec!["http://h:3".into()],
        };
        assert_eq!(membership.publish(attributes.clone()), Ok(()));
        let member = membership.get(2).unwrap();
        assert_eq!(member.name, "bee");
        assert_eq!(member.peer_urls, ["http://h:2"]);
        attributes.member_id = 3;
        assert_eq!(
            membership.publish(attributes),
            Err(ApiError::MemberNotFound)
        );
    }
}
