//! `POST /v1/work`: one request for the leases and jobs of many topics.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{enqueue, queue};
use crate::http::client::{Api, assert_fields, column};
use crate::support::Cluster;

/// Sends a worker's request.
pub(crate) fn work(api: &Api, body: Value) -> Value {
    api.with("x-narad-client", "test host:1").post("/v1/work", body).expect(200).json()
}

/// Leases jobs of any of these topics.
pub(crate) fn receive(api: &Api, topics: &[&str], max: u32) -> Vec<Value> {
    let response = work(api, json!({"receive": {"topics": topics, "max": max, "wait_ms": 5000}}));
    response["messages"].as_array().unwrap().clone()
}

/// An action on the lease of a message.
pub(crate) fn item(message: &Value, action: &str, mut fields: Value) -> Value {
    fields["topic"] = message["topic"].clone();
    fields["receipt_handle"] = message["receipt_handle"].clone();
    fields["action"] = json!(action);
    fields
}

#[test]
fn one_request_settles_many_topics_and_receives() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    let (api, report) = (&mail.api, mail.api.create("report", json!({"preset": "jobs", "partitions": 1})));
    let jobs: Vec<_> = [&mail, &mail, &mail, &report, &report, &report].map(enqueue).into();

    let held = [receive(api, &["mail", "report"], 3), receive(api, &["mail", "report"], 2)].concat();
    assert_eq!(column(&json!(held), "topic"), json!(["mail", "mail", "mail", "report", "report"]));

    let settle = json!([
        item(&held[0], "ack", json!({"result": {"sent": 1}})),
        item(&held[3], "nack", json!({"reason": "no data", "delay_ms": 60_000})),
        item(&held[1], "dead", json!({"reason": "no address"})),
        item(&held[4], "extend", json!({})),
        item(&held[2], "postpone", json!({"delay_ms": 60_000})),
    ]);
    let response = work(api, json!({"settle": settle, "receive": {"topics": ["mail", "report"], "max": 5}}));
    assert_eq!(column(&response["results"], "status"), json!([204, 204, 204, 204, 204]));
    assert_eq!(column(&response["messages"], "topic"), json!(["report"]));

    let expected = [
        json!({"state": "acked", "result": {"sent": 1}}),
        json!({"state": "dead", "last_error": "no address"}),
        json!({"state": "scheduled", "attempts": 0}),
        json!({"state": "scheduled", "attempts": 1, "last_error": "no data"}),
        json!({"state": "leased"}),
    ];
    jobs.iter().zip(expected).for_each(|(job, fields)| assert_fields(&api.get(job).json(), fields));
    for topic in [&mail, &report] {
        assert_eq!(topic.get("/groups/default").json()["workers"][0]["client"], "test host:1");
    }
}

#[test]
fn response_has_jobs_ahead_up_to_its_limit() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    mail.produce_batch(vec![json!({"payload": 1}); 200]).expect(202);

    for (ahead, count) in [(json!({"mail": 3}), 5), (json!({"other": 3}), 2), (json!({"mail": u32::MAX}), 100)] {
        let response = work(&mail.api, json!({"receive": {"topics": ["mail"], "max": 2, "ahead": ahead}}));
        assert_eq!(response["messages"].as_array().unwrap().len(), count, "{ahead}");
    }

    // A newer or more urgent job could not pass those that wait in the worker.
    mail.api.send("PATCH", "/v1/topics/mail/groups/default", json!({"keep_latest": true}).to_string()).expect(200);
    let urgent = mail.api.create("urgent", json!({"preset": "jobs", "max_priority": 1}));
    urgent.fill(5);
    for topic in ["mail", "urgent"] {
        let response = work(&mail.api, json!({"receive": {"topics": [topic], "max": 2, "ahead": {topic: 3}}}));
        assert_eq!(response["messages"].as_array().unwrap().len(), 2, "{topic}");
    }
}

#[test]
fn each_item_and_topic_fails_by_itself() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    (0..3).for_each(|_| drop(enqueue(&mail)));
    let held = receive(&mail.api, &["mail"], 2);
    let mut elsewhere = item(&held[1], "ack", json!({}));
    elsewhere["topic"] = json!("missing");

    let settle = json!([
        item(&held[1], "release", json!({"reason": "ignored"})),
        item(&held[1], "postpone", json!({})),
        item(&held[1], "ack", json!({"result": "x".repeat(1 << 20)})),
        item(&json!({"topic": "mail", "receipt_handle": "?"}), "ack", json!({})),
        elsewhere,
        item(&held[0], "ack", json!({})),
        item(&held[0], "extend", json!({})),
    ]);
    let response = work(&mail.api, json!({"settle": settle, "receive": {"topics": ["missing", "mail"], "max": 5}}));

    assert_eq!(column(&response["results"], "status"), json!([400, 400, 413, 400, 404, 204, 410]));
    assert_eq!(column(&response["messages"], "offset"), json!([2]));
    assert_fields(&response["errors"][0], json!({"topic": "missing", "status": 404, "code": "UNKNOWN_TOPIC"}));
}

#[test]
fn job_learns_what_its_failure_would_mean() {
    let (_node, mail) = queue(json!({"preset": "jobs", "max_attempts": 2, "retry_backoff_base_ms": 600_000}));
    let job = enqueue(&mail);

    let first = receive(&mail.api, &["mail"], 1).remove(0);
    work(&mail.api, json!({"settle": [item(&first, "nack", json!({}))]}));
    let waited_ms =
        first["retry_delay_ms"].as_u64().unwrap() - mail.api.get(&job).json()["due_in_ms"].as_u64().unwrap();
    assert!(waited_ms < 5000 && first.get("last_attempt").is_none(), "{first}");

    mail.api.post(&format!("{job}/reschedule?delay_ms=0"), json!({})).expect(200);
    assert_fields(&receive(&mail.api, &["mail"], 1)[0], json!({"last_attempt": true, "retry_delay_ms": null}));
}

#[test]
fn worker_sets_its_lease_and_learns_of_a_limit() {
    for (settings, limit) in [
        (json!({"fair": true}), None),
        (json!({"rate_limit": 100}), Some("rate_limit")),
        (json!({"max_leases_per_key": 2}), Some("max_leases_per_key")),
        (json!({"preset": "jobs", "max_priority": 1}), Some("max_priority")),
    ] {
        let (_node, api) = Cluster::single();
        let mail = api.create("mail", settings);
        enqueue(&mail);

        let response = work(&mail.api, json!({"receive": {"topics": ["mail"], "max": 1, "lease_ms": 3_600_000}}));
        assert!(response["messages"][0]["lease_ms"].as_u64().unwrap() > 3_000_000, "{response}");
        assert_eq!(response["limit"].as_str(), limit);
    }
}

#[test]
fn worker_can_read_dead_letters_through_its_own_group() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    enqueue(&mail);
    work(&mail.api, json!({"settle": [item(&receive(&mail.api, &["mail"], 1)[0], "dead", json!({}))]}));

    let terms = json!({"topics": ["$dlq.mail"], "max": 1, "wait_ms": 5000});
    let letter = &work(&mail.api, json!({"group": "audit", "on_dead": false, "receive": terms}))["messages"][0];
    assert_eq!(letter["group"], "audit");
    let response =
        work(&mail.api, json!({"group": "audit", "on_dead": false, "settle": [item(letter, "ack", json!({}))]}));
    assert_eq!(column(&response["results"], "status"), json!([204]));
}

#[test]
fn postponement_can_pause_its_task() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    (0..3).for_each(|_| drop(enqueue(&mail)));
    let held = receive(&mail.api, &["mail"], 2);
    let pause = |job: &Value, delay_ms: u64| item(job, "postpone", json!({"delay_ms": delay_ms, "pause": true}));

    let settle = [pause(&held[0], 86_400_001), item(&held[0], "ack", json!({"pause": true})), pause(&held[0], 600_000)];
    let response = work(&mail.api, json!({"settle": settle, "receive": {"topics": ["mail"], "max": 1}}));
    assert_eq!((column(&response["results"], "status"), &response["messages"]), (json!([400, 400, 204]), &json!([])));

    work(&mail.api, json!({"settle": [pause(&held[1], 1)]}));
    let group = mail.get("/groups/default").json();
    assert!(group["paused"] == true && group["resumes_in_ms"].as_u64() > Some(500_000), "{group}");

    assert_eq!(mail.post("/groups/default/resume", "{}").expect(200).json().get("paused"), None);
    mail.post("/groups/default/pause", r#"{"duration_ms": 1800000000000}"#).expect_refused(400, "not a time");
    let began = Instant::now();
    mail.post("/groups/default/pause", r#"{"duration_ms": 300}"#).expect(200);
    assert_eq!(receive(&mail.api, &["mail"], 1).len(), 1);
    assert!(began.elapsed() >= Duration::from_millis(290));
}

#[test]
fn transaction_stores_the_result_of_its_job() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    let job = enqueue(&mail);
    let handle = receive(&mail.api, &["mail"], 1)[0]["receipt_handle"].clone();
    let body =
        |handles| json!({"receipt_handles": handles, "topic": "mail", "messages": [{"payload": 8}], "result": [1]});

    mail.post("/transaction", body(vec![&handle, &handle]).to_string()).expect_refused(400, "only with one handle");
    mail.post("/transaction", body(vec![&handle]).to_string()).expect(202);
    assert_fields(&mail.api.get(&job).json(), json!({"state": "acked", "result": [1]}));
    assert_eq!(mail.post("/transaction", body(vec![&handle]).to_string()).expect(410).json()["committed"], true);
    assert_eq!(mail.stored(), 2);
}

#[test]
fn invalid_request_changes_nothing() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    let job = enqueue(&mail);
    let ack = item(&receive(&mail.api, &["mail"], 1)[0], "ack", json!({}));

    for (receive, cause) in [
        (json!({"topics": [], "max": 1}), "topics required"),
        (json!({"topics": ["mail"], "max": 0}), "max must be"),
        (json!({"topics": ["mail"], "max": 1, "wait_ms": 1}), "cannot wait"),
        (json!({"topics": ["mail"], "max": 1, "wait": 1}), "wait"),
        (json!({"topics": ["mail"], "max": 1, "lease_ms": 999}), "lease_ms must be"),
    ] {
        let api = mail.api.with("x-narad-client", "test");
        api.post("/v1/work", json!({"settle": [ack], "receive": receive})).expect_refused(400, cause);
    }
    assert_eq!(mail.api.get(&job).json()["state"], "leased");
}

#[test]
#[ignore = "slow"]
fn worker_needs_the_grant_of_each_topic() {
    let cluster = crate::support::Cluster::secured(1, &[]);
    let admin = &cluster.apis[0];
    let [_, secret] = ["mail", "secret"].map(|name| enqueue(&admin.create(name, json!({"preset": "jobs"}))));
    enqueue(&admin.topic("secret"));
    let ack = item(&receive(admin, &["secret"], 1)[0], "ack", json!({}));

    let user = admin.create_user("worker", json!([{"action": "consume", "patterns": ["mail"]}]));
    let response = work(&user, json!({"settle": [ack], "receive": {"topics": ["secret", "mail"], "max": 5}}));
    assert_eq!(response["results"][0]["status"], 403);
    assert_eq!(column(&response["messages"], "topic"), json!(["mail"]));
    assert_fields(&response["errors"][0], json!({"topic": "secret", "status": 403}));

    // A wait must not show when the job ends.
    let body = json!({"ids": [secret.rsplit('/').next()], "wait_ms": 0});
    assert_eq!(user.post("/v1/jobs/status", body).expect(200).json()["results"][0]["status"], 403);
}
