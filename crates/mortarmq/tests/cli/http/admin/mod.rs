//! The admin API on its own listener: the exact JSON of its routes, the effect of each field, and invalid requests.

mod cluster;
mod dead_letters;
mod operations;
mod refusals;
mod views;

use serde_json::Value;

use super::client::{Api, Response};
use crate::support::Cluster;

/// Starts one node, and returns it with a client of its admin listener.
fn start() -> (Cluster, Api) {
    let (cluster, _) = Cluster::single();
    let api = Api::new(&cluster.nodes[0].admin_addr);
    (cluster, api)
}

/// The index of the last committed command.
fn commit_index(api: &Api) -> u64 {
    api.get("/stats").expect(200).json()["commit_index"].as_u64().expect("a number")
}

/// Runs an operation on a new single node. Asserts that the response has the position of its command, followed by `fields`.
#[track_caller]
fn expect_committed(api: &Api, fields: &str, operation: impl FnOnce() -> Response) -> Value {
    let before = commit_index(api);
    let body = operation().expect_line(200, &format!(r#"{{"commit_index":*,"epoch":1,{fields}}}"#));

    let index = body["commit_index"].as_u64().expect("a number");
    assert!(before < index && index <= commit_index(api), "not the position of the change after {before}: {body}");
    body
}

/// Asserts a 400 whose message starts with `text`, and returns its code.
#[track_caller]
fn expect_invalid(response: Response, text: &str) -> Value {
    let mut body = response.expect_line(400, r#"{"error":*,"code":*,"outcome":"refused"}"#);
    assert!(body["error"].as_str().is_some_and(|error| error.starts_with(text)), "expected {text:?}: {body}");
    body["code"].take()
}

/// The fields that a topic with two partitions and no retention has in every view.
fn topic_summary(name: &str) -> String {
    let rest = concat!(
        r#""id":*,"partitions":2,"state":"active","created_epoch":1,"created_at":*,"retention_ms":0,"#,
        r#""visibility_timeout_ms":30000,"max_in_flight_per_partition":1024,"max_acked_ahead_per_partition":0,"#,
        r#""role":"standalone""#,
    );
    format!(r#""name":"{name}",{rest}"#)
}
