//! The command that stores the [declarations](crate::declaration) of a topic, and their encoding.

use bytes::{BufMut, Bytes, BytesMut};
use mortarmq_types::TopicIncarnation;

use super::RecurringAction;
use super::codec::{CommandError, Fields};
use super::field::{Field, fields};
use crate::declaration::{Declaration, Declarations};
use crate::settings::SettingsPatch;

/// Replaces a topic's declarations and makes the changes that follow from them, or does nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declare {
    pub topic: TopicIncarnation,
    /// The ids of the declarations on which the changes are based. They must still be the topic's.
    pub replaces: Vec<u64>,
    pub declarations: Declarations,
    /// The change of the topic's settings. Its group `default` loses its own value of each that this sets.
    pub settings: SettingsPatch,
    /// The change of the task's schedule.
    pub schedule: Option<RecurringAction>,
}

fields!(Declare { topic, replaces, declarations, settings, schedule });

/// Its last fields share a byte: bit 0 is `has_on_dead`, and bit 1 says that the terms follow.
impl Field for Declaration {
    fn write(&self, out: &mut BytesMut) {
        let Self { id, app, source, settings, schedule, schema_version, has_on_dead, terms } = self;
        id.write(out);
        app.write(out);
        source.write(out);
        settings.write(out);
        schedule.write(out);
        schema_version.write(out);
        out.put_u8(u8::from(*has_on_dead) | u8::from(!terms.is_empty()) << 1);
        if !terms.is_empty() {
            terms.write(out);
        }
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        let (id, app, source) = (fields.read("id")?, fields.read("app")?, fields.read("source")?);
        let (settings, schedule) = (fields.read("settings")?, fields.read("schedule")?);
        let (schema_version, flags) = (fields.read("schema_version")?, fields.u8()?);
        let terms = if flags & 2 == 0 { String::new() } else { fields.read("terms")? };
        if flags >> 1 != u8::from(!terms.is_empty()) {
            return Err(CommandError::Field { field: "flags", found: flags.into() });
        }
        Ok(Self { id, app, source, settings, schedule, schema_version, has_on_dead: flags & 1 != 0, terms })
    }
}

impl Field for Declarations {
    fn write(&self, out: &mut BytesMut) {
        self.0.write(out);
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<Self, CommandError> {
        let declarations = Self(fields.read(name)?);
        let found = declarations.0.len() as u64;
        if declarations.is_valid() { Ok(declarations) } else { Err(CommandError::Field { field: name, found }) }
    }
}

impl Declarations {
    /// Their bytes in a snapshot, which are those in a command.
    pub(crate) fn encode(&self) -> BytesMut {
        let mut out = BytesMut::new();
        self.write(&mut out);
        out
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, CommandError> {
        let mut fields = Fields::new(bytes);
        let declarations = fields.read("declarations")?;
        if fields.is_empty() { Ok(declarations) } else { Err(CommandError::TrailingBytes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, codec};
    use crate::settings::Setting;

    fn encoded(setting: Setting) -> (Command, Bytes) {
        let settings = SettingsPatch::of(vec![(setting, 3)]);
        let declaration = Declaration {
            id: 2,
            app: "a".into(),
            source: "s".into(),
            settings,
            has_on_dead: true,
            ..Default::default()
        };
        let command = Command::Declare(Box::new(Declare {
            topic: TopicIncarnation::new(7),
            replaces: vec![1],
            declarations: Declarations(vec![declaration]),
            settings: SettingsPatch::default(),
            schedule: None,
        }));

        let mut out = BytesMut::new();
        codec::encode(&mut out, &command);
        (command, out.freeze().slice(4..))
    }

    #[test]
    fn golden_bytes() {
        let golden: &[u8] = b"\x46\0\0\0\0\0\0\0\x07\0\x01\0\0\0\0\0\0\0\x01\
                              \0\x01\0\0\0\0\0\0\0\x02\0\x01a\0\x01s\x01\x21\0\0\0\0\0\0\0\x03\0\0\0\0\0\x01\0\0";
        let (command, bytes) = encoded(Setting::MaxAttempts);

        assert_eq!(bytes, golden);
        assert!((0..bytes.len()).all(|end| codec::decode(bytes.slice(..end)).is_err()));
        assert_eq!(codec::decode(bytes), Ok(command));
    }

    #[test]
    fn terms_follow_the_flags() {
        let declaration = Declaration { terms: "{}".into(), has_on_dead: true, ..Default::default() };
        let declarations = Declarations(vec![declaration]);
        let bytes = declarations.encode().freeze();

        assert!(bytes.ends_with(b"\x03\0\x02{}"));
        assert_eq!(Declarations::decode(bytes), Ok(declarations));
    }

    #[test]
    fn other_setting_does_not_decode() {
        assert!(codec::decode(encoded(Setting::TtlMs).1).is_err());
    }
}
