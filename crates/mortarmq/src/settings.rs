//! Parses `--set KEY=VALUE` and `set … KEY=VALUE` into the JSON object sent in requests. The server validates keys and
//! ranges.

use serde_json::{Map, Value};

use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, warn};

/// One `KEY=VALUE`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Setting {
    key: String,
    value: Value,
}

/// Parses `KEY=VALUE`. A value that is not valid JSON is a string, so `order=none` needs no quotes.
///
/// # Errors
/// A message for the user if the `=` or the key is missing, or as [`normalize`].
pub(crate) fn parse(text: &str) -> Result<Setting, String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    let (key, value) = (key.trim(), value.trim());
    if key.is_empty() {
        return Err("missing key before =".to_owned());
    }
    // The name of a credential keeps its case, and may look like a number.
    if key == "owner" {
        return Ok(Setting { key: key.to_owned(), value: value.into() });
    }
    let value = serde_json::from_str(value).unwrap_or_else(|_| Value::from(value));
    Ok(Setting { key: key.to_owned(), value: normalize(key, value)? })
}

/// Converts a value to the form that the broker takes: a size, duration or quoted number becomes a number, and a name
/// lower case.
///
/// # Errors
/// A message for the user if the key names a unit and the text is no such quantity.
pub(crate) fn normalize(key: &str, value: Value) -> Result<Value, String> {
    let Value::String(text) = value else { return Ok(value) };
    let name = text.to_lowercase();
    match mortarmq_text::units::parser_of(key) {
        Some(parser) => parser(&text).map(Value::from),
        None => Ok(serde_json::from_str(&name).unwrap_or(Value::String(name))),
    }
}

/// The settings as JSON text, or an empty string if there are none. For a repeated key, the last value wins.
pub(crate) fn to_json(settings: &[Setting]) -> String {
    if settings.is_empty() {
        return String::new();
    }
    to_object(settings).to_string()
}

/// The settings as a JSON request body.
pub(crate) fn to_object(settings: &[Setting]) -> Value {
    Value::Object(to_map(settings))
}

fn to_map(settings: &[Setting]) -> Map<String, Value> {
    settings.iter().map(|setting| (setting.key.clone(), setting.value.clone())).collect()
}

/// Whether every given setting has its value in `settings`.
pub(crate) fn are_in(given: &[Setting], settings: &Map<String, Value>) -> bool {
    given.iter().all(|setting| settings.get(&setting.key) == Some(&setting.value))
}

/// Warns of given settings that cancel each other. `current` has the other settings, as far as they are known.
pub(crate) fn warn_of_conflicts(given: &[Setting], current: &Map<String, Value>) {
    if let Some(warning) = mortarmq_server::backoff_warning(&to_map(given), current) {
        warn(warning);
    }
}

/// Prints the new value of each setting that was given.
pub(crate) fn print(settings: &Map<String, Value>, given: &[Setting], args: RowArgs) -> Result<(), Failure> {
    warn_of_conflicts(given, settings);

    let mut rows = Rows::listed(&["setting", "value"], args);
    for (key, value) in settings.iter().filter(|(key, _)| given.iter().any(|setting| setting.key == **key)) {
        rows.push(vec![Cell::Text(key.clone()), Cell::json(value)])?;
    }
    rows.finish()
}

#[cfg(test)]
mod tests {
    use super::{parse, to_json};

    #[test]
    fn values_are_numbers_flags_or_text_as_they_look() {
        let all: Vec<_> = ["lease_ms=2s", "keep_settled=True", "order = None", "start={\"0\":41}", "x=a=b"]
            .iter()
            .map(|text| parse(text).expect("KEY=VALUE"))
            .collect();
        let json = r#"{"keep_settled":true,"lease_ms":2000,"order":"none","start":{"0":41},"x":"a=b"}"#;
        assert_eq!(to_json(&all), json);
        let plain = ["lease_ms=2000", "keep_settled=true", "order=none"].map(|text| parse(text).expect("KEY=VALUE"));
        assert_eq!(to_json(&plain), r#"{"keep_settled":true,"lease_ms":2000,"order":"none"}"#);
        assert_eq!(to_json(&[]), "");
        assert!(parse("lease_ms").is_err() && parse("lease_ms=1GiB").is_err() && parse("=1").is_err());
    }
}
