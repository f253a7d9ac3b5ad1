//! Passwords and their hashes. Computing a hash takes tens of milliseconds on purpose, so one or
//! two dedicated threads do it, and other requests are not delayed. The threads have normal
//! priority: with a lower priority, other programs of a busy host would starve logins.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use parking_lot::Mutex;
use ring::hmac;
use tokio::sync::oneshot;
use varve_protocol::{ErrorCode, WireError};
use varve_types::{ApiError, Caller};

use super::{LoginError, random_bytes};

/// Capacity of the queue of passwords that wait for bcrypt. Further logins are refused.
const MAX_WAITING: usize = 4096;
/// Number of bytes of a password that bcrypt uses at most.
const MAX_BYTES: usize = 72;
/// Capacity of the cache of verified passwords.
const MAX_KNOWN: usize = 10_000;
/// Maximum bcrypt cost of a hash that a client computed. Verifying at this cost takes some seconds.
const MAX_FOREIGN_COST: u32 = 16;
/// A dummy bcrypt salt and hash against which an unknown user's password is verified, so that timing does not
/// reveal which users exist.
const NOBODY: &str = "N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy";

type Job = Box<dyn FnOnce() + Send>;

/// Hashes and verifies passwords.
pub(crate) struct Passwords {
    cost: u32,
    jobs: SyncSender<Job>,
    known: Arc<Known>,
}

impl Passwords {
    /// Starts the threads, which exit when the last reference is dropped. `cost` is the bcrypt
    /// cost.
    pub(super) fn new(cost: u32) -> Result<Self, LoginError> {
        let (jobs, waiting) = sync_channel(MAX_WAITING);
        let waiting = Arc::new(Mutex::new(waiting));
        // On a small machine, a single thread leaves one CPU for the rest of the node.
        let threads = match std::thread::available_parallelism() {
            Ok(processors) if processors.get() > 2 => 2,
            _ => 1,
        };
        for _ in 0..threads {
            let waiting = Arc::clone(&waiting);
            let thread = std::thread::Builder::new().name("varve-passwords".to_owned());
            let started = thread.spawn(move || run(&waiting));
            started.map_err(|error| LoginError::Thread { error })?;
        }
        let key = random_bytes(32)?;
        Ok(Self {
            cost,
            jobs,
            known: Arc::new(Known {
                key: hmac::Key::new(hmac::HMAC_SHA256, &key),
                proofs: Mutex::default(),
            }),
        })
    }

    /// Returns the hash of a password.
    pub(crate) async fn hash(&self, password: &str) -> Result<String, WireError> {
        if password.len() > MAX_BYTES {
            let text = format!("the password has more than {MAX_BYTES} bytes");
            return Err(WireError::new(ErrorCode::MalformedBody, text));
        }
        let password = password.to_owned();
        let cost = self.cost;
        let hash = self.compute(move || bcrypt::hash(password, cost)).await?;
        hash.map_err(|error| WireError::internal(error.to_string()))
    }

    /// Returns whether this password was verified for the user at an earlier login.
    pub(crate) fn is_known(&self, caller: &Caller, password: &str) -> bool {
        self.known.contains(&self.known.proof(caller, password))
    }

    /// Returns whether `password` matches `hash`, the user's password hash. `hash` is `None` if the
    /// user does not exist.
    pub(crate) async fn verify(
        &self,
        caller: &Caller,
        hash: Option<&str>,
        password: &str,
    ) -> Result<bool, WireError> {
        let hash = hash.filter(|hash| !hash.is_empty() && password.len() <= MAX_BYTES);
        let may_match = hash.is_some();
        let hash = hash.map_or_else(|| format!("$2b${:02}${NOBODY}", self.cost), str::to_owned);
        let proof = self.known.proof(caller, password);
        let known = Arc::clone(&self.known);
        let password = password.to_owned();
        self.compute(move || {
            // Check the cache again, because a client often opens many connections at once, and
            // another of its logins may have been verified meanwhile.
            if may_match && known.contains(&proof) {
                return true;
            }
            let matches = bcrypt::verify(password, &hash).unwrap_or_default() && may_match;
            if matches {
                known.add(proof);
            }
            matches
        })
        .await
    }

    /// Runs a computation on one of the threads. Skips it if the client has disconnected by then.
    async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WireError> {
        let (sender, answer) = oneshot::channel();
        let job = Box::new(move || {
            if !sender.is_closed() {
                let _ = sender.send(work());
            }
        });
        let queued = self.jobs.try_send(job);
        queued.map_err(|_| WireError::from(ApiError::TooManyRequests))?;
        answer.await.map_err(|_| ApiError::Stopped.into())
    }
}

/// Returns whether `hash` is a bcrypt hash that this node can verify in reasonable time.
pub(crate) fn is_hash(hash: &str) -> bool {
    let parts = hash.parse::<bcrypt::HashParts>();
    parts.is_ok_and(|parts| parts.get_cost() <= MAX_FOREIGN_COST)
}

fn run(jobs: &Mutex<Receiver<Job>>) {
    loop {
        let next = jobs.lock().recv();
        match next {
            Ok(job) => job(),
            Err(_) => return,
        }
    }
}

/// A cache of verified passwords, so that a repeated login is cheap. It holds no passwords, and no
/// hashes that could be computed without its key, which is never stored.
struct Known {
    key: hmac::Key,
    proofs: Mutex<HashSet<[u8; 32]>>,
}

impl Known {
    /// Returns the cache entry for a user with this password. The entry differs after each password
    /// change.
    fn proof(&self, caller: &Caller, password: &str) -> [u8; 32] {
        let mut bytes = Vec::new();
        caller.encode(&mut bytes);
        bytes.extend_from_slice(password.as_bytes());
        let mut proof = [0; 32];
        proof.copy_from_slice(hmac::sign(&self.key, &bytes).as_ref());
        proof
    }

    fn contains(&self, proof: &[u8; 32]) -> bool {
        self.proofs.lock().contains(proof)
    }

    fn add(&self, proof: [u8; 32]) {
        let mut proofs = self.proofs.lock();
        if proofs.len() >= MAX_KNOWN {
            proofs.clear();
        }
        proofs.insert(proof);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(since: u64) -> Caller {
        let name = "joe".to_owned();
        Caller { name, since }
    }

    #[tokio::test]
    async fn only_the_users_own_password_is_accepted() {
        let passwords = Passwords::new(4).unwrap();
        let hash = passwords.hash("right").await.unwrap();
        assert!(is_hash(&hash));
        for (hash, password, expected) in [
            (Some(&*hash), "wrong", false),
            (Some(&hash), "right", true),
            (Some(&hash), "right", true),
            (Some(&hash), "", false),
            (Some(""), "", false),
            (None, "right", false),
        ] {
            let found = passwords.verify(&caller(2), hash, password).await.unwrap();
            assert_eq!(found, expected, "{hash:?} {password:?}");
        }
        assert!(passwords.is_known(&caller(2), "right"));
        assert!(!passwords.is_known(&caller(2), "wrong"));
        assert!(!passwords.is_known(&caller(3), "right"), "it has changed");
        assert!(passwords.hash(&"a".repeat(73)).await.is_err());
    }

    #[test]
    fn a_password_check_takes_as_long_for_an_unknown_user_as_for_a_known_one() {
        let nobody = format!("$2b$04${NOBODY}");
        assert!(matches!(bcrypt::verify("any", &nobody), Ok(false)));
    }
}
