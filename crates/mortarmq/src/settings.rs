//! Parses `--set KEY=VALUE` and `set … KEY=VALUE` into the JSON object sent in requests. The server validates keys and
//! ranges.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use mortarmq_admin_api::{UniqueKeys, total_backoff_ms};
use serde_json::{Map, Value};

use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note, warn};

/// One `KEY=VALUE`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Setting {
    key: String,
    value: Value,
}

/// Parses `KEY=VALUE`. A value that is not valid JSON is a string, so `order=none` needs no quotes. `unset` is `null`.
///
/// # Errors
/// A message for the user if the `=` or the key is missing, or as [`normalize`].
pub(crate) fn parse(text: &str) -> Result<Setting, String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    let key = mortarmq_server::canonical_key(key.trim());
    let value = value.trim();
    if key.is_empty() {
        return Err("missing key before =".to_owned());
    }
    // The name of a credential keeps its case, and may look like a number.
    if key == "owner" {
        return Ok(Setting { key: key.to_owned(), value: value.into() });
    }
    if value.eq_ignore_ascii_case("unset") {
        return Ok(Setting { key: key.to_owned(), value: Value::Null });
    }

    let parsed = serde_json::from_str(value).ok().filter(|parsed: &Value| parsed.is_string() || !is_text(key));
    let value = parsed.unwrap_or_else(|| Value::from(value));
    Ok(Setting { key: key.to_owned(), value: normalize(key, value)? })
}

/// As [`parse`], for a command that can also unset a key.
pub(crate) fn parse_change(text: &str) -> Result<Setting, String> {
    parse(text).map_err(|cause| format!("{cause}; to remove a setting, use KEY=unset"))
}

/// Converts a value to the form that the broker takes: a size, duration or quoted number becomes a number, and a name
/// lower case. An exchange or a routing key stays as it is.
///
/// # Errors
/// A message for the user if the key names a unit and the text is no such quantity.
pub(crate) fn normalize(key: &str, value: Value) -> Result<Value, String> {
    if is_text(key) {
        return Ok(value);
    }

    let Value::String(text) = value else { return Ok(value) };
    let name = text.to_lowercase();
    match mortarmq_text::units::parser_of(key) {
        Some(parser) => parser(&text).map(Value::from),
        None => Ok(serde_json::from_str(&name).unwrap_or(Value::String(name))),
    }
}

fn is_text(key: &str) -> bool {
    mortarmq_server::Setting::named(key).is_some_and(mortarmq_server::Setting::is_text)
}

/// The settings as JSON text, or an empty string if there are none.
///
/// # Errors
/// As [`to_object`].
pub(crate) fn to_json(settings: &[Setting]) -> Result<String, Failure> {
    if settings.is_empty() {
        return Ok(String::new());
    }
    Ok(to_object(settings)?.to_string())
}

/// The settings as a JSON request body.
///
/// # Errors
/// If a key has two different values.
pub(crate) fn to_object(settings: &[Setting]) -> Result<Value, Failure> {
    let mut object = UniqueKeys::default();
    for Setting { key, value } in settings.iter().cloned() {
        object.insert(key, value).map_err(|cause| Failure::arguments(cause, "give it once, under one name"))?;
    }
    Ok(Value::Object(object.0))
}

/// Whether every given setting has its value in `settings`.
pub(crate) fn are_in(given: &[Setting], settings: &Map<String, Value>) -> bool {
    given.iter().all(|setting| settings.get(&setting.key) == Some(&setting.value))
}

/// Warns of given settings that cancel each other. `current` has the other settings, as far as they are known.
pub(crate) fn warn_of_conflicts(given: &[Setting], current: &Map<String, Value>) {
    if let Ok(Value::Object(given)) = to_object(given)
        && let Some(warning) = mortarmq_server::backoff_warning(&given, current)
    {
        warn(warning);
    }
}

/// Says how long the attempts of a failing message last under these settings, if they are limited. `condition` ends the sentence.
pub(crate) fn note_attempts(settings: &Map<String, Value>, condition: &str) {
    let Some(total_ms) = total_backoff_ms(settings) else { return };

    let total = humantime::format_duration(Duration::from_millis(total_ms));
    let attempts = match &settings["max_attempts"] {
        one if one == 1 => "its first attempt".to_owned(),
        count if total_ms == 0 => format!("{count} attempts without a backoff"),
        count => format!("{count} attempts and at most {total} of backoff"),
    };
    note(format_args!("a failing message becomes a dead letter after {attempts}{condition}"));
}

/// The columns of [`push_all`].
pub(crate) const COLUMNS: &[&str] = &["setting", "value", "source"];

/// Adds a row for each setting.
pub(crate) fn push_all<'a>(
    rows: &mut Rows<impl Write>,
    settings: impl IntoIterator<Item = (&'a String, &'a Value)>,
    sources: &BTreeMap<String, String>,
) -> Result<(), Failure> {
    for (key, value) in settings {
        rows.push(vec![Cell::Text(key.clone()), Cell::json(value), Cell::text(sources.get(key).map(String::as_str))])?;
    }
    Ok(())
}

/// Starts a table of settings and their sources. Scripts read the TSV as pairs, so there each source has a row of its own.
pub(crate) fn table<'a>(
    settings: impl IntoIterator<Item = (&'a String, &'a Value)>,
    sources: &BTreeMap<String, String>,
    args: RowArgs,
) -> Result<Rows, Failure> {
    if args.json || std::io::stdout().is_terminal() {
        let mut rows = Rows::listed(COLUMNS, args);
        push_all(&mut rows, settings, sources)?;
        return Ok(rows);
    }

    let mut rows = Rows::listed(&COLUMNS[..2], args);
    for (key, value) in settings {
        rows.push(vec![Cell::Text(key.clone()), Cell::json(value)])?;
    }
    for (key, source) in sources {
        rows.push(vec![Cell::Text(format!("source.{key}")), Cell::Text(source.clone())])?;
    }
    Ok(rows)
}

/// Prints the broker's warnings, and the new value of each setting that was given.
pub(crate) fn print(
    settings: &Map<String, Value>,
    warnings: &[String],
    given: &[Setting],
    args: RowArgs,
) -> Result<(), Failure> {
    for warning in warnings {
        warn(warning);
    }

    let mut rows = Rows::listed(&["setting", "value"], args);
    for (key, value) in settings.iter().filter(|(key, _)| given.iter().any(|setting| setting.key == **key)) {
        rows.push(vec![Cell::Text(key.clone()), Cell::json(value)])?;
    }
    for setting in given.iter().filter(|setting| setting.value.is_null() && !settings.contains_key(&setting.key)) {
        rows.push(vec![Cell::Text(setting.key.clone()), Cell::json(&setting.value)])?;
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
        assert_eq!(to_json(&all).unwrap(), json);
        let plain = ["lease_ms=2000", "keep_settled=true", "order=none"].map(|text| parse(text).expect("KEY=VALUE"));
        assert_eq!(to_json(&plain).unwrap(), r#"{"keep_settled":true,"lease_ms":2000,"order":"none"}"#);
        assert_eq!(to_json(&[]).unwrap(), "");
        assert!(parse("lease_ms").is_err() && parse("lease_ms=1GiB").is_err() && parse("=1").is_err());
    }
}
