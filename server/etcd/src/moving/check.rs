//! `move check`: reports everything that would not carry over from etcd to Varve, and rehearses the
//! node's startup. It changes nothing.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::process::geteuid;
use varve_etcd_api::{Member, RangeRequest, StatusResponse};
use varve_migrate::in_place::{EtcdDir, RESERVE_BYTES};
use varve_migrate::progress;
use varve_types::{MAX_LONG_KEY_BYTES, counted};

use super::arguments::{Access, HostArgs, RehearsalArgs};
use super::error::{MoveError, Result, refuse, say};
use super::etcd::Etcd;
use super::pages::PageRange;
use super::signals::{Alarms, Replacer};
use super::{rehearsal, unit_filter};
use crate::tuning::{PAUSE_BASE, PAUSE_WRITES};

/// Number of keys per page when listing etcd's keys. The page is limited because etcd reads the
/// values too, even for a keys-only request.
const PAGE_KEYS: i64 = 2000;
/// Overhead in bytes that Varve counts for each stored entry, besides its key and value.
const ENTRY_BYTES: u64 = 48;
/// Maximum bytes in the copy's store file for each byte of a key. The key is also stored in the
/// history, and keys that arrive in random order leave pages partly empty.
const KEY_SPACE_FACTOR: u64 = 3;

/// Prints each finding of the check. Fails if a finding prevents the move. `engine` is the storage
/// engine of the copy, if there is one. Without a copy, the check loads a snapshot itself.
pub(super) fn run(
    access: &Access,
    host: &HostArgs,
    engine: Option<&str>,
    replacer: Replacer,
) -> Result<()> {
    let dir = host.dir();
    let identity = dir.identity()?;
    let etcd = Etcd::connect(access, Some(identity))?;
    let status = etcd.status()?;
    let members = etcd.members()?;
    let mut check = Check::default();
    check.cluster(&etcd, &status, &members)?;
    let keys = check.keys(&etcd)?;
    check.files(&dir)?;
    let has_room = check.room(&dir, &status, &keys)?;
    let urls = |is_own| {
        let chosen = (members.iter()).filter(|it| (it.id == identity.member_id) == is_own);
        chosen.flat_map(|it| it.peer_urls.clone()).collect()
    };
    let found = rehearsal::start(&RehearsalArgs {
        host: host.clone(),
        engine: engine.map(str::to_owned),
        v2v3_keys: check.v2v3_keys,
        own_url: urls(true),
        other_url: urls(false),
    })?;
    found.notes.iter().for_each(|note| say!("note: {note}"));
    found.problems.iter().for_each(|text| check.problem(text));
    // `move prepare` tries the unit itself.
    if check.problems == 0
        && matches!(replacer, Replacer::Operator)
        && let Some(problem) = unit_filter::problem(host)?
    {
        check.problem(&problem);
    }
    if engine.is_none() && has_room && check.problems == 0 {
        check.load(&etcd, host)?;
    }
    if check.problems > 0 {
        refuse!(
            "found {}; nothing was changed",
            counted(check.problems, "problem")
        );
    }
    let write = etcd.write_time()?;
    let pause = (PAUSE_BASE + PAUSE_WRITES * write).as_secs_f64();
    say!("a write takes {write:.1?} here, so the switch will pause writes for about {pause:.1} s");
    say!("this member can move");
    Ok(())
}

/// The size in bytes that etcd's keys will have in Varve's store, without their values.
#[derive(Default)]
struct KeyBytes {
    all: u64,
    /// The bytes of the entries that attach keys to their leases. etcd's file has no such entries.
    /// etcd 3.7 does not report them, so only a loaded snapshot shows all of them.
    leased: u64,
}

#[derive(Default)]
struct Check {
    problems: usize,
    v2v3_keys: usize,
}

impl Check {
    fn problem(&mut self, text: &str) {
        self.problems += 1;
        say!("problem: {text}");
    }

    fn cluster(&mut self, etcd: &Etcd, status: &StatusResponse, members: &[Member]) -> Result<()> {
        let version = &status.version;
        let size = megabytes(status.db_size_in_use.unsigned_abs());
        say!(
            "etcd {version}, {}, {size}",
            counted(members.len(), "member")
        );
        if !["3.4.", "3.5.", "3.6.", "3.7."]
            .iter()
            .any(|it| version.starts_with(it))
        {
            self.problem("only etcd 3.4 to 3.7 can move");
        }
        for member in members
            .iter()
            .filter(|it| it.is_learner || it.name.is_empty())
        {
            let id = member.id;
            self.problem(&format!(
                "member {id:x} is a learner or has never run: promote or remove it"
            ));
        }
        let alarms = Alarms::of_status(status);
        if alarms.has_others {
            self.problem("etcd has an alarm: end it, or use `move snapshot`, after which NOSPACE ends by itself");
        }
        if !alarms.signals.is_empty() {
            say!(
                "note: a switch has ended etcd's writes, and `varve-etcd move undo` allows them again"
            );
        }
        match etcd.auth_status() {
            Ok(Some((true, _))) => {
                say!("note: users keep their passwords, but clients must log in again")
            }
            Err(MoveError::Refused(why)) => self.problem(&why),
            other => drop(other?),
        }
        Ok(())
    }

    /// Measures etcd's keys, and reports those that are too long.
    fn keys(&mut self, etcd: &Etcd) -> Result<KeyBytes> {
        let bar = progress::of_changes("checking", 0);
        let mut bytes = KeyBytes::default();
        let mut next = Some(PageRange::of_first_page());
        while let Some(range) = next {
            let page = etcd.range(RangeRequest {
                key: range.first.clone().into(),
                range_end: range.end().unwrap_or(vec![0]).into(),
                limit: PAGE_KEYS,
                keys_only: true,
                serializable: true,
                ..RangeRequest::default()
            })?;
            if bar.position() == 0 {
                bar.set_length(page.count.unsigned_abs());
            }
            bar.inc(page.kvs.len() as u64);
            for kv in &page.kvs {
                let length = kv.key.len();
                let entry = length as u64 + ENTRY_BYTES;
                bytes.all += entry;
                bytes.leased += u64::from(kv.lease != 0) * entry;
                self.v2v3_keys += usize::from(is_of_v2v3(&kv.key));
                if length > MAX_LONG_KEY_BYTES {
                    self.problem(&format!(
                        "the key \"{}...\" has {length} bytes, and Varve takes {MAX_LONG_KEY_BYTES}: delete it, and compact",
                        kv.key[..60].escape_ascii()
                    ));
                }
            }
            next = match page.kvs.first().zip(page.kvs.last()) {
                Some((first, last)) if page.more => Some(PageRange::after(&first.key, &last.key)),
                _ => range.after_all(),
            };
        }
        bar.finish_and_clear();
        Ok(bytes)
    }

    fn files(&mut self, dir: &EtcdDir) -> Result<()> {
        match dir.v2_keys() {
            Ok(0) => {}
            Ok(count) => self.problem(&format!(
                "the v2 API has {}, which no watch shows: stop etcd, and use `varve import` on its data directory",
                counted(count, "key")
            )),
            Err(error) => say!("note: keys of the v2 API, if any, stay behind: {error}"),
        }
        let owner = dir.database().metadata()?.uid();
        if ![0, owner].contains(&geteuid().as_raw()) {
            self.problem(&format!(
                "etcd runs as user {owner}: run the move as that one, or as root"
            ));
        }
        Ok(())
    }

    /// Reports if a copy would not fit on the disk. Returns whether there is room for it even beside an
    /// earlier copy.
    fn room(&mut self, dir: &EtcdDir, status: &StatusResponse, keys: &KeyBytes) -> Result<bool> {
        let snapshot = status.db_size.unsigned_abs();
        let store = status.db_size_in_use.unsigned_abs() / 2 * 3
            + KEY_SPACE_FACTOR * (keys.all + keys.leased);
        let needed = snapshot + store + RESERVE_BYTES;
        let available = dir.available_bytes(needed)?;
        let free = available + bytes_in(&dir.copy());
        if free < needed {
            self.problem(&format!(
                "the copy needs {} in {}, which has {}: make room, for example by `etcdctl defrag`",
                megabytes(needed),
                dir.path.display(),
                megabytes(free)
            ));
        } else {
            say!("the copy needs {}, which the disk has", megabytes(needed));
        }
        if available < needed && needed <= free {
            say!("note: an earlier copy has that room, so only `move copy` can check the quota");
        }
        Ok(available >= needed)
    }

    /// Loads a snapshot, and reports if Varve rejects its content or would exceed its quota.
    fn load(&mut self, etcd: &Etcd, host: &HostArgs) -> Result<()> {
        let dir = host.dir();
        let download = |file: &File| etcd.write_snapshot(file, || Ok(dir.expect_room()?));
        let usage = match dir.try_copy(download) {
            Err(MoveError::Migrate(error)) => {
                self.problem(&format!("a snapshot does not load: {error}"));
                return Ok(());
            }
            usage => usage?,
        };
        let Some(quota) = rehearsal::quota(host)? else {
            return Ok(());
        };
        if let Some(problem) = quota.problem(usage) {
            self.problem(&problem);
        } else if let Some(note) = quota.note(usage) {
            say!("note: {note}");
        }
        Ok(())
    }
}

/// Returns whether a key has the form `PREFIX/DEPTH/k//PATH`, in which etcd keeps a file or directory
/// of the v2 API under `--experimental-enable-v2v3`. The depth has three digits.
fn is_of_v2v3(key: &[u8]) -> bool {
    key.windows(8)
        .any(|it| it[0] == b'/' && it[1..4].iter().all(u8::is_ascii_digit) && it.ends_with(b"/k//"))
}

fn bytes_in(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

pub(super) fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes.div_ceil(1_000_000))
}
