//! Lists of jobs, and changes of many at once.

use serde_json::{Value, json};

use super::{HOUR_MS, add_group, queue};
use crate::http::LONG;
use crate::http::client::{Topic, column};
use crate::support::{Cluster, wait_for};

/// The ids of all jobs in a state, read in pages.
fn list(topic: &Topic, query: &str) -> Vec<Value> {
    fields(topic, query, "/id")
}

/// One field of all jobs in a state.
fn fields(topic: &Topic, query: &str, pointer: &str) -> Vec<Value> {
    let mut found = Vec::new();
    let mut token = String::new();
    loop {
        let page = topic.get(&format!("/jobs?{query}&page_token={token}")).expect(200).json();
        found.extend(page["jobs"].as_array().unwrap().iter().map(|job| json!(job.pointer(pointer))));

        page["next_page_token"].as_str().unwrap().clone_into(&mut token);
        if token.is_empty() {
            return found;
        }
    }
}

fn publish(topic: &Topic, count: usize, message: &Value) -> Vec<Value> {
    let stored = topic.produce_batch(vec![message.clone(); count]).expect(202).json();
    column(&stored["messages"], "id").as_array().unwrap().clone()
}

#[test]
fn each_job_is_in_the_list_of_its_state() {
    let (_node, mail) = queue(json!({}));
    add_group(&mail, "audit");
    let delayed = publish(&mail, 3, &json!({"payload": 1, "delay_ms": HOUR_MS}));
    let ids = publish(&mail, 8, &json!({"payload": 1}));

    let taken = mail.take_batch("max=6");
    let ends = ["", "settle=dead", "settle=dead", "settle=nack&delay_ms=1h", "settle=postpone&delay_ms=1h"];
    for (message, end) in taken.iter().zip(ends) {
        mail.settle(message, end).expect(204);
    }
    mail.settle(&mail.take("group=audit"), "group=audit&settle=dead").expect(204);
    for action in ["0/0/cancel", "0/4/retry", "0/10/reschedule?delay_ms=1h"] {
        mail.post(&format!("/jobs/{action}"), "").expect(200);
    }

    for limit in [1, 100] {
        let state = |name: &str| json!(list(&mail, &format!("limit={limit}&state={name}")));
        assert_eq!(state("delayed"), json!([delayed[1], delayed[2], ids[4], ids[7]]));
        assert_eq!(state("pending"), json!([ids[1], ids[6]]));
        assert_eq!(state("pending&group=audit"), json!(ids[1..]));
        assert_eq!(state("retrying"), json!([ids[3]]));
        assert_eq!(state("running"), json!([ids[5]]));
        assert_eq!(state("dead"), json!([ids[2]]));
        assert_eq!(state("dead&group=audit"), json!([ids[0]]));
    }
    for state in ["delayed", "retrying", "running", "dead"] {
        assert_eq!(fields(&mail, &format!("state={state}"), "/message")[0], Value::Null);
        assert_eq!(fields(&mail, &format!("state={state}&include_messages=true"), "/message/payload")[0], 1);
    }
    for query in ["state=acked", "state=dead&max_payload_bytes=1", "state=dead&page_token=x"] {
        mail.get(&format!("/jobs?{query}")).expect(400);
    }
}

#[test]
#[ignore = "slow"]
fn bulk_changes_report_each_job() {
    let (_node, api) = Cluster::single();
    let mail = api.create("mail", json!({"partitions": 4}));
    let change = |verb: &str, ids: &[Value]| {
        column(&api.post(&format!("/v1/jobs/{verb}"), json!({"ids": ids})).expect(200).json()["results"], "status")
    };

    let ids: Vec<_> = (0..3).flat_map(|_| publish(&mail, 1000, &json!({"payload": 1, "delay_ms": HOUR_MS}))).collect();
    assert_eq!(list(&mail, "state=delayed&limit=1000").len(), 3000);
    assert_eq!(change("cancel", &ids[..1000]), json!(vec![200; 1000]));
    assert_eq!(
        change("reschedule?delay_ms=0", &[ids[0].clone(), json!("x"), ids[1000].clone()]),
        json!([409, 400, 200])
    );
    assert_eq!(list(&mail, "state=delayed&limit=1000").len(), 1999);

    change("reschedule?delay_ms=0", &ids[1001..1050]);
    for _ in 0..50 {
        mail.settle(&mail.take("wait=5s"), "settle=dead").expect(204);
    }
    assert_eq!(change("retry", &list(&mail, "state=dead")), json!(vec![200; 50]));
    assert!(list(&mail, "state=dead").is_empty());

    for body in [json!({"ids": []}), json!({"ids": ids[..1001]}), json!({"ids": [ids[0]], "delay_ms": 1})] {
        api.post("/v1/jobs/cancel", body).expect(400);
    }
}

#[test]
fn pending_jobs_need_no_group() {
    let (_node, api) = Cluster::single();
    let mail = api.create("mail", json!({"default_group": false, "max_priority": 2}));
    let low = publish(&mail, 2, &json!({"payload": {"to": "ada"}}));
    let high = publish(&mail, 1, &json!({"payload": "urgent", "priority": 2}));

    assert_eq!(list(&mail, "state=pending&limit=1"), [&low[..], &high].concat());
    assert_eq!(fields(&mail, "state=pending", "/message/priority"), [0, 0, 2]);

    mail.post("/jobs/0/0/cancel", "").expect(200);
    assert_eq!(fields(&mail, "state=pending", "/message/payload"), [json!({"to": "ada"}), json!("urgent")]);
}

#[test]
fn packed_and_due_jobs_are_pending() {
    let (_node, mail) = queue(json!({"preset": "jobs", "fair": true}));
    let mut ids = publish(&mail, 1, &json!({"payload": 1, "delay_ms": 300}));
    ids.extend(publish(&mail, 60, &json!({"payload": 1, "key": "acme"})));
    let running = mail.take("");

    ids.retain(|id| *id != running["id"]);
    wait_for(LONG, || list(&mail, "state=delayed").is_empty().then_some(()));
    assert_eq!(list(&mail, "state=pending&limit=7"), ids);
}

#[test]
#[ignore = "slow"]
fn expired_jobs_are_not_pending() {
    let (_node, mail) = queue(json!({}));
    let mut live = Vec::new();
    // The expiry of the oldest is only on disk, and the first job keeps the others from being evicted.
    for _ in 0..20 {
        live.extend(publish(&mail, 2, &json!({"payload": 1, "ttl_ms": HOUR_MS})));
        publish(&mail, 1000, &json!({"payload": 1, "ttl_ms": 1}));
    }
    wait_for(LONG, || list(&mail, "state=pending&limit=3").eq(&live).then_some(()));
}

#[test]
#[ignore = "slow"]
fn large_messages_shorten_a_page() {
    let (_node, mail) = queue(json!({}));
    for _ in 0..12 {
        mail.produce("", "x".repeat(900_000)).expect(202);
    }

    let query = "state=pending&max_payload_bytes=3";
    assert_eq!(mail.get(&format!("/jobs?{query}")).json()["jobs"].as_array().unwrap().len(), 5);
    assert_eq!(fields(&mail, query, "/message/sequence"), Vec::from_iter(1..=12));
}

#[test]
#[ignore = "slow"]
fn dead_letter_supplies_a_trimmed_message() {
    let (cluster, mail) = queue(json!({}));
    let ids = publish(&mail, 1, &json!({"payload": "old"}));
    mail.settle(&mail.take(""), "settle=dead").expect(204);
    cluster.nodes[0].rows(&["topics", "set", "mail", "retention_bytes=4096"]);
    for _ in 0..4 {
        mail.produce("", "x".repeat(4096)).expect(202);
    }
    wait_for(LONG, || (mail.get("/peek").json()["messages"][0]["sequence"] != 1).then_some(()));
    assert_eq!(fields(&mail, "state=dead&include_messages=true", "/message/payload"), ["old"]);

    cluster.nodes[0].rows(&["dlq", "redrive", "mail"]);
    let message = &fields(&mail, "state=pending", "/message")[0];
    assert_eq!([&message["id"], &message["payload"], &message["headers"]], [&ids[0], &json!("old"), &Value::Null]);
}

#[test]
#[ignore = "slow"]
fn messages_and_ids_need_a_grant_to_read() {
    let cluster = Cluster::secured(1, &[]);
    let admin = &cluster.apis[0];
    let ids = publish(&admin.create("mail", json!({})), 1, &json!({"payload": "salary"}));

    for action in ["produce", "create", "consume"] {
        let mail = admin.create_user(action, json!([{"action": action, "patterns": ["mail"]}])).topic("mail");
        let expected = if action == "consume" { ids[0].clone() } else { json!(null) };
        assert_eq!(list(&mail, "state=pending"), [expected]);
        assert_eq!(fields(&mail, "state=pending", "/message")[0].is_object(), action == "consume", "{action}");
    }
}
