//! Whole moves under a random mix of transactions, compactions, leases and kills.
//!
//! `VARVE_MOVE_ROUNDS` is the number of moves, and `VARVE_MOVE_SEED` the seed of the first move. A
//! seed decides the steps, but not their timing.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use varve_engine::disk::sim::Rng;
use varve_etcd_api::{Event, WatchCreateRequest, WatchRequest, WatchResponse};

use super::site::{Running, Site};
use crate::client::{Grpc, post};
use crate::common::{Member, wait_until};

const STEPS: usize = 120;
const KEYS: u64 = 12;
const LEASES: u64 = 3;

struct Round {
    site: Site,
    rng: Rng,
    copies: Vec<Option<Running>>,
    /// The last revision at which a compaction was asked for.
    compacted: u64,
}

/// Returns the watch events from revision `first` to `last`, however they are grouped into replies.
fn events(member: &Member, first: u64, last: u64) -> String {
    let all = WatchCreateRequest {
        key: "k".into(),
        range_end: "l".into(),
        start_revision: first as i64,
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let grpc = Grpc::to(member).await;
        let mut watch = grpc.open("Watch/Watch");
        watch.send(WatchRequest {
            create_request: Some(Box::new(all)),
            ..WatchRequest::default()
        });
        let mut events = Vec::<Event>::new();
        let revision = |event: &Event| event.kv.as_ref().unwrap().mod_revision as u64;
        while events.last().map(revision) != Some(last) {
            events.extend(watch.next::<WatchResponse>().await.unwrap().events);
        }
        format!("{events:?}")
    })
}

impl Round {
    fn host(&mut self) -> usize {
        self.rng.below(self.copies.len() as u64) as usize
    }

    /// Sends a request to any member. etcd may refuse it, because only etcd's final state matters.
    fn call(&mut self, path: &str, body: &str) -> String {
        let host = self.host();
        post(&self.site.cluster.members[host], path, body).body()
    }

    fn revision(&mut self) -> Option<u64> {
        let reply = self.call("kv/range", r#"{"key":"AA=="}"#);
        let (_, rest) = reply.split_once(r#""revision":""#)?;
        rest.split('"').next()?.parse().ok()
    }

    fn key(&mut self) -> String {
        STANDARD.encode(format!("k{}", self.rng.below(KEYS)))
    }

    fn transaction(&mut self) {
        let mut keys = Vec::new();
        let mut used = BTreeSet::new();
        for _ in 0..=self.rng.below(5) {
            keys.extend(Some(self.key()).filter(|key| used.insert(key.clone())));
        }
        let operation = |key| {
            if self.rng.chance(25) {
                return format!(r#"{{"request_delete_range":{{"key":"{key}"}}}}"#);
            }
            let value = STANDARD.encode("v".repeat(self.rng.below(2000) as usize));
            let lease = u64::from(self.rng.chance(15)) * (1 + self.rng.below(LEASES));
            format!(r#"{{"request_put":{{"key":"{key}","value":"{value}","lease":{lease}}}}}"#)
        };
        let operations: Vec<_> = keys.iter().map(operation).collect();
        self.call(
            "kv/txn",
            &format!(r#"{{"success":[{}]}}"#, operations.join(",")),
        );
    }

    fn compact(&mut self) {
        let back = self.rng.below(4);
        let physical = self.rng.chance(70);
        let Some(revision) = self.revision().map(|it| it.saturating_sub(back)) else {
            return;
        };
        self.compacted = self.compacted.max(revision);
        self.call(
            "kv/compaction",
            &format!(r#"{{"revision":{revision},"physical":{physical}}}"#),
        );
    }

    fn step(&mut self) {
        let host = self.host();
        let lease = 1 + self.rng.below(LEASES);
        match self.rng.below(200) {
            0 => {
                self.site.cluster.members[host].kill();
                self.site.spawn_etcd(host);
                wait_until("etcd serves", || {
                    self.site.try_ctl("endpoint health").is_ok()
                });
            }
            1..5 => self.copies[host] = None,
            5..15 if self.copies[host].is_none() => {
                self.copies[host] = Some(self.site.copy(host));
                sleep(Duration::from_millis(self.rng.below(400)));
            }
            15..30 => self.compact(),
            30..45 => {
                let ttl = 600 + self.rng.below(600);
                self.call("lease/grant", &format!(r#"{{"ID":{lease},"TTL":{ttl}}}"#));
            }
            45..53 => drop(self.call("lease/revoke", &format!(r#"{{"ID":{lease}}}"#))),
            53..58 => {
                let range = format!(r#"{{"key":"{}","range_end":"{}"}}"#, self.key(), self.key());
                self.call("kv/deleterange", &range);
            }
            _ => self.transaction(),
        }
    }

    /// Repeats the commands, as the manual says, until all copies have finished after a switch.
    fn switch(&mut self) {
        let mut is_decided = false;
        wait_until("all copies have switched", || {
            let mut switched = 0;
            for (host, copy) in self.copies.iter_mut().enumerate() {
                let has_ended = copy.as_mut().is_none_or(Running::has_ended);
                if copy
                    .as_ref()
                    .is_some_and(|it| it.output().contains("switched at"))
                {
                    switched += usize::from(has_ended);
                } else if has_ended {
                    *copy = Some(self.site.copy(host));
                }
            }
            if !is_decided {
                is_decided = self.try_switch();
            }
            switched == self.copies.len()
        });
    }

    fn try_switch(&mut self) -> bool {
        let host = self.host();
        let mut switch = self.site.tool(host, "switch --timeout 20s");
        let is_killed = self.rng.chance(40);
        for _ in 0..self.rng.below(30) {
            if !switch.has_ended() {
                self.transaction();
            }
        }
        if is_killed && switch.output().contains("refuses writes") && !switch.has_ended() {
            self.copies[host] = None;
            return false;
        }
        let outcome = switch.end();
        // The switch may fail if a copy is not ready, or if a copy has lifted the write fence in
        // order to load a new snapshot.
        let is_early = |said: &String| {
            ["no copy is ready", "the fence is gone"]
                .iter()
                .any(|it| said.contains(it))
        };
        assert!(outcome.as_ref().err().is_none_or(is_early), "{outcome:?}");
        outcome.is_ok()
    }

    /// Returns all that a client sees at a member: keys at several revisions, events and leases.
    fn state(&self, host: usize, last: u64) -> Vec<String> {
        let member = &self.site.cluster.members[host];
        let ctl = |line: &str| self.site.spawn_ctl_at(&member.endpoint(), line).end();
        let mut seen = Vec::new();
        let oldest = self.compacted.max(1);
        for revision in [(oldest - 1).max(1), oldest, oldest.midpoint(last), last] {
            let keys = ctl(&format!("get --prefix k --rev {revision} -w json"));
            seen.push(match keys {
                Ok(keys) => keys.split_once("\"kvs\"").unwrap_or_default().1.to_owned(),
                Err(said) => said.lines().last().unwrap_or_default().to_owned(),
            });
        }
        for lease in 1..=LEASES {
            let time = ctl(&format!("lease timetolive {lease}")).unwrap();
            seen.push(time.split(", remaining").next().unwrap().to_owned());
        }
        if oldest < last {
            seen.push(events(member, oldest + 1, last));
        }
        seen
    }

    fn start_varve(&mut self) {
        for host in 0..self.copies.len() {
            self.site.cluster.members[host].kill();
            if self.rng.chance(30) {
                self.site.cluster.spawn(host);
                sleep(Duration::from_millis(self.rng.below(80)));
                self.site.cluster.members[host].kill();
            }
            self.site.cluster.spawn(host);
        }
        self.site.cluster.wait_healthy();
    }

    fn run(mut self) {
        (0..STEPS).for_each(|_| self.step());
        self.switch();
        let last = self.revision().unwrap();
        let expected = self.state(0, last);
        self.site
            .cluster
            .flags
            .push("--corrupt-check-time=200ms".to_owned());
        self.start_varve();
        assert_eq!(self.revision(), Some(last));
        for host in 0..self.copies.len() {
            assert_eq!(self.state(host, last), expected);
        }
        self.site.ctl("put next 1");
        assert_eq!(self.site.ctl("alarm list"), "");
    }
}

#[test]
#[ignore = "needs etcd"]
fn random_migrations_preserve_all_client_visible_state() {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|it| it.parse::<u64>().unwrap())
    };
    let first = number("VARVE_MOVE_SEED").unwrap_or(0);
    let rounds = number("VARVE_MOVE_ROUNDS").unwrap_or(3);
    for seed in first..first + rounds {
        println!("VARVE_MOVE_SEED={seed}");
        let mut rng = Rng::new(seed);
        let hosts = if rng.chance(80) { 3 } else { 1 };
        let Some(site) = Site::start(hosts, &[]) else {
            return;
        };
        let round = Round {
            site,
            rng,
            copies: (0..hosts).map(|_| None).collect(),
            compacted: 0,
        };
        round.run();
    }
    println!("{rounds} moves");
}
