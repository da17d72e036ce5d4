//! The list of dead letters, and the fields of a redrive or purge.

use std::time::Instant;

use serde_json::{Value, json};

use super::{expect_committed, expect_invalid, start};
use crate::http::assert_elapsed_at_least;
use crate::http::client::{Api, Topic, column};

#[test]
fn p2_only_selected_dead_letters_change() {
    let (_node, api) = start();
    let orders = api.create("orders", json!({"partitions": 2, "max_attempts": 1}));
    orders.produce("partition=1", "acked").expect(202);
    orders.settle(&orders.take(""), "").expect(204);

    // Partition 0 gets two dead letters and partition 1 gets six, of which only the first is rejected.
    for (partition, settle) in [(0, "nack"), (0, "nack"), (1, "dead")].into_iter().chain([(1, "nack"); 5]) {
        orders.produce(&format!("partition={partition}&key=k"), "hello").expect(202);
        orders.settle(&orders.take(""), &format!("settle={settle}&reason=no%20such%20%22customer%22")).expect(204);
    }

    assert_list(&orders);
    assert_invalid_requests(&orders);
    assert_filters(&api, &orders);
    assert_wait_ends(&api);

    api.topic("none").get("/dlq").expect(404);
    api.topic("none").post("/dlq", r#"{"action":"purge"}"#).expect(404);
}

fn assert_list(orders: &Topic) {
    let expected = concat!(
        r#"{"dead_letters":[{"reason":"nacked","attempts":1,"#,
        r#""origin":{"path":"orders/default","partition":1,"sequence":3},"job_id":*,"#,
        r#""error":"no such \"customer\"","standing":"pending","state_name":"pending","#,
        r#""message":{"topic":"$dlq.orders","id":*,"partition":1,"#,
        r#""offset":1,"sequence":2,"key":"k","payload":"hello","value_base64":"aGVsbG8=","timestamp":*,"#,
        r#""commit_index":*,"epoch":1,"producer_id":0,"producer_seq":0,"headers":*,"timestamp_ms":*}},*]}"#,
    );
    orders.get("/dlq?partition=1&from=2&max=2").expect_line(200, expected);
}

fn assert_invalid_requests(orders: &Topic) {
    let many = format!(r#"{{"action":"purge","sequences":[{}1]}}"#, "1,".repeat(1024));
    for (body, text) in [
        ("", "invalid request body: missing field `action`"),
        (r#"{"action":"drop"}"#, "invalid request body: unknown variant `drop`"),
        (r#"{"action":"purge","sequences":[]}"#, "sequences is empty"),
        (r#"{"action":"purge","sequence":4}"#, "invalid request body: unknown field `sequence`"),
        (r#"{"action":"purge","rate":0}"#, "rate=0 is out of range"),
        (&many, "too many sequences: 1025, and the limit is 1024"),
    ] {
        expect_invalid(orders.post("/dlq", body), text);
    }
    assert_eq!(pending(orders), json!([2, 6]));
}

fn assert_filters(api: &Api, orders: &Topic) {
    let dry_run = orders.post("/dlq", r#"{"action":"purge","dry_run":true}"#);
    dry_run.expect_line(200, r#"{"commit_index":*,"epoch":1,"matched":8,"done":0,"refused":{}}"#);
    assert_eq!(pending(orders), json!([2, 6]));

    // The reason excludes 1, the list 2, and the limit 6.
    let some = r#"{"action":"purge","partition":1,"sequences":[1,3,4,5,6],"reason":"nacked","limit":3,"rate":10}"#;
    let started = Instant::now();
    expect_committed(api, r#""matched":3,"done":3,"refused":{}"#, || orders.post("/dlq", some));
    assert_elapsed_at_least(started, 200);
    let standings = column(&orders.get("/dlq?partition=1").json()["dead_letters"], "standing");
    assert_eq!(standings, json!(["pending", "pending", "settled", "settled", "settled", "pending"]));
    orders.consume("").expect(204);

    api.topic("$dlq.orders").take("partition=0");
    let counts = r#""matched":5,"done":4,"refused":{"leased":1}"#;
    expect_committed(api, counts, || orders.post("/dlq", r#"{"action":"redrive"}"#));
    assert_eq!(orders.drain("").len(), 4);
}

/// Without `wait_ms`, a redrive into a full group would wait for a consumer.
fn assert_wait_ends(api: &Api) {
    let full = api.create("full", json!({"partitions": 1, "max_passed_over": 1}));
    full.fill(2);
    for _ in 0..2 {
        full.settle(&full.take(""), "settle=dead").expect(204);
    }

    let started = Instant::now();
    let counts = r#""matched":2,"done":1,"refused":{"full":1}"#;
    expect_committed(api, counts, || full.post("/dlq", r#"{"action":"redrive","wait_ms":70}"#));
    assert_elapsed_at_least(started, 70);
}

/// The number of unsettled dead letters in each partition.
fn pending(orders: &Topic) -> Value {
    column(&orders.api.topic("$dlq.orders").get("/groups/default").expect(200).json()["partitions"], "depth")
}
