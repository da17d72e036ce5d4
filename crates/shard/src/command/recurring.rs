//! The commands about [recurring messages](crate::recurring), and their encoding. All need apply version 3.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use mortarmq_types::{CommitIndex, Partition, ProducerId, TopicIncarnation, WallTime};

use super::batch::KIND_PUBLISH;
use super::codec::{CommandError, Fields, put_text};
use super::field::{Field, fields, variants};
use super::{ITEMS_MAX, Publish};
use crate::recurring::{Definition, Timing, Turn, Validation};

/// A command about one schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecurringCommand {
    pub topic: TopicIncarnation,
    /// The schedule's name.
    pub name: String,
    /// The change.
    pub action: RecurringAction,
}

/// The change that a [`RecurringCommand`] makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecurringAction {
    /// Creates or replaces the schedule, unless it has this definition.
    Set {
        /// The caller.
        editor: Editor,
        /// The timing and message.
        definition: Arc<Definition>,
        /// The schema version that accepted the message, which must still be the topic's.
        schema_version: u32,
        /// The first occurrence. A schedule whose timing does not change keeps its own.
        first_at: WallTime,
    },
    /// Deletes the schedule.
    Delete(Editor),
    /// Records the check of this revision's message against a later schema.
    Validate(CommitIndex, Validation),
    /// Publishes a message and advances the schedule, or does neither.
    Publish(Occurrence),
    /// As [`Self::Set`], for an overdue schedule that gets another timing. It needs apply version 4.
    Retime { editor: Editor, definition: Arc<Definition>, schema_version: u32, first_at: WallTime, overdue: Overdue },
    /// Restarts this revision at an occurrence, if it is [ahead of the clock](crate::recurring::Recurring::seconds_ahead). It needs
    /// apply version 4.
    Reset { editor: Editor, revision: CommitIndex, first_at: WallTime },
    /// Ends the occurrences until a resume. It needs apply version 4.
    Pause(Editor),
    /// Continues this revision at an occurrence, if it is paused. It needs apply version 4.
    Resume { editor: Editor, revision: CommitIndex, first_at: WallTime },
}

/// The occurrences of a schedule that are due and have no message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Overdue {
    /// The first of them. If the schedule has moved on, its message has covered them.
    pub first: Turn,
    pub count: u64,
}

/// The caller of a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub struct Editor {
    /// The name of its credential; empty for none.
    pub name: String,
    /// Whether it manages the topic, and so may change the schedules of others.
    pub is_manager: bool,
}

/// The message for all due occurrences of a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Occurrence {
    /// The first of them, which must still be the schedule's next.
    pub expected: Turn,
    /// The last of them.
    pub at: WallTime,
    /// The number of those before the last.
    pub missed: u64,
    /// The occurrence after them.
    pub next_at: WallTime,
    /// One whole publish command, without a producer.
    pub command: Bytes,
}

impl Occurrence {
    /// Decodes the publish; `None` if the bytes are anything else.
    #[must_use]
    pub fn publish(&self) -> Option<Publish> {
        let mut fields = Fields::new(Fields::new(self.command.clone()).long_bytes().ok()?);
        if fields.u8() != Ok(KIND_PUBLISH) {
            return None;
        }

        fields.read::<Publish>("publish").ok().filter(|publish| publish.producer_id == ProducerId::ZERO)
    }
}

impl Definition {
    /// Its bytes in a command or a snapshot.
    pub(crate) fn encode(&self) -> BytesMut {
        let mut out = BytesMut::new();
        put_text(&mut out, self.timing.cron.as_deref().unwrap_or_default());
        put_text(&mut out, self.timing.time_zone.as_deref().unwrap_or_default());
        out.put_u64(self.timing.interval_ms.unwrap_or(0));

        self.key.write(&mut out);
        self.value.write(&mut out);
        out.put_u16(u16::try_from(self.headers.len()).expect("the leader checks the limits of a message"));
        for (name, value) in &self.headers {
            put_text(&mut out, name);
            put_text(&mut out, value);
        }

        out.put_u16(self.partition.unwrap_or(Partition::ANY).get());
        out.put_u8(self.priority.is_some().into());
        out.extend(self.priority);
        out.put_u64(self.ttl_ms);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CommandError> {
        // A slice would keep the whole batch or snapshot in memory for as long as the schedule exists.
        let mut fields = Fields::new(Bytes::copy_from_slice(bytes));
        let timing = Timing {
            cron: Some(fields.text()?).filter(|text| !text.is_empty()),
            time_zone: Some(fields.text()?).filter(|text| !text.is_empty()),
            interval_ms: Some(fields.u64()?).filter(|ms| *ms != 0),
        };

        let mut definition = Self { timing, key: fields.long_bytes()?, value: fields.long_bytes()?, ..Self::default() };
        for index in 0..fields.count("headers", ITEMS_MAX)? {
            let name = fields.text()?;
            if definition.headers.last_key_value().is_some_and(|(previous, _)| *previous >= name) {
                return Err(CommandError::Field { field: "header", found: index as u64 });
            }
            definition.headers.insert(name, fields.text()?);
        }

        definition.partition = Some(Partition::new(fields.u16()?)).filter(|partition| *partition != Partition::ANY);
        if fields.flag("has_priority")? {
            definition.priority = Some(fields.u8()?);
        }
        definition.ttl_ms = fields.u64()?;
        if fields.is_empty() { Ok(definition) } else { Err(CommandError::TrailingBytes) }
    }
}

fields!(RecurringCommand { topic, name, action });
variants!(RecurringAction {
    0 => Set { editor, definition, schema_version, first_at },
    1 => Delete(editor),
    2 => Validate(revision, validation),
    3 => Publish(occurrence),
    4 => Retime { editor, definition, schema_version, first_at, overdue },
    5 => Reset { editor, revision, first_at },
    6 => Pause(editor),
    7 => Resume { editor, revision, first_at },
});
fields!(Overdue { first, count });
fields!(Editor { name, is_manager });
fields!(Validation { schema_version, is_valid });
fields!(Occurrence { expected, at, missed, next_at, command });
fields!(Turn { at, revision });

impl Field for Arc<Definition> {
    fn write(&self, out: &mut BytesMut) {
        self.encode().freeze().write(out);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        Definition::decode(&fields.long_bytes()?).map(Self::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, codec};

    #[test]
    fn golden_bytes() {
        let editor = Editor { name: "e".into(), is_manager: true };
        let definition = Arc::new(Definition {
            timing: Timing { cron: Some("c".into()), time_zone: Some("z".into()), interval_ms: Some(1) },
            key: "k".into(),
            value: "v".into(),
            headers: [("h".into(), "x".into())].into(),
            partition: Some(Partition::new(2)),
            priority: Some(3),
            ttl_ms: 4,
        });
        let expected = Turn { at: WallTime::new(1), revision: CommitIndex::new(2) };
        let occurrence =
            Occurrence { expected, at: WallTime::new(3), missed: 4, next_at: WallTime::new(5), command: "p".into() };
        let cases: [(_, &[u8]); 6] = [
            (RecurringAction::Pause(editor.clone()), b"\x06\0\x01e\x01"),
            (
                RecurringAction::Resume { editor: editor.clone(), revision: expected.revision, first_at: expected.at },
                b"\x07\0\x01e\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x01",
            ),
            (RecurringAction::Delete(editor.clone()), b"\x01\0\x01e\x01"),
            (
                RecurringAction::Set { editor, definition, schema_version: 5, first_at: WallTime::new(6) },
                b"\0\0\x01e\x01\0\0\0\x2c\0\x01c\0\x01z\0\0\0\0\0\0\0\x01\0\0\0\x01k\0\0\0\x01v\0\x01\0\x01h\0\x01x\
                  \0\x02\x01\x03\0\0\0\0\0\0\0\x04\0\0\0\x05\0\0\0\0\0\0\0\x06",
            ),
            (
                RecurringAction::Validate(expected.revision, Validation { schema_version: 3, is_valid: true }),
                b"\x02\0\0\0\0\0\0\0\x02\0\0\0\x03\x01",
            ),
            (
                RecurringAction::Publish(occurrence),
                b"\x03\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\
                  \0\0\0\0\0\0\0\x05\0\0\0\x01p",
            ),
        ];

        for (action, rest) in cases {
            let golden = Bytes::from([b"\x2e\0\0\0\0\0\0\0\x07\0\x01n", rest].concat());
            let command = Command::Recurring(
                RecurringCommand { topic: TopicIncarnation::new(7), name: "n".into(), action }.into(),
            );
            let mut encoded = BytesMut::new();
            codec::encode(&mut encoded, &command);

            assert_eq!(encoded[4..], golden[..]);
            assert!((0..golden.len()).all(|end| codec::decode(golden.slice(..end)).is_err()));
            assert_eq!(codec::decode(golden), Ok(command));
        }
    }
}
