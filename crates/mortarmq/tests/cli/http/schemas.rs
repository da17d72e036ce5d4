//! JSON Schema per topic: validation on every protocol and node, and the rules for new versions.

use std::io::ErrorKind;
use std::net::TcpListener;

use mortarmq_client::{Client, ClientOptions, Message, Outcome, ProducerOptions};
use serde_json::{Value, json};

use super::client::assert_fields;
use crate::support::Cluster;

fn first_version() -> Value {
    let properties = json!({"id": {"type": "integer"}, "name": {"type": "string"}});
    json!({"type": "object", "properties": properties, "required": ["id"]})
}

#[test]
fn a_payload_that_violates_the_schema_is_refused() {
    let (_node, api) = Cluster::single();
    let mut schema = first_version();
    schema["properties"]["name"]["maxLength"] = 2.into();
    schema["properties"]["day"] = json!({"format": "date"});
    let orders = api.create("orders", json!({"schema": schema}));
    assert_fields(&orders.get("").json(), json!({"schema_version": 1, "schema": schema}));
    let nested = |levels: usize| format!(r#"{{"id":1,"x":{}{}}}"#, "[".repeat(levels - 1), "]".repeat(levels - 1));
    for (payload, cause) in [
        (&br#"{"name":"a"}"#[..], "required"),
        (br#"{"id":"1"}"#, "/id"),
        (br#"{"id":"x","id":1}"#, "repeats a member name"),
        (br#"{"id":1,"name":"abc"}"#, "maxLength"),
        (br#"{"id":1,"day":"tomorrow"}"#, "format"),
        (b"hello", "JSON"),
        (br#"{"id":1} {}"#, "JSON"),
        (b"\xef\xbb\xbf{\"id\":1}", "schema"),
        (b"{\"id\":1,\"name\":\"\xff\"}", "schema"),
        (b"{\"id\":1,\"name\":\"\n\"}", "schema"),
        (nested(257).as_bytes(), "payload nests deeper than 256 levels"),
    ] {
        orders.produce("", payload).expect_refused(400, cause).expect_refused(400, "schema");
    }
    let refused = orders.produce("", r#"{"id":"top secret"}"#).expect_refused(400, "type");
    assert!(!refused.text.contains("top secret"), "the error repeats the payload: {refused}");
    assert_eq!(refused.json()["code"], "SCHEMA_REFUSED");
    orders.produce_batch(json!([{"payload": {"id": 1}}, {"payload": {}}])).expect_refused(400, "message 1: ");
    // Every message's shape is checked before any message's schema.
    orders.produce_batch(json!([{"payload": {}}, {"key": "k"}])).expect_refused(400, "message 1: ");
    assert_eq!(orders.stored(), 0);
    let large = format!(r#"{{"id":1,"padding":"{}"}}"#, "x".repeat(100_000));
    for payload in [r#"{"id":1,"name":"éé","day":"2026-01-31"}"#, &nested(256), &large] {
        orders.produce("", payload).expect(202);
    }
}

#[test]
fn an_unacceptable_schema_creates_no_topic_and_fetches_nothing() {
    let (_node, api) = Cluster::single();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.set_nonblocking(true).expect("a socket");
    let url = format!("http://{}/schema.json", listener.local_addr().expect("it is bound"));
    for schema in [
        json!(false),
        json!("object"),
        json!([]),
        json!({"type": 123}),
        json!({"$ref": url}),
        json!({"$defs": {"unused": {"$ref": url}}}),
        json!({"$ref": "sibling.json"}),
        json!({"$schema": url}),
        json!({"pattern": "(?=a)b"}),
        json!({"pattern": r"(a)\1"}),
        json!({"description": "x".repeat(256 << 10)}),
        (0..65).fold(json!({}), |inner, _| json!({"items": inner})),
    ] {
        let response =
            api.post("/v1/topics", json!({"name": "orders", "schema": schema})).expect_refused(400, "schema");
        assert!(!response.text.contains(&url), "the error repeats the URL: {response}");
        api.get("/v1/topics/orders").expect(404);
    }
    assert_eq!(listener.accept().expect_err("nothing connected").kind(), ErrorKind::WouldBlock);
    api.create("any", json!({"schema": true})).produce("", "not JSON").expect_refused(400, "schema");
    api.create("lines", json!({"schema": {"pattern": r"^\S.{0,254}$"}})).produce("", r#""a b""#).expect(202);
    let tree = api.create("tree", json!({"schema": {"type": "array", "items": {"$ref": "#"}}}));
    tree.produce("", "[[],[[]]]").expect(202);
    tree.produce("", "[[],[[1]]]").expect(400);
}

#[test]
fn a_schema_only_widens_and_its_history_survives_a_restart() {
    let (mut node, api) = Cluster::single();
    let orders = api.create("orders", json!({}));
    let history = || orders.get("/schema").expect(200).json();
    assert_fields(&history(), json!({"topic": "orders", "version": 0, "versions": []}));
    let first = first_version();
    orders.patch(json!({"schema": first})).expect(200);
    let mut annotated = first.clone();
    annotated["title"] = "Orders".into();
    for same in [&first, &annotated] {
        orders.patch(json!({"schema": same})).expect(200);
    }
    let [mut retyped, mut dropped, mut stricter, mut second] = [(); 4].map(|()| first.clone());
    retyped["properties"]["id"]["type"] = "string".into();
    dropped["properties"].as_object_mut().expect("an object").remove("name");
    stricter["required"] = json!(["id", "name"]);
    for incompatible in [retyped, dropped, stricter, json!({})] {
        orders.patch(json!({"schema": incompatible})).expect_refused(400, "compatible");
    }
    second["properties"]["email"] = json!({"type": "string"});
    for base in [2, 7] {
        let change = json!({"schema": second, "schema_base_version": base, "retention_ms": 0});
        orders.patch(change).expect_refused(409, "schema version conflict");
    }
    assert_fields(&orders.get("").json(), json!({"schema_version": 1, "retention_ms": 604_800_000}));
    orders.patch(json!({"schema": second, "schema_base_version": 1})).expect(200);
    orders.patch(json!({"schema": second, "schema_base_version": 1})).expect_refused(409, "schema version conflict");
    assert_eq!(node.nodes[0].stop(), Some(0));
    node.serve(&[0]);
    let versions = json!([{"version": 1, "schema": first}, {"version": 2, "schema": second}]);
    assert_fields(&history(), json!({"version": 2, "versions": versions}));
    orders.produce("", r#"{"id":1,"email":2}"#).expect_refused(400, "/email");
    api.get("/v1/topics/missing/schema").expect(404);
}

#[test]
#[ignore = "slow"]
fn a_schema_change_applies_at_once_on_every_node() {
    let cluster = Cluster::serving(3, &[]);
    for round in 0..21 {
        let name = format!("orders-{round}");
        let changed = cluster.apis[round % 3].create(&name, json!({"partitions": 1}));
        let other = cluster.apis[(round + 1) % 3].topic(&name);
        other.produce("", "true").expect(202);
        changed.patch(json!({"schema": {"type": "integer"}})).expect(200);
        other.produce("", "true").expect_refused(400, "schema");
        changed.patch(json!({"schema": {"type": ["integer", "boolean"]}})).expect(200);
        other.produce("", "true").expect(202);
        assert_eq!(changed.stored(), 2);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_wire_protocol_enforces_the_schema_and_the_producer_continues() {
    let cluster = Cluster::serving(3, &[]);
    let [leader, follower, _] = cluster.leader_and_followers();
    for node in [leader, follower] {
        let name = format!("orders-{node}");
        let topic = cluster.apis[leader].create(&name, json!({}));
        let mut options = ClientOptions::to(&cluster.nodes[node].client_addr);
        // A closed connection must fail the test instead of being replaced.
        options.reconnect.give_up_after = Some(std::time::Duration::ZERO);
        let client = Client::connect(options).await.expect("the node runs");
        let producer = client.producer(&name, ProducerOptions::default()).await.expect("the topic exists");
        producer.publish(Message::of(b"true")).await.expect("there is no schema yet");
        topic.patch(json!({"schema": {"type": "integer"}})).expect(200);
        // A follower that has not applied the change yet asks for a retry, which the option above has turned off.
        let mut single = producer.publish(Message::of(b"true")).await.expect_err("not an integer");
        if node == follower && single.code().is_some_and(|code| code.name() == "BACKPRESSURE") {
            cluster.apis[follower].topic(&name).produce("", "true").expect_refused(400, "schema");
            single = producer.publish(Message::of(b"true")).await.expect_err("not an integer");
        }
        producer.publish(Message::of(b"1")).await.expect("an integer");
        let batch = producer.publish_batch(&[Message::of(b"2"), Message::of(b"x")]).await.expect_err("not JSON");
        for error in [single, batch] {
            assert_eq!(error.code().map(|code| code.name()), Some("SCHEMA_REFUSED"), "{error}");
            assert_eq!(error.outcome(), Outcome::Refused);
        }
        topic.patch(json!({"schema": {"type": ["integer", "boolean"]}})).expect(200);
        producer.publish(Message::of(b"true")).await.expect("the new version accepts it");
        assert_eq!(topic.stored(), 3);
        client.close().await;
    }
}

#[test]
fn only_an_admin_forces_a_schema() {
    let cluster = Cluster::secured(1, &[]);
    let admin = &cluster.apis[0];
    let owner = admin.create_user("ada", json!([{"action": "create", "patterns": ["*"]}]));
    let forced = json!({"schema": {"required": ["id"]}, "schema_force": true});
    owner.create("orders", json!({"schema": {"type": "object"}})).patch(forced.clone()).expect(403);

    let orders = admin.topic("orders");
    orders.patch(json!({"schema_force": true})).expect_refused(400, "needs a schema");
    orders.patch(json!({"schema": {"type": 1}, "schema_force": true})).expect_refused(400, "invalid schema");
    for _ in 0..2 {
        assert_eq!(orders.patch(forced.clone()).expect(200).json()["schema_version"], 2);
    }
    orders.produce("", "{}").expect_refused(400, "required");
}
