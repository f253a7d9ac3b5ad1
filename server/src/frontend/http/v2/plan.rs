//! Translates a v2 write into one transaction. The plan follows the rules of etcd's v2 store,
//! applied to the state in a read view. The compares of the transaction name everything that the
//! plan relied on, so a plan from an outdated view changes nothing.

use varve_types::{
    Action, Compare, CompareResult, CompareTarget, DeleteRangeRequest, IN_ORDER_DIGITS, KeyRange,
    Need, NodePut, PutRequest, RequestOp, TxnRequest,
};

use super::error::{Code, V2Error, ViewRefusal};
use super::node::{TreeNode, ancestry, below, find, missing};
use super::prefix::{Prefix, Tree};

/// A kind of write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteKind {
    Set,
    Create,
    /// Creates a key in the directory, with its index as its name.
    CreateInOrder,
    Update,
    CompareAndSwap,
    Delete,
    CompareAndDelete,
}

/// A v2 write as the client has requested it.
#[derive(Debug)]
pub(super) struct V2Write {
    pub(super) kind: WriteKind,
    pub(super) path: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) is_dir: bool,
    pub(super) is_recursive: bool,
    /// Seconds to live.
    pub(super) ttl: Option<u64>,
    /// Whether this `/v2` write only resets the time to live, without notifying watchers (`refresh`).
    pub(super) is_refresh: bool,
    /// The value that the key must have for the write to succeed (`prevValue`). Empty means no condition.
    pub(super) prev_value: Vec<u8>,
    /// The mod revision that the key must have for the write to succeed (`prevIndex`). 0 means no condition.
    pub(super) prev_index: i64,
}

/// The limits of a transaction. They also limit the directories that one write creates, because
/// each of them takes an operation with its whole path.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PlanLimits {
    pub(super) operations: usize,
    pub(super) bytes: usize,
}

/// A condition on the store that a planned v2 write relies on. It becomes a compare of the
/// transaction.
#[derive(Debug)]
enum Expect {
    Present(Vec<u8>),
    Absent(Vec<u8>),
    /// There is no key in the range.
    NoneIn(Vec<u8>, Vec<u8>),
    Index(Vec<u8>, i64),
    Value(Vec<u8>, Vec<u8>),
}

#[derive(Debug)]
enum PlannedOp {
    Put {
        key: Vec<u8>,
        /// The value to store. `None` keeps the key's current value.
        value: Option<Vec<u8>>,
        node: NodePut,
    },
    /// A deletion: its key, its range end, and the v2 action to report.
    Delete(Vec<u8>, Vec<u8>, Action),
}

/// A transaction that carries out a write.
#[derive(Debug, Default)]
pub(super) struct WritePlan {
    expects: Vec<Expect>,
    ops: Vec<PlannedOp>,
    /// The index of the transaction's operation that returns the previous state (`prev_kv`) of the requested
    /// path.
    pub(super) named: usize,
    /// The `/v2` key or directory as it was read when the write was planned, if it existed.
    pub(super) old: Option<TreeNode>,
    /// The key that this `/v2` write puts, without the prefix. Empty if it puts none.
    pub(super) key: Vec<u8>,
    /// The id of the lease to create and attach to the key if this `/v2` write has a time to live.
    lease: i64,
    limits: PlanLimits,
}

impl WritePlan {
    /// Plans `write` against the state in `view`. A new v2 key or directory is attached to `lease`,
    /// whose TTL is `ttl` seconds. With a TTL of 0, it never expires.
    pub(super) fn new(
        tree: Tree<'_>,
        write: &V2Write,
        lease: i64,
        ttl: i64,
        limits: PlanLimits,
    ) -> Result<Self, ViewRefusal> {
        match (write.path.is_empty(), write.kind) {
            (false, _) | (_, WriteKind::CreateInOrder) => {}
            (_, WriteKind::CompareAndDelete) => return refuse(tree, Code::NOT_FILE, b""),
            _ => return refuse(tree, Code::READ_ONLY_ROOT, b"/"),
        }
        let mut plan = Self {
            old: match write.kind {
                WriteKind::CreateInOrder => None,
                _ => find(tree, &write.path)?,
            },
            lease,
            limits,
            ..Self::default()
        };
        let put = NodePut {
            ttl,
            ..NodePut::default()
        };
        match write.kind {
            WriteKind::Set | WriteKind::Create | WriteKind::CreateInOrder => {
                plan.create(tree, write, put)?
            }
            WriteKind::Update | WriteKind::CompareAndSwap => plan.update(tree, write, put)?,
            WriteKind::Delete | WriteKind::CompareAndDelete => plan.delete(tree, write)?,
        }
        plan.name_keys(tree.prefix);
        Ok(plan)
    }

    /// Replaces the paths in the compares and operations by their keys.
    fn name_keys(&mut self, prefix: &Prefix) {
        let name = |path: &mut Vec<u8>| *path = prefix.key(path);
        let name_range = |path: &mut Vec<u8>, end: &mut Vec<u8>| {
            (*path, *end) = prefix.keys(path, end);
        };
        for expect in &mut self.expects {
            match expect {
                Expect::NoneIn(path, end) => name_range(path, end),
                Expect::Present(path)
                | Expect::Absent(path)
                | Expect::Index(path, _)
                | Expect::Value(path, _) => name(path),
            }
        }
        for op in &mut self.ops {
            match op {
                PlannedOp::Put { key, .. } => name(key),
                PlannedOp::Delete(path, end, _) => name_range(path, end),
            }
        }
    }

    fn create(&mut self, tree: Tree<'_>, write: &V2Write, put: NodePut) -> Result<(), ViewRefusal> {
        let path = match write.kind {
            WriteKind::CreateInOrder => [&write.path, &b"/"[..], &[b'0'; IN_ORDER_DIGITS]].concat(),
            _ => write.path.clone(),
        };
        let is_set = write.kind == WriteKind::Set;
        match &self.old {
            Some(old) if is_set && old.is_dir => return refuse(tree, Code::NOT_FILE, &path),
            Some(_) if !is_set => return refuse(tree, Code::KEY_EXISTS, &path),
            None if is_set && write.is_refresh => return Err(missing(tree, &path)?.into()),
            _ => {}
        }
        self.create_parents(tree, &path)?;
        let (marker, end) = below(&path);
        let keeps_value = is_set && write.is_refresh && !write.is_dir;
        if write.kind != WriteKind::CreateInOrder {
            self.expects.push(Expect::NoneIn(marker.clone(), end));
            if !is_set {
                self.expects.push(Expect::Absent(path.clone()));
            } else if keeps_value {
                self.expects.push(Expect::Present(path.clone()));
            }
        }
        self.named = self.ops.len();
        if write.is_dir && is_set {
            // The directory takes the place of a file.
            self.remove(path.clone(), Vec::new(), Action::Silent);
        }
        let action = match is_set {
            true if write.is_refresh => Action::Silent,
            true => Action::Plain,
            false => Action::Create,
        };
        let node = NodePut {
            action,
            is_new: true,
            in_order: write.kind == WriteKind::CreateInOrder,
            ..put
        };
        let value = if write.is_dir {
            Some(Vec::new())
        } else {
            (!keeps_value).then(|| write.value.clone())
        };
        self.put(if write.is_dir { marker } else { path }, value, node);
        Ok(())
    }

    /// Creates the missing marker keys of the parent directories of `path`.
    fn create_parents(&mut self, tree: Tree<'_>, path: &[u8]) -> Result<(), ViewRefusal> {
        let parents = self.unmarked_parents(tree, path)?;
        if parents.is_empty() {
            let parent = ancestry(path).nth_back(1);
            self.expects
                .extend(parent.map(|parent| Expect::Present(below(parent).0)));
        }
        let mut is_new = false;
        for part in parents.into_iter().rev() {
            let (marker, end) = below(part);
            let found = if is_new { None } else { find(tree, part)? };
            match found {
                Some(node) if !node.is_dir => return refuse(tree, Code::NOT_DIRECTORY, part),
                Some(_) => self.expects.push(Expect::Absent(marker.clone())),
                // If this directory is new, so are its subdirectories.
                None if is_new => {}
                None => {
                    is_new = true;
                    self.expects.push(Expect::Absent(part.to_vec()));
                    self.expects.push(Expect::NoneIn(marker.clone(), end));
                }
            }
            let node = NodePut {
                action: Action::Silent,
                ..NodePut::default()
            };
            self.put(marker, Some(Vec::new()), node);
        }
        Ok(())
    }

    /// Returns the parent directories of `path` below the nearest one with a marker key, the deepest
    /// first. Fails as soon as their markers exceed the limits.
    fn unmarked_parents<'p>(
        &self,
        tree: Tree<'_>,
        path: &'p [u8],
    ) -> Result<Vec<&'p [u8]>, ViewRefusal> {
        let mut parents = Vec::new();
        let mut bytes = 0;
        for parent in ancestry(path).rev().skip(1) {
            if tree.get(&below(parent).0, |_| ())?.is_some() {
                break;
            }
            parents.push(parent);
            bytes += parent.len();
            if parents.len() >= self.limits.operations || bytes > self.limits.bytes {
                let cause = "the path has more new directories than --max-txn-ops and \
                             --max-request-bytes allow in one write; create some of them first";
                return Err(V2Error::invalid(Code::BAD_FORM, cause).into());
            }
        }
        Ok(parents)
    }

    fn update(&mut self, tree: Tree<'_>, write: &V2Write, put: NodePut) -> Result<(), ViewRefusal> {
        let path = &write.path;
        let Some(old) = &self.old else {
            return Err(missing(tree, path)?.into());
        };
        let is_swap = write.kind == WriteKind::CompareAndSwap;
        let action = match is_swap {
            _ if write.is_refresh => Action::Silent,
            true => Action::Compare,
            false => Action::Update,
        };
        let node = NodePut { action, ..put };
        let (marker, end) = below(path);
        if old.is_dir {
            if is_swap || !write.value.is_empty() {
                return refuse(tree, Code::NOT_FILE, path);
            }
            self.expects.push(if old.has_key {
                Expect::Present(marker.clone())
            } else {
                Expect::Absent(marker.clone())
            });
            self.put(marker, Some(Vec::new()), node);
            return Ok(());
        }
        if is_swap {
            let checks = compared(old, write, tree.revision())?;
            self.expects.extend(checks);
        }
        self.expects.push(Expect::Present(path.clone()));
        self.expects.push(Expect::NoneIn(marker, end));
        let value = (!write.is_refresh).then(|| write.value.clone());
        self.put(path.clone(), value, node);
        Ok(())
    }

    fn delete(&mut self, tree: Tree<'_>, write: &V2Write) -> Result<(), ViewRefusal> {
        let path = &write.path;
        let Some(old) = &self.old else {
            return Err(missing(tree, path)?.into());
        };
        let (marker, end) = below(path);
        let is_compared = write.kind == WriteKind::CompareAndDelete;
        if !old.is_dir {
            let mut action = Action::Plain;
            if is_compared {
                action = Action::Compare;
                let checks = compared(old, write, tree.revision())?;
                self.expects.extend(checks);
            }
            self.expects.push(Expect::Present(path.clone()));
            self.expects.push(Expect::NoneIn(marker, end));
            self.remove(path.clone(), Vec::new(), action);
            return Ok(());
        }
        if is_compared || !write.is_dir && !write.is_recursive {
            return refuse(tree, Code::NOT_FILE, path);
        }
        let content = [&marker[..], b"\0"].concat();
        let has_key = old.has_key;
        if !write.is_recursive {
            if !has_key || tree.count(&content, &end)? > 0 {
                return refuse(tree, Code::DIRECTORY_NOT_EMPTY, path);
            }
            self.expects
                .push(Expect::NoneIn(content.clone(), end.clone()));
        }
        // The marker is deleted first, because that event represents the whole deletion.
        let action = if has_key {
            self.expects.push(Expect::Present(marker.clone()));
            self.remove(marker, Vec::new(), Action::Plain);
            Action::Silent
        } else {
            self.expects.push(Expect::Absent(marker));
            Action::Plain
        };
        self.remove(content, end, action);
        // Also delete the file with the same path, which the directory has shadowed.
        self.remove(path.clone(), Vec::new(), Action::Silent);
        Ok(())
    }

    /// Drops the auxiliary steps for the key `own` that the client has no permission for: writing
    /// directory markers, and handling files with the same names as those directories. A non-empty
    /// directory exists without a marker, and hides such a file.
    pub(super) fn keep_within(&mut self, is_allowed: impl Fn(Need<'_>) -> bool, own: &[u8]) {
        let was_file = self.old.as_ref().is_some_and(|old| !old.is_dir);
        let puts_own = |op: &PlannedOp| matches!(op, PlannedOp::Put { key, .. } if key == own);
        let is_file = was_file || self.ops.iter().any(puts_own);
        let (marker, _) = below(own);
        let is_own = |key: &[u8]| key.starts_with(&marker) || (key == own && is_file);
        self.expects.retain(|expect| {
            let compare = expect.compare();
            let range = KeyRange::new(compare.key, compare.range_end);
            is_own(compare.key) || is_allowed(Need::Read(range))
        });
        let stays = |op: &PlannedOp| {
            let (PlannedOp::Put { key, .. } | PlannedOp::Delete(key, ..)) = op;
            is_own(key) || is_allowed(Need::Write(KeyRange::One(key)))
        };
        self.named = self.ops[..self.named].iter().filter(|op| stays(op)).count();
        self.ops.retain(stays);
    }

    fn put(&mut self, key: Vec<u8>, value: Option<Vec<u8>>, node: NodePut) {
        self.key.clone_from(&key);
        self.ops.push(PlannedOp::Put { key, value, node });
    }

    fn remove(&mut self, key: Vec<u8>, range_end: Vec<u8>, action: Action) {
        self.ops.push(PlannedOp::Delete(key, range_end, action));
    }

    /// Returns the transaction. The reply to the operation `named` contains the previous state of
    /// the requested path.
    pub(super) fn txn(&self) -> TxnRequest<'_> {
        let ops = self.ops.iter().enumerate().map(|(number, op)| {
            let prev_kv = number == self.named;
            match op {
                PlannedOp::Put { key, value, node } => RequestOp::Put(PutRequest {
                    key,
                    value: value.as_deref().unwrap_or_default(),
                    lease: if node.ttl > 0 { self.lease } else { 0 },
                    prev_kv,
                    ignore_value: value.is_none(),
                    node: *node,
                    ..PutRequest::default()
                }),
                PlannedOp::Delete(key, range_end, action) => {
                    RequestOp::DeleteRange(DeleteRangeRequest {
                        key,
                        range_end,
                        prev_kv: prev_kv && range_end.is_empty(),
                        action: *action,
                    })
                }
            }
        });
        TxnRequest {
            compare: self.expects.iter().map(Expect::compare).collect(),
            success: ops.collect(),
            failure: Vec::new(),
        }
    }
}

impl Expect {
    fn compare(&self) -> Compare<'_> {
        // A missing key has version 0.
        let absent = |key| Compare::equal(key, CompareTarget::Version(0));
        match self {
            Self::Present(key) => Compare {
                result: CompareResult::Greater,
                ..absent(key)
            },
            Self::Absent(key) => absent(key),
            Self::NoneIn(key, range_end) => Compare {
                range_end,
                ..absent(key)
            },
            Self::Index(key, index) => Compare::equal(key, CompareTarget::Mod(*index)),
            Self::Value(key, value) => Compare::equal(key, CompareTarget::Value(value)),
        }
    }
}

/// Returns the preconditions for a write's comparison, or an error if the comparison fails.
fn compared(old: &TreeNode, write: &V2Write, index: i64) -> Result<Vec<Expect>, V2Error> {
    let mut expects = Vec::new();
    let mut causes = Vec::new();
    let value = old.value.as_deref().unwrap_or_default();
    if !write.prev_value.is_empty() {
        if value != write.prev_value {
            let given = String::from_utf8_lossy(&write.prev_value);
            causes.push(format!("[{given} != {}]", String::from_utf8_lossy(value)));
        }
        expects.push(Expect::Value(old.path.clone(), write.prev_value.clone()));
    }
    if write.prev_index != 0 {
        if old.modified != write.prev_index {
            causes.push(format!("[{} != {}]", write.prev_index, old.modified));
        }
        expects.push(Expect::Index(old.path.clone(), write.prev_index));
    }
    if causes.is_empty() {
        return Ok(expects);
    }
    let cause = causes.join(" ");
    Err(V2Error::at(Code::COMPARE_FAILED, cause.as_bytes(), index))
}

fn refuse<T>(tree: Tree<'_>, code: Code, path: &[u8]) -> Result<T, ViewRefusal> {
    Err(V2Error::at(code, path, tree.revision()).into())
}
