//! The commands that change exchanges and bindings, and their encoding, which snapshots share. All need apply version 3.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::codec::{CommandError, Fields, put_text};
use crate::exchange::{
    Binding, Destination, ExchangeDefinition, ExchangeSettings, ExchangeType, HeaderMatch, MatchMode,
};
use crate::outcome::Refusal;

/// A change to an exchange. Each is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum ExchangeCommand {
    /// Creates an exchange, or compares settings if it exists.
    Create(ExchangeDefinition),
    /// Deletes an exchange, with the bindings from and to it.
    Delete {
        /// The exchange.
        name: String,
        /// If set, the owner that it must have.
        owner: Option<String>,
        /// Whether to refuse if any binding starts at it.
        if_unused: bool,
    },
    /// Adds a binding.
    Bind {
        /// The exchange at which it starts.
        source: String,
        binding: Binding,
        /// If set, the owner that the destination must have.
        owner: Option<String>,
    },
    /// Removes a binding.
    Unbind {
        /// The exchange at which it starts.
        source: String,
        binding: Binding,
        /// If set, the owner that the destination must have.
        owner: Option<String>,
    },
}

impl ExchangeCommand {
    /// Checks the rules that do not depend on the state.
    ///
    /// # Errors
    /// If a name is invalid, or a text or list is too long.
    pub fn check(&self) -> Result<(), Refusal> {
        match self {
            Self::Create(definition) => definition.check(),
            Self::Delete { .. } => Ok(()),
            Self::Bind { binding, .. } | Self::Unbind { binding, .. } => Ok(binding.check()?),
        }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Create(definition) => {
                out.put_u8(CREATE);
                definition.encode(out);
            }
            Self::Delete { name, owner, if_unused } => {
                out.put_u8(DELETE);
                put_text(out, name);
                put_optional(out, owner.as_deref());
                out.put_u8(u8::from(*if_unused));
            }
            Self::Bind { source, binding, owner } | Self::Unbind { source, binding, owner } => {
                out.put_u8(if matches!(self, Self::Bind { .. }) { BIND } else { UNBIND });
                put_text(out, source);
                binding.encode(out);
                put_optional(out, owner.as_deref());
            }
        }
    }

    pub(super) fn decode(fields: &mut Fields) -> Result<Self, CommandError> {
        Ok(match fields.u8()? {
            CREATE => Self::Create(get_definition(fields)?),
            DELETE => Self::Delete {
                name: fields.text()?,
                owner: get_optional(fields)?,
                if_unused: fields.flag("if_unused")?,
            },
            BIND => Self::Bind { source: fields.text()?, binding: get_binding(fields)?, owner: get_optional(fields)? },
            UNBIND => {
                Self::Unbind { source: fields.text()?, binding: get_binding(fields)?, owner: get_optional(fields)? }
            }
            found => return Err(CommandError::Field { field: "action", found: found.into() }),
        })
    }
}

impl ExchangeDefinition {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        put_text(out, &self.name);
        put_optional(out, self.owner.as_deref());

        out.put_u8(self.settings.kind as u8);
        put_optional(out, self.settings.alternate.as_deref());
        out.put_u8(self.settings.internal.into());
        out.put_u8(self.settings.auto_delete.into());
        put_optional(out, self.settings.delay_header.as_deref());

        put_map(out, &self.attributes, |out, value| put_text(out, value));
    }

    /// Decodes exactly one valid definition.
    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let mut fields = Fields::new(bytes);
        let definition = get_definition(&mut fields).ok()?;
        (fields.is_empty() && definition.check().is_ok()).then_some(definition)
    }
}

impl Binding {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u8(matches!(self.destination, Destination::Exchange(_)).into());
        put_text(out, self.destination.name());
        put_text(out, &self.key);

        out.put_u8((self.header_match.mode == MatchMode::Any).into());
        put_map(out, &self.header_match.headers, |out, value| put_optional(out, value.as_deref()));
    }

    /// Decodes exactly one valid binding.
    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let mut fields = Fields::new(bytes);
        let binding = get_binding(&mut fields).ok()?;
        (fields.is_empty() && binding.check().is_ok()).then_some(binding)
    }
}

fn get_definition(fields: &mut Fields) -> Result<ExchangeDefinition, CommandError> {
    let name = fields.text()?;
    let owner = get_optional(fields)?;

    let kind = fields.u8()?;
    let settings = ExchangeSettings {
        kind: ExchangeType::from_repr(kind).ok_or(CommandError::Field { field: "type", found: kind.into() })?,
        alternate: get_optional(fields)?,
        internal: fields.flag("internal")?,
        auto_delete: fields.flag("auto_delete")?,
        delay_header: get_optional(fields)?,
    };

    Ok(ExchangeDefinition { name, owner, settings, attributes: get_map(fields, Fields::text)? })
}

fn get_binding(fields: &mut Fields) -> Result<Binding, CommandError> {
    let is_exchange = fields.flag("destination")?;
    let name = fields.text()?;
    let destination = if is_exchange { Destination::Exchange(name) } else { Destination::Topic(name) };
    let key = fields.text()?;

    let mode = if fields.flag("mode")? { MatchMode::Any } else { MatchMode::All };
    let headers = get_map(fields, get_optional)?;
    Ok(Binding { destination, key, header_match: HeaderMatch { mode, headers } })
}

fn put_optional(out: &mut BytesMut, text: Option<&str>) {
    out.put_u8(text.is_some().into());
    if let Some(text) = text {
        put_text(out, text);
    }
}

fn get_optional(fields: &mut Fields) -> Result<Option<String>, CommandError> {
    if fields.flag("is_set")? { fields.text().map(Some) } else { Ok(None) }
}

/// A map that is too long is truncated, and apply still rejects the rest as too long.
fn put_map<V>(out: &mut BytesMut, map: &BTreeMap<String, V>, put_value: impl Fn(&mut BytesMut, &V)) {
    let count = u16::try_from(map.len()).unwrap_or(u16::MAX);
    out.put_u16(count);

    for (name, value) in map.iter().take(count.into()) {
        put_text(out, name);
        put_value(out, value);
    }
}

fn get_map<V>(
    fields: &mut Fields,
    get_value: impl Fn(&mut Fields) -> Result<V, CommandError>,
) -> Result<BTreeMap<String, V>, CommandError> {
    (0..fields.u16()?).map(|_| Ok((fields.text()?, get_value(fields)?))).collect()
}

const CREATE: u8 = 0;
const DELETE: u8 = 1;
const BIND: u8 = 2;
const UNBIND: u8 = 3;
