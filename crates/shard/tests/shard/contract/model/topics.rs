//! Model of topic creation and deletion.

use super::priority::partitions_refusal;
use super::{Model, Seen, Topic, Verdict, allowed};
use mortarmq_shard::command::{CreateTopic, OwnerAction, OwnerCommand};
use mortarmq_shard::names::NameError;
use mortarmq_shard::{Outcome, Preset, Refusal};
use mortarmq_types::TopicIncarnation;

impl Model {
    pub(super) fn create_topic(&mut self, create: &CreateTopic, seen: &Seen<'_>) -> Verdict {
        if let Some(refusal) = self.name_refusal(&create.name) {
            return seen.expect(&Outcome::Refused(refusal));
        }
        let found = self.topic_named(&create.name);
        let differs =
            |topic: &Topic| create.settings.values.iter().any(|(it, value)| topic.settings.get(*it) != *value);
        if found.is_some_and(|id| differs(&self.topics[&id])) {
            allowed!(
                matches!(seen.outcome, Outcome::Refused(Refusal::TopicMismatch { .. })),
                "its settings are others"
            );
            return Ok(());
        }
        let existed = found.is_some();
        let settings = self.defaults().new_topic(Preset::Standard, &create.settings);
        if let Some(refusal) = partitions_refusal(&settings, &create.settings) {
            return seen.expect(&Outcome::Refused(refusal));
        }
        let id = found.unwrap_or_else(|| self.add_topic(Topic::new(create.name.clone(), settings)));
        let partitions = u16::try_from(self.topics[&id].partitions.len()).expect("small");
        seen.expect(&Outcome::TopicDeclared { topic: id, partitions, existed })
    }

    pub(super) fn run_as_owner(&mut self, command: &OwnerCommand, seen: &Seen<'_>) -> Verdict {
        let active = self.defaults().apply_version;
        if active < 3 {
            return seen.expect(&Outcome::Refused(Refusal::ApplyVersion { needed: 3, active }));
        }

        let owner = (!command.owner.is_empty()).then(|| command.owner.clone());
        match &command.action {
            OwnerAction::Create(create) => {
                let next = self.last_topic.next();
                self.create_topic(create, seen)?;

                if let Some(topic) = self.topics.get_mut(&next) {
                    topic.owner = owner;
                    self.reach("topic declared by an owner");
                }
                Ok(())
            }
            OwnerAction::Delete(name) => {
                let source = self.topic_named(name).and(self.topic_named(name.trim_start_matches("$dlq.")));
                if source.is_some_and(|id| self.topics[&id].owner != owner) {
                    self.reach("deletion by another owner");
                    return seen.expect(&Outcome::Refused(Refusal::NotOwner));
                }

                self.delete_topic(name, seen)
            }
            OwnerAction::Transfer(id) => match self.topics.get_mut(id) {
                None => seen.expect(&Outcome::Refused(Refusal::UnknownTopic)),
                Some(topic) if topic.holds_dead_letters() => seen.expect(&Outcome::Refused(Refusal::DeadLetterTopic)),
                Some(topic) => {
                    topic.owner = owner;
                    self.reach("topic transferred");
                    seen.expect(&Outcome::Changed)
                }
            },
        }
    }

    /// Why no command may create a topic with this name.
    pub(super) fn name_refusal(&self, name: &str) -> Option<Refusal> {
        if name.is_empty() || name.starts_with('$') {
            return Some(Refusal::Name(if name.is_empty() { NameError::Empty } else { NameError::Reserved }));
        }
        let alike = self.topics.values().find(|topic| topic.name != name && topic.name.eq_ignore_ascii_case(name));
        alike.map(|topic| Refusal::NameCase { existing: topic.name.clone() })
    }

    pub(crate) fn topic_named(&self, name: &str) -> Option<TopicIncarnation> {
        self.topics.iter().find(|(_, topic)| topic.name == name).map(|(id, _)| *id)
    }

    pub(super) fn delete_topic(&mut self, name: &str, seen: &Seen<'_>) -> Verdict {
        match self.topic_named(name) {
            Some(id) => self.delete_incarnation(id, seen),
            None => seen.expect(&Outcome::TopicDeleted { topic: None }),
        }
    }

    pub(super) fn delete_incarnation(&mut self, id: TopicIncarnation, seen: &Seen<'_>) -> Verdict {
        let Some(topic) = self.topics.get(&id) else {
            if self.deleted.get(&id).is_some_and(|name| self.topic_named(name).is_some()) {
                self.reach("late deletion of a topic whose name is reused");
            }
            return seen.expect(&Outcome::TopicDeleted { topic: None });
        };
        if topic.holds_dead_letters() {
            return seen.expect(&Outcome::Refused(Refusal::DeadLetterTopic));
        }
        let dead_letters = self.topic_named(&format!("$dlq.{}", topic.name));
        if !topic.schemas.is_empty() {
            self.reach("deletion of a topic with a schema");
        }
        self.unlink(id);
        self.unbind_topic(id);
        for gone in [Some(id), dead_letters].into_iter().flatten() {
            self.remove_topic(gone);
        }
        seen.expect(&Outcome::TopicDeleted { topic: Some(id) })
    }

    fn remove_topic(&mut self, id: TopicIncarnation) {
        let leases = |group: &super::Group| group.partitions.iter().any(|part| part.leases().next().is_some());
        if self.groups.values().any(|group| group.topic == id && leases(group)) {
            self.reach("deletion while leased");
        }
        self.groups.retain(|_, group| group.topic != id);
        self.deleted.extend(self.topics.remove(&id).map(|topic| (id, topic.name)));
    }
}
