//! Reads files, pipes and lines up to a limit. A pipe or a device has no length to check first, and
//! may never end.

use std::fs::File;
use std::io::{BufRead, Error, ErrorKind, Read, Result};
use std::path::Path;

/// Size limit in MiB of a file with certificates, keys or revocation lists.
pub const MAX_PEM_MIB: u64 = 32;

/// Returns the content of a file.
///
/// # Errors
/// Those of [`read_all`], and of opening the file.
pub fn read_file(path: &Path, max_mib: u64) -> Result<Vec<u8>> {
    read_all(File::open(path)?, max_mib)
}

/// Returns the content of a text file.
///
/// # Errors
/// Those of [`read_file`] and [`text`].
pub fn read_text_file(path: &Path, max_mib: u64) -> Result<String> {
    text(read_file(path, max_mib)?)
}

/// Reads `input` to its end.
///
/// # Errors
/// [`ErrorKind::FileTooLarge`] as soon as it exceeds `max_mib`, and the errors of `input`.
pub fn read_all(input: impl Read, max_mib: u64) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take((max_mib << 20) + 1).read_to_end(&mut bytes)?;
    within(bytes, max_mib, "it")
}

/// Reads a line with its line break. Returns no bytes at the end of `input`.
///
/// # Errors
/// [`ErrorKind::FileTooLarge`] as soon as the line exceeds `max_mib`, and the errors of `input`.
pub fn read_line(input: impl BufRead, max_mib: u64) -> Result<Vec<u8>> {
    let mut line = Vec::new();
    input
        .take((max_mib << 20) + 1)
        .read_until(b'\n', &mut line)?;
    within(line, max_mib, "a line")
}

/// Returns `bytes` as text.
///
/// # Errors
/// [`ErrorKind::InvalidData`] unless they are UTF-8.
pub fn text(bytes: Vec<u8>) -> Result<String> {
    String::from_utf8(bytes).map_err(|error| Error::new(ErrorKind::InvalidData, error.utf8_error()))
}

fn within(bytes: Vec<u8>, max_mib: u64, subject: &str) -> Result<Vec<u8>> {
    if bytes.len() as u64 > max_mib << 20 {
        let text = format!("{subject} is longer than the limit of {max_mib} MiB");
        return Err(Error::new(ErrorKind::FileTooLarge, text));
    }
    Ok(bytes)
}
