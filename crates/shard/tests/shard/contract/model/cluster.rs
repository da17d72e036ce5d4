//! Model of the commands about the cluster itself: the node table, and the start of a restored cluster.

use super::{Model, Seen, Verdict, allowed};
use mortarmq_shard::command::EndMember;
use mortarmq_shard::{NodeTable, Outcome, Refusal, State};
use mortarmq_types::{GroupId, TopicIncarnation};

impl Model {
    /// Continues in another shard, whose state was `before`. If it has adopted anything, its counters must be past the model's.
    pub(crate) fn follow_move(&mut self, before: &State, after: &State, has_adopted: bool) -> Verdict {
        let commit_index = after.commit_index.get();
        allowed!(!has_adopted || commit_index >= self.commit_index, "P10: commit index {commit_index} after a move");
        self.commit_index = commit_index;
        self.last_group_id = before.last_group_id;

        let (last_delivery, last_topic) =
            if has_adopted { (self.last_delivery, self.last_topic) } else { Default::default() };
        self.last_delivery = last_delivery.max(before.last_delivery.get());
        self.last_topic = last_topic.max(before.last_topic);

        // An image has no index entries.
        for messages in self.topics.values_mut().flat_map(|topic| &mut topic.partitions) {
            messages.known_from = messages.last() + 1;
        }
        Ok(())
    }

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
        self.groups.values_mut().for_each(|group| group.owners.last_epoch += 1 << 32);
        self.last_topic = TopicIncarnation::new(self.last_topic.get() + (1 << 32));
        self.last_group_id = GroupId::new(self.last_group_id.get() + (1 << 32));
        let members = self.groups.iter().flat_map(|(id, group)| group.members.keys().map(|member| (*id, *member)));
        for (group, member) in members.collect::<Vec<_>>() {
            self.end_member(&EndMember { group, member, lost: false }, seen)?;
        }
        seen.expect(&Outcome::Done)
    }
}
