//! The commands of members with roles and of temporary queues, and their encoding. All need apply version 3.

use bytes::BytesMut;
use mortarmq_types::{MemberId, TopicIncarnation};
use serde::{Deserialize, Serialize};

use super::CreateQueue;
use super::codec::{CommandError, Fields};
use super::field::{Field, discriminant, fields, variants};
use crate::state::{MemberTerms, Role};

/// Changes a member of a topic's queue. A repeat changes nothing more, and succeeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberCommand {
    pub member: MemberId,
    /// Hash of the secret of its connection.
    pub secret_hash: u64,
    pub change: MemberChange,
}

/// The change that a [`MemberCommand`] makes. It names the topic, whose id is not known after a lost reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds the member, and creates the group if needed.
    Join(String, MemberTerms),
    /// Creates a topic whose lock the member holds.
    Lock(Box<CreateQueue>),
    /// Makes a consumer passive.
    Cancel(String),
    /// Ends the member.
    Leave(String, Departure),
}

/// How the leases of a departing member end. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize, Serialize, strum::FromRepr)]
#[repr(u8)]
pub enum Departure {
    /// As `released`, which counts no attempt.
    Release = 0,
    /// As `nacked`.
    Nack = 1,
    /// As `consumer_lost`.
    Lost = 2,
}

/// Acts on a topic's queue, if the conditions still hold when it is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueCommand {
    pub topic: TopicIncarnation,
    pub action: QueueAction,
}

/// The action of a [`QueueCommand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum QueueAction {
    /// Restarts `delete_idle_ms`.
    Touch,
    /// Deletes the topic if its automatic deletion is due.
    Expire,
    /// Drops the messages that are not leased.
    Purge {
        /// Must match the topic's lock, if it has one.
        secret_hash: u64,
    },
    /// Deletes the topic.
    Delete {
        /// Must match the topic's lock, if it has one.
        secret_hash: u64,
        /// Further conditions.
        conditions: DeleteIf,
    },
}

/// The conditions of a deletion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub struct DeleteIf {
    /// The topic must have no consumer.
    pub unused: bool,
    /// Its queue must have no ready message.
    pub empty: bool,
}

impl MemberTerms {
    pub(crate) fn encode(self, out: &mut BytesMut) {
        self.write(out);
    }
}

fields!(MemberCommand { member, secret_hash, change });
variants!(MemberChange {
    0 => Join(topic, terms),
    1 => Lock(create),
    2 => Cancel(topic),
    3 => Leave(topic, departure),
});
discriminant!(Departure);
discriminant!(Role);

impl Field for MemberTerms {
    fn write(&self, out: &mut BytesMut) {
        self.role.write(out);
        self.lease_ms.write(out);
        self.is_exempt.write(out);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        Ok(Self { role: fields.read("role")?, lease_ms: fields.lease_ms()?, is_exempt: fields.flag("is_exempt")? })
    }
}

fields!(QueueCommand { topic, action });
variants!(QueueAction {
    0 => Touch,
    1 => Expire,
    2 => Purge { secret_hash },
    3 => Delete { secret_hash, conditions },
});
fields!(DeleteIf { unused, empty });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, codec};
    use crate::settings::SettingsPatch;

    fn assert_golden(command: Command, head: &[u8], tail: &[u8]) {
        let golden = bytes::Bytes::from([head, tail].concat());
        let mut encoded = BytesMut::new();
        codec::encode(&mut encoded, &command);

        assert_eq!(&encoded[4..], golden);
        assert!((0..golden.len()).all(|end| codec::decode(golden.slice(..end)).is_err()));
        assert_eq!(codec::decode(golden), Ok(command));
    }

    #[test]
    fn member_golden_bytes() {
        let name = || "t".to_owned();
        let terms = MemberTerms { role: Role::Sole, lease_ms: 9, is_exempt: true };
        let create = CreateQueue {
            name: name(),
            settings: SettingsPatch::default(),
            queue: SettingsPatch::default(),
            omits_queue: false,
            owner: None,
            schema: None,
            link: None,
            profile: None,
        };
        let cases: [(_, &[u8]); 4] = [
            (MemberChange::Join(name(), terms), b"\0\0\x01t\x01\0\0\0\x09\x01"),
            (MemberChange::Lock(Box::new(create)), b"\x01\0\x01t\0\0\0\0\0\0\0\0\0\0"),
            (MemberChange::Cancel(name()), b"\x02\0\x01t"),
            (MemberChange::Leave(name(), Departure::Lost), b"\x03\0\x01t\x02"),
        ];

        for (change, tail) in cases {
            let command = Command::Member(MemberCommand { member: MemberId::new(7), secret_hash: 8, change });
            assert_golden(command, b"\x3d\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x08", tail);
        }
    }

    #[test]
    fn queue_golden_bytes() {
        let conditions = DeleteIf { unused: true, empty: false };
        let cases: [(_, &[u8]); 4] = [
            (QueueAction::Touch, b"\0"),
            (QueueAction::Expire, b"\x01"),
            (QueueAction::Purge { secret_hash: 8 }, b"\x02\0\0\0\0\0\0\0\x08"),
            (QueueAction::Delete { secret_hash: 8, conditions }, b"\x03\0\0\0\0\0\0\0\x08\x01\0"),
        ];

        for (action, tail) in cases {
            let command = Command::Queue(QueueCommand { topic: TopicIncarnation::new(7), action });
            assert_golden(command, b"\x3e\0\0\0\0\0\0\0\x07", tail);
        }
    }
}
