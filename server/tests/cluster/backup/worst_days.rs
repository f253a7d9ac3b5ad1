//! Seeded fault injection around a continuous backup. Afterwards each restore must have the state
//! hash of its point in time, or fail, or warn with a reason.

use std::fs;

use jiff::Timestamp;
use varve_types::ClusterVersion;

use super::{
    FakeClock, Follower, advice_in, files, histories_in, passed_second, restore_into,
    restored_with_output, run, state,
};
use crate::common::{Cluster, put, wait_for_version, wait_until};

const FLAGS: &str = "--full-interval 3s";

/// A revision and its state hash.
type State = (i64, u128);

struct Day {
    cluster: Cluster,
    follower: Option<Follower>,
    node_clock: FakeClock,
    follower_clock: FakeClock,
    seed: u64,
    /// Points in time to restore, each with the node's state at the end of that second.
    moments: Vec<(Timestamp, State)>,
    states: Vec<State>,
    /// Whether the cluster was restored or wiped.
    has_break: bool,
    events: Vec<&'static str>,
}

impl Day {
    fn below(&mut self, bound: usize) -> usize {
        varve_engine::random::next(&mut self.seed) as usize % bound
    }

    async fn start_node(&mut self) {
        self.cluster.spawn_in(0, &self.node_clock.environment());
        self.cluster.wait_healthy();
        wait_for_version(&self.cluster.members, ClusterVersion::NEWEST.0);
        self.states.push(state(&self.cluster).await);
    }

    fn start_follower(&mut self) {
        self.follower = None;
        self.follower = Some(self.follower_clock.follower(&self.cluster, FLAGS));
    }

    async fn write(&mut self) {
        for _ in 0..=self.below(4) {
            let key = self.below(5).to_string();
            let value = self.below(1 << 30).to_string();
            put(&self.cluster.client(), &key, &value).await.unwrap();
            self.states.push(state(&self.cluster).await);
        }
    }

    /// Restarts the node from the restore that these arguments describe, or without data if the
    /// restore fails.
    async fn replace_data(&mut self, arguments: &str) {
        self.cluster.members[0].kill();
        fs::remove_dir_all(&self.cluster.members[0].data_dir).unwrap();
        let _ = restore_into(&self.cluster, &self.cluster, arguments);
        self.has_break = true;
        self.start_node().await;
    }

    /// Injects one fault, and returns its name.
    async fn strike(&mut self) -> &'static str {
        match self.below(9) {
            0 => {
                self.follower = None;
                "follower stopped"
            }
            1 => {
                self.start_follower();
                "follower restarted"
            }
            2 => {
                self.cluster.members[0].kill();
                self.start_node().await;
                "node killed"
            }
            3 => {
                self.replace_data("nothing").await;
                "node wiped"
            }
            4 => {
                let files: Vec<_> = files(&self.cluster).into_keys().collect();
                let file = files[self.below(files.len())].display().to_string();
                self.replace_data(&file).await;
                "node restored"
            }
            5 => {
                let offset = ["+365d", "-365d"][self.below(2)];
                self.node_clock.set(offset);
                self.write().await;
                self.node_clock.set("+0");
                "node's clock jumped"
            }
            6 => {
                let offset = ["+2d", "-2d"][self.below(2)];
                self.follower_clock.set(offset);
                if self.below(2) == 0 {
                    self.start_follower();
                }
                self.write().await;
                self.note_moment().await;
                self.follower_clock.set("+0");
                self.start_follower();
                "follower's clock jumped"
            }
            7 => {
                let files: Vec<_> = files(&self.cluster).into_keys().collect();
                let file = &files[self.below(files.len())];
                let mut bytes = fs::read(file).unwrap();
                let at = self.below(bytes.len());
                bytes[at] ^= 1;
                bytes.truncate([bytes.len(), at + 1][self.below(2)]);
                fs::write(file, bytes).unwrap();
                "file damaged"
            }
            _ => {
                let (revision, _) = state(&self.cluster).await;
                let _ = run(&self.cluster, &format!("compact {revision}"));
                "history compacted"
            }
        }
    }

    async fn note_moment(&mut self) {
        let state = state(&self.cluster).await;
        self.moments.push((passed_second(), state));
    }

    /// Restores the backup, and follows the advice in the error message if that fails. Returns
    /// whether the result is `expected`.
    async fn judge(&self, arguments: &str, expected: State) -> bool {
        let context = |text: &str| format!("{arguments} after {:?}: {text}", self.events);
        let error = match restored_with_output(&self.cluster, arguments) {
            Ok((new, output)) => {
                let found = state(&new).await;
                assert!(found == expected, "{}", context(&output));
                return true;
            }
            Err(error) => error,
        };
        let histories = histories_in(&error);
        assert!(
            histories.is_empty() || self.has_break,
            "{}",
            context(&error)
        );
        if error.contains("`snapshot restore ") {
            // The advised restore may fail, because an earlier chain may be damaged too.
            if let Ok((new, _)) = restored_with_output(&self.cluster, &advice_in(&error)) {
                assert!(
                    self.states.contains(&state(&new).await),
                    "{}",
                    context(&error)
                );
            }
        } else if let Some((_, span)) = error.split_once("it is one from ") {
            let numbers = span.split([' ', ',']).filter_map(|word| word.parse().ok());
            let numbers: Vec<i64> = numbers.collect();
            let is_inside = (numbers[0]..=numbers[1]).contains(&expected.0);
            assert!(is_inside || self.has_break, "{}", context(&error));
        }
        let mut is_found = false;
        for id in histories {
            let named = format!("{arguments} --history {id}");
            if let Ok((new, _)) = restored_with_output(&self.cluster, &named) {
                let found = state(&new).await;
                assert!(self.states.contains(&found), "{}", context(&error));
                is_found |= found == expected;
            }
        }
        is_found
    }
}

/// Runs the scenario of one seed. Returns how many points in time were restored exactly, or `None`
/// without libfaketime.
async fn live_through(seed: u64) -> Option<usize> {
    let cluster = Cluster::prepare(1, &[]);
    let mut day = Day {
        node_clock: FakeClock::new(&cluster, "node-clock")?,
        follower_clock: FakeClock::new(&cluster, "follower-clock")?,
        cluster,
        follower: None,
        seed,
        moments: Vec::new(),
        states: Vec::new(),
        has_break: false,
        events: Vec::new(),
    };
    day.start_node().await;
    day.start_follower();
    wait_until("there is a file", || !files(&day.cluster).is_empty());
    for _ in 0..8 {
        let event = day.strike().await;
        day.events.push(event);
        day.write().await;
        day.note_moment().await;
    }
    day.start_follower();
    day.write().await;
    let newest = state(&day.cluster).await;
    wait_until("the newest state is saved", || {
        files(&day.cluster).pop_last().unwrap().1 == newest.0
    });
    day.follower.as_ref()?.await_line("following");
    day.follower = None;
    assert!(
        day.judge("backup", newest).await,
        "seed {seed}: {:?}",
        day.events
    );
    let mut exact = 0;
    for (second, expected) in &day.moments {
        exact += usize::from(day.judge(&format!("backup --at {second}"), *expected).await);
    }
    Some(exact)
}

#[tokio::test]
#[ignore = "needs libfaketime"]
async fn after_random_faults_each_restore_is_exact_or_fails() {
    let seeds = std::env::var("VARVE_BACKUP_SEEDS").map_or(3, |it| it.parse().unwrap());
    let mut exact = 0;
    for seed in 0..seeds {
        let Some(count) = live_through(seed).await else {
            return varve_testing::skip::missing("libfaketime");
        };
        println!("seed {seed}: {count} seconds were restored exactly");
        exact += count as u64;
    }
    assert!(exact >= 2 * seeds, "errors alone would pass: {exact}");
}
