//! Compatibility with Narad's Go client and load driver. These tests imitate their requests, against three nodes with
//! security on; they do not run either program.

use std::collections::BTreeMap;
use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::client::{Api, Response, Topic, assert_fields, column, handle, read_response, sorted_payloads};
use super::{LONG, SOON, in_parallel, let_requests_park};
use crate::support::{Cluster, wait_for};

/// A client that sends each request to the next node.
struct RoundRobin {
    apis: Vec<Api>,
    turn: AtomicUsize,
}

impl RoundRobin {
    /// Sends the headers of the Go client.
    fn go_client(cluster: &Cluster) -> Self {
        let agent = "narad-go/0.1.0";
        let headers = |api: &Api| api.with("x-narad-client", agent).with("user-agent", agent);
        let apis = cluster.apis.iter().map(|api| headers(api).with("accept", "application/json")).collect();
        Self { apis, turn: AtomicUsize::new(0) }
    }

    /// Sends only credentials, as the load driver does.
    fn driver(cluster: &Cluster) -> Self {
        let apis = cluster.apis.iter().map(|api| api.without("x-narad-client")).collect();
        Self { apis, turn: AtomicUsize::new(0) }
    }

    fn next(&self) -> &Api {
        &self.apis[self.turn.fetch_add(1, Ordering::Relaxed) % self.apis.len()]
    }

    /// The next node, with the JSON content type.
    fn json(&self) -> Api {
        self.next().with("content-type", "application/json")
    }
}

/// Asserts that the fields are present with the types into which Go decodes them.
#[track_caller]
fn assert_types(object: &Value, int64s: &[&str], strings: &[&str]) {
    assert!(int64s.iter().all(|field| object[field].is_i64()), "expected integers {int64s:?}: {object}");
    assert!(strings.iter().all(|field| object[field].is_string()), "expected strings {strings:?}: {object}");
}

#[track_caller]
fn assert_topic_types(topic: &Value) {
    assert_types(topic, &["partitions", "retention_ms", "visibility_timeout_ms", "created_at"], &["name", "owner"]);
    assert_types(topic, &["max_in_flight_per_partition", "max_acked_ahead_per_partition"], &[]);
    assert_fields(topic, json!({"parent": null, "children": null, "fanout_delay_ms": null, "partial": null}));
}

#[test]
#[ignore = "slow"]
fn the_go_client_manages_topics() {
    let cluster = Cluster::secured(3, &[]);
    let go = RoundRobin::go_client(&cluster);
    for api in &go.apis {
        api.without("authorization").get("/readyz").expect(200);
    }
    let schema = json!({"type": "integer"});
    let settings = json!({
        "name": "orders", "partitions": 3, "retention_ms": 0, "visibility_timeout_ms": 5000,
        "max_in_flight_per_partition": 10, "max_acked_ahead_per_partition": 20,
    });
    let created = go.json().post("/v1/topics", settings.clone()).expect(201).json();
    assert_topic_types(&created);
    assert_fields(&created, settings.clone());
    let exists = go.json().post("/v1/topics", settings.clone()).expect(409);
    assert!(!exists.text.contains("differs only in letter case"), "{exists}");
    go.json().post("/v1/topics", json!({"name": "ORDERS"})).expect_refused(409, "differs only in letter case");
    assert_topic_types(&go.json().topic("orders").patch(json!({"schema": schema})).expect(200).json());
    let widened = json!({"type": "number"});
    go.json().topic("orders").patch(json!({"schema": widened, "schema_base_version": 1})).expect(200);
    go.json().topic("orders").patch(json!({"schema": true, "schema_base_version": 1})).expect(409);
    let batch = json!([{"payload": 1}, {"payload": "x"}]);
    go.json().topic("orders").produce_batch(batch).expect_refused(400, "message 1: ");
    let [leader, ..] = cluster.leader_and_followers();
    for api in &go.apis {
        let details = api.get("/v1/topics/orders").expect(200).json();
        assert_topic_types(&details);
        assert_fields(&details, settings.clone());
        assert_fields(&details, json!({"owner": "admin", "schema": widened, "schema_version": 2}));
        for stats in details["partition_stats"].as_array().expect("a list") {
            assert_types(stats, &["index", "segments", "size_bytes"], &[]);
            assert_fields(stats, json!({"oldest_offset": 0, "next_offset": 0, "high_watermark": 0}));
            assert_fields(stats, json!({"owner_node": leader.to_string(), "status": "ok", "owner_liveness": null}));
            assert!(stats["segments"].as_i64() >= Some(1), "{stats}");
        }
    }
    in_parallel(10, |thread| (0..11).for_each(|n| drop(go.json().create(&format!("t{thread}-{n}"), json!({})))));
    let (mut names, mut path, mut pages) = (Vec::new(), "/v1/topics".to_owned(), 0);
    while !path.ends_with('=') {
        let page = go.next().get(&path).expect(200).json();
        let topics = page["topics"].as_array().expect("a list");
        names.extend(topics.iter().map(|topic| topic["name"].as_str().expect("a string").to_owned()));
        topics.iter().filter(|topic| topic["name"] == "orders").for_each(assert_topic_types);
        path = format!("/v1/topics?page_token={}", page["next_page_token"].as_str().expect("a string"));
        pages += 1;
    }
    assert!(pages > 1 && names.is_sorted(), "{pages} pages: {names:?}");
    assert_eq!(names.iter().filter(|name| !name.starts_with("$dlq.")).count(), 111);
    go.next().delete("/v1/topics/orders").expect(204);
    go.next().delete("/v1/topics/orders").expect(404);
}

#[test]
#[ignore = "slow"]
fn the_go_client_produces_consumes_settles_and_replays() {
    let cluster = Cluster::secured(3, &[]);
    let go = RoundRobin::go_client(&cluster);
    go.json().create("orders", json!({"partitions": 3}));
    let (get, post) = (|| go.next().topic("orders"), || go.json().topic("orders"));
    let settle = |message: &Value, extend: &str| {
        post().post(&format!("/ack?{extend}receipt_handle={}", handle(message).replace(':', "%3A")), "")
    };
    get().with("content-type", "application/octet-stream").produce("key=%FF&partition=1", b"\xff\xfe").expect(202);
    let message = get().take("partition=1&wait=10s");
    assert_types(&message, &["partition", "offset", "timestamp"], &["topic", "receipt_handle"]);
    let binary = json!({"key": "/w==", "key_encoding": "base64", "payload": "//4=", "payload_encoding": "base64"});
    assert_fields(&message, binary.clone());
    settle(&message, "extend=true&").expect(204);
    settle(&message, "extend=0&").expect(204);
    settle(&message, "").expect(410);
    settle(&get().take("wait=10s"), "").expect(204);
    post().post("/produce", r#"{"id":1}"#).expect(202);
    // The client sends a payload with surrounding spaces as Base64.
    let batch = json!([{"payload": {"id": 2}, "key": "k"}, {"payload": "IDMg", "payload_encoding": "base64"}, binary]);
    assert_eq!(post().produce_batch(batch).expect(202).json()["accepted"], 3);
    for queries in [["extend=true", "extend=0"], ["extend=true", ""]] {
        let messages = get().take_batch("max=10&wait=10s");
        let handles: Vec<&str> = messages.iter().map(handle).collect();
        for query in queries {
            let results = post().settle_batch(&handles, query).expect(200).json()["results"].take();
            assert_eq!(column(&results, "status"), json!(vec![204; 4]));
        }
        let results = post().settle_batch(&handles, "").expect(200).json()["results"].take();
        assert_types(&results[0], &["status"], &["error"]);
        assert_eq!(column(&results, "status"), json!(vec![410; 4]));
    }
    get().consume("wait=100ms").expect(204);
    let mut replayed = 0;
    for stats in get().get("").json()["partition_stats"].as_array().expect("a list") {
        let read = |offset: i64| get().consume(&format!("offset={offset}&partition={}", stats["index"]));
        let offsets = stats["oldest_offset"].as_i64().expect("an integer")..;
        replayed += offsets.take_while(|offset| read(*offset).expect_any(&[200, 204]).status == 200).count();
    }
    assert_eq!(replayed, 5);
}

/// The load driver's run: it produces numbered messages, and consumes until each is acked.
struct Load {
    driver: RoundRobin,
    /// Whether nodes may be down. Without chaos, every error and every second delivery fails the test.
    chaos: bool,
    /// The time of each message's confirmed ack, by partition and offset: a retry may store a payload twice.
    acked: Mutex<BTreeMap<[u64; 2], Instant>>,
}

impl Load {
    const MESSAGES: u64 = 300;

    fn prepare(cluster: &Cluster, chaos: bool) -> Self {
        let driver = RoundRobin::driver(cluster);
        let schema =
            json!({"type": "object", "properties": {"id": {"type": "integer"}}, "additionalProperties": false});
        let settings = json!({
            "partitions": 6, "retention_ms": 3_600_000, "visibility_timeout_ms": if chaos { 1000 } else { 30_000 },
            "max_in_flight_per_partition": 4096, "max_acked_ahead_per_partition": 4096, "schema": schema,
        });
        driver.json().create("orders", settings);
        for api in &driver.apis {
            assert_eq!(api.topic("orders").high_watermarks(), [0; 6]);
            driver.json().topic("orders").produce("", r#"{"extra":1}"#).expect(400);
        }
        Self { driver, chaos, acked: Mutex::default() }
    }

    /// Sends a request. With chaos, retries it on the next node after a connection error or a retryable status.
    fn send(&self, method: &str, suffix: &str, body: &str) -> Response {
        wait_for(LONG, || {
            let api = if body.is_empty() { self.driver.next().clone() } else { self.driver.json() };
            match api.try_send(method, &format!("/v1/topics/orders/{suffix}"), body.as_bytes()) {
                Ok(response) if self.chaos && [500, 503].contains(&response.status) => None,
                Err(_) if self.chaos => None,
                result => Some(result.expect("the node is up")),
            }
        })
    }

    fn produce(&self) {
        for id in 0..Self::MESSAGES {
            let path = format!("produce?key=key-{}", id % 20);
            self.send("POST", &path, &json!({"id": id}).to_string()).expect(202);
        }
    }

    /// Consumes and acks until `is_done` holds.
    fn consume(&self, is_done: impl Fn() -> bool) {
        let deadline = Instant::now() + 2 * LONG;
        while !is_done() {
            let started = Instant::now();
            assert!(started < deadline, "messages remain unacked");
            let response = self.send("GET", "consume?wait=500ms", "").expect_any(&[200, 204]);
            if response.status == 204 {
                continue;
            }
            let message = response.json();
            assert!(message["topic"] == "orders" && message["payload"]["id"].is_u64(), "{message}");
            assert!(self.chaos || message["cause"] == "first", "a second delivery: {message}");
            let position = ["partition", "offset"].map(|field| message[field].as_u64().expect("a number"));
            let acked_at = self.acked.lock().expect("no panic").get(&position).copied();
            assert!(acked_at.is_none_or(|acked_at| acked_at > started), "delivered after its ack: {message}");
            let ack = self.send("POST", &format!("ack?receipt_handle={}", handle(&message)), "");
            let ack = ack.expect_any(if self.chaos { &[204, 410] } else { &[204] });
            if ack.status == 204 || ack.json()["acked"] == true {
                self.acked.lock().expect("no panic").insert(position, Instant::now());
            }
        }
    }

    /// Runs the load with `meanwhile` on the calling thread, then checks that the topic is drained and deletes it.
    fn run(&self, meanwhile: impl FnOnce()) {
        let stored = OnceLock::new();
        let is_done = || stored.get().is_some_and(|stored| self.acked() >= *stored);
        std::thread::scope(|scope| {
            let producer = scope.spawn(|| self.produce());
            for _ in 0..3 {
                scope.spawn(|| self.consume(is_done));
            }
            meanwhile();
            producer.join().expect("every produce succeeds");
            stored.get_or_init(|| self.driver.next().topic("orders").stored());
        });
        assert!(self.acked() == Self::MESSAGES || self.chaos && self.acked() > Self::MESSAGES, "{}", self.acked());
        for api in &self.driver.apis {
            api.topic("orders").consume("wait=100ms").expect(204);
        }
        self.driver.next().delete("/v1/topics/orders").expect(204);
        for api in &self.driver.apis {
            wait_for(LONG, || (api.get("/v1/topics?limit=1000").json()["topics"] == json!([])).then_some(()));
        }
    }

    fn acked(&self) -> u64 {
        self.acked.lock().expect("no panic").len() as u64
    }
}

#[test]
#[ignore = "slow"]
fn the_load_driver_receives_every_message_exactly_once() {
    let cluster = Cluster::secured(3, &[]);
    Load::prepare(&cluster, false).run(|| {});
}

#[test]
#[ignore = "slow"]
fn the_load_driver_acks_every_message_while_leaders_crash() {
    let mut cluster = Cluster::secured(3, &[]);
    let load = Load::prepare(&cluster, true);
    load.run(|| {
        for _ in 0..2 {
            let target = Load::MESSAGES.min(load.acked() + 30);
            wait_for(LONG, || (load.acked() >= target).then_some(()));
            let [leader, ..] = cluster.leader_and_followers();
            cluster.nodes[leader].kill();
            cluster.serve(&[leader]);
        }
    });
}

#[test]
#[ignore = "slow"]
fn deleting_a_topic_releases_its_waiting_consumers_on_every_node() {
    let cluster = Cluster::secured(3, &[]);
    let driver = RoundRobin::driver(&cluster);
    driver.json().create("orders", json!({}));
    for api in &driver.apis {
        api.topic("orders").consume("").expect(204);
    }
    let polls: Vec<_> = (0..100).map(|_| driver.next().open("GET", "/v1/topics/orders/consume?wait=15s", 0)).collect();
    let_requests_park();
    driver.next().delete("/v1/topics/orders").expect(204);
    let started = Instant::now();
    for poll in polls {
        let (status, body) = read_response(poll).expect("a response");
        assert!([204, 404].contains(&status), "{status} {body}");
    }
    assert!(started.elapsed() < SOON, "{:?}", started.elapsed());
}

#[test]
#[ignore = "slow"]
fn every_message_reaches_a_live_consumer_while_others_keep_cancelling() {
    let cluster = Cluster::secured(3, &[]);
    let driver = RoundRobin::driver(&cluster);
    driver.json().create("orders", json!({"visibility_timeout_ms": 600_000}));
    let (received, produced_at) = (Mutex::new(Vec::new()), OnceLock::new());
    in_parallel(4, |thread| {
        if thread == 0 {
            let produce = |number: u64| driver.json().topic("orders").produce("", number.to_string()).expect(202);
            (0..200).for_each(|number| drop(produce(number)));
            return produced_at.set(Instant::now()).expect("there is one producer");
        }
        let started = Instant::now();
        let has_time = || produced_at.get().map_or(started.elapsed() < 4 * LONG, |at: &Instant| at.elapsed() < LONG);
        while received.lock().expect("no panic").len() < 200 && has_time() {
            let poll = driver.next().open("GET", "/v1/topics/orders/consume?wait=500ms", 0);
            if thread > 1 {
                std::thread::sleep(Duration::from_millis(5 * (thread as u64 - 2)));
                // Close only the sending side: a response that the node had already written is then not lost.
                let _ = poll.shutdown(Shutdown::Write);
            }
            if let Some((200, body)) = read_response(poll) {
                received.lock().expect("no panic").push(serde_json::from_str(&body).expect("a message"));
            }
        }
    });
    assert_eq!(sorted_payloads(&received.into_inner().expect("no panic")), Vec::from_iter(0..200));
}

#[test]
#[ignore = "slow"]
fn a_topic_that_is_deleted_under_load_and_recreated_has_no_old_message() {
    let cluster = Cluster::secured(3, &[]);
    let driver = RoundRobin::driver(&cluster);
    let orders = || -> Topic { driver.json().topic("orders") };
    for round in 0..3 {
        driver.json().create("orders", json!({"partitions": 1}));
        orders().consume("").expect(204);
        orders().produce("", round.to_string()).expect(202);
        assert_fields(&orders().take(""), json!({"offset": 0, "payload": round}));
        let deleted = AtomicBool::new(false);
        in_parallel(5, |thread| {
            if thread == 0 {
                wait_for(LONG, || (orders().stored() > 30).then_some(()));
                orders().delete().expect(204);
                return deleted.store(true, Ordering::SeqCst);
            }
            wait_for(LONG, || {
                let allowed: &[u16] = if deleted.load(Ordering::SeqCst) { &[404] } else { &[202, 404] };
                orders().produce("", "old").expect_any(allowed);
                (allowed == [404]).then_some(())
            });
        });
        for api in &driver.apis {
            api.get("/v1/topics/orders").expect(404);
        }
    }
}
