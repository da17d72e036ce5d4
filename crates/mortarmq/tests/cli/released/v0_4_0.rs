//! The data directory and the backup of release 0.4.0, as `0.4.0.sh` wrote them.
//!
//! The data holds everything twice. Names with the prefix `checkpoint` are in the checkpoint and the backup. Names with the prefix
//! `journal` were created after both.

use std::path::Path;

use serde_json::{Value, json};

use super::{payloads, receipt, restored_backup, start, verified_data};
use crate::http::client::{Api, Topic, assert_fields, column, handle};

#[test]
fn data_opens_whole() {
    let directory = tempfile::tempdir().expect("a directory");
    assert_contents(&verified_data("0.4.0", directory.path()), &["checkpoint", "journal"]);
}

#[test]
fn backup_restores() {
    let directory = tempfile::tempdir().expect("a directory");
    assert_contents(&restored_backup("0.4.0", directory.path()), &["checkpoint"]);
}

/// Starts a node on `data`, and continues the work of each prefix.
fn assert_contents(data: &Path, prefixes: &[&str]) {
    let (_broker, api) = start(data);
    for prefix in prefixes {
        let jobs = format!("{prefix}-jobs");
        let fair = format!("{prefix}-fair");
        let index = format!("{prefix}-index");
        assert_outcomes(&api.topic(&jobs), job_ids(data, &jobs), &receipt(data, &jobs));
        assert_turns(&api.topic(&fair), &receipt(data, &fair));
        assert_key_interval(&api.topic(&format!("{prefix}-spaced")));
        assert_superseding(&api.topic(&index), job_ids(data, &index), &receipt(data, &index));
        assert_paused_schedule(&api.topic(&format!("{prefix}-reports")));
    }
}

fn assert_outcomes(jobs: &Topic, ids: [String; 5], leased: &Value) {
    let [with_result, with_error, dead, running, canceled] = ids;
    let api = &jobs.api;
    assert_fields(&ended_job(api, &with_result), json!({"state": "acked", "result": {"total": 42}}));
    assert_fields(&ended_job(api, &with_error), json!({"state": "acked", "result_error": "not JSON"}));

    assert_eq!(ended_job(api, &canceled)["state"], "canceled");
    let repeat = jobs.with("idempotency-key", "key-5").produce("", "5").expect(202);
    assert_eq!(repeat.header("mortar-id"), Some(canceled.as_str()));

    jobs.post(&format!("/ack?receipt_handle={}", handle(leased)), r#"{"result": 4}"#).expect(204);
    assert_eq!(ended_job(api, &running)["result"], 4);

    let job = ended_job(api, &dead);
    assert_fields(&job, json!({"state": "dead", "cause": "rejected", "last_error": "unpaid;".repeat(500)}));
    assert_fields(&job["dead_letter"], json!({"partition": 0, "sequence": 1}));
    assert_eq!(column(&jobs.get("/jobs?state=dead").expect(200).json()["jobs"], "id"), json!([dead]));

    api.post(&format!("/v1/jobs/{dead}/retry"), json!({})).expect(200);
    assert_eq!(column(&jobs.drain("").into(), "id"), json!([dead]));
}

fn assert_turns(fair: &Topic, leased: &Value) {
    for payload in [23, 22] {
        assert_eq!(fair.take("")["payload"], payload, "acme is at its limit, and zeta has waited longer than nova");
    }
    fair.consume("").expect(204);

    fair.settle(leased, "").expect(204);
    assert_eq!(payloads(fair.drain("")), Value::from_iter(2..=20));
}

fn assert_key_interval(spaced: &Topic) {
    spaced.produce("key=nova", "3").expect(202);
    assert_eq!(payloads(spaced.drain("")), json!([3]));
    assert_fields(&spaced.get("/jobs/0/1").expect(200).json(), json!({"state": "pending", "reason": "key_interval"}));
}

fn assert_superseding(index: &Topic, ids: [String; 3], leased: &Value) {
    let [running, superseded, delayed] = ids;
    let job = ended_job(&index.api, &superseded);
    assert_fields(&job, json!({"state": "dropped", "cause": "superseded"}));
    assert_eq!(job["superseded_by"]["id"], delayed);

    // A group compares keys by their hashes, so this build must compute the hash that the release stored.
    index.produce(&format!("key={DERIVED_KEY}"), "4").expect(202);
    assert_eq!(ended_job(&index.api, &delayed)["superseded_by"]["sequence"], 4);
    index.consume("").expect(204);

    index.settle(leased, "settle=nack").expect(204);
    assert_eq!(ended_job(&index.api, &running)["cause"], "superseded", "a job with a successor is not retried");
    assert_eq!(payloads(index.drain("")), json!([4]));
    assert_eq!(index.get("/groups/default").expect(200).json()["dropped_by"], json!({"superseded": 3}));
}

fn assert_paused_schedule(reports: &Topic) {
    let sweep = reports.get("/schedules/sweep").expect(200).json();
    assert_fields(&sweep, json!({"paused": true, "interval_ms": 60_000, "published": 0}));

    reports.post("/schedules/sweep/run", "").expect(202);
    assert_eq!(payloads(reports.drain("")), json!([1]));
    assert_eq!(reports.post("/schedules/sweep/resume", "").expect(200).json()["paused"], false);
}

/// The ids that the release gave to the jobs of a topic, in stored order.
fn job_ids<const N: usize>(data: &Path, topic: &str) -> [String; N] {
    let ids = receipt(data, &format!("{topic}-ids"));
    std::array::from_fn(|offset| ids[offset].as_str().expect("an id").to_owned())
}

/// Waits for the end of a job, and returns its status.
#[track_caller]
fn ended_job(api: &Api, id: &str) -> Value {
    let job = api.get(&format!("/v1/jobs/{id}?wait=10s")).expect(200).json();
    assert_eq!(job["id"], id);
    job
}

/// The key that the clients derive for the task `index` with the argument `document=17`.
const DERIVED_KEY: &str = "sha256:63cfc46e36350a5768054402f5a49183fb69bc47d35cc28284cca8c05fe66949";
