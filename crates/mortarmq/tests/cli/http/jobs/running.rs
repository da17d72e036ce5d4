//! The cancel of a job that is running.

use serde_json::json;

use super::work::{item, receive, work};
use super::{enqueue, queue};
use crate::http::LONG;
use crate::http::client::{assert_fields, column, handle};
use crate::support::wait_for;

#[test]
fn p6_canceled_job_keeps_its_place_until_it_has_stopped() {
    let (mut node, mail) = queue(json!({"preset": "jobs", "max_leases": 1}));
    let (api, job) = (&mail.api, enqueue(&mail));
    enqueue(&mail);
    let running = &receive(api, &["mail"], 5)[0];

    api.post(&format!("{job}/cancel"), json!({})).expect_refused(409, "`running`");
    let canceled = api.post(&format!("{job}/cancel"), json!({"running": true})).expect(200).json();
    assert_fields(&canceled, json!({"state": "canceled", "cause": "canceled", "attempts": 1}));
    assert_eq!(api.post(&format!("{job}/cancel?running=true"), json!({})).expect(409).json()["state"], "canceled");

    node.nodes[0].kill();
    node.serve(&[0]);
    let settle = |action| {
        work(api, json!({"settle": [item(running, action, json!({}))], "receive": {"topics": ["mail"], "max": 5}}))
    };
    let renewed = settle("extend");
    assert_eq!((&renewed["results"], &renewed["messages"]), (&json!([{"status": 204, "canceled": true}]), &json!([])));

    let acked = settle("ack");
    assert_fields(&acked["results"][0], json!({"status": 410, "canceled": true}));
    assert_eq!(column(&acked["messages"], "offset"), json!([1]));
    assert_fields(&api.get(&job).json(), json!({"state": "canceled", "attempts": 1}));
    assert!(api.get("/metrics").text.contains(r#"{topic="mail",group="default",reason="canceled"} 1"#));
}

#[test]
fn plain_consumer_loses_the_lease_of_a_canceled_job() {
    let (node, mail) = queue(json!({"preset": "jobs", "max_attempts": 1}));
    let (out, job) = (mail.api.create("out", json!({})), enqueue(&mail));
    let running = mail.take("");
    node.rows(&["jobs", "cancel", "--running", job.rsplit('/').next().unwrap()]);

    mail.settle(&running, "extend=true").expect_refused(410, "canceled");
    let transaction = json!({"receipt_handles": [handle(&running)], "topic": "out", "messages": [{"payload": 1}]});
    mail.post("/transaction", transaction.to_string()).expect(410);
    mail.settle(&running, "settle=nack").expect(410);

    assert_eq!(out.stored(), 0);
    assert_fields(&mail.get("/groups/default").json(), json!({"depth": 0, "dlq": 0}));
}

#[test]
fn canceled_job_stays_canceled_through_a_purge() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    let job = enqueue(&mail);
    mail.take("");
    mail.api.post(&format!("{job}/cancel?running=true"), json!({})).expect(200);

    mail.post("/purge", r#"{"group": "default"}"#).expect(200);
    assert_fields(&mail.api.get(&job).json(), json!({"state": "canceled", "cause": "canceled"}));
}

#[test]
#[ignore = "slow"]
fn cancel_ends_a_wait_and_outlasts_the_lease() {
    let (_node, mail) = queue(json!({"preset": "jobs", "lease_ms": 2000}));
    let job = enqueue(&mail);
    mail.take("");

    std::thread::scope(|scope| {
        let wait = scope.spawn(|| mail.api.get(&format!("{job}?wait=10s")).json());
        std::thread::sleep(std::time::Duration::from_millis(200));
        let body = json!({"ids": [job.rsplit('/').next()], "running": true});
        assert_eq!(mail.api.post("/v1/jobs/cancel", body).json()["results"][0]["status"], 200);
        assert_eq!(wait.join().unwrap()["state"], "canceled");
    });

    wait_for(LONG, || (mail.get("/groups/default").json()["depth"] == 0).then_some(()));
    assert_fields(&mail.api.get(&job).json(), json!({"state": "canceled", "attempts": 1}));
}
