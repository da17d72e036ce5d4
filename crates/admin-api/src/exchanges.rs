//! `/v1/exchanges`: routing tables, their bindings and their counters.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::balance::difference;
use crate::unique_keys::UniqueKeys;

/// The rule by which an exchange matches a message with its bindings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[derive(strum::Display, strum::EnumString, strum::VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum ExchangeType {
    /// The binding's key equals the routing key.
    #[default]
    Direct,
    /// Every binding matches.
    Fanout,
    /// The binding's key is a pattern of dot-separated words: `*` is one word, and `#` is any number of them.
    Topic,
    /// The binding's `match` holds for the message's headers.
    Headers,
}

/// The definition of an exchange, which never changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExchangeRequest {
    /// The name.
    pub name: String,
    /// How it matches.
    #[serde(rename = "type")]
    pub kind: ExchangeType,
    /// The exchange that receives the messages that match no binding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alternate: Option<String>,
    /// Whether it refuses publishes, and only receives messages from other exchanges.
    #[serde(default)]
    pub internal: bool,
    /// Whether it is deleted when its last binding is removed.
    #[serde(default)]
    pub auto_delete: bool,
    /// The header that holds a message's delay in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_header: Option<String>,
}

/// One page of the exchange list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ExchangePage {
    /// The exchanges, ordered by name.
    pub exchanges: Vec<ExchangeView>,
    /// The `page_token` of the next page; empty after the last.
    pub next_page_token: String,
}

/// One exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ExchangeView {
    /// The name.
    pub name: String,
    /// How it matches.
    #[serde(rename = "type")]
    pub kind: ExchangeType,
    /// The exchange that receives the messages that match no binding.
    pub alternate: Option<String>,
    /// Whether it refuses publishes, and only receives messages from other exchanges.
    pub internal: bool,
    /// Whether it is deleted when its last binding is removed.
    pub auto_delete: bool,
    /// The header that holds a message's delay in milliseconds.
    pub delay_header: Option<String>,
    /// The credential that created it.
    pub owner: Option<String>,
    /// The number of bindings that lead from it.
    pub bindings: u64,
    /// Its counters.
    #[serde(flatten)]
    pub counters: ExchangeCounters,
}

impl ExchangeView {
    /// The request that creates an equal exchange.
    #[must_use]
    pub fn definition(&self) -> ExchangeRequest {
        ExchangeRequest {
            name: self.name.clone(),
            kind: self.kind,
            alternate: self.alternate.clone(),
            internal: self.internal,
            auto_delete: self.auto_delete,
            delay_header: self.delay_header.clone(),
        }
    }
}

/// The counters of the messages that entered at one exchange. Those from another exchange count there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ExchangeCounters {
    /// Messages that entered.
    pub received: u64,
    /// Messages that were stored in at least one topic.
    pub routed: u64,
    /// Messages that matched no topic.
    pub unroutable: u64,
    /// Messages that a matching topic refused, and that were therefore stored nowhere.
    pub rejected: u64,
    /// Stored copies of the routed messages.
    pub copies: u64,
    /// Copies that a matching topic refused, whether or not other topics stored the message; omitted if 0.
    #[serde(default, skip_serializing_if = "crate::summary::is_zero")]
    pub refused_copies: u64,
}

impl ExchangeCounters {
    /// `received` minus its three outcomes; 0 if they balance (P9).
    #[must_use]
    pub fn difference(&self) -> i64 {
        difference(self.received, &[self.routed, self.unroutable, self.rejected])
    }
}

/// An exchange's row in the balance and the statistics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ExchangeBalance {
    /// The exchange's name.
    pub exchange: String,
    /// The number of bindings that lead from it.
    pub bindings: u64,
    /// Its counters.
    #[serde(flatten)]
    pub counters: ExchangeCounters,
}

/// One page of the bindings that lead from an exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct BindingPage {
    /// The bindings.
    pub bindings: Vec<Binding>,
    /// The `page_token` of the next page; empty after the last.
    pub next_page_token: String,
}

/// One page of the bindings that lead to a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct IncomingBindingPage {
    /// The bindings, ordered by their exchanges.
    pub bindings: Vec<IncomingBinding>,
    /// The `page_token` of the next page; empty after the last.
    pub next_page_token: String,
}

/// A binding, with the exchange that it leads from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct IncomingBinding {
    /// The exchange.
    pub source: String,
    /// The binding.
    #[serde(flatten)]
    pub binding: Binding,
}

/// A binding, without the exchange that it leads from. It has either `topic` or `exchange`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Binding {
    /// The topic that it leads to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The exchange that it leads to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exchange: Option<String>,
    /// The routing key for a `direct` exchange, or the pattern for a `topic` exchange.
    #[serde(default)]
    pub key: String,
    /// The condition for a `headers` exchange.
    #[serde(default, rename = "match", skip_serializing_if = "Option::is_none")]
    pub matching: Option<HeaderMatch>,
}

/// A condition on a message's headers.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct HeaderMatch {
    /// How many of `headers` must match.
    pub mode: MatchMode,
    /// The text that each header must have, or `null` if it only has to be present.
    #[serde(deserialize_with = "header_values")]
    pub headers: BTreeMap<String, Option<String>>,
}

/// How many headers of a condition must match.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[derive(strum::Display, strum::EnumString, strum::VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum MatchMode {
    /// Every header.
    #[default]
    All,
    /// At least one header.
    Any,
}

/// The result of a publish to an exchange.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Routed {
    /// The number of topics that stored the message.
    pub copies: u32,
    /// Those among the first 100 of them on which the caller has a grant, unless the result is that of an earlier request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stored_in: Vec<String>,
    /// Whether this is the result of an earlier request.
    pub deduplicated: bool,
    /// With `partial`, the number of topics that refused the message, if any did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused_copies: Option<u32>,
    /// The names of the first 100 of them, unless the result is that of an earlier request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused_by: Vec<String>,
}

/// Accepts integers and booleans as their text. A fraction has several spellings, so its sender must choose one.
fn header_values<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<String, Option<String>>, D::Error> {
    let mut headers = BTreeMap::new();
    for (name, value) in UniqueKeys::deserialize(deserializer)?.0 {
        let text = match value {
            Value::Null => None,
            Value::String(text) => Some(text),
            Value::Bool(flag) => Some(flag.to_string()),
            Value::Number(number) if !number.is_f64() => Some(number.to_string()),
            Value::Number(_) | Value::Array(_) | Value::Object(_) => {
                let message = format!("headers match as text; give {name:.64} a string, or null for any value");
                return Err(serde::de::Error::custom(message));
            }
        };
        headers.insert(name, text);
    }
    Ok(headers)
}
