//! Request bodies that are slow, oversized or compressed, on the HTTP and SQS listeners.

use std::io::Write;
use std::time::Duration;

use serde_json::json;

use super::MIB;
use super::client::{Api, gzip, read_response, sorted_payloads, zstd};
use crate::sqs;
use crate::support::Cluster;

const PRODUCE: &str = "/v1/topics/jobs/produce";

/// Starts a node with the topic `jobs`. Returns clients of its HTTP and SQS listeners.
fn start() -> (Cluster, Api, Api) {
    let (cluster, http) = Cluster::single_with(&sqs::LISTEN);
    http.create("jobs", json!({}));
    let sqs = Api::new(&cluster.nodes[0].sqs_addr);
    (cluster, http, sqs)
}

#[test]
#[ignore = "slow"]
fn slow_upload_succeeds_and_stalled_upload_is_retryable() {
    let (_node, http, sqs) = start();
    let stalled =
        [(http.open("POST", PRODUCE, 9), r#""outcome":"refused""#), (sqs.open("POST", "/", 9), "ServiceUnavailable")];

    let piece = vec![b'x'; 64 << 10];
    let mut slow = http.open("POST", PRODUCE, 11 * piece.len());
    for _ in 0..11 {
        std::thread::sleep(Duration::from_secs(1));
        slow.write_all(&piece).expect("the node reads");
    }
    assert_eq!(read_response(slow), Some((202, String::new())));

    for (stream, expected) in stalled {
        let (status, body) = read_response(stream).expect("a response");
        assert!(status == 503 && body.contains(expected), "{status} {body}");
    }
    assert_eq!(http.topic("jobs").stored(), 1);
}

#[test]
fn rejected_upload_gets_its_error() {
    let (_node, http, sqs) = start();
    let body = vec![b'x'; 40 * MIB];
    for (api, status) in
        [(http.without("x-narad-client"), 415), (sqs.with("origin", "null"), 403), (http, 413), (sqs, 400)]
    {
        let asking = api.with("expect", "100-continue").open("POST", PRODUCE, 9 * MIB);
        assert_eq!(read_response(asking).expect("a response").0, status, "instead of 100 Continue");

        let response = api.send("POST", PRODUCE, &body).expect(status);
        assert_eq!(response.header("connection"), Some("close"));
    }
}

#[test]
fn codings_are_decoded_or_refused() {
    let (_node, http, sqs) = start();
    let jobs = http.topic("jobs");
    let encoded = |coding| jobs.with("content-encoding", coding);
    encoded("gzip").produce("", gzip(b"1")).expect(202);
    encoded("zstd").produce("", zstd(20, 0, b"2")).expect(202);
    encoded("UTF-8").produce("", "3").expect(202);
    encoded("gzip").post("/dlq", gzip(br#"{"surprise":1}"#)).expect_refused(400, "surprise");

    encoded("gzip").produce("", "4").expect_refused(400, "decompress");
    encoded("gzip").produce("", gzip(b"")).expect_refused(400, "message required");
    encoded("zstd").produce("", zstd(20, 1, b"4")).expect_refused(413, "1048576");
    encoded("br").produce("", "4").expect_refused(415, "Content-Encoding");
    let refused = sqs.with("content-encoding", "gzip").send("POST", "/", gzip(b"Action=ListQueues")).expect(400);
    assert!(refused.text.contains("Content-Encoding"), "{refused}");

    for (api, expected) in [(&http, 501), (&sqs, 400)] {
        let mut stream = api.with("transfer-encoding", "gzip, chunked").open("POST", PRODUCE, 0);
        stream.write_all(b"1\r\n4\r\n0\r\n\r\n").expect("the node reads");
        let (status, body) = read_response(stream).expect("a response");
        assert!(status == expected && body.contains("Transfer-Encoding"), "{status} {body}");
    }
    assert_eq!(sorted_payloads(&jobs.drain("")), [1, 2, 3]);
}
