//! Model of the commands about the cluster itself: the node table, and the start of a restored cluster.

use super::{Model, Seen, Verdict};
use mortarmq_shard::command::EndMember;
use mortarmq_shard::{NodeTable, Outcome, Refusal};
use mortarmq_types::{PathId, TopicIncarnation};

impl Model {
    pub(super) fn set_nodes(&mut self, table: &NodeTable, seen: &Seen<'_>) -> Verdict {
        if table.version != self.nodes.version {
            return seen.expect(&Outcome::Refused(Refusal::NodeTableVersion));
        }
        self.nodes = NodeTable { version: self.commit_index, rows: table.rows.clone() };
        seen.expect(&Outcome::Changed)
    }

    /// Every member leaves, and no id that the original cluster may have assigned since is used again.
    pub(super) fn restored(&mut self, seen: &Seen<'_>) -> Verdict {
        self.nodes = NodeTable::default();
        self.last_delivery += 1 << 32;
        self.paths.values_mut().for_each(|path| path.owners.last_epoch += 1 << 32);
        self.last_topic = TopicIncarnation::new(self.last_topic.get() + (1 << 32));
        self.last_path = PathId::new(self.last_path.get() + (1 << 32));
        let members = self.paths.iter().flat_map(|(id, path)| path.members.keys().map(|member| (*id, *member)));
        for (path, member) in members.collect::<Vec<_>>() {
            self.end_member(&EndMember { path, member, lost: false }, seen)?;
        }
        seen.expect(&Outcome::Done)
    }
}
