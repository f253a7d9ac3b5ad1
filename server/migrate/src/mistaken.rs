//! Recognizes files that users mistake for a snapshot.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use varve_raft::layout::Layout;

use crate::bbolt;

/// The magic bytes of compression formats, each with the command that unpacks it.
const COMPRESSED: [(&[u8], &str); 4] = [
    (b"\x1f\x8b", "gunzip"),
    (b"\x28\xb5\x2f\xfd", "unzstd"),
    (b"\xfd7zXZ\0", "unxz"),
    (b"BZh", "bunzip2"),
];

/// Returns the kind of file at `path`, with advice, or `None` if it may be a damaged snapshot.
pub fn describe(path: &Path) -> Option<String> {
    if let Some(data_dir) = path.ancestors().nth(3)
        && path.ends_with("member/snap/db")
        && !path.exists()
        && Layout::of(data_dir) == Layout::Nested
    {
        return Some(
            "only etcd has this file, and this is a data directory of varve: save a snapshot of the \
             running node, or copy the whole directory `member` of the stopped one and start the copy \
             with --force-new-cluster"
                .to_owned(),
        );
    }
    let kind = path.metadata().ok()?;
    let shown = path.display();
    if kind.is_dir() {
        let above = path.parent().filter(|_| path.ends_with("member"));
        let shown = above
            .filter(|above| *above != Path::new(""))
            .unwrap_or(path)
            .display();
        return Some(match Layout::of(path) {
            Layout::Empty => "it is a directory, not a snapshot".to_owned(),
            Layout::Etcd => format!("it is a data directory of etcd: {}", import(path)),
            _ => format!(
                "it is a data directory of varve, not a snapshot: start a node with --data-dir \
                 {shown}, or see what is in it with `varvectl inspect check {shown}`"
            ),
        });
    }
    if !kind.is_file() {
        return Some("it is not a regular file: copy the snapshot into one first".to_owned());
    }
    if kind.len() == 0 {
        return Some("it is empty: the backup was never written, so use another one".to_owned());
    }
    let start = start_of(path)?;
    if bbolt::is_database(&start) {
        return Some(format!("it is a backup in etcd's format: {}", import(path)));
    }
    if start.starts_with(b"VARVE") {
        return Some(
            "it is a single file of a data directory of varve, not a snapshot: use the whole \
             directory"
                .to_owned(),
        );
    }
    let mut tools = COMPRESSED.iter();
    let (_, tool) = tools.find(|(magic, _)| start.starts_with(magic))?;
    Some(format!(
        "it is compressed: unpack it first with `{tool} {shown}`"
    ))
}

/// Returns whether a file is a database of etcd, intact or not.
pub fn is_of_etcd(path: &Path) -> bool {
    // Only a regular file is opened, because opening a pipe could block forever.
    path.is_file() && start_of(path).is_some_and(|start| bbolt::is_database(&start))
}

fn start_of(path: &Path) -> Option<Vec<u8>> {
    let mut start = Vec::new();
    let file = File::open(path).ok()?;
    let mut file = file.take(bbolt::START_BYTES as u64);
    file.read_to_end(&mut start).ok()?;
    Some(start)
}

fn import(path: &Path) -> String {
    format!(
        "`varve import --from {} --data-dir NEW` creates a data directory from it",
        path.display()
    )
}
