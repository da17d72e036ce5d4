//! The definition of a schedule, as flags and topology files give it.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mortarmq_admin_api::ScheduleView;
use mortarmq_calendar::{Calendar, DEFAULT_ZONE};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

use crate::admin::{Admin, Method, Route};
use crate::errors::Failure;

/// A timing and a message. The payload and the key are text, or Base64 if their encoding says so.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    pub(super) cron: Option<String>,
    pub(super) time_zone: Option<String>,
    #[serde(default, deserialize_with = "duration")]
    pub(super) interval_ms: Option<u64>,
    pub(super) payload: String,
    pub(super) payload_encoding: Option<Encoding>,
    pub(super) key: Option<String>,
    pub(super) key_encoding: Option<Encoding>,
    pub(crate) partition: Option<u16>,
    pub(crate) priority: Option<u8>,
    #[serde(default, deserialize_with = "duration")]
    pub(super) ttl_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) headers: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Encoding {
    Base64,
}

impl Spec {
    /// The definition of a broker's schedule; `None` if the caller may not read its message.
    pub(crate) fn from_view(view: &ScheduleView) -> Option<Self> {
        let message = view.message.clone()?;
        let (payload, payload_encoding) = match message.payload_encoding {
            Some(_) => encode(STANDARD.decode(message.payload.get().trim_matches('"')).ok()?),
            None => (message.payload.get().to_owned(), None),
        };

        Some(Self {
            cron: view.cron.clone(),
            time_zone: view.time_zone.clone(),
            interval_ms: view.interval_ms,
            payload,
            payload_encoding,
            key: message.key,
            key_encoding: message.key_encoding.and(Some(Encoding::Base64)),
            partition: message.partition,
            priority: message.priority,
            ttl_ms: message.ttl_ms,
            headers: message.headers,
        })
    }

    /// Validates it, and gives it the form that [`Self::from_view`] returns.
    pub(crate) fn normalize(&mut self) -> Result<(), String> {
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() * 1000;
        Calendar::new(self.cron.as_deref(), self.time_zone.as_deref(), self.interval_ms)
            .and_then(|calendar| calendar.first_after(now_ms))
            .map_err(|error| error.to_string())?;
        if self.cron.is_some() {
            self.time_zone.get_or_insert_with(|| DEFAULT_ZONE.to_owned());
        }

        (self.payload, self.payload_encoding) = encode(decode("payload", &self.payload, self.payload_encoding)?);
        if self.payload.is_empty() {
            return Err("the payload is empty".to_owned());
        }

        let (key, key_encoding) = encode(decode("key", self.key.as_deref().unwrap_or_default(), self.key_encoding)?);
        self.key = Some(key).filter(|key| !key.is_empty());
        self.key_encoding = key_encoding;
        self.ttl_ms = self.ttl_ms.filter(|ms| *ms != 0);
        Ok(())
    }

    /// The bytes of the payload.
    pub(crate) fn value(&self) -> Vec<u8> {
        decode("payload", &self.payload, self.payload_encoding).expect("it was normalized")
    }

    /// Its fields by name.
    pub(crate) fn fields(&self) -> serde_json::Map<String, Value> {
        serde_json::from_value(json!(self)).expect("a struct is an object")
    }

    /// Creates or replaces a schedule.
    pub(crate) fn set(&self, admin: &Admin, topic: &str, name: &str) -> Result<ScheduleView, Failure> {
        let exact =
            Self { payload: STANDARD.encode(self.value()), payload_encoding: Some(Encoding::Base64), ..self.clone() };
        let mut message = exact.fields();
        let body = json!({
            "cron": message.remove("cron"),
            "time_zone": message.remove("time_zone"),
            "interval_ms": message.remove("interval_ms"),
            "message": message,
        });

        let route = Route { path: &["v1", "topics", topic, "schedules", name], query: &[] };
        admin.ask_of_topic(topic, route, Method::Put(&body.to_string()))
    }
}

/// Bytes as text if they are UTF-8, and otherwise as Base64.
pub(super) fn encode(bytes: Vec<u8>) -> (String, Option<Encoding>) {
    match String::from_utf8(bytes) {
        Ok(text) => (text, None),
        Err(error) => (STANDARD.encode(error.as_bytes()), Some(Encoding::Base64)),
    }
}

fn decode(field: &str, text: &str, encoding: Option<Encoding>) -> Result<Vec<u8>, String> {
    match encoding {
        Some(Encoding::Base64) => {
            STANDARD.decode(text).map_err(|_| format!("{field} is not standard Base64 with padding"))
        }
        None => Ok(text.into()),
    }
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let text = match Value::deserialize(deserializer)? {
        Value::String(text) => text,
        other => other.to_string(),
    };
    mortarmq_text::units::milliseconds(&text).map(Some).map_err(D::Error::custom)
}
