//! Job ids, the retry of one job, and the preset `jobs`.

use mortarmq_admin_api::MessageId;
use serde_json::json;

use super::{enqueue, queue};
use crate::http::client::{Topic, assert_fields, column};
use crate::support::Cluster;

#[test]
fn every_view_shows_the_same_id() {
    let (_node, mail) = queue(json!({}));
    let id = mail.produce("", "1").expect(202).header("mortar-id").unwrap().to_owned();
    let batch = mail.produce_batch(json!([{"payload": 2}])).expect(202).json();
    let ids = json!([id, batch["messages"][0]["id"]]);

    let taken = mail.take_batch("max=2");
    assert_eq!(column(&json!(taken), "id"), ids);
    assert_eq!(column(&mail.get("/peek").json()["messages"], "id"), ids);
    assert_eq!(mail.get("/trace?partition=0&sequence=1").json()["message_id"], id);
    assert_eq!(mail.get("/jobs/0/0").json()["id"], id);

    mail.settle(&taken[1], "settle=dead").expect(204);
    assert_eq!(mail.get("/dlq").json()["dead_letters"][0]["job_id"], ids[1]);
    assert_fields(
        &mail.api.get(&format!("/v1/jobs/{id}")).json(),
        json!({"topic": "mail", "offset": 0, "state": "leased"}),
    );
}

#[test]
fn id_never_selects_another_job() {
    let (_node, mail) = queue(json!({}));
    let (_other_node, other) = queue(json!({}));
    let foreign = enqueue(&other);
    let deleted = enqueue(&mail);
    mail.api.get(&foreign).expect_refused(404, "no job has this id");
    mail.api.get(&deleted).expect(200);

    mail.delete().expect(204);
    let mail = mail.api.create("mail", json!({"partitions": 1}));
    let current = enqueue(&mail);
    let unpublished = format!("{}{}", &current[..current.len() - 1], if current.ends_with('9') { '8' } else { '9' });

    for (job, status) in [(&*foreign, 404), (&deleted, 404), (&unpublished, 404), ("/v1/jobs/0:1", 400)] {
        mail.api.get(job).expect(status);
        mail.api.get(&format!("{job}?wait=5s")).expect(status);
        for action in ["cancel", "reschedule?delay_ms=1h", "retry"] {
            mail.api.post(&format!("{job}/{action}"), json!({})).expect(status);
        }
    }
    assert_eq!(mail.api.get(&current).json()["state"], "pending");
}

#[test]
fn retry_redrives_only_its_job() {
    let (_node, mail) = queue(json!({}));
    let jobs = [enqueue(&mail), enqueue(&mail), enqueue(&mail)];
    let retry = |index: usize| mail.api.post(&format!("{}/retry", jobs[index]), json!({}));
    assert_eq!(retry(0).expect_refused(409, "only a dead job").json()["state"], "pending");

    // The dead letters are in the opposite order, so their sequences name other jobs.
    for message in mail.take_batch("max=3").iter().rev() {
        mail.settle(message, "settle=dead").expect(204);
    }
    assert_fields(&retry(0).expect(200).json(), json!({"state": "pending", "offset": 0, "attempts": 0}));
    retry(0).expect(409);
    assert_eq!(column(&json!(mail.drain("")), "offset"), json!([0]));

    mail.post("/dlq", r#"{"action":"purge"}"#).expect(200);
    assert_eq!(retry(1).expect_refused(409, "purged").json()["state"], "dead");
}

#[test]
fn repeat_of_a_canceled_job_says_so() {
    let (_node, mail) = queue(json!({}));
    let keyed = mail.with("idempotency-key", "order-1");
    let job = enqueue(&keyed);
    assert_eq!(keyed.produce("", "7").expect(202).header("mortar-canceled"), None);

    mail.api.post(&format!("{job}/cancel"), json!({})).expect(200);
    assert_eq!(keyed.produce("", "7").expect(202).header("mortar-canceled"), Some("true"));

    enqueue(&mail.with("idempotency-key", "acked"));
    assert_eq!(mail.drain("").len(), 1);
    enqueue(&mail.with("idempotency-key", "waiting"));

    let messages = ["new", "acked", "order-1", "waiting"].map(|key| json!({"payload": 7, "idempotency_key": key}));
    let stored = mail.produce_batch(json!(messages)).expect(202).json();
    assert_eq!(column(&stored["messages"], "deduplicated"), json!([null, true, true, true]));
    assert_eq!(column(&stored["messages"], "canceled"), json!([null, null, true, null]));
}

#[test]
fn preset_jobs_retries_for_a_day() {
    let (_node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"preset": "jobs"}));
    let standard = api.create("standard", json!({"preset": "standard"})).get("").json();

    let mut expected = standard["settings"].clone();
    for (key, value) in [("max_attempts", 40), ("retry_backoff_base_ms", 2000), ("retry_backoff_max_ms", 3_600_000)] {
        expected[key] = json!(value);
    }
    expected["order"] = json!("none");
    expected["fair"] = json!(true);
    assert_eq!(jobs.get("").json()["settings"], expected);

    let named = api.put("/v1/topics/jobs/groups/audit", json!({})).expect(201).json();
    for group in [named, jobs.get("/groups/default").json()] {
        assert_fields(&group["settings"], json!({"order": "none", "max_attempts": 40}));
        assert_eq!(group["total_backoff_ms"], 104_894_000);
    }
}

#[test]
fn a_producer_reads_only_the_results_whose_ids_it_has() {
    let cluster = Cluster::secured(1, &[]);
    let mail = cluster.apis[0].create("mail", json!({"partitions": 1}));
    let web = cluster.apis[0].create_user("web", json!([{"action": "produce", "patterns": ["mail"]}]));
    let [other, own] = [(); 2].map(|()| enqueue(&web.topic("mail")));
    let listed = |topic: &Topic| topic.get("/jobs?state=pending").expect(200).json()["jobs"][0]["id"].is_string();
    assert_eq!((listed(&mail), listed(&web.topic("mail"))), (true, false));
    for _ in 0..2 {
        super::ack_with(&mail, &mail.take(""), r#"{"result": "secret"}"#).expect(204);
    }
    assert_eq!(web.get(&own).expect(200).json()["result"], "secret");

    let id = |route: &str| MessageId::parse(&route["/v1/jobs/".len()..]).expect("an id").0;
    assert!((id(&own) ^ id(&other)).count_ones() > 20, "{own} resembles {other}");
    for near in [id(&own) - 1, id(&own) + 1, id(&own) ^ 1 << 60] {
        web.get(&format!("/v1/jobs/{}", MessageId(near))).expect_any(&[400, 404]);
    }

    for route in ["/jobs/0/0", "/jobs/0/0?wait=1s", "/trace?partition=0&sequence=1"] {
        let text = web.topic("mail").get(route).expect(200).text;
        assert!(!text.contains("secret") && !text.contains(&MessageId(id(&other)).to_string()), "{text}");
    }
    web.topic("mail").get("/jobs/0/0/progress").expect(403);
    assert_eq!(super::status(&mail, 0)["result"], "secret");
}
