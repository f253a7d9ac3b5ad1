//! `make-mirror`: keeps the keys under a prefix equal in another cluster.
//!
//! The destination holds a marker with the source revision that it has reached. Every transaction
//! that writes to the destination checks the marker, and most of them advance it. So a mirror
//! resumes after an interruption without missing deletions, and two mirrors with the same
//! destination cannot overwrite each other's newer data. If the marker's revision has been
//! compacted, [`differences`] compares both sides and the mirror writes only the keys that differ.

mod batch;
mod differences;

use std::convert::Infallible;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use tokio::time::{Instant, interval_at, sleep};
use varve_client::tls::TlsFiles;
use varve_client::{Backoff, Client, ClientConfig, ClientError, RangeRequest, WatchRequest};
use varve_types::EventKind;

use self::batch::{KeyUpdate, Marker, MirrorBatch};
use self::differences::Differences;
use super::selection::prefix_range;
use crate::failure::{CtlError, CtlResult, bail_args, failed};
use crate::flags::{GoFlag, switches};
use crate::go_format::{parse_int, quote};
use crate::output::{note, say, to_stderr};
use crate::password::credentials;
use crate::settings::Settings;
use crate::tls::TlsOptions;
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
        /// Delete keys under the destination prefix that the source does not have, even if no
        /// mirror wrote them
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
        #[arg(long, value_name = "PASSWORD")]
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
    fn dest_tls(&self) -> TlsOptions {
        TlsOptions {
            files: TlsFiles {
                cert: self.dest_cert.clone(),
                key: self.dest_key.clone(),
                ca: self.dest_cacert.clone(),
                crl: None,
            },
            is_required: !self.dest_insecure_transport,
            skip_verify: self.dest_insecure_skip_tls_verify,
            server_name: None,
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
    let config = ClientConfig {
        tls: args.dest_tls().connector(&destination)?,
        credentials: credentials(&args.dest_user, args.dest_password.as_deref())?,
        ..settings.config()?
    };
    let destination = Client::new(&destination, config);
    let from = args.prefix.as_bytes().to_vec();
    let mut mirror = Mirror {
        source: settings.client()?,
        destination: destination.map_err(CtlError::bad_args)?,
        to: match (args.no_dest_prefix, args.dest_prefix.as_bytes()) {
            (false, []) => from.clone(),
            (_, prefix) => prefix.to_vec(),
        },
        from,
        max_ops: usize::try_from(args.max_txn_ops).unwrap_or(usize::MAX),
        written: 0,
        counts: interval_at(
            Instant::now() + MIRROR_REPORT_INTERVAL,
            MIRROR_REPORT_INTERVAL,
        ),
        has_started: false,
    };
    let mut backoff = Backoff::new(MIRROR_BACKOFF_MIN, MIRROR_BACKOFF_MAX);
    loop {
        let written = mirror.written;
        let Err(stop) = mirror.run(args).await;
        match stop {
            Stop::Output(failure) => return Err(failure),
            // Do not retry an error during the first startup, because it suggests a mistake in the
            // arguments.
            Stop::Client(error) if !mirror.has_started => return Err(error.into()),
            Stop::Refused(reason) => return Err(failed(reason)),
            Stop::Compacted => {
                to_stderr("the source has compacted its history; comparing both sides")
            }
            Stop::Overtaken => to_stderr("another make-mirror writes to the same destination"),
            Stop::Client(error) => note!("{error}; trying again"),
        }
        if mirror.written > written {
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
    /// The mirror would delete keys that no mirror has written.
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
    destination: Client,
    /// The prefix of the mirrored keys in the source cluster.
    from: Vec<u8>,
    /// The prefix that replaces the source's key prefix in the destination cluster.
    to: Vec<u8>,
    max_ops: usize,
    /// Number of changes written so far.
    written: u64,
    counts: tokio::time::Interval,
    /// Whether both clusters have answered and the destination has its progress marker key. Before that, a
    /// failed request ends the command.
    has_started: bool,
}

impl Mirror {
    /// Mirrors changes from the progress marker on, until an error occurs.
    async fn run(&mut self, args: &MirrorArgs) -> Result<Infallible, Stop> {
        let any = RangeRequest::key(MARKERS.as_bytes());
        let source = self.source.range(&any).await?.header;
        let mut marker =
            Marker::read(&self.destination, self.marker_key(source.cluster_id)).await?;
        let reached = match marker.reached {
            Some(revision) => revision,
            None if args.rev > 1 => args.rev - 1,
            None => {
                if !args.overwrite {
                    self.refuse_foreign_keys().await?;
                }
                0
            }
        };
        marker.move_to(&self.destination, reached).await?;
        self.has_started = true;
        // A source that was restored from a backup can be behind the marker.
        if reached == 0 || reached > source.revision {
            self.copy(&mut marker).await?;
        }
        match self.follow(&mut marker).await {
            Err(Stop::Compacted) => {
                marker.move_to(&self.destination, 0).await?;
                Err(Stop::Compacted)
            }
            other => other,
        }
    }

    fn marker_key(&self, source_cluster: u64) -> Vec<u8> {
        let source = format!("{MARKERS}{source_cluster:x}/");
        [source.as_bytes(), &self.from, b">", &self.to].concat()
    }

    /// Fails if the destination has a key that the source lacks, before the first copy.
    async fn refuse_foreign_keys(&self) -> Result<(), Stop> {
        let mut differences = Differences::new(self);
        while let Some(change) = differences.next().await? {
            if change.value.is_none() {
                return Err(Stop::Refused(format!(
                    "the destination has keys that the source does not have, such as {}, and a \
                     mirror would delete them; choose another --dest-prefix, or confirm with \
                     --overwrite",
                    quote(&change.key)
                )));
            }
        }
        Ok(())
    }

    /// Makes the destination equal to the source at one revision.
    async fn copy(&mut self, marker: &mut Marker) -> Result<(), Stop> {
        let mut differences = Differences::new(self);
        let mut batch = MirrorBatch::new(self.max_ops);
        while let Some(change) = differences.next().await? {
            if !batch.has_room(&change) {
                self.written += batch.commit(&self.destination, marker, None).await?;
            }
            batch.push(change);
            self.print_count()?;
        }
        let revision = differences.revision();
        self.written += batch
            .commit(&self.destination, marker, Some(revision))
            .await?;
        Ok(())
    }

    /// Mirrors each change after the marker. Changes of one revision stay together if they
    /// fit into a transaction.
    async fn follow(&mut self, marker: &mut Marker) -> Result<Infallible, Stop> {
        let mut done = marker.reached.unwrap_or(0);
        let (key, range_end) = prefix_range(&self.from);
        let mut watch = self.source.watch(&WatchRequest {
            start_revision: done + 1,
            progress_notify: true,
            ..WatchRequest::new(&key, &range_end)
        });
        let mut batch = MirrorBatch::new(self.max_ops);
        loop {
            let news = tokio::select! {
                news = watch.next() => news,
                _ = self.counts.tick() => {
                    self.print_written()?;
                    continue;
                }
            };
            let update = news.ok_or(ClientError::NoEndpoints)??;
            for revision in update
                .events
                .chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision)
            {
                let changes: Vec<_> = revision
                    .iter()
                    .filter(|event| !event.kv.key.starts_with(MARKERS.as_bytes()))
                    .map(|event| KeyUpdate {
                        key: [&self.to, &event.kv.key[self.from.len()..]].concat(),
                        value: (event.kind == EventKind::Put).then(|| event.kv.value.clone()),
                    })
                    .collect();
                if !batch.has_room_for_all(&changes) {
                    self.written += batch.commit(&self.destination, marker, Some(done)).await?;
                }
                for change in changes {
                    if !batch.has_room(&change) {
                        self.written += batch.commit(&self.destination, marker, None).await?;
                    }
                    batch.push(change);
                }
                done = revision[0].kv.mod_revision;
            }
            if update.events.is_empty() {
                done = done.max(update.header.revision);
            }
            self.written += batch.commit(&self.destination, marker, Some(done)).await?;
        }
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
