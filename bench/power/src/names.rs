//! The directory entries (*names*) of a file system, and the changes that a power loss may undo.
//!
//! # Invariants
//! 1. The durable names change only at a sync of their directory and at a power loss.
//! 2. A power loss undoes a rename entirely or not at all, also between two directories.
//! 3. If a sync makes a change durable, all earlier changes in the same directories become
//!    durable with it.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};

use varve_engine::disk::sim::Rng;

use super::Keeps;

/// The inode of the root directory in FUSE.
pub(super) const ROOT: u64 = 1;

type Directory = BTreeMap<OsString, u64>;
type Tree = BTreeMap<u64, Directory>;

/// A change of a directory entry. A creation has no `from`, and a removal has no `to`.
#[derive(Debug, Clone)]
struct NameChange {
    from: Option<(u64, OsString)>,
    to: Option<(u64, OsString)>,
    inode: u64,
}

/// A directory entry: the directory's inode, and a file name.
pub(super) type Name<'n> = (u64, &'n OsStr);

impl NameChange {
    fn parents(&self) -> impl Iterator<Item = u64> {
        self.from.iter().chain(&self.to).map(|(parent, _)| *parent)
    }

    /// Applies the change to a tree. Returns false if the change depends on an earlier change that
    /// the tree lacks.
    fn apply(&self, tree: &mut Tree) -> bool {
        if let Some((parent, name)) = &self.from {
            match tree.get_mut(parent) {
                Some(names) if names.get(name) == Some(&self.inode) => names.remove(name),
                _ => return false,
            };
        }
        if let Some((parent, name)) = self.to.clone() {
            tree.entry(parent).or_default().insert(name, self.inode);
        }
        true
    }
}

/// All directory entries of one file system, with their unsynced changes.
#[derive(Debug)]
pub(super) struct Names {
    current: Tree,
    durable: Tree,
    pending: Vec<NameChange>,
    /// The permission bits of each directory, by inode. A regular file keeps them in its backing file on
    /// disk.
    modes: BTreeMap<u64, u32>,
    /// The number of the kernel's references to each inode.
    references: BTreeMap<u64, u64>,
    next: u64,
}

impl Default for Names {
    fn default() -> Self {
        let tree = Tree::from([(ROOT, Directory::new())]);
        Self {
            current: tree.clone(),
            durable: tree,
            pending: Vec::new(),
            modes: BTreeMap::from([(ROOT, 0o755)]),
            references: BTreeMap::new(),
            next: ROOT + 1,
        }
    }
}

impl Names {
    /// Returns an inode for a new file or directory.
    pub(super) fn next_inode(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    pub(super) fn find(&self, parent: u64, name: &OsStr) -> Option<u64> {
        self.current.get(&parent)?.get(name).copied()
    }

    /// Returns the permissions of a directory, or `None` for a file.
    pub(super) fn directory_mode(&self, inode: u64) -> Option<u32> {
        self.modes.get(&inode).copied()
    }

    pub(super) fn set_directory_mode(&mut self, inode: u64, mode: u32) {
        self.modes.insert(inode, mode);
    }

    pub(super) fn list(&self, inode: u64) -> Option<&Directory> {
        self.current.get(&inode)
    }

    /// Renames an inode. Without `from` the directory entry is created, and without `to` it is
    /// removed.
    pub(super) fn change(&mut self, from: Option<Name<'_>>, to: Option<Name<'_>>, inode: u64) {
        let [from, to] = [from, to].map(|it| it.map(|(parent, name)| (parent, name.to_owned())));
        let change = NameChange { from, to, inode };
        change.apply(&mut self.current);
        self.pending.push(change);
    }

    /// Creates an empty directory that no directory entry refers to yet.
    pub(super) fn make_directory(&mut self, inode: u64, mode: u32) {
        self.current.insert(inode, Directory::new());
        self.durable.insert(inode, Directory::new());
        self.modes.insert(inode, mode);
    }

    /// Makes the changes in a directory durable.
    pub(super) fn synced(&mut self, directory: u64) {
        let mut touched = BTreeSet::from([directory]);
        let mut is_durable = vec![false; self.pending.len()];
        for (change, is_durable) in self.pending.iter().zip(&mut is_durable).rev() {
            if change.parents().any(|parent| touched.contains(&parent)) {
                touched.extend(change.parents());
                *is_durable = true;
            }
        }
        let pending = std::mem::take(&mut self.pending);
        for (change, is_durable) in pending.into_iter().zip(is_durable) {
            if is_durable {
                change.apply(&mut self.durable);
            } else {
                self.pending.push(change);
            }
        }
    }

    /// Makes all changes durable, as a commit of the journal does.
    pub(super) fn all_synced(&mut self) {
        self.pending.clear();
        self.durable = self.current.clone();
    }

    /// Undoes unsynced changes at random and returns their number.
    pub(super) fn lose(&mut self, rng: &mut Rng, keeps: Keeps) -> u64 {
        let pending = std::mem::take(&mut self.pending);
        // Simulate either a journaling file system, which keeps all changes up to some point, or
        // the worst case of POSIX, in which any subset survives.
        let is_ordered = rng.chance(50);
        let cut = rng.below(pending.len() as u64 + 1);
        let mut lost = 0;
        for (place, change) in pending.iter().enumerate() {
            let stays = match keeps {
                Keeps::Nothing => false,
                Keeps::Everything => true,
                Keeps::Percent(_) if is_ordered => (place as u64) < cut,
                Keeps::Percent(percent) => rng.chance(percent),
            };
            lost += u64::from(!stays || !change.apply(&mut self.durable));
        }
        self.current = self.durable.clone();
        self.references.clear();
        lost
    }

    /// Counts a new reference that the kernel holds to an inode.
    pub(super) fn add_reference(&mut self, inode: u64) {
        *self.references.entry(inode).or_default() += 1;
    }

    pub(super) fn forget(&mut self, inode: u64, count: u64) {
        if let Some(references) = self.references.get_mut(&inode) {
            *references = references.saturating_sub(count);
            if *references == 0 {
                self.references.remove(&inode);
            }
        }
    }

    /// Returns all inodes that are linked in a directory, could be linked again after a power loss,
    /// or are open.
    pub(super) fn in_use(&self) -> BTreeSet<u64> {
        let pending = self.pending.iter().map(|change| change.inode);
        let roots = pending.chain(self.references.keys().copied()).chain([ROOT]);
        let mut found: BTreeSet<u64> = roots.collect();
        let mut left: Vec<u64> = found.iter().copied().collect();
        while let Some(inode) = left.pop() {
            let trees = [&self.current, &self.durable].into_iter();
            for below in trees.filter_map(|tree| tree.get(&inode)) {
                let new = below.values().filter(|inode| found.insert(**inode));
                left.extend(new);
            }
        }
        found
    }

    /// Drops directories that are not in use.
    pub(super) fn retain_directories(&mut self, in_use: &BTreeSet<u64>) {
        for tree in [&mut self.current, &mut self.durable] {
            tree.retain(|inode, _| in_use.contains(inode));
        }
        self.modes.retain(|inode, _| in_use.contains(inode));
    }
}
