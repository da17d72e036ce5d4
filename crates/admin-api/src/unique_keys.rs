//! A JSON object in which no key has two values.

use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde_json::{Map, Value};

/// A JSON object of settings. `Map` itself would silently keep the last of a key's values.
#[derive(Debug, Default)]
pub struct UniqueKeys(pub Map<String, Value>);

impl UniqueKeys {
    /// Adds a setting.
    ///
    /// # Errors
    /// A message that quotes no value, if the key already has another one.
    pub fn insert(&mut self, key: String, value: Value) -> Result<(), String> {
        if self.0.get(&key).is_some_and(|earlier| *earlier != value) {
            return Err(format!("{key:.64} is given twice, with different values"));
        }

        self.0.insert(key, value);
        Ok(())
    }
}

impl<'de> Deserialize<'de> for UniqueKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for UniqueKeys {
    type Value = Self;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self, A::Error> {
        while let Some((key, value)) = entries.next_entry()? {
            self.insert(key, value).map_err(Error::custom)?;
        }
        Ok(self)
    }
}
