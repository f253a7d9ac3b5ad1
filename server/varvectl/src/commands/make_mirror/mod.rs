//! `make-mirror`: keeps the keys under a prefix equal in another cluster.
//!
//! The destination holds a marker with the [`position`] that it has reached. Every transaction
//! that writes to the destination checks the marker, and most of them advance it. So a mirror
//! resumes after an interruption without missing deletions, and two mirrors with the same
//! destination cannot overwrite each other's newer data. If the marker's revision has been
//! compacted, the mirror compares both sides and writes only the keys that differ.
//!
//! Invariants:
//! - Each connection to the source begins with a check that it is the source in the marker
//!   ([`resume`]). Its cluster id does not prove that, because the same flags give the same id.
//!   `--overwrite` has no part in this check.
//! - Without `--overwrite`, the mirror deletes a key only for an event of the source.

mod batch;
mod data_id;
mod pairs;
mod position;
mod resume;
mod survey;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use tokio::time::{Instant, interval_at, sleep};
use varve_client::{Backoff, Client, ClientConfig, ClientError, RangeRequest, WatchRequest};
use varve_migrate::connection::ConnectionFlags;
use varve_types::{Event, EventKind};

use self::batch::{KeyUpdate, Marker, MirrorBatch};
use self::pairs::digest_at;
use self::position::Digest;
use super::selection::prefix_range;
use crate::failure::{CtlError, CtlResult, bail_args, failed};
use crate::flags::{GoFlag, switches};
use crate::go_format::parse_int;
use crate::output::{note, say, to_stderr};
use crate::password::prompt;
use crate::settings::Settings;
use crate::tuning::{MIRROR_BACKOFF_MAX, MIRROR_BACKOFF_MIN, MIRROR_REPORT_INTERVAL};

/// Key prefix of the markers that record a mirror's progress. They are never mirrored.
const MARKERS: &str = "/_varve/mirror/";

switches! {
    /// Arguments of `make-mirror`.
    MirrorArgs {
        /// Mirror key-values to the root of the destination cluster
        no_dest_prefix,
        /// Skip certificate verification at the destination (use it only for testing)
        dest_insecure_skip_tls_verify,
        /// When both sides are compared, delete the keys under the destination prefix that the source
        /// does not have
        overwrite,
    } {
        /// Key-value prefix to mirror
        #[arg(long, default_value = "")]
        prefix: OsString,
        /// Destination prefix to mirror a prefix to a different prefix in the destination cluster
        #[arg(long, default_value = "")]
        dest_prefix: OsString,
        /// Destination user and optional password; prompts if the password is omitted
        #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME[:PASSWORD]")]
        dest_user: String,
        /// Password of the destination user, if --dest-user does not include it
        #[arg(long, value_name = "PASSWORD", allow_hyphen_values = true)]
        dest_password: Option<String>,
        /// Mirror only changes from this revision on, without copying the existing keys first
        #[arg(long, default_value = "0", value_parser = parse_int, allow_hyphen_values = true)]
        rev: i64,
        /// Maximum number of operations in a transaction at the destination
        #[arg(long, default_value = "128", value_parser = parse_int, allow_hyphen_values = true)]
        max_txn_ops: i64,
        /// Identify secure client using this TLS certificate file for the destination cluster
        #[arg(long, value_name = "FILE")]
        dest_cert: Option<PathBuf>,
        /// Identify secure client using this TLS key file for the destination cluster
        #[arg(long, value_name = "FILE")]
        dest_key: Option<PathBuf>,
        /// Verify certificates of TLS enabled secure servers of the destination using this CA bundle
        #[arg(long, value_name = "FILE")]
        dest_cacert: Option<PathBuf>,
        /// Disable transport security for a destination without a scheme
        #[arg(long, switch = true)]
        dest_insecure_transport: bool,
        /// Comma-separated client addresses of the destination cluster
        #[arg(value_name = "DESTINATION")]
        args: Vec<String>,
    }
}

impl MirrorArgs {
    /// Returns the destination's settings. The source's flags and variables do not apply to it.
    fn dest_connection(&self) -> ConnectionFlags {
        ConnectionFlags {
            cert: self.dest_cert.clone(),
            key: self.dest_key.clone(),
            cacert: self.dest_cacert.clone(),
            insecure_transport: Some(self.dest_insecure_transport),
            insecure_skip_tls_verify: Some(self.dest_insecure_skip_tls_verify),
            user: Some(self.dest_user.clone()),
            password: self.dest_password.clone(),
            ..ConnectionFlags::default()
        }
    }
}

pub(super) async fn run(args: &MirrorArgs, settings: &Settings) -> CtlResult {
    let [destination] = args.args.as_slice() else {
        bail_args!("make-mirror takes one destination argument");
    };
    if args.no_dest_prefix && !args.dest_prefix.is_empty() {
        bail_args!(
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one"
        );
    }
    if args.max_txn_ops < 2 {
        bail_args!("--max-txn-ops must be at least 2: one for a key, one for the mirror's marker");
    }
    let destination = varve_client::url_list::split(destination);
    let connection = args.dest_connection();
    let config = ClientConfig {
        tls: connection.connector(&destination)?,
        credentials: connection.credentials(prompt)?,
        ..settings.config()?
    };
    let destination = Client::new(&destination, config);
    let from = args.prefix.as_bytes().to_vec();
    let mut mirror = Mirror {
        source: settings.client()?,
        source_endpoints: [&settings.endpoints[..], &settings.spare_endpoints].concat(),
        may_read_data_id: true,
        destination: destination.map_err(CtlError::bad_args)?,
        to: match (args.no_dest_prefix, args.dest_prefix.as_bytes()) {
            (false, []) => from.clone(),
            (_, prefix) => prefix.to_vec(),
        },
        from,
        max_ops: usize::try_from(args.max_txn_ops).unwrap_or(usize::MAX),
        overwrites: args.overwrite,
        first_revision: args.rev.max(1),
        written: 0,
        counts: interval_at(
            Instant::now() + MIRROR_REPORT_INTERVAL,
            MIRROR_REPORT_INTERVAL,
        ),
        has_started: false,
    };
    keep_running(&mut mirror).await
}

/// Runs the mirror again after each failure that may pass.
async fn keep_running(mirror: &mut Mirror) -> CtlResult {
    let mut backoff = Backoff::new(MIRROR_BACKOFF_MIN, MIRROR_BACKOFF_MAX);
    loop {
        let written = mirror.written;
        let started = Instant::now();
        let Err(stop) = mirror.run().await;
        match stop {
            Stop::Output(failure) => return Err(failure),
            // Do not retry an error during the first startup, because it suggests a mistake in the
            // arguments.
            Stop::Client(error) if !mirror.has_started => return Err(error.into()),
            Stop::Refused(reason) => return Err(failed(reason)),
            Stop::Compacted => to_stderr("the source has compacted the next changes; trying again"),
            Stop::Overtaken => to_stderr("another make-mirror writes to the same destination"),
            Stop::Replaced => to_stderr("the source has changed; checking it again"),
            Stop::Client(error) => note!("{error}; trying again"),
        }
        if mirror.written > written || started.elapsed() > MIRROR_BACKOFF_MAX {
            backoff.reset();
        }
        sleep(backoff.advance()).await;
    }
}

/// Why a mirror stopped.
#[derive(Debug)]
enum Stop {
    /// The changes that the mirror needs next are no longer in the source's history.
    Compacted,
    /// Another mirror has changed the progress marker.
    Overtaken,
    /// The watch has reached a node that lacks the state that was just checked, or the source's data
    /// has got an id.
    Replaced,
    /// Going on could destroy keys of the destination.
    Refused(String),
    Client(ClientError),
    Output(CtlError),
}

impl From<ClientError> for Stop {
    fn from(error: ClientError) -> Self {
        match error.compact_revision() {
            Some(_) => Self::Compacted,
            None => Self::Client(error),
        }
    }
}

struct Mirror {
    source: Client,
    source_endpoints: Vec<String>,
    /// False once the source has denied this user the id of its data.
    may_read_data_id: bool,
    destination: Client,
    /// The prefix of the mirrored keys in the source cluster.
    from: Vec<u8>,
    /// The prefix that replaces the source's key prefix in the destination cluster.
    to: Vec<u8>,
    max_ops: usize,
    /// Whether a comparison may delete keys (`--overwrite`).
    overwrites: bool,
    /// The first revision of the source that is mirrored (`--rev`).
    first_revision: i64,
    /// Number of changes written so far.
    written: u64,
    counts: tokio::time::Interval,
    /// Whether both clusters have answered and the destination has its progress marker key. Before that, a
    /// failed request ends the command.
    has_started: bool,
}

impl Mirror {
    /// Returns a read that a user with a permission for the prefix alone may send to the source.
    fn any_read(&self) -> RangeRequest<'_> {
        let key = if self.from.is_empty() {
            &b"\0"[..]
        } else {
            &self.from[..]
        };
        RangeRequest {
            count_only: true,
            ..RangeRequest::key(key)
        }
    }

    /// Mirrors changes from the progress marker on, until an error occurs.
    async fn run(&mut self) -> Result<!, Stop> {
        let any = self.any_read();
        let source = self.source.range(&any).await?.header;
        let mut marker = self.find_marker(source.cluster_id).await?;
        self.has_started |= marker.position.is_some();
        self.resume(&mut marker, source.revision).await?;
        self.has_started = true;
        self.follow(&mut marker, source.cluster_id).await
    }

    /// Mirrors each change after the marker, until the connection to the source breaks.
    async fn follow(&mut self, marker: &mut Marker, cluster_id: u64) -> Result<!, Stop> {
        let mut done = marker.position.unwrap_or_default();
        let (key, range_end) = prefix_range(&self.from);
        let watch = self.source.watch(&WatchRequest {
            start_revision: done.revision + 1,
            progress_notify: true,
            prev_kv: true,
            ..WatchRequest::new(&key, &range_end)
        });
        let mut watch = watch.without_resuming();
        watch.opened().await?;
        let opened = watch.last_header();
        if opened.cluster_id != cluster_id || opened.revision < done.revision {
            return Err(Stop::Replaced);
        }
        let mut batch = MirrorBatch::new(self.max_ops);
        loop {
            let news = tokio::select! {
                news = watch.next() => news,
                _ = self.counts.tick() => {
                    self.print_written()?;
                    let awaits_id = done.data_id.is_none() && self.may_read_data_id;
                    if awaits_id && matches!(self.read_data_id().await, Ok(Some(_))) {
                        return Err(Stop::Replaced);
                    }
                    continue;
                }
            };
            let update = news.ok_or(ClientError::NoEndpoints)??;
            let events = &update.events;
            for revision in events.chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision) {
                let (changes, digest) = self.changes_in(revision, done.digest);
                // The changes of one revision stay together if they fit into a transaction.
                if !batch.has_room_for_all(&changes) {
                    self.written += batch.commit(&self.destination, marker, Some(done)).await?;
                }
                for change in changes {
                    self.add(change, &mut batch, marker).await?;
                }
                done = done.advanced(revision[0].kv.mod_revision, digest);
            }
            if events.is_empty() && update.header.revision > done.revision {
                done = done.advanced(update.header.revision, done.digest);
            }
            if done.digest.is_none() {
                done.digest = digest_at(self, done.revision).await?;
            }
            self.written += batch.commit(&self.destination, marker, Some(done)).await?;
        }
    }

    /// Returns the changes that `events` make at the destination, and the source's digest after them.
    /// The digest is unknown if the source has compacted a value that they replace.
    fn changes_in(
        &self,
        events: &[Event],
        mut digest: Option<Digest>,
    ) -> (Vec<KeyUpdate>, Option<Digest>) {
        let mut changes = Vec::new();
        for Event { kind, kv, prev_kv } in events {
            if kv.key.starts_with(MARKERS.as_bytes()) {
                continue;
            }
            let is_put = *kind == EventKind::Put;
            let is_new = is_put && kv.version == 1;
            digest = digest.filter(|_| is_new || prev_kv.is_some());
            if let Some(digest) = &mut digest {
                if let Some(previous) = prev_kv {
                    digest.remove(previous);
                }
                if is_put {
                    digest.add(kv);
                }
            }
            changes.push(KeyUpdate {
                key: self.key_at_destination(&kv.key),
                value: is_put.then(|| kv.value.clone()),
            });
        }
        (changes, digest)
    }

    fn key_at_destination(&self, key: &[u8]) -> Vec<u8> {
        [&self.to, &key[self.from.len()..]].concat()
    }

    /// Adds a change to the batch, which is written first if it is full.
    async fn add(
        &mut self,
        change: KeyUpdate,
        batch: &mut MirrorBatch,
        marker: &mut Marker,
    ) -> Result<(), Stop> {
        if !batch.has_room(&change) {
            self.written += batch.commit(&self.destination, marker, None).await?;
        }
        batch.push(change);
        Ok(())
    }

    /// Prints the number of mirrored changes if the report interval has passed.
    fn print_count(&mut self) -> Result<(), Stop> {
        use std::task::{Context, Poll, Waker};
        match self
            .counts
            .poll_tick(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(_) => self.print_written(),
            Poll::Pending => Ok(()),
        }
    }

    fn print_written(&self) -> Result<(), Stop> {
        say!("{}", self.written).map_err(Stop::Output)
    }
}
