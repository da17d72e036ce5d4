//! Faults beyond a cluster's fault model: a majority loses its data at once, or a node gets another node's disk. The remaining
//! data must not be used: each affected node refuses with a specific error, and if a majority is affected there is no leader
//! (failure rules 3, 4 and 10). A record that is corrupt on every node is held and counted as unreadable.
//!
//! The disks are then restored, and the run continues and is checked as a whole: a refusal must cost nothing but time.

use std::path::PathBuf;

use mortarmq_storage::MemoryDisk;

use super::damage::{Damage, files_of};
use crate::plan::{FaultKind, Part};
use crate::world::World;
use crate::world::event::{Event, Healed};

impl World {
    /// Stops all nodes. Of a majority starting at `first`, `wiped` restart with an empty disk and the rest with a corrupt one.
    pub(crate) fn ruin(&mut self, first: usize, wiped: u64, ms: u64) {
        if !self.is_sound() {
            return;
        }
        self.tally.count_refusal(FaultKind::Ruin { wiped, ms });
        let nodes = self.in_use();
        nodes.iter().for_each(|node| self.restart(*node));
        for place in 0..=nodes.len() / 2 {
            let node = nodes[(first + place) % nodes.len()];
            let machine = &mut self.nodes[node];
            machine.disk_before_ruin = Some(machine.disk.after_process_kill());
            if (place as u64) < wiped {
                (machine.disk, machine.is_wiped) = (MemoryDisk::new(), true);
            } else {
                rot_beginning(&machine.disk);
            }
        }
        self.at(self.now_us + ms * 1000, Event::Heal { node: first, what: Healed::Ruin });
    }

    /// Whether a majority has lost its data.
    pub(crate) fn is_ruined(&self) -> bool {
        self.nodes.iter().any(|machine| machine.disk_before_ruin.is_some())
    }

    /// Restores the original disks.
    pub(crate) fn end_ruin(&mut self) {
        for node in 0..self.nodes.len() {
            let Some(disk) = self.nodes[node].disk_before_ruin.take() else { continue };
            if self.nodes[node].process.as_ref().is_some_and(|process| !process.node.is_rejoining()) {
                self.fail(format!("P1, P11: node {} lost its data but is not rebuilding from peers", node + 1));
            }
            self.restart(node);
            let machine = &mut self.nodes[node];
            (machine.disk, machine.is_wiped) = (disk, false);
            self.at(self.now_us + 1000, Event::Start { node });
        }
        self.tally.reach("no leader after majority data loss");
    }

    /// Corrupts a dead letter on every node after the workload ends and before its consumer connects. Any other message could be
    /// dead-lettered in the meantime and lose its value permanently.
    pub(crate) fn ruin_record(&mut self) {
        let ms = self.settings.ruined_record_ms;
        if ms == 0 || !self.has_peers() || self.operator.waits() || !self.is_sound() {
            return;
        }
        let Some(segment) = self.segment_of_letters() else { return };
        for machine in self.nodes.iter_mut().filter(|machine| !machine.is_spare) {
            machine.damages.extend(Damage::of_last_record(&machine.disk, &segment));
        }
        self.ruined_dir = segment.parent().map(PathBuf::from);
        self.trace.note(self.now_us, "rot everywhere", &[]);
        self.trace.explain(|| segment.display().to_string());
        let node = self.loss.below(self.nodes.len() as u64) as usize;
        let node = self.next_in_use(node);
        self.at(self.now_us + ms * 1000, Event::Heal { node, what: Healed::RuinedRecord });
    }

    /// Restores the record on one node, as if from a backup. The other nodes must repair from that copy.
    pub(crate) fn end_ruined_record(&mut self, node: usize) {
        if self.main_node().is_some_and(|leader| leader.gauges().unreadable > 0) {
            self.tally.reach("record corrupt on all nodes, held");
        }
        let machine = &self.nodes[node];
        machine.damages.last().inspect(|damage| _ = damage.mend(&machine.disk));
    }

    /// Returns a dead-letter segment that is identical on all nodes, provided that no redrive is in progress.
    fn segment_of_letters(&self) -> Option<PathBuf> {
        let state = self.main_node()?.shard().state();
        let mut partitions = state.groups.values().flat_map(|path| path.partitions.made());
        if partitions.any(|(_, partition)| partition.sources().next().is_some()) {
            return None;
        }
        let (letters, _) = state.topics.iter().find(|(_, topic)| topic.name.starts_with("$dlq."))?;
        let disk = &self.nodes[self.next_in_use(0)].disk;
        let is_of_letters = |file: &PathBuf| file.iter().any(|name| *name == *letters.to_hex());
        let segment = files_of(disk, Part::Segment).into_iter().rfind(is_of_letters)?;
        let bytes = disk.contents(&segment).ok();
        self.nodes
            .iter()
            .all(|machine| machine.is_spare || machine.disk.contents(&segment).ok() == bytes)
            .then_some(segment)
    }

    /// Starts a node with a copy of the next node's disk, then restores its own disk.
    pub(crate) fn swap(&mut self, node: usize) {
        if !self.is_sound() {
            return;
        }
        self.tally.count_refusal(FaultKind::Swap);
        self.restart(node);
        let owner = self.next_in_use(node + 1);
        let foreign = self.nodes[owner].disk.after_process_kill();
        let own = std::mem::replace(&mut self.nodes[node].disk, foreign.clone());
        let (before, refusal) = (foreign.digest(), self.recover(node).err());
        self.nodes[node].disk = own;
        let names_owner = refusal.as_ref().is_some_and(|text| text.contains(&format!("belongs to node {owner} ")));
        if !names_owner || foreign.digest() != before {
            self.fail(format!(
                "failure rule 10: node {} did not reject another node's disk unmodified: {refusal:?}",
                node + 1
            ));
        }
        self.tally.reach("another node's disk rejected");
    }

    /// Whether all nodes are running voters with healthy disks, so that any refusal is due to this fault.
    pub(super) fn is_sound(&self) -> bool {
        let is_well = |(node, machine): (usize, &crate::world::Machine)| {
            let has_log =
                machine.process.as_ref().is_some_and(|process| process.node.position().commit_index.get() > 0);
            machine.is_spare || (has_log && !machine.is_full && machine.fetches_in.is_none() && self.may_rot(node))
        };
        self.nodes.iter().enumerate().all(is_well) && self.all_vote()
    }
}

/// Whether the error of a refused start names a checkpoint or journal file.
pub(crate) fn names_a_file(disk: &MemoryDisk, error: &str) -> bool {
    let mut files = [Part::Checkpoint, Part::Journal].into_iter().flat_map(|part| files_of(disk, part));
    files.any(|file| error.contains(&*file.to_string_lossy()))
}

/// Flips a bit in the first data that recovery reads: the checkpoint or, without one, the first journal batch.
fn rot_beginning(disk: &MemoryDisk) {
    let checkpoint = files_of(disk, Part::Checkpoint).pop().map(|file| (file, IN_CHECKPOINT_HEADER));
    let journal = files_of(disk, Part::Journal).into_iter().next().map(|file| (file, IN_FIRST_BATCH));
    let (file, offset) = checkpoint.or(journal).expect("a node that has applied entries has a journal");
    disk.flip_bit(&file, offset, 0).expect("the file is longer than the offset");
}

/// An offset after the magic and version.
const IN_CHECKPOINT_HEADER: u64 = 20;
/// An offset in the first block after the file header.
const IN_FIRST_BATCH: u64 = 4096 + 100;
