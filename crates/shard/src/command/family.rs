//! The commands that tie and move [families](crate::family), and their encoding.

use bytes::{BufMut, BytesMut};
use mortarmq_types::{MoveId, ShardId, TopicIncarnation};

use super::Import;
use super::codec::{CommandError, Fields, put_text};
use crate::family::{Entity, Family};
use crate::state::path::ids::SHARD_ID_MAX;

/// A command about families.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FamilyCommand {
    /// Gives a new shard the id that prefixes those of its groups and links. Without one, it is shard 0.
    SetShardId(ShardId),
    /// Records a tie between two topics.
    Tie(TopicIncarnation, TopicIncarnation),
    /// Forgets a topic's recorded ties.
    Untie(TopicIncarnation),
    /// Takes one step of a move.
    Move(MoveId, MoveStep),
}

/// A step of a move in one of its two shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveStep {
    /// Opens the move in its source, for the family of this entity.
    Send(Entity),
    /// Opens the move in its target.
    Receive,
    /// Turns the family into an image, if it consists of exactly these entities.
    Export(Family),
    /// Stores the next piece of the family's files and image.
    Import(Import),
    /// Verifies that the copy is complete, and reserves everything that its adoption needs.
    Prepare,
    /// Makes the image live, and closes the move.
    Adopt,
    /// Closes the move, and drops its image and its copy of the files.
    Close,
}

impl FamilyCommand {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::SetShardId(id) => {
                out.put_u8(0);
                out.put_u32(id.get());
            }
            Self::Tie(one, other) => {
                out.put_u8(1);
                out.put_u64(one.get());
                out.put_u64(other.get());
            }
            Self::Untie(topic) => {
                out.put_u8(2);
                out.put_u64(topic.get());
            }
            Self::Move(id, step) => {
                out.put_u8(3);
                out.put_u64(id.get());
                step.encode(out);
            }
        }
    }

    pub(super) fn decode(fields: &mut Fields) -> Result<Self, CommandError> {
        match fields.u8()? {
            0 => match fields.u32()? {
                id if id <= SHARD_ID_MAX.into() => Ok(Self::SetShardId(id.into())),
                found => Err(CommandError::Field { field: "shard", found: found.into() }),
            },
            1 => Ok(Self::Tie(fields.topic()?, fields.topic()?)),
            2 => Ok(Self::Untie(fields.topic()?)),
            3 => Ok(Self::Move(fields.u64()?.into(), MoveStep::decode(fields)?)),
            found => Err(CommandError::Field { field: "action", found: found.into() }),
        }
    }
}

impl MoveStep {
    fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Send(entity) => {
                out.put_u8(0);
                entity.encode(out);
            }
            Self::Receive => out.put_u8(1),
            Self::Export(family) => {
                out.put_u8(2);
                for entity in &family.0 {
                    entity.encode(out);
                }
            }
            Self::Prepare => out.put_u8(3),
            Self::Adopt => out.put_u8(4),
            Self::Close => out.put_u8(5),
            Self::Import(import) => {
                out.put_u8(6);
                import.encode(out);
            }
        }
    }

    fn decode(fields: &mut Fields) -> Result<Self, CommandError> {
        match fields.u8()? {
            0 => Entity::decode(fields).map(Self::Send),
            1 => Ok(Self::Receive),
            2 => {
                let mut family = Family::default();
                while !fields.is_empty() {
                    family.0.insert(Entity::decode(fields)?);
                }
                Ok(Self::Export(family))
            }
            3 => Ok(Self::Prepare),
            4 => Ok(Self::Adopt),
            5 => Ok(Self::Close),
            6 => Import::decode(fields.take_rest()).map(Self::Import),
            found => Err(CommandError::Field { field: "step", found: found.into() }),
        }
    }
}

impl Entity {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Topic(id) => {
                out.put_u8(0);
                out.put_u64(id.get());
            }
            Self::Exchange(name) => {
                out.put_u8(1);
                put_text(out, name);
            }
        }
    }

    fn decode(fields: &mut Fields) -> Result<Self, CommandError> {
        match fields.u8()? {
            0 => fields.topic().map(Self::Topic),
            1 => Ok(Self::Exchange(fields.text()?.into())),
            found => Err(CommandError::Field { field: "entity", found: found.into() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Chunk, Command, ImportedEvent, ImportedRecord, codec};
    use crate::family::LedgerOffset;

    #[test]
    fn golden_bytes() {
        let topic = TopicIncarnation::new(7);
        let family = Family([Entity::Topic(topic), Entity::Exchange("x".into())].into());
        let step = |step| FamilyCommand::Move(MoveId::new(9), step);

        let record = ImportedRecord {
            commit_index: 10.into(),
            epoch: 11.into(),
            published_at: 12.into(),
            key_hash: mortarmq_types::KeyHash::new(13),
            expires_at_ms: 14,
            payload_bytes: 15,
            record: "R".into(),
        };
        let chunk = Chunk {
            topic,
            partition: 3.into(),
            retention_bytes: 4,
            first_seq: 5.into(),
            ledger_end: LedgerOffset { file: 6, offset: 8 },
            records: vec![record],
            events: vec![ImportedEvent { first_seq: 16.into(), count: 17, payload: "E".into() }],
        };
        let import = Import { after: 1, as_of: 2.into(), image: "I".into(), chunks: vec![chunk] };

        for (command, golden) in [
            (FamilyCommand::SetShardId(ShardId::new(2)), "00 00000002"),
            (FamilyCommand::Tie(topic, topic.next()), "01 0000000000000007 0000000000000008"),
            (FamilyCommand::Untie(topic), "02 0000000000000007"),
            (step(MoveStep::Send(Entity::Topic(topic))), "03 0000000000000009 00 00 0000000000000007"),
            (step(MoveStep::Receive), "03 0000000000000009 01"),
            (step(MoveStep::Export(family)), "03 0000000000000009 02 00 0000000000000007 01 0001 78"),
            (step(MoveStep::Prepare), "03 0000000000000009 03"),
            (
                step(MoveStep::Import(import)),
                "03 0000000000000009 06 0000000000000001 0000000000000002 00000001 49 \
                 0000000000000007 0003 0000000000000004 0000000000000005 0000000000000006 0000000000000008 \
                 00000001 000000000000000a 000000000000000b 000000000000000c 000000000000000d 000000000000000e \
                 0000000f 00000001 52 00000001 0000000000000010 00000011 00000001 45",
            ),
            (step(MoveStep::Adopt), "03 0000000000000009 04"),
            (step(MoveStep::Close), "03 0000000000000009 05"),
        ] {
            let command = Command::Family(Box::new(command));
            let mut encoded = BytesMut::new();
            codec::encode(&mut encoded, &command);
            let body = encoded.split_off(4).freeze();

            assert_eq!(format!("{body:x}"), format!("3f{}", golden.replace(' ', "")));
            assert_eq!(codec::decode(body), Ok(command));
        }
    }
}
