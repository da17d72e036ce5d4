//! The commands that change exchanges and bindings, and their encoding, which snapshots share. All need apply version 3.

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::codec::Fields;
use super::field::{Field, Truncated, discriminant, fields, variants};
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
    /// Adds or removes one [variant](crate::exchange::Exchange::variants) of a binding. It needs apply version 4.
    Variant { source: String, binding: Binding, owner: Option<String>, variant: u64, is_bound: bool },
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
            Self::Bind { binding, .. } | Self::Unbind { binding, .. } | Self::Variant { binding, .. } => {
                Ok(binding.check()?)
            }
        }
    }
}

impl ExchangeDefinition {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        self.write(out);
    }

    /// Decodes exactly one valid definition.
    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let mut fields = Fields::new(bytes);
        let definition: Self = fields.read("definition").ok()?;
        (fields.is_empty() && definition.check().is_ok()).then_some(definition)
    }
}

impl Binding {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        self.write(out);
    }

    /// Decodes exactly one valid binding.
    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let mut fields = Fields::new(bytes);
        let binding: Self = fields.read("binding").ok()?;
        (fields.is_empty() && binding.check().is_ok()).then_some(binding)
    }
}

variants!(ExchangeCommand {
    0 => Create(definition),
    1 => Delete { name, owner, if_unused },
    2 => Bind { source, binding, owner },
    3 => Unbind { source, binding, owner },
    4 => Variant { source, binding, owner, variant, is_bound },
});

// Apply still rejects a truncated map of attributes or headers as too long.
fields!(ExchangeDefinition { name, owner, settings, attributes as Truncated });
fields!(ExchangeSettings { kind, alternate, internal, auto_delete, delay_header });
discriminant!(ExchangeType);

fields!(Binding { destination, key, header_match });
variants!(Destination { 0 => Topic(name), 1 => Exchange(name) });
fields!(HeaderMatch { mode, headers as Truncated });
variants!(MatchMode { 0 => All, 1 => Any });
