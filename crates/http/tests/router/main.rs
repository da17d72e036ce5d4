//! The responses of a node that is unready, fails or stops, which a real one does not do on demand.
//! All other routes are tested against the binary, in `mortarmq/tests/cli/http`.

mod stub;

use std::time::Duration;

use mortarmq_admin_api::Role;
use mortarmq_calls::{ErrorCode, Failure, Outcome};
use ureq::http::{Request, Response};

use self::stub::StubNode;

#[test]
fn readiness_gives_reasons() {
    let mut node = StubNode::new();
    for path in ["/readyz", "/readyz?role=leader"] {
        assert_eq!(line(&node.request("GET", path)), (200, r#"{"status":"ready","role":"leader"}"#));
    }

    node.readiness.degraded = vec!["the disk is nearly full".to_owned()];
    let degraded = r#"{"status":"ready","role":"leader","degraded":["the disk is nearly full"]}"#;
    assert_eq!(line(&node.request("GET", "/readyz")), (200, degraded));

    node.readiness.role = Role::Follower;
    for (path, status) in [("/readyz", 200), ("/readyz?role=leader", 503), ("/readyz?role=follower", 400)] {
        assert_eq!(node.request("GET", path).status(), status, "{path}");
    }

    node.readiness.ready = false;
    node.readiness.why = "recovery is at 40 %".to_owned();
    let unready = r#"{"error":"recovery is at 40 %","code":"READ_ONLY_DEGRADED","outcome":"refused"}"#;
    assert_eq!(line(&node.request("GET", "/readyz")), (503, unready));
}

#[test]
fn rule_6_stop_leaves_operations_unknown() {
    let mut node = StubNode::new();
    node.readiness.stopping = true;
    assert_eq!(line(&node.request("GET", "/healthz")), (503, r#"{"status":"shutting down"}"#));
    assert_eq!(node.request("GET", "/readyz").status(), 503);

    let query = node.request("GET", "/stats");
    let (status, body) = line(&query);
    assert!(status == 503 && body.starts_with(r#"{"error":"shutting down"#), "{query:?}");

    let operation = node.request("DELETE", "/v1/topics/orders/groups/billing");
    let (status, body) = line(&operation);
    assert!(status == 500 && body.ends_with(r#""code":"READ_ONLY_DEGRADED","outcome":"unknown"}"#), "{operation:?}");
}

#[test]
fn failure_keeps_its_fields() {
    let mut node = StubNode::new();
    node.failure =
        Some(Failure { retry_after_ms: 1001, ..Failure::new(ErrorCode::Backpressure, "too much work in hand") });
    let refused = node.request("GET", "/v1/topics/orders");
    assert_eq!(line(&refused), (429, r#"{"error":"too much work in hand","code":"BACKPRESSURE","outcome":"refused"}"#));
    assert_eq!(refused.headers()["retry-after"], "2");

    // A rejection code with an unknown outcome: the status must not imply that nothing happened.
    node.failure = Some(Failure {
        outcome: Outcome::Unknown,
        ..Failure::new(ErrorCode::ReadOnlyDegraded, "the majority is gone")
    });
    let unknown = node.request("GET", "/v1/topics/orders");
    let expected = r#"{"error":"the majority is gone","code":"READ_ONLY_DEGRADED","outcome":"unknown"}"#;
    assert_eq!(line(&unknown), (500, expected));
    assert_eq!(unknown.headers().get("retry-after"), None);
}

/// Returns the status and the body, which must be one line of JSON of the declared length.
fn line(response: &Response<String>) -> (u16, &str) {
    assert_eq!(response.headers()["content-type"], "application/json", "{response:?}");
    assert_eq!(response.headers()["content-length"], response.body().len().to_string(), "{response:?}");

    let (line, rest) = response.body().split_once('\n').expect("a line end");
    assert_eq!(rest, "", "more than one line");
    (response.status().as_u16(), line)
}

impl StubNode {
    /// Serves the node's current state for one request without a body.
    fn request(&self, method: &str, path: &str) -> Response<String> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let listener = runtime.block_on(tokio::net::TcpListener::bind(("127.0.0.1", 0))).expect("a free port");
        let url = format!("http://{}{path}", listener.local_addr().expect("it is bound"));

        let (router, _) = self.routes();
        runtime.spawn(async move { axum::serve(listener, router).await });

        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None);
        let agent = config.timeout_global(Some(Duration::from_secs(30))).build().new_agent();
        let request = Request::builder().method(method).uri(url).body(()).expect("a request");
        agent.run(request).expect("the server responds").map(|mut body| body.read_to_string().expect("text"))
    }
}
