//! `POST /v1/jobs/status`: the statuses of many jobs, and the wait for any of them.

use std::time::Duration;

use serde_json::{Value, json};

use super::{ack_with, enqueue, queue};
use crate::http::LONG;
use crate::http::client::{Api, assert_fields, column};
use crate::support::wait_for;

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
fn superseded_job_is_followed_to_the_one_that_runs() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    let publish = |count| {
        let messages = vec![json!({"payload": 0, "key": "a", "headers": {"mortarmq-unique": "mail"}}); count];
        let ids = column(&mail.produce_batch(json!(messages)).expect(202).json()["messages"], "id");
        wait_for(LONG, || (mail.get("/groups/default").json()["depth"] == 1).then_some(ids.clone()))
    };
    let follow = |ids: &[&Value], wait_ms: Option<u64>| {
        let body = json!({"ids": ids, "wait_ms": wait_ms, "follow": true});
        let results = || mail.api.post("/v1/jobs/status", body.clone()).expect(200).json()["results"].take();
        wait_for(LONG, || Some(results()).filter(|results| results[0]["status"] != 429))
    };

    let ids = publish(50);
    let shown = follow(&[&ids[0], &ids[20], &ids[49]], None);
    assert_eq!(column(&shown, "id"), json!([ids[0], ids[20], ids[49]]));
    assert_eq!(column(&column(&shown, "job"), "id"), json!([ids[49], ids[49], ids[49]]));
    assert_eq!(follow(&[&ids[1]], Some(20))[0]["status"], 202);

    // The chain grows beyond what the node remembers.
    let last = publish(3)[2].take();
    ack_with(&mail, &mail.take(""), r#"{"result": 42}"#).expect(204);
    let ended = wait_for(LONG, || Some(follow(&[&ids[0]], Some(10_000))).filter(|results| results[0]["status"] == 200));
    assert_fields(&ended[0]["job"], json!({"id": last, "result": 42}));

    let plain = mail.api.post("/v1/jobs/status", json!({"ids": [ids[0]]})).expect(200).json();
    assert_eq!(plain["results"][0]["job"]["superseded_by"]["id"], ids[1]);

    // A job that is replayed has a status of its own again.
    mail.api.topic("mail/groups/default").patch(json!({"fair": false})).expect(200);
    mail.post("/groups/default/seek", r#"{"to":"earliest"}"#).expect(200);
    assert_fields(&follow(&[&ids[0]], None)[0]["job"], json!({"id": ids[0], "state": "pending"}));
}

#[test]
#[ignore = "slow"]
fn chain_too_long_for_one_request_is_continued_by_its_repeats() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    let follow = |id: &Value, wait_ms: Option<u64>| {
        let body = json!({"ids": [id], "wait_ms": wait_ms, "follow": true});
        mail.api.post("/v1/jobs/status", body).expect(200).json()["results"][0].take()
    };

    // The chains double until one takes longer than this machine can follow in one request.
    for (round, batches) in [2, 4, 8, 16, 32, 64, 128].into_iter().enumerate() {
        let message = json!({"payload": 0, "key": round.to_string(), "headers": {"mortarmq-unique": "mail"}});
        let publish = |_| mail.produce_batch(vec![message.clone(); 1000]).expect(202).json()["messages"].take();
        let published = Vec::from_iter((0..batches).map(publish));
        let (first, last) = (&published[0][0]["id"], &published[batches - 1][999]["id"]);
        wait_for(LONG, || (mail.get("/groups/default").json()["depth"] == round + 1).then_some(()));

        let result = follow(first, None);
        if result["status"] == 429 {
            assert_fields(&result, json!({"code": "RATE_LIMITED", "job": null}));
            assert_eq!(follow(first, Some(0))["status"], 202);
            let found = wait_for(LONG, || Some(follow(first, None)).filter(|result| result["status"] != 429));
            return assert_fields(&found["job"], json!({"id": last, "state_name": "pending"}));
        }
        assert_eq!(result["job"]["id"], *last);
    }
    panic!("no chain has outlasted a request");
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
