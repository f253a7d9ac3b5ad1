//! The storage engine `template`: a sorted map in memory, which a checkpoint writes to a file.
//!
//! Replace the map by your database, one method at a time, and keep `cargo test` passing.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use rpds::RedBlackTreeMapSync;
use varve_engine::backend::{Bounds, Changes, Database, Direction, Fallible, View, Visitor};

/// A map whose copies share their nodes, so that a copy costs nothing.
type Map = RedBlackTreeMapSync<Vec<u8>, Vec<u8>>;

/// The database.
pub struct Engine {
    map: Mutex<Map>,
    file: PathBuf,
}

/// A state of the database.
pub struct EngineView(Map);

impl Engine {
    fn map(&self) -> Map {
        let map = self.map.lock().unwrap_or_else(PoisonError::into_inner);
        map.clone()
    }
}

impl Database for Engine {
    const NAME: &'static str = "template";
    const MAX_KEY_BYTES: usize = u16::MAX as usize;
    type View = EngineView;

    fn open(folder: &Path) -> Fallible<Self> {
        let file = folder.join("map");
        let map = match fs::read(&file) {
            Ok(bytes) => decode(&bytes).ok_or_else(|| {
                io::Error::new(io::ErrorKind::InvalidData, "the file `map` is incomplete")
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Map::new_sync(),
            Err(error) => return Err(error.into()),
        };
        let map = Mutex::new(map);
        Ok(Self { map, file })
    }

    fn view(&self) -> Fallible<Self::View> {
        Ok(EngineView(self.map()))
    }

    fn write(&self, changes: Changes) -> Fallible<()> {
        let mut map = self.map();
        for (key, change) in changes {
            match change {
                Some(value) => map.insert_mut(key, value),
                None => drop(map.remove_mut(&key)),
            }
        }
        *self.map.lock().unwrap_or_else(PoisonError::into_inner) = map;
        Ok(())
    }

    fn sync(&self) -> Fallible<()> {
        // A crash leaves either the old file or the new one.
        let new = self.file.with_extension("new");
        let mut writer = BufWriter::new(File::create(&new)?);
        for (key, value) in &self.map() {
            for part in [key, value] {
                writer.write_all(&(part.len() as u32).to_le_bytes())?;
                writer.write_all(part)?;
            }
        }
        writer.flush()?;
        writer.get_ref().sync_all()?;
        fs::rename(new, &self.file)?;
        // The new name is durable only after a sync of its directory.
        File::open(self.file.with_file_name("."))?.sync_all()?;
        Ok(())
    }
}

/// Reads the file. Returns `None` if the file is truncated.
fn decode(mut bytes: &[u8]) -> Option<Map> {
    let mut part = || {
        let (length, rest) = bytes.split_first_chunk::<4>()?;
        let (part, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        bytes = rest;
        Some(part.to_vec())
    };
    let mut map = Map::new_sync();
    while let Some(key) = part() {
        map.insert_mut(key, part()?);
    }
    bytes.is_empty().then_some(map)
}

impl View for EngineView {
    fn get(&self, key: &[u8]) -> Fallible<Option<Cow<'_, [u8]>>> {
        Ok(self.0.get(key).map(Cow::from))
    }

    fn scan(
        &self,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Fallible<()> {
        let mut range = self.0.range::<[u8], _>(bounds);
        let mut next = || match direction {
            Direction::Forward => range.next(),
            Direction::Backward => range.next_back(),
        };
        while let Some((key, value)) = next() {
            if let ControlFlow::Break(()) = visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}
