//! Encodes v2 keys, directories and events as JSON, with etcd's order of fields.

use std::borrow::Cow;
use std::collections::HashMap;
use std::io::Write as _;
use std::time::SystemTime;

use jiff::Timestamp;
use serde::Serialize;

use super::node::{TreeNode, is_in};

/// The expiry of v2 keys and directories, by the id of their lease.
pub(super) type Times = HashMap<i64, NodeEnd>;

/// The expiry of a v2 key or directory.
#[derive(Debug, Clone, Copy)]
pub(super) struct NodeEnd {
    pub(super) at: SystemTime,
    /// Seconds until the v2 key or directory expires, rounded up.
    pub(super) ttl: u64,
}

/// Returns a time in the form of RFC 3339.
pub(super) fn utc(at: SystemTime) -> String {
    Timestamp::try_from(at).unwrap_or_default().to_string()
}

/// A change of a v2 key or directory, as reported in the reply to a write or a wait.
#[derive(Debug, Default)]
pub(super) struct NodeChange {
    pub(super) action: &'static str,
    pub(super) node: TreeNode,
    pub(super) prev: Option<TreeNode>,
}

impl NodeChange {
    /// Returns the change as a line of JSON.
    pub(super) fn line(&self, times: &Times) -> Vec<u8> {
        let mut out = format!("{{\"action\":\"{}\",\"node\":", self.action).into_bytes();
        put_start(&mut out, &self.node, times);
        put_end(&mut out, &self.node);
        if let Some(prev) = &self.prev {
            out.extend_from_slice(b",\"prevNode\":");
            put_start(&mut out, prev, times);
            put_end(&mut out, prev);
        }
        out.extend_from_slice(b"}\n");
        out
    }
}

/// Returns the reply to a get, or `None` if it has more than `max_bytes`. `nodes` comes from
/// [`super::node::list`].
pub(super) fn listing(nodes: &[TreeNode], times: &Times, max_bytes: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(nodes.iter().map(likely_bytes).sum::<usize>().min(max_bytes));
    out.extend_from_slice(b"{\"action\":\"get\",\"node\":");
    put_nodes(&mut out, nodes, times, max_bytes);
    out.extend_from_slice(b"}\n");
    (out.len() <= max_bytes).then_some(out)
}

/// Returns the length of a node's JSON if few of its characters need an escape.
fn likely_bytes(node: &TreeNode) -> usize {
    let text = node.path.len() + node.value.as_ref().map_or(0, Vec::len);
    text + text / 4 + 96
}

/// Writes v2 keys and directories as JSON, each directory before its content. Does not recurse,
/// because clients choose the depth of the tree. Stops when the text exceeds `max_bytes`.
fn put_nodes(out: &mut Vec<u8>, nodes: &[TreeNode], times: &Times, max_bytes: usize) {
    let mut open: Vec<&TreeNode> = Vec::new();
    for (number, node) in nodes.iter().enumerate() {
        if out.len() > max_bytes {
            return;
        }
        while let Some(directory) = open.pop_if(|open| !is_in(&node.path, &open.path)) {
            out.push(b']');
            put_end(out, directory);
        }
        if out.ends_with(b"}") {
            out.push(b',');
        }
        put_start(out, node, times);
        match nodes.get(number + 1) {
            Some(next) if is_in(&next.path, &node.path) => {
                out.extend_from_slice(b"\"nodes\":[");
                open.push(node);
            }
            _ => put_end(out, node),
        }
    }
    while let Some(directory) = open.pop() {
        out.push(b']');
        put_end(out, directory);
    }
}

fn put_start(out: &mut Vec<u8>, node: &TreeNode, times: &Times) {
    out.push(b'{');
    if !node.path.is_empty() {
        put_string(out, "key", &node.path);
    }
    if let Some(value) = &node.value {
        put_string(out, "value", value);
    }
    if node.is_dir {
        out.extend_from_slice(b"\"dir\":true,");
    }
    if let Some(end) = times.get(&node.lease) {
        let _ = write!(out, "\"expiration\":\"{}\",", utc(end.at));
        if end.ttl > 0 {
            let _ = write!(out, "\"ttl\":{},", end.ttl);
        }
    }
}

/// Writes `modifiedIndex` and `createdIndex`, except for the root directory, which has neither.
fn put_end(out: &mut Vec<u8>, node: &TreeNode) {
    for (name, index) in [
        ("modifiedIndex", node.modified),
        ("createdIndex", node.created),
    ] {
        if index > 0 {
            if out.ends_with(b"]") {
                out.push(b',');
            }
            put_field(out, name, &index);
        }
    }
    if out.ends_with(b",") {
        out.pop();
    }
    out.push(b'}');
}

/// Writes a field with bytes as its text. Invalid UTF-8 becomes U+FFFD.
fn put_string(out: &mut Vec<u8>, name: &str, bytes: &[u8]) {
    // The check of valid text is much faster than the search for invalid bytes.
    let text = str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::from);
    put_field(out, name, &text);
}

#[inline]
fn put_field(out: &mut Vec<u8>, name: &str, value: &impl Serialize) {
    out.push(b'"');
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
    // Writing a text or a number into memory cannot fail.
    let _ = serde_json::to_writer(&mut *out, value);
    out.push(b',');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(path: &str, value: Option<&str>, index: i64) -> TreeNode {
        TreeNode {
            path: path.into(),
            is_dir: value.is_none(),
            value: value.map(Into::into),
            created: index,
            modified: index,
            ..TreeNode::default()
        }
    }

    #[test]
    fn a_listing_nests_v2_keys_inside_their_directories() {
        let nodes = [
            node("", None, 0),
            node("/a", None, 3),
            node("/a/b", None, 4),
            node("/a/b/c", Some("\"x\"\n"), 5),
            node("/a/d", Some(""), 6),
            node("/b", None, 7),
        ];
        let text =
            String::from_utf8(listing(&nodes, &Times::default(), usize::MAX).unwrap()).unwrap();
        let expected = concat!(
            r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/a","dir":true,"nodes":["#,
            r#"{"key":"/a/b","dir":true,"nodes":["#,
            r#"{"key":"/a/b/c","value":"\"x\"\n","modifiedIndex":5,"createdIndex":5}],"#,
            r#""modifiedIndex":4,"createdIndex":4},"#,
            r#"{"key":"/a/d","value":"","modifiedIndex":6,"createdIndex":6}],"#,
            r#""modifiedIndex":3,"createdIndex":3},"#,
            r#"{"key":"/b","dir":true,"modifiedIndex":7,"createdIndex":7}]}}"#,
            "\n"
        );
        assert_eq!(text, expected);
    }
}
