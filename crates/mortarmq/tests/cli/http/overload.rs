//! Limits that keep one client from exhausting a node.

use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde_json::json;

use super::client::{Api, gzip, read_response, zstd};
use super::{LONG, MIB, in_parallel, let_requests_park};
use crate::support::{Cluster, wait_for};

const BATCH: &str = "/v1/topics/orders/produce/batch";
const SINGLE: &str = "/v1/topics/orders/produce";

#[test]
fn waiting_consumes_are_limited_per_user_and_a_batch_counts_as_its_max() {
    let node = Cluster::secured(1, &["--max-consumes-per-identity", "4"]);
    let admin = &node.apis[0];
    let orders = admin.create("orders", json!({}));
    let anna = admin.create_user("anna", json!([{"action": "consume", "patterns": ["*"]}])).topic("orders");
    for (query, admitted) in [("wait=10s", 4), ("wait=10s&max=3", 1), ("wait=10s&max=100", 1)] {
        let (sender, responses) = mpsc::channel();
        std::thread::scope(|scope| {
            for _ in 0..=admitted {
                scope.spawn(|| sender.send(anna.consume(query)).expect("the test is receiving"));
            }
            let next = || responses.recv_timeout(LONG).expect("a response");
            next().expect_refused(429, "too many in-flight consume requests for this identity (limit 4 per node)");
            orders.consume("").expect(204);
            for _ in 0..admitted {
                orders.produce("", "1").expect(202);
                next().expect(200);
            }
        });
    }
    // A client that disconnects frees its slots.
    let poll = wait_for(LONG, || {
        let poll = anna.api.open("GET", "/v1/topics/orders/consume?wait=10s&max=4", 0);
        super::let_requests_park();
        (anna.consume("").status == 429).then_some(poll)
    });
    drop(poll);
    wait_for(super::SOON, || (anna.consume("max=4").status == 204).then_some(()));
}

#[test]
fn p2_a_produce_over_the_identity_limit_is_refused_and_not_stored() {
    let (_node, api) = Cluster::single_with(&["--max-produces-per-identity", "2"]);
    let orders = api.create("orders", json!({}));
    orders.fill(10);
    let (throttled, started) = (AtomicBool::new(false), Instant::now());
    let accepted = in_parallel(8, |_| {
        let mut accepted = 0;
        while !throttled.load(Ordering::Relaxed) {
            assert!(started.elapsed() < LONG, "no produce was throttled");
            let response = orders.produce("", "1");
            if response.status == 202 {
                accepted += 1;
            } else {
                throttled.store(true, Ordering::Relaxed);
                response
                    .expect_refused(429, "too many in-flight produce requests for this identity (limit 2 per node)");
            }
        }
        accepted
    });
    assert_eq!(orders.stored(), 10 + accepted.iter().sum::<u64>());
    orders.produce("", "1").expect(202);
}

/// Runs `load` against a new node, and asserts that its memory stayed bounded, that nothing was stored, and that the
/// node accepts a large batch afterward.
fn assert_memory_stays_bounded(load: impl FnOnce(&Api)) {
    let (node, api) = Cluster::single();
    let orders = api.create("orders", json!({"schema": {"type": "object"}}));
    let idle = node.nodes[0].memory_bytes("VmRSS");
    load(&api);
    let growth_mib = (node.nodes[0].memory_bytes("VmHWM") - idle) / MIB;
    println!("peak memory: {growth_mib} MiB above idle");
    assert!(growth_mib <= 512, "peak memory is {growth_mib} MiB above idle");
    assert_eq!(orders.stored(), 0);
    let large = " ".repeat(2 * MIB) + r#"{"messages":[{"payload":{}}]}"#;
    wait_for(LONG, || (orders.post("/produce/batch", &large).expect_any(&[202, 503]).status == 202).then_some(()));
}

/// Sends `body` on 100 connections at once. Each must get `status`, or 503 while the node's budget is spent.
fn flood(api: &Api, path: &str, body: &[u8], status: u16) {
    let statuses = in_parallel(100, |_| {
        let mut stream = api.open("POST", path, body.len());
        // The node may respond and close before it has read everything.
        let sent = stream.write_all(body);
        let response = read_response(stream);
        assert!(response.is_some() || sent.is_err() || body.len() > 2 * MIB, "no response");
        response.map(|(found, text)| {
            assert!(found == status || found == 503, "expected {status}: {found} {text}");
            found
        })
    });
    assert!(statuses.contains(&Some(status)), "no request got {status}: {statuses:?}");
}

#[test]
#[ignore = "slow, and needs Linux"]
fn oversized_bodies_do_not_exhaust_memory() {
    assert_memory_stays_bounded(|api| {
        let body = vec![b' '; 17 * MIB];
        flood(api, BATCH, &body, 413);
        flood(api, SINGLE, &body[..2 * MIB], 413);
        flood(api, "/v1/topics", &body[..2 * MIB], 413);
    });
}

#[test]
#[ignore = "slow, and needs Linux"]
fn deeply_nested_and_fragmented_bodies_do_not_exhaust_memory() {
    assert_memory_stays_bounded(|api| {
        let nested = "[".repeat(50_000) + &"]".repeat(50_000);
        flood(api, SINGLE, nested.as_bytes(), 400);
        flood(api, BATCH, format!(r#"{{"messages":[{{"payload":{nested}}}]}}"#).as_bytes(), 400);
        flood(api, "/v1/topics", format!(r#"{{"name":"new","schema":{nested}}}"#).as_bytes(), 400);
        // 100 parsed copies of this array would exceed the limit, at 32 bytes per element.
        let tiny_elements = format!("[{}0]", "0,".repeat(200_000));
        flood(api, SINGLE, tiny_elements.as_bytes(), 400);
        flood(api, "/v1/topics", format!(r#"{{"name":"new","partitions":{tiny_elements}}}"#).as_bytes(), 400);
    });
}

#[test]
#[ignore = "slow, and needs Linux"]
fn compression_bombs_do_not_exhaust_memory() {
    assert_memory_stays_bounded(|api| {
        flood(&api.with("content-encoding", "zstd"), BATCH, &zstd(23, 1024, b"{}"), 413);
        flood(&api.with("content-encoding", "zstd"), SINGLE, &zstd(23, 1024, b"{}"), 413);
        flood(&api.with("content-encoding", "gzip"), BATCH, &gzip(&vec![b' '; 32 * MIB]), 413);
    });
}

#[test]
#[ignore = "slow, and needs Linux"]
fn headers_copied_into_every_message_do_not_exhaust_memory() {
    assert_memory_stays_bounded(|api| {
        let batch = json!({"messages": vec![json!({"payload": 1}); 1000]}).to_string();
        flood(&api.with("mortar-header-x", &"x".repeat(16_000)), BATCH, batch.as_bytes(), 400);
    });
}

#[test]
#[ignore = "slow, and needs Linux"]
fn stalled_uploads_neither_exhaust_memory_nor_block_small_requests() {
    assert_memory_stays_bounded(|api| {
        let body = vec![b' '; 15 * MIB];
        let stalled = in_parallel(100, |_| {
            let mut stream = api.open("POST", BATCH, 16 * MIB);
            stream.set_write_timeout(Some(Duration::from_secs(1))).expect("not zero");
            // The node may refuse the upload or stop reading it.
            let _ = stream.write_all(&body);
            stream
        });
        let other = api.create("other", json!({}));
        other.fill(10);
        assert_eq!(other.drain("").len(), 10);
        drop(stalled);
    });
}

#[test]
#[ignore = "slow, and needs Linux"]
fn unauthenticated_connections_with_large_heads_or_bodies_hold_little_memory() {
    let padding = "x".repeat(120 << 10);
    let unfinished_head = format!("GET /v1/topics HTTP/1.1\r\nx-padding: {padding}");
    let unfinished_body =
        |path| format!("POST {path} HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\nfffff\r\n{padding}{padding}");
    for request in [unfinished_body("/v1/topics"), unfinished_body("/healthz"), unfinished_head] {
        let node = Cluster::secured(1, &[]);
        let (api, broker) = (&node.apis[0], &node.nodes[0]);
        let idle = broker.memory_bytes("VmRSS");
        let connect = |address: &String| {
            let mut stream = TcpStream::connect(address).expect("the node listens");
            stream.write_all(request.as_bytes()).expect("the request fits in the socket buffers");
            stream
        };
        let listeners = [api.address.clone(), Api::new(&broker.admin_addr).address];
        let held: Vec<_> = listeners.iter().cycle().take(400).map(connect).collect();
        api.get("/healthz").expect(200);
        let_requests_park();
        let growth_mib = broker.memory_bytes("VmRSS").saturating_sub(idle) / MIB;
        assert!(growth_mib < 40, "{growth_mib} MiB for {request:.40}");
        drop(held);
        let large = api.with("x-padding", &padding[..60 << 10]).get("/v1/topics").expect(200);
        assert_eq!(large.header("connection"), Some("close"));
    }
}
