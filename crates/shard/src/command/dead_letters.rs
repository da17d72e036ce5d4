//! Commands on single dead letters, and their encoding.
//!
//! Apply never reads a record, so a redrive command carries the envelope fields of its dead letters.

use super::codec::{CommandError, Fields};
use super::field::{Field, Omitted, Truncated, fields};
use super::{ITEMS_MAX, STEPS_MAX};
use bytes::BytesMut;
use mortarmq_types::{DeliveryId, GroupId, KeyHash, Partition, Seq, TopicIncarnation};

/// Returns dead letters to the groups in which they failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redrive {
    /// The dead-letter topic.
    pub topic: TopicIncarnation,
    pub partition: Partition,
    /// The dead letters, at most [`STEPS_MAX`]. Each is validated separately.
    pub letters: Vec<DeadLetter>,
}

/// Redrives one dead letter. If that succeeds, it also hides the latest saves of its job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedriveFromStep {
    /// The dead-letter topic.
    pub topic: TopicIncarnation,
    pub partition: Partition,
    pub letter: DeadLetter,
    pub rewind: Rewind,
}

/// The saves that a retry from a step hides. Apply never reads the ledger, so the proposer counts them.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub struct Rewind {
    /// The name of the oldest of them.
    pub step: String,
    /// The number of the job's `Saved` events from that one on.
    pub saves: u64,
}

/// A dead letter and the fields read from its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// Its sequence in the dead-letter topic.
    pub seq: Seq,
    /// The group in which the message failed.
    pub group: GroupId,
    /// The message's sequence in the source topic.
    pub origin: Seq,
    /// The delivery that ended in dead-lettering.
    pub delivery: DeliveryId,
    /// The hash of its key.
    pub key_hash: KeyHash,
    /// The size of its key, headers and value in bytes, excluding the envelope.
    pub size_bytes: u32,
    /// The part of that size that is not its body. It must be 0 before apply version 4.
    pub metadata_bytes: u32,
}

/// Drops individual dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropDead {
    /// The dead-letter topic.
    pub topic: TopicIncarnation,
    pub partition: Partition,
    /// The dead letters, at most [`STEPS_MAX`]. Each is validated separately.
    pub seqs: Vec<Seq>,
}

impl Redrive {
    /// Whether it needs the encoding of apply version 4.
    pub(super) fn is_sized(&self) -> bool {
        self.letters.iter().any(|letter| letter.metadata_bytes > 0)
    }
}

impl Field for RedriveFromStep {
    fn write(&self, out: &mut BytesMut) {
        self.topic.write(out);
        self.partition.write(out);
        self.letter.write(out);
        self.letter.metadata_bytes.write(out);
        self.rewind.write(out);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        let topic = fields.read("topic")?;
        let partition = fields.read("partition")?;
        let mut letter: DeadLetter = fields.read("letter")?;
        letter.metadata_bytes = fields.u32()?;
        Ok(Self { topic, partition, letter, rewind: fields.read("rewind")? })
    }
}

fields!(Rewind { step, saves });
fields!(Redrive { topic, partition, letters as Truncated });
fields!(DeadLetter { seq, group, origin, delivery, key_hash, size_bytes, metadata_bytes as Omitted });
fields!(DropDead { topic, partition, seqs as Truncated });

const _: () = assert!(ITEMS_MAX == STEPS_MAX as usize, "the limit of a list bounds the steps of these commands");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, codec};

    #[test]
    fn redrive_from_step_keeps_its_bytes() {
        let letter = DeadLetter {
            seq: 3.into(),
            group: 4.into(),
            origin: 5.into(),
            delivery: 6.into(),
            key_hash: 7.into(),
            size_bytes: 9,
            metadata_bytes: 8,
        };
        let rewind = Rewind { step: "a".to_owned(), saves: 10 };
        let command =
            Command::RedriveFromStep(RedriveFromStep { topic: 1.into(), partition: 2.into(), letter, rewind }.into());
        let mut encoded = BytesMut::new();
        codec::encode(&mut encoded, &command);

        let hex: String = encoded[4..].iter().map(|byte| format!("{byte:02x}")).collect();
        let golden = concat!(
            "4800000000000000010002000000000000000300000000000000040000000000000005",
            "000000000000000600000000000000070000000900000008000161000000000000000a",
        );
        assert_eq!((hex.as_str(), command.apply_version()), (golden, 6));
        assert_eq!(codec::decode(encoded.freeze().slice(4..)), Ok(command));
    }
}
