//! The quota, and the alarm NOSPACE that depends on it.
//!
//! The leader sets the quota by a command in the log. From then on each member decides by the same
//! numbers whether a write fits, so all refuse the same ones. The alarm is on from the first write
//! that does not fit until a tenth of the quota is free. Meanwhile only writes that need no space
//! are applied.
//!
//! If the command enables early compaction, only live data counts against the quota, and each
//! member compacts the same history as part of the write that needs the space. So neither a burst
//! of writes nor a change of the leader can outrun the compaction.

use varve_engine::mvcc::View;
use varve_types::{AlarmAction, AlarmKind, AlarmRequest, Quota};

use super::encoding::WITH_QUOTA_RULE;
use crate::membership::Membership;

impl Membership {
    /// Returns the quota, or `None` until a leader has set one.
    pub fn quota(&self) -> Option<Quota> {
        self.quota
    }

    pub(crate) fn set_quota(&mut self, quota: Quota) {
        let bytes = quota.bytes & !Quota::GIVES_WAY;
        self.quota = Some(Quota { bytes, ..quota });
        self.gives_way = quota.bytes > Quota::GIVES_WAY;
        if self.gives_way {
            // A leader at cluster version 2 proposes this quota flag instead of the version itself.
            self.version = self.version.max(WITH_QUOTA_RULE);
        }
    }

    /// Returns whether history is compacted early, so that only live data can use up the quota.
    pub fn history_gives_way(&self) -> bool {
        self.gives_way
    }

    /// Returns the bytes of `view` that stop writes once they reach the quota.
    pub fn counted_bytes(&self, view: &View) -> u64 {
        if self.gives_way {
            view.live_bytes()
        } else {
            view.bytes_in_use()
        }
    }

    /// Raises or clears the NOSPACE alarm. `due` comes from [`Membership::due_alarm`].
    pub(crate) fn judge_space(&mut self, due: &AlarmRequest) {
        // The request names an existing member or no member, so it cannot fail.
        let _ = self.alarm(due);
        self.is_full = due.action == AlarmAction::Activate;
    }

    /// Returns the limit for the bytes in use, or `u64::MAX` if there is none.
    pub(crate) fn quota_bytes(&self) -> u64 {
        match self.quota {
            None | Some(Quota { bytes: 0, .. }) => u64::MAX,
            Some(Quota { bytes, .. }) => bytes,
        }
    }

    /// Returns the maximum bytes that the store may use after a write that grows it.
    pub(crate) fn max_bytes(&self) -> u64 {
        if self.is_on(AlarmKind::NoSpace) {
            return 0;
        }
        self.quota_bytes()
    }

    /// Returns the request that raises or clears the NOSPACE alarm after a command, if one is
    /// needed with `in_use` bytes in use. `is_refused` says that the command exceeded the quota.
    pub(crate) fn due_alarm(&self, in_use: u64, is_refused: bool) -> Option<AlarmRequest> {
        let quota = self.quota_bytes();
        // A refused write raises no alarm while a tenth of the quota is free: smaller writes fit.
        let has_room = in_use <= quota - quota / 10;
        let (action, member_id) = match (self.is_on(AlarmKind::NoSpace), has_room) {
            // Only an automatically raised alarm is cleared automatically; an operator's alarm
            // stays.
            (true, true) if self.is_full => (AlarmAction::Deactivate, 0),
            (false, false) if is_refused => {
                let known = self.quota.and_then(|quota| self.get(quota.member_id));
                (AlarmAction::Activate, known.map_or(0, |member| member.id))
            }
            _ => return None,
        };
        Some(AlarmRequest {
            action,
            member_id,
            kind: Some(AlarmKind::NoSpace),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::example;

    #[test]
    fn the_nospace_alarm_stays_until_a_tenth_of_the_quota_is_free() {
        let mut members = example();
        assert_eq!(members.max_bytes(), u64::MAX);
        assert_eq!(members.due_alarm(u64::MAX / 2, false), None);
        members.set_quota(Quota {
            member_id: 1,
            bytes: 1000,
        });
        assert_eq!(members.max_bytes(), 1000);
        assert_eq!(
            members.due_alarm(1000, false),
            None,
            "full, but nothing was refused"
        );
        assert_eq!(members.due_alarm(900, true), None, "a large write");
        let raise = members.due_alarm(901, true).unwrap();
        assert_eq!((raise.action, raise.member_id), (AlarmAction::Activate, 1));
        members.judge_space(&raise);
        assert_eq!(members.max_bytes(), 0);
        assert_eq!(members.due_alarm(901, true), None, "it is on already");
        let end = members.due_alarm(900, false).unwrap();
        members.judge_space(&end);
        assert_eq!(members.alarms().count(), 0);
        members.alarm(&raise).unwrap();
        assert_eq!(members.due_alarm(0, false), None, "an operator raised it");
        members.alarm(&end).unwrap();
        // If the quota names a member that was removed, the alarm names no member (id 0).
        members.set_quota(Quota {
            member_id: 9,
            bytes: 1000,
        });
        assert_eq!(members.due_alarm(1000, true).unwrap().member_id, 0);
        members.set_quota(Quota {
            member_id: 1,
            bytes: 0,
        });
        assert_eq!(members.max_bytes(), u64::MAX);
    }
}
