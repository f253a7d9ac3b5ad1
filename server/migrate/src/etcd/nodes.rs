//! The store of etcd's v2 API: a tree of files and directories, which etcd keeps in memory.
//!
//! The newest file `*.snap` has the tree as JSON, and the log has the requests after it. Clients'
//! keys are below `/1`. The cluster's members are below `/0`, and membership changes advance the
//! store's index, too.
//!
//! Source: `etcdserver/apply_v2.go`, `etcdserver/api/v2store` and `etcdserver/api/membership` of
//! `etcd-io/etcd`, release 3.4.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Deserializer};

use super::members::Member;
use super::requests::{MemberChange, NodeRequest};

/// Minimum expiration timestamp, in Unix nanoseconds. An earlier one means that the v2 node never expires.
const MIN_EXPIRATION: i64 = 946_684_800_000_000_000;

/// A key or a directory of etcd's v2 store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct V2Node {
    #[serde(rename = "CreatedIndex")]
    pub(crate) created: u64,
    #[serde(rename = "ModifiedIndex")]
    modified: u64,
    /// Expiration timestamp in Unix nanoseconds, or 0 if the node never expires.
    #[serde(rename = "ExpireTime", deserialize_with = "unix_time")]
    pub(crate) expiration: i64,
    pub(crate) value: String,
    /// The entries of a directory by name. `None` for a file.
    pub(crate) children: Option<BTreeMap<String, V2Node>>,
}

fn unix_time<'de, D: Deserializer<'de>>(input: D) -> Result<i64, D::Error> {
    let time: Timestamp = String::deserialize(input)?
        .parse()
        .map_err(serde::de::Error::custom)?;
    let nanoseconds = i64::try_from(time.as_nanosecond()).unwrap_or_default();
    Ok(lasting(nanoseconds))
}

fn lasting(expiration: i64) -> i64 {
    if expiration < MIN_EXPIRATION {
        0
    } else {
        expiration
    }
}

/// etcd's v2 store: the tree of keys, with its index and its expiry queue.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct NodeStore {
    root: V2Node,
    #[serde(rename = "CurrentIndex")]
    pub(crate) index: u64,
    /// The newest timestamp of an applied `SYNC` request, in Unix nanoseconds. Such requests remove expired
    /// v2 keys.
    #[serde(skip)]
    pub(crate) time: i64,
    /// The expiry queue of v2 keys and directories, as (Unix nanoseconds, path). An entry is stale if its
    /// path has since been deleted or given another TTL.
    #[serde(skip)]
    expirations: BTreeSet<(i64, String)>,
}

/// The error for a v2 request that etcd rejects. Such a request changes nothing.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Refused;

type ChangeResult = Result<(), Refused>;

/// Returns the components of a path, after the equivalent of Go's `path.Clean`.
fn names(path: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    names
}

/// Returns the components of a v2 path. Fails if requests may not change that path.
fn changeable(path: &str) -> Result<Vec<&str>, Refused> {
    let names = names(path);
    match names[..] {
        [] | ["0" | "1"] => Err(Refused),
        _ => Ok(names),
    }
}

impl V2Node {
    fn child(&self, name: &str) -> Option<&Self> {
        self.children.as_ref()?.get(name)
    }

    fn note_expirations(&self, path: &str, expirations: &mut BTreeSet<(i64, String)>) {
        if self.expiration != 0 {
            expirations.insert((self.expiration, path.to_owned()));
        }
        for (name, child) in self.children.iter().flatten() {
            child.note_expirations(&format!("{path}/{name}"), expirations);
        }
    }
}

impl NodeStore {
    /// Reads the tree from a snapshot.
    pub(crate) fn load(json: &[u8]) -> serde_json::Result<Self> {
        let mut store: Self = serde_json::from_slice(json)?;
        store.root.note_expirations("", &mut store.expirations);
        Ok(store)
    }

    /// Returns the node at `path`.
    pub(crate) fn get(&self, path: &str) -> Option<&V2Node> {
        names(path)
            .into_iter()
            .try_fold(&self.root, |node, name| node.child(name))
    }

    fn get_mut(&mut self, path: &str) -> Result<&mut V2Node, Refused> {
        let mut node = &mut self.root;
        for name in names(path) {
            let children = node.children.as_mut().ok_or(Refused)?;
            node = children.get_mut(name).ok_or(Refused)?;
        }
        Ok(node)
    }

    /// Applies a request. etcd does not log reads, except those that need a quorum.
    pub(super) fn apply(&mut self, request: &NodeRequest) -> ChangeResult {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let path = text(&request.path);
        let value = text(&request.value);
        let previous = (text(&request.prev_value), request.prev_index);
        let has_previous = previous != (String::new(), 0);
        let node = V2Node {
            expiration: lasting(request.expiration),
            value: if request.is_dir { String::new() } else { value },
            children: request.is_dir.then(BTreeMap::new),
            ..V2Node::default()
        };
        match (&request.method[..], request.prev_exist) {
            (b"POST", _) => self.create(&format!("{path}/{:020}", self.index + 1), node),
            (b"PUT", Some(false)) => self.create(&path, node),
            (b"PUT", None) if !has_previous => {
                let member = path.strip_suffix("/attributes");
                let member = member.filter(|member| member.starts_with("/0/members/"));
                if member.is_some_and(|member| self.get(member).is_none()) {
                    return Err(Refused); // The member was removed.
                }
                self.set(&path, node, request.is_refresh)
            }
            (b"PUT", _) => {
                let found = self.get_mut(&path)?;
                let is_dir = found.children.is_some();
                if is_dir && has_previous || !matches(found, &previous) {
                    return Err(Refused);
                }
                let value = text(&request.value);
                self.update(
                    &path,
                    (!request.is_refresh).then_some(value),
                    request.expiration,
                )
            }
            (b"DELETE", _) => {
                let found = self.get_mut(&path)?;
                let is_wanted = match &found.children {
                    None => matches(found, &previous),
                    Some(_) if has_previous => false,
                    Some(children) => request.is_recursive || request.is_dir && children.is_empty(),
                };
                if is_wanted {
                    self.remove(&path)
                } else {
                    Err(Refused)
                }
            }
            (b"SYNC", _) => {
                self.expire(request.time);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Applies a change of the members.
    pub(super) fn change_members(&mut self, change: &MemberChange) -> ChangeResult {
        let id = format!("{:x}", change.node_id);
        let member = format!("/0/members/{id}");
        let attributes = format!("{member}/raftAttributes");
        let removed = format!("/0/removed_members/{id}");
        let value = String::from_utf8_lossy(&change.context).into_owned();
        match change.kind {
            MemberChange::REMOVE => {
                self.remove(&member)?;
                self.create(&removed, V2Node::default())
            }
            _ if self.get(&removed).is_some() || self.is_url_taken(&id, &value) => Err(Refused),
            MemberChange::UPDATE => self.update(&attributes, Some(value), 0),
            // The member exists, so this promotes a learner.
            _ if self.get(&member).is_some() => self.update(&attributes, Some(value), 0),
            _ => {
                let node = V2Node {
                    value,
                    ..V2Node::default()
                };
                self.create(&attributes, node)
            }
        }
    }

    /// Returns whether a member other than `id` has one of the peer URLs of the member that `json`
    /// describes.
    fn is_url_taken(&self, id: &str, json: &str) -> bool {
        let urls = |json: &str| {
            let member = serde_json::from_str::<Member>(json);
            member.unwrap_or_default().peer_urls
        };
        let wanted = urls(json);
        let members = self
            .get("/0/members")
            .and_then(|node| node.children.as_ref());
        let mut others = members
            .into_iter()
            .flatten()
            .filter(|(other, _)| *other != id);
        others.any(|(_, other)| {
            let attributes = other.child("raftAttributes");
            let urls = attributes.map_or_else(Vec::new, |node| urls(&node.value));
            urls.iter().any(|url| wanted.contains(url))
        })
    }

    /// Creates a v2 key or directory, and its parent directories.
    pub(super) fn create(&mut self, path: &str, node: V2Node) -> ChangeResult {
        match self.get(path) {
            Some(_) => Err(Refused),
            None => self.put(path, node),
        }
    }

    /// Creates a v2 key or directory, or replaces a key. A refresh keeps the key's value.
    pub(super) fn set(&mut self, path: &str, mut node: V2Node, is_refresh: bool) -> ChangeResult {
        match self.get(path) {
            Some(V2Node {
                children: Some(_), ..
            }) => return Err(Refused),
            Some(old) if is_refresh => node.value.clone_from(&old.value),
            None if is_refresh => return Err(Refused),
            _ => {}
        }
        self.put(path, node)
    }

    fn put(&mut self, path: &str, mut node: V2Node) -> ChangeResult {
        let names = changeable(path)?;
        let index = self.index + 1;
        let (name, parents) = names.split_last().ok_or(Refused)?;
        let mut parent = &mut self.root;
        for name in parents {
            let children = parent.children.get_or_insert_with(BTreeMap::new);
            parent = children
                .entry((*name).to_owned())
                .or_insert_with(|| V2Node {
                    created: index,
                    modified: index,
                    children: Some(BTreeMap::new()),
                    ..V2Node::default()
                });
            if parent.children.is_none() {
                return Err(Refused);
            }
        }
        if node.expiration != 0 {
            let path = names.iter().map(|name| format!("/{name}")).collect();
            self.expirations.insert((node.expiration, path));
        }
        node.created = index;
        node.modified = index;
        parent
            .children
            .get_or_insert_with(BTreeMap::new)
            .insert((*name).to_owned(), node);
        self.index = index;
        Ok(())
    }

    /// Sets the value and the expiry of a v2 key or directory. A directory has no value.
    pub(super) fn update(
        &mut self,
        path: &str,
        value: Option<String>,
        expiration: i64,
    ) -> ChangeResult {
        let names = changeable(path)?;
        let index = self.index + 1;
        let node = self.get_mut(path)?;
        match (&node.children, value) {
            (Some(_), Some(value)) if !value.is_empty() => return Err(Refused),
            (Some(_), _) => {}
            (None, value) => {
                node.modified = index;
                node.value = value.unwrap_or_else(|| std::mem::take(&mut node.value));
            }
        }
        node.expiration = expiration;
        if expiration != 0 {
            let path = names.iter().map(|name| format!("/{name}")).collect();
            self.expirations.insert((expiration, path));
        }
        self.index = index;
        Ok(())
    }

    pub(super) fn remove(&mut self, path: &str) -> ChangeResult {
        let names = changeable(path)?;
        let (name, parents) = names.split_last().ok_or(Refused)?;
        let parent = self.get_mut(&parents.join("/"))?;
        let children = parent.children.as_mut().ok_or(Refused)?;
        children.remove(*name).ok_or(Refused)?;
        self.index += 1;
        Ok(())
    }

    fn expire(&mut self, time: i64) {
        self.time = self.time.max(time);
        while let Some((expiration, path)) = self.expirations.pop_first() {
            if expiration > time {
                self.expirations.insert((expiration, path));
                return;
            }
            // The key or directory may have been deleted, or have a new expiry.
            if self
                .get(&path)
                .is_some_and(|node| node.expiration == expiration)
            {
                // This cannot fail, because the node exists.
                let _ = self.remove(&path);
            }
        }
    }
}

/// Returns whether a v2 key has the previous value and index that a request requires.
fn matches(node: &V2Node, (value, index): &(String, u64)) -> bool {
    (value.is_empty() || node.value == *value) && (*index == 0 || node.modified == *index)
}
