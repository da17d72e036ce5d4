//! The state of the in-memory disk after a power loss or a process kill.
//!
//! A power loss preserves all synced data and any subset of the rest. Each name change (a rename is atomic) and each sector
//! of each write is kept or dropped independently. A file that grew may have any intermediate length, with zeros where no
//! write arrived. Surviving changes take effect in the order in which they were issued.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use mortarmq_util::Rng;
use xxhash_rust::xxh3::Xxh3;

use super::super::contents::{ContentOutcomes, FileContents};
use super::{Directory, MemoryDisk, NameChange, Node, State, is_root, lock};

impl MemoryDisk {
    /// Returns the disk after a power loss. The same seed gives the same result.
    #[must_use]
    pub fn after_power_loss(&self, seed: u64) -> Self {
        let state = self.lock();
        let mut random = Rng::new(seed);
        let mut found = State::default();
        let mut unvisited = roots();
        while let Some(path) = unvisited.pop() {
            let names = state.directories.get(&path).map(|dir| dir.survivors(&mut random)).unwrap_or_default();
            unvisited.extend(children(&path, &names));
            let survivor = |image: &Mutex<FileContents>| lock(image).survivor(&mut random);
            found.directories.insert(path, Directory::found(&names, survivor));
        }
        Self { state: Arc::new(Mutex::new(found)) }
    }

    /// Returns every distinct disk that a power loss may leave, or `None` if there are more than `limit`.
    #[must_use]
    pub fn power_loss_outcomes(&self, limit: usize) -> Option<PowerLossOutcomes> {
        let state = self.lock();
        let trees = state.surviving_trees(limit)?;
        let mut files = BTreeMap::new();
        let mut left = 0_usize;
        let mut counted = Vec::new();
        for tree in trees {
            let mut count = 1_usize;
            for image in tree.values().flat_map(|names| names.values()).filter_map(Node::file) {
                let outcomes = match files.get(&address(image)) {
                    Some(outcomes) => outcomes,
                    None => files.entry(address(image)).or_insert(lock(image).outcomes(limit)?),
                };
                count = count.checked_mul(outcomes.count())?;
            }
            left = left.checked_add(count)?;
            counted.push((tree, count));
        }
        (left <= limit).then_some(PowerLossOutcomes { trees: counted, files, position: 0, left })
    }

    /// Returns every disk that a power loss may leave if there are at most `limit`, or else one disk per seed. The flag is true
    /// if the result is exhaustive.
    pub fn power_losses(&self, limit: usize, seeds: Range<u64>) -> (bool, Box<dyn Iterator<Item = Self> + '_>) {
        match self.power_loss_outcomes(limit) {
            Some(outcomes) => (true, Box::new(outcomes)),
            None => (false, Box::new(seeds.map(|seed| self.after_power_loss(seed)))),
        }
    }

    /// The disk as a new process finds it after the old one was killed: everything written is there, and what was not
    /// synced may still be lost to a later power loss.
    #[must_use]
    pub fn after_process_kill(&self) -> Self {
        let state = self.lock();
        let mut copies: BTreeMap<usize, Arc<Mutex<FileContents>>> = BTreeMap::new();
        let mut copy = |node: &Node| match node {
            Node::Directory => Node::Directory,
            Node::File(image) => {
                let copied =
                    copies.entry(address(image)).or_insert_with(|| Arc::new(Mutex::new(lock(image).as_seen())));
                Node::File(copied.clone())
            }
        };
        let mut found = State::default();
        for (path, directory) in &state.directories {
            let mut copy_all =
                |names: &Names| names.iter().map(|(name, node)| (name.clone(), copy(node))).collect::<Names>();
            let (synced, current) = (copy_all(&directory.synced), copy_all(&directory.current));
            let pending = directory.pending.iter().map(|change| change.copied(&mut copy)).collect();
            found.directories.insert(path.clone(), Directory { synced, current, pending, caught: None });
        }
        Self { state: Arc::new(Mutex::new(found)) }
    }

    /// A hash of all visible names and bytes. Disks with the same digest recover identically.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let state = self.lock();
        let mut hash = Xxh3::new();
        let mut unvisited = roots();
        while let Some(path) = unvisited.pop() {
            let Some(directory) = state.directories.get(&path) else { continue };
            unvisited.extend(children(&path, &directory.current));
            for (name, node) in &directory.current {
                hash.update(path.join(name).to_string_lossy().as_bytes());
                let Node::File(image) = node else { continue };
                let image = lock(image);
                hash.update(&(image.current().len() as u64).to_le_bytes());
                hash.update(image.current());
            }
        }
        hash.digest()
    }
}

type Names = BTreeMap<String, Node>;

/// The names that survived, by directory.
type Tree = BTreeMap<PathBuf, Names>;

/// An iterator over every disk that a power loss may leave.
pub struct PowerLossOutcomes {
    /// The possible directory trees, each with the number of disks that have it.
    trees: Vec<(Tree, usize)>,
    /// The possible states of each file, keyed by the address of its contents.
    files: BTreeMap<usize, ContentOutcomes>,
    /// The next disk, within the last of the trees.
    position: usize,
    left: usize,
}

impl Iterator for PowerLossOutcomes {
    type Item = MemoryDisk;

    fn next(&mut self) -> Option<MemoryDisk> {
        let (tree, count) = self.trees.last()?;
        let mut choice = self.position;
        let mut found = State::default();
        for (path, names) in tree {
            let survivor = |image: &Mutex<FileContents>| {
                let outcomes = &self.files[&address(image)];
                let survivor = outcomes.nth(choice % outcomes.count());
                choice /= outcomes.count();
                survivor
            };
            found.directories.insert(path.clone(), Directory::found(names, survivor));
        }
        self.left -= 1;
        self.position += 1;
        if self.position == *count {
            self.position = 0;
            self.trees.pop();
        }
        Some(MemoryDisk { state: Arc::new(Mutex::new(found)) })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for PowerLossOutcomes {}

impl State {
    /// Returns every distinct directory tree that may survive, or `None` if there are more than `limit`.
    fn surviving_trees(&self, limit: usize) -> Option<Vec<Tree>> {
        let mut complete = Vec::new();
        let mut begun = vec![(Tree::new(), roots())];
        while let Some((tree, mut unvisited)) = begun.pop() {
            let Some(path) = unvisited.pop() else {
                complete.push(tree);
                continue;
            };
            let variants = match self.directories.get(&path) {
                Some(directory) => directory.all_survivors(limit)?,
                None => vec![Names::new()],
            };
            for names in variants {
                let (mut tree, mut unvisited) = (tree.clone(), unvisited.clone());
                unvisited.extend(children(&path, &names));
                tree.insert(path.clone(), names);
                begun.push((tree, unvisited));
            }
            if begun.len() + complete.len() > limit {
                return None;
            }
        }
        Some(complete)
    }
}

impl Directory {
    /// A directory with these names, all durable, and the surviving contents of each file.
    fn found(names: &Names, mut survivor: impl FnMut(&Mutex<FileContents>) -> FileContents) -> Self {
        let survive = |(name, node): (&String, &Node)| {
            let node = match node {
                Node::File(image) => Node::File(Arc::new(Mutex::new(survivor(image)))),
                Node::Directory => Node::Directory,
            };
            (name.clone(), node)
        };
        let names: Names = names.iter().map(survive).collect();
        Self { synced: names.clone(), current: names, ..Self::default() }
    }

    /// Changes that may be lost.
    fn unsynced(&self) -> impl Iterator<Item = &NameChange> {
        self.pending.iter().chain(&self.caught)
    }

    fn survivors(&self, random: &mut Rng) -> Names {
        let mut names = self.synced.clone();
        for change in self.unsynced() {
            if random.coin() {
                change.apply(&mut names);
            }
        }
        names
    }

    /// Returns the distinct results of every subset of the changes, or `None` if there are more than `limit`.
    fn all_survivors(&self, limit: usize) -> Option<Vec<Names>> {
        let mut all = vec![self.synced.clone()];
        for change in self.unsynced() {
            let mut seen: BTreeSet<_> = all.iter().map(identity).collect();
            for names in all.clone() {
                let mut changed = names;
                change.apply(&mut changed);
                if seen.insert(identity(&changed)) {
                    all.push(changed);
                }
            }
            if all.len() > limit {
                return None;
            }
        }
        Some(all)
    }
}

impl Node {
    fn file(&self) -> Option<&Arc<Mutex<FileContents>>> {
        match self {
            Self::File(image) => Some(image),
            Self::Directory => None,
        }
    }
}

/// A key for comparing sets of names: each name with the address of its file, or 0 for a directory.
fn identity(names: &Names) -> Vec<(String, usize)> {
    let leads_to = |node: &Node| node.file().map_or(0, |image| address(image));
    names.iter().map(|(name, node)| (name.clone(), leads_to(node))).collect()
}

fn address(image: &Mutex<FileContents>) -> usize {
    std::ptr::from_ref(image).addr()
}

/// Relative and absolute paths have a root each.
fn roots() -> Vec<PathBuf> {
    let roots = vec![PathBuf::new(), PathBuf::from("/")];
    debug_assert!(roots.iter().all(|root| is_root(root)));
    roots
}

/// The directories among these names.
fn children(path: &std::path::Path, names: &Names) -> Vec<PathBuf> {
    let is_directory = |node: &Node| node.file().is_none();
    names.iter().filter(|(_, node)| is_directory(node)).map(|(name, _)| path.join(name)).collect()
}
