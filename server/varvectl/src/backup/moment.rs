//! Selects the backup files that restore a given time or revision.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use varve_engine::mvcc::{SnapshotFact, SnapshotInfo};
use varve_raft::{cluster_version_in, is_auth_record, wall_clock};
use varve_types::ClusterVersion;

use super::chain::Chain;
use super::directory::{Backup, History, shell_word};
use super::name::{ChainFile, HistoryId};
use super::timeline::{Found, Mark, Timeline};
use crate::failure::{CtlError, CtlResult, bail, failed};
use crate::output::note;
use crate::restore::open_snapshot;
use crate::time::format_time;
use crate::tuning::{BACKUP_AWAY_SECONDS, BACKUP_QUIET_SECONDS};

/// The cluster version from which each log entry has the leader's time.
const WITH_LEADERS_TIMES: ClusterVersion = ClusterVersion(4);

/// The state to restore.
#[derive(Clone, Copy)]
pub(crate) enum Moment {
    Newest,
    Revision(i64),
    /// The end of the given second, as [`parse_time`](crate::time::parse_time) returns it.
    Time(i64),
}

/// The verified files to restore, and the revision at which to stop in the last file, unless all of
/// it is restored.
pub(crate) struct Selection {
    pub(crate) files: Vec<PathBuf>,
    pub(crate) until: Option<i64>,
}

impl Selection {
    fn whole(chain: &Chain, count: usize) -> Self {
        Self {
            files: (0..count).map(|position| chain.path(position)).collect(),
            until: None,
        }
    }

    /// Selects `revision` from the verified `files` of a chain. Leases and users come from the last
    /// file up to `second`.
    fn at(chain: &Chain, files: &[ChainFile], second: i64, revision: i64) -> Self {
        let is_past = |it: &&ChainFile| it.time <= second && it.revision <= revision;
        let past = files.iter().take_while(is_past).count().max(1);
        if files[past - 1].revision == revision {
            return Self::whole(chain, past);
        }
        let count = 1 + files.partition_point(|it| it.revision < revision);
        Self {
            until: Some(revision),
            ..Self::whole(chain, count.min(files.len()))
        }
    }
}

impl Backup {
    /// If `path` is a file of a backup chain, returns the backup in its folder, and the chain's
    /// verified files up to and including `path`. Otherwise returns `None`.
    pub(crate) fn up_to(path: &Path) -> CtlResult<Option<(Self, Selection)>> {
        let name = path.file_name().and_then(|name| name.to_str());
        let Some(file) = name.and_then(ChainFile::parse).filter(|_| path.is_file()) else {
            return Ok(None);
        };
        let folder = path.parent().filter(|it| !it.as_os_str().is_empty());
        let Some(backup) = Self::open(folder.unwrap_or(Path::new(".")))? else {
            return Ok(None);
        };
        let selection = backup.chains().find_map(|(history, chain)| {
            let position = chain.files.iter().position(|it| *it == file)?;
            Some(history.verified(chain, position + 1))
        });
        Ok(selection.transpose()?.map(|selection| (backup, selection)))
    }

    /// Returns the files for `moment`. Fails if several histories contain that moment, and `wanted`
    /// names none of them.
    pub(crate) fn select(&self, moment: Moment, wanted: Option<HistoryId>) -> CtlResult<Selection> {
        let moment = match moment {
            Moment::Time(ago @ ..=0) => Moment::Time(wall_clock() + ago),
            other => other,
        };
        let is_wanted = |history: &&History| wanted.is_none_or(|id| id == history.id);
        let histories: Vec<_> = self.histories.iter().filter(is_wanted).collect();
        if let (Some(id), []) = (wanted, &histories[..]) {
            bail!("the backup has no history {id}; `snapshot status` lists its histories");
        }
        let has_it = |history: &&&History| history.chains_of(moment).next().is_some();
        let candidates: Vec<_> = histories.iter().filter(has_it).copied().collect();
        let history = match candidates[..] {
            [] => return Err(lacks(&histories, moment)),
            [history] => history,
            _ => return Err(self.ask_for_history(&candidates)),
        };
        if let (None, Some(breaks)) = (wanted, self.describe_breaks()) {
            note!("warning: {breaks}. Only {} has this moment", history.id);
        }
        let mut first_fault = None;
        for chain in history.chains_of(moment) {
            let selection = match moment {
                Moment::Newest => Some(history.verified(chain, chain.files.len())?),
                Moment::Time(second) => history.at_second(chain, second)?,
                Moment::Revision(revision) => match history.at_revision(chain, revision) {
                    Ok(selection) => Some(selection),
                    Err(fault) => {
                        first_fault.get_or_insert(fault);
                        None
                    }
                },
            };
            if let Some(selection) = selection {
                if let Some(fault) = first_fault {
                    note!("warning: leases and users may be of a later moment, because {fault}");
                }
                return Ok(selection);
            }
        }
        Err(first_fault.unwrap_or_else(|| lacks(&[history], moment)))
    }

    fn ask_for_history(&self, candidates: &[&History]) -> CtlError {
        let mut text = format!(
            "{} has this moment in several histories, because the cluster was restored, has lost its \
             data or is another one, or because two backups were copied together. Add one of these:",
            shell_word(&self.directory)
        );
        for history in candidates {
            text += &format!("\n  --history {history}");
        }
        failed(text)
    }
}

/// Returns the error for a time or revision that none of these backup histories contains.
fn lacks(histories: &[&History], moment: Moment) -> CtlError {
    let chains = histories.iter().flat_map(|history| &history.chains);
    let ends = chains.clone().map(Chain::last);
    let starts = chains.map(Chain::first);
    let (wanted, before, after) = match moment {
        Moment::Time(second) => (
            format_time(second).unwrap_or_default(),
            ends.filter(|it| it.time < second).max_by_key(|it| it.time),
            starts
                .filter(|it| it.time >= second)
                .min_by_key(|it| it.time),
        ),
        Moment::Revision(at) => (
            format!("revision {at}"),
            ends.filter(|it| it.revision < at)
                .max_by_key(|it| it.revision),
            starts
                .filter(|it| it.revision > at)
                .min_by_key(|it| it.revision),
        ),
        Moment::Newest => Default::default(),
    };
    let instead = match (before, after) {
        (Some(good), Some(next)) => {
            format!("the last good moment before it is {good}, and the next is {next}")
        }
        (Some(good), None) => format!("the last good moment before it is {good}"),
        (None, Some(first)) => format!("it begins at {first}"),
        (None, None) => "the cluster's clock says that it begins later".to_owned(),
    };
    failed(format!(
        "the backup does not have {wanted}: {instead}; `snapshot status` lists its spans"
    ))
}

/// The metadata of a verified snapshot file: everything except its keys.
#[derive(Default)]
struct Facts {
    state: SnapshotInfo,
    marks: Vec<Mark>,
    has_leaders_times: bool,
    /// A hash of users and roles.
    auth: u64,
}

impl Facts {
    fn read(chain: &Chain, position: usize, older: Option<&Self>) -> CtlResult<Self> {
        let mut facts = Self::default();
        let older = older.map(|older| older.state);
        facts.state = chain.verify_file(position, older, |fact| {
            if position == 0 && matches!(fact, SnapshotFact::Time { .. }) {
                facts.marks.clear();
            }
            facts.note(fact);
        })?;
        Ok(facts)
    }

    fn note(&mut self, fact: SnapshotFact<'_>) {
        match fact {
            SnapshotFact::Time { revision, time } => self.marks.push(Mark { revision, time }),
            SnapshotFact::Record { name, value } if is_auth_record(name) => {
                let mut hasher = DefaultHasher::new();
                value.hash(&mut hasher);
                self.auth = hasher.finish();
            }
            SnapshotFact::Record { name, value } => {
                let version = cluster_version_in(name, value);
                self.has_leaders_times |= version.is_some_and(|it| it >= WITH_LEADERS_TIMES);
            }
            _ => {}
        }
    }
}

impl History {
    /// Returns the chains that contain `moment` according to their file names, best first.
    fn chains_of(&self, moment: Moment) -> impl Iterator<Item = &Chain> {
        let has_it = move |chain: &&Chain| match moment {
            Moment::Newest => std::ptr::eq(*chain, self.newest()),
            Moment::Revision(at) => (chain.first().revision..=chain.last().revision).contains(&at),
            Moment::Time(second) => (chain.first().time..=self.end_of(chain)).contains(&second),
        };
        let mut chains: Vec<_> = self.chains.iter().filter(has_it).collect();
        // For a revision, prefer the oldest chain that contains it, because that chain has the
        // leases and users as of that write. Otherwise prefer the newest chain.
        if !matches!(moment, Moment::Revision(_)) {
            chains.reverse();
        }
        chains.into_iter()
    }

    /// Returns the last second whose state `chain` may be able to restore.
    fn end_of(&self, chain: &Chain) -> i64 {
        let last = chain.last();
        let mut end = last.time;
        if std::ptr::eq(chain, self.newest()) {
            end += BACKUP_QUIET_SECONDS;
        }
        // If another chain begins at this chain's last revision, the cluster was idle in between.
        // This chain then covers the time until that one begins.
        let starts = self.chains.iter().map(Chain::first);
        let quiet = starts.filter(|first| first.revision == last.revision);
        quiet.fold(end, |end, first| end.max(first.time - 1))
    }

    fn verified(&self, chain: &Chain, count: usize) -> CtlResult<Selection> {
        let verified = chain.verify(count);
        verified.map_err(|(position, fault)| self.broken(chain, position, fault))?;
        Ok(Selection::whole(chain, count))
    }

    fn at_revision(&self, chain: &Chain, revision: i64) -> CtlResult<Selection> {
        let last = chain.files.partition_point(|it| it.revision < revision);
        let last = last.min(chain.files.len() - 1);
        Ok(Selection {
            until: (revision < chain.files[last].revision).then_some(revision),
            ..self.verified(chain, last + 1)?
        })
    }

    /// Returns the files for the end of `second`, or `None` if the chain begins later. Fails unless
    /// they certainly give the state of that moment.
    fn at_second(&self, chain: &Chain, second: i64) -> CtlResult<Option<Selection>> {
        let mut timeline = Timeline::new(second);
        let mut before = None::<Facts>;
        let mut verified = 0;
        let mut doubt = None;
        while verified < chain.files.len() && !timeline.is_over() {
            let facts = match Facts::read(chain, verified, before.as_ref()) {
                Ok(facts) => facts,
                Err(_) if verified > 0 && chain.files[verified - 1].time > second => break,
                Err(fault) => return Err(self.broken(chain, verified, fault)),
            };
            timeline.add(chain.files[verified], &facts.marks);
            if let Some(before) = &before {
                doubt = doubt.or(doubt_about_gap(second, chain, verified, before, &facts));
            }
            before = Some(facts);
            verified += 1;
        }
        let files = &chain.files[..verified];
        let revision = match timeline.found() {
            Found::Revision(revision) => revision,
            Found::TooEarly => return Ok(None),
            Found::Unknown { least, most } => return Err(unknown(second, files, least, most)),
        };
        if !timeline.is_over() {
            doubt = doubt.or(self.doubt_about_end(chain, second, revision)?);
        }
        let selection = Selection::at(chain, files, second, revision);
        match doubt {
            Some(doubt) => Err(inexact(second, &doubt, revision, &selection)),
            None => Ok(Some(selection)),
        }
    }

    /// Returns why changes up to `second` may be missing from a chain that ends with `revision`.
    fn doubt_about_end(
        &self,
        chain: &Chain,
        second: i64,
        revision: i64,
    ) -> CtlResult<Option<String>> {
        let last = chain.last();
        let goes_on = |it: &Chain| it.first().revision <= last.revision && it.last().time > second;
        if !self.chains.iter().any(goes_on) {
            return Ok(Some(format!(
                "the last file is of {last}, so later changes may be missing"
            )));
        }
        self.check_next_write(second, revision)
    }

    /// Fails if the write after `revision` was not made after `second`, according to the leader's
    /// timestamp. This matters if the selected chain ends at `revision`, because that chain then
    /// dates the next write only by the backup process's clock. Returns a doubt if the write's file is
    /// unreadable.
    fn check_next_write(&self, second: i64, revision: i64) -> CtlResult<Option<String>> {
        for chain in self
            .chains
            .iter()
            .filter(|it| it.first().revision <= revision)
        {
            let Some(next) = chain.files.iter().position(|it| it.revision > revision) else {
                continue;
            };
            let mut facts = Facts::default();
            let path = chain.path(next);
            let read = open_snapshot(&path).map(|file| file.verify_and_tell(|it| facts.note(it)));
            let Ok(Ok(_)) = read else {
                let path = path.display();
                return Ok(Some(format!(
                    "{path} has the next write, and cannot be read"
                )));
            };
            // A write without its own timestamp has the second of the preceding write.
            let own = facts
                .marks
                .iter()
                .find(|mark| mark.revision == revision + 1);
            if own.is_none_or(|mark| mark.time.is_some_and(|time| time <= second)) {
                return Err(unknown(
                    second,
                    &chain.files,
                    revision,
                    chain.last().revision,
                ));
            }
        }
        Ok(None)
    }
}

/// Returns a doubt if `second` falls into a long time before the file at `position` in which the
/// backup did not see the cluster, and changes were made then whose exact time is unknown.
fn doubt_about_gap(
    second: i64,
    chain: &Chain,
    position: usize,
    before: &Facts,
    after: &Facts,
) -> Option<String> {
    let opened = ChainFile {
        time: chain.last_seen(position - 1),
        ..chain.files[position - 1]
    };
    let closed = chain.files[position];
    let is_long = closed.time - opened.time > BACKUP_AWAY_SECONDS;
    if !is_long || !(opened.time..closed.time).contains(&second) {
        return None;
    }
    let mut doubts = Vec::new();
    if closed.revision > opened.revision && !(before.has_leaders_times && after.has_leaders_times) {
        doubts.push("writes may have a wrong time, because the cluster version was below 4");
    }
    if before.auth != after.auth {
        doubts.push("users or roles changed at an unknown time");
    }
    (!doubts.is_empty())
        .then(|| format!("between {opened} and {closed}, {}", doubts.join(", and ")))
}

/// Returns the error for a time whose state may differ from `nearest`, which ends with `revision`.
fn inexact(second: i64, doubt: &str, revision: i64, nearest: &Selection) -> CtlError {
    let time = format_time(second).unwrap_or_default();
    let mut text = format!(
        "the backup cannot tell the exact state of {time}: {doubt}. To accept the nearest keys, with \
         the leases and users of an earlier file, replace --at by `--rev {revision}`"
    );
    if let (Some(file), None) = (nearest.files.last(), nearest.until) {
        text += &format!(
            ". The nearest file is restored by `snapshot restore {}`",
            shell_word(file)
        );
    }
    failed(text)
}

/// Returns the error for a time whose revision is known only to lie between `least` and `most`.
fn unknown(second: i64, files: &[ChainFile], least: i64, most: i64) -> CtlError {
    let from = files.iter().rfind(|it| it.revision <= least);
    let to = files.iter().find(|it| it.revision >= most);
    let time = |file: Option<&ChainFile>| format_time(file.unwrap_or(&files[0]).time);
    failed(format!(
        "the backup cannot tell the revision of {}: it is one from {least} to {most}, which the \
         follower saved between {} and {}. The cluster has no time for these writes, or its clock \
         contradicts the follower's; choose one with `--rev`",
        format_time(second).unwrap_or_default(),
        time(from).unwrap_or_default(),
        time(to).unwrap_or_default()
    ))
}
