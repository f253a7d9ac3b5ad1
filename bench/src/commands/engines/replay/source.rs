//! Opens a trace, and tells its kind by its first bytes.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;

use varve_harness::{Error, Result};

use crate::usage::require;

/// The first bytes of a node's trace, as `engine/FORMAT.md` has them.
const NODE_MAGIC: &[u8] = b"VARVETRC";
/// The first bytes of compressed files, each with the command that unpacks them.
const COMPRESSED: [(&[u8], &str); 6] = [
    (b"\x28\xb5\x2f\xfd", "zstd -dc"),
    (b"\x50\x2a\x4d\x18", "zstd -dc"),
    (b"\x1f\x8b", "gzip -dc"),
    (b"\xfd7zXZ", "xz -dc"),
    (b"BZh", "bzip2 -dc"),
    (b"PK\x03\x04", "unzip -p"),
];

/// Returns the bytes of a CSV trace, or `None` for the trace of a node. The path `-` is standard input.
pub(super) fn open_csv(path: &Path) -> Result<Option<impl Read + use<>>> {
    let name = path.display();
    let is_stdin = path == Path::new("-");
    let mut input: Box<dyn Read> = if is_stdin {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path).map_err(Error::io("open", path))?)
    };
    let mut head = Vec::new();
    let read = input
        .by_ref()
        .take(NODE_MAGIC.len() as u64)
        .read_to_end(&mut head);
    read.map_err(Error::io("read", path))?;
    if head == NODE_MAGIC {
        let rule =
            "each trial reads a node's trace again, so it cannot come from a pipe: name its file";
        return require(!is_stdin && path.is_file(), rule).map(|()| None);
    }
    if let Some((_, unpack)) = COMPRESSED.iter().find(|it| head.starts_with(it.0)) {
        return Err(Error::Usage(format!(
            "{name} is compressed: decompress it first, or use a pipe: {unpack} {name} | varve-bench replay - btree"
        )));
    }
    Ok(Some(Cursor::new(head).chain(input)))
}
