//! The data directory and the backup of release 0.5.0, as `0.5.0.sh` wrote them.
//!
//! The data holds everything twice. Names with the prefix `checkpoint` are in the checkpoint and the backup. Names with the prefix
//! `journal` were created after both. In `tests/clients/workers/test_released.py`, the clients' workers finish the jobs with steps.

use std::path::Path;

use serde_json::{Value, json};

use super::{payloads, receipt, restored_backup, start, verified_data};
use crate::http::client::{Api, Topic, assert_fields, column, handle};

#[test]
fn data_opens_whole() {
    let directory = tempfile::tempdir().expect("a directory");
    assert_contents(&verified_data("0.5.0", directory.path()), &["checkpoint", "journal"]);
}

#[test]
fn backup_restores() {
    let directory = tempfile::tempdir().expect("a directory");
    assert_contents(&restored_backup("0.5.0", directory.path()), &["checkpoint"]);
}

/// Starts a node on `data`, and continues the work of each prefix.
fn assert_contents(data: &Path, prefixes: &[&str]) {
    let (_broker, api) = start(data);
    let api = api.with("x-narad-client", "tests fixture:1");

    for prefix in prefixes {
        let jobs = format!("{prefix}-jobs");
        let index = format!("{prefix}-index");
        assert_on_dead(&api, &jobs);
        assert_declaration(&api, &jobs, receipt(data, &format!("{jobs}-declaration")));
        assert_saved_values(&api.topic(&jobs), &receipt(data, &jobs));
        assert_canceled_while_running(&api, &jobs, &receipt(data, &format!("{jobs}-canceled")));
        assert_timed_pause(&api.topic(&index));
        assert_uniqueness(&api.topic(&index), &index);

        let with_result = api.topic(&jobs).get("/jobs/0/0").expect(200).json();
        assert_fields(&with_result, json!({"state_name": "done", "result": "x".repeat(60_000)}));

        for language in ["python", "typescript"] {
            assert_steps(&api, &receipt(data, &format!("{prefix}-{language}")));
        }
    }
}

fn assert_on_dead(api: &Api, task: &str) {
    let receive = json!({"receive": {"topics": [format!("$dlq.{task}")], "max": 2}});
    let received = api.post("/v1/work", receive).expect(200).json();
    assert_eq!(column(&received["messages"], "payload"), json!([2]));
    assert_fields(&received["messages"][0]["dead_letter"], json!({"reason": "rejected", "error": "unpaid"}));
}

fn assert_declaration(api: &Api, task: &str, mut declaration: Value) {
    let max_attempts = || api.topic(task).get("/groups/default").expect(200).json()["settings"]["max_attempts"].clone();
    assert_eq!(api.get(&format!("/v1/tasks/{task}")).expect(200).json()["app"], task);

    for phase in ["run", "start"] {
        declaration["phase"] = json!(phase);
        let response = api.post("/v1/declarations", declaration.clone()).expect(200);
        assert_eq!(max_attempts(), 9, "a known version leaves an operator's change");
        assert_eq!(response.text.contains("in place of 7"), phase == "start");
    }
}

fn assert_saved_values(jobs: &Topic, leased: &Value) {
    let saved = || jobs.get("/jobs/0/2/saved").expect(200).json();
    let save = format!("/ack?receipt_handle={}&settle=save", handle(leased));
    assert_fields(&saved(), json!({"values": {"page": 3, "progress": 0.5}, "complete": true}));

    jobs.post(&save, r#"{"values": {"page": 2}, "number": 2}"#).expect(204);
    assert_eq!(saved()["values"]["page"], 3, "a delayed save replaces no value with a higher number");

    jobs.post(&save, r#"{"values": {"page": 4}, "number": 4}"#).expect(204);
    jobs.settle(leased, "").expect(204);
    assert_fields(&saved(), json!({"values": {"page": 4, "progress": 0.5}, "complete": true}));
}

fn assert_canceled_while_running(api: &Api, task: &str, leased: &Value) {
    for action in ["extend", "release"] {
        let settle = json!({"settle": [{"topic": task, "receipt_handle": handle(leased), "action": action}]});
        assert_eq!(api.post("/v1/work", settle).expect(200).json()["results"][0]["status"], 204, "{action}");
    }

    api.topic(task).consume("").expect(204);
    assert_eq!(api.topic(task).get("/jobs/0/3").expect(200).json()["state_name"], "canceled");
}

fn assert_timed_pause(index: &Topic) {
    let group = index.get("/groups/default").expect(200).json();
    let resumes_in_ms = group["resumes_in_ms"].as_u64().expect("the pause has an end");
    assert!((11 * HOUR_MS..12 * HOUR_MS).contains(&resumes_in_ms), "{group}");
    index.consume("").expect(204);

    index.post("/groups/default/resume", "").expect(200);
}

fn assert_uniqueness(index: &Topic, name: &str) {
    let successor = |offset| {
        index.get(&format!("/jobs/0/{offset}?wait=10s")).expect(200).json()["superseded_by"]["sequence"].clone()
    };
    assert_eq!(successor(0), 3);

    let unique = json!({"payload": 4, "key": "acme", "headers": {"mortarmq-unique": name}});
    index.produce_batch([unique]).expect(202);
    assert_eq!(successor(2), 4);
    assert_eq!(payloads(index.drain("")), json!([2, 4]), "a distinct message is never superseded");
}

fn assert_steps(api: &Api, jobs: &Value) {
    for (name, job) in jobs.as_object().expect("jobs by name") {
        let saved = api.get(&format!("/v1/jobs/{}/saved", job["id"].as_str().expect("an id"))).expect(200).json();
        assert_eq!(saved["complete"], true, "{name}");
    }

    let killed = jobs["killed"]["id"].as_str().expect("an id");
    let saved = api.get(&format!("/v1/jobs/{killed}/saved")).expect(200).json();
    assert_fields(&saved["values"], json!({"first": "first", "cursor": 7, "progress": "half", "slow": null}));
}

const HOUR_MS: u64 = 3_600_000;
