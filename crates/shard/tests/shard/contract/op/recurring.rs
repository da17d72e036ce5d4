//! Operations on schedules. Those of one batch are based on the same state, as when two leaders propose one occurrence.

use mortarmq_shard::command::{Editor, Occurrence, RecurringAction, RecurringCommand};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::recurring::{Definition, Recurring, Timing, Validation};
use mortarmq_shard::{Command, PublishExtras, PublishRunBuilder, RecordSizes};
use mortarmq_types::{Partition, ProducerId, ProducerSeq, TopicIncarnation, WallTime};
use mortarmq_util::Rng;

use super::pick_topic;
use crate::contract::model::{Model, Topic};

pub(super) fn command(model: &Model, seed: u64) -> Command {
    let random = &mut Rng::new(seed);
    let topic = pick_topic(model, random.below(1 << 20));
    let name = (*random.pick(&["a", "a", "a", "b"])).to_owned();

    let found = model.topics.get(&topic);
    let stored = found.and_then(|topic| topic.schedules.get(&name)).cloned().unwrap_or_default();
    let schema_version = found.map_or(0, Topic::schema_version) + u32::from(random.one_in(8));
    let editor = Editor { name: (*random.pick(&["ada", "bob"])).to_owned(), is_manager: random.one_in(3) };

    let action = match random.below(10) {
        0 => RecurringAction::Delete(editor),
        1 => RecurringAction::Validate(stored.turn.revision, Validation { schema_version, is_valid: random.coin() }),
        2..5 => {
            let definition = Definition {
                timing: Timing { interval_ms: Some(1 + random.below(2)), ..Timing::default() },
                value: (*random.pick(&["1", "2"])).into(),
                partition: random.one_in(8).then_some(Partition::new(1)),
                ..Definition::default()
            };
            let first_at = WallTime::new(random.below(20));
            RecurringAction::Set { editor, definition: definition.into(), schema_version, first_at }
        }
        _ => RecurringAction::Publish(occurrence(random, topic, &stored, schema_version)),
    };
    Command::Recurring(RecurringCommand { topic, name, action }.into())
}

fn occurrence(random: &mut Rng, topic: TopicIncarnation, stored: &Recurring, schema_version: u32) -> Occurrence {
    let body = b"\0\0\0\0\0\x01v";
    let record = NewRecord {
        producer_id: ProducerId::ZERO,
        producer_seq: ProducerSeq::ZERO,
        key: b"",
        has_headers: false,
        body,
    };
    let mut run = PublishRunBuilder::default();
    run.add_asked(
        topic,
        Partition::ANY,
        RecordSizes::of_value(1),
        &record,
        PublishExtras { schema_version, ..PublishExtras::default() },
    );

    let missed = random.below(3);
    let at = stored.turn.at.after_ms(missed);
    let command = run.take().expect("it has a publish").commands;
    Occurrence { expected: stored.turn, at, missed, next_at: at.after_ms(random.below(8)), command }
}
