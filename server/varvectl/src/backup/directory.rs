//! The directory of a continuous backup: its histories, and the state of each chain of snapshots.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::path::{Path, PathBuf};

use varve_raft::wall_clock;

use super::chain::Chain;
use super::name::{ChainFile, HistoryId, folder_number};
use crate::failure::{CtlError, CtlResult, failed};
use crate::printer::Span;
use crate::time::format_time;

/// A backup history: one or more chains of snapshots whose states continue each other.
pub(super) struct History {
    pub(super) id: HistoryId,
    /// The backup chains (each a full snapshot and its increments), sorted by revision. That order holds even
    /// with a wrong clock, or with chains from several hosts.
    pub(super) chains: Vec<Chain>,
}

impl History {
    /// Groups backup chains, given in the order of their folders, into histories. The history that
    /// ends last comes last.
    pub(super) fn all(chains: Vec<Chain>) -> Vec<Self> {
        let mut grouped = BTreeMap::<_, Vec<_>>::new();
        for chain in chains {
            grouped.entry(chain.history).or_default().push(chain);
        }
        let mut histories = Vec::new();
        for (id, mut chains) in grouped {
            chains.sort_by_key(|chain| chain.first().revision);
            histories.push(Self { id, chains });
        }
        histories.sort_by_key(|history| history.newest().last().time);
        histories
    }

    /// Returns the backup chain that ends at the highest revision. That is the last chain, unless
    /// its predecessor got further while both were being written.
    pub(super) fn newest(&self) -> &Chain {
        let newest = self.chains.iter().max_by_key(|it| it.last().revision);
        newest.expect("a history has a chain")
    }

    /// Returns the error for a chain whose files are good only before `position`.
    pub(super) fn broken(&self, chain: &Chain, position: usize, fault: impl Display) -> CtlError {
        let good = if position > 0 {
            Some((chain, position - 1))
        } else {
            let older = self
                .chains
                .iter()
                .take_while(|it| !std::ptr::eq(*it, chain));
            let older = older.filter(|it| it.looks_whole()).last();
            older.map(|it| (it, it.files.len() - 1))
        };
        // The advice names a file and not a revision, because users and leases change without a new
        // revision.
        let advice = match good {
            Some((chain, position)) => format!(
                "the last good moment before it is {}: `snapshot restore {}`",
                chain.files[position],
                shell_word(&chain.path(position))
            ),
            None => "no good moment comes before it".to_owned(),
        };
        failed(format!("{fault}; {advice}"))
    }
}

impl Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.chains[0].first();
        write!(f, "{} from {first} to {}", self.id, self.newest().last())
    }
}

/// Quotes a path as one word of a shell command.
pub(super) fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+:@,".contains(c);
    if text.chars().all(is_plain) {
        text
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// The directory of a continuous backup, with its histories. There is at least one history.
pub(crate) struct Backup {
    pub(super) directory: PathBuf,
    pub(super) histories: Vec<History>,
}

impl Backup {
    /// Returns `None` unless `path` is the directory of a backup, or the folder of a chain.
    pub(crate) fn open(path: &Path) -> CtlResult<Option<Self>> {
        if !path.is_dir() {
            return Ok(None);
        }
        let backup = Self {
            directory: path.to_owned(),
            histories: History::all(Chain::all(path)?),
        };
        Ok((!backup.histories.is_empty()).then_some(backup))
    }

    /// Verifies all files. Returns the time span that each chain can restore, or the chain's first
    /// error.
    pub(crate) fn spans(&self) -> impl Iterator<Item = CtlResult<Span>> {
        self.chains().filter_map(|(history, chain)| {
            let verified = chain.verify(chain.files.len());
            let span = verified.map_err(|(at, fault)| history.broken(chain, at, fault));
            let span = span.map(|_| Span {
                chain: chain.folder.display().to_string(),
                from: format_time(chain.first().time).unwrap_or_default(),
                to: format_time(chain.last().time).unwrap_or_default(),
                first_revision: chain.first().revision,
                revision: chain.last().revision,
                age_seconds: wall_clock() - chain.last().time,
                history: history.id.to_string(),
            });
            // The continuous backup may have removed the chain meanwhile.
            chain.folder.exists().then_some(span)
        })
    }

    /// Returns a warning if the backup has several histories, which are series of chains that do
    /// not continue each other.
    pub(crate) fn describe_breaks(&self) -> Option<String> {
        let histories: Vec<_> = self.histories.iter().map(History::to_string).collect();
        (histories.len() > 1).then(|| {
            format!(
                "{} has histories that do not continue each other: {}",
                self.directory.display(),
                histories.join(", and ")
            )
        })
    }

    /// Returns the highest revision of any history. For the folder of a chain, the sibling chains
    /// count too.
    pub(crate) fn highest_revision(&self) -> i64 {
        let mut lasts: Vec<ChainFile> = self.chains().map(|(_, chain)| chain.last()).collect();
        let folder = self.directory.canonicalize().unwrap_or_default();
        let name = folder.file_name().and_then(|name| name.to_str());
        if let Some(parent) = name.and_then(folder_number).and(folder.parent()) {
            lasts.extend(
                Chain::all(parent)
                    .unwrap_or_default()
                    .iter()
                    .map(Chain::last),
            );
        }
        lasts.iter().map(|it| it.revision).max().unwrap_or_default()
    }

    pub(super) fn chains(&self) -> impl Iterator<Item = (&History, &Chain)> {
        let histories = self.histories.iter();
        histories.flat_map(|history| history.chains.iter().map(move |chain| (history, chain)))
    }
}
