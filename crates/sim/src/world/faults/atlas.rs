//! The fault atlas: limits where a cluster's disks may be corrupted, so that all data stays intact on a majority of nodes.
//!
//! A node may lose any data while all other nodes have everything. Records, index entries and ledger history may be corrupted on
//! every node at once, provided that no file is corrupt on two nodes and all nodes are still writing.
//!
//! # Source
//! P1, failure rule 3; docs/internals/simulator.md.

use std::path::Path;

use mortarmq_storage::Repairing;

use super::DATA_DIR;
use super::damage::Damage;
use crate::world::World;

impl World {
    /// Whether any of the node's data may be corrupted. All other nodes must have complete, intact copies.
    pub(crate) fn may_rot(&self, node: usize) -> bool {
        self.are_others_members(node) && self.damages_beside(node).next().is_none()
    }

    /// Whether this damage leaves a majority of intact copies of all data.
    pub(crate) fn is_within_budget(&self, node: usize, damage: &Damage) -> bool {
        // A segment and its index are repaired as one.
        let is_apart = |other: &Damage| other.path().with_extension("") != damage.path().with_extension("");
        // A node whose writer is waiting for a repair cannot supply a copy of any newer data.
        let waits =
            |place: usize| self.nodes[place].process.as_ref().is_some_and(|process| process.segments.has_backlog());
        let may_join = damage.is_range() && !(0..self.nodes.len()).any(|place| place != node && waits(place));
        self.damages_beside(node).all(|other| may_join && other.is_range() && is_apart(other))
    }

    /// Whether no other node is rebuilding. Otherwise, corrupting this node's journal would lose two disks at once.
    pub(crate) fn are_others_members(&self, node: usize) -> bool {
        // A cluster that has been resized may be too small to repair anything.
        let is_enough = !self.has_peers() || (self.in_use().len() >= 3 && !self.resizer.is_changing);
        let is_whole = is_enough && self.nodes.iter().all(|machine| machine.counts);
        is_whole && (0..self.nodes.len()).all(|place| place == node || !self.is_rebuilding(place))
    }

    /// Whether a node has set its data aside.
    pub(crate) fn is_rebuilding(&self, node: usize) -> bool {
        let machine = &self.nodes[node];
        machine.process.as_ref().is_some_and(|process| process.node.is_rejoining())
            || Repairing::is_begun(&machine.disk, Path::new(DATA_DIR)).unwrap_or(true)
    }

    /// Returns the corruption present on all other nodes.
    pub(crate) fn damages_beside(&self, node: usize) -> impl Iterator<Item = &Damage> {
        let others = self.nodes.iter().enumerate().filter(move |(place, _)| *place != node);
        others.flat_map(|(_, machine)| machine.damages.iter().filter(|damage| damage.is_there(&machine.disk)))
    }
}
