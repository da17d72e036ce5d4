//! Checks that a node never forgets what it promised its peers: its vote and the log position it acknowledged.

use mortarmq_replica::Promise;

use super::World;

/// A node's latest vote and furthest acknowledgment in its highest epoch.
#[derive(Debug, Default)]
pub(crate) struct Promises {
    vote: Option<Promise>,
    log: Option<Promise>,
}

impl Promises {
    /// Records a promise. Returns the earlier promise that it contradicts, if any.
    fn note(&mut self, promise: Promise) -> Option<Promise> {
        let epoch = self.all().map(|kept| kept.epoch()).max().unwrap_or_default();
        if promise.epoch() > epoch {
            *self = Self::default();
        } else if promise.epoch() < epoch {
            // The node sent it before the newer epoch began.
            return None;
        }
        match promise {
            Promise::Vote { .. } => self.vote.replace(promise).filter(|before| *before != promise),
            Promise::Log { log_index, .. } => {
                let is_further =
                    |before: Promise| matches!(before, Promise::Log { log_index: held, .. } if held >= log_index);
                if !self.log.is_some_and(is_further) {
                    self.log = Some(promise);
                }
                None
            }
        }
    }

    fn all(&self) -> impl Iterator<Item = Promise> {
        self.vote.into_iter().chain(self.log)
    }
}

impl World {
    /// Records a vote or acknowledgment that a node sent, and checks it against the node's earlier ones.
    pub(super) fn note_promise(&mut self, node: usize, promise: Promise) {
        if self.nodes[node].process.as_ref().is_some_and(|process| process.node.is_rejoining()) {
            self.fail(format!("P1: node {} sent {promise:?} while rebuilding its lost data", node + 1));
        }
        if let Some(before) = self.nodes[node].promises.note(promise) {
            self.fail(format!("P1: node {} sent {before:?} and then contradicted it with {promise:?}", node + 1));
        }
    }

    /// Checks that a node still honors the votes and acknowledgments of all its runs, at startup and after a rebuild.
    pub(super) fn look_at_promises(&mut self, node: usize) {
        let machine = &self.nodes[node];
        let Some(process) = &machine.process else { return };
        let forgotten = machine.promises.all().find(|promise| !process.node.honors(*promise));
        if let Some(promise) = forgotten {
            self.fail(format!("P1: node {} lost a vote or acknowledgment that it had sent: {promise:?}", node + 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use mortarmq_types::Epoch;

    use super::*;

    #[test]
    fn a_second_vote_in_one_epoch_breaks_the_first() {
        let vote = |epoch, candidate| Promise::Vote { epoch: Epoch::new(epoch), candidate };
        let mut promises = Promises::default();
        assert_eq!(promises.note(vote(3, 1)), None);
        assert_eq!(promises.note(vote(3, 1)), None, "said again");
        assert_eq!(promises.note(vote(3, 2)), Some(vote(3, 1)));
        assert_eq!(promises.note(vote(4, 1)), None, "another epoch");
    }

    #[test]
    fn the_furthest_acknowledgement_of_the_highest_epoch_is_kept() {
        let log = |epoch, log_index| Promise::Log { epoch: Epoch::new(epoch), log_index };
        let mut promises = Promises::default();
        for said in [log(2, 90), log(3, 41), log(3, 40), log(2, 95)] {
            assert_eq!(promises.note(said), None);
        }
        assert_eq!(promises.all().collect::<Vec<_>>(), [log(3, 41)]);
    }
}
