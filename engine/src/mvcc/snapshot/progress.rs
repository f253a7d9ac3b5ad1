//! Encodes the progress of loading a snapshot.
//!
//! It is stored with each chunk in the store that is being loaded. If the process is
//! killed, the next one continues from the last checkpoint. The receiver also sends the
//! position to the sender.

use varve_types::{DecodeError, Reader, put_bytes};

use super::{SnapshotCheck, SnapshotInfo, SnapshotPosition, refused};
use crate::mvcc::error::Result;

/// The format version of a snapshot load's stored progress, and its first byte.
const FORMAT: u8 = 3;

impl SnapshotPosition {
    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.chunks.to_le_bytes());
        match &self.after {
            None => out.push(0),
            Some((tree, key)) => {
                out.extend_from_slice(&[1, *tree]);
                put_bytes(out, key);
            }
        }
    }

    /// Decodes one position from `reader`.
    ///
    /// # Errors
    /// Fails if the bytes end too early.
    pub fn decode(reader: &mut Reader<'_>) -> std::result::Result<Self, DecodeError> {
        Ok(Self {
            chunks: reader.u64("chunks")?,
            after: match reader.u8("whether there is a last entry")? {
                0 => None,
                _ => Some((reader.u8("tree")?, reader.bytes("key")?.to_vec())),
            },
        })
    }
}

impl SnapshotCheck {
    /// Returns the encoding, together with the caller's `label` for the snapshot.
    pub(super) fn encode(&self, label: &[u8]) -> Vec<u8> {
        let mut out = vec![FORMAT];
        put_bytes(&mut out, label);
        self.position.encode(&mut out);
        let mut info = Vec::new();
        if let Some(known) = self.info() {
            known.encode(super::FORMAT, &mut info);
        }
        put_bytes(&mut out, &info);
        for count in self.counts {
            out.extend_from_slice(&count.to_le_bytes());
        }
        out.extend_from_slice(&self.hash.to_le_bytes());
        out.extend_from_slice(&self.lease_hash.to_le_bytes());
        put_bytes(&mut out, self.state.as_deref().unwrap_or_default());
        out
    }

    /// Reads the progress and the label. Fails if they were written in an unknown format.
    pub(super) fn decode(bytes: &[u8]) -> Result<(Self, Vec<u8>)> {
        let mut check = Self::default();
        let (format, label, info) = check
            .read_fields(&mut Reader::new(bytes))
            .map_err(|error| refused(format!("cannot read the stored progress: {error}")))?;
        if format != FORMAT {
            return Err(refused(format!(
                "the stored progress has the unknown format {format}"
            )));
        }
        if !info.is_empty() {
            check.info = Some(SnapshotInfo::decode(info)?);
        }
        Ok((check, label.to_vec()))
    }

    /// Decodes the fields that need no further parsing. Returns the format, the label and the
    /// encoded info.
    fn read_fields<'a>(
        &mut self,
        reader: &mut Reader<'a>,
    ) -> std::result::Result<(u8, &'a [u8], &'a [u8]), DecodeError> {
        let format = reader.u8("format")?;
        let label = reader.bytes("label")?;
        self.position = SnapshotPosition::decode(reader)?;
        let info = reader.bytes("info")?;
        for count in &mut self.counts {
            *count = reader.u64("entries of a tree")?;
        }
        (self.hash, self.lease_hash) = (reader.u128("hash")?, reader.u128("hash")?);
        self.state = Some(reader.bytes("state")?.to_vec()).filter(|state| !state.is_empty());
        reader.finish()?;
        Ok((format, label, info))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_load_progress_encodes_to_its_golden_bytes() {
        let check = SnapshotCheck {
            position: SnapshotPosition {
                chunks: 3,
                after: Some((2, b"k".to_vec())),
            },
            info: None,
            base: None,
            counts: [1, 2, 3, 4, 5, 6, 7],
            hash: 1 << 64 | 7,
            lease_hash: 8,
            state: Some(b"s".to_vec()),
            is_complete: false,
        };
        let bytes = check.encode(b"from");
        let mut expected =
            b"\x03\x04\0\0\0from\x03\0\0\0\0\0\0\0\x01\x02\x01\0\0\0k\0\0\0\0".to_vec();
        for number in [1_u64, 2, 3, 4, 5, 6, 7, 7, 1, 8, 0] {
            expected.extend_from_slice(&number.to_le_bytes());
        }
        expected.extend_from_slice(b"\x01\0\0\0s");
        assert_eq!(bytes, expected);
        let (decoded, label) = SnapshotCheck::decode(&bytes).unwrap();
        assert_eq!(label, b"from");
        assert_eq!(decoded.encode(&label), bytes);
        for cut in 0..bytes.len() {
            assert!(
                SnapshotCheck::decode(&bytes[..cut]).is_err(),
                "cut at {cut}"
            );
        }
    }
}
