//! The commands that set or check the owner of a topic, and their encoding. All need apply version 3.

use mortarmq_types::TopicIncarnation;

use super::CreateTopic;
use super::field::{fields, variants};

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

fields!(OwnerCommand { owner, action });
variants!(OwnerAction { 0 => Create(create), 1 => Delete(name), 2 => Transfer(topic) });

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::{CreateTopic, OwnerAction, OwnerCommand, TopicIncarnation};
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
