//! Signals: the first of a name wins, and no wait misses one.

use serde_json::{Value, json};

use super::steps::{save, send_save};
use super::{HOUR_MS, assert_due_in, enqueue, queue, status, trace};
use crate::http::client::{Response, Topic, assert_fields, column, handle};
use crate::support::Cluster;

fn signal(topic: &Topic, job: &str, name: &str, body: &str) -> Response {
    topic.api.send("POST", &format!("{job}/signals/{name}"), body)
}

#[track_caller]
fn signals(topic: &Topic, query: &str) -> Value {
    topic.get(&format!("/jobs/0/0/signals?{query}")).expect(200).json()["signals"].clone()
}

fn postpone(topic: &Topic, message: &Value, body: Value) -> Response {
    topic.post(&format!("/ack?settle=postpone&delay_ms=1h&receipt_handle={}", handle(message)), body.to_string())
}

#[test]
fn signal_that_belongs_in_the_store_is_refused() {
    let (_node, mail) = queue(json!({"inline_bytes": 0}));
    let job = enqueue(&mail);
    for body in [r#""ann@example.com""#, r#"{"$stored": null, "value": 1}"#] {
        signal(&mail, &job, "a", body).expect_refused(413, "inline_bytes=0");
    }
    assert_eq!(signals(&mail, ""), json!([]));

    signal(&mail, &job, "a", r#"{"$stored": "shop/_/00", "bytes": 17}"#).expect(200);
    signal(&mail, &job, "b", "").expect(200);
}

#[test]
fn first_signal_of_a_name_wins_however_early() {
    let (mut node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    let first = json!({"a": 1, "b": [2]});

    for (body, accepted) in [(r#"{"a":1,"b":[2]}"#, true), (r#" {"b": [2], "a": 1}"#, true), ("", false)] {
        assert_fields(
            &signal(&mail, &job, "a%2Fb", body).expect(200).json(),
            json!({"accepted": accepted, "value": first}),
        );
    }
    assert_eq!(trace(&mail).to_string().matches("signaled").count(), 1, "a repeat writes nothing");

    node.nodes[0].kill();
    node.serve(&[0]);
    let message = mail.take("wait=5s");
    assert_fields(&signals(&mail, "name=a/b")[0], json!({"value": first, "bytes": 15}));
    assert_eq!(signals(&mail, "name=a"), json!([]));

    mail.settle(&message, "").expect(204);
    assert_eq!(signal(&mail, &job, "a%2Fb", &first.to_string()).expect(200).json()["accepted"], true);
    for name in ["a%2Fb", "other"] {
        assert_eq!(signal(&mail, &job, name, "2").expect_refused(409, "already done").json()["state_name"], "done");
    }

    mail.post("/groups/default/seek", json!({"to": "earliest"}).to_string()).expect(200);
    assert_eq!(signals(&mail, ""), json!([]), "a replay starts with none");
}

#[test]
fn concurrent_senders_agree_on_the_winner_and_keep_the_limit() {
    let (_node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    let at_once = |send: &(dyn Fn(u32) -> Response + Sync)| {
        std::thread::scope(|scope| {
            Vec::from_iter((0..16).map(|n| scope.spawn(move || send(n))))
                .into_iter()
                .map(|it| it.join().unwrap())
                .collect()
        })
    };

    let racing: Vec<Response> = at_once(&|n| signal(&mail, &job, "first", &n.to_string()).expect(200));
    let winner = signals(&mail, "name=first")[0]["value"].clone();
    for (n, response) in racing.iter().enumerate() {
        assert_fields(&response.json(), json!({"accepted": winner == n, "value": winner}));
    }

    (1..95).for_each(|n| _ = signal(&mail, &job, &format!("early-{n}"), "").expect(200));
    let flood: Vec<Response> = at_once(&|n| signal(&mail, &job, &format!("late-{n}"), "").expect_any(&[200, 413]));
    assert_eq!(flood.iter().filter(|response| response.status == 200).count(), 5);
    signal(&mail, &job, "more", "").expect_refused(413, "100 unused signals");

    send_save(&mail, &mail.take(""), &json!({"values": {"wait": 1}, "used_signals": {"first": "wait"}})).expect(204);
    signal(&mail, &job, "more", "").expect(200);
    assert_eq!(signal(&mail, &job, "first", "-1").expect(200).json()["accepted"], false, "a used name stays taken");
}

#[test]
fn signal_ends_only_a_wait_for_one() {
    let (mut node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    postpone(&mail, &mail.take(""), json!({"on_signal": true})).expect(204);
    assert_due_in(&status(&mail, 0), HOUR_MS);

    node.nodes[0].kill();
    node.serve(&[0]);
    signal(&mail, &job, "during-the-wait", "").expect(200);
    let second = mail.take("wait=5s");

    signal(&mail, &job, "after-the-read", "").expect(200);
    postpone(&mail, &second, json!({"on_signal": true})).expect(204);
    let third = mail.take("wait=5s");

    signal(&mail, &job, "before-a-sleep", "").expect(200);
    postpone(&mail, &third, json!({})).expect(204);
    signal(&mail, &job, "during-a-sleep", "").expect(200);
    assert_due_in(&status(&mail, 0), HOUR_MS);

    mail.post("/jobs/0/0/reschedule?delay_ms=0", "").expect(200);
    mail.settle(&mail.take("wait=5s"), "settle=nack&delay_ms=1h").expect(204);
    signal(&mail, &job, "during-a-backoff", "").expect(200);
    assert_due_in(&status(&mail, 0), HOUR_MS);
    assert_eq!(status(&mail, 0)["attempts"], 1, "a wait uses no attempt");
}

#[test]
fn wait_for_jobs_and_a_signal_ends_with_either() {
    let (_node, mail) = queue(json!({}));
    let parts = mail.api.create("parts", json!({"partitions": 1}));
    let job = enqueue(&mail);
    let both = json!({"on_signal": true, "until": [enqueue(&parts).trim_start_matches("/v1/jobs/")]});

    postpone(&mail, &mail.take(""), both.clone()).expect(204);
    assert_due_in(&status(&mail, 0), HOUR_MS);
    signal(&mail, &job, "go", "").expect(200);
    postpone(&mail, &mail.take("wait=5s"), both).expect(204);
    assert_due_in(&status(&mail, 0), HOUR_MS);

    parts.settle(&parts.take(""), "").expect(204);
    postpone(&mail, &mail.take("wait=5s"), json!({"on_signal": true, "until": ["unknown"]})).expect(204);
    mail.take("wait=5s");
}

#[test]
fn signaled_job_outlasts_its_ttl() {
    let (_node, mail) = queue(json!({}));
    let [job, _] = [(); 2].map(|()| enqueue(&mail.with("mortar-ttl-ms", "500")));
    signal(&mail, &job, "go", "").expect(200);

    std::thread::sleep(std::time::Duration::from_millis(600));
    assert_eq!(column(&mail.drain("").into(), "offset"), json!([0]));
}

#[test]
fn dead_job_keeps_signals_for_its_retry_and_a_canceled_one_takes_none() {
    let (_node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    let first = mail.take("");
    save(&mail, &first, json!({"a": 1})).expect(204);
    signal(&mail, &job, "used", "1").expect(200);
    send_save(&mail, &first, &json!({"values": {"b": 1}, "used_signals": {"used": "b"}})).expect(204);
    assert_eq!(column(&signals(&mail, ""), "used_by"), json!(["b"]));

    mail.settle(&first, "settle=dead").expect(204);
    signal(&mail, &job, "late", "2").expect(200);
    mail.post("/jobs/0/0/retry?from_step=a", "").expect(200);
    assert_eq!(column(&signals(&mail, ""), "name"), json!(["used", "late"]));
    assert_eq!(column(&signals(&mail, ""), "used_by"), json!([null, null]));
    assert_eq!(super::steps::saved(&mail, &job), json!({}));

    mail.take("wait=5s");
    mail.post("/jobs/0/0/cancel?running=true", "").expect(200);
    signal(&mail, &job, "never", "").expect_refused(409, "already canceled");
}

#[test]
fn invalid_signal_stores_nothing() {
    let (_node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    let largest = json!("x".repeat((1 << 20) - 2)).to_string();

    for (name, body, code, cause) in [
        ("a", "yes", 400, "one JSON value"),
        ("a", "1 2", 400, "one JSON value"),
        ("a%0Ab", "1", 400, "invalid signal name"),
        (&"n".repeat(201), "1", 400, "invalid signal name"),
        ("a", &format!("[{largest}]"), 413, "1048576"),
    ] {
        signal(&mail, &job, name, body).expect_refused(code, cause);
    }
    let message = mail.take("");
    super::ack_with(&mail, &message, r#"{"on_signal": true}"#).expect(400);
    assert_eq!(signals(&mail, ""), json!([]));

    signal(&mail, &job, &"n".repeat(200), &largest).expect(200);
    assert_eq!(signals(&mail, "")[0]["bytes"], 1 << 20);
}

#[test]
#[ignore = "slow"]
fn signals_and_events_need_a_grant_and_the_id() {
    let cluster = Cluster::secured(1, &[]);
    let admin = &cluster.apis[0];
    let mail = admin.create("mail", json!({"partitions": 1}));
    let job = format!("/v1/jobs/{}", mail.produce("key=42", "7").expect(202).header("mortar-id").unwrap());
    let position = "/v1/topics/mail/jobs/0/0";
    assert_eq!(admin.get(&format!("{job}/key")).expect(200).json(), json!({"key": "42"}));

    for (action, topic, codes) in [
        ("produce", "mail", [200, 403, 403, 200, 403, 200]),
        ("consume", "mail", [403, 403, 200, 200, 200, 200]),
        ("create", "mail", [403; 6]),
        ("produce", "other", [403; 6]),
    ] {
        let user = admin.create_user(&format!("{action}-{topic}"), json!([{"action": action, "patterns": [topic]}]));
        let sent = [&job, position].map(|job| signal(&user.topic("mail"), job, "go", "").status);
        let routes =
            [format!("{job}/signals"), format!("{job}/events"), format!("{position}/events"), format!("{job}/key")];
        assert_eq!([&sent[..], &routes.map(|route| user.get(&route).status)].concat(), codes, "{action} on {topic}");
    }
}

#[test]
#[ignore = "slow"]
fn commands_signal_and_follow_a_job() {
    let (cluster, mail) = queue(json!({}));
    let node = &cluster.nodes[0];
    let job = enqueue(&mail);
    let id = job.trim_start_matches("/v1/jobs/");
    let first = mail.take("");
    save(&mail, &first, json!({"approval": {"$step": "signal", "signal": "a/b", "until": null}})).expect(204);
    postpone(&mail, &first, json!({"on_signal": true})).expect(204);
    assert!(node.run(&["jobs", "status", id]).stderr.contains("waiting for the signal a/b"));

    assert!(node.run(&["jobs", "signal", id, "a/b", "yes"]).stderr.contains("not JSON"));
    node.rows(&["jobs", "signal", id, "a/b", "-1"]);
    let second = node.run(&["jobs", "signal", id, "a/b"]);
    assert!(second.stdout == "-1\n" && second.stderr.contains("another value"), "{}", second.stderr);

    let resumed = mail.take("wait=5s");
    let output = "{\"output\": {\"first\": 0, \"parts\": [{\"values\": [[\n\"\u{9b}\"]]}]}}";
    mail.post(&format!("/ack?settle=save&receipt_handle={}", handle(&resumed)), output).expect(204);
    let printed = node.rows(&["jobs", "events", id]);
    let last = printed.lines().last().unwrap();
    assert!(last.ends_with(r#""value":["\u009b"]}"#), "{printed}");

    mail.settle(&resumed, "").expect(204);
    let after = serde_json::from_str::<Value>(last).unwrap()["id"].as_str().unwrap().to_owned();
    let end: Value = serde_json::from_str(&node.rows(&["jobs", "events", id, "--after", &after, "--follow"])).unwrap();
    assert_fields(&end, json!({"type": "end", "state_name": "done"}));
}
