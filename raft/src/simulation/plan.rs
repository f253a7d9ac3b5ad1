//! The parameters of a run: which faults can happen, and how large and fast everything is.

use clap::ValueEnum;
use varve_engine::disk::sim::Rng;

use super::schedule::{Micros, SECOND};

/// Which faults can happen. The values of `varve-sim --profile`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "PascalCase")]
pub enum Profile {
    /// Network and disk faults
    Everything,
    /// Network and disk faults while members join and leave
    Membership,
    /// Crashes, power losses, slow and failing disks
    Disks,
    /// Lost, late and duplicated messages, partitions, slow links, pauses
    Network,
    /// Network and disk faults, and flipped bits on one disk
    BitRot,
    /// No faults
    Fair,
    /// One member alone, with disk faults
    Single,
    /// Short disk hangs only. They must not cause an election
    SlowDisks,
    /// One disk at a time hangs for seconds, usually the leader's
    StuckDisks,
    /// One store at a time is full or hangs for seconds while its log works, usually the leader's
    FullStores,
    /// One member at a time is paused for longer than an election takes, usually the leader
    Pauses,
    /// No faults, but syncs of 10 ms and a flood of writes at some members
    Crowded,
    /// One failure at a time, which only that member's clients may notice: of a process, a disk or links
    Failovers,
    /// One fault of links at a time: they become narrow, are reset, or are all cut
    BadLinks,
    /// Network and disk faults. Then only a quorum is healed, and must serve beside the others
    Degraded,
}

impl Profile {
    /// Returns the profile of a seed. The ones with many kinds of faults come up most often.
    pub(super) fn of(seed: u64) -> Self {
        const BY_SEED: [Profile; 22] = [
            Profile::Everything,
            Profile::Membership,
            Profile::Disks,
            Profile::Network,
            Profile::Everything,
            Profile::BitRot,
            Profile::Membership,
            Profile::Fair,
            Profile::Everything,
            Profile::Single,
            Profile::Membership,
            Profile::SlowDisks,
            Profile::StuckDisks,
            Profile::FullStores,
            Profile::Pauses,
            Profile::Crowded,
            Profile::Failovers,
            Profile::Network,
            Profile::Failovers,
            Profile::BadLinks,
            Profile::BadLinks,
            Profile::Degraded,
        ];
        BY_SEED[(seed % BY_SEED.len() as u64) as usize]
    }

    /// Returns whether leases must live for as long as their holders renew them. This holds in the
    /// profiles that never stop or cut off a member while the others keep running.
    pub(super) fn keeps_leases(self) -> bool {
        use Profile::*;
        matches!(
            self,
            Fair | SlowDisks | StuckDisks | FullStores | Crowded | BadLinks
        )
    }

    /// Returns `n` if one in `n` operations has a short deadline, or `None` if none has.
    pub(super) fn impatience_interval(self) -> Option<usize> {
        match self {
            Self::BadLinks => Some(2),
            Self::Everything | Self::Network | Self::Failovers => Some(8),
            _ => None,
        }
    }
}

/// The parameters of one run.
#[derive(Debug, Clone)]
pub(super) struct RunPlan {
    pub(super) profile: Profile,
    pub(super) members: usize,
    pub(super) heartbeat_ticks: u64,
    pub(super) tick_us: Micros,
    /// Largest error of a member's clock, in percent.
    pub(super) drift_percent: u64,
    pub(super) clients: usize,
    pub(super) keys: u64,
    /// The number of simulated clients that hold leases.
    pub(super) sessions: usize,
    pub(super) watchers: usize,
    /// Mean time between two operations of a client.
    pub(super) think_us: Micros,
    /// Time after which a client gives up on a request.
    pub(super) request_timeout_us: Micros,
    pub(super) latency_us: Micros,
    pub(super) loss_permille: u64,
    pub(super) duplicate_permille: u64,
    pub(super) sync_us: Micros,
    pub(super) apply_us: Micros,
    pub(super) checkpoint_us: Micros,
    /// Mean time between two faults. 0 means no faults.
    pub(super) fault_us: Micros,
    /// Mean time between two membership changes. 0 means no changes.
    pub(super) change_us: Micros,
    pub(super) catchup_entries: u64,
    pub(super) strict: bool,
    /// Whether the members differ in their priority as leaders.
    pub(super) has_priorities: bool,
    pub(super) max_apply_bytes: usize,
    pub(super) log_cache_bytes: usize,
    pub(super) segment_bytes: u64,
    /// Probability that a member stores its data in the B+tree engine instead of in memory.
    pub(super) btree_percent: u64,
    /// Maximum bytes of writes that may be queued or uncommitted at a member (`Config::max_pending_bytes`).
    /// Its admission window is a fraction of this.
    pub(super) max_pending_bytes: usize,
}

impl RunPlan {
    pub(super) fn new(profile: Profile, rng: &mut Rng) -> Self {
        let mut pick = |choices: &[u64]| choices[rng.below(choices.len() as u64) as usize];
        let heartbeat_ticks = pick(&[1, 2, 5]);
        let lossy = matches!(
            profile,
            Profile::Network | Profile::Everything | Profile::Membership | Profile::BitRot
        );
        let members = match profile {
            Profile::Single => 1,
            Profile::Membership => pick(&[1, 3, 3, 5]),
            // With three voters, a deposed leader's reads wait for the index that it has announced. That
            // would hide a bug that causes stale reads.
            Profile::Pauses => pick(&[3, 5, 5]),
            _ => pick(&[3, 3, 3, 5]),
        };
        let plan = Self {
            profile,
            members: members as usize,
            heartbeat_ticks,
            tick_us: 100_000 / heartbeat_ticks,
            drift_percent: pick(&[0, 2, 10]),
            clients: pick(&[2, 4, 6, 8]) as usize,
            keys: pick(&[1, 3, 6, 20]),
            sessions: pick(&[1, 2, 4]) as usize,
            watchers: pick(&[1, 3]) as usize,
            think_us: pick(&[5_000, 30_000, 100_000]),
            request_timeout_us: 10 * SECOND,
            latency_us: pick(&[200, 1_000, 8_000]),
            loss_permille: if lossy { pick(&[0, 5, 30]) } else { 0 },
            duplicate_permille: if lossy { pick(&[0, 10, 50]) } else { 0 },
            sync_us: pick(&[100, 1_000, 10_000]),
            apply_us: pick(&[50, 500, 20_000]),
            checkpoint_us: pick(&[200_000, 1_000_000, 5_000_000]),
            fault_us: match profile {
                Profile::Fair | Profile::Crowded => 0,
                _ => pick(&[300_000, 800_000, 2_000_000]),
            },
            change_us: match profile {
                Profile::Membership => pick(&[300_000, 1_000_000]),
                _ => 0,
            },
            catchup_entries: pick(&[3, 50, 5_000]),
            strict: pick(&[0, 1, 1]) == 1,
            has_priorities: lossy && pick(&[0, 0, 1]) == 1,
            max_apply_bytes: pick(&[2 << 10, 1 << 20]) as usize,
            log_cache_bytes: pick(&[4 << 10, 1 << 20]) as usize,
            segment_bytes: pick(&[64 << 10, 256 << 10]),
            btree_percent: pick(&[0, 50, 100]),
            max_pending_bytes: pick(&[8 << 10, 1 << 20, 1 << 20]) as usize,
        };
        plan.sharpened()
    }

    /// Adjusts the random parameters for a fault profile that targets one kind of bug.
    fn sharpened(self) -> Self {
        match self.profile {
            // Use a short request timeout. Otherwise all clients would wait at the paused member,
            // and none would write elsewhere.
            Profile::Pauses => Self {
                request_timeout_us: 300_000,
                ..self
            },
            // Only the syncs are slow, and the admission windows are large enough for the write
            // floods to reach the leader.
            Profile::Crowded => Self {
                sync_us: 10_000,
                latency_us: self.latency_us.min(1_000),
                apply_us: self.apply_us.min(500),
                max_pending_bytes: 1 << 20,
                ..self
            },
            // The admission window is large, so that it never causes a write to fail. Clients send
            // rarely, which leaves enough simulation steps for long faults.
            Profile::Failovers => Self {
                heartbeat_ticks: 5,
                tick_us: 20_000,
                max_pending_bytes: 1 << 20,
                think_us: self.think_us.max(30_000),
                fault_us: 300_000,
                ..self
            },
            // Large writes must fit the admission window. Clients send rarely, which leaves enough
            // steps for the long liveness phase.
            Profile::Degraded => Self {
                max_pending_bytes: 1 << 20,
                think_us: 100_000,
                ..self
            },
            // Clients send rarely, so that their load fits the bandwidth of a throttled link.
            Profile::BadLinks => Self {
                heartbeat_ticks: 5,
                tick_us: 20_000,
                max_pending_bytes: 1 << 20,
                think_us: 100_000,
                fault_us: 300_000,
                ..self
            },
            _ => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `varve-sim` finds some deliberate bugs with one profile, so a long run must have them all.
    #[test]
    fn the_seeds_of_a_run_cover_every_profile() {
        for profile in Profile::value_variants() {
            assert!(
                (0..100).any(|seed| Profile::of(seed) == *profile),
                "{profile:?}"
            );
        }
    }
}
