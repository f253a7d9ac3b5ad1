//! `move copy`: keeps a live copy of this host's etcd member, until `move switch` stops etcd's
//! writes and the copy is sealed: marked as equal to etcd's final state.
//!
//! After each failure, the command resumes from the state on disk, as it does after a kill.

use std::path::Path;
use std::thread::sleep;
use std::time::Instant;

use varve_migrate::MigrateError;
use varve_migrate::in_place::{
    EtcdDir, EtcdIdentity, FencedState, Leases, LiveCopy, LogReview, SealState, Signal, Usage,
};

use super::arguments::{Access, HostArgs};
use super::check;
use super::comparison::Comparison;
use super::error::{MoveError, Result, refuse, say};
use super::etcd::{Etcd, snapshot_file};
use super::events::{Messages, Spool, Watch};
use super::quota::Quota;
use super::signals::{Alarms, Replacer, SNAPSHOT_FENCE};
use super::{purge, rehearsal};
use crate::tuning::{
    COPY_SURVEY_INTERVAL, DECISION_SPREAD_PERIOD, ETCD_CALL_TIMEOUT, ETCD_RETRY_INTERVAL,
    HURRIED_BATCH_PERIOD, LOG_REVIEW_INTERVAL, SIGNAL_POLL_INTERVAL,
};

/// Number of times that `move copy` may start over with a new snapshot before it fails.
const MAX_RESTARTS: usize = 2;
/// The first word of the line that `move copy` prints when it is ready for the switch.
pub(super) const READY: &str = "ready:";

/// A check that the host can replace etcd. It runs before each grant of the copy's ready lease.
type HostCheck<'c> = &'c mut dyn FnMut() -> Result<()>;

/// Returns etcd's last revision once the switch is decided.
pub(super) fn run(
    access: &Access,
    host: &HostArgs,
    engine: &'static str,
    replacer: Replacer,
    check_host: HostCheck<'_>,
) -> Result<i64> {
    let dir = host.dir();
    if !dir.is_of_etcd() && dir.kept().exists() {
        refuse!(
            "Varve has taken {} over already: start it, if it does not run",
            dir.path.display()
        );
    }
    let identity = dir.identity()?;
    let earlier = dir.copy().exists().then(|| LiveCopy::open(&dir, engine));
    match earlier
        .transpose()?
        .flatten()
        .map(|it| (it.view().revision(), it.vote()))
    {
        Some((revision, Some(_))) => {
            say!("an earlier run has sealed the copy at revision {revision}")
        }
        Some((revision, None)) => {
            check::run(access, host, Some(engine), replacer)?;
            say!("continuing the copy of an earlier run at revision {revision}");
        }
        None => check::run(access, host, Some(engine), replacer)?,
    }
    let mut restarts = 0;
    let mut reported = String::new();
    loop {
        match attempt(access, host, engine, identity, replacer, check_host) {
            Ok(revision) => {
                let decided_at = Instant::now();
                purge::disarm(&dir.path);
                say!(
                    "switched at revision {revision}: etcd must now be killed, and Varve started with its flags"
                );
                sleep(DECISION_SPREAD_PERIOD.saturating_sub(decided_at.elapsed()));
                return Ok(revision);
            }
            Err(MoveError::Outdated(why)) if restarts < MAX_RESTARTS => {
                say!("{why}, so it begins again");
                LiveCopy::open(&dir, engine)?.map_or(Ok(()), LiveCopy::discard)?;
                restarts += 1;
            }
            Err(error) if error.is_temporary() => {
                if std::mem::replace(&mut reported, error.to_string()) != reported {
                    say!(
                        "{error}. Waiting for it; if most members run Varve already, stop this, and start Varve here too"
                    );
                }
                sleep(ETCD_RETRY_INTERVAL);
            }
            Err(error) if lacks_room(&error, &dir) => {
                dir.empty_copy()?;
                refuse!("{error}. The copy has been removed: make room, and run this again");
            }
            Err(error) => return Err(error),
        }
    }
}

/// Returns whether a copy was abandoned for lack of space, or has failed on a disk that is nearly
/// full.
fn lacks_room(error: &MoveError, dir: &EtcdDir) -> bool {
    match error {
        MoveError::Migrate(MigrateError::NoRoom { .. }) => true,
        MoveError::Refused(_) | MoveError::Migrate(MigrateError::Refused(_)) => false,
        _ => dir.expect_room().is_err(),
    }
}

/// Creates or resumes the copy, and keeps it up to date over one connection to etcd until the
/// switch to Varve is decided. Returns the last revision.
fn attempt(
    access: &Access,
    host: &HostArgs,
    engine: &'static str,
    identity: EtcdIdentity,
    replacer: Replacer,
    check_host: HostCheck<'_>,
) -> Result<i64> {
    let dir = &host.dir();
    let mut earlier = LiveCopy::open(dir, engine)?;
    // Check for a decided switch before connecting to etcd, which has no quorum once other hosts
    // have switched.
    if let Some(copy) = &mut earlier
        && valid_seal(copy)? == Some(SealState::Agreed)
    {
        return Ok(copy.view().revision());
    }
    let etcd = &Etcd::connect(access, Some(identity))?;
    let newest = etcd.revision()?;
    let known = earlier
        .as_ref()
        .map_or(newest, |copy| copy.view().revision());
    if known > newest {
        return Err(MoveError::Outdated(
            "etcd is older than the copy".to_owned(),
        ));
    }
    let mut watch = Watch::after(etcd, known)?;
    let copy = match earlier {
        Some(copy) => copy,
        None => load(etcd, &mut watch, dir, engine)?,
    };
    let mut follower = Follower {
        etcd,
        dir,
        quota: rehearsal::quota(host)?,
        member_id: identity.member_id,
        replacer,
        check_host,
        watch,
        comparison: Comparison::new(&copy.view())?,
        copy,
        leases: Leases::new(),
        log: LogReview::default(),
        reviewed: None,
        surveyed: (Instant::now(), newest),
        is_ready: false,
    };
    loop {
        match follower.turn() {
            Ok(false) => {}
            Ok(true) => return Ok(follower.copy.view().revision()),
            Err(error) => {
                if !error.is_temporary() && follower.copy.vote().is_none() {
                    give_up_switch(etcd)?;
                }
                return Err(error);
            }
        }
    }
}

/// Aborts a switch for which this copy cannot vote, by lifting etcd's write fence. Once the switch
/// is decided, no other process would lift the fence.
fn give_up_switch(etcd: &Etcd) -> Result<()> {
    let alarms = etcd.alarms()?;
    if alarms.fence().is_some_and(|it| it != SNAPSHOT_FENCE) {
        etcd.lift_fence()?;
        say!("this copy cannot switch, so etcd takes writes again");
        if alarms.is_decided() {
            say!("any host that has started Varve needs `varve-etcd move undo`");
        }
    }
    Ok(())
}

/// Returns the state of the copy's seal, which marks the copy as equal to etcd's final state.
/// Returns `None` if there is no valid seal, and removes an invalid one.
fn valid_seal(copy: &mut LiveCopy) -> Result<Option<SealState>> {
    let state = copy.seal_state()?;
    if let Some(SealState::Broken(why)) = &state {
        say!("{why}, so the copy follows etcd again");
        copy.unseal()?;
        return Ok(None);
    }
    Ok(state)
}

/// Creates the copy from a snapshot. The watch is opened first, so no compaction can fall between
/// the two.
fn load(
    etcd: &Etcd,
    watch: &mut Watch<'_>,
    dir: &EtcdDir,
    engine: &'static str,
) -> Result<LiveCopy> {
    say!("loading a snapshot into {}", dir.copy().display());
    let create = || LiveCopy::create(dir, engine, |path| download(etcd, dir, path));
    let ((mut copy, notes), spool) = Spool::during(watch, dir, create)?;
    for note in notes {
        say!("note: {note}");
    }
    spool.apply_all(&mut copy)?;
    Ok(copy)
}

fn download(etcd: &Etcd, dir: &EtcdDir, path: &Path) -> Result<()> {
    etcd.save_snapshot(snapshot_file(path)?, || Ok(dir.expect_room()?))
}

/// The state of `move copy` while it applies etcd's changes to the local copy.
struct Follower<'e> {
    etcd: &'e Etcd,
    dir: &'e EtcdDir,
    /// The quota that Varve will have, if its settings are known.
    quota: Option<Quota>,
    member_id: u64,
    replacer: Replacer,
    check_host: HostCheck<'e>,
    watch: Watch<'e>,
    copy: LiveCopy,
    comparison: Comparison,
    leases: Leases,
    log: LogReview,
    /// When etcd's log was last scanned for changes that cause no watch events.
    reviewed: Option<Instant>,
    /// When leases and compactions were last copied from etcd, and etcd's revision then.
    surveyed: (Instant, i64),
    is_ready: bool,
}

impl Follower<'_> {
    /// Runs one iteration of the copy loop. Returns whether the switch to Varve is decided.
    fn turn(&mut self) -> Result<bool> {
        let status = self.etcd.status()?;
        let alarms = Alarms::of_status(&status);
        if let Some((fence, vote)) = self.copy.vote() {
            return self.vote(&alarms, fence, vote);
        }
        if !self.comparison.is_done() {
            self.comparison.step(self.etcd, &self.copy.view())?;
        } else if let Some(fence) = alarms.fence().filter(|it| *it != SNAPSHOT_FENCE)
            && self.seal(fence, status.raft_applied_index)?
        {
            return Ok(false);
        }
        let period = if self.comparison.is_done() {
            SIGNAL_POLL_INTERVAL
        } else {
            HURRIED_BATCH_PERIOD
        };
        self.watch.apply(&mut self.copy, period)?;
        if self.surveyed.0.elapsed() >= COPY_SURVEY_INTERVAL {
            self.withdraw_votes(&alarms)?;
            self.keep_ready(&alarms, status.raft_applied_index)?;
        }
        Ok(false)
    }

    /// Does as much of the switch's work as possible in advance, to shorten the write pause.
    /// Signals readiness through etcd if the copy is verified and keeps up.
    fn keep_ready(&mut self, alarms: &Alarms, applied: u64) -> Result<()> {
        self.dir.expect_room()?;
        if self
            .reviewed
            .is_none_or(|at| at.elapsed() >= LOG_REVIEW_INTERVAL)
        {
            self.log.advance(self.dir, applied, &mut self.leases)?;
            self.reviewed = Some(Instant::now());
        }
        if alarms.signals.is_empty() && self.have_users_changed()? {
            self.renew_users()?;
        }
        let keeps_up = self.copy.view().revision() >= self.surveyed.1;
        self.surveyed = (Instant::now(), self.etcd.revision()?);
        self.survey()?;
        self.check_quota()?;
        self.copy.checkpoint()?;
        let is_ready = keeps_up && self.comparison.is_done();
        let lease = self.replacer.ready_lease(self.member_id);
        // A fenced etcd grants no lease.
        if is_ready && !self.etcd.renew_ready(lease)? && alarms.fence().is_none() {
            (self.check_host)()?;
            self.etcd.grant_ready(lease)?;
        }
        match (std::mem::replace(&mut self.is_ready, is_ready), is_ready) {
            (false, true) => {
                if let Some(note) = self.quota.and_then(|it| it.note(self.usage())) {
                    say!("note: {note}");
                }
                say!("{READY} once all hosts say so, run `varve-etcd move switch` on one of them")
            }
            (true, false) => say!("catching up with etcd"),
            _ => {}
        }
        Ok(())
    }

    fn usage(&self) -> Usage {
        Usage::of(&self.copy.view(), self.leases.len())
    }

    /// Fails if Varve would refuse writes with the data of the copy. A restart of etcd begins a new
    /// attempt, so the quota is that of the running etcd.
    fn check_quota(&self) -> Result<()> {
        match self.quota.and_then(|it| it.problem(self.usage())) {
            Some(problem) => refuse!("{problem}"),
            None => Ok(()),
        }
    }

    fn have_users_changed(&self) -> Result<bool> {
        Ok(match self.etcd.auth_status()? {
            Some(status) => status != self.copy.auth_status(),
            None => self.copy.has_users(),
        })
    }

    fn renew_users(&mut self) -> Result<()> {
        say!("users or roles have changed, so they come from a new snapshot");
        let renew = || {
            self.copy
                .renew_users(|path| download(self.etcd, self.dir, path))
        };
        let ((), spool) = Spool::during(&mut self.watch, self.dir, renew)?;
        self.is_ready = false;
        spool.apply_all(&mut self.copy)
    }

    /// Copies leases and compactions, which cause no watch events.
    fn survey(&mut self) -> Result<()> {
        let etcd = self.etcd;
        self.leases = etcd.leases(&self.leases)?;
        let view = self.copy.view();
        let oldest = etcd.oldest_revision(view.compacted().max(1), view.revision())?;
        drop(view);
        Ok(self.copy.compact(oldest)?)
    }

    /// Brings the copy to the final state of the write-fenced etcd, and seals the copy. Returns
    /// whether the fence holds.
    ///
    /// This function reads etcd's state only after etcd has applied the log entry `index`. So any
    /// change that these reads miss appears in etcd's log after `index`.
    fn seal(&mut self, fence: u32, index: u64) -> Result<bool> {
        if self.etcd.alarms()?.fence() != Some(fence) || !self.etcd.refuses_writes()? {
            return Ok(false);
        }
        // etcd before 3.6 lets any client change users, despite the alarm that fences its writes.
        if self.have_users_changed()? {
            refuse!("users or roles have changed during the switch: check them, and copy again");
        }
        let last = self.etcd.revision()?;
        let mut advanced = Instant::now();
        while self.copy.view().revision() < last {
            if self.watch.apply(&mut self.copy, HURRIED_BATCH_PERIOD)? {
                advanced = Instant::now();
            } else if advanced.elapsed() > ETCD_CALL_TIMEOUT {
                return Err(MoveError::Unreachable(format!(
                    "its watch does not reach revision {last}"
                )));
            }
        }
        self.log.advance(self.dir, index, &mut self.leases)?;
        self.survey()?;
        self.check_quota()?;
        let members = self.etcd.members()?;
        let mut leases = self.leases.clone();
        for member in &members {
            for replacer in Replacer::ALL {
                leases.remove(&replacer.ready_lease(member.id));
            }
        }
        let sums = self.copy.seal(FencedState {
            fence,
            index,
            leases,
            members,
        })?;
        say!("sealed at revision {last}, with the checksums {sums}");
        Ok(true)
    }

    /// Maintains this host's vote for the switch while etcd's write fence is in place. Returns
    /// whether the switch is decided and the copy is still valid.
    fn vote(&mut self, alarms: &Alarms, fence: u32, vote: Signal) -> Result<bool> {
        self.is_ready = false;
        if alarms.fence() != Some(fence) {
            say!("the switch was undone, so the copy follows etcd again");
            self.withdraw_votes(alarms)?;
            self.copy.unseal()?;
            return Ok(false);
        }
        if !alarms.signals.contains(&vote) {
            self.withdraw_votes(alarms)?;
            self.etcd.raise(vote)?;
        } else if alarms.is_decided() {
            if !matches!(vote, Signal::Vote { digest, .. } if alarms.signals.contains(&Signal::Go(digest)))
            {
                refuse!(
                    "etcd has changed since the switch, and still refuses writes: run `varve-etcd move undo`"
                );
            }
            // Any valid seal suffices, not only an `Agreed` one. If the copy was sealed a second
            // time, the log entry that decided the switch precedes the part of etcd's log that is
            // checked for the new seal.
            return Ok(valid_seal(&mut self.copy)?.is_some());
        }
        sleep(SIGNAL_POLL_INTERVAL);
        Ok(false)
    }

    /// Clears the votes of this host. A vote that came too late for its switch would keep etcd
    /// fenced.
    fn withdraw_votes(&self, alarms: &Alarms) -> Result<()> {
        if alarms.signals.is_empty() {
            return Ok(());
        }
        let own = self
            .etcd
            .members()?
            .partition_point(|it| it.id < self.member_id);
        let is_own =
            |it: &Signal| matches!(it, Signal::Vote { member, .. } if usize::from(*member) == own);
        let mut votes = alarms.signals.iter().copied().filter(is_own);
        votes.try_for_each(|it| self.etcd.clear(it))
    }
}
