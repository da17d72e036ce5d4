//! `/v1/topics/{topic}/schema`: the versions of a topic's JSON Schema.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;
use utoipa::ToSchema;

/// All versions of a topic's schema.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct SchemaHistory {
    /// The topic's name.
    pub topic: String,
    /// The current version; 0 without a schema.
    pub version: u32,
    /// The versions, oldest first.
    pub versions: Vec<SchemaVersion>,
}

/// One version of a schema.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct SchemaVersion {
    /// The version, starting at 1.
    pub version: u32,
    /// The document.
    pub schema: JsonText,
}

/// The text of a JSON document other than a string. It is written into JSON unchanged, and into a binary format as a string.
/// Reading it from JSON sorts its keys.
#[derive(Clone, Debug, PartialEq, Eq, ToSchema)]
#[schema(value_type = Value)]
pub struct JsonText(pub String);

impl From<&str> for JsonText {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl Serialize for JsonText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return serializer.serialize_str(&self.0);
        }
        serde_json::from_str::<&RawValue>(&self.0).map_err(serde::ser::Error::custom)?.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for JsonText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // `RawValue` would keep the text, but it cannot be read inside a flattened struct.
        Ok(Self(match Value::deserialize(deserializer)? {
            Value::String(text) => text,
            document => document.to_string(),
        }))
    }
}
