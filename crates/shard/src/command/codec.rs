//! Encoding and decoding of commands. Decoding checks every length and range and never panics.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::batch::{close_command, open_command};
use super::field::{Encoding, Field, fields};
use super::{Command, ITEMS_MAX, Kind, Redrive, ResumeMember};
use crate::defaults::{Defaults, DefaultsPatch};
use crate::nodes::NodeTable;
use crate::settings::{LEASE_MAX_MS, Setting, SettingsPatch, TopicSettings, UNSET};

/// An error decoding a batch or a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The bytes end inside a field.
    #[error("the command is truncated")]
    TooShort,
    /// Bytes follow the last field.
    #[error("the command has trailing bytes")]
    TrailingBytes,
    /// This build does not know the format version.
    #[error("unsupported batch version {found}")]
    UnknownVersion {
        /// The version found.
        found: u8,
    },
    /// This build does not know the command kind.
    #[error("unknown command kind {found}")]
    UnknownKind {
        /// The kind found.
        found: u8,
    },
    /// A field has an invalid value.
    #[error("invalid value {found} in field {field}")]
    Field {
        field: &'static str,
        /// The value found.
        found: u64,
    },
}

/// Appends one command with its length and kind.
pub(super) fn encode(out: &mut BytesMut, command: &Command) {
    if let Command::ResumeMember(resume @ ResumeMember { subscribed_at: Some(index), .. }) = command {
        return framed(out, Kind::AutomaticResume, |out| {
            resume.write(out);
            index.write(out);
        });
    }
    if let Command::Redrive(redrive) = command
        && redrive.is_sized()
    {
        return framed(out, Kind::SizedRedrive, |out| {
            redrive.write(out);
            redrive.letters.iter().take(ITEMS_MAX).for_each(|letter| letter.metadata_bytes.write(out));
        });
    }

    framed(out, command.kind(), |out| command.write_fields(out));
}

/// Reads one command, without its length.
pub(super) fn decode(bytes: Bytes) -> Result<Command, CommandError> {
    let mut fields = Fields::new(bytes);
    let kind = fields.u8()?;
    let command = if kind == Kind::AutomaticResume as u8 {
        let (resume, index) = fields.read("resume")?;
        Command::ResumeMember(ResumeMember { subscribed_at: Some(index), ..resume })
    } else if kind == Kind::SizedRedrive as u8 {
        let mut redrive: Redrive = fields.read("redrive")?;
        for letter in &mut redrive.letters {
            letter.metadata_bytes = fields.u32()?;
        }
        Command::Redrive(redrive)
    } else {
        Command::read_fields(kind, &mut fields)?
    };

    if fields.is_empty() { Ok(command) } else { Err(CommandError::TrailingBytes) }
}

/// A bounds-checked, zero-copy field reader.
#[derive(Debug)]
pub(super) struct Fields {
    bytes: Bytes,
}

impl Fields {
    pub(super) fn new(bytes: Bytes) -> Self {
        Self { bytes }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(super) fn take_rest(&mut self) -> Bytes {
        std::mem::take(&mut self.bytes)
    }

    /// Reads a value of any type. `name` identifies the field in an error.
    #[inline(always)]
    pub(super) fn read<T: Field>(&mut self, name: &'static str) -> Result<T, CommandError> {
        T::read(self, name)
    }

    pub(super) fn u8(&mut self) -> Result<u8, CommandError> {
        self.bytes.try_get_u8().map_err(|_| CommandError::TooShort)
    }

    pub(super) fn u16(&mut self) -> Result<u16, CommandError> {
        self.bytes.try_get_u16().map_err(|_| CommandError::TooShort)
    }

    pub(super) fn u32(&mut self) -> Result<u32, CommandError> {
        self.bytes.try_get_u32().map_err(|_| CommandError::TooShort)
    }

    pub(super) fn u64(&mut self) -> Result<u64, CommandError> {
        self.bytes.try_get_u64().map_err(|_| CommandError::TooShort)
    }

    pub(super) fn u128(&mut self) -> Result<u128, CommandError> {
        Ok(u128::from(self.u64()?) << 64 | u128::from(self.u64()?))
    }

    pub(super) fn flag(&mut self, field: &'static str) -> Result<bool, CommandError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            found => Err(CommandError::Field { field, found: u64::from(found) }),
        }
    }

    pub(super) fn lease_ms(&mut self) -> Result<u32, CommandError> {
        let lease_ms = self.u32()?;
        let found = u64::from(lease_ms);
        if found > LEASE_MAX_MS { Err(CommandError::Field { field: "lease_ms", found }) } else { Ok(lease_ms) }
    }

    /// Reads bytes with a u32 length prefix. They share the batch's memory.
    pub(super) fn long_bytes(&mut self) -> Result<Bytes, CommandError> {
        let length = self.u32()? as usize;
        if length > self.bytes.len() {
            return Err(CommandError::TooShort);
        }
        Ok(self.bytes.split_to(length))
    }

    /// Reads UTF-8 text with a u16 length prefix.
    pub(super) fn text(&mut self) -> Result<String, CommandError> {
        let length = usize::from(self.u16()?);
        if length > self.bytes.len() {
            return Err(CommandError::TooShort);
        }
        to_text(&self.bytes.split_to(length))
    }

    /// Reads UTF-8 text with a u32 length prefix.
    pub(super) fn long_text(&mut self) -> Result<String, CommandError> {
        to_text(&self.long_bytes()?)
    }

    pub(super) fn count(&mut self, field: &'static str, most: usize) -> Result<usize, CommandError> {
        let count = usize::from(self.u16()?);
        if count > most { Err(CommandError::Field { field, found: count as u64 }) } else { Ok(count) }
    }
}

fn to_text(bytes: &[u8]) -> Result<String, CommandError> {
    String::from_utf8(bytes.to_vec())
        .map_err(|error| CommandError::Field { field: "text", found: error.utf8_error().valid_up_to() as u64 })
}

fn framed(out: &mut BytesMut, kind: Kind, fill: impl FnOnce(&mut BytesMut)) {
    let start = open_command(out, kind as u8);
    fill(out);
    close_command(out, start);
}

/// Apply validates names, so text of any length must be encodable. It is truncated to the wire protocol's limit.
pub(super) fn put_text(out: &mut BytesMut, text: &str) {
    let end = text.floor_char_boundary(usize::from(u16::MAX));
    out.put_u16(u16::try_from(end).expect("truncated to 16 bits"));
    out.put_slice(&text.as_bytes()[..end]);
}

pub(super) fn put_long_text(out: &mut BytesMut, text: &str) {
    out.put_u32(u32::try_from(text.len()).expect("a request is far smaller than 4 GiB"));
    out.put_slice(text.as_bytes());
}

impl Field for SettingsPatch {
    fn write(&self, out: &mut BytesMut) {
        out.put_u8(u8::try_from(self.values.len()).expect("each setting is named at most once"));
        for (setting, value) in &self.values {
            out.put_u8(*setting as u8);
            out.put_u64(*value);
            if let Some(text) = self.text(*setting) {
                put_text(out, text);
            }
        }
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        let count = usize::from(fields.u8()?);
        let mut patch = SettingsPatch::default();
        for _ in 0..count {
            let number = fields.u8()?;
            let setting = Setting::from_number(number)
                .ok_or(CommandError::Field { field: "setting", found: u64::from(number) })?;
            let value = fields.u64()?;
            let is_valid = setting.accepts(value) || (value == UNSET && setting.can_be_unset());
            if !is_valid || patch.entry(setting).is_some() {
                return Err(CommandError::Field { field: setting.key(), found: value });
            }

            if setting.is_text() && value != UNSET {
                let text = fields.text()?;
                if !setting.range().accepts_text(&text) {
                    return Err(CommandError::Field { field: setting.key(), found: text.len() as u64 });
                }
                patch.add_text(setting, &text);
            } else {
                patch.add(setting, value);
            }
        }
        Ok(patch)
    }
}

fields!(Defaults {
    apply_version,
    producer_window,
    producer_idle_ms,
    state_entries_max,
    segment_max_bytes,
    max_delayed_per_partition,
    idempotency_window_ms,
    settings as BeforeVersion3,
});

/// Stores the settings that every build can decode. `ChangeDefaults` sets the newer ones.
struct BeforeVersion3;

impl Encoding<TopicSettings> for BeforeVersion3 {
    fn write(settings: &TopicSettings, out: &mut BytesMut) {
        let known = Setting::ALL.iter().filter(|setting| setting.apply_version() < 3);
        SettingsPatch::of(known.map(|setting| (*setting, settings.get(*setting))).collect()).write(out);
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<TopicSettings, CommandError> {
        let patch: SettingsPatch = fields.read(name)?;
        match patch.values.iter().find(|(setting, _)| setting.apply_version() >= 3) {
            Some((setting, _)) => Err(CommandError::Field { field: "setting", found: *setting as u64 }),
            None => Ok(TopicSettings::new(&TopicSettings::BUILD, &patch)),
        }
    }
}

impl Field for DefaultsPatch {
    fn write(&self, out: &mut BytesMut) {
        out.put_u8(u8::try_from(self.values.len()).expect("each key is named at most once"));
        for (key, value) in &self.values {
            out.put_u8(key.number());
            out.put_u64(*value);
        }
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        let numbers: Result<Vec<_>, CommandError> =
            (0..fields.u8()?).map(|_| Ok((fields.u8()?, fields.u64()?))).collect();
        numbers?.try_into()
    }
}

impl Field for NodeTable {
    fn write(&self, out: &mut BytesMut) {
        self.encode(out);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        Self::decode(&fields.take_rest()).ok_or(CommandError::Field { field: "nodes", found: 0 })
    }
}

#[cfg(test)]
mod tests;
