//! Chooses the round-trip time, the sync time and the disk rate of a run.

use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

use varve_engine::disk::sim::Rng;
use varve_harness::conditions::Conditions;
use varve_harness::profile::Profile;
use varve_harness::slow_disk::DiskModel;

use crate::args::TortureArgs;

/// The round-trip times between members, in milliseconds, from which a run that simulates a slow network
/// picks one.
const RTT_MILLIS: [u64; 3] = [2, 5, 10];
const SYNC_MILLIS: [u64; 3] = [2, 5, 10];
const MEGABYTES_PER_SECOND: [u64; 3] = [30, 60, 125];

/// Returns the network and disk profile that the flags select, and fails if this machine cannot
/// simulate it. Without such flags, the seed selects a profile. If this machine cannot simulate
/// that profile's disks, returns only its network part, with the reason.
pub(crate) fn choose(
    args: &TortureArgs,
    folder: &Path,
) -> Result<(Conditions, Option<String>), String> {
    let check = |it| DiskModel::check(it, folder).map_err(|error| error.to_string());
    if args.profile.given().is_some() {
        let given = args.profile.conditions();
        return check(given).map(|()| (given, None));
    }
    let drawn = Conditions::from(draw(args.seed));
    let only_network = Conditions::from(Profile {
        rtt: drawn.profile.rtt,
        ..Profile::default()
    });
    if args.wants_late_writes() {
        return Ok((only_network, None));
    }
    Ok(check(drawn).map_or_else(|why| (only_network, Some(why)), |()| (drawn, None)))
}

/// Returns this machine's own profile, the cloud profile or a slower one. Any three consecutive
/// seeds cover all three.
fn draw(seed: u64) -> Profile {
    let mut rng = Rng::new(seed);
    let mut pick = |choices: [u64; 3]| choices[rng.below(3) as usize];
    match seed % 3 {
        1 => Profile::default(),
        2 => Profile::CLOUD,
        _ => Profile {
            rtt: Duration::from_millis(pick(RTT_MILLIS)),
            sync_time: Duration::from_millis(pick(SYNC_MILLIS)),
            disk_rate: NonZeroU64::new(pick(MEGABYTES_PER_SECOND) * 1_000_000),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(words: &[&str]) -> Profile {
        let chosen = choose(&TortureArgs::of(words), &std::env::temp_dir());
        chosen.unwrap().0.profile
    }

    #[test]
    fn any_three_consecutive_seeds_select_no_added_delay_the_cloud_profile_and_a_slower_profile() {
        for first in 0..100 {
            let mut profiles = [first, first + 1, first + 2].map(draw);
            profiles.sort_by_key(|profile| profile.rtt);
            assert_eq!(profiles[..2], [Profile::default(), Profile::CLOUD]);
            assert!(profiles[2].rtt > Profile::CLOUD.rtt && profiles[2].slows_disks());
        }
    }

    #[test]
    fn a_network_or_disk_flag_overrides_the_whole_profile_chosen_by_the_seed() {
        assert_eq!(chosen(&["--seed=2"]).rtt, Profile::CLOUD.rtt);
        assert!(chosen(&["--seed=2", "--rtt=0"]).is_native());
    }

    #[test]
    fn the_fault_that_kills_during_a_slow_write_cannot_be_combined_with_a_simulated_slow_disk() {
        let fault = "--fault=kill -9 during a slow write";
        assert!(!chosen(&["--seed=2", fault]).slows_disks());
        assert!(TortureArgs::of(&["--cloud", fault]).check().is_err());
    }
}
