//! The faults of a script. Unlike those of a plan, most last until the script ends them, and they may exceed the guarantees.

use std::path::{Path, PathBuf};

use mortarmq_storage::MemoryDisk;

use super::Script;
use crate::plan::{Anchor, Fault, FaultKind, Part, Shape, Site, Way};
use crate::world::faults::damage::{Damage, Harm, walk};
use crate::world::net::links_of;
use crate::world::promises::Promises;

impl Script {
    /// Injects a fault as a plan does.
    pub fn strike(&mut self, node: usize, kind: FaultKind) {
        self.world.strike(node, kind);
    }

    /// Kills a node's process.
    pub fn kill(&mut self, node: usize) {
        self.strike(node, FaultKind::Kill { down_ms: DAY_MS });
    }

    /// Cuts the power of a running node.
    pub fn lose_power(&mut self, node: usize) {
        self.strike(node, FaultKind::Power { down_ms: DAY_MS, is_new_boot: true });
    }

    /// Starts a node unless it is running. A wiped node asks to be readmitted, and starts once it is.
    pub fn start(&mut self, node: usize) {
        self.world.start(node);
        self.expect_no_failure();
    }

    /// Returns the error with which a stopped node refuses to start.
    #[track_caller]
    pub fn start_error(&mut self, node: usize) -> String {
        self.world.recover(node).err().expect("the node refuses to start")
    }

    /// Installs a build that supports apply versions up to `version`, for the node's next start.
    pub fn set_apply_version(&mut self, node: usize, version: u32) {
        self.world.nodes[node].overrides.apply_version = Some(version);
    }

    /// Pauses a node's loop. Its inputs wait.
    pub fn pause(&mut self, node: usize, ms: u64) {
        self.strike(node, FaultKind::Pause { ms });
    }

    /// Cuts peer links, in addition to those that are already cut.
    pub fn cut(&mut self, shape: Shape, node: usize) {
        self.world.peers.cut(links_of(shape, node, self.world.nodes.len()));
    }

    /// Restores all peer links.
    pub fn heal(&mut self) {
        self.world.peers.heal();
    }

    /// Makes each journal write of a node take `ms` longer.
    pub fn slow_journal(&mut self, node: usize, ms: u64) {
        self.world.nodes[node].overrides.extra_sync_us = ms * 1000;
    }

    /// Stalls a node's segment writer, which also writes checkpoints, snapshots and repairs.
    pub fn stall_segments(&mut self, node: usize) {
        self.stalled.insert(node);
    }

    /// Lets all segment writers continue.
    pub fn resume_segments(&mut self) {
        self.stalled.clear();
    }

    /// Arms a fault for a disk operation, counted from 0 when the node next enters `site`.
    pub fn arm_at(&mut self, node: usize, site: Site, operation: u64, kind: FaultKind) {
        let machine = &mut self.world.nodes[node];
        let number = machine.sites.get(&site).map_or(1, |entered| entered + 1);
        machine.faults.push(Fault { node: node as u64 + 1, anchor: Anchor::Nth { site, number, operation }, kind });
    }

    /// Arms a fault for a disk operation of a stopped node, counted from 0.
    pub fn arm(&mut self, node: usize, operation: u64, kind: FaultKind) {
        self.world.nodes[node].arm(kind, operation, Site::Recovery);
    }

    /// Whether a fault still waits for its disk operation.
    #[must_use]
    pub fn is_armed(&self, node: usize) -> bool {
        let machine = &self.world.nodes[node];
        machine.armed.is_some() || !machine.faults.is_empty()
    }

    /// A node's disk. Use [`Self::damage`] to change a file.
    #[must_use]
    pub fn disk(&self, node: usize) -> &MemoryDisk {
        &self.world.nodes[node].disk
    }

    /// The files with this suffix below a subdirectory of a node's data directory, sorted.
    #[must_use]
    pub fn files(&self, node: usize, directory: &str, suffix: &str) -> Vec<PathBuf> {
        let mut files = Vec::new();
        if let Err(error) = walk(self.disk(node), &self.world.data_dir().join(directory), &mut files) {
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound, "cannot list {directory}: {error}");
        }

        files.retain(|path| path.to_string_lossy().ends_with(suffix));
        files.sort();
        files
    }

    /// Declares that a node may find a file damaged, and returns the disk on which to damage it.
    pub fn damage(&mut self, node: usize, path: &Path) -> &MemoryDisk {
        let kind = FaultKind::Rot { part: Part::Segment, way: Way::Flip, place: 0, down_ms: 0 };
        let machine = &mut self.world.nodes[node];
        machine.rotten_dirs.extend(path.parent().map(Path::to_path_buf));
        machine.damages.push(Damage { kind, path: path.to_path_buf(), harm: Harm::Scripted });
        &machine.disk
    }

    /// Declares that one copy will find its source corrupt on every node.
    pub fn allow_lost_source(&mut self) {
        for machine in &mut self.world.nodes {
            machine.overrides.lost_sources += 1;
        }
    }

    /// Declares that a node's log may conflict with the leader's.
    pub fn allow_divergence(&mut self, node: usize) {
        self.world.nodes[node].overrides.may_diverge = true;
    }

    /// Kills a node and gives it an empty disk. Returns the old one.
    pub fn wipe(&mut self, node: usize) -> MemoryDisk {
        self.kill(node);
        let old = self.disk(node).clone();
        self.world.wipe(node);
        old
    }

    /// Kills a node and gives it another disk, which its votes and acknowledgments do not bind. Returns the old one.
    pub fn replace_disk(&mut self, node: usize, disk: MemoryDisk) -> MemoryDisk {
        self.kill(node);
        let machine = &mut self.world.nodes[node];
        machine.promises = Promises::default();
        std::mem::replace(&mut machine.disk, disk)
    }
}

/// Longer than any script.
const DAY_MS: u64 = 86_400_000;
