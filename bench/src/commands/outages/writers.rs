//! The writing clients: a fixed-rate writer of one hot key, and a read-your-writes client with
//! short timeouts at each member.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::Instant;

use tokio::time::sleep;
use varve_etcd_api::RangeResponse;
use varve_harness::member::node_name;
use varve_harness::{Error, Result};

use super::journal::HarmKind;
use super::scene::{BUSY_KEY, MEMBERS, Reply, Scene, ask, put};
use crate::drivers::balancer::Balancer;
use crate::drivers::etcd::{self, RANGE};
use crate::tuning::{
    BUSY_PUT_INTERVAL, FAILOVER_CALL_TIMEOUT, MIN_COUNTED_PAUSE, SHORT_DEADLINE, SHORT_WRITER_REST,
    VERIFY_PAGE_TIMEOUT,
};
use crate::workload::open_loop::open_loop;

/// Number of keys that each read-your-writes client cycles through. It moves to the next key about once per
/// injected fault.
const KEYS_OF_A_WRITER: u64 = 16;

/// Puts one hot key through all members round-robin, and measures the gaps between
/// acknowledgements.
#[derive(Default)]
pub(super) struct SteadyWriter {
    acknowledged: Cell<i64>,
    last_answer: Cell<Option<Instant>>,
}

impl SteadyWriter {
    const NAME: &str = "steady writer";

    pub(super) async fn run(&self, scene: &Scene<'_>) -> ! {
        let put = async || {
            let answer = put(&scene.anywhere, FAILOVER_CALL_TIMEOUT, BUSY_KEY, b"x").await;
            if answer.is_ok() {
                self.acknowledged.update(|count| count + 1);
                self.end_pause(scene);
            }
        };
        open_loop(BUSY_PUT_INTERVAL, put, pending()).await.1
    }

    /// Records the time since the last acknowledged put as a write pause. A long pause counts as a
    /// disruption.
    pub(super) fn end_pause(&self, scene: &Scene<'_>) {
        let last = self.last_answer.replace(Some(Instant::now()));
        let pause = last.map(|it| it.elapsed()).unwrap_or_default();
        scene.journal.note_pause(pause);
        if pause > MIN_COUNTED_PAUSE {
            let detail = format!("no put was acknowledged for {pause:.1?}");
            scene
                .journal
                .note_harm(HarmKind::WritesPaused, Self::NAME, detail);
        }
    }

    /// Checks at each member that the hot key's version accounts for every acknowledged put.
    pub(super) async fn verify(&self, scene: &Scene<'_>) -> Result<()> {
        for member in MEMBERS {
            let name = node_name(member);
            let acknowledged = self.acknowledged.get();
            let request = etcd::range_request(BUSY_KEY.as_bytes(), b"", 0, false);
            let read = ask(&scene.members[member], VERIFY_PAGE_TIMEOUT, RANGE, request).await;
            let read: RangeResponse = read.map_err(|what| Error::failed(&name, what))?;
            let version = read.kvs.first().map_or(0, |kv| kv.version);
            if let Ok(lost @ 1..) = u64::try_from(acknowledged - version) {
                let detail = format!("{name} has version {version} after {acknowledged} puts");
                scene
                    .journal
                    .note_harms(HarmKind::WriteLost, lost, Self::NAME, detail);
            }
        }
        Ok(())
    }
}

/// The writes of a read-your-writes client with short timeouts. Their values count up from 1.
///
/// After a put that failed, the client puts the same key until a put is acknowledged, and then
/// continues with the next key. So a failed put that takes effect later stays visible.
#[derive(Default)]
struct OwnWrites {
    last_value: u64,
    /// How often this client has switched to its next key. Modulo the number of its keys, it selects the key
    /// to put.
    moves: u64,
    /// The last acknowledged value of each key.
    acknowledged: BTreeMap<u64, u64>,
    /// The key and value of each put that failed.
    given_up: BTreeSet<(u64, u64)>,
}

impl OwnWrites {
    /// Returns the key and the value of the next put.
    fn next_put(&mut self) -> (u64, u64) {
        self.last_value += 1;
        (self.moves % KEYS_OF_A_WRITER, self.last_value)
    }

    fn note_answer(&mut self, key: u64, value: u64, is_acknowledged: bool) {
        if !is_acknowledged {
            self.given_up.insert((key, value));
            return;
        }
        self.acknowledged.insert(key, value);
        if self.given_up.contains(&(key, value - 1)) {
            self.moves += 1;
        }
    }

    /// Returns a disruption for each key whose stored value is older than its last acknowledged
    /// value. Each is reported only once.
    fn check(&mut self, stored: &BTreeMap<u64, u64>) -> Vec<(HarmKind, String)> {
        let mut harms = Vec::new();
        self.acknowledged.retain(|key, acknowledged| {
            let found = stored.get(key).copied().unwrap_or(0);
            if found >= *acknowledged {
                return true;
            }
            let kind = if self.given_up.contains(&(*key, found)) {
                HarmKind::WriteUndone
            } else {
                HarmKind::WriteLost
            };
            let detail =
                format!("key {key} has value {found} after {acknowledged} was acknowledged");
            harms.push((kind, detail));
            false
        });
        harms
    }
}

/// Writes at one member with short deadlines, and reads all its keys after each acknowledged put.
pub(super) async fn write_and_read_back(scene: &Scene<'_>, member: usize) -> ! {
    let client = &scene.members[member];
    let folder = format!("own/{}", node_name(member));
    let name = format!("writer at {}", node_name(member));
    let mut writes = OwnWrites::default();
    loop {
        sleep(SHORT_WRITER_REST).await;
        let (key, value) = writes.next_put();
        let path = format!("{folder}/{key}");
        let answer = put(client, SHORT_DEADLINE, &path, value.to_string().as_bytes()).await;
        writes.note_answer(key, value, answer.is_ok());
        if answer.is_ok()
            && let Ok(stored) = read_numbers(client, &folder).await
        {
            for (kind, detail) in writes.check(&stored) {
                scene.journal.note_harm(kind, &name, detail);
            }
        }
    }
}

/// Returns the keys under the prefix `folder` and their values, parsed as numbers. The read is
/// linearizable.
async fn read_numbers(client: &Balancer, folder: &str) -> Reply<BTreeMap<u64, u64>> {
    let start = format!("{folder}/");
    let end = format!("{folder}0");
    let request = etcd::range_request(start.as_bytes(), end.as_bytes(), 0, false);
    let read: RangeResponse = ask(client, SHORT_DEADLINE, RANGE, request).await?;
    let number = |bytes: &[u8]| str::from_utf8(bytes).ok()?.parse().ok();
    let pairs = read.kvs.iter().filter_map(|kv| {
        let key = number(kv.key.strip_prefix(start.as_bytes())?)?;
        Some((key, number(&kv.value)?))
    });
    Ok(pairs.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a writer's state after puts of the values 1, 2 and so on. `answers` says which puts
    /// were acknowledged.
    fn after(answers: &[bool]) -> OwnWrites {
        let mut writes = OwnWrites::default();
        for is_acknowledged in answers {
            let (key, value) = writes.next_put();
            writes.note_answer(key, value, *is_acknowledged);
        }
        writes
    }

    fn harms(writes: &mut OwnWrites, stored: &[(u64, u64)]) -> Vec<HarmKind> {
        let harms = writes.check(&stored.iter().copied().collect());
        harms.into_iter().map(|(kind, _)| kind).collect()
    }

    #[test]
    fn a_failed_put_may_take_effect_until_a_later_one_is_acknowledged() {
        assert_eq!(harms(&mut after(&[true, false]), &[(0, 2)]), []);
        let mut writes = after(&[true, false, true, true]);
        assert_eq!(harms(&mut writes, &[(0, 3), (1, 4)]), []);
        let undone = [(0, 2), (1, 4)];
        assert_eq!(harms(&mut writes, &undone), [HarmKind::WriteUndone]);
        assert_eq!(harms(&mut writes, &undone), []);
    }

    #[test]
    fn reading_an_older_value_or_no_value_counts_as_a_lost_write() {
        for stored in [&[(0, 1)][..], &[]] {
            assert_eq!(
                harms(&mut after(&[true, true]), stored),
                [HarmKind::WriteLost]
            );
        }
    }
}
