//! A snapshot of etcd: its database, followed by the SHA-256 of it.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek, Take};
use std::path::Path;

use crc32c::crc32c_append;
use ring::digest::{Context, Digest, SHA256, SHA256_OUTPUT_LEN};

use super::{ChangeKey, bucket};
use crate::bbolt::Database;
use crate::error::{MigrateError, damaged, io_failed};
use crate::progress;

/// Sector size in bytes. A database is a whole number of sectors, so the length of a file tells whether it
/// has a checksum.
const SECTOR_BYTES: u64 = 512;

/// The numbers that `etcdutl snapshot status` of etcd 3.5 prints.
#[derive(Debug, Clone, Copy, Default)]
pub struct EtcdSnapshotStatus {
    /// The CRC-32C of all buckets.
    pub hash: u32,
    /// The revision of the last change.
    pub revision: i64,
    /// Number of entries in all bbolt buckets: versions of keys, leases, users and so on.
    pub entries: u64,
    /// Size of the database in bytes.
    pub bytes: u64,
}

impl EtcdSnapshotStatus {
    /// Reads a whole snapshot or database. Fails if its structure or its checksum is wrong.
    pub fn read(path: &Path) -> Result<Self, MigrateError> {
        let database = Database::open(path)?;
        verify(path)?;
        let mut status = Self {
            bytes: database.bytes(),
            ..Self::default()
        };
        let mut buckets = database.buckets()?;
        while let Some((name, _)) = buckets.entry()? {
            status.hash = crc32c_append(status.hash, name);
            let cursor = database.bucket(name)?;
            let mut cursor = cursor.ok_or_else(|| database.damaged("an entry without a bucket"))?;
            while let Some((key, value)) = cursor.entry()? {
                status.hash = crc32c_append(crc32c_append(status.hash, key), value);
                status.entries += 1;
                if name == bucket::KEY {
                    let change = ChangeKey::decode(key);
                    let change = change.ok_or_else(|| database.damaged("an invalid revision"))?;
                    status.revision = change.main;
                }
                cursor.advance()?;
            }
            buckets.advance()?;
        }
        Ok(status)
    }

    /// Returns the storage version of a snapshot or database. It is empty before etcd 3.6.
    pub fn storage_version(path: &Path) -> Result<String, MigrateError> {
        let database = Database::open(path)?;
        if let Some(mut cursor) = database.bucket(bucket::META)? {
            while let Some((key, value)) = cursor.entry()? {
                if key == bucket::STORAGE_VERSION {
                    return Ok(value.escape_ascii().to_string());
                }
                cursor.advance()?;
            }
        }
        Ok(String::new())
    }
}

/// Returns whether a file ends with a checksum. Fails if that does not match the content.
pub(crate) fn verify(path: &Path) -> Result<bool, MigrateError> {
    let failed = io_failed("read", path);
    let length = path.metadata().map_err(&failed)?.len();
    if length % SECTOR_BYTES != SHA256_OUTPUT_LEN as u64 {
        return Ok(false);
    }
    let bar = progress::of_bytes("verifying", length);
    let (found, mut file) = File::open(path)
        .and_then(|file| SummedDatabase::new(file, length - SHA256_OUTPUT_LEN as u64))
        .and_then(|database| database.finish(|bytes| bar.inc(bytes)))
        .map_err(&failed)?;
    bar.finish_and_clear();
    let mut expected = [0; SHA256_OUTPUT_LEN];
    file.read_exact(&mut expected).map_err(&failed)?;
    let what = "the checksum does not match the content: copy the snapshot again";
    if found.as_ref() != expected {
        return Err(damaged(path, what));
    }
    Ok(true)
}

/// Reads a database, and then the checksum that makes it a snapshot.
pub struct SummedDatabase {
    database: Take<File>,
    context: Context,
    /// The unread bytes of the checksum, once the database is read.
    checksum: Option<Cursor<Digest>>,
    /// The length of the database, without the checksum.
    pub database_bytes: u64,
}

impl SummedDatabase {
    /// Starts to read the first `database_bytes` of a file.
    pub(crate) fn new(mut file: File, database_bytes: u64) -> io::Result<Self> {
        file.rewind()?;
        Ok(Self {
            database: file.take(database_bytes),
            context: Context::new(&SHA256),
            checksum: None,
            database_bytes,
        })
    }

    /// Reads the rest of the database, and calls `on_read` with the length of each part. Returns the
    /// checksum, and the file at the end of the database.
    pub(crate) fn finish(mut self, on_read: impl Fn(u64)) -> io::Result<(Digest, File)> {
        let mut buffer = vec![0; 256 << 10];
        while self.database.limit() > 0 {
            on_read(self.read(&mut buffer)? as u64);
        }
        Ok((self.context.finish(), self.database.into_inner()))
    }
}

impl Read for SummedDatabase {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.database.limit() == 0 {
            let finish = || Cursor::new(self.context.clone().finish());
            return self.checksum.get_or_insert_with(finish).read(buffer);
        }
        let count = self.database.read(buffer)?;
        if count == 0 && !buffer.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.context.update(&buffer[..count]);
        Ok(count)
    }
}
