//! Schedules on real nodes.

mod cluster;
mod commands;
mod http;

use std::time::Duration;

use serde_json::{Value, json};

const PATH: &str = "/v1/topics/jobs/schedules/tick";
const LONG: Duration = Duration::from_secs(30);

fn every_second(message: Value) -> Value {
    let mut body = json!({"interval_ms": 1000});
    body["message"] = message;
    body
}

fn header<'a>(message: &'a Value, name: &str) -> &'a str {
    let found = message["headers"].as_array().unwrap().iter().find(|header| header["name"] == name);
    found.and_then(|header| header["value"].as_str()).unwrap_or_default()
}

/// Asserts that the messages cover each second from the first occurrence on exactly once. Returns the number of missed ones.
#[track_caller]
fn assert_no_gap(created: &Value, messages: &[Value]) -> u64 {
    let mut next_ms = created["next_at_ms"].as_u64().unwrap();
    let mut total = 0;
    for message in messages {
        let missed: u64 = header(message, "mortarmq-missed").parse().unwrap();
        assert_eq!(header(message, "mortarmq-scheduled-at"), (next_ms + missed * 1000).to_string(), "{messages:?}");

        next_ms += (missed + 1) * 1000;
        total += missed;
    }
    total
}
