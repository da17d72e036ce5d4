//! The commands of members with roles and of temporary queues, and their encoding. All need apply version 3.

use bytes::{BufMut, BytesMut};
use mortarmq_types::{MemberId, TopicIncarnation};
use serde::{Deserialize, Serialize};

use super::CreateQueue;
use super::catalog::{get_create_queue, put_create_queue};
use super::codec::{CommandError, Fields, put_text};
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

impl MemberCommand {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.member.get());
        out.put_u64(self.secret_hash);

        match &self.change {
            MemberChange::Join(topic, terms) => {
                out.put_u8(JOIN);
                put_text(out, topic);
                terms.encode(out);
            }
            MemberChange::Lock(create) => {
                out.put_u8(LOCK);
                put_create_queue(out, create);
            }
            MemberChange::Cancel(topic) => {
                out.put_u8(CANCEL);
                put_text(out, topic);
            }
            MemberChange::Leave(topic, departure) => {
                out.put_u8(LEAVE);
                put_text(out, topic);
                out.put_u8(*departure as u8);
            }
        }
    }

    pub(super) fn decode(fields: &mut Fields) -> Result<Self, CommandError> {
        let member = MemberId::new(fields.u64()?);
        let secret_hash = fields.u64()?;

        let change = match fields.u8()? {
            JOIN => MemberChange::Join(fields.text()?, MemberTerms::decode(fields)?),
            LOCK => MemberChange::Lock(Box::new(get_create_queue(fields)?)),
            CANCEL => MemberChange::Cancel(fields.text()?),
            LEAVE => MemberChange::Leave(fields.text()?, variant(fields, "departure", Departure::from_repr)?),
            found => return Err(CommandError::Field { field: "change", found: found.into() }),
        };
        Ok(Self { member, secret_hash, change })
    }
}

impl MemberTerms {
    pub(crate) fn encode(self, out: &mut BytesMut) {
        out.put_u8(self.role as u8);
        out.put_u32(self.lease_ms);
        out.put_u8(self.is_exempt.into());
    }

    fn decode(fields: &mut Fields) -> Result<Self, CommandError> {
        let role = variant(fields, "role", Role::from_repr)?;
        Ok(Self { role, lease_ms: fields.lease_ms()?, is_exempt: fields.flag("is_exempt")? })
    }
}

impl QueueCommand {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.topic.get());

        match self.action {
            QueueAction::Touch => out.put_u8(TOUCH),
            QueueAction::Expire => out.put_u8(EXPIRE),
            QueueAction::Purge { secret_hash } => {
                out.put_u8(PURGE);
                out.put_u64(secret_hash);
            }
            QueueAction::Delete { secret_hash, conditions } => {
                out.put_u8(DELETE);
                out.put_u64(secret_hash);
                out.put_u8(conditions.unused.into());
                out.put_u8(conditions.empty.into());
            }
        }
    }

    pub(super) fn decode(fields: &mut Fields) -> Result<Self, CommandError> {
        let topic = fields.topic()?;
        let action = match fields.u8()? {
            TOUCH => QueueAction::Touch,
            EXPIRE => QueueAction::Expire,
            PURGE => QueueAction::Purge { secret_hash: fields.u64()? },
            DELETE => QueueAction::Delete {
                secret_hash: fields.u64()?,
                conditions: DeleteIf { unused: fields.flag("unused")?, empty: fields.flag("empty")? },
            },
            found => return Err(CommandError::Field { field: "action", found: found.into() }),
        };
        Ok(Self { topic, action })
    }
}

fn variant<T>(fields: &mut Fields, field: &'static str, parse: fn(u8) -> Option<T>) -> Result<T, CommandError> {
    let found = fields.u8()?;
    parse(found).ok_or(CommandError::Field { field, found: found.into() })
}

const JOIN: u8 = 0;
const LOCK: u8 = 1;
const CANCEL: u8 = 2;
const LEAVE: u8 = 3;

const TOUCH: u8 = 0;
const EXPIRE: u8 = 1;
const PURGE: u8 = 2;
const DELETE: u8 = 3;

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
