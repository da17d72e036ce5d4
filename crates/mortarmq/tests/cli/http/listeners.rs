//! The behavior that the listeners have in common.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::json;

use super::LONG;
use super::client::Api;
use crate::sqs;
use crate::support::{Cluster, wait_for};

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).expect("the node listens");
    stream.set_read_timeout(Some(LONG)).expect("not zero");
    stream
}

#[test]
fn refused_connections_are_explained_and_counted() {
    let (cluster, http) = Cluster::single_with(&[&sqs::LISTEN[..], &["--max-connections", "4"]].concat());
    let node = &cluster.nodes[0];
    let sqs = Api::new(&node.sqs_addr);
    let addresses = [&http.address, &sqs.address, &node.client_addr];
    let held = addresses.map(|address| [(); 4].map(|()| connect(address)));

    let refused = http.get("/v1/topics").expect_refused(503, "max_connections");
    assert_eq!(refused.header("retry-after"), Some("1"));
    let query = sqs.get("/?Action=ListQueues").expect(503);
    assert!(query.text.contains("<Code>ServiceUnavailable</Code>"), "{query}");
    let json = sqs.with("x-amz-target", "AmazonSQS.ListQueues").send("POST", "/", "{}").expect(503);
    assert!(json.text.contains(r#""__type":"com.amazonaws.sqs#ServiceUnavailable""#), "{json}");
    connect(&node.client_addr).read_exact(&mut [0]).expect("an error frame");

    let admin = Api::new(&node.admin_addr);
    let has_row = |row: &str| admin.get("/metrics").text.lines().any(|line| line == row);
    assert!(has_row("mortarmq_connections_refused_total 4"));
    for (listener, refused) in [("http", 1), ("sqs", 2), ("client", 1)] {
        for (suffix, value) in [("", 4), ("_limit", 4), ("_refused_total", refused)] {
            let row = format!("mortarmq_listener_connections{suffix}{{listener=\"{listener}\"}} {value}");
            assert!(has_row(&row), "{row}");
        }
    }
    wait_for(LONG, || node.log_since_start().contains("connection rejected at the limit").then_some(()));

    drop(held);
    wait_for(LONG, || has_row("mortarmq_listener_connections{listener=\"sqs\"} 0").then_some(()));
}

#[test]
fn web_pages_lease_nothing() {
    let (cluster, http) = Cluster::single_with(&sqs::LISTEN);
    http.create("jobs", json!({"partitions": 1})).fill(5);
    let node = &cluster.nodes[0];
    let [jobs, on_admin] =
        [&http.address, &node.admin_addr].map(|address| Api::new(address).without("x-narad-client").topic("jobs"));

    for (header, value, cause) in [
        ("sec-fetch-site", "cross-site", "cross-site"),
        ("sec-fetch-site", "same-site", "cross-site"),
        ("origin", "null", "cross-site"),
        ("referer", "http://127.0.0.1:1/page", "cross-site"),
        ("sec-purpose", "prefetch;prerender", "prefetch"),
        ("purpose", "prefetch", "prefetch"),
    ] {
        jobs.with(header, value).consume("").expect_refused(403, cause);
        on_admin.with(header, value).consume("group=new").expect_refused(403, cause);
        Api::new(&node.sqs_addr).with(header, value).get("/?Action=ReceiveMessage&QueueUrl=jobs").expect(403);
        jobs.with(header, value).consume("partition=0&offset=0").expect(200);
    }
    jobs.get("/groups/new").expect(404);

    let allowed = [
        jobs.with("sec-fetch-site", "none"),
        jobs.with("sec-fetch-site", "same-origin"),
        jobs.with("referer", &format!("http://{}/page", http.address)),
        jobs.with("sec-fetch-site", "cross-site").with("x-narad-client", "after a preflight"),
        jobs,
    ];
    assert_eq!(allowed.map(|jobs| jobs.take("")["payload"].take()), [0, 1, 2, 3, 4]);
}

#[test]
fn no_response_may_be_cached() {
    let (cluster, http) = Cluster::single_with(&sqs::LISTEN);
    let jobs = http.create("jobs", json!({}));
    for response in [
        jobs.consume("").expect(204),
        jobs.consume("partition=0&offset=0").expect(204),
        jobs.get("/peek").expect(200),
        jobs.with("host", "a.example").get("").expect(403),
        http.topic("missing").consume("").expect(404),
        http.get("/readyz").expect(200),
        Api::new(&cluster.nodes[0].sqs_addr).get("/?Action=ListQueues").expect(200),
    ] {
        assert_eq!(response.header("cache-control"), Some("no-store"), "{response}");
    }
}

#[test]
fn idle_timeout_is_configurable() {
    let (cluster, http) = Cluster::single_with(&[&sqs::LISTEN[..], &["--http-idle-timeout-ms", "1000"]].concat());
    let node = &cluster.nodes[0];
    let started = std::time::Instant::now();
    let mut streams = [&http.address, &node.admin_addr, &node.sqs_addr].map(|url| connect(&Api::new(url).address));
    for stream in &mut streams {
        stream.write_all(b"GET /healthz HTTP/1.1\r\n\r\n").expect("the node reads");
    }

    for mut stream in streams {
        stream.read_to_end(&mut Vec::new()).expect("the node closes the connection");
        super::assert_elapsed_at_least(started, 1000);
    }
}
