//! The file with the times that leases had left at an orderly stop. Without it they get their full time, unless
//! other members know better.
//!
//! Invariant: a start removes the file durably before the member notes a keep-alive. So no deadline in it is
//! too early.
//!
//! Layout, little-endian: version u32, cluster id, member id and applied index u64, count u32, then for each
//! lease id i64, time to live i64 and milliseconds left u64, and last the crc32c of all this u32.

use std::path::PathBuf;
use std::sync::Arc;

use varve_engine::disk::{Disk, OpenMode};
use varve_engine::wal::Identity;
use varve_types::Reader;
use varve_types::fields::Field;

use crate::config::Config;
use crate::consensus::leases::LeaseTime;
use crate::data_dir::{wal_dir, whole_file};
use crate::error::RaftError;
use crate::paths::LEASE_FILE;

const VERSION: u32 = 1;

/// Maximum bytes of the file with the leases' remaining times, enough for ten million leases. A longer file
/// is ignored.
const MAX_BYTES: u64 = 256 << 20;

pub(crate) struct LeaseFile {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    owner: Identity,
}

impl LeaseFile {
    pub(crate) fn new(config: &Config, owner: Identity) -> Self {
        Self {
            disk: Arc::clone(&config.disk),
            directory: wal_dir(config),
            owner,
        }
    }

    /// Saves the times of the leases that exist after entry `applied`. A failure only makes them end later.
    pub(crate) fn write(&self, applied: u64, times: &[(i64, LeaseTime)]) {
        if times.is_empty() {
            return;
        }
        let bytes = encode(self.owner, applied, times);
        let path = self.directory.join(LEASE_FILE);
        let written = self.disk.open(&path, OpenMode::Create).and_then(|file| {
            file.write_at(&bytes, 0)?;
            file.sync()?;
            self.disk.sync_dir(&self.directory)
        });
        if let Err(error) = written {
            tracing::warn!("cannot save the remaining times of leases: {error}");
        }
    }

    /// Removes the file. Returns its times if they are intact, and belong to a store at entry `applied`.
    pub(crate) fn take(&self, applied: u64) -> Result<Vec<(i64, LeaseTime)>, RaftError> {
        let path = self.directory.join(LEASE_FILE);
        if !self.disk.exists(&path)? {
            return Ok(Vec::new());
        }
        let bytes = whole_file::read_optional(&*self.disk, &path, MAX_BYTES);
        let times = decode(self.owner, applied, &bytes.unwrap_or_default()).unwrap_or_default();
        self.disk.remove(&path)?;
        self.disk.sync_dir(&self.directory)?;
        Ok(times)
    }
}

fn header(owner: Identity, applied: u64) -> Vec<u8> {
    let mut out = VERSION.to_le_bytes().to_vec();
    for number in [owner.cluster_id, owner.member_id, applied] {
        number.encode_field(&mut out);
    }
    out
}

fn encode(owner: Identity, applied: u64, times: &[(i64, LeaseTime)]) -> Vec<u8> {
    let mut out = header(owner, applied);
    varve_types::put_count(&mut out, times.len());
    for (id, time) in times {
        id.encode_field(&mut out);
        time.encode_field(&mut out);
    }
    crc32c::crc32c(&out).encode_field(&mut out);
    out
}

fn decode(owner: Identity, applied: u64, bytes: &[u8]) -> Option<Vec<(i64, LeaseTime)>> {
    let (body, crc) = bytes.split_last_chunk()?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
        return None;
    }
    let reader = &mut Reader::new(body.strip_prefix(&header(owner, applied)[..])?);
    let count = reader.count(8 + LeaseTime::LEAST_SIZE, "leases").ok()?;
    let lease = |_| {
        let id = reader.i64("id").ok()?;
        Some((id, LeaseTime::decode_field(reader, "time").ok()?))
    };
    (0..count).map(lease).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &[u8] = b"\x01\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\
        \x01\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\xae\xd2\x0b\x7c";

    #[test]
    fn times_count_only_whole_and_for_their_member_and_entry() {
        let owner = |member_id| Identity {
            cluster_id: 1,
            member_id,
        };
        let times = vec![(
            4,
            LeaseTime {
                ttl: 5,
                millis_left: 6,
            },
        )];
        assert_eq!(encode(owner(2), 3, &times), GOLDEN);
        assert_eq!(decode(owner(2), 3, GOLDEN), Some(times));
        assert_eq!(decode(owner(2), 4, GOLDEN), None);
        assert_eq!(decode(owner(9), 3, GOLDEN), None);
        for at in 0..GOLDEN.len() {
            let mut bytes = GOLDEN.to_vec();
            bytes[at] ^= 1;
            assert_eq!(decode(owner(2), 3, &bytes), None);
            assert_eq!(decode(owner(2), 3, &GOLDEN[..at]), None);
        }
    }
}
