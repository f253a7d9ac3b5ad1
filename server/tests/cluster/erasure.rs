//! After a compaction and a defragmentation, no store has a byte of a removed version.

use std::collections::{BTreeMap, HashSet};
use std::{env, fs};

use varve_client::Client;
use varve_engine::random;
use varve_types::{
    CompactionRequest, Compare, CompareTarget, DeleteRangeRequest, PutRequest, RequestOp,
    TxnRequest,
};

use crate::common::damage::files;
use crate::common::fill::patient_client;
use crate::common::{Cluster, http, wait_for_version};

const SEED: u64 = 23;
const KEYS: u64 = 60;
const MARK: &[u8] = b"\xf0\x9f\x94\x91";
const SECRET_BYTES: usize = 24;
/// Lengths of values in a leaf, a segment and a run, with each kind of compression.
const LENGTHS: [usize; 7] = [30, 100, 400, 2000, 6000, 20_000, 150_000];

/// Writes values with a secret each, and knows which secrets are live.
struct Writer {
    client: Client,
    port: u16,
    state: u64,
    live: BTreeMap<Vec<u8>, Vec<u8>>,
    removed: HashSet<Vec<u8>>,
}

impl Writer {
    fn new(cluster: &Cluster) -> Self {
        Self {
            client: patient_client(&cluster.members[0].endpoint()),
            port: cluster.members[0].client_port,
            state: SEED,
            live: BTreeMap::new(),
            removed: HashSet::new(),
        }
    }

    fn below(&mut self, bound: u64) -> u64 {
        random::next(&mut self.state) % bound
    }

    fn secret(&mut self) -> Vec<u8> {
        let rest = (MARK.len()..SECRET_BYTES).map(|_| self.below(256) as u8);
        MARK.iter().copied().chain(rest).collect()
    }

    /// Returns the next value of the key `number`. It resembles those of other keys, and compresses
    /// by its zeroes alone, so that a search finds its secret in each stored form.
    fn value(&mut self, number: u64, key: &[u8]) -> Vec<u8> {
        let length = LENGTHS[number as usize % LENGTHS.len()];
        let mut state = length as u64;
        let mut value = Vec::from_iter((0..length / 2).map(|_| random::next(&mut state) as u8));
        value.resize(length, 0);
        let secret = self.secret();
        let at = self.below(length.min(3000) as u64 / 2 - 10) as usize;
        value[at..at + SECRET_BYTES].copy_from_slice(&secret);
        self.removed.extend(self.live.insert(key.to_vec(), secret));
        value
    }

    async fn delete(&mut self, request: DeleteRangeRequest<'_>) {
        self.client.delete_range(&request).await.unwrap();
        let gone = self
            .live
            .extract_if(.., |key, _| request.range().contains(key));
        self.removed.extend(gone.map(|(_, secret)| secret));
    }

    async fn change(&mut self) {
        let number = self.below(KEYS);
        let mut key = format!("key/{number:02}").into_bytes();
        if number % 20 == 19 {
            key.resize(3000, b'k');
        }
        match self.below(20) {
            0 => self.delete(DeleteRangeRequest::key(&key)).await,
            1 => {
                let end = format!("key/{:02}", number + 3);
                (self.delete(DeleteRangeRequest::new(&key, end.as_bytes()))).await;
            }
            2 => self.put_and_revoke(number, &key).await,
            3 => self.put_through_v2(),
            4..10 => {
                let value = self.value(number, &key);
                let put = PutRequest::new(&key, &value);
                self.client.put(&put).await.unwrap();
            }
            _ => self.update(number, &key).await,
        }
    }

    async fn update(&mut self, number: u64, key: &[u8]) {
        let former = self.client.get(key).await.unwrap();
        let revision = former.map_or(0, |it| it.mod_revision);
        let value = self.value(number, key);
        let update = TxnRequest {
            compare: vec![Compare::equal(key, CompareTarget::Mod(revision))],
            success: vec![RequestOp::Put(PutRequest::new(key, &value))],
            failure: Vec::new(),
        };
        assert!(self.client.txn(update).await.unwrap().body.succeeded);
    }

    async fn put_and_revoke(&mut self, number: u64, key: &[u8]) {
        let lease = self.client.lease_grant(600, 0).await.unwrap().body.id;
        let value = self.value(number, key);
        let put = PutRequest {
            lease,
            ..PutRequest::new(key, &value)
        };
        self.client.put(&put).await.unwrap();
        self.client.lease_revoke(lease).await.unwrap();
        self.removed.extend(self.live.remove(key));
    }

    fn put_through_v2(&mut self) {
        let rest = (MARK.len()..SECRET_BYTES).map(|_| char::from(b'a' + self.below(26) as u8));
        let rest = String::from_iter(rest);
        let form = format!("value=%F0%9F%94%91{rest}");
        assert!(
            http::send(self.port, "PUT", "/v2/keys/old", &form)
                .body()
                .contains(&rest)
        );
        let secret = [MARK, rest.as_bytes()].concat();
        self.removed
            .extend(self.live.insert(b"/old".to_vec(), secret));
    }

    async fn change_many(&mut self) {
        for _ in 0..400 {
            self.change().await;
        }
    }

    /// Compacts and defragments, and searches the store of each member.
    async fn erase_and_search(&mut self, cluster: &Cluster) {
        let tick = self.client.put(&PutRequest::new(b"tick", b"")).await;
        let compaction = CompactionRequest {
            revision: tick.unwrap().header.revision,
            physical: false,
        };
        self.client.compact(&compaction).await.unwrap();
        cluster.assert_same_state().await;
        for member in &cluster.members {
            self.client.defragment(&member.endpoint()).await.unwrap();
            let store = fs::read(&files(&member.files(), ".db")[0]).unwrap();
            let windows = store.windows(SECRET_BYTES);
            let found = HashSet::<&[u8]>::from_iter(windows.filter(|it| it.starts_with(MARK)));
            let left = self.removed.iter().filter(|it| found.contains(&it[..]));
            assert_eq!(left.count(), 0, "of {}, seed {SEED}", self.removed.len());
            let seen = self.live.values().filter(|it| found.contains(&it[..]));
            assert!(
                seen.count() > self.live.len() * 3 / 4,
                "the search is blind"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_removed_secret_outlasts_a_compaction_and_a_defragmentation() {
    for (count, compression) in [(3, "delta"), (1, "lz4"), (1, "none")] {
        let cluster = Cluster::start(count, &["--value-compression", compression]);
        let mut writer = Writer::new(&cluster);
        for _ in 0..2 {
            writer.change_many().await;
            writer.erase_and_search(&cluster).await;
        }
    }
}

mod last_release {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs the last release"]
    async fn no_secret_that_the_last_release_has_removed_outlasts_a_defragmentation() {
        let Some(last) = env::var_os("VARVE_LAST_RELEASE") else {
            return varve_testing::skip::unsupported("VARVE_LAST_RELEASE names no program");
        };
        let mut cluster = Cluster::prepare(1, &[]);
        cluster.spawn_build(0, last.as_ref());
        wait_for_version(&cluster.members, 7);
        let mut writer = Writer::new(&cluster);
        writer.change_many().await;
        assert!(cluster.members[0].signal("TERM").success());
        cluster.spawn(0);
        cluster.wait_healthy();
        writer.erase_and_search(&cluster).await;
        writer.change_many().await;
        writer.erase_and_search(&cluster).await;
    }
}
