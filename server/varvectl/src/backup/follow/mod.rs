//! `snapshot follow`: a continuous backup that repeatedly polls a member for its changes.
//!
//! Downloading a full snapshot may take longer than the cluster keeps its history. So a new chain
//! collects increments from the start of that download, and the old chain continues until the
//! download is complete.
//!
//! Invariants:
//! - A chain is continued only while this process holds the claim to the directory, and the chain's
//!   last file exists. A chain of an earlier process is verified first.
//! - A new chain joins a history only if the cluster can send the changes since that history's last
//!   file, or has merely compacted them and still has the same data.

mod claim;
mod clock;
mod data_id;
mod members;
mod report;
mod retention;
mod transfer;

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use tokio::time::sleep;
use varve_protocol::SnapshotBase;
use varve_types::{ApiError, parse_duration};

use self::claim::Claim;
use self::clock::SteadyClock;
use self::members::Members;
use self::report::Reporter;
use self::retention::Retention;
use self::transfer::{ChainEnd, Setback};
use super::chain::{Chain, cannot, names};
use super::directory::History;
use super::name::{
    ChainFile, ChainId, HistoryId, folder_name, folder_number, random_id, short_cluster_id,
};
use crate::failure::{CtlError, CtlResult, bail_args, failed};
use crate::output::note;
use crate::restore::{DEFAULT_BUMP, base_of, beside_the_sockets, outline};
use crate::settings::Settings;
use crate::tuning::{
    BACKUP_CLEANUP_INTERVAL_MAX, BACKUP_CLOCK_SKEW_SECONDS, BACKUP_QUIET_SECONDS, BACKUP_ROUND_LEAD,
};

/// Arguments of `snapshot follow`.
#[derive(Debug, Args)]
pub(crate) struct FollowArgs {
    /// Time between two incremental snapshots
    #[arg(long, default_value = "500ms", value_parser = parse_duration)]
    interval: Duration,
    /// Time between two full snapshots
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    full_interval: Duration,
    /// Remove a full snapshot and its increments once the last of them is older than this; 0 keeps all
    #[arg(long, default_value = "24h", value_parser = parse_duration)]
    retention: Duration,
    /// Write the time of the newest saved state to this file, for Prometheus' node exporter
    #[arg(long, value_name = "FILE.prom")]
    metrics_file: Option<PathBuf>,
    /// The directory of the backup
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

/// Why the backup process stops using its directory.
enum Halt {
    /// An error that only the operator can fix.
    Failed(CtlError),
    Replaced,
}

impl From<CtlError> for Halt {
    fn from(failure: CtlError) -> Self {
        Self::Failed(failure)
    }
}

struct Follower<'a> {
    args: &'a FollowArgs,
    claim: Claim,
    clock: SteadyClock,
    members: Members,
    reporter: Reporter,
    /// The last file of the current backup chain (a full snapshot and its increments), which a restore would
    /// use.
    current: Option<ChainEnd>,
    /// Whether incremental snapshots can still be added to the current backup chain. If not, a full snapshot
    /// must follow.
    is_continued: bool,
    /// The last file of the next backup chain, while that chain's full snapshot is still being downloaded.
    coming: Option<ChainEnd>,
    /// The timestamp of the newest full snapshot in Unix seconds, or 0 if there is none.
    full_time: i64,
    /// When writing a file last failed.
    write_failed_at: Option<Instant>,
    /// The upper 32 bits of the cluster id in the last status reply from a member.
    cluster: u32,
    /// The second in which that status was requested.
    asked_at: i64,
}

/// Backs up the cluster continuously, until the cluster rejects this user or another backup process
/// takes over.
pub(crate) async fn run(args: &FollowArgs, settings: &Settings) -> CtlResult<!> {
    if args.interval < Duration::from_millis(10) || args.full_interval < Duration::from_secs(1) {
        bail_args!("--interval must be at least 10ms, and --full-interval at least 1s");
    }
    loop {
        let Err(halt) = Follower::open(args, settings)?.follow().await;
        match halt {
            Halt::Failed(failure) => return Err(failure),
            Halt::Replaced => note!(
                "warning: {} was removed, or another disk is mounted there; starting again",
                args.directory.display()
            ),
        }
    }
}

/// Returns the last file of the chain that the previous backup process wrote, and whether that
/// whole chain is valid. If it is invalid, returns the last file in `history` whose snapshot
/// metadata can still be read.
fn last_end(history: &History) -> Option<(ChainEnd, bool)> {
    let end_at = |chain: &Chain, position: usize, base| ChainEnd {
        folder: chain.folder.clone(),
        history: history.id,
        last: chain.files[position],
        base,
        idle_until: None,
    };
    let chain = history.newest();
    match chain.verify(chain.files.len()) {
        Ok(info) => return Some((end_at(chain, chain.files.len() - 1, base_of(&info)), true)),
        Err((_, fault)) => note!("warning: {fault}; a full snapshot must follow"),
    }
    let mut chains = history.chains.iter().rev();
    chains.find_map(|chain| {
        (0..chain.files.len()).rev().find_map(|position| {
            let info = outline(&chain.path(position)).ok()?.info()?;
            Some((end_at(chain, position, base_of(&info)), false))
        })
    })
}

impl<'a> Follower<'a> {
    fn open(args: &'a FollowArgs, settings: &Settings) -> CtlResult<Self> {
        let members = Members::new(settings)?;
        if !names(&args.directory, ChainFile::parse)
            .unwrap_or_default()
            .is_empty()
        {
            bail_args!("DIR is one chain of a backup; name the directory above it");
        }
        let claim = Claim::take(&args.directory)?;
        let chains = Chain::all(&args.directory)?;
        let last_written = chains.last().map(|chain| chain.history);
        let histories = History::all(chains);
        let history = histories.iter().find(|it| Some(it.id) == last_written);
        let (current, is_good) = history.and_then(last_end).unzip();
        let is_continued = is_good == Some(true);
        let durable = current.as_ref().filter(|_| is_continued).map(|it| it.last);
        Ok(Self {
            args,
            claim,
            clock: SteadyClock::new(),
            members,
            reporter: Reporter::new(args.metrics_file.as_deref(), durable, histories.len())?,
            current,
            is_continued,
            coming: None,
            full_time: history.map_or(0, |it| it.newest().first().time),
            write_failed_at: None,
            cluster: 0,
            asked_at: 0,
        })
    }

    async fn follow(mut self) -> Result<!, Halt> {
        let mut next_attempt = Instant::now();
        let mut next_cleanup = Instant::now();
        loop {
            // Clean up even while backup rounds fail, because the disk may be full.
            if Instant::now() >= next_cleanup {
                self.clean_up().await?;
                next_cleanup = Instant::now() + BACKUP_CLEANUP_INTERVAL_MAX;
            }
            let age = self.clock.second().abs_diff(self.full_time);
            let is_old = age >= self.args.full_interval.as_secs();
            let is_served = self.round().await?;
            // On a full disk the process must stay, because it removes expired chains.
            (self.reporter).note_round(is_served || self.write_failed_at.is_some())?;
            let started = Instant::now();
            if is_served && (is_old || !self.is_continued) && started >= next_attempt {
                if let Err(setback) = self.begin_chain().await? {
                    self.coming = None;
                    self.note(setback)?;
                    // Back off after a failed full snapshot. On a full disk, attempts without a
                    // pause would keep a member busy.
                    next_attempt = Instant::now() + 2 * started.elapsed();
                }
                next_cleanup = started;
            }
            self.pause().await;
        }
    }

    async fn pause(&mut self) {
        let time = self.clock.now() + BACKUP_ROUND_LEAD;
        let past = time.as_nanos() % self.args.interval.as_nanos();
        sleep(self.args.interval - Duration::from_nanos(past as u64)).await;
    }

    /// Runs one backup round: tries the members in turn until one supplies the new changes, and
    /// saves them. Returns false if all members fail.
    async fn round(&mut self) -> Result<bool, Halt> {
        for _ in 0..self.members.count() {
            self.asked_at = self.clock.second();
            let status = self.members.status().await;
            if !self.claim.holds()? {
                return Err(Halt::Replaced);
            }
            let extended = match status {
                Ok(status) => {
                    self.cluster = short_cluster_id(status.header.cluster_id);
                    let index = status.body.raft_applied_index;
                    self.extend_chains(index, status.header.revision).await
                }
                Err(setback) => Err(setback),
            };
            match extended {
                Ok(()) => {
                    let now = self.clock.second();
                    self.reporter.report(self.members.endpoint(), now, None);
                    return Ok(true);
                }
                Err(setback) => self.note(setback)?,
            }
        }
        Ok(false)
    }

    /// Adds an incremental snapshot, if one is due, to the current backup chain and to the chain
    /// whose full snapshot is still downloading. `index` and `revision` are the member's applied
    /// index and revision. Stops writing to a chain that cannot be continued.
    async fn extend_chains(&mut self, index: u64, revision: i64) -> Result<(), Setback> {
        if let Some(end) = self.current.clone().filter(|_| self.is_continued) {
            if !end.path().try_exists().unwrap_or(true) {
                self.abandon(&format!("{} is gone", end.path().display()));
            } else if let Some(next) = self.extend(&end, index, revision).await? {
                if next.last != end.last {
                    self.reporter.saved(next.last);
                }
                self.current = Some(next);
            } else {
                self.is_continued = false;
            }
        }
        if let Some(end) = self.coming.clone() {
            self.coming = self.extend(&end, index, revision).await?;
        }
        Ok(())
    }

    /// Stops writing to a chain that cannot be restored.
    fn abandon(&mut self, fault: &str) {
        note!("warning: {fault}; a full snapshot must follow");
        self.is_continued = false;
        self.reporter.lost();
    }

    /// Adds a file to a chain if one is due. Returns the chain's new end, or `None` if the chain
    /// cannot be continued.
    async fn extend(
        &mut self,
        end: &ChainEnd,
        index: u64,
        revision: i64,
    ) -> Result<Option<ChainEnd>, Setback> {
        let last = end.last;
        let age = self.clock.second() - last.time;
        if age < -BACKUP_CLOCK_SKEW_SECONDS {
            note!("a full snapshot must follow {last}: the clock has gone back");
            return Ok(None);
        }
        let is_same_cluster = last.id.is_none_or(|id| id.cluster == self.cluster);
        let is_quiet = is_same_cluster && index == end.base.index && revision == end.base.revision;
        if is_quiet && age < BACKUP_QUIET_SECONDS {
            return Ok(Some(ChainEnd {
                idle_until: Some(self.asked_at),
                ..end.clone()
            }));
        }
        let transfer = match self.members.changes_since(end.base).await {
            Err(Setback::Member(error)) if error.api().is_some_and(is_final) => {
                note!("a full snapshot must follow {last}: {error}");
                return Ok(None);
            }
            // The cluster has a new id, because it was restored to exactly the chain's last state.
            // End this chain, so that the next chain's file names carry the new id.
            Ok(_) if !is_same_cluster => return Ok(None),
            transfer => transfer?,
        };
        let next = ChainEnd {
            last: ChainFile {
                number: last.number + 1,
                revision: transfer.base.revision,
                time: self.clock.second().max(last.time),
                ..last
            },
            base: transfer.base,
            idle_until: None,
            ..end.clone()
        };
        if transfer.base.index != end.base.index {
            end.note_idle_time(next.last.time)?;
        }
        self.members.reuse(transfer.save(&next.path()).await?);
        Ok(Some(next))
    }

    /// Starts a new backup chain: saves a full snapshot, and makes its chain the current one.
    async fn begin_chain(&mut self) -> Result<Result<(), Setback>, Halt> {
        let (full, saving) = match self.open_chain().await {
            Ok(opened) => opened,
            Err(setback) => return Ok(Err(setback)),
        };
        self.coming = Some(full.clone());
        if let Err(setback) = self.beside(saving).await? {
            return Ok(Err(setback));
        }
        // Save one more round of changes, so that the old chain reaches the new full snapshot even
        // if the download took less than one interval.
        self.round().await?;
        Ok(self.adopt(full).map_err(Setback::Local))
    }

    /// Requests a full snapshot. Returns its location in an unfinished folder, and the future that
    /// saves it.
    async fn open_chain(
        &mut self,
    ) -> Result<(ChainEnd, impl Future<Output = Result<(), Setback>> + use<>), Setback> {
        let directory = &self.args.directory;
        let number = names(directory, folder_number)?.pop().unwrap_or(0) + 1;
        if folder_number(&folder_name(number)).is_none() {
            let text = format!(
                "{} has used all numbers of chains; begin another directory",
                directory.display()
            );
            return Err(failed(text).into());
        }
        let folder = directory.join(folder_name(number)).with_extension("part");
        let transfer = self.members.full_snapshot().await?;
        let base = transfer.base;
        let time = self.clock.second();
        let history = self.history_of(base).await?;
        let id = ChainId {
            cluster: self.cluster,
            history,
            chain: random_id(),
        };
        let last = ChainFile {
            id: Some(id),
            number: 0,
            revision: base.revision,
            time,
        };
        fs::create_dir(&folder).map_err(cannot("create", &folder))?;
        let path = folder.join(last.name());
        let saving = async move { transfer.save(&path).await.map(drop) };
        let full = ChainEnd {
            folder,
            history,
            last,
            base,
            idle_until: None,
        };
        Ok((full, saving))
    }

    /// Returns the id of the backup history that a started full snapshot belongs to. The member is
    /// queried after the snapshot has started, so that a store that was replaced meanwhile is not
    /// mistaken for the old store.
    async fn history_of(&mut self, full: SnapshotBase) -> Result<HistoryId, Setback> {
        let new = HistoryId(random_id());
        let Some(end) = &self.current else {
            return Ok(new);
        };
        let is_same_cluster = match end.last.id {
            Some(id) => id.cluster == self.cluster,
            // Release 0.1.0 recorded no cluster id, but a restore can be recognized by its revision
            // bump.
            None => full.revision - end.base.revision < DEFAULT_BUMP,
        };
        let continues = match self.members.changes_since(end.base).await {
            Ok(_) => full.revision >= end.base.revision,
            Err(Setback::Member(error)) if error.api().is_some_and(is_final) => {
                let is_compacted = error.api() == Some(ApiError::Compacted);
                let may_continue = is_compacted && is_same_cluster && full.index >= end.base.index;
                may_continue && !data_id::differs(end.path(), &mut self.members, full).await?
            }
            Err(setback) => return Err(setback),
        };
        Ok(match end.last.id {
            _ if !continues => new,
            Some(id) => id.history,
            None => new.after_unnamed(),
        })
    }

    /// Makes the chain of a complete full snapshot the current chain, which a restore uses.
    fn adopt(&mut self, full: ChainEnd) -> CtlResult {
        let folder = full.folder.with_extension("");
        let renamed = fs::rename(&full.folder, &folder);
        let synced = renamed.and_then(|()| File::open(&self.args.directory)?.sync_all());
        synced.map_err(cannot("create", &folder))?;
        note!(
            "{} begins with a full snapshot of {}",
            folder.display(),
            full.last
        );
        if let Some(old) = self
            .current
            .as_ref()
            .filter(|it| !full.history.continues(it.history))
        {
            note!(
                "warning: the cluster does not continue the backup, which ends at {}. It was restored, has \
                 lost its data, or is another one. The new history is {}; a restore needs `--history {}` \
                 for the old one, whose last chain stays until you remove it",
                old.last,
                full.history,
                old.history
            );
        }
        self.full_time = full.last.time;
        self.is_continued = self.coming.is_some();
        let end = self.coming.take().unwrap_or(full);
        self.reporter.saved(end.last);
        self.current = Some(ChainEnd { folder, ..end });
        Ok(())
    }

    /// Keeps saving incremental snapshots until `work` is done. A backup round that has begun is
    /// completed.
    async fn beside<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Halt> {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                done = &mut work => return Ok(done),
                () = self.pause() => {}
            }
            let mut round = std::pin::pin!(self.round());
            tokio::select! {
                done = &mut work => return round.await.map(|_| done),
                served = &mut round => served?,
            };
        }
    }

    /// Removes old chains, and checks that the current chain is still complete.
    async fn clean_up(&mut self) -> Result<(), Halt> {
        if !self.claim.holds()? {
            return Err(Halt::Replaced);
        }
        let seconds = |time: Duration| time.as_secs().min(u32::MAX.into()) as i64;
        let longest_pause = 2 * seconds(self.args.interval).max(BACKUP_QUIET_SECONDS);
        let idle = seconds(self.reporter.saved_at.elapsed());
        let may_be_full = self.write_failed_at > Some(self.reporter.saved_at);
        let retention = Retention {
            age: seconds(self.args.retention).max(i64::from(!self.args.retention.is_zero())),
            longest_pause,
            idle: if may_be_full {
                idle
            } else {
                idle.min(longest_pause)
            },
        };
        let directory = self.args.directory.clone();
        let own = self.current.clone().filter(|_| self.is_continued);
        let work = beside_the_sockets(move || {
            let chains = Chain::all(&directory)?;
            let is_whole = own.map(|own| is_whole_up_to(&own, &chains));
            let removal = retention.remove_old(&directory, &chains);
            let is_broken = is_whole.is_some_and(|is_whole| !is_whole || removal.is_newest_damaged);
            CtlResult::Ok((is_broken, History::all(chains).len(), removal.outcome))
        });
        match self.beside(work).await? {
            Ok((is_broken, histories, removed)) => {
                self.reporter.histories = histories;
                match removed {
                    Ok(()) => self.reporter.cleaned_at = self.clock.second(),
                    Err(failure) => failure.report(),
                }
                if is_broken {
                    self.abandon("a file of the newest chain is missing, cut off or damaged");
                }
            }
            Err(failure) => failure.report(),
        }
        Ok(())
    }

    /// Reports a failed round, and switches to the next member. Fails if only the operator can fix
    /// the cause.
    fn note(&mut self, setback: Setback) -> CtlResult {
        let text = match setback {
            Setback::Member(error) if error.api().is_some_and(is_refusal) => {
                return Err(error.into());
            }
            Setback::Member(error) => error.to_string(),
            Setback::Silence => "no answer, or no leader".to_owned(),
            Setback::Local(failure) => {
                self.write_failed_at = Some(Instant::now());
                failure.to_string()
            }
        };
        let now = self.clock.second();
        self.reporter
            .report(self.members.endpoint(), now, Some(&text));
        self.members.turn_to_next();
        Ok(())
    }
}

/// Returns whether the chain of `end` appears complete up to that file. Later files are ignored,
/// because the directory listing `chains` may lack files that were added while it was read.
fn is_whole_up_to(end: &ChainEnd, chains: &[Chain]) -> bool {
    let is_it = |chain: &&Chain| chain.folder == end.folder && chain.first().id == end.last.id;
    chains.iter().find(is_it).is_some_and(|chain| {
        let mut chain = chain.clone();
        chain.files.truncate(end.last.number as usize + 1);
        chain.last().number == end.last.number && chain.looks_whole()
    })
}

fn is_refusal(error: ApiError) -> bool {
    matches!(
        error,
        ApiError::PermissionDenied | ApiError::AuthFailed | ApiError::UserNameEmpty
    )
}

/// Returns whether `error` from one member means that no member has the requested changes.
fn is_final(error: ApiError) -> bool {
    matches!(
        error,
        ApiError::Compacted | ApiError::ClusterIdMismatch | ApiError::FutureRevision
    )
}
