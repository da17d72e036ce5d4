//! Tests of the SQS listener: its configuration, its keys, and messages that cross to the other protocols. Real SQS clients are
//! tested in `tests/sqs` at the top of the repository.

use std::net::TcpListener;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::support::{Broker, Done, mortarmq, run, run_with};

pub(crate) const LISTEN: [&str; 2] = ["--listen-sqs", "127.0.0.1:0"];
const SECRET: &str = "ssssssssssssssssssssssssssssssss";
/// The token is `token-of-the-shop`.
pub(crate) const TOKENS: &str = r#"[{"name": "shop", "grants": [{"action": "admin"}],
    "sha256": "b6e83809fc052f90087cfab90e6a73067d1192d631b2e31ce2588a3bac569705"}]"#;

fn post(url: &str, headers: &[(&str, &str)], body: impl AsRef<[u8]>) -> (u16, String) {
    let agent = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().new_agent();
    let request = headers.iter().fold(agent.post(url), |request, (name, value)| request.header(*name, *value));
    let mut response = request.send(body.as_ref()).expect("the broker responds");
    (response.status().as_u16(), response.body_mut().read_to_string().expect("text"))
}

/// Runs an action in the JSON protocol, and returns the status and the body.
pub(crate) fn try_call(broker: &Broker, action: &str, input: Value) -> (u16, String) {
    post(&broker.sqs_addr, &[("x-amz-target", &format!("AmazonSQS.{action}"))], input.to_string())
}

/// Runs an action in the JSON protocol, and asserts that it succeeds.
pub(crate) fn call(broker: &Broker, action: &str, input: Value) -> Value {
    let (status, body) = try_call(broker, action, input);
    assert_eq!(status, 200, "{action}: {body}");
    serde_json::from_str(&body).expect("JSON")
}

fn start_with_queue(folder: &tempfile::TempDir) -> Broker {
    let broker = Broker::start_with(&folder.path().join("data"), &LISTEN);
    call(&broker, "CreateQueue", json!({"QueueName": "jobs"}));
    broker
}

#[test]
fn move_task_includes_redriven_message() {
    let folder = tempfile::tempdir().unwrap();
    let broker = start_with_queue(&folder);
    let arn = |queue| format!("arn:aws:sqs:us-east-1:000000000000:{queue}");
    let dead = crate::http::client::Api::new(&broker.listen.http).create("dead", json!({"max_attempts": 1}));
    let policy = json!({"deadLetterTargetArn": arn("dead"), "maxReceiveCount": 1}).to_string();
    call(&broker, "CreateQueue", json!({"QueueName": "source", "Attributes": {"RedrivePolicy": policy}}));

    broker.rows(&["pub", "dead", "job"]);
    dead.settle(&dead.take(""), "extend=0").expect(204);
    broker.rows(&["dlq", "redrive", "dead"]);
    call(&broker, "StartMessageMoveTask", json!({"SourceArn": arn("dead"), "DestinationArn": arn("jobs")}));

    assert_eq!(
        broker.rows(&["sub", "jobs", "--ack", "-g", "default", "--count", "1", "--timeout", "30s", "--raw"]),
        "job\n"
    );
}

#[test]
fn invalid_sqs_settings_fail_the_start() {
    let folder = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken_address = taken.local_addr().unwrap().to_string();
    for (flags, code, cause) in [
        (&["--listen-sqs", "127.0.0.1:0", "--tokens", TOKENS][..], 2, "needs sqs_secret"),
        (
            &["--sqs-secret", &SECRET[1..]],
            2,
            "sqs_secret = [...] in the flags (--sqs-secret): expected a random string",
        ),
        (&["--listen-sqs", "0.0.0.0:0"], 2, "listen_sqs 0.0.0.0:0 without credentials"),
        (&["--sqs-public-url", "queue.example"], 2, "expected a URL"),
        (&["--sqs-region", "a:b"], 2, "sqs_region"),
        (&["--dev", "--listen-sqs", &taken_address], 1, "(listen_sqs)"),
    ] {
        let mut command = mortarmq();
        command.args(["serve", "--listen-client", "127.0.0.1:0", "--listen-admin", "127.0.0.1:0"]).args(flags);
        command.env("MORTARMQ_LISTEN_HTTP", "off");
        let done = Done::of(command.current_dir(&folder).stdin(Stdio::null()).output().unwrap());
        assert!(done.code == Some(code) && done.stderr.contains(cause), "{flags:?}: {done:?}");
    }
}

#[test]
fn dev_offers_sqs_and_amqp_if_their_ports_are_free() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("empty.toml");
    std::fs::write(&file, "").unwrap();
    let start = |name| Broker::start_with(&folder.path().join(name), &["--dev", "--config", file.to_str().unwrap()]);
    let (first, second) = (start("first"), start("second"));
    // Another program on this machine may have the port, so the first node need not get it.
    for broker in [&first, &second] {
        let has_warned = broker.log_since_start().contains("cannot listen on 127.0.0.1:9324 (listen_sqs)");
        assert_eq!(broker.sqs_addr, if has_warned { "" } else { "http://127.0.0.1:9324" });

        let has_warned = broker.log_since_start().contains("cannot listen on 127.0.0.1:5672 (listen_amqp)");
        assert_eq!(broker.process().banner_value("amqp"), if has_warned { "" } else { "amqp://127.0.0.1:5672" });
    }
    assert!(first.sqs_addr.is_empty() || second.sqs_addr.is_empty());
}

#[test]
fn the_banner_has_the_environment_for_clients_and_urls_follow_the_settings() {
    let folder = tempfile::tempdir().unwrap();
    let flags = [&LISTEN[..], &["--sqs-region", "eu-west-1", "--sqs-public-url", "https://queue.example/"]].concat();
    let broker = Broker::start_with(&folder.path().join("data"), &flags);
    let export = format!(
        "  export AWS_ENDPOINT_URL_SQS={} AWS_REGION=eu-west-1 AWS_DEFAULT_REGION=eu-west-1 AWS_ACCESS_KEY_ID=dev \
         AWS_SECRET_ACCESS_KEY=dev",
        broker.sqs_addr
    );
    assert!(broker.banner().contains(&export), "{:?}", broker.banner());
    let created = call(&broker, "CreateQueue", json!({"QueueName": "jobs"}));
    assert_eq!(created, json!({"QueueUrl": "https://queue.example/000000000000/jobs"}));
    let read = call(&broker, "GetQueueAttributes", json!({"QueueUrl": "jobs", "AttributeNames": ["QueueArn"]}));
    assert_eq!(read, json!({"Attributes": {"QueueArn": "arn:aws:sqs:eu-west-1:000000000000:jobs"}}));
    let (_, metrics) = broker.get("/metrics").unwrap();
    assert!(metrics.contains("mortarmq_sqs_requests_total{action=\"CreateQueue\",code=\"OK\"} 1"), "{metrics}");
}

#[test]
fn sqs_key_prints_the_key_that_is_derived_from_the_secret_and_the_token() {
    let environment = [("MORTARMQ_TOKENS", TOKENS), ("MORTARMQ_SQS_SECRET", SECRET)];
    let done = run_with(&["sqs-key", "shop"], &environment, b"");
    let key = "984d292919b62367596a48d0d193b6071850590f363465e6ca0f652e447e8515";
    assert_eq!(done.stdout, format!("AWS_ACCESS_KEY_ID=shop\nAWS_SECRET_ACCESS_KEY={key}\n"), "{done:?}");
    for (name, environment, cause) in
        [("other", &environment[..], "no token"), ("shop", &environment[..1], "sqs_secret")]
    {
        let done = run_with(&["sqs-key", name], environment, b"");
        assert!(done.code == Some(2) && done.stderr.contains(cause), "{done:?}");
    }
}

#[test]
fn an_open_listener_rejects_web_pages_and_oversized_bodies() {
    let folder = tempfile::tempdir().unwrap();
    let broker = start_with_queue(&folder);
    let list = |headers: &[(&str, &str)]| post(&format!("{}/healthz", broker.sqs_addr), headers, "Action=ListQueues").0;
    for header in
        [("origin", "null"), ("referer", "http://a/"), ("sec-fetch-site", "same-origin"), ("host", "a.example")]
    {
        assert_eq!(list(&[header]), 403, "{header:?}");
    }
    assert_eq!(list(&[("sec-fetch-site", "none")]), 200);
    assert_eq!(list(&[("host", "a.example"), ("authorization", "any")]), 200);
    let (status, body) = post(&broker.sqs_addr, &[], "a".repeat((8 << 20) + 1));
    assert!(status == 400 && body.contains("<Code>InvalidParameterValue</Code>"), "{status} {body}");
}

#[test]
fn p7_trace_accepts_a_message_id() {
    let folder = tempfile::tempdir().unwrap();
    let broker = start_with_queue(&folder);
    let send = || call(&broker, "SendMessage", json!({"QueueUrl": "jobs", "MessageBody": "a"}));
    let (_, second) = (send(), send());
    let id = second["MessageId"].as_str().unwrap();
    assert_eq!(broker.rows(&["trace", id]), broker.rows(&["trace", "jobs", "0", "2"]));
    call(&broker, "DeleteQueue", json!({"QueueUrl": "jobs"}));
    call(&broker, "CreateQueue", json!({"QueueName": "jobs"}));
    assert!(broker.run(&["trace", id]).stderr.contains("its topic was deleted"));
    assert_eq!(broker.run(&["trace", "jobs"]).code, Some(2));
}

#[test]
fn a_message_from_sqs_reaches_consumers_of_the_other_protocols() {
    let folder = tempfile::tempdir().unwrap();
    let broker = start_with_queue(&folder);
    let attributes = json!({"color": {"DataType": "String", "StringValue": "red"}});
    let message =
        json!({"QueueUrl": "jobs", "MessageBody": "[1]", "MessageGroupId": "g", "MessageAttributes": attributes});
    call(&broker, "SendMessage", message);
    let consumed: Value = serde_json::from_str(&broker.get("/v1/topics/jobs/consume").unwrap().1).unwrap();
    assert!(consumed["payload"] == json!([1]) && consumed["key"] == "g", "{consumed}");
    assert!(consumed["headers"].to_string().contains("red"), "{consumed}");
    assert_eq!(
        call(&broker, "ReceiveMessage", json!({"QueueUrl": "jobs"})),
        json!({}),
        "the HTTP consumer has the lease"
    );
    let row = broker.rows(&["sub", "jobs", "--ack", "--group", "audit", "--count", "1"]);
    assert!(row.ends_with("\tg\t[1]\n"), "{row:?}");
}

#[test]
fn messages_from_the_other_protocols_reach_an_sqs_consumer() {
    let folder = tempfile::tempdir().unwrap();
    let broker = start_with_queue(&folder);
    broker.rows(&["pub", "jobs", "hello", "--header", "color=red"]);
    let binary = [("content-type", "application/octet-stream")];
    assert_eq!(post(&format!("{}/v1/topics/jobs/produce", broker.http_addr), &binary, b"\0\xff\0").0, 202);
    let input = json!({"QueueUrl": "jobs", "MaxNumberOfMessages": 10, "MessageAttributeNames": ["All"]});
    let received = call(&broker, "ReceiveMessage", input);
    let [text, bytes] = &received["Messages"].as_array().unwrap()[..] else { panic!("{received}") };
    assert!(text["Body"] == "hello" && text["MessageAttributes"]["color"]["StringValue"] == "red", "{text}");
    assert!(
        bytes["Body"] == "AP8A" && bytes["MessageAttributes"]["mortarmq.encoding"]["StringValue"] == "base64",
        "{bytes}"
    );
}

#[test]
#[ignore = "slow"]
fn bench_compares_sqs_with_http_and_with_another_server() {
    let folder = tempfile::tempdir().unwrap();
    let other = Broker::start_with(&folder.path().join("data"), &LISTEN);
    let flags =
        ["bench", "--profile", "sqs", "--runs", "1", "--seconds", "1", "--backlog", "200", "--no-floors", "--json"];
    let done = run(&[&flags[..], &["--other-sqs", &other.sqs_addr]].concat());
    let rows: Vec<Value> = done.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for (phase, compared_with) in [
        ("sqs-send", "http-produce"),
        ("sqs-receive", "sqs-send"),
        ("other-send", "sqs-send"),
        ("other-receive", "sqs-receive"),
    ] {
        let row = rows.iter().find(|row| row["phase"] == phase).unwrap_or_else(|| panic!("{phase}: {done:?}"));
        assert!(row["compared_with"] == compared_with && row["messages"].as_u64() > Some(0), "{row}");
    }
    assert!(other.get("/metrics").unwrap().1.contains("{action=\"DeleteMessage\",code=\"OK\"}"));
    assert_eq!(call(&other, "ListQueues", json!({})), json!({}));
}
