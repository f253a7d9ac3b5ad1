//! Reproducible archives: equal contents give equal bytes.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use sha2::{Digest, Sha256};
use tar::{Builder, EntryType, Header};

use crate::error::Result;
use crate::files::{EntryContent, PackageEntry};

/// Returns a tar archive of `entries`, with the folders that they are in.
pub(crate) fn tar(entries: &[PackageEntry], time: u32) -> Result<Vec<u8>> {
    let mut archive = Builder::new(Vec::new());
    let mut folders = BTreeSet::new();
    for entry in entries {
        let path = Path::new(&entry.path);
        let mut above: Vec<_> = path.ancestors().skip(1).collect();
        // The last ancestor is the empty path.
        above.pop();
        for folder in above.into_iter().rev() {
            if folders.insert(folder.to_owned()) {
                archive.append_data(
                    &mut header(EntryType::Directory, 0o755, time),
                    folder,
                    &[][..],
                )?;
            }
        }
        match &entry.content {
            EntryContent::File { bytes, mode } => {
                let mut header = header(EntryType::Regular, *mode, time);
                header.set_size(bytes.len() as u64);
                archive.append_data(&mut header, path, &**bytes)?;
            }
            EntryContent::Link(target) => {
                archive.append_link(&mut header(EntryType::Symlink, 0o777, time), path, target)?;
            }
            EntryContent::Folder { mode } => {
                folders.insert(path.to_owned());
                let mut header = header(EntryType::Directory, *mode, time);
                archive.append_data(&mut header, path, &[][..])?;
            }
        }
    }
    Ok(archive.into_inner()?)
}

fn header(kind: EntryType, mode: u32, time: u32) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_mtime(time.into());
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    header
}

/// Compresses `bytes`.
pub(crate) fn gzip(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(bytes)?;
    Ok(encoder.finish()?)
}

/// Returns the SHA-256 in hexadecimal digits.
pub(crate) fn digest(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}
