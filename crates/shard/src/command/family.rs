//! The commands that tie and move [families](crate::family), and their encoding.

use bytes::{BufMut, BytesMut};
use mortarmq_types::{MoveId, ShardId, TopicIncarnation};

use super::Import;
use super::codec::{CommandError, Fields};
use super::field::{Field, variants};
use crate::family::{Entity, Family};
use crate::state::group::ids::SHARD_ID_MAX;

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

impl Entity {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        self.write(out);
    }
}

variants!(FamilyCommand {
    0 => SetShardId(shard),
    1 => Tie(one, other),
    2 => Untie(topic),
    3 => Move(id, step),
});

variants!(MoveStep {
    0 => Send(entity),
    1 => Receive,
    2 => Export(family),
    3 => Prepare,
    4 => Adopt,
    5 => Close,
    6 => Import(import),
});

variants!(Entity { 0 => Topic(id), 1 => Exchange(name) });

impl Field for ShardId {
    fn write(&self, out: &mut BytesMut) {
        out.put_u32(self.get());
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<Self, CommandError> {
        match fields.u32()? {
            id if id <= SHARD_ID_MAX.into() => Ok(id.into()),
            found => Err(CommandError::Field { field: name, found: found.into() }),
        }
    }
}

/// A family takes the rest of its command.
impl Field for Family {
    fn write(&self, out: &mut BytesMut) {
        for entity in &self.0 {
            entity.write(out);
        }
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        let mut family = Self::default();
        while !fields.is_empty() {
            family.0.insert(fields.read("entity")?);
        }
        Ok(family)
    }
}

#[cfg(test)]
mod tests {
    use mortarmq_delivery::{Delayed, DuePosition, MessageMeta};

    use super::*;
    use crate::command::{
        Chunk, Command, DelayedRows, DraftPiece, ImportedEvent, ImportedRecord, KeyRows, Rows, StatePiece, codec,
    };
    use crate::family::LedgerOffset;
    use crate::idempotency::{FirstUse, IdempotencyKey};

    fn state_piece(topic: TopicIncarnation) -> StatePiece {
        let used = FirstUse { partition: 3.into(), seq: 4.into(), commit_index: 5.into(), place: 6, at: 8.into() };
        let at = DuePosition { due: 10.into(), seq: 11.into() };
        let fact = MessageMeta { key_hash: mortarmq_types::KeyHash::new(12), size_bytes: 13, expires_at_ms: 14 };
        let keys = vec![(IdempotencyKey::new(1), used)];
        let rows = Rows {
            keys: vec![KeyRows { owner: Entity::Topic(topic), oldest: used.position(), keys }],
            delayed: vec![DelayedRows {
                topic,
                partition: 3.into(),
                earliest: at,
                messages: vec![Delayed { at, fact }],
            }],
        };
        let draft = DraftPiece { id: 16, bytes: "D".into(), is_last: true };
        StatePiece { rows, remaining_bytes: 15, ends_image: true, draft }
    }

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
        let import = Import { after: 1, as_of: 2.into(), image: "I".into(), chunks: vec![chunk], state: None };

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
            (
                step(MoveStep::Import(Import { state: Some(state_piece(topic)), ..Import::default() })),
                "03 0000000000000009 06 8000000000000000 0000000000000000 00000000 \
                 00000001 00 0000000000000007 0000000000000005 0006 \
                 00000001 00000000000000000000000000000001 0003 0000000000000004 0000000000000005 0006 0000000000000008 \
                 00000001 0000000000000007 0003 000000000000000a 000000000000000b \
                 00000001 000000000000000a 000000000000000b 000000000000000c 0000000d 000000000000000e \
                 000000000000000f 01 0000000000000010 00000001 44 01",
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
