//! The configuration file: JSON or TOML, by its extension.

use std::path::Path;

use mortarmq_admin_api::UniqueKeys;
use mortarmq_service::access::without_values;

use super::ConfigError;

/// Reads the keys and values of a file. A syntax error gives its position but never quotes the file, which holds secrets.
pub(super) fn read(path: &Path) -> Result<serde_json::Map<String, serde_json::Value>, ConfigError> {
    let text = mortarmq_text::file::read_file(path, BYTES_MAX)
        .map_err(|source| ConfigError::Read { path: path.to_path_buf(), source })?;
    let syntax = |reason: String| ConfigError::Syntax { path: path.to_path_buf(), reason };
    match path.extension().and_then(|extension| extension.to_str()).map(str::to_lowercase).as_deref() {
        Some("json") => {
            serde_json::from_str(&text).map(|UniqueKeys(keys)| keys).map_err(|error| syntax(without_values(&error)))
        }
        Some("toml") => toml::from_str(&text).map_err(|error| syntax(describe(&error, &text))),
        _ => Err(syntax("the file name must end in .json or .toml".to_owned())),
    }
}

fn describe(error: &toml::de::Error, text: &str) -> String {
    let message = without_values(&error.message());
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else { return message };
    let (line, column) = (before.split('\n').count(), before.chars().rev().take_while(|it| *it != '\n').count() + 1);
    format!("{message} at line {line} column {column}")
}

/// Enough for tens of thousands of tokens.
const BYTES_MAX: usize = 16 << 20;
