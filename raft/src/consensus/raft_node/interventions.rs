//! Each change that Varve makes to the inner state of raft-rs. Check this table against the source of any
//! other version of that crate.
//!
//! | method | changes | precondition | a mistake costs |
//! |---|---|---|---|
//! | `commit_announced` | the commit index | another member has announced it in this term | **writes** |
//! | `answer_read` | adds a message | leads, has committed in its term, and forms a quorum with the requester, which is in the same term | **a stale read** |
//! | `raise_read_round` | the index of a pending read | leads, and the index does not fall | **a stale read** |
//! | `ask_for_vote_again` | adds a message | is a candidate with its own vote | **two leaders** |
//! | `raise_term` | term, vote and role | the term rises | **two leaders** |
//! | `step_down` | the role | leads | an election |
//! | `withdraw` | the role | knows no leader | an election |
//! | `forget_leader` | the leader's id | does not lead | an election |
//! | `set_election_timeout` | the randomized timeout | it is in the configured range | an election |
//! | `tick_without_campaign` | the election timer | does not lead | an election |
//! | `restart_election_timer` | the election timer | has just heard its leader | an election |
//! | `note_active` | whether CheckQuorum counts a member as active | has just heard that member | an election |
//! | `broadcast_commit` | adds messages | leads | latency |
//! | `set_append_window` | a follower's window | leads, and the window is not empty | latency |
//! | `step_and_resend` | a follower's window | the message answers a heartbeat | latency |
//! | `step_without_sending` | a follower's state, for one step | the message answers a heartbeat, and appends to its sender are paused | latency |
//!
//! The preconditions are debug assertions, so each simulated cluster checks them.

use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, ProgressState, StateRole};

use super::{Announcement, RaftNode};
use crate::consensus::elections;

impl RaftNode {
    /// Commits the entries that both the leader and this member have synced. Returns whether the
    /// commit index rose.
    pub(crate) fn commit_announced(&mut self, announcement: Announcement) -> bool {
        debug_assert!(!self.is_leader() && announcement.term == self.term());
        let index = announcement.index.min(self.durable_index());
        // raft-rs commits nothing unless this member's entry at `index` has the announced term.
        (self.raw.raft.raft_log).maybe_commit(index, announcement.term)
    }

    /// Answers a follower's request for a read index without a round of heartbeats.
    pub(crate) fn answer_read(&mut self, mut request: Message) {
        debug_assert!(self.is_leader() && self.has_committed_in_term());
        debug_assert!(request.log_term == self.term() && self.is_quorum_with(request.from));
        let answer = Message {
            index: self.read_index(),
            entries: request.take_entries(),
            ..self.message_to(request.from, MessageType::MsgReadIndexResp)
        };
        self.raw.raft.msgs.push(answer);
    }

    /// Raises the index of a pending ReadIndex request to this leader's announced durable index;
    /// raft-rs uses only the commit index. Does nothing if no request has this context, as on a
    /// follower.
    pub(crate) fn raise_read_round(&mut self, context: &[u8]) {
        let index = self.read_index();
        let is_leader = self.is_leader();
        if let Some(round) = self.raw.raft.read_only.pending_read_index.get_mut(context) {
            debug_assert!(is_leader && round.index <= index);
            round.index = index;
        }
    }

    /// Repeats this candidate's request for a vote.
    pub(crate) fn ask_for_vote_again(&mut self, to: u64) {
        debug_assert!(self.role() == StateRole::Candidate && self.raw.raft.vote == self.own_id());
        let request = Message {
            index: self.last_index(),
            log_term: self.whole_log().last_term(),
            ..self.message_to(to, MessageType::MsgRequestVote)
        };
        self.raw.raft.msgs.push(request);
    }

    /// Becomes a follower without a leader or a vote, in a later term.
    pub(super) fn raise_term(&mut self, term: u64) {
        debug_assert!(term > self.term());
        self.raw.raft.become_follower(term, INVALID_ID);
    }

    /// Stops leading. Term and vote stay as they are, so this needs no log write.
    pub(crate) fn step_down(&mut self) {
        debug_assert!(self.is_leader());
        self.raw.raft.become_follower(self.term(), INVALID_ID);
    }

    /// Stops asking for pre-votes. The election timeout still counts from the last heartbeat.
    pub(crate) fn withdraw(&mut self) {
        debug_assert_eq!(self.leader(), INVALID_ID);
        let elapsed = self.election_elapsed();
        self.raw.raft.become_follower(self.term(), INVALID_ID);
        self.raw.raft.election_elapsed = elapsed;
    }

    /// Forgets the leader, so that this member may give its vote to another one.
    pub(crate) fn forget_leader(&mut self) {
        debug_assert!(!self.is_leader());
        self.raw.raft.leader_id = INVALID_ID;
    }

    /// Replaces the random election timeout of raft-rs.
    pub(crate) fn set_election_timeout(&mut self, ticks: usize) {
        debug_assert!(elections::range(self.settings.election_ticks).contains(&(ticks as u64)));
        self.raw.raft.set_randomized_election_timeout(ticks);
    }

    /// Advances one tick without campaigning. After the election timeout, the member only forgets
    /// its leader.
    pub(crate) fn tick_without_campaign(&mut self) {
        debug_assert!(!self.is_leader());
        self.raw.raft.election_elapsed += 1;
        if self.raw.raft.pass_election_timeout() {
            self.forget_leader();
        }
    }

    /// Restarts the election timer, as a heartbeat from the leader would.
    pub(super) fn restart_election_timer(&mut self) {
        debug_assert!(!self.is_leader() && self.is_heard(self.leader(), 1));
        self.raw.raft.election_elapsed = 0;
    }

    /// Marks a member as active for the leader's quorum check. Only liveness depends on this mark:
    /// no read relies on it.
    pub(crate) fn note_active(&mut self, id: u64) {
        debug_assert!(self.is_heard(id, 1));
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(id) {
            progress.recent_active = true;
        }
    }

    /// Sends the commit index to all followers, with any entries that they lack.
    pub(crate) fn broadcast_commit(&mut self) {
        debug_assert!(self.is_leader());
        self.raw.raft.bcast_append();
    }

    /// Sets how many appends may be in flight to a follower.
    pub(crate) fn set_append_window(&mut self, id: u64, appends: usize) {
        debug_assert!(self.is_leader() && appends > 0);
        self.raw.raft.adjust_max_inflight_msgs(id, appends);
    }

    /// Passes a heartbeat response to raft-rs, with room in the window for one more append. raft-rs
    /// would free only one slot, but the window may have shrunk far below the number of lost
    /// appends that still occupy it.
    pub(crate) fn step_and_resend(&mut self, answer: Message) {
        debug_assert_eq!(answer.get_msg_type(), MessageType::MsgHeartbeatResponse);
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(answer.from) {
            while progress.ins.full() {
                progress.ins.free_first_one();
            }
        }
        self.step(answer);
    }

    /// Passes a heartbeat response to raft-rs, and keeps the appends to its sender paused.
    pub(crate) fn step_without_sending(&mut self, answer: Message) {
        debug_assert_eq!(answer.get_msg_type(), MessageType::MsgHeartbeatResponse);
        let id = answer.from;
        let Some(progress) = self.raw.raft.mut_prs().get_mut(id) else {
            return self.step(answer);
        };
        debug_assert!(progress.is_paused());
        // `Snapshot` is the only progress state in which raft-rs sends a follower no appends.
        let state = std::mem::replace(&mut progress.state, ProgressState::Snapshot);
        let paused = progress.paused;
        self.step(answer);
        let progress = self.raw.raft.mut_prs().get_mut(id);
        if let Some(progress) = progress.filter(|it| it.state == ProgressState::Snapshot) {
            progress.state = state;
            progress.paused = paused;
        }
    }

    fn message_to(&self, to: u64, msg_type: MessageType) -> Message {
        Message {
            msg_type,
            to,
            from: self.own_id(),
            term: self.term(),
            ..Message::default()
        }
    }
}
