//! The fault schedule of a run, which depends only on the flags.
//!
//! A fault names its members by role, so each store gets the same schedule whichever member leads.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use itertools::Itertools;

use crate::random::Random;
use crate::tuning::{
    CALM_TIME, DEGRADED_TIME, DRAWN_FAULT_TENTHS, FAULT_LENGTHS, NARROW_CATCH_UP_LIMIT,
    RESET_HOLDS, RESTART_DELAYS, ROLLING_RESTART_PAUSE,
};
use crate::usage::{name_of, some_time};

/// The default list of fault kinds that the `outages` benchmark injects in rotation. The long kinds appear
/// only once.
pub(super) const DEFAULT_FAULTS: &str = "drop,reject,reset,dead,crawl,narrow,reset-restart,drop,restarts,\
    reject,drop,full-disk,dead,reset-restart,drop,catch-up";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum FaultKind {
    /// The links stall: they deliver nothing, and report no error.
    Drop,
    /// Open connections are closed, and new connections are closed immediately.
    Reject,
    /// The links stall, and then discard the pending data and close their connections.
    Reset,
    /// Open connections silently discard all data, and new connections work.
    Dead,
    /// The links have a low rate, and large puts fill them.
    Narrow,
    /// A reset, and after the fault's length a graceful restart of the leader.
    ResetRestart,
    /// A follower misses many writes, and catches up over links of 16 Mbit/s.
    CatchUp,
    /// A member sends only 100 kbit/s, while clients send it large puts.
    Crawl,
    /// The disk of a member is full, while large puts go to another one.
    FullDisk,
    /// One member after the other is restarted, with the fault's length between them.
    Restarts,
    /// No sync of a disk completes.
    DiskPause,
    /// SIGSTOP, and later SIGCONT.
    Pause,
    /// SIGKILL, and later a restart.
    Kill,
}

/// The kinds from which `--draw` chooses: those of links, of disks and of processes.
const DRAWN_KINDS: [FaultKind; 8] = {
    use FaultKind::*;
    [Drop, Drop, Reject, Dead, DiskPause, DiskPause, Pause, Kill]
};
/// The numbers of repeats from which `--draw` chooses.
const DRAWN_REPEATS: [u32; 3] = [1, 1, 3];

impl FaultKind {
    fn lengths(self) -> &'static [Duration] {
        match self {
            Self::Drop | Self::Reject | Self::Dead | Self::Narrow => &FAULT_LENGTHS,
            Self::DiskPause | Self::Pause | Self::Kill => &FAULT_LENGTHS,
            Self::Reset => &RESET_HOLDS,
            Self::ResetRestart => &RESTART_DELAYS,
            Self::CatchUp => &[NARROW_CATCH_UP_LIMIT],
            Self::Crawl | Self::FullDisk => &[DEGRADED_TIME],
            Self::Restarts => &[ROLLING_RESTART_PAUSE],
        }
    }

    fn targets(self) -> &'static [FaultTarget] {
        match self {
            Self::CatchUp => &[FaultTarget::Follower],
            Self::Crawl | Self::FullDisk => &[FaultTarget::Leader, FaultTarget::Follower],
            Self::Restarts => &[FaultTarget::All],
            Self::DiskPause | Self::Pause | Self::Kill => {
                &[FaultTarget::Leader, FaultTarget::Follower, FaultTarget::All]
            }
            _ => FaultTarget::value_variants(),
        }
    }
}

/// The links that a fault acts on, or the member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum FaultTarget {
    /// Both links of the leader.
    Leader,
    /// Both links of a follower.
    Follower,
    /// The link between the leader and a follower.
    Link,
    /// All three links, or all members.
    All,
}

/// An element of `--faults`: `KIND[:TARGET[:LENGTH[:REPEATS]]]`. The seed chooses a missing target or
/// length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FaultPattern {
    kind: FaultKind,
    target: Option<FaultTarget>,
    length: Option<Duration>,
    repeats: u32,
}

impl FromStr for FaultPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.splitn(4, ':');
        let kind = choice(
            parts.next().unwrap_or_default(),
            FaultKind::value_variants(),
        )?;
        let target = parts.next().map(|name| choice(name, kind.targets()));
        Ok(Self {
            kind,
            target: target.transpose()?,
            length: parts.next().map(some_time).transpose()?,
            repeats: parts.next().map_or(Ok(1), repeats)?,
        })
    }
}

fn repeats(text: &str) -> Result<u32, String> {
    let count = text.parse().ok().filter(|count| (1..=1000).contains(count));
    count.ok_or(format!(
        "`{text}` is not a number of repeats from 1 to 1000"
    ))
}

/// Returns the choice with this name, or an error that lists all valid names.
fn choice<T: ValueEnum + Copy>(name: &str, choices: &[T]) -> Result<T, String> {
    let found = choices.iter().find(|it| name_of(**it) == name);
    let names = choices.iter().map(|it| name_of(*it)).join(", ");
    found
        .copied()
        .ok_or(format!("`{name}` is not one of: {names}"))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PlannedFault {
    pub(super) kind: FaultKind,
    pub(super) target: FaultTarget,
    pub(super) length: Duration,
    pub(super) repeats: u32,
    /// The follower that the fault affects, as its distance from the leader in the circular member list: 1 or
    /// 2.
    pub(super) follower_step: usize,
}

impl fmt::Display for PlannedFault {
    /// Writes the fault as `--faults` reads it.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = name_of(self.kind);
        let target = name_of(self.target);
        write!(out, "{kind}:{target}:{}s", self.length.as_secs_f64())?;
        if self.repeats > 1 {
            write!(out, ":{}", self.repeats)?;
        }
        Ok(())
    }
}

/// Returns a schedule that cycles through `patterns`, until the faults and the pauses between them
/// fill `duration`.
pub(super) fn plan(patterns: &[FaultPattern], seed: u64, duration: Duration) -> Vec<PlannedFault> {
    let mut random = Random::new(seed);
    let mut targets = BTreeMap::new();
    let mut lengths = BTreeMap::new();
    let mut faults = Vec::new();
    let mut planned = Duration::ZERO;
    for &FaultPattern {
        kind,
        target,
        length,
        repeats,
    } in patterns.iter().cycle()
    {
        if planned >= duration {
            break;
        }
        let targets = targets.entry(kind).or_default();
        let lengths = lengths.entry(kind).or_default();
        let fault = PlannedFault {
            kind,
            target: target.unwrap_or_else(|| draw(targets, kind.targets(), &mut random)),
            length: length.unwrap_or_else(|| draw(lengths, kind.lengths(), &mut random)),
            repeats,
            follower_step: 1 + random.below(2) as usize,
        };
        planned = planned
            .saturating_add(fault.length.saturating_mul(repeats))
            .saturating_add(CALM_TIME);
        faults.push(fault);
    }
    faults
}

/// Returns `count` random faults. Their lengths are log-uniform.
pub(super) fn drawn(count: u32, seed: u64) -> Vec<PlannedFault> {
    let mut random = Random::new(seed);
    let mut kinds = Vec::new();
    let mut targets = BTreeMap::new();
    let mut repeats = Vec::new();
    let [least, most] = DRAWN_FAULT_TENTHS;
    let fault = |_| {
        let kind = draw(&mut kinds, &DRAWN_KINDS, &mut random);
        let tenths = least * (most / least).powf(f64::from(random.below(101)) / 100.0);
        PlannedFault {
            kind,
            target: draw(
                targets.entry(kind).or_default(),
                kind.targets(),
                &mut random,
            ),
            length: Duration::from_millis(100 * tenths.round() as u64),
            repeats: draw(&mut repeats, &DRAWN_REPEATS, &mut random),
            follower_step: 1 + random.below(2) as usize,
        }
    };
    (0..count).map(fault).collect()
}

/// Takes a random element out of `left`, which is refilled from `all` when it is empty. So each element
/// comes once before any comes again.
fn draw<T: Copy>(left: &mut Vec<T>, all: &[T], random: &mut Random) -> T {
    if left.is_empty() {
        left.extend(all);
    }
    left.swap_remove(random.below(left.len() as u32) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(patterns: &str, seed: u64, seconds: u64) -> Vec<PlannedFault> {
        let patterns: Vec<_> = patterns.split(',').map(|it| it.parse().unwrap()).collect();
        plan(&patterns, seed, Duration::from_secs(seconds))
    }

    #[test]
    fn the_same_seed_gives_the_same_faults() {
        let faults = planned(DEFAULT_FAULTS, 1, 1200);
        assert_eq!(faults, planned(DEFAULT_FAULTS, 1, 1200));
        assert_ne!(faults, planned(DEFAULT_FAULTS, 2, 1200));
        assert!(faults.starts_with(&planned(DEFAULT_FAULTS, 1, 60)));
    }

    #[test]
    fn the_default_schedule_covers_all_targets_and_durations_of_each_fault_kind() {
        let faults = planned(DEFAULT_FAULTS, 1, 1800);
        let kinds = FaultKind::value_variants().iter();
        for kind in kinds.filter(|kind| **kind <= FaultKind::Restarts) {
            let of_kind = || faults.iter().filter(|fault| fault.kind == *kind);
            for target in kind.targets() {
                assert!(of_kind().any(|it| it.target == *target), "{kind:?}");
            }
            for length in kind.lengths() {
                assert!(of_kind().any(|it| it.length == *length), "{kind:?}");
            }
        }
    }

    #[test]
    fn the_fault_durations_include_one_between_each_two_consecutive_timeouts_of_a_member() {
        let timeouts = [
            0, 300, 1000, 1400, 1500, 2000, 3000, 4000, 5000, 7000, 60_000,
        ];
        for (below, above) in timeouts.into_iter().tuple_windows() {
            let is_between = |length: &Duration| (below + 1..above).contains(&length.as_millis());
            assert!(FAULT_LENGTHS.iter().any(is_between), "{below} to {above}");
        }
    }

    #[test]
    fn fully_specified_faults_repeat_in_the_given_order() {
        let faults = planned("drop:all:5.5s,reset:link:0.6s", 7, 15);
        let expected = "drop:all:5.5s,reset:link:0.6s,drop:all:5.5s";
        assert_eq!(faults.iter().join(","), expected);
    }

    #[test]
    fn sixty_drawn_faults_cover_each_kind_and_target_and_can_be_repeated_by_name() {
        let faults = drawn(60, 1);
        assert_ne!(faults, drawn(60, 2));
        for kind in DRAWN_KINDS {
            for target in kind.targets() {
                assert!(
                    faults
                        .iter()
                        .any(|it| (it.kind, it.target) == (kind, *target))
                );
            }
        }
        assert_eq!(faults.iter().filter(|it| it.repeats == 3).count(), 20);
        for fault in faults {
            assert!((300..=10_000).contains(&fault.length.as_millis()));
            let again = planned(&fault.to_string(), 1, 1)[0];
            assert_eq!(again.to_string(), fault.to_string());
        }
    }

    #[test]
    fn an_invalid_fault_pattern_is_rejected_with_the_reason() {
        for (text, error) in [
            ("flood", "`flood` is not one of: drop, reject"),
            ("catch-up:all", "`all` is not one of: follower"),
            ("drop:all:1:0", "`0` is not a number of repeats"),
            ("drop:all:0", "must not be zero"),
        ] {
            assert!(text.parse::<FaultPattern>().unwrap_err().starts_with(error));
        }
    }
}
