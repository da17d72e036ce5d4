//! The properties of an exchange, all of which are fixed at its creation.

use std::collections::BTreeMap;

use mortarmq_types::CommitIndex;
use serde::{Deserialize, Serialize};

use super::{ExchangeError, KEY_BYTES_MAX, check_length};
use crate::names::check_topic_name;
use crate::outcome::Refusal;

/// Identifies one incarnation of an exchange, by the command that created it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExchangeId(pub(crate) CommitIndex);

impl ExchangeId {
    /// Stands for the exchange without a name, whose routing keys are topic names.
    pub const DEFAULT: Self = Self(CommitIndex::ZERO);
}

/// The rule by which an exchange matches its bindings. The numbers are stored.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Deserialize,
    Serialize,
    strum::EnumString,
    strum::FromRepr,
    strum::IntoStaticStr,
)]
#[strum(serialize_all = "snake_case")]
#[repr(u8)]
pub enum ExchangeType {
    /// The binding's key equals a routing key.
    #[default]
    Direct = 0,
    /// Every binding matches.
    Fanout = 1,
    /// The binding's key is a pattern of dot-separated words, in which `*` stands for one word and `#` for any number.
    Topic = 2,
    /// The binding names record headers.
    Headers = 3,
}

impl ExchangeType {
    /// The type's name in the APIs.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// The settings of an exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct ExchangeSettings {
    /// Its type.
    pub kind: ExchangeType,
    /// The exchange that gets the messages that match no binding. It need not exist.
    pub alternate: Option<String>,
    /// Whether clients are barred from publishing to it.
    pub internal: bool,
    /// Whether it is deleted when its last binding is removed.
    pub auto_delete: bool,
    /// The header that holds the delay of a message that enters here, in decimal milliseconds.
    pub delay_header: Option<String>,
}

impl ExchangeSettings {
    /// Checks that a request repeats these settings.
    ///
    /// # Errors
    /// With each setting that differs.
    pub fn check_same(&self, requested: &Self) -> Result<(), ExchangeError> {
        let mut differences = Vec::new();
        for ((key, current), (_, requested)) in self.shown().into_iter().zip(requested.shown()) {
            if current != requested {
                differences.push(format!("{key} is {current}, not {requested}"));
            }
        }

        if differences.is_empty() { Ok(()) } else { Err(ExchangeError::Mismatch { differences }) }
    }

    fn shown(&self) -> [(&'static str, String); 5] {
        let quoted = |text: Option<&str>| text.map_or_else(|| "unset".to_owned(), |text| format!("{text:?}"));
        [
            ("type", self.kind.name().to_owned()),
            ("alternate", quoted(self.alternate.as_deref())),
            ("internal", self.internal.to_string()),
            ("auto_delete", self.auto_delete.to_string()),
            ("delay_header", quoted(self.delay_header.as_deref())),
        ]
    }
}

/// An exchange as it was declared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct ExchangeDefinition {
    /// Its name. Letter case is significant.
    pub name: String,
    /// The name of the credential that created it.
    pub owner: Option<String>,
    pub settings: ExchangeSettings,
    /// The attributes of a protocol adapter, which apply does not read.
    pub attributes: BTreeMap<String, String>,
}

impl ExchangeDefinition {
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        check_topic_name(&self.name).map_err(Refusal::Name)?;
        if let Some(alternate) = &self.settings.alternate {
            check_topic_name(alternate).map_err(Refusal::Name)?;
        }

        if let Some(header) = &self.settings.delay_header {
            if header.is_empty() {
                return Err(ExchangeError::Invalid("delay_header is empty; name a header, or leave it out").into());
            }
            check_length(header.len(), KEY_BYTES_MAX, "bytes in delay_header")?;
        }

        Ok(check_length(self.bytes(), ATTRIBUTE_BYTES_MAX, "bytes of attributes per exchange")?)
    }

    /// The size that counts toward [`TABLE_BYTES_MAX`](super::TABLE_BYTES_MAX).
    pub(super) fn bytes(&self) -> usize {
        self.attributes.iter().map(|(name, value)| name.len() + value.len() + PAIR_BYTES).sum()
    }
}

/// The memory that a name and a value take in addition to their text.
pub(super) const PAIR_BYTES: usize = 48;
/// This keeps every text within its 16-bit length.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
