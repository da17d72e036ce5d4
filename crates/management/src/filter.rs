//! The filter on the names of a list. Compiling and matching it takes bounded time, but too long for a thread of the runtime.

use std::time::{Duration, Instant};

use mortarmq_service::schema::is_costly_to_fold;
use regex::RegexBuilder;
use serde_json::Value;

use crate::error::Error;

/// Keeps the rows whose names match a regex, ignoring case.
pub(crate) fn matching(rows: Vec<Value>, pattern: &str) -> Result<Vec<Value>, Error> {
    let pattern = format!("(?i){pattern}");
    if is_costly_to_fold([&pattern]) {
        return Err(unsupported("it has too many large classes"));
    }
    let regex = RegexBuilder::new(&pattern).size_limit(REGEX_BYTES_MAX).build().map_err(unsupported)?;

    let deadline = Instant::now() + MATCH_TIME_MAX;
    let mut kept = Vec::new();
    for row in rows {
        if Instant::now() > deadline {
            return Err(unsupported("it takes too long to match"));
        }
        if regex.is_match(row["name"].as_str().unwrap_or_default()) {
            kept.push(row);
        }
    }
    Ok(kept)
}

fn unsupported(reason: impl std::fmt::Display) -> Error {
    Error::bad_request("bad_request", format!("name is no supported regex: {reason}"))
}

const REGEX_BYTES_MAX: usize = 1 << 20;
/// Each byte of each name can cost a step in every state of the regex, and other lists wait meanwhile.
const MATCH_TIME_MAX: Duration = Duration::from_secs(2);
