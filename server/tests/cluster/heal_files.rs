//! Members with missing, old or truncated files heal without an operator and report what
//! they found.

use std::fs;
use std::path::Path;

use varve_engine::conformance::Random;

use crate::common::damage::{
    assert_three_started_voters, files, flip, known, says, wait_healed, wait_published,
};
use crate::common::load::{Load, assert_nothing_lost};
use crate::common::{self, Cluster};
use crate::common::{put, wait_until};

/// Three stopped members, one of them damaged.
struct Damaged {
    cluster: Cluster,
    /// The damaged member and its former id.
    index: usize,
    former: u64,
    /// The acknowledged writes.
    written: Vec<(String, String)>,
}

impl Damaged {
    /// Writes keys with three members running and then with two, and stops all with the signal
    /// `stop`. Then `what` damages the data directory of a member that has writes which the third
    /// member lacks.
    async fn by(what: impl FnOnce(&Path), stop: &str) -> Self {
        Self::in_cluster(Cluster::start(3, &[]), what, stop).await
    }

    async fn in_cluster(mut cluster: Cluster, what: impl FnOnce(&Path), stop: &str) -> Self {
        wait_published(&cluster).await;
        let load = Load::start(&cluster, 4);
        load.more(200).await;
        let index = (cluster.leader().await + 1) % 3;
        let former = known(&cluster, index).await.id;
        cluster.members[(index + 1) % 3].kill();
        load.more(60).await;
        let written = load.end().await.written;
        end_all(&mut cluster, stop);
        what(&cluster.members[index].files());
        Self {
            cluster,
            index,
            former,
            written,
        }
    }

    /// Starts only the damaged member, which cannot be replaced without its peers. Checks that its
    /// health and status reports mention `what`.
    fn names_it_alone(mut self, what: &str) -> Self {
        let cluster = &mut self.cluster;
        let index = self.index;
        cluster.spawn(index);
        wait_until("it says what was found, and what it waits for", || {
            let (health, status) = says(cluster, index);
            let waits = "it waits for another member of the cluster to answer";
            health.contains(" 503 ")
                && [health, status]
                    .iter()
                    .all(|said| said.contains(what) && said.contains(waits))
        });
        let (_, page) = cluster.members[index].get("/metrics");
        let heals = format!(
            "varve_healing{{damaged_id=\"{:x}\",waits_for=\"replacement\"}} 1",
            self.former
        );
        assert!(page.contains(&heals), "{heals} is not in {page}");
        self
    }

    /// Starts all other members with their usual flags. Checks that no data is lost, and that the
    /// cluster has three voters.
    async fn heals(mut self, what: &str) {
        let cluster = &mut self.cluster;
        let index = self.index;
        for index in 0..3 {
            if !cluster.members[index].is_running() {
                cluster.spawn(index);
            }
        }
        let healed = wait_healed(cluster, index, self.former, common::PATIENCE).await;
        println!("a voter again {healed:?} after the others' start");
        cluster.wait_healthy();
        assert_nothing_lost(cluster, &self.written).await;
        assert_three_started_voters(cluster);
        cluster.members[index].wait_for_log(what);
        cluster.members[index].wait_for_metric("varve_healing", 0.0..=0.0);
    }
}

fn end_all(cluster: &mut Cluster, signal: &str) {
    let members = cluster.members.iter_mut();
    for member in members.filter(|member| member.is_running()) {
        let _ = member.signal(signal);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lost_its_log_heals() {
    let lose = |data: &Path| fs::remove_dir_all(data.join("wal")).unwrap();
    let what = "it is empty, but it had been begun: the log was removed or lost";
    let damaged = Damaged::by(lose, "KILL").await;
    damaged.names_it_alone(what).heals(what).await;
}

/// Two newer segments show that the missing one existed.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lost_a_middle_log_segment_heals() {
    let cluster = Cluster::start(3, &[]);
    let client = cluster.client();
    // The log would compress a regular value to almost nothing.
    let mut random = Random::new(1);
    let value = String::from_iter((0..1 << 20).map(|_| char::from(random.below(128) as u8)));
    let segments = |data: &Path| files(&data.join("wal"), ".wal");
    for number in 0.. {
        // Retried, because only the data matters here and the disk may be slow.
        while put(&client, &format!("large/{number}"), &value)
            .await
            .is_err()
        {}
        let mut members = cluster.members.iter();
        if members.all(|member| segments(&member.files()).len() >= 3) {
            break;
        }
        assert!(number < 1000, "the log has no three segments");
    }
    let lose = |data: &Path| fs::remove_file(&segments(data)[1]).unwrap();
    let damaged = Damaged::in_cluster(cluster, lose, "KILL").await;
    let what = "is missing, though others show that it was there";
    damaged.names_it_alone(what).heals(what).await;
}

/// The wiped member must learn from its peers that it has run before, and must not vote until then,
/// even though the peers are starting at the same time.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lost_its_data_directory_heals() {
    let lose = |data: &Path| fs::remove_dir_all(data).unwrap();
    let damaged = Damaged::by(lose, "KILL").await;
    let what = "has already been bootstrapped, but its data-dir is empty";
    damaged.heals(what).await;
}

fn lose_store(data: &Path) {
    for store in files(data, ".db") {
        fs::remove_file(store).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lost_its_log_and_its_store_heals() {
    let lose = |data: &Path| {
        fs::remove_dir_all(data.join("wal")).unwrap();
        lose_store(data);
    };
    let damaged = Damaged::by(lose, "KILL").await;
    let what = "it is empty, but it had been begun: the log was removed or lost";
    damaged.names_it_alone(what).heals(what).await;
}

/// Creates a cluster whose logs no longer start with the bootstrap entry. An older copy
/// of each store lies beside its data directory.
async fn with_old_stores() -> Cluster {
    let flags = ["--snapshot-count", "50", "--snapshot-catchup-entries", "10"];
    let mut cluster = Cluster::start(3, &flags);
    let load = Load::start(&cluster, 1);
    load.more(20).await;
    drop(load.end().await);
    end_all(&mut cluster, "TERM");
    for member in &cluster.members {
        let store = &files(&member.files(), ".db")[0];
        fs::copy(store, member.files().with_extension("old")).unwrap();
    }
    for index in 0..3 {
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    let client = cluster.client();
    wait_until("the logs begin later", || {
        for number in 0..20 {
            let key = format!("more/{number}");
            let _ = tokio::task::block_in_place(|| {
                tokio::runtime::Handle::current().block_on(put(&client, &key, "v"))
            });
        }
        let mut members = cluster.members.iter();
        members.all(|member| begins_after(&member.files()) > 100)
    });
    cluster
}

/// Returns the index before the first entry of a log.
fn begins_after(data: &Path) -> u64 {
    let data = data.to_str().unwrap();
    let (text, _, _) = common::run_varvectl(&["inspect", "wal", data]);
    let markers = text.lines().filter_map(|line| {
        let (_, rest) = line.split_once(" marker index ")?;
        rest.split(' ').next()?.parse().ok()
    });
    markers.max().unwrap_or(0)
}

/// An operator may put an old copy of the store's file in place of the current one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_member_whose_store_is_older_than_the_start_of_its_log_heals() {
    let cluster = with_old_stores().await;
    let restore = |data: &Path| {
        let store = &files(data, ".db")[0];
        fs::copy(data.with_extension("old"), store).unwrap();
    };
    let damaged = Damaged::in_cluster(cluster, restore, "TERM").await;
    let what = "but the store applies only to ";
    damaged.names_it_alone(what).heals(what).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_member_that_lost_its_store_heals() {
    let cluster = with_old_stores().await;
    let damaged = Damaged::in_cluster(cluster, lose_store, "TERM").await;
    let what = "but the store applies only to 0: this member must be replaced";
    damaged.names_it_alone(what).heals(what).await;
}

/// Both meta pages are damaged, so the file does not look like a store.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_damage_at_the_start_of_its_store_file_heals() {
    // A clean stop makes a checkpoint.
    let blank = |data: &Path| flip(&files(data, ".db")[0], 0, 16 << 10);
    let damaged = Damaged::by(blank, "TERM").await;
    let what = "store-000001.db";
    damaged.names_it_alone(what).heals(what).await;
}

/// The damaged file holds the member's identity, so the node learns its former id from the other
/// members.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_an_unreadable_member_file_heals() {
    let damaged = Damaged::by(|data| flip(&data.join("member"), 20, 4), "KILL").await;
    damaged.heals("member is not what was written to it").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lost_its_member_file_heals() {
    let lose = |data: &Path| fs::remove_file(data.join("member")).unwrap();
    let damaged = Damaged::by(lose, "KILL").await;
    let what = "has already been bootstrapped";
    damaged.heals(what).await;
}
