//! The responses of a node that is unready, fails or stops, which a real one does not do on demand.
//! All other routes are tested against the binary, in `mortarmq/tests/cli/http`.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use mortarmq_admin_api::{BrokerStatus, Role, SqsConfig};
use mortarmq_calls::{Call, CallReply, ErrorCode, Failure, FromConnection, Outcome};
use mortarmq_http::{Api, CrossSiteGuard, Listener, Options, Process, Readiness};
use mortarmq_service::access::Access;
use mortarmq_service::pipeline::channel::{ConnectionReceiver, ConnectionSender};
use mortarmq_service::{Backend, Limits, Queue, QueueEdit, Responder};
use mortarmq_shard::{Catalog, NodeAddresses};
use mortarmq_types::{ConnectionId, MonotonicTime, NodeId, Position};
use tokio::sync::watch;
use ureq::http::{Request, Response};

#[test]
fn readiness_gives_reasons() {
    let mut node = FailingNode::new();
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
    let mut node = FailingNode::new();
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
    let mut node = FailingNode::new();
    node.failure = Failure { retry_after_ms: 1001, ..Failure::new(ErrorCode::Backpressure, "too much work in hand") };
    let refused = node.request("GET", "/v1/topics/orders");
    assert_eq!(line(&refused), (429, r#"{"error":"too much work in hand","code":"BACKPRESSURE","outcome":"refused"}"#));
    assert_eq!(refused.headers()["retry-after"], "2");

    // A rejection code with an unknown outcome: the status must not imply that nothing happened.
    node.failure = Failure::new(ErrorCode::ReadOnlyDegraded, "the majority is gone");
    node.failure.outcome = Outcome::Unknown;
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

/// A node that fails every call, or drops it if the node is stopping.
#[derive(Clone)]
struct FailingNode {
    readiness: Readiness,
    failure: Failure,
    stopping: watch::Receiver<bool>,
}

impl FailingNode {
    fn new() -> Self {
        Self {
            readiness: Readiness { ready: true, role: Role::Leader, ..Readiness::default() },
            failure: Failure::new(ErrorCode::Internal, "told to fail"),
            stopping: watch::channel(false).1,
        }
    }

    /// Serves the node's current state for one request without a body.
    fn request(&self, method: &str, path: &str) -> Response<String> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let listener = runtime.block_on(tokio::net::TcpListener::bind(("127.0.0.1", 0))).expect("a free port");
        let url = format!("http://{}{path}", listener.local_addr().expect("it is bound"));

        let queue = Arc::new(Queue::new(Arc::new(self.clone()), Access::default(), Limits::default()));
        let api = Api::new(queue, self.clone(), Options { max_wait_ms: 0, cross_site_guard: CrossSiteGuard::Standard });
        runtime.spawn(async move { axum::serve(listener, mortarmq_http::router(api, Listener::Admin)).await });

        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None);
        let agent = config.timeout_global(Some(Duration::from_secs(30))).build().new_agent();
        let request = Request::builder().method(method).uri(url).body(()).expect("a request");
        agent.run(request).expect("the server responds").map(|mut body| body.read_to_string().expect("text"))
    }
}

impl Backend for FailingNode {
    fn submit(&self, _call: Call, responder: Responder) -> u64 {
        if !self.readiness.stopping {
            let result = Err(self.failure.clone());
            responder.send(CallReply { position: Position::default(), is_stale: false, result });
        }
        0
    }

    fn abandon(&self, _id: u64) {}

    fn detach(&self, _call: Call) {}

    fn open_stream(&self) -> (ConnectionId, ConnectionReceiver) {
        unreachable!("the HTTP API makes only calls")
    }

    fn join_host(&self, _connection: ConnectionId, _sender: ConnectionSender) {}

    fn send(&self, _connection: ConnectionId, _input: FromConnection) {}

    fn close(&self, _connection: ConnectionId, _has_joined_host: bool) {}

    fn catalog(&self) -> Arc<Catalog> {
        Arc::default()
    }

    fn is_upgraded(&self) -> bool {
        false
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime::ZERO
    }

    fn stopping(&self) -> &watch::Receiver<bool> {
        &self.stopping
    }
}

impl Process for FailingNode {
    fn broker(&self) -> BrokerStatus {
        BrokerStatus::default()
    }

    fn readiness(&self) -> Readiness {
        self.readiness.clone()
    }

    fn addresses(&self) -> Vec<(NodeId, NodeAddresses)> {
        Vec::new()
    }

    fn configure_sqs(&self, _queue: &str, _change: &SqsConfig, _edit: &mut QueueEdit) -> Result<(), String> {
        Ok(())
    }

    fn cluster_id(&self) -> [u8; 16] {
        [0; 16]
    }

    fn is_draining(&self) -> bool {
        false
    }

    fn metrics(&self) -> Pin<Box<dyn Future<Output = String> + Send + '_>> {
        Box::pin(async { String::new() })
    }

    fn count_request(&self, _method: &'static str, _route: &str, _status: u16) {}

    fn count_publish(&self, _deduplicated: u64, _not_idempotent: u64) {}
}
