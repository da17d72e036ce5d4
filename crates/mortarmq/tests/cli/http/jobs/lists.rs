//! Lists of jobs, and changes of many at once.

use serde_json::{Value, json};

use super::{HOUR_MS, add_group, queue};
use crate::http::client::{Topic, column};
use crate::support::Cluster;

/// The ids of all jobs in a state, read in pages.
fn list(topic: &Topic, query: &str) -> Vec<Value> {
    let mut ids = Vec::new();
    let mut token = String::new();
    loop {
        let page = topic.get(&format!("/jobs?{query}&page_token={token}")).expect(200).json();
        ids.extend(page["jobs"].as_array().unwrap().iter().map(|job| job["id"].clone()));

        page["next_page_token"].as_str().unwrap().clone_into(&mut token);
        if token.is_empty() {
            return ids;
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
        assert_eq!(state("retrying"), json!([ids[3]]));
        assert_eq!(state("running"), json!([ids[5]]));
        assert_eq!(state("dead"), json!([ids[2]]));
        assert_eq!(state("dead&group=audit"), json!([ids[0]]));
    }
    for query in ["", "state=acked", "state=dead&page_token=x"] {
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
