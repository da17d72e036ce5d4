//! Model of schedules: one message per occurrence, changes only by their creator or a manager, and no message that a publish
//! could not store.

use mortarmq_shard::command::{Editor, Occurrence, RecurringAction, RecurringCommand};
use mortarmq_shard::recurring::{Definition, LastMessage, Recurring, RecurringError, Validation};
use mortarmq_shard::{Outcome, Refusal, Setting};
use mortarmq_types::{CommitIndex, TopicIncarnation};

use super::{Model, Seen, Verdict, allowed};

impl Model {
    pub(super) fn run_recurring(&mut self, command: &RecurringCommand, seen: &Seen<'_>) -> Verdict {
        let active = self.defaults().apply_version;
        if active < 3 {
            return seen.expect(&Outcome::Refused(Refusal::ApplyVersion { needed: 3, active }));
        }
        let Some(topic) = self.topics.get_mut(&command.topic) else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownTopic));
        };

        let current_version = topic.schema_version();
        let (case, outcome) = match (&command.action, topic.schedules.get_mut(&command.name)) {
            (RecurringAction::Set { .. }, _) => return self.set_schedule(command, seen),
            (
                RecurringAction::Retime { .. }
                | RecurringAction::Reset { .. }
                | RecurringAction::Pause(_)
                | RecurringAction::Resume { .. },
                _,
            ) => {
                unreachable!("these histories end at apply version 3")
            }
            (_, None) => ("unknown schedule", refused(RecurringError::Unknown(command.name.clone()))),
            (RecurringAction::Delete(editor), Some(stored)) if may_change(editor, stored) => {
                topic.schedules.remove(&command.name);
                ("schedule deleted", Outcome::Changed)
            }
            (RecurringAction::Delete(_), Some(_)) => ("schedule of another", refused(RecurringError::NotOwner)),
            (RecurringAction::Validate(revision, result), Some(stored))
                if *revision == stored.turn.revision && result.schema_version == current_version =>
            {
                stored.validation = *result;
                ("schedule validated", Outcome::Changed)
            }
            (RecurringAction::Publish(it), Some(stored))
                if it.expected == stored.turn && stored.validation.is_valid && it.at < it.next_at =>
            {
                return self.publish_occurrence(command, it, seen);
            }
            (RecurringAction::Validate(..), Some(_)) => ("validation outdated", refused(RecurringError::Outdated)),
            (RecurringAction::Publish(_), Some(_)) => ("occurrence outdated", refused(RecurringError::Outdated)),
        };
        self.reach(case);
        seen.expect(&outcome)
    }

    fn set_schedule(&mut self, command: &RecurringCommand, seen: &Seen<'_>) -> Verdict {
        let RecurringAction::Set { editor, definition, schema_version, first_at } = &command.action else {
            unreachable!("the caller matched it")
        };
        if !self.accepts(command.topic, definition, *schema_version) {
            allowed!(matches!(seen.outcome, Outcome::Refused(_)), "the topic does not accept this message");
            return Ok(());
        }

        let topic = self.topics.get_mut(&command.topic).expect("the caller found it");
        let existed = topic.schedules.contains_key(&command.name);
        let new = Recurring {
            topic: topic.name.clone(),
            name: command.name.clone(),
            owner: editor.name.clone(),
            ..Recurring::default()
        };
        let stored = topic.schedules.entry(command.name.clone()).or_insert(new);

        let is_identical = stored.definition == *definition;
        if !is_identical {
            if !may_change(editor, stored) {
                return seen.expect(&refused(RecurringError::NotOwner));
            }
            if stored.definition.timing != definition.timing {
                if stored.last.is_some_and(|last| last.at >= *first_at) {
                    return seen.expect(&refused(RecurringError::Outdated));
                }
                stored.turn.at = *first_at;
            }

            stored.definition = definition.clone();
            stored.turn.revision = CommitIndex::new(self.commit_index);
            stored.updated_at = self.wall;
        }

        stored.validation = Validation { schema_version: *schema_version, is_valid: true };
        self.reach(if is_identical { "identical schedule" } else { "schedule set" });
        seen.expect(&Outcome::RecurringSet { existed })
    }

    fn accepts(&self, id: TopicIncarnation, message: &Definition, schema_version: u32) -> bool {
        let topic = &self.topics[&id];
        !topic.holds_dead_letters()
            && self.link_to(id).is_none_or(|link| link.delay_ms == 0)
            && message.partition.is_none_or(|partition| partition.index() < topic.partitions.len())
            && message.value.len() as u64 <= topic.settings.get(Setting::MaxMessageBytes)
            && schema_version == topic.schema_version()
    }

    fn publish_occurrence(&mut self, command: &RecurringCommand, occurrence: &Occurrence, seen: &Seen<'_>) -> Verdict {
        self.publish(&occurrence.publish().ok_or("the publish does not decode")?, seen)?;
        let Outcome::Published(published) = seen.outcome else {
            self.reach("occurrence refused");
            return Ok(());
        };

        let topic = self.topics.get_mut(&command.topic).expect("the caller found it");
        let stored = topic.schedules.get_mut(&command.name).expect("the caller found it");
        stored.turn.at = occurrence.next_at;
        stored.last = Some(LastMessage { at: occurrence.at, partition: published.partition, seq: published.seq });
        stored.published += 1;
        stored.missed += occurrence.missed;

        self.reach("occurrence published");
        Ok(())
    }
}

fn may_change(editor: &Editor, stored: &Recurring) -> bool {
    editor.is_manager || editor.name == stored.owner
}

fn refused(error: RecurringError) -> Outcome {
    Outcome::Refused(error.into())
}
