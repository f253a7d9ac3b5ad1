//! Damage in a store that no other member can heal: that of a sole member, a `Db` and a `Kv`.
//!
//! A campaign flips a bit or zeroes a page, in each kind of page in turn, and prints the worst loss.
//! `VARVE_DAMAGE_TRIALS` sets the number of trials for each store, and `VARVE_SEED` repeats one.

mod commands;
mod deletions;
mod long_keys;
mod pages;
mod stores;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use tempfile::TempDir;
use varve_engine::conformance::Random;
use varve_types::{
    AuthChange, Command, DeleteRangeRequest, KeyRange, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest,
};

use self::stores::{Damaged, Kind, Open, files, value_at};
use crate::common::wait;

const KEYS: usize = 1200;
const LEASES: usize = 4;
/// The most keys that one damaged leaf of keys may cost.
const KEYS_OF_A_LEAF: usize = 120;

/// The kinds of pages whose damage may stay in the store.
const KEPT_DAMAGE: [&str; 6] = [
    "values",
    "leaf of LATEST",
    "leaf of keys",
    "leaf of LEASES",
    "leaf of UNDO_LOG",
    "leaf of tree 7",
];

type Model = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

fn key(number: usize) -> Vec<u8> {
    format!("key/{number:05}").into_bytes()
}

fn random_bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut random = Random::new(seed);
    (0..length).map(|_| random.below(256) as u8).collect()
}

fn lease_of(number: usize) -> i64 {
    if number.is_multiple_of(3) {
        (1 + number % LEASES) as i64
    } else {
        0
    }
}

/// Returns a text that differs little from the key's other versions.
fn value(number: usize, version: usize) -> Vec<u8> {
    let length = if number % 400 == 1 {
        20_000
    } else {
        [20, 200, 40, 2000][number % 4]
    };
    let mut random = Random::new(number as u64);
    let mut text = format!("{version}:");
    while text.len() < length {
        text += &format!("\"field\":{},", random.below(1 << 20));
    }
    text.into_bytes()
}

/// Puts or deletes a key, and updates the model if that succeeds.
fn write(store: &Open, model: &mut Model, number: usize, version: usize) -> Result<(), Damaged> {
    let key = key(number);
    let value =
        (version == 0 || !(number + version).is_multiple_of(5)).then(|| value(number, version));
    store.apply(&match &value {
        Some(value) => Command::Put(PutRequest {
            lease: lease_of(number),
            ..PutRequest::new(&key, value)
        }),
        None => Command::DeleteRange(DeleteRangeRequest::key(&key)),
    })?;
    model.insert(key, value);
    Ok(())
}

/// Copies a directory. Starts again if a running store renames or removes a file meanwhile, because the copy's log
/// could have a gap.
fn copy_of(dir: &Path) -> TempDir {
    loop {
        let copy = tempfile::tempdir().unwrap();
        let before = files(dir);
        let copied = before.iter().try_for_each(|file| {
            let target = copy.path().join(file.strip_prefix(dir).unwrap());
            fs::create_dir_all(target.parent().unwrap())?;
            fs::copy(file, target).map(drop)
        });
        if files(dir) == before {
            copied.unwrap();
            return copy;
        }
    }
}

/// The files of a store, and its content.
struct Template {
    dir: TempDir,
    model: Model,
    /// An old revision, and the content at that time.
    history: (i64, Model),
    pages: pages::Kinds,
}

impl Template {
    /// Returns a store with history, leases and long records in META. If it `is_killed`, its log
    /// has writes that its last checkpoint lacks.
    fn new(kind: Kind, is_killed: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = kind.open(dir.path());
        for id in 1..=LEASES as i64 {
            let grant = Command::LeaseGrant(LeaseGrantRequest { id, ttl: 9000 });
            store.apply(&grant).unwrap();
        }
        for number in (0..40).filter(|_| kind == Kind::Member) {
            let name = format!("a role with a long name, number {number}");
            store
                .apply(&Command::Auth(AuthChange::AddRole { name }))
                .unwrap();
        }
        let mut model = Model::new();
        let round = |model: &mut Model, version, step| {
            for number in (0..KEYS).step_by(step) {
                write(&store, model, number, version).unwrap();
            }
        };
        round(&mut model, 0, 1);
        let history = (store.view().map_or(0, |it| it.revision()), model.clone());
        round(&mut model, 1, 1);
        store.checkpoint();
        let killed = is_killed.then(|| {
            round(&mut model, 2, 7);
            copy_of(dir.path())
        });
        store.close();
        let dir = killed.unwrap_or(dir);
        let pages = pages::kinds(&kind.store_file(dir.path()), kind.trees());
        Self {
            dir,
            model,
            history,
            pages,
        }
    }
}

/// Returns the keys that cannot be read. Panics if a read gives a wrong answer.
fn lost_keys(
    model: &Model,
    get: impl Fn(&[u8]) -> Result<Option<Vec<u8>>, Damaged>,
) -> Vec<Vec<u8>> {
    let is_lost = |(key, value): &(&Vec<u8>, &Option<Vec<u8>>)| {
        let found = get(key);
        let is_right = found.as_ref().map_or(true, |found| found == *value);
        assert!(is_right, "a wrong answer for {}", key.escape_ascii());
        found.is_err()
    };
    model
        .iter()
        .filter(is_lost)
        .map(|(key, _)| key.clone())
        .collect()
}

/// The worst results for one kind of page.
#[derive(Default)]
struct Worst {
    flips: usize,
    zeroed: usize,
    keys: usize,
    old_versions: usize,
    refused_writes: usize,
}

struct Trial<'t> {
    kind: Kind,
    template: &'t Template,
    page_kind: &'t str,
    worst: &'t mut Worst,
}

impl Trial<'_> {
    fn run(mut self, random: &mut Random, is_flip: bool, is_running: bool) {
        let dir = copy_of(self.template.dir.path());
        let file = self.kind.store_file(dir.path());
        let running = is_running.then(|| self.kind.open(dir.path()));
        let mut candidates = self.template.pages[self.page_kind].clone();
        if let Some(store) = &running {
            assert!(store.is_intact());
            store.checkpoint();
            candidates = pages::kinds(&file, self.kind.trees())[self.page_kind].clone();
        }
        let page = *candidates
            .iter()
            .nth(random.below(candidates.len()))
            .unwrap();
        if is_flip {
            pages::flip(&file, page, random.below(8 * 4096));
            self.worst.flips += 1;
        } else {
            pages::zero(&file, page);
            self.worst.zeroed += 1;
        }
        if let Some(store) = &running {
            store.is_intact();
        }
        let store = running.unwrap_or_else(|| self.kind.open(dir.path()));
        let mut model = self.template.model.clone();
        let lost = self.read(&store, &model);
        self.write(&store, &mut model, &lost);
        store.compact();
        if random.below(2) == 0 {
            let is_discarded =
                self.page_kind.starts_with("leaf") && self.page_kind != "leaf of META";
            assert!(store.vacuum() || is_discarded || self.page_kind == "values");
            // The maintenance goes on.
            write(&store, &mut model, 1, 4)
                .or_else(|_| write(&store, &mut model, 1001, 4))
                .unwrap();
            store.compact();
        }
        store.close();
        self.restart_and_rescue(dir.path(), &model, &lost);
    }

    fn read(&mut self, store: &Open, model: &Model) -> Vec<Vec<u8>> {
        let lost = lost_keys(model, |key| store.get(key));
        let most = match self.page_kind {
            "values" | "leaf of tree 7" => KEYS / 2,
            "leaf of LATEST" | "leaf of keys" => KEYS_OF_A_LEAF,
            // A replay cannot tell whether the lease of a put still existed.
            "leaf of LEASES" => KEYS / 7 / 3 + 1,
            _ => 0,
        };
        assert!(lost.len() <= most, "{} keys are lost", lost.len());
        self.worst.keys = self.worst.keys.max(lost.len());
        if let Some(view) = store.view() {
            let (revision, old) = &self.template.history;
            let live = model.values().flatten().count() as i64;
            let count = view.count(KeyRange::From(b"\0"), 0).ok();
            assert!(
                count == Some(live) || !lost.is_empty(),
                "counts {count:?} keys"
            );
            let lost = lost_keys(old, |key| value_at(&view, key, *revision));
            self.worst.old_versions = self.worst.old_versions.max(lost.len());
        }
        lost
    }

    fn write(&mut self, store: &Open, model: &mut Model, lost: &[Vec<u8>]) {
        let mut refused = 0;
        for number in (0..KEYS + 100).step_by(11) {
            let key = key(number);
            if write(store, model, number, 3).is_err() {
                let lacks_lease = self.page_kind == "leaf of LEASES" && lease_of(number) != 0;
                let is_excused = lost.contains(&key) || store.get(&key).is_err() || lacks_lease;
                assert!(is_excused, "the write of key {number} is refused");
                refused += 1;
            }
        }
        self.worst.refused_writes = self.worst.refused_writes.max(refused);
        if self.kind == Kind::Member && self.page_kind != "leaf of LEASES" {
            store
                .apply(&Command::LeaseRevoke(LeaseRevokeRequest { id: 1 }))
                .unwrap();
            for number in (0..KEYS + 100).filter(|number| lease_of(*number) == 1) {
                model.entry(key(number)).and_modify(|value| *value = None);
            }
        }
    }

    fn restart_and_rescue(&mut self, dir: &Path, model: &Model, lost_before: &[Vec<u8>]) {
        // A start may discard a page, whose space the start after it frees.
        self.kind.open(dir).close();
        let store = self.kind.open(dir);
        let lost = lost_keys(model, |key| store.get(key));
        for key in lost.iter().filter(|key| !lost_before.contains(key)) {
            // A running store may have had a damaged base in its cache.
            let was_cached = self.page_kind == "leaf of tree 7" || self.page_kind == "values";
            let is_old = self.template.model.get(key) == Some(&model[key]);
            assert!(
                was_cached && is_old,
                "damage has spread to {}",
                key.escape_ascii()
            );
        }
        self.worst.keys = self.worst.keys.max(lost.len());
        if !KEPT_DAMAGE.contains(&self.page_kind) {
            // A check may be the first to meet the damage. It then starts the repair.
            wait("a store without damage", || store.is_intact().then_some(()));
        }
        store.close();
        let keys: Vec<_> = model.keys().map(Vec::as_slice).collect();
        let (named, values) = self.kind.rescue(dir, &keys);
        let mut missing = 0;
        for ((key, expected), found) in model.iter().zip(values) {
            missing += usize::from(found != *expected);
            assert!(found == *expected || found.is_none() && lost.contains(key));
        }
        assert!(
            missing == 0 || named > 0,
            "the rescue lacks keys in silence"
        );
    }
}

fn variable(name: &str) -> Option<usize> {
    std::env::var(name).ok().map(|it| it.parse().unwrap())
}

fn campaign(kind: Kind) {
    let templates = [Template::new(kind, false), Template::new(kind, true)];
    let page_kinds: Vec<_> = templates[0].pages.keys().collect();
    let trials = variable("VARVE_DAMAGE_TRIALS").unwrap_or(3 * page_kinds.len());
    let seeds = variable("VARVE_SEED").map_or(0..trials, |seed| seed..seed + 1);
    let mut table = BTreeMap::<_, Worst>::new();
    for seed in seeds {
        let page_kind = page_kinds[seed % page_kinds.len()];
        let round = seed / page_kinds.len() + seed % page_kinds.len();
        let moment = ["before the start", "while it runs", "after a kill"][round % 3];
        let trial = Trial {
            kind,
            template: &templates[usize::from(round % 3 == 2)],
            page_kind,
            worst: table.entry(page_kind).or_default(),
        };
        let is_flip = ![1, 4].contains(&(round % 7));
        let run = || trial.run(&mut Random::new(seed as u64), is_flip, round % 3 == 1);
        let ran = std::panic::catch_unwind(std::panic::AssertUnwindSafe(run));
        assert!(ran.is_ok(), "VARVE_SEED={seed}: {page_kind}, {moment}");
    }
    let mut text = format!(
        "| {kind:?}, {KEYS} keys | flips | zeroed | lost keys | lost old versions | refused writes |\n"
    );
    for (page_kind, worst) in table {
        let Worst {
            flips,
            zeroed,
            keys,
            old_versions,
            refused_writes,
        } = worst;
        text += &format!(
            "| {page_kind} | {flips} | {zeroed} | {keys} | {old_versions} | {refused_writes} |\n"
        );
    }
    println!("{text}");
}

#[test]
fn damage_to_any_page_of_a_sole_member_costs_only_what_it_hit() {
    campaign(Kind::Member);
}

#[test]
fn damage_to_any_page_of_a_db_costs_only_what_it_hit() {
    campaign(Kind::Db);
}

#[test]
fn damage_to_any_page_of_a_kv_costs_only_what_it_hit() {
    campaign(Kind::Kv);
}
