//! An engine with an append-only log and an index in memory, and the flaws that such engines have.
#![allow(dead_code, reason = "each test program uses some of the flaws")]

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use varve_engine::backend::{Bounds, Changes, Database, Direction, Fallible, View, Visitor};

pub(crate) const NONE: u8 = 0;
/// The length of the log, which commits its batches, is written only at an orderly close.
pub(crate) const WRITES_AT_CLOSE: u8 = 1;
/// `sync` does nothing.
pub(crate) const EMPTY_SYNC: u8 = 2;
/// All views share the cursor of one file, so concurrent reads disturb each other.
pub(crate) const SHARED_CURSOR: u8 = 3;
/// `sync` syncs only the directory.
pub(crate) const SYNCS_ANOTHER_FILE: u8 = 4;

/// The file begins with the length of the committed log. A change consists of the lengths of its
/// key and value, followed by the key and the value. A deletion has the length `u64::MAX`.
pub(crate) struct Log<const FLAW: u8> {
    folder: PathBuf,
    state: Mutex<State<FLAW>>,
}

#[derive(Clone)]
pub(crate) struct State<const FLAW: u8> {
    file: Arc<File>,
    end: u64,
    values: Arc<BTreeMap<Vec<u8>, Range<u64>>>,
}

impl<const FLAW: u8> State<FLAW> {
    /// Adds the changes in `bytes` to the in-memory index. In the file, they follow the end of the
    /// log.
    fn index(&mut self, mut bytes: &[u8]) -> Option<()> {
        let values = Arc::make_mut(&mut self.values);
        self.end += bytes.len() as u64;
        while let Some((key, rest)) = bytes.split_first_chunk() {
            let (value, rest) = rest.split_first_chunk()?;
            let (key, rest) = rest.split_at_checked(u64::from_le_bytes(*key) as usize)?;
            let start = self.end - rest.len() as u64;
            bytes = rest;
            match u64::from_le_bytes(*value) {
                u64::MAX => values.remove(key),
                length => {
                    bytes = rest.get(length as usize..)?;
                    values.insert(key.to_vec(), start..start + length)
                }
            };
        }
        Some(())
    }

    fn commit(&self) -> std::io::Result<()> {
        self.file.write_all_at(&self.end.to_le_bytes(), 0)
    }

    fn read(&self, place: &Range<u64>) -> Fallible<Vec<u8>> {
        let mut bytes = vec![0; (place.end - place.start) as usize];
        if FLAW == SHARED_CURSOR {
            (&*self.file).seek(SeekFrom::Start(place.start))?;
            (&*self.file).read_exact(&mut bytes)?;
        } else {
            self.file.read_exact_at(&mut bytes, place.start)?;
        }
        Ok(bytes)
    }
}

impl<const FLAW: u8> Database for Log<FLAW> {
    const NAME: &'static str = "log";
    const MAX_KEY_BYTES: usize = 4096;
    type View = State<FLAW>;

    fn open(folder: &Path) -> Fallible<Self> {
        let mut options = File::options();
        options.create(true).truncate(false).read(true).write(true);
        let mut state = State {
            file: Arc::new(options.open(folder.join("log"))?),
            end: 8,
            values: Arc::default(),
        };
        let bytes = std::fs::read(folder.join("log"))?;
        let end = bytes
            .first_chunk()
            .map_or(0, |end| u64::from_le_bytes(*end));
        if end > state.end {
            let indexed = bytes.get(8..end as usize).and_then(|log| state.index(log));
            indexed.ok_or("the log is damaged")?;
        }
        let folder = folder.to_owned();
        let state = Mutex::new(state);
        Ok(Self { folder, state })
    }

    fn view(&self) -> Fallible<Self::View> {
        Ok(self.state.lock().unwrap().clone())
    }

    fn write(&self, changes: Changes) -> Fallible<()> {
        let mut bytes = Vec::new();
        for (key, value) in changes {
            let length = value.as_ref().map_or(u64::MAX, |value| value.len() as u64);
            bytes.extend([key.len() as u64, length].map(u64::to_le_bytes).concat());
            bytes.extend([key, value.unwrap_or_default()].concat());
        }
        let mut state = self.state.lock().unwrap();
        state.file.write_all_at(&bytes, state.end)?;
        Ok(state.index(&bytes).ok_or("a bug")?)
    }

    fn sync(&self) -> Fallible<()> {
        let state = self.view()?;
        let sync = || match FLAW {
            EMPTY_SYNC => Ok(()),
            SYNCS_ANOTHER_FILE => File::open(&self.folder)?.sync_all(),
            _ => state.file.sync_data(),
        };
        sync()?;
        if FLAW != WRITES_AT_CLOSE {
            state.commit()?;
        }
        Ok(sync()?)
    }
}

impl<const FLAW: u8> Drop for Log<FLAW> {
    fn drop(&mut self) {
        if FLAW == WRITES_AT_CLOSE {
            self.view().unwrap().commit().unwrap();
        }
    }
}

impl<const FLAW: u8> View for State<FLAW> {
    fn get(&self, key: &[u8]) -> Fallible<Option<Cow<'_, [u8]>>> {
        let value = self.values.get(key).map(|place| self.read(place));
        Ok(value.transpose()?.map(Cow::Owned))
    }

    fn scan(
        &self,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Fallible<()> {
        let mut range = self.values.range::<[u8], _>(bounds);
        let mut next = || match direction {
            Direction::Forward => range.next(),
            Direction::Backward => range.next_back(),
        };
        while let Some((key, place)) = next() {
            if visit(key, &self.read(place)?).is_break() {
                break;
            }
        }
        Ok(())
    }
}
