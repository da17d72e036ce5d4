//! `POST /v1/jobs/status`: the statuses of many jobs, and the wait for any of them.

use std::time::Duration;

use serde_json::{Value, json};

use super::{ack_with, enqueue, queue};
use crate::http::client::{Api, assert_fields, column};

fn statuses(api: &Api, jobs: &[String], wait_ms: Option<u64>) -> Value {
    let ids: Vec<_> = jobs.iter().map(|job| job.rsplit('/').next()).collect();
    let results =
        api.post("/v1/jobs/status", json!({"ids": ids, "wait_ms": wait_ms})).expect(200).json()["results"].take();
    assert_eq!(column(&results, "id"), json!(ids));
    results
}

#[test]
fn each_id_has_its_own_result() {
    let (_node, mail) = queue(json!({}));
    let gone = mail.api.create("gone", json!({}));
    let jobs = [enqueue(&mail), enqueue(&mail), enqueue(&gone), "nonsense".to_owned()];
    ack_with(&mail, &mail.take(""), r#"{"result": 42}"#).expect(204);
    gone.delete().expect_any(&[200, 204]);

    let all = statuses(&mail.api, &jobs, None);
    assert_eq!(column(&all, "status"), json!([200, 200, 404, 400]));
    assert_fields(&all[0]["job"], json!({"state": "acked", "result": 42}));
    assert_eq!(all[1]["job"]["state"], "pending");

    assert_eq!(column(&statuses(&mail.api, &jobs, Some(10_000)), "status"), json!([200, 202, 404, 400]));
    assert_eq!(column(&statuses(&mail.api, &jobs[1..2], Some(20)), "status"), json!([202]));
    mail.api.post("/v1/jobs/status", json!({"ids": []})).expect_refused(400, "ids required");
}

#[test]
fn wait_ends_with_the_first_job_of_any_topic() {
    let (_node, mail) = queue(json!({}));
    let report = mail.api.create("report", json!({"partitions": 1}));
    let jobs = [enqueue(&mail), enqueue(&report), enqueue(&report)];

    std::thread::scope(|scope| {
        let wait = scope.spawn(|| statuses(&mail.api, &jobs, Some(10_000)));
        std::thread::sleep(Duration::from_millis(100));
        ack_with(&report, &report.take(""), r#"{"result": "done"}"#).expect(204);

        let results = wait.join().unwrap();
        assert_eq!(column(&results, "status"), json!([202, 200, 202]));
        assert_eq!(results[1]["job"]["result"], "done");
    });
}
