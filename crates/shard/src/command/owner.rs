//! The commands that set or check the owner of a topic, and their encoding. All need apply version 3.

use bytes::{BufMut, BytesMut};
use mortarmq_types::TopicIncarnation;

use super::CreateTopic;
use super::codec::{CommandError, Fields, get_settings, put_settings, put_text};

/// A command that names the owner of a topic. An empty name stands for none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnerCommand {
    /// The name of a user or token.
    pub owner: String,
    /// The change.
    pub action: OwnerAction,
}

/// The change that an [`OwnerCommand`] makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnerAction {
    /// Creates a topic for the owner. An existing topic keeps its own.
    Create(CreateTopic),
    /// Deletes the topic with this name, if it belongs to the owner.
    Delete(String),
    /// Gives this topic to the owner.
    Transfer(TopicIncarnation),
}

impl OwnerCommand {
    /// The apply version that introduced it.
    pub const APPLY_VERSION: u32 = 3;

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_text(out, &self.owner);

        match &self.action {
            OwnerAction::Create(create) => {
                out.put_u8(CREATE);
                put_text(out, &create.name);
                put_settings(out, &create.settings);
            }
            OwnerAction::Delete(name) => {
                out.put_u8(DELETE);
                put_text(out, name);
            }
            OwnerAction::Transfer(topic) => {
                out.put_u8(TRANSFER);
                out.put_u64(topic.get());
            }
        }
    }

    pub(super) fn decode(fields: &mut Fields) -> Result<Self, CommandError> {
        let owner = fields.text()?;
        let action = match fields.u8()? {
            CREATE => OwnerAction::Create(CreateTopic { name: fields.text()?, settings: get_settings(fields)? }),
            DELETE => OwnerAction::Delete(fields.text()?),
            TRANSFER => OwnerAction::Transfer(fields.topic()?),
            found => return Err(CommandError::Field { field: "action", found: u64::from(found) }),
        };

        Ok(Self { owner, action })
    }
}

const CREATE: u8 = 0;
const DELETE: u8 = 1;
const TRANSFER: u8 = 2;

#[cfg(test)]
mod tests {
    use super::{BytesMut, CreateTopic, OwnerAction, OwnerCommand, TopicIncarnation};
    use crate::command::{Command, codec};
    use crate::settings::SettingsPatch;

    #[test]
    fn golden_bytes() {
        let create = CreateTopic { name: "t".to_owned(), settings: SettingsPatch::default() };
        let cases: [(_, &[u8]); 3] = [
            (OwnerAction::Create(create), b"\x28\0\x03ada\0\0\x01t\0"),
            (OwnerAction::Delete("t".to_owned()), b"\x28\0\x03ada\x01\0\x01t"),
            (OwnerAction::Transfer(TopicIncarnation::new(7)), b"\x28\0\x03ada\x02\0\0\0\0\0\0\0\x07"),
        ];

        for (action, golden) in cases {
            let command = Command::Owner(OwnerCommand { owner: "ada".to_owned(), action });
            let mut encoded = BytesMut::new();
            codec::encode(&mut encoded, &command);

            assert_eq!(&encoded[4..], golden);
            assert_eq!(codec::decode(golden.into()), Ok(command));
            assert!((0..golden.len()).all(|end| codec::decode(golden[..end].into()).is_err()));
        }
    }
}
