//! Reads every key back from every member and compares it with the ledger.
//!
//! The reads are linearizable, so each member has applied all acknowledged writes. The checks:
//!
//! - Every key with a known write exists, unless that write is a deletion or a deletion may have
//!   followed it.
//! - Its mod revision is at least the newest known one. If they are equal, the value is that of
//!   the known write.
//! - Every byte of the value is as this program wrote it to this key.
//! - The key's version grew by at least its acknowledged puts. This also finds lost puts that
//!   were overwritten later. A deletion resets the version, so its key is exempt.
//! - The store's revision grew by at least all acknowledged puts.
//! - If no other program writes to the cluster, neither a key's version nor the store's revision
//!   grew by more than the puts that were sent. This finds puts that were applied twice.

use varve_harness::{Error, Result};
use varve_types::KeyValue;

use crate::drivers::system::TargetKind;
use crate::drivers::{Admin, Chore};
use crate::tuning::VERIFY_PAGE_TIMEOUT;
use crate::workload::choice::KnownKeys;
use crate::workload::key_table::KeyRecord;
use crate::workload::keys::{KeySpace, keys_end};
use crate::workload::ledger::{DELETION, Ledger};
use crate::workload::value::{self, ValueSize};

/// Target size in bytes of each range response while all keys are read back for verification.
const PAGE_BYTES: usize = 512 * 1024;
/// Maximum size in bytes of such a response, even if all its values have the largest size.
const MAX_PAGE_BYTES: usize = 16 << 20;
const EXAMPLES: usize = 16;

/// The state of the store before the run.
#[derive(Debug, Default)]
pub(crate) struct Baseline {
    /// The number and version of each key that existed before the load, sorted by key number.
    versions: Vec<(u32, i64)>,
    revision: i64,
}

impl Baseline {
    /// Reads the state from one endpoint.
    pub(crate) async fn read(
        target: TargetKind,
        endpoint: &str,
        value_size: ValueSize,
        space: KeySpace,
    ) -> Result<Self> {
        let mut versions = Vec::new();
        let revision = scan(target, endpoint, space.prefix, value_size, |kv| {
            versions.extend(space.number(&kv.key).map(|key| (key, kv.version)));
        })
        .await?;
        versions.sort_unstable();
        Ok(Self { versions, revision })
    }

    /// Returns the version of a key, or 0 if it did not exist.
    fn version(&self, key: u32) -> i64 {
        let found = self.versions.binary_search_by_key(&key, |(key, _)| *key);
        found.map_or(0, |place| self.versions[place].1)
    }
}

/// The result of the verification.
#[derive(Debug, Default)]
pub(crate) struct Verification {
    /// Members that could not be read, and why.
    pub(crate) unreachable: Vec<String>,
    /// The number of members that were read.
    pub(crate) members: usize,
    /// Keys that were compared, on all members together.
    pub(crate) keys: u64,
    /// Acknowledged puts of all phases.
    pub(crate) acknowledged: u64,
    /// Puts without an acknowledgement. They may or may not be applied.
    pub(crate) unacknowledged: u64,
    /// The number of acknowledged writes that are missing on a member.
    pub(crate) lost: u64,
    /// Keys with a wrong value or version.
    pub(crate) mismatched: u64,
    /// Descriptions of the first problems that the verification found.
    pub(crate) examples: Vec<String>,
}

impl Verification {
    /// Returns whether there is no problem.
    pub(crate) fn is_clean(&self) -> bool {
        self.lost == 0 && self.mismatched == 0
    }
}

/// Verifies every member. `is_only_writer` says that no other program wrote to the cluster. Fails
/// if no member can be read.
pub(crate) async fn verify(
    target: TargetKind,
    endpoints: &[String],
    value_size: ValueSize,
    ledger: &Ledger,
    baseline: &Baseline,
    is_only_writer: bool,
) -> Result<Verification> {
    let (issued, acknowledged) = ledger.totals();
    let mut verdict = Verification {
        acknowledged,
        unacknowledged: issued - acknowledged,
        ..Verification::default()
    };
    for endpoint in endpoints {
        let mut checker = Checker {
            endpoint,
            value_size,
            is_only_writer,
            ledger,
            baseline,
            next: Some(0),
            verdict: &mut verdict,
        };
        let prefix = ledger.space().prefix;
        let scanned = scan(target, endpoint, prefix, value_size, |kv| checker.visit(kv));
        match scanned.await.map(|revision| checker.end(revision)) {
            Ok(()) => verdict.members += 1,
            // An unreachable member is only reported, because it may be down on purpose. The other
            // members must have every write.
            Err(error) => verdict.unreachable.push(error.to_string()),
        }
    }
    if verdict.members == 0 {
        return Err(Error::Usage(format!(
            "no member could be verified: {}",
            verdict.unreachable.join("; ")
        )));
    }
    Ok(verdict)
}

/// Checks one member and notes its problems in the verdict.
struct Checker<'a> {
    endpoint: &'a str,
    value_size: ValueSize,
    is_only_writer: bool,
    ledger: &'a Ledger,
    baseline: &'a Baseline,
    /// The next key that the read-back expects, or `None` after the last. All keys before it are checked.
    next: Option<u32>,
    verdict: &'a mut Verification,
}

impl Checker<'_> {
    /// Checks one key of the member, and that the keys skipped before it are allowed to be missing.
    fn visit(&mut self, kv: &KeyValue) {
        let Some(key) = self.ledger.space().number(&kv.key) else {
            return;
        };
        let Some(record) = self.ledger.record(key) else {
            return;
        };
        self.absent_until(Some(key));
        self.next = self.ledger.space().after(key, self.ledger.end());
        self.present(key, kv, &record, self.baseline.version(key));
    }

    /// Checks that no expected key is missing after the member's last key, and that its revision
    /// matches the number of puts.
    fn end(&mut self, revision: i64) {
        self.absent_until(None);
        let (issued, acknowledged) = self.ledger.totals();
        self.revision(revision - self.baseline.revision, acknowledged, issued);
    }

    fn note(&mut self, what: String) {
        let examples = &mut self.verdict.examples;
        if examples.len() < EXAMPLES {
            examples.push(format!("{}: {what}", self.endpoint));
        }
    }

    fn absent_until(&mut self, last: Option<u32>) {
        let ledger = self.ledger;
        for key in ledger.space().between(self.next, last, ledger.end()) {
            let record = ledger.record(key).unwrap_or_default();
            let is_in_doubt = ledger.may_be_deleted(key) && record.issued > record.acknowledged;
            if let known @ 1.. = record.known_revision
                && record.known_sequence != DELETION
                && !is_in_doubt
            {
                self.verdict.keys += 1;
                self.verdict.lost += u64::from(record.acknowledged.max(1));
                self.note(format!(
                    "key {key} is missing; revision {known} of it was acknowledged"
                ));
            }
        }
    }

    fn present(&mut self, key: u32, kv: &KeyValue, record: &KeyRecord, version_before: i64) {
        if record.issued == 0 && record.known_revision == 0 {
            return; // This run did not touch the key.
        }
        self.verdict.keys += 1;
        let grown = kv.version - version_before;
        let acknowledged = i64::from(record.acknowledged);
        let lacks_puts = grown < acknowledged && !self.ledger.may_be_deleted(key);
        if kv.mod_revision < record.known_revision || lacks_puts {
            self.verdict.lost += (acknowledged - grown).max(1) as u64;
            self.note(format!(
                "key {key} is at revision {} after {grown} puts, but {acknowledged} were \
                 acknowledged, the newest at revision {}",
                kv.mod_revision, record.known_revision
            ));
            return;
        }
        let at = kv.mod_revision;
        let known = record.known_sequence;
        let sent = record.issued;
        let what = match value::check(&kv.value, self.value_size, key) {
            Err(what) => what,
            Ok(sequence) if at == record.known_revision && sequence != known => {
                format!("the value of write {sequence} instead of write {known}")
            }
            Ok(_) if self.is_only_writer && grown > sent.into() => {
                format!("{grown} puts were applied, but only {sent} were sent")
            }
            Ok(_) => return,
        };
        self.verdict.mismatched += 1;
        self.note(format!("key {key} at revision {at}: {what}"));
    }

    fn revision(&mut self, grown: i64, acknowledged: u64, issued: u64) {
        if grown < acknowledged as i64 {
            self.verdict.lost += (acknowledged as i64 - grown) as u64;
            self.note(format!(
                "the store's revision grew by {grown}; {acknowledged} puts were acknowledged"
            ));
        } else if self.is_only_writer && grown > issued as i64 {
            self.verdict.mismatched += 1;
            self.note(format!(
                "the store's revision grew by {grown}; only {issued} puts were sent"
            ));
        }
    }
}

/// Returns how many keys to read with each range request.
fn page_keys(value_size: ValueSize) -> usize {
    let typical = (PAGE_BYTES as f64 / value_size.mean()) as usize;
    typical.min(MAX_PAGE_BYTES / value_size.most).clamp(1, 1000)
}

/// Visits every key of the load generator in order. Returns the store's revision at the end.
async fn scan(
    target: TargetKind,
    endpoint: &str,
    prefix: &[u8],
    value_size: ValueSize,
    mut visit: impl FnMut(&KeyValue),
) -> Result<i64> {
    let limit = page_keys(value_size) as i64;
    let mut from = prefix.to_vec();
    let end = keys_end(prefix);
    let mut admin = Admin::connect(target, endpoint).await?;
    loop {
        let range = admin.perform(Chore::Range(&from, &end, limit));
        let page = tokio::time::timeout(VERIFY_PAGE_TIMEOUT, range).await;
        let page = page.map_err(|_| Error::failed(endpoint, "no answer to a range"))??;
        for kv in &page.kvs {
            visit(kv);
        }
        match page.kvs.last() {
            Some(last) if page.more => from = [&last.key[..], &[0]].concat(),
            _ => return Ok(page.revision),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_long_values_do_not_shrink_the_pages_of_the_verification_to_one_key() {
        let keys = |sizes: &str| page_keys(sizes.parse().unwrap());
        assert_eq!(keys("256"), 1000);
        assert_eq!(keys("1000000"), 1);
        assert!((4..=16).contains(&keys("100-1000000")));
    }

    fn stored(version: i64, mod_revision: i64, sequence: u64) -> KeyValue {
        let mut value = Vec::new();
        value::fill(&mut value, 64, 3, sequence);
        KeyValue {
            key: KeySpace::usual(4).bytes(3),
            version,
            mod_revision,
            value,
            ..KeyValue::default()
        }
    }

    /// Verifies a member that has only key 3. Returns the numbers of lost writes and of mismatches.
    fn judge_all(kv: Option<KeyValue>, is_only_writer: bool, ledger: &Ledger) -> (u64, u64) {
        let mut verdict = Verification::default();
        let mut checker = Checker {
            endpoint: "e",
            value_size: 64.into(),
            is_only_writer,
            ledger,
            baseline: &Baseline {
                versions: vec![(3, 1)],
                revision: 16,
            },
            next: Some(0),
            verdict: &mut verdict,
        };
        if let Some(kv) = kv {
            checker.visit(&kv);
        }
        checker.end(20);
        (verdict.lost, verdict.mismatched)
    }

    /// Returns the ledger after four puts of key 3. The last one was not acknowledged.
    fn ledger() -> Ledger {
        let mut ledger = Ledger::new(4);
        for (revision, sequence) in [(18, 5), (19, 6), (20, 7)] {
            ledger.issued(3);
            ledger.acknowledged(3, revision, sequence).unwrap();
        }
        ledger.issued(3);
        ledger
    }

    fn judge(kv: Option<KeyValue>, is_only_writer: bool) -> (u64, u64) {
        judge_all(kv, is_only_writer, &ledger())
    }

    #[test]
    fn the_read_back_expects_a_deleted_key_to_be_absent_until_its_next_put() {
        let mut ledger = Ledger::new(4);
        ledger.deletion_issued(3);
        ledger.acknowledged(3, 18, DELETION).unwrap();
        assert_eq!(judge_all(None, false, &ledger), (0, 0));
        assert_eq!(judge_all(Some(stored(1, 9, 5)), false, &ledger), (1, 0));
        ledger.issued(3);
        ledger.acknowledged(3, 19, 6).unwrap();
        assert_eq!(judge_all(Some(stored(1, 19, 6)), false, &ledger), (0, 0));
        assert_eq!(judge_all(None, false, &ledger), (2, 0));
    }

    #[test]
    fn a_missing_insert_counts_as_lost_only_if_it_was_acknowledged() {
        let mut ledger = ledger();
        ledger.issued(6);
        let kept = || Some(stored(4, 20, 7));
        assert_eq!(judge_all(kept(), true, &ledger), (0, 0), "unacknowledged");
        ledger.acknowledged(6, 17, 4).unwrap();
        assert_eq!(judge_all(kept(), true, &ledger), (1, 0));
    }

    #[test]
    fn the_read_back_detects_lost_writes_duplicated_writes_and_wrong_values() {
        assert_eq!(judge(Some(stored(4, 20, 7)), true), (0, 0), "as known");
        assert_eq!(
            judge(Some(stored(5, 21, 9)), true),
            (0, 0),
            "one unacknowledged"
        );
        assert_eq!(judge(None, true), (3, 0), "missing");
        assert_eq!(
            judge(Some(stored(4, 19, 6)), true),
            (1, 0),
            "the last is gone"
        );
        assert_eq!(
            judge(Some(stored(2, 20, 7)), true),
            (2, 0),
            "overwritten ones are gone"
        );
        assert_eq!(
            judge(Some(stored(4, 20, 8)), true),
            (0, 1),
            "another write's value"
        );
        assert_eq!(
            judge(Some(stored(6, 21, 9)), true),
            (0, 1),
            "one done twice"
        );
        assert_eq!(
            judge(Some(stored(6, 21, 9)), false),
            (0, 0),
            "others write too"
        );
        let mut damaged = stored(4, 20, 7);
        damaged.value[40] ^= 1;
        assert_eq!(judge(Some(damaged), true), (0, 1));
    }
}
