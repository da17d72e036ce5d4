//! `POST /v1/writes`: one request for the produces, saves and transactions of many topics.

use serde_json::{Value, json};

use super::steps::saved;
use super::{enqueue, queue};
use crate::http::client::{Api, assert_fields, column, handle};
use crate::support::Cluster;

/// Returns the results.
pub(crate) fn write(api: &Api, writes: Value) -> Value {
    api.post("/v1/writes", json!({"writes": writes})).expect(200).json()["results"].take()
}

pub(crate) fn produce(topic: &str, count: usize) -> Value {
    json!({"topic": topic, "produce": {"messages": vec![json!({"payload": 1}); count]}})
}

fn save(message: &Value, values: Value) -> Value {
    json!({"topic": message["topic"], "receipt_handle": handle(message), "save": {"values": values}})
}

fn commit(message: &Value, target: &str) -> Value {
    let body =
        json!({"receipt_handles": [handle(message)], "topic": target, "messages": [{"payload": 2}], "result": 42});
    json!({"topic": message["topic"], "transaction": body})
}

#[test]
fn writes_of_each_kind_survive_a_kill_and_are_safe_to_repeat() {
    let (mut node, mail) = queue(json!({"preset": "jobs"}));
    let (api, report) = (&mail.api, mail.api.create("report", json!({"partitions": 1})));
    let jobs = [&mail, &mail].map(enqueue);
    let held = [mail.take(""), mail.take("")];

    let keyed = json!({"topic": "report", "produce": {"messages": [{"payload": 1, "idempotency_key": "a"}]}});
    let mut writes = json!([keyed, save(&held[0], json!({"page": 7})), commit(&held[1], "report")]);
    writes[1]["group"] = json!("");
    let first = write(api, writes.clone());
    assert_eq!(column(&first, "status"), json!([202, 204, 202]));

    let repeat = write(api, writes);
    assert_fields(&repeat[0]["messages"][0], json!({"id": first[0]["messages"][0]["id"], "deduplicated": true}));
    assert_fields(&repeat[2], json!({"status": 410, "acked": true, "committed": true}));

    node.nodes[0].kill();
    node.serve(&[0]);
    assert_eq!(saved(&mail, &jobs[0]), json!({"page": 7}));
    assert_fields(&api.get(&jobs[1]).json(), json!({"state": "acked", "result": 42}));
    assert_eq!(report.stored(), 2);
}

#[test]
fn each_write_fails_by_itself() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    let full = mail.api.create("full", json!({"max_ready": 2, "partitions": 1}));
    enqueue(&mail);
    let ended = mail.take("");
    mail.settle(&ended, "").expect(204);

    let cases = [
        (produce("missing", 1), 404),
        (produce("full", 3), 429),
        (produce("mail", 0), 400),
        (save(&ended, json!({"page": 7})), 410),
        (save(&ended, json!({})), 400),
        (json!({"topic": "mail", "save": {"values": {"page": 7}}}), 400),
        (json!({"topic": "mail", "group": "other", "produce": {"messages": [{"payload": 1}]}}), 400),
        (json!({"topic": "mail"}), 400),
        (produce("mail", 2), 202),
    ];
    let (writes, statuses): (Vec<_>, Vec<_>) = cases.into_iter().unzip();
    let results = write(&mail.api, json!(writes));

    assert_eq!(column(&results, "status"), json!(statuses));
    assert_eq!(results[1]["outcome"], "refused");
    assert!(results[1]["retry_after_ms"].as_u64() > Some(0), "{results}");
    assert_eq!((mail.stored(), full.stored()), (3, 0));
    assert!(mail.api.get("/metrics").text.contains(r#"route="/v1/writes",method="POST",status="410"} 1"#));
}

#[test]
fn invalid_request_stores_nothing() {
    let (_node, mail) = queue(json!({}));
    let send = |api: &Api, writes: Value| api.post("/v1/writes", json!({"writes": writes}));

    send(&mail.api, json!([])).expect_refused(400, "writes required");
    send(&mail.api, json!([produce("mail", 1000), produce("mail", 1)])).expect_refused(400, "too many messages");
    send(&mail.api, json!([produce("mail", 1), {"topic": "mail", "delay_ms": 1}])).expect_refused(400, "delay_ms");
    for header in ["idempotency-key", "mortar-delay-ms", "mortar-header-tenant"] {
        send(&mail.api.with(header, "1"), json!([produce("mail", 1)])).expect_refused(400, header);
    }
    assert_eq!(mail.stored(), 0);
}

#[test]
#[ignore = "slow"]
fn each_write_needs_the_grants_of_its_route() {
    let cluster = Cluster::secured(1, &[]);
    let admin = &cluster.apis[0];
    let [mail, secret] = ["mail", "secret"].map(|name| admin.create(name, json!({"preset": "jobs"})));
    let [own, other] = [&mail, &secret].map(|topic| {
        enqueue(topic);
        topic.take("")
    });

    let grants = ["produce", "consume"].map(|action| json!({"action": action, "patterns": ["mail"]}));
    let user = admin.create_user("worker", json!(grants));
    let refused = [produce("secret", 1), save(&other, json!({"a": 1})), commit(&other, "mail"), commit(&own, "secret")];
    let results = write(&user, json!([&refused[..], &[produce("mail", 1)]].concat()));

    assert_eq!(column(&results, "status"), json!([403, 403, 403, 403, 202]));
    assert_eq!((mail.stored(), secret.stored()), (2, 1));
}
