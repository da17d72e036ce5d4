//! The text of a scalar value. Messages and bindings both use it, so that equal values match whatever their types are.

use std::fmt::Write as _;

use amq_protocol::types::AMQPValue;
use bytes::{BufMut, BytesMut};

use super::table::Value;

/// The text that a binding's argument matches; `None` for void, an array or a table.
#[must_use]
pub fn value_text(value: &AMQPValue) -> Option<Vec<u8>> {
    let value = match value {
        AMQPValue::Void | AMQPValue::FieldArray(_) | AMQPValue::FieldTable(_) => return None,
        AMQPValue::Boolean(flag) => Value::Boolean(*flag),
        AMQPValue::ShortShortInt(number) => Value::Integer((*number).into()),
        AMQPValue::ShortShortUInt(number) => Value::Integer((*number).into()),
        AMQPValue::ShortInt(number) => Value::Integer((*number).into()),
        AMQPValue::ShortUInt(number) => Value::Integer((*number).into()),
        AMQPValue::LongInt(number) => Value::Integer((*number).into()),
        AMQPValue::LongUInt(number) => Value::Integer((*number).into()),
        AMQPValue::LongLongInt(number) => Value::Integer(*number),
        AMQPValue::Float(number) => Value::Float(*number),
        AMQPValue::Double(number) => Value::Double(*number),
        AMQPValue::DecimalValue(number) => Value::Decimal { scale: number.scale, digits: number.value.cast_signed() },
        AMQPValue::Timestamp(seconds) => Value::Timestamp(*seconds),
        AMQPValue::ShortString(text) => Value::String(text.as_str().as_bytes()),
        AMQPValue::LongString(text) => Value::String(text.as_bytes()),
        AMQPValue::ByteArray(bytes) => Value::Bytes(bytes.as_slice()),
    };

    let mut text = BytesMut::new();
    put_text(&mut text, value);
    Some(text.into())
}

/// As [`value_text`], for an argument in JSON.
#[must_use]
pub fn json_text(value: &serde_json::Value) -> Option<String> {
    use serde_json::Value as Json;

    match value {
        Json::Null | Json::Array(_) | Json::Object(_) => None,
        Json::String(text) => Some(text.clone()),
        Json::Number(number) if number.is_f64() => Some(number.as_f64()?.to_string()),
        Json::Number(_) | Json::Bool(_) => Some(value.to_string()),
    }
}

/// Appends the text of a value, which is empty for void, an array or a table.
pub(super) fn put_text(out: &mut BytesMut, value: Value<'_>) {
    let written = match value {
        Value::Void | Value::Array(_) | Value::Table(_) => return,
        Value::String(bytes) | Value::Bytes(bytes) => return out.put_slice(bytes),
        Value::Boolean(flag) => write!(out, "{flag}"),
        Value::Integer(number) => write!(out, "{number}"),
        Value::Timestamp(seconds) => write!(out, "{seconds}"),
        Value::Float(number) => write!(out, "{number}"),
        Value::Double(number) => write!(out, "{number}"),
        Value::Decimal { scale, digits } => {
            // A double holds all ten digits, and parsing rounds only once.
            let number: f64 = format!("{digits}e-{scale}").parse().expect("this is the syntax of a number");
            write!(out, "{number}")
        }
    };
    written.expect("the buffer grows as needed");
}
