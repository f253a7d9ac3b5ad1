//! Reads the end of etcd's log: the entries that its database does not have yet.
//!
//! etcd commits its database every 100 ms and at an orderly stop. After a crash the newest entries
//! are only in the log.
//!
//! The log consists of files whose names begin with their number. A record is
//! `length u64 | Record | padding`. The length has the number of padding bytes in its top byte. The
//! checksum of a record covers the data of all records before it, too. Each file begins with a
//! record that holds the previous file's final checksum. A file ends at a length of 0. The last
//! file may also end at a torn record.
//!
//! Source: `server/storage/wal` of `etcd-io/etcd`.

use std::fmt::Display;
use std::fs::File;
use std::io::{BufReader, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use prost::Message;
use varve_types::{AlarmAction, AuthChange, Command};

use super::members::Member;
use super::nodes::NodeStore;
use super::requests::{MemberChange, ReplayedReads, Request};
use super::signal::Signal;
use crate::error::{MigrateError, Result, damaged, io_failed, refuse};

/// The type of a record in etcd's log that names its member.
const OWNER: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CHECKSUM: i64 = 4;

/// Sector size in bytes. A torn write leaves a whole sector of zeros.
const SECTOR_BYTES: u64 = 512;
/// Maximum accepted size in bytes of a record in etcd's log. etcd's requests are far smaller.
const MAX_RECORD_BYTES: u64 = 256 << 20;

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// A log entry. Its type is 0 unless it changes the members.
#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct HardState {
    #[prost(uint64, tag = "3")]
    commit: u64,
}

/// The member that a log belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Message, serde::Serialize, serde::Deserialize)]
pub struct EtcdIdentity {
    /// The member's id.
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    /// The id of its cluster.
    #[prost(uint64, tag = "2")]
    pub cluster_id: u64,
}

/// An entry that etcd applies even while an alarm blocks writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum UnfencedChange {
    Raised(Signal),
    Cleared(Signal),
    /// A request about users or roles, which etcd may have refused.
    Auth {
        sender: String,
        change: AuthChange,
    },
    /// Any other change. The string names the kind of data that changed, such as "alarms".
    Other(&'static str),
}

/// The location of an entry in the log files.
#[derive(Debug, Clone, Copy)]
struct EntryPlace {
    file: usize,
    offset: u64,
    length: u64,
}

/// The entries of etcd's log after a given index, without gaps.
#[derive(Debug)]
pub(crate) struct Tail {
    dir: PathBuf,
    files: Vec<(PathBuf, File)>,
    applied: u64,
    places: Vec<EntryPlace>,
    commit: u64,
    pub(crate) identity: EtcdIdentity,
    /// The newest timestamp of a v2 request among the log entries that etcd has applied, in Unix nanoseconds,
    /// or 0.
    pub(crate) time: i64,
}

impl Tail {
    /// Finds the entries after `applied` in the log in `dir`.
    pub(crate) fn open(dir: &Path, applied: u64) -> Result<Self> {
        Self::of_files(dir, files_in(dir, "wal")?, applied)
    }

    /// Like [`Tail::open`], but skips the files that end before the first entry after `applied`.
    pub(crate) fn open_end(dir: &Path, applied: u64) -> Result<Self> {
        let mut paths = log_files(dir)?;
        let is_early = |path: &PathBuf| first_index(path).is_some_and(|first| first <= applied);
        paths.drain(..paths.iter().rposition(is_early).unwrap_or(0));
        Self::of_files(dir, paths, applied)
    }

    fn of_files(dir: &Path, paths: Vec<PathBuf>, applied: u64) -> Result<Self> {
        if paths.is_empty() {
            let dir = dir.display();
            refuse!("{dir} has no log of etcd");
        }
        let mut tail = Self {
            dir: dir.to_owned(),
            files: Vec::new(),
            applied,
            places: Vec::new(),
            commit: 0,
            identity: EtcdIdentity::default(),
            time: 0,
        };
        let count = paths.len();
        let mut checksum = 0;
        for (number, path) in paths.into_iter().enumerate() {
            let file = File::open(&path).map_err(io_failed("open", &path))?;
            tail.files.push((path, file));
            tail.scan(number, number + 1 == count, &mut checksum)?;
        }
        Ok(tail)
    }

    fn damaged(&self, what: impl Display) -> MigrateError {
        damaged(&self.dir, format!("the log is damaged: {what}"))
    }

    fn decode<M: Message + Default>(&self, bytes: &[u8]) -> Result<M> {
        M::decode(bytes).map_err(|error| self.damaged(error))
    }

    /// Reads the records of a file.
    fn scan(&mut self, number: usize, is_last: bool, checksum: &mut u32) -> Result<()> {
        let (path, file) = &self.files[number];
        let failed = io_failed("read", path);
        let name = path.file_name().unwrap_or_default().display().to_string();
        let bytes = file.metadata().map_err(&failed)?.len();
        let mut input = BufReader::new(file.try_clone().map_err(&failed)?);
        let mut offset = 0;
        let mut record = Vec::new();
        loop {
            let mut length = [0; 8];
            match input.read_exact(&mut length) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
                Err(error) => return Err(failed(error)),
            }
            let field = u64::from_le_bytes(length);
            if field == 0 {
                return Ok(());
            }
            let padding = if field >> 63 == 1 { field >> 56 & 7 } else { 0 };
            let length = field & (u64::MAX >> 8);
            offset += 8;
            let is_whole = length + padding <= (bytes - offset).min(MAX_RECORD_BYTES);
            if is_whole {
                record.resize((length + padding) as usize, 0);
                input.read_exact(&mut record).map_err(&failed)?;
            }
            let content = record.get(..length as usize).unwrap_or_default();
            let decoded = Record::decode(content).ok().filter(|_| is_whole);
            let place = EntryPlace {
                file: number,
                offset,
                length,
            };
            let is_valid = match &decoded {
                // A checksum record must match the running checksum, unless that is still 0, as at
                // the start of the first file.
                Some(record) if record.kind == CHECKSUM => {
                    let fits = *checksum == 0 || *checksum == record.checksum;
                    *checksum = record.checksum;
                    fits
                }
                Some(record) => {
                    *checksum = crc32c::crc32c_append(*checksum, &record.data);
                    *checksum == record.checksum
                }
                None => false,
            };
            let Some(decoded) = decoded.filter(|_| is_valid) else {
                if is_last && (!is_whole || was_cut(&record, offset)) {
                    return Ok(());
                }
                return Err(self.damaged(format!("{name}, offset {offset}")));
            };
            self.take(&decoded, place)?;
            offset += length + padding;
        }
    }

    fn take(&mut self, record: &Record, place: EntryPlace) -> Result<()> {
        match record.kind {
            OWNER => self.identity = self.decode(&record.data)?,
            STATE => self.commit = self.decode::<HardState>(&record.data)?.commit,
            ENTRY => {
                let entry: Entry = self.decode(&record.data)?;
                let index = entry.index;
                if index <= self.applied {
                    self.places.clear();
                    let request = Request::of_entry(&entry.data).unwrap_or_default();
                    self.time = self.time.max(request.node.map_or(0, |node| node.time));
                    return Ok(());
                }
                // A new leader may replace entries that were not committed.
                let position = index - self.applied - 1;
                if position > self.places.len() as u64 {
                    refuse!(
                        "{}: the database has entries up to {}, but the log continues at {index}: \
                         they do not belong together",
                        self.dir.display(),
                        self.applied
                    );
                }
                self.places.truncate(position as usize);
                self.places.push(place);
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the number of entries. etcd may have acknowledged those after its stored commit index too.
    pub(crate) fn count(&self) -> u64 {
        self.places.len() as u64
    }

    /// Calls `visit` with index and content of the first `count` entries.
    fn visit(&self, count: u64, mut visit: impl FnMut(u64, &Entry) -> Result<()>) -> Result<()> {
        let places = self.places.iter().take(count as usize);
        for (place, index) in places.zip(self.applied + 1..) {
            let (path, file) = &self.files[place.file];
            let mut bytes = vec![0; place.length as usize];
            let read = file.read_exact_at(&mut bytes, place.offset);
            read.map_err(io_failed("read", path))?;
            let record: Record = self.decode(&bytes)?;
            visit(index, &self.decode(&record.data)?)?;
        }
        Ok(())
    }

    fn request(&self, index: u64, entry: &Entry) -> Result<Request> {
        let request = Request::of_entry(&entry.data);
        request.map_err(|error| self.damaged(format!("entry {index}: {error}")))
    }

    /// Returns the members that the log entries add, or `None` if the entries do anything else.
    /// `etcdutl snapshot restore` writes a log that only adds members.
    pub(crate) fn only_members(&self) -> Result<Option<Vec<Member>>> {
        let mut members = Vec::new();
        self.visit(u64::MAX, |_, entry| {
            if entry.kind != 0 {
                let change: MemberChange = self.decode(&entry.data)?;
                members.extend(serde_json::from_slice::<Member>(&change.context));
            }
            Ok(())
        })?;
        Ok(Some(members).filter(|it| !it.is_empty() && it.len() == self.places.len()))
    }

    /// Returns the log entries, committed or not, that etcd applies even while an alarm blocks
    /// writes. Fails if entries are missing.
    pub(crate) fn unfenced_changes(&self) -> Result<Vec<UnfencedChange>> {
        if self.commit > self.applied.saturating_add(self.places.len() as u64) {
            refuse!("{}: the log lacks its newest entries", self.dir.display());
        }
        let mut changes = Vec::new();
        self.visit(u64::MAX, |index, entry| {
            changes.extend(match entry.kind {
                0 => unfenced_change(&self.request(index, entry)?),
                _ => Some(UnfencedChange::Other("members")),
            });
            Ok(())
        })?;
        Ok(changes)
    }

    /// Calls `granted` with the id and the time to live of each lease that the entries grant.
    /// Returns whether any entry may create a key of the v2 API.
    pub(crate) fn eventless_changes(&self, mut granted: impl FnMut(i64, i64)) -> Result<bool> {
        let mut creates_node = false;
        self.visit(u64::MAX, |index, entry| {
            if entry.kind == 0 {
                let request = self.request(index, entry)?;
                creates_node |= request.node.is_some_and(|node| node.may_create());
                if let Some(grant) = request.lease_grant {
                    granted(grant.id, grant.ttl);
                }
            }
            Ok(())
        })?;
        Ok(creates_node)
    }

    /// Applies the first `count` entries to the store of the v2 API.
    pub(crate) fn replay_nodes(&self, count: u64, nodes: &mut NodeStore) -> Result<()> {
        self.visit(count, |index, entry| {
            // Errors are ignored, because etcd has rejected the same requests.
            if entry.kind != 0 {
                let _ = nodes.change_members(&self.decode(&entry.data)?);
                return Ok(());
            }
            let request = self.request(index, entry)?;
            if let Some(request) = &request.node {
                let _ = nodes.apply(request);
            }
            nodes.index += u64::from(request.changes_cluster());
            Ok(())
        })
    }

    /// Calls `apply` with the commands in the first `count` entries. `auth` is the revision of
    /// users and roles if the database has authentication enabled.
    pub(crate) fn replay(
        &self,
        count: u64,
        auth: Option<u64>,
        reads: ReplayedReads,
        apply: &mut dyn FnMut(&Command<'_>) -> Result<()>,
    ) -> Result<()> {
        let refuse = |index: u64, why: &str| {
            Err(MigrateError::Refused(format!(
                "{}: entry {index} {why}, and is not in the database yet: start this etcd once more \
                 and stop it with SIGTERM",
                self.dir.display()
            )))
        };
        self.visit(count, |index, entry| {
            // An entry of a non-zero type changes the membership, and has no command.
            if entry.kind != 0 {
                return Ok(());
            }
            let request = self.request(index, entry)?;
            // etcd 3.4 stores the enabling or disabling of authentication without advancing its
            // applied index. So the database may already reflect this entry.
            let is_switched = request
                .enables_auth()
                .is_some_and(|enabled| enabled != auth.is_some());
            let is_checked = auth.is_some_and(|revision| request.needs_permission(revision));
            if is_switched || request.changes_auth() || is_checked {
                return refuse(index, "depends on users and roles");
            }
            if request.is_unknown() {
                return refuse(index, "is a transaction of an unknown form");
            }
            request
                .command(reads)
                .map_or(Ok(()), |command| apply(&command))
        })
    }
}

fn unfenced_change(request: &Request) -> Option<UnfencedChange> {
    if let Some(change) = request.auth_change() {
        let sender = request.sender();
        return Some(UnfencedChange::Auth { sender, change });
    }
    if let Some(node) = &request.node {
        // etcd had no v2 keys when the copy was sealed, so only a request that creates one can
        // succeed.
        return (node.may_create()).then_some(UnfencedChange::Other("keys of the v2 API"));
    }
    let alarm = request.alarm.as_ref()?;
    match (alarm.action.known()?, Signal::of(alarm.member_id)) {
        (AlarmAction::Get, _) => None,
        (AlarmAction::Activate, Some(signal)) => Some(UnfencedChange::Raised(signal)),
        (_, Some(signal)) => Some(UnfencedChange::Cleared(signal)),
        // In etcd 3.5, activating or clearing any other alarm lifts the fence.
        (_, None) => Some(UnfencedChange::Other("alarms")),
    }
}

/// Returns the files of etcd's log, in order. Varve's log files have other names.
pub(crate) fn log_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = files_in(dir, "wal")?;
    paths.retain(|path| first_index(path).is_some());
    Ok(paths)
}

/// Returns the index with which a file of etcd's log begins. Its name is `NUMBER-INDEX.wal`.
pub(crate) fn first_index(path: &Path) -> Option<u64> {
    let (sequence, index) = path.file_stem()?.to_str()?.split_once('-')?;
    u64::from_str_radix(sequence, 16).ok()?;
    u64::from_str_radix(index, 16).ok()
}

/// Returns the files with this extension, in the order of their names.
pub(crate) fn files_in(dir: &Path, extension: &str) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(io_failed("read", dir))? {
        let path = entry.map_err(io_failed("read", dir))?.path();
        if path.extension().is_some_and(|it| it == extension) {
            paths.push(path);
        }
    }
    paths.sort_unstable();
    Ok(paths)
}

/// Returns whether a record that begins at `offset` has a sector that was never written.
fn was_cut(record: &[u8], offset: u64) -> bool {
    let first = (SECTOR_BYTES - offset % SECTOR_BYTES) as usize;
    let (start, rest) = record.split_at(first.min(record.len()));
    let mut sectors = std::iter::once(start).chain(rest.chunks(SECTOR_BYTES as usize));
    sectors.any(|sector| !sector.is_empty() && sector.iter().all(|byte| *byte == 0))
}
