//! Renders a report as one JSON object, described by `schema/report.json`.

use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use super::Report;

/// The report as one JSON object.
///
/// # Errors
/// If a record is no longer valid JSON, which means that its file changed during the check.
pub fn as_json(report: &Report) -> Result<String, serde_json::Error> {
    serde_json::to_string(report)
}

/// Writes a line of a history as the JSON value that it holds.
pub(super) fn verbatim<S: Serializer>(line: &str, serializer: S) -> Result<S::Ok, S::Error> {
    let record: &RawValue = serde_json::from_str(line.trim()).map_err(serde::ser::Error::custom)?;
    record.serialize(serializer)
}
