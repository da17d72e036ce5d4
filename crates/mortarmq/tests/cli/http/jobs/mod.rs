//! The status, cancel, reschedule and postponement of one job.

mod children;
mod commands;
pub(crate) mod declarations;
mod events;
mod failover;
mod ids;
mod lists;
mod results;
mod running;
mod saved;
mod search;
mod signals;
mod statuses;
mod steps;
mod tasks;
pub(crate) mod work;
pub(crate) mod writes;

use std::time::{Instant, SystemTime};

use serde_json::{Value, json};

use super::client::{Response, Topic, assert_fields, column, handle, sorted_payloads};
use super::{LONG, assert_elapsed_at_least};
use crate::support::{Cluster, wait_for};

const HOUR_MS: u64 = 3_600_000;

fn queue(mut settings: Value) -> (Cluster, Topic) {
    let (node, api) = Cluster::single();
    settings["partitions"] = json!(1);

    (node, api.create("mail", settings))
}

/// Publishes a job that is due in an hour, and returns its route.
fn schedule(topic: &Topic) -> String {
    let response = topic.with("mortar-delay-ms", &HOUR_MS.to_string()).produce("", "7").expect(202);
    format!("/jobs/{}/{}", response.header("mortar-partition").unwrap(), response.header("mortar-offset").unwrap())
}

/// Publishes a job, and returns its route by id.
fn enqueue(topic: &Topic) -> String {
    format!("/v1/jobs/{}", topic.produce("", "7").expect(202).header("mortar-id").unwrap())
}

/// Acks a message with a JSON body.
fn ack_with(topic: &Topic, message: &Value, body: &str) -> Response {
    topic.post(&format!("/ack?receipt_handle={}", handle(message)), body)
}

#[track_caller]
fn status(topic: &Topic, offset: u64) -> Value {
    topic.get(&format!("/jobs/0/{offset}")).expect(200).json()
}

fn trace(topic: &Topic) -> Value {
    topic.get("/trace?partition=0&sequence=1").expect(200).json()
}

fn add_group(topic: &Topic, name: &str) {
    topic.api.put(&format!("{}/groups/{name}", topic.path), json!({})).expect(201);
}

#[track_caller]
fn assert_due_in(object: &Value, delay_ms: u64) {
    let now_ms = u64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    assert!(object["due_at_ms"].as_u64().is_some_and(|due| due.abs_diff(now_ms + delay_ms) < 60_000), "{object}");
}

#[test]
fn cancel_drops_one_job() {
    let (mut node, mail) = queue(json!({}));
    let delayed = schedule(&mail);
    let batch = mail.produce_batch(json!([{"payload": 1}, {"payload": 2}, {"payload": 3}])).expect(202).json();

    let canceled = mail.post(&format!("{delayed}/cancel"), "").expect(200).json();
    assert_fields(&canceled, json!({"state": "canceled", "group": "default", "offset": 0, "sequence": 1}));
    mail.post(&format!("/jobs/0/{}/cancel", batch["messages"][1]["offset"]), "{}").expect(200);

    node.nodes[0].kill();
    node.serve(&[0]);
    assert_eq!(sorted_payloads(&mail.drain("")), [1, 3]);
    assert_fields(&trace(&mail)["events"][1], json!({"stage": "dropped", "cause": "canceled"}));
    assert_fields(&trace(&mail)["standing"][0], json!({"standing": "dropped", "state_name": "canceled"}));
    assert!(mail.api.get("/metrics").text.contains(r#"{topic="mail",group="default",reason="canceled"} 2"#));

    for action in ["cancel", "reschedule?delay_ms=0"] {
        let conflict = mail.post(&format!("{delayed}/{action}"), "").expect_refused(409, "already canceled").json();
        assert_fields(&conflict, json!({"code": "JOB_CONFLICT", "state": "canceled"}));
    }
}

#[test]
fn status_follows_a_job() {
    let (_node, mail) = queue(json!({}));
    mail.fill(2);
    assert_fields(&status(&mail, 0), json!({"state": "pending", "attempts": 0, "reason": "no_consumer"}));

    let both = mail.take_batch("max=2");
    assert_fields(&status(&mail, 0), json!({"state": "leased", "attempts": 1}));
    let conflict = mail.post("/jobs/0/0/cancel", "").expect(409).json();
    assert_fields(&conflict, json!({"state": "leased", "state_name": "running"}));

    mail.settle(&both[0], "settle=nack&delay_ms=1h&reason=busy").expect(204);
    let retry = status(&mail, 0);
    assert_fields(&retry, json!({"state": "scheduled", "reason": "backoff", "attempts": 1, "last_error": "busy"}));
    assert_due_in(&retry, HOUR_MS);
    let remedy = format!("wait, or run it now: mortarmq jobs run {} --group=default", retry["id"].as_str().unwrap());
    assert_eq!(retry["waiting"]["remedy"], remedy);

    mail.post("/jobs/0/0/reschedule?delay_ms=0", "").expect(200);
    mail.settle(&mail.take(""), "").expect(204);
    assert_fields(&status(&mail, 0), json!({"state": "acked", "attempts": 2, "last_error": "busy"}));
    assert_eq!(mail.post("/jobs/0/0/cancel", "").expect(409).json()["state"], "acked");

    mail.settle(&both[1], "settle=dead&reason=bad:+address").expect(204);
    let dead_letter = json!({"topic": "$dlq.mail", "partition": 0, "sequence": 1});
    assert_fields(
        &status(&mail, 1),
        json!({"state": "dead", "last_error": "bad: address", "dead_letter": dead_letter}),
    );
}

#[test]
fn cancel_unblocks_a_key() {
    let (_node, mail) = queue(json!({"order": "key"}));
    mail.produce("key=a", "0").expect(202);
    mail.settle(&mail.take(""), "settle=nack&delay_ms=1h&reason=busy").expect(204);
    mail.produce("key=a", "1").expect(202);
    assert_fields(&status(&mail, 1)["waiting"], json!({"reason": "key_order", "sequence": 1}));

    let canceled = mail.post("/jobs/0/0/cancel", "").expect(200).json();
    assert_fields(&canceled, json!({"state": "canceled", "attempts": 1, "last_error": "busy"}));
    assert_eq!(mail.take("")["payload"], 1);
}

#[test]
fn reschedule_moves_the_due_time() {
    let (_node, mail) = queue(json!({}));
    mail.with("mortar-ttl-ms", &HOUR_MS.to_string()).produce("", "0").expect(202);

    let later = mail.post("/jobs/0/0/reschedule", r#"{"delay_ms":"2h"}"#).expect(200).json();
    assert_fields(&later, json!({"state": "scheduled", "reason": "delayed"}));
    assert!(later["warnings"].to_string().contains("TTL"), "{later}");
    assert_due_in(&later, 2 * HOUR_MS);
    assert_due_in(&trace(&mail)["standing"][0], 2 * HOUR_MS);
    mail.consume("").expect(204);

    let started = Instant::now();
    mail.post("/jobs/0/0/reschedule?delay_ms=200", "").expect(200);
    assert_fields(&mail.take("wait=20s"), json!({"attempt": 1, "cause": "first"}));
    assert_elapsed_at_least(started, 200);
    assert_eq!(column(&trace(&mail)["events"], "stage"), json!(["stored", "rescheduled", "rescheduled", "leased"]));
}

#[test]
fn due_job_waits_for_a_consumer() {
    let (_node, mail) = queue(json!({}));
    mail.with("mortar-delay-ms", "50").produce("", "0").expect(202);

    let is_explained = |job: &Value| job["state"] == "pending" && job["reason"].is_string();
    let job = wait_for(LONG, || Some(status(&mail, 0)).filter(is_explained));
    assert_eq!(job["reason"], "no_consumer");
}

#[test]
fn postponing_costs_no_attempt() {
    let (_node, mail) = queue(json!({"max_attempts": 1}));
    mail.fill(1);

    let message = mail.take("");
    mail.settle(&message, "settle=postpone").expect_refused(400, "delay_ms required");
    mail.settle(&message, "settle=postpone&delay_ms=1&reason=x").expect_refused(400, "conflicting");

    let started = Instant::now();
    mail.settle(&message, "settle=postpone&delay_ms=200").expect(204);
    let again = mail.take("wait=20s");
    assert_elapsed_at_least(started, 200);
    assert_fields(&again, json!({"attempt": 1, "cause": "released"}));

    mail.settle(&again, "settle=postpone&delay_ms=48h").expect(204);
    assert_fields(&status(&mail, 0), json!({"state": "scheduled", "attempts": 0}));
    assert_due_in(&status(&mail, 0), 48 * HOUR_MS);
}

#[test]
fn topic_without_groups() {
    let (_node, mail) = queue(json!({"default_group": false}));
    schedule(&mail);
    mail.fill(2);

    assert_due_in(&status(&mail, 0), HOUR_MS);
    assert_due_in(&trace(&mail), HOUR_MS);
    assert_fields(&status(&mail, 1), json!({"state": "pending", "reason": "no_consumer"}));
    mail.post("/jobs/0/3/cancel", "").expect(404);
    assert_eq!(mail.get("/groups").json()["groups"], json!([]));

    let canceled = mail.post("/jobs/0/1/cancel", "").expect(200).json();
    assert!(canceled["warnings"].to_string().contains("created later"), "{canceled}");
    assert_eq!(sorted_payloads(&mail.drain("")), [1]);
}

#[test]
fn cancel_names_other_groups() {
    let (_node, mail) = queue(json!({"default_group": false}));
    add_group(&mail, "workers");
    mail.fill(3);
    assert_eq!(mail.post("/jobs/0/0/cancel", "").expect(200).json()["group"], "workers");
    mail.post("/jobs/0/1/cancel?group=default", "").expect_refused(404, "does not exist");

    add_group(&mail, "audit");
    mail.get("/jobs/0/1").expect_refused(400, "audit, workers");

    add_group(&mail, "default");
    assert!(status(&mail, 1)["warnings"].to_string().contains("audit, default, workers"));
    mail.settle(&mail.take("group=workers"), "group=workers&settle=release").expect(204);
    mail.post("/jobs/0/1/cancel", "").expect_refused(400, "never had a consumer");

    let canceled = mail.post("/jobs/0/1/cancel", r#"{"group":"workers"}"#).expect(200).json();
    assert_eq!(column(&canceled["others"], "path"), json!(["mail/audit", "mail/default"]));
    assert_eq!(sorted_payloads(&mail.drain("group=workers")), [2]);
    assert_eq!(sorted_payloads(&mail.drain("")), [0, 1, 2]);

    let canceled = mail.post(&format!("{}/cancel", schedule(&mail)), "").expect(200).json();
    assert!(canceled["warnings"].to_string().contains("not to mail/audit, mail/workers"), "{canceled}");
}

#[test]
fn cancel_names_links() {
    let (_node, mail) = queue(json!({}));
    mail.api.create("archive", json!({"parent": "mail", "fanout_delay_ms": HOUR_MS}));
    mail.fill(1);

    let canceled = mail.post("/jobs/0/0/cancel", "").expect(200).json();
    assert!(canceled["warnings"].to_string().contains("not to mail->archive"), "{canceled}");
    assert_due_in(&trace(&mail)["standing"][1], HOUR_MS);
}

#[test]
fn bad_input_changes_nothing() {
    let (_node, mail) = queue(json!({}));
    schedule(&mail);

    for (route, body, code, cause) in [
        ("0/1/cancel", "", 404, "offset 1 (sequence 2)"),
        ("0/18446744073709551615/cancel", "", 404, "no job"),
        ("65535/0/cancel", "", 404, "no partition"),
        ("0/-1/cancel", "", 400, "invalid offset"),
        ("x/0/cancel", "", 400, "invalid partition"),
        ("0/0/cancel?grup=a", "", 400, "did you mean group"),
        ("0/0/cancel?dry_run=true", "", 400, "dry_run"),
        ("0/0/cancel", r#"{"delay_ms":1}"#, 400, "unknown field"),
        ("0/0/cancel?group=default", r#"{"group":"b"}"#, 400, "twice"),
        ("0/0/reschedule", "", 400, "delay_ms required"),
        ("0/0/reschedule?delay_ms=1&delay_ms=2", "", 400, "twice"),
        ("0/0/reschedule?delay_ms=1", r#"{"delay_ms":2}"#, 400, "twice"),
        ("0/0/reschedule", r#"{"delay_ms":-1}"#, 400, "at least 0"),
        ("0/0/reschedule", r#"{"delay_ms":18446744073709551615}"#, 400, "100 years"),
    ] {
        mail.post(&format!("/jobs/{route}"), body).expect_refused(code, cause);
    }
    assert_due_in(&status(&mail, 0), HOUR_MS);
}

#[test]
fn changes_need_consume_or_ownership() {
    let node = Cluster::secured(1, &[]);
    let mail = node.apis[0].create("mail", json!({"partitions": 1}));
    let user = |name, action, pattern| {
        node.apis[0].create_user(name, json!([{"action": action, "patterns": [pattern]}])).topic("mail")
    };
    let web = user("web", "produce", "mail");
    let worker = user("worker", "consume", "mail");
    let stranger = user("stranger", "consume", "other");

    web.fill(1);
    worker.settle(&worker.take(""), "settle=nack&delay_ms=1h&reason=secret").expect(204);
    stranger.get("/jobs/0/0").expect(403);
    stranger.post("/jobs/0/0/cancel", "").expect(403);
    web.post("/jobs/0/0/cancel", "").expect_refused(403, "owner=NAME");
    assert_eq!(worker.post("/jobs/0/0/reschedule?delay_ms=2h", "").expect(200).json()["last_error"], "secret");

    mail.patch(json!({"owner": "web"})).expect(200);
    for code in [200, 409] {
        assert!(!web.post("/jobs/0/0/cancel", "").expect(code).text.contains("secret"));
    }
    assert!(!status(&web, 0).to_string().contains("secret"));
    for line in [r#"reschedule job caller="worker" subject="mail""#, r#"cancel job caller="web" subject="mail""#] {
        wait_for(LONG, || node.nodes[0].log_since_start().find(line));
    }
}

#[test]
fn peek_shows_states() {
    let (_node, mail) = queue(json!({}));
    mail.fill(4);
    schedule(&mail);
    mail.settle(&mail.take_batch("max=3")[1], "").expect(204);

    let page = mail.get("/peek?group=default&from=2").expect(200).json();
    assert_eq!(column(&page["messages"], "state"), json!(["settled", "leased", "pending", "scheduled"]));
    assert_eq!(column(&page["messages"], "state_name"), json!(["ended", "running", "pending", "delayed"]));
    assert_due_in(&page["messages"][3], HOUR_MS);
    mail.get("/peek?group=nobody").expect(404);
}

#[test]
fn command_takes_every_position() {
    let (node, mail) = queue(json!({}));
    mail.fill(4);
    let message_id = trace(&mail)["message_id"].as_str().unwrap().to_owned();

    for position in [&[message_id.as_str()][..], &["mail", "0", "2"], &["mail", "0", "--offset", "1"]] {
        assert!(node.rows(&[&["jobs", "cancel"], position].concat()).contains("default\tcanceled"));
    }
    assert!(node.rows(&["jobs", "reschedule", "mail", "0", "3", "--delay", "1h"]).contains("scheduled"));
    assert_eq!(sorted_payloads(&mail.drain("")), [3]);

    node.rows(&["jobs", "run", "mail", "0", "3"]);
    assert_eq!(sorted_payloads(&mail.drain("")), [2]);

    let late = node.run(&["jobs", "cancel", "mail", "0", "3"]);
    assert!(late.code != Some(0) && late.stderr.contains("already done"), "{}", late.stderr);
    assert!(node.run(&["jobs", "status", "mail", "0", "0"]).stderr.contains("--offset"));
}
