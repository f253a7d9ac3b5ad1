//! Members, quorums and the change of the membership.

use std::fmt;
use std::ops::Range;

pub(crate) const MAX_MEMBERS: usize = 4;

/// A member's number, from 0.
pub(crate) type MemberId = usize;

/// The members of a scenario. Those with the lowest numbers vote, and the others are learners.
///
/// The model keeps a removed member as a learner, so that it can still receive the messages that
/// were in flight at its removal.
#[derive(Clone, Copy, Debug)]
pub struct Membership {
    members: usize,
    voters_before: usize,
    voters_after: usize,
}

impl Membership {
    /// Returns a membership that never changes.
    pub const fn fixed(voters: usize, learners: usize) -> Self {
        Self {
            members: voters + learners,
            voters_before: voters,
            voters_after: voters,
        }
    }

    /// Returns a membership of `voters` voters and a learner, which any leader may promote.
    pub const fn with_promotion(voters: usize) -> Self {
        Self {
            voters_after: voters + 1,
            ..Self::fixed(voters, 1)
        }
    }

    /// Returns a membership of `voters` voters, of which any leader may remove the last.
    pub const fn with_removal(voters: usize) -> Self {
        Self {
            voters_after: voters - 1,
            ..Self::fixed(voters, 0)
        }
    }

    pub(crate) fn ids(self) -> Range<MemberId> {
        0..self.members
    }

    pub(crate) fn can_change(self) -> bool {
        self.voters_before != self.voters_after
    }

    pub(crate) fn votes_before(self, id: MemberId) -> bool {
        id < self.voters_before
    }

    pub(crate) fn votes_after(self, id: MemberId) -> bool {
        id < self.voters_after
    }

    /// Returns the leaders of the first term that are distinct up to symmetry: one that stays a
    /// voter, and the one that may be removed.
    pub(crate) fn first_leaders(self) -> impl Iterator<Item = MemberId> {
        std::iter::once(0).chain(self.voters_after..self.voters_before)
    }
}

/// A set of members, with one bit for each.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct MemberSet(u8);

impl MemberSet {
    pub(crate) fn contains(self, id: MemberId) -> bool {
        self.0 & (1 << id) != 0
    }

    pub(crate) fn ids(self) -> impl Iterator<Item = MemberId> {
        (0..MAX_MEMBERS).filter(move |&id| self.contains(id))
    }

    /// Returns whether a majority of these voters meets the condition.
    pub(crate) fn has_quorum(self, condition: impl Fn(MemberId) -> bool) -> bool {
        self.ids().filter(|&id| condition(id)).count() >= self.majority()
    }

    pub(crate) fn two_are_a_quorum(self) -> bool {
        self.majority() <= 2
    }

    /// Returns every minimal subset of these voters that is a majority.
    pub(crate) fn quorums(self) -> impl Iterator<Item = Self> {
        let subsets = (0..=self.0).filter(move |bits| bits & !self.0 == 0);
        subsets
            .filter(move |bits| bits.count_ones() as usize == self.majority())
            .map(Self)
    }

    fn majority(self) -> usize {
        self.0.count_ones() as usize / 2 + 1
    }
}

impl FromIterator<MemberId> for MemberSet {
    fn from_iter<I: IntoIterator<Item = MemberId>>(ids: I) -> Self {
        Self(ids.into_iter().fold(0, |bits, id| bits | 1 << id))
    }
}

impl fmt::Debug for MemberSet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.ids()).finish()
    }
}
