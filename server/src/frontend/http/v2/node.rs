//! The tree of `/v2` in the store. Keys are named here without their prefix.
//!
//! The file `/a/b` is the key `/a/b`. The directory `/a` is the key `/a/`, its *marker*, or exists
//! implicitly because keys start with `/a/`. If there is a key `/a` too, the directory hides it.
//! Keys without a slash at the start, or with two in a row, are not in the tree.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use varve_engine::mvcc::MvccError;
use varve_types::{ApiError, KeyRange, KeyValueRef};

use super::error::{Code, V2Error};
use super::prefix::Tree;

/// Estimated memory in bytes of one entry of a `/v2` directory listing, in addition to its path and value.
const NODE_BYTES: usize = size_of::<TreeNode>() + 160;

/// A v2 key or directory, which the v2 API calls a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct TreeNode {
    /// The v2 path without a trailing slash, so empty for the root.
    pub(super) path: Vec<u8>,
    pub(super) is_dir: bool,
    /// The value of a `/v2` key. `None` for a directory, or if the reply omits the value.
    pub(super) value: Option<Vec<u8>>,
    pub(super) created: i64,
    pub(super) modified: i64,
    /// The lease with which the v2 key or directory expires, or 0.
    pub(super) lease: i64,
    /// Whether the store has a key for this `/v2` node. False for a directory that only the keys below it
    /// imply.
    pub(super) has_key: bool,
}

impl TreeNode {
    /// Converts a store key to a v2 node, which is a directory if the key ends with a slash.
    pub(super) fn of(kv: &KeyValueRef<'_>) -> Self {
        let is_dir = kv.key.ends_with(b"/");
        Self {
            path: kv.key[..kv.key.len() - usize::from(is_dir)].to_vec(),
            is_dir,
            value: (!is_dir).then(|| kv.value.to_vec()),
            created: kv.create_revision,
            // Changing a directory's time to live does not count as its modification.
            modified: if is_dir {
                kv.create_revision
            } else {
                kv.mod_revision
            },
            lease: kv.lease,
            has_key: true,
        }
    }

    /// Returns the implicit directory `path`, which exists because it contains a key that was
    /// created at revision `created`.
    fn around(path: &[u8], created: i64) -> Self {
        Self {
            path: path.to_vec(),
            is_dir: true,
            created,
            modified: created,
            ..Self::default()
        }
    }
}

/// Returns the key range of everything below the directory `path`, including its marker key
/// `path/`.
pub(super) fn below(path: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let marker = [path, b"/"].concat();
    let end = KeyRange::prefix_end(&marker);
    (marker, end)
}

/// Returns the v2 key or directory at `path`, if it exists.
pub(super) fn find(tree: Tree<'_>, path: &[u8]) -> Result<Option<TreeNode>, MvccError> {
    if path.is_empty() {
        // The root always exists.
        return Ok(Some(TreeNode::around(path, 0)));
    }
    let (marker, end) = below(path);
    let mut found = None;
    tree.scan(&marker, &end, &mut |kv| {
        found = Some(if kv.key == marker {
            TreeNode::of(&kv)
        } else {
            TreeNode::around(path, kv.create_revision)
        });
        ControlFlow::Break(())
    })?;
    match found {
        Some(directory) => Ok(Some(directory)),
        None => tree.get(path, |kv| TreeNode::of(&kv)),
    }
}

/// Returns `path` and the paths of its parent directories, without the root.
pub(super) fn ancestry(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    let slashes = (1..path.len()).filter(|at| path[*at] == b'/');
    let ends = slashes.chain((!path.is_empty()).then_some(path.len()));
    ends.map(|end| &path[..end])
}

/// Returns the error for a v2 `path` that does not exist. It names the first component that is
/// missing, or that is a file.
pub(super) fn missing(tree: Tree<'_>, path: &[u8]) -> Result<V2Error, MvccError> {
    // The parents of a directory are directories too, so a binary search finds the first other part.
    let parts: Vec<_> = ancestry(path).collect();
    let mut error = (Code::KEY_NOT_FOUND, path);
    let mut unknown = &parts[..];
    while let (before, [part, after @ ..]) = unknown.split_at(unknown.len() / 2) {
        unknown = before;
        match find(tree, part)? {
            Some(node) if node.is_dir => unknown = after,
            Some(_) if *part != path => error = (Code::NOT_DIRECTORY, part),
            _ => error = (Code::KEY_NOT_FOUND, part),
        }
    }
    let (code, part) = error;
    Ok(V2Error::at(code, part, tree.revision()))
}

/// Limits on the keys scanned and the memory used for a v2 directory listing.
#[derive(Debug, Clone, Copy)]
pub(super) struct ListBudget {
    /// Number of keys that a `/v2` directory listing may still scan, including those that it skips.
    keys: usize,
    /// Bytes of memory that remain for the entries of the listing.
    bytes: usize,
}

impl ListBudget {
    /// The limits for the first attempt at a `/v2` directory listing. They are low enough not to delay other
    /// connections on the same thread.
    pub(super) const SMALL: Self = Self {
        keys: 5_000,
        bytes: 1 << 20,
    };
    /// Returns a budget for the largest allowed reply.
    pub(super) fn large(bytes: usize) -> Self {
        let keys = usize::MAX;
        Self { keys, bytes }
    }

    /// Charges one key of `bytes` bytes. Returns whether the budget sufficed.
    fn spend(&mut self, bytes: usize) -> bool {
        let left = self.keys.checked_sub(1).zip(self.bytes.checked_sub(bytes));
        (self.keys, self.bytes) = left.unwrap_or_default();
        left.is_some()
    }
}

/// Returns `top` and the v2 keys and directories in it that a listing shows, each directory before
/// its content and siblings in order. Fails with [`ApiError::RequestTooLarge`] if the budget does
/// not suffice.
pub(super) fn list(
    tree: Tree<'_>,
    top: TreeNode,
    is_recursive: bool,
    mut budget: ListBudget,
) -> Result<Vec<TreeNode>, MvccError> {
    if !top.is_dir {
        return Ok(vec![top]);
    }
    let (marker, end) = below(&top.path);
    let mut nodes = Vec::new();
    let mut next = Some(marker.clone());
    let mut is_within = true;
    while let Some(from) = next.take().filter(|_| is_within) {
        let mut visit = |kv: KeyValueRef<'_>| {
            let below = &kv.key[marker.len()..];
            let name_end = below.iter().position(|byte| *byte == b'/');
            let child = &kv.key[..marker.len() + name_end.unwrap_or(below.len())];
            let name = &child[marker.len()..];
            let mut bytes = 0;
            if !below.is_empty() && !is_hidden(below) {
                bytes = kv.encoded_len() + NODE_BYTES;
                // A more deeply nested key shows only that a directory exists.
                let is_deeper = name_end.is_some_and(|slash| slash + 1 < below.len());
                nodes.push(if is_deeper && !is_recursive {
                    TreeNode::around(child, kv.create_revision)
                } else {
                    TreeNode::of(&kv)
                });
            }
            is_within = budget.spend(bytes);
            let is_skipped = !is_recursive || name.is_empty() || name[0] == b'_';
            if is_skipped && name_end.is_some() {
                next = Some(self::below(child).1);
            }
            if next.is_none() && is_within {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        tree.scan(&from, &end, &mut visit)?;
    }
    let nodes = is_within.then(|| in_order(top, nodes, budget)).flatten();
    nodes.ok_or_else(|| ApiError::RequestTooLarge.into())
}

/// Returns whether a path below a directory has a component that listings omit.
pub(super) fn is_hidden(path: &[u8]) -> bool {
    let path = path.strip_suffix(b"/").unwrap_or(path);
    path.split(|byte| *byte == b'/')
        .any(|part| part.is_empty() || part[0] == b'_')
}

/// Returns whether `path` is inside `directory`.
pub(super) fn is_in(path: &[u8], directory: &[u8]) -> bool {
    path.strip_prefix(directory)
        .is_some_and(|rest| rest.starts_with(b"/"))
}

/// Compares as if a slash came before all other bytes, so that `a/b` follows `a` and not `a-b`.
fn compare_paths(one: &[u8], other: &[u8]) -> Ordering {
    let same = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let rank = |path: &[u8]| path.get(same).map(|byte| (*byte != b'/', *byte));
    rank(one).cmp(&rank(other))
}

/// Sorts the content of `top`, adds its implicit directories, and drops the files that a directory
/// hides. Returns `None` if the budget does not suffice: one key can imply hundreds of directories.
fn in_order(
    top: TreeNode,
    mut nodes: Vec<TreeNode>,
    mut budget: ListBudget,
) -> Option<Vec<TreeNode>> {
    nodes.sort_by(|a, b| compare_paths(&a.path, &b.path));
    let mut sorted = Vec::with_capacity(1 + nodes.len());
    sorted.push(top);
    // The ancestors of the last node, as indexes into `sorted`.
    let mut open = vec![0];
    for node in nodes {
        while let [_, .., last] = open[..]
            && !is_in(&node.path, &sorted[last].path)
            && node.path != sorted[last].path
        {
            open.pop();
        }
        let last = open.last().map_or(0, |last| *last);
        if sorted[last].path == node.path {
            if node.is_dir {
                sorted[last] = node;
            }
            continue;
        }
        let implicit = |path: &[u8]| TreeNode::around(path, node.created);
        if !sorted[last].is_dir {
            sorted[last] = implicit(&sorted[last].path);
        }
        let depth = sorted[last].path.len();
        let slashes = (depth + 1..node.path.len()).filter(|at| node.path[*at] == b'/');
        for part in slashes.map(|end| &node.path[..end]) {
            if !budget.spend(part.len() + NODE_BYTES) {
                return None;
            }
            open.push(sorted.len());
            sorted.push(implicit(part));
        }
        open.push(sorted.len());
        sorted.push(node);
    }
    Some(sorted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str) -> TreeNode {
        TreeNode {
            path: path.into(),
            value: Some(Vec::new()),
            created: 5,
            ..TreeNode::default()
        }
    }

    fn paths(nodes: Vec<TreeNode>) -> Vec<(String, bool)> {
        let path = |node: TreeNode| (String::from_utf8(node.path).unwrap(), node.is_dir);
        nodes.into_iter().map(path).collect()
    }

    #[test]
    fn a_v2_listing_puts_a_directory_before_its_children_and_omits_a_key_with_the_same_path() {
        let keys = ["/a", "/a-b", "/a/b/c", "/a/b/d", "/z"].map(file).to_vec();
        let nodes = in_order(
            TreeNode::around(b"", 0),
            keys,
            ListBudget::large(usize::MAX),
        )
        .unwrap();
        let expected = [
            ("", true),
            ("/a", true),
            ("/a/b", true),
            ("/a/b/c", false),
            ("/a/b/d", false),
            ("/a-b", false),
            ("/z", false),
        ];
        let expected = expected.map(|(path, is_dir)| (path.to_owned(), is_dir));
        assert_eq!(paths(nodes), expected);
    }

    #[test]
    fn implicit_parent_directories_count_against_the_size_limit_of_a_v2_listing() {
        let deep = "/d".repeat(900);
        let keys: Vec<_> = (0..100).map(|n| file(&format!("/{n}{deep}"))).collect();
        assert_eq!(
            in_order(TreeNode::around(b"", 0), keys, ListBudget::SMALL),
            None
        );
    }

    #[test]
    fn a_path_with_an_empty_or_underscore_prefixed_component_is_hidden() {
        for path in ["_a", "a/_b", "_a/b", "a//b", "", "a/_b/"] {
            assert!(is_hidden(path.as_bytes()), "{path}");
        }
        for path in ["a", "a_", "a/b_c/"] {
            assert!(!is_hidden(path.as_bytes()), "{path}");
        }
    }
}
