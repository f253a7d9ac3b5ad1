//! When tokens were last used. A token lives for as long as it is in use at any member.
//!
//! Invariants:
//! - A token never outlives its last use by more than its time to live: the age of a use, as
//!   reported by another member or by the saved file, is never less than the true age.
//! - No request writes the file. A request waits for other members only if its token looks expired
//!   to this member.
//! - Members and the file identify a token by a hash, which cannot be used to log in.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use ring::digest;
use thread_local::ThreadLocal;
use varve_client::boot_clock;

use crate::tuning::TOKEN_USE_DIVISOR;

/// Maximum number of tokens whose last use a member remembers.
const MAX_SEEN: usize = 100_000;
/// Number of tracked auth tokens at which a member stops recording newly issued tokens and those reported by
/// peers. The rest of its table is reserved for tokens that its own clients use.
const MAX_LEARNED: usize = MAX_SEEN / 2;
/// The name of the file in the member's directory that records when each auth token was last used, so that
/// tokens stay valid across a restart.
const FILE: &str = "tokens";
const FIRST_LINE: &str = "varve tokens 1\n";
/// The identifier of a token: a prefix of the hash of its MAC.
type Id = [u8; 16];

/// The time of each auth token's last use at any member, as far as this member knows it.
pub(crate) struct Uses {
    pub(crate) ttl: Duration,
    file: Mutex<PathBuf>,
    /// The expiry of each auth token, as time since the machine booted. Each use of a token postpones it.
    ends: Mutex<HashMap<Id, Duration>>,
    /// The tokens whose use each thread has noted since some time. It does not note them again for a
    /// moment, because all threads share the lock of `ends`.
    recent: ThreadLocal<RefCell<(Duration, HashSet<Id>)>>,
    /// The start time of this member's last complete poll of its peers for recently used auth tokens. It is
    /// locked during a poll, so that only one runs at a time.
    pub(crate) asked: tokio::sync::Mutex<Option<Instant>>,
}

impl Uses {
    /// Loads the token uses that were saved before a restart.
    pub(super) fn open(ttl: Duration, data_dir: &Path) -> Self {
        let file = data_dir.join(FILE);
        // A missing or unreadable file is harmless: clients log in again.
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let uses = Self {
            ttl,
            file: Mutex::new(file),
            ends: Mutex::default(),
            recent: ThreadLocal::new(),
            asked: tokio::sync::Mutex::default(),
        };
        uses.restore(&text, clock(), boot_clock());
        uses
    }

    /// Records a newly issued token, so that members whose clocks are ahead learn that it is valid.
    pub(super) fn note_issue(&self, code: &[u8], now: Duration) {
        let mut ends = self.ends.lock();
        // A full table is not pruned here, because `learn` periodically removes expired entries.
        if ends.len() < MAX_LEARNED {
            ends.insert(id(code), now + self.ttl);
        }
    }

    /// Returns whether a token is known to be valid.
    pub(super) fn has(&self, code: &[u8], now: Duration) -> bool {
        let ends = self.ends.lock();
        ends.get(&id(code)).is_some_and(|end| *end > now)
    }

    /// Notes the use of a token that was issued `age` seconds ago. Returns whether it is still valid.
    pub(super) fn note(&self, code: &[u8], age: i64, now: Duration) -> bool {
        let id = id(code);
        let (since, recent) = &mut *self.recent.get_or_default().borrow_mut();
        if !(*since..*since + self.ttl / TOKEN_USE_DIVISOR).contains(&now) {
            *since = now;
            recent.clear();
        } else if recent.contains(&id) {
            return true;
        }
        let mut ends = self.ends.lock();
        let is_new = age <= i64::try_from(self.ttl.as_secs()).unwrap_or(i64::MAX);
        if !is_new && ends.get(&id).is_none_or(|end| *end < now) {
            ends.remove(&id);
            return false;
        }
        if ends.len() >= MAX_SEEN && !ends.contains_key(&id) {
            ends.retain(|_, end| *end >= now);
            if ends.len() >= MAX_SEEN {
                // Clearing the table only makes tokens expire sooner, after which their clients log
                // in again.
                ends.clear();
            }
        }
        ends.insert(id, now + self.ttl);
        recent.insert(id);
        true
    }

    /// Returns a line for each token in use: the milliseconds since its last use, and its hash.
    pub(super) fn list(&self, now: Duration) -> String {
        let ends = self.ends.lock();
        let mut list = String::new();
        for (id, end) in ends.iter().filter(|(_, end)| **end >= now) {
            let age = (self.ttl + now).saturating_sub(*end).as_millis() + 1;
            // Writing to a string cannot fail.
            let _ = writeln!(list, "{age} {}", URL_SAFE_NO_PAD.encode(id));
        }
        list
    }

    /// Merges a list of token uses that is at most `list_age` old.
    pub(crate) fn learn(&self, list: &str, list_age: Duration, now: Duration) {
        let mut ends = self.ends.lock();
        ends.retain(|_, end| *end >= now);
        for line in list.lines() {
            // Skip malformed lines, because the last line may be cut off.
            if let Some((age, id)) = parse(line)
                && let Some(left) = self.ttl.checked_sub(age.saturating_add(list_age))
                && (ends.len() < MAX_LEARNED || ends.contains_key(&id))
            {
                let end = ends.entry(id).or_default();
                *end = (*end).max(now + left);
            }
        }
    }

    /// Returns the text of the file that saves the token uses across a restart.
    fn save(&self, clock: Duration, now: Duration) -> String {
        format!("{FIRST_LINE}{}\n{}", clock.as_millis(), self.list(now))
    }

    /// Merges the uses from the saved file. If the clock was set back since, their ages are
    /// unknown, and they are ignored.
    fn restore(&self, text: &str, clock: Duration, now: Duration) {
        let parts = text.strip_prefix(FIRST_LINE);
        if let Some((written, list)) = parts.and_then(|text| text.split_once('\n'))
            && let Ok(written) = written.parse().map(Duration::from_millis)
            && let Some(age) = clock.checked_sub(written)
        {
            self.learn(list, age, now);
        }
    }

    /// Writes the file, if there are tokens. If this fails, clients log in again after a restart.
    pub(super) fn write_file(&self) {
        let file = self.file.lock();
        let now = boot_clock();
        if self.list(now).is_empty() {
            return;
        }
        let fresh = file.with_extension("new");
        let write = || {
            let mut options = OpenOptions::new();
            options.create(true).truncate(true).write(true).mode(0o600);
            let text = self.save(clock(), now);
            options.open(&fresh)?.write_all(text.as_bytes())?;
            std::fs::rename(&fresh, &*file)
        };
        if let Err(error) = write() {
            tracing::debug!("cannot write {}: {error}", file.display());
        }
    }
}

fn id(code: &[u8]) -> Id {
    let hash = digest::digest(&digest::SHA256, code);
    let mut id = Id::default();
    id.copy_from_slice(&hash.as_ref()[..size_of::<Id>()]);
    id
}

fn parse(line: &str) -> Option<(Duration, Id)> {
    let (age, id) = line.split_once(' ')?;
    let id = URL_SAFE_NO_PAD.decode(id).ok()?.try_into().ok()?;
    Some((Duration::from_millis(age.parse().ok()?), id))
}

/// Returns the wall-clock time, which advances while the machine is off.
fn clock() -> Duration {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn uses() -> Uses {
        Uses::open(TTL, Path::new("/nonexistent"))
    }

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(1000 + seconds)
    }

    #[test]
    fn unused_tokens_expire() {
        let uses = uses();
        assert!(uses.note(b"a", 0, at(0)));
        assert!(uses.note(b"a", 9, at(9)));
        assert!(uses.note(b"a", 19, at(19)), "it was used meanwhile");
        assert!(!uses.note(b"a", 30, at(30)));
        assert!(!uses.note(b"b", 11, at(30)), "another member issued it");
        assert!(uses.note(b"b", 10, at(30)));
    }

    #[test]
    fn using_a_token_at_one_member_extends_it_by_one_ttl_at_all_members() {
        let [first, second, third] = [uses(), uses(), uses()];
        assert!(first.note(b"a", 0, at(0)));
        assert!(first.note(b"a", 8, at(8)));
        // The clock of the second member is 500 s ahead of the others.
        second.learn(&first.list(at(12)), Duration::ZERO, at(512));
        // A member learns nothing new from uses that it reported itself.
        first.learn(&second.list(at(513)), Duration::ZERO, at(13));
        third.learn(&second.list(at(514)), Duration::ZERO, at(14));
        assert!(third.note(b"a", 17, at(17)));
        assert!(second.note(b"a", 17, at(517)));
        assert!(!first.note(b"a", 19, at(19)));
        assert!(
            !uses().note(b"a", 17, at(17)),
            "it has not heard of the token"
        );
    }

    #[test]
    fn a_new_token_is_valid_at_a_member_whose_clock_is_ahead() {
        let [issuer, ahead] = [uses(), uses()];
        issuer.note_issue(b"a", at(0));
        assert!(!ahead.note(b"a", 601, at(601)));
        ahead.learn(&issuer.list(at(1)), Duration::ZERO, at(601));
        assert!(ahead.has(b"a", at(609)) && !ahead.has(b"a", at(610)));
        assert!(ahead.note(b"a", 609, at(609)) && !ahead.note(b"b", 609, at(609)));
    }

    #[test]
    fn a_token_keeps_its_expiry_time_across_a_restart() {
        let before = uses();
        assert!(before.note(b"a", 0, at(0)) && before.note(b"a", 8, at(8)));
        let text = before.save(at(10), at(10));
        let after = |clock: u64, text: &str| {
            let uses = uses();
            // The machine has just booted.
            uses.restore(text, at(clock), Duration::from_secs(5));
            uses.note(b"a", 17, Duration::from_secs(5))
        };
        assert!(after(17, &text));
        assert!(!after(18, &text), "its time is over");
        assert!(!after(9, &text), "the clock was set back");
        for length in 0..text.len() - 1 {
            assert!(!after(11, &text[..length]), "a damaged file");
        }
    }
}
