//! `move check`: names all that would not carry over. It only reads.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bytes::Bytes;
use rustix::process::geteuid;
use varve::config::Config;
use varve_etcd_api::{RangeRequest, StatusResponse};
use varve_migrate::in_place::EtcdDir;
use varve_migrate::progress;
use varve_types::{MAX_LONG_KEY_BYTES, counted};

use super::arguments::{Access, HostArgs};
use super::error::{MoveError, Result, refuse, say};
use super::etcd::Etcd;
use super::flags;
use super::signals::Alarms;

/// Keys in a page of the list. etcd reads their values too, although it sends none.
const PAGE_KEYS: i64 = 2000;
/// Bytes that a key with a lease counts for Varve's quota beyond etcd's, beside its name.
const LEASED_KEY_BYTES: u64 = 48;

/// Prints each finding. Fails if one of them rules the move out.
pub(super) fn run(access: &Access, host: &HostArgs) -> Result<()> {
    let dir = host.dir();
    let etcd = Etcd::connect(access, Some(dir.identity()?))?;
    let status = etcd.status()?;
    let mut check = Check::default();
    check.cluster(&etcd, &status)?;
    let config = check.flags(&host.flags, &dir);
    let leased_bytes = check.keys(&etcd)?;
    if let Some(config) = config {
        check.quota(
            status.db_size_in_use.unsigned_abs() + leased_bytes,
            config.quota_bytes,
        );
    }
    check.files(&dir, &status)?;
    if check.problems > 0 {
        refuse!(
            "found {}; nothing was changed",
            counted(check.problems, "problem")
        );
    }
    say!("this member can move");
    Ok(())
}

#[derive(Default)]
struct Check {
    problems: usize,
}

impl Check {
    fn problem(&mut self, text: &str) {
        self.problems += 1;
        say!("problem: {text}");
    }

    fn cluster(&mut self, etcd: &Etcd, status: &StatusResponse) -> Result<()> {
        let members = etcd.members()?;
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

    fn flags(&mut self, flags: &[String], dir: &EtcdDir) -> Option<Config> {
        let Some(settings) = flags::settings(flags, &dir.database()) else {
            say!(
                "note: the flags are unchecked, because etcd's process is not visible: give them after --"
            );
            return None;
        };
        let refused = |error| {
            self.problem(&format!(
                "Varve refuses the flags, so give others after --: {error}"
            ))
        };
        let config = settings.map_err(refused).ok()?;
        for warning in &config.warnings {
            say!("note: {warning}");
        }
        Some(config)
    }

    /// Names the keys that are too long. Returns the bytes that keys count for their leases.
    fn keys(&mut self, etcd: &Etcd) -> Result<u64> {
        let bar = progress::of_changes("checking", 0);
        let mut leased_bytes = 0;
        let mut next = Some(Bytes::from("\0"));
        while let Some(key) = next {
            let page = etcd.range(RangeRequest {
                key,
                range_end: "\0".into(),
                limit: PAGE_KEYS,
                keys_only: true,
                serializable: true,
                ..RangeRequest::default()
            })?;
            bar.set_length(bar.position() + page.count.unsigned_abs());
            bar.inc(page.kvs.len() as u64);
            for kv in &page.kvs {
                let length = kv.key.len();
                leased_bytes += u64::from(kv.lease != 0) * (length as u64 + LEASED_KEY_BYTES);
                if length > MAX_LONG_KEY_BYTES {
                    self.problem(&format!(
                        "the key \"{}...\" has {length} bytes, and Varve takes {MAX_LONG_KEY_BYTES}: delete it, and compact",
                        kv.key[..60].escape_ascii()
                    ));
                }
            }
            let last = page.kvs.last().filter(|_| page.more);
            next = last.map(|kv| [&kv.key[..], b"\0"].concat().into());
        }
        bar.finish_and_clear();
        Ok(leased_bytes)
    }

    /// Compares the most that the data can count with the quota, where 0 means none.
    fn quota(&mut self, bytes: u64, quota: u64) {
        let counts = format!(
            "the data counts up to {} of a quota of {}",
            megabytes(bytes),
            megabytes(quota)
        );
        let advice = format!("give Varve --quota-backend-bytes={}", 2 * bytes);
        if (1..bytes).contains(&quota) {
            self.problem(&format!("{counts}: {advice}, and name its flags after --"));
        } else if (1..2 * bytes).contains(&quota) {
            say!("note: {counts}, so old revisions may be compacted early. To keep them, {advice}");
        }
    }

    fn files(&mut self, dir: &EtcdDir, status: &StatusResponse) -> Result<()> {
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
        // The snapshot and the copy exist at the same time.
        let needed = (status.db_size + status.db_size_in_use / 2 * 3).unsigned_abs();
        let space = rustix::fs::statvfs(&dir.path).map_err(std::io::Error::from)?;
        let free = space.f_bavail * space.f_frsize + bytes_in(&dir.copy());
        if free < needed {
            self.problem(&format!(
                "the copy needs {} in {}, which has {}: make room, for example by `etcdctl defrag`",
                megabytes(needed),
                dir.path.display(),
                megabytes(free)
            ));
        }
        Ok(())
    }
}

fn bytes_in(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes.div_ceil(1_000_000))
}
