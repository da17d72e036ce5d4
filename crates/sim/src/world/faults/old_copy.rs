//! An old copy of a cluster node's directory: the node forgets the votes and acknowledgments that it has sent since the copy.
//!
//! In general that is beyond the guarantees, because the node may elect a leader that lacks confirmed entries before anyone can
//! tell. The copy is therefore restored only at a moment when all nodes follow one leader and have applied its whole log, so that
//! nothing depends on the forgotten promises. No other node loses data until this one has caught up.

use mortarmq_node::Conflict;

use crate::plan::FaultKind;
use crate::world::World;
use crate::world::event::Event;
use crate::world::promises::Promises;

impl World {
    /// Copies the node's disk or, if there is a copy, restores it. Tries again later if the cluster is not ready for that step.
    pub(crate) fn old_copy(&mut self, node: usize, age_ms: u64, down_ms: u64) {
        if self.is_healing || self.nodes[node].is_spare {
            return;
        }
        let next = Event::OldCopy { node, age_ms, down_ms };
        if self.nodes[node].backup.is_none() && self.is_sound() {
            self.nodes[node].backup = Some(self.nodes[node].disk.after_process_kill());
            return self.at(self.now_us + age_ms * 1000, next);
        }
        let Some(log_end) = self.common_log_end().filter(|_| self.is_sound()) else {
            return self.at(self.now_us + RETRY_US, next);
        };
        let leader = self.leader();
        self.end_process(node, down_ms);
        let machine = &mut self.nodes[node];
        machine.disk = machine.backup.take().expect("a healthy cluster without a copy takes one above");
        (machine.lost_through, machine.counts) = (Some(log_end), false);
        (machine.promises, machine.former) = (Promises::default(), None);
        self.tally.fault(FaultKind::OldCopy { age_ms, down_ms });
        self.trace.note(self.now_us, "old copy", &[node as u64, log_end]);
        self.note_losses(leader);
    }

    /// Checks that only a restored node finds a conflict with the leader's log, and notes when that node has caught up.
    pub(crate) fn check_conflict(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        let Some(process) = &machine.process else { return };
        match (process.node.conflict(), machine.lost_through) {
            (None, Some(lost)) if process.node.applied_log_end() >= Some(lost) && !process.node.is_rejoining() => {
                machine.lost_through = None;
                self.tally.reach("old copy caught up");
            }
            (None, _) => {}
            (Some(Conflict::Lost { .. }), Some(_)) => _ = self.tally.reached.entry(DETECTED).or_insert(1),
            (Some(_), _) if machine.overrides.may_diverge => {}
            (Some(conflict), _) => self.fail(format!("P1: the log of node {} has a conflict: {conflict:?}", node + 1)),
        }
    }

    /// The end of the log, if every node follows the serving leader and has applied all of its entries.
    fn common_log_end(&self) -> Option<u64> {
        let leader = self.main_node()?;
        let mut nodes =
            self.in_use().into_iter().map(|node| self.nodes[node].process.as_ref().map(|process| &process.node));
        let view = |node: &mortarmq_node::Node| (node.leader(), node.applied_log_end());
        leader.applied_log_end().filter(|_| nodes.all(|node| node.map(view) == Some(view(leader))))
    }
}

/// Counted once per run, because the conflict is seen in every turn until it is resolved.
const DETECTED: &str = "old copy detected by its node";
const RETRY_US: u64 = 20_000;
