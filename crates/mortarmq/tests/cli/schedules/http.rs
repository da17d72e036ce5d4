//! The routes of schedules: messages, refusals, schemas and grants.

use serde_json::{Value, json};

use super::{LONG, PATH, assert_no_gap, every_second, header};
use crate::http::client::{assert_fields, column};
use crate::support::{Cluster, wait_for};

fn yearly(payload: &str) -> Value {
    json!({"interval_ms": "365d", "message": {"payload": payload}})
}

#[test]
fn message_reaches_queue_and_child() {
    let (_node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"max_priority": 3}));
    let audit = api.create("audit", json!({"parent": "jobs"}));
    let message = json!({"payload": {"a": 1}, "key": "k", "headers": {"h": "v"}, "priority": 2, "ttl_ms": 60_000});
    let created = api.put(PATH, every_second(message.clone())).expect(201).json();
    assert_fields(&created, json!({"message": message, "published": 0}));
    assert_eq!([created.get("last_at_ms"), created.get("blocked")], [Some(&json!(null)); 2]);

    let first = jobs.take("wait=10s");
    assert_fields(&first, json!({"payload": {"a": 1}, "key": "k", "priority": 2}));
    assert_eq!([header(&first, "h"), header(&first, "mortarmq-schedule")], ["v", "tick"]);
    assert_eq!(audit.take("wait=10s")["headers"], first["headers"]);
    assert_no_gap(&created, &[first]);

    jobs.delete().expect(204);
    api.create("jobs", json!({}));
    api.get(PATH).expect_refused(404, "no schedule named \"tick\"");
    api.delete(PATH).expect_refused(404, "no schedule named \"tick\"");
}

#[test]
fn bad_schedules_name_the_cause() {
    let (_node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"partitions": 1}));
    for (mut body, cause) in [
        (json!({}), "exactly one of"),
        (json!({"cron": "@daily", "interval_ms": 1000}), "exactly one of"),
        (json!({"cron": "* * *"}), "found 3"),
        (json!({"cron": "0 24 * * *"}), "the hour (0-23) is \"24\""),
        (json!({"cron": "*/0 * * * *"}), "the minute"),
        (json!({"cron": "0 0 * * 8"}), "the day of week"),
        (json!({"cron": "0 0 * * 1–5"}), "unexpected character '–'"),
        (json!({"cron": "@reboot"}), "expected @hourly"),
        (json!({"cron": "0 0 30 2 *"}), "never occurs"),
        (json!({"cron": "1,".repeat(9000)}), "at most 1024 bytes"),
        (json!({"cron": "@daily", "time_zone": "Berlin"}), "unknown time zone \"Berlin\""),
        (json!({"cron": "@daily", "time_zone": "Etc/Unknown"}), "unknown time zone"),
        (json!({"cron": "@daily", "timezone": "UTC"}), "unknown field `timezone`"),
        (json!({"interval_ms": 999}), "from 1000"),
        (json!({"interval_ms": -1}), "interval_ms"),
        (json!({"interval_ms": 1000, "time_zone": "UTC"}), "only to cron"),
    ] {
        body["message"] = json!({"payload": 1});
        api.put(PATH, body).expect_refused(400, cause);
    }

    let many_headers = Value::from_iter((0..62).map(|number| (format!("h{number}"), "v")));
    for (message, status, cause) in [
        (json!({}), 400, "payload required"),
        (json!({"payload": 1, "delay_ms": 5}), 400, "delay_ms"),
        (json!({"payload": 1, "idempotency_key": "k"}), 400, "idempotency_key"),
        (json!({"payload": 1, "partition": 1}), 400, "partition"),
        (json!({"payload": 1, "priority": 1}), 400, "priorit"),
        (json!({"payload": 1, "headers": {"Mortarmq-Missed": "0"}}), 400, "the broker sets"),
        (json!({"payload": 1, "headers": many_headers}), 400, "header count"),
        (json!({"payload": "x".repeat(65_535)}), 413, "at most 65536"),
    ] {
        api.put(PATH, every_second(message)).expect_refused(status, cause);
    }

    jobs.patch(json!({"max_message_bytes": 1024})).expect(200);
    api.put(PATH, yearly(&"x".repeat(1024))).expect_refused(413, "max_message_bytes");
    for end in ["%0A".to_owned(), "x".repeat(252)] {
        api.put(&format!("{PATH}{end}"), yearly("")).expect_refused(400, "the name of a schedule");
    }
    assert_eq!(api.get("/v1/schedules").json()["schedules"], json!([]));
}

#[test]
fn name_is_any_text_and_is_found_by_its_start() {
    let (_node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({}));
    for name in ["ann%40example.com", "auth0%7C1%2F%C3%A4", "auth0%7C2%20%3F", "bob"] {
        api.put(&format!("/v1/topics/jobs/schedules/{name}"), yearly("")).expect(201);
    }
    let page = |query: &str| jobs.get(&format!("/schedules?prefix=auth0&limit=1&{query}")).expect(200).json();

    let first = page("");
    assert_fields(&first, json!({"next_page_token": "jobs/auth0|2 ?"}));
    assert_eq!(column(&first["schedules"], "name"), json!(["auth0|1/ä"]));
    let last = page("page_token=jobs%2Fauth0%7C2%20%3F");
    assert_eq!((column(&last["schedules"], "name"), &last["next_page_token"]), (json!(["auth0|2 ?"]), &json!("")));

    api.put("/v1/topics/jobs/schedules/auth0%7C1%2F%C3%A4", every_second(json!({"payload": 1}))).expect(200);
    assert_eq!(header(&jobs.take("wait=10s"), "mortarmq-schedule"), "auth0|1/ä");
}

#[test]
#[ignore = "slow"]
fn later_schema_blocks_only_invalid_messages() {
    let (node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"partitions": 1}));
    let created = api.put(PATH, every_second(json!({"payload": "text"}))).expect(201).json();
    jobs.patch(json!({"schema": {"type": "number"}})).expect(200);
    let stored = jobs.stored();

    wait_for(LONG, || api.get(PATH).json()["blocked"].as_str()?.contains("does not match version 1").then_some(()));
    api.put(PATH, yearly("text")).expect_refused(400, "schema");
    assert!(node.nodes[0].get("/metrics").unwrap().1.contains(r#"schedule_blocked{topic="jobs",schedule="tick"} 1"#));
    assert!(node.nodes[0].run(&["doctor"]).stdout.contains("schedule tick of topic jobs is blocked"));
    jobs.drain("");
    jobs.consume("wait=2s").expect(204);
    assert_eq!(jobs.stored(), stored);

    jobs.patch(json!({"schema": {"type": ["number", "string"]}})).expect(200);
    jobs.take("wait=10s");
    assert!(assert_no_gap(&created, &jobs.drain("group=all")) >= 1);
}

#[test]
#[ignore = "slow"]
fn grants_protect_messages_and_changes() {
    let node = Cluster::secured(1, &[]);
    let root = &node.apis[0];
    let user = |name, action: &str| root.create_user(name, json!([{"action": action, "patterns": ["jobs"]}]));
    let [owner, anna, bob, reader] =
        [("owner", "create"), ("anna", "produce"), ("bob", "produce"), ("reader", "consume")]
            .map(|(name, action)| user(name, action));
    owner.create("jobs", json!({}));
    root.create("private", json!({}));
    root.put("/v1/topics/private/schedules/tick", yearly("secret")).expect(201);

    owner.put(PATH, yearly("secret")).expect_refused(403, "produce");
    let created = anna.put(PATH, yearly("secret")).expect(201).json();
    assert_eq!(anna.put(PATH, yearly("secret")).expect(200).json(), created);
    bob.put(PATH, yearly("secret")).expect_refused(403, "creator");
    bob.post(&format!("{PATH}/reset"), json!({})).expect_refused(403, "creator");
    bob.put(PATH, yearly("other")).expect_refused(403, "creator");
    bob.delete(PATH).expect_refused(403, "creator");
    reader.delete(PATH).expect_refused(403, "produce");

    bob.get("/v1/topics/private/schedules").expect(403);
    for path in [PATH, "/v1/topics/jobs/schedules", "/v1/schedules?limit=1"] {
        for (user, may_read) in [(&owner, false), (&bob, false), (&reader, true)] {
            let text = user.get(path).expect(200).text;
            assert!(
                text.contains("tick") && !text.contains("private") && text.contains("secret") == may_read,
                "{text}"
            );
        }
    }

    let forged = json!({"payload": 1, "headers": {"mortarmq-sqs-sender": "admin"}});
    anna.put(PATH, every_second(forged)).expect(200);
    assert_fields(&root.get(PATH).json(), json!({"owner": "anna", "message": {"payload": 1}}));
    wait_for(LONG, || reader.get(PATH).json()["last_id"].as_str().map(drop));
    assert_eq!(bob.get(PATH).json()["last_id"], json!(null), "an id would reveal its job's result");
    owner.delete(PATH).expect(204);
}

#[test]
fn list_is_paged() {
    let (_node, api) = Cluster::single();
    for topic in ["b", "a"] {
        api.create(topic, json!({}));
        for number in 1..=2 {
            api.put(&format!("/v1/topics/{topic}/schedules/{topic}{number}"), yearly("")).expect(201);
        }
    }

    let first = api.get("/v1/schedules?limit=3").json();
    let second = api.get(&format!("/v1/schedules?page_token={}", first["next_page_token"].as_str().unwrap())).json();
    assert_eq!(second["next_page_token"], "");

    let pages = [first, second, api.get("/v1/topics/a/schedules").json()];
    assert_eq!(
        json!(pages.map(|page| column(&page["schedules"], "name"))),
        json!([["a1", "a2", "b1"], ["b2"], ["a1", "a2"]])
    );
}

#[test]
#[ignore = "slow"]
fn paused_schedule_publishes_only_on_request() {
    let (mut node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"partitions": 1}));
    let clock = api.create("clock", json!({"partitions": 1}));
    api.put(PATH, every_second(json!({"payload": 1}))).expect(201);
    api.put("/v1/topics/clock/schedules/tick", every_second(json!({"payload": 1}))).expect(201);

    assert!(node.rows(&["schedules", "pause", "jobs", "tick"]).contains("\tpaused\t-\t"));
    let published = jobs.drain("").len();
    assert_eq!(api.put(PATH, every_second(json!({"payload": 2, "key": "k"}))).expect(200).json()["paused"], true);

    node.nodes[0].stop();
    node.serve(&[0]);
    clock.drain("");
    for _ in 0..2 {
        clock.settle(&clock.take("wait=5s"), "").expect(204);
    }
    assert_eq!(api.get(PATH).json()["published"], published);

    let id = node.rows(&["schedules", "run", "jobs", "tick"]);
    let manual = jobs.drain("");
    assert_eq!((manual.len(), &manual[0]["id"], &manual[0]["key"]), (1, &json!(id.trim()), &json!("k")));

    let resumed = api.post(&format!("{PATH}/resume"), json!({})).expect(200).json();
    let message = jobs.take("wait=5s");
    assert_no_gap(&resumed, std::slice::from_ref(&message));
    assert_eq!(api.post(&format!("{PATH}/pause"), json!({})).json()["last_id"].as_str().map(str::len), Some(36));
    api.with("mortar-delay-ms", "1").post(&format!("{PATH}/run"), json!({})).expect(400);
    api.post("/v1/topics/jobs/schedules/other/run", json!({})).expect(404);
}
