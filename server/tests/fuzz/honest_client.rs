//! A client that writes and reads all the time, and must always be served.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use varve_client::Client;

use crate::common::{self, PATIENCE, put, wait_until};
use crate::members::Members;

/// The key prefix of the honest client. Attackers may read these keys but not change them.
pub(crate) const PREFIX: &str = "honest/";
const KEYS: usize = 100;
const PAUSE: Duration = Duration::from_millis(5);

struct Progress {
    /// The newest acknowledged number of each key.
    acknowledged: BTreeMap<u64, u64>,
    /// When the last pair of a write and a read succeeded.
    served: Instant,
    /// The last error.
    error: String,
    /// An acknowledged write that a read did not find.
    lost: Option<String>,
}

pub(crate) struct HonestClient(Arc<Mutex<Progress>>);

impl HonestClient {
    pub(crate) fn start(members: &Members) -> Self {
        let progress = Arc::new(Mutex::new(Progress {
            acknowledged: BTreeMap::new(),
            served: Instant::now(),
            error: String::new(),
            lost: None,
        }));
        let endpoints: Vec<_> = members
            .all
            .iter()
            .map(|it| it.client_address.clone())
            .collect();
        let client = common::client(&endpoints);
        members.clients.spawn(work(client, Arc::clone(&progress)));
        Self(progress)
    }

    /// Fails if the client was not served for too long, or read an old value.
    pub(crate) fn check(&self) {
        let progress = self.0.lock().unwrap();
        assert_eq!(progress.lost, None);
        let waits = progress.served.elapsed();
        assert!(
            waits < PATIENCE,
            "no write and read for {waits:?}: {}",
            progress.error
        );
    }

    /// Fails if a member does not serve after the attacks, or has lost an acknowledged write.
    pub(crate) fn check_all_members(&self, members: &Members) {
        let now = Instant::now();
        wait_until("the honest client is served", || {
            self.0.lock().unwrap().served > now
        });
        for member in &members.all {
            let address = &member.client_address;
            let client = common::client(std::slice::from_ref(address));
            let acknowledged = self.0.lock().unwrap().acknowledged.clone();
            for (key, number) in acknowledged {
                let found = members.clients.block_on(read_soon(&client, key));
                let found =
                    found.unwrap_or_else(|error| panic!("{address} does not serve: {error}"));
                // The client is still writing, so the number may be higher.
                assert!(
                    found >= Some(number),
                    "{address}: {number} became {found:?}"
                );
            }
        }
    }
}

/// Writes ascending numbers and reads each back.
async fn work(client: Client, progress: Arc<Mutex<Progress>>) {
    let mut keys: Vec<_> = (0..KEYS as u64).collect();
    for number in 0..u64::MAX {
        let place = number as usize % KEYS;
        let key = keys[place];
        if let Err(error) = put(&client, &name(key), &number.to_string()).await {
            let mut progress = progress.lock().unwrap();
            progress.error = error.to_string();
            // The write may still be applied, even after later ones, so this key is not checked
            // again.
            progress.acknowledged.remove(&key);
            keys[place] = KEYS as u64 + number;
            continue;
        }
        progress.lock().unwrap().acknowledged.insert(key, number);
        let found = read(&client, key).await;
        {
            let mut progress = progress.lock().unwrap();
            match found {
                Ok(found) if found == Some(number) => progress.served = Instant::now(),
                Ok(found) => {
                    let text = format!(
                        "{} has {found:?} after {number} was acknowledged",
                        name(key)
                    );
                    progress.lost = Some(text);
                }
                Err(error) => progress.error = error,
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn name(key: u64) -> String {
    format!("{PREFIX}{key}")
}

/// Returns the number that a key holds.
async fn read(client: &Client, key: u64) -> Result<Option<u64>, String> {
    let found = client.get(name(key).as_bytes()).await;
    let found = found.map_err(|error| error.to_string())?;
    Ok(found.map(|kv| String::from_utf8(kv.value).unwrap().parse().unwrap()))
}

/// As [`read`], but repeats a failed read for a while.
async fn read_soon(client: &Client, key: u64) -> Result<Option<u64>, String> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match read(client, key).await {
            Err(_) if Instant::now() < deadline => {}
            result => return result,
        }
    }
}
