//! A row of the table, as a message of a batch.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::value::RawValue;

/// The columns that make a message.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Columns<'a> {
    pub(crate) id: i64,
    pub(crate) message_id: Option<&'a str>,
    pub(crate) key: Option<&'a str>,
    /// Empty if the row is too large to read.
    pub(crate) value: Option<&'a [u8]>,
    /// A JSON object; `None` if the row is too large to read.
    pub(crate) headers: Option<&'a str>,
    pub(crate) priority: i32,
    pub(crate) delay_ms: i64,
}

/// A row that the current transaction has locked.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) id: i64,
    pub(crate) message_id: String,
    /// The message as JSON, or the reason why the row is invalid.
    pub(crate) message: Result<String, String>,
}

/// The fields of a message besides its payload.
#[derive(Serialize)]
struct Options<'a> {
    payload_encoding: &'static str,
    idempotency_key: &'a str,
    headers: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    /// A topic without priorities rejects this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<i32>,
    delay_ms: i64,
}

impl Row {
    pub(crate) fn new(columns: Columns<'_>) -> Self {
        let message_id = columns.message_id.unwrap_or_default().to_owned();
        Self { id: columns.id, message_id, message: encode(columns) }
    }
}

fn encode(columns: Columns<'_>) -> Result<String, String> {
    let message_id = columns.message_id.ok_or("the message_id is NULL")?;
    let value = columns.value.ok_or("the value is NULL")?;
    let text = columns.headers.ok_or("the value and the headers are too large for a message")?;
    let given: BTreeMap<String, &RawValue> = serde_json::from_str(text).map_err(|_| "headers must be a JSON object")?;

    let mut headers = BTreeMap::from([("message-id".to_owned(), message_id.to_owned())]);
    for (name, value) in given {
        let value = serde_json::from_str(value.get()).map_err(|_| format!("the header {name:?} must be a string"))?;
        headers.insert(name, value);
    }

    let options = Options {
        payload_encoding: "base64",
        idempotency_key: message_id,
        headers,
        key: columns.key,
        priority: Some(columns.priority).filter(|&priority| priority != 0),
        delay_ms: columns.delay_ms,
    };
    let options = serde_json::to_string(&options).expect("strings and numbers always serialize");

    // Base64 needs no escaping. A serializer would scan it, and grow its buffer to twice the size.
    let fields = options.strip_prefix('{').expect("a struct serializes as an object");
    let mut message = String::from(r#"{"payload":""#);
    message.reserve_exact(value.len().div_ceil(3) * 4 + r#"","#.len() + fields.len());
    STANDARD.encode_string(value, &mut message);
    message.extend([r#"","#, fields]);
    Ok(message)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{Columns, encode};

    fn with_headers(headers: &str) -> Result<Value, String> {
        let columns =
            Columns { message_id: Some("m"), value: Some(b"\xff"), headers: Some(headers), ..Columns::default() };
        encode(columns).map(|text| serde_json::from_str(&text).unwrap())
    }

    #[test]
    fn p3_the_message_id_is_the_idempotency_key() {
        let expected = json!({"payload": "/w==", "payload_encoding": "base64", "idempotency_key": "m",
            "headers": {"message-id": "m"}, "delay_ms": 0});
        assert_eq!(with_headers("{}").unwrap(), expected);

        let own = with_headers(r#"{"message-id": "own"}"#).unwrap();
        assert_eq!((&own["headers"]["message-id"], &own["idempotency_key"]), (&json!("own"), &json!("m")));
    }

    #[test]
    fn headers_must_be_strings() {
        assert_eq!(with_headers(r#"{"tries": 1e999}"#).unwrap_err(), r#"the header "tries" must be a string"#);
        assert_eq!(with_headers("[]").unwrap_err(), "headers must be a JSON object");
    }
}
