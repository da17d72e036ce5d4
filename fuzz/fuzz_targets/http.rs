//! Fuzzes the HTTP API from the parsed request on: paths, parameters, headers, bodies, payloads, durations and receipt handles.
#![no_main]

#[path = "../../crates/http/src/duration.rs"]
mod duration;
#[path = "../../crates/http/src/routes/queue/handle.rs"]
mod handle;
mod parsers;

use std::pin::Pin;
use std::sync::{Arc, LazyLock, Mutex};

use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use mortarmq_admin_api::{BrokerStatus, SqsConfig};
use mortarmq_calls::{Item, ToLeader};
use mortarmq_http::{Api, CrossSiteGuard, Listener, Options, Process, Readiness};
use mortarmq_node::{
    Call, CallReply, CallResponse, Delivery, ErrorCode, Failure, FromConnection, NodeAddresses, Received, Settlement,
};
use mortarmq_service::access::Access;
use mortarmq_service::pipeline::channel::{ConnectionReceiver, ConnectionSender};
use mortarmq_service::{Backend, Caller, Limits, Queue, QueueEdit, Responder};
use mortarmq_shard::command::CreateTopic;
use mortarmq_shard::record::{Record, open_record};
use mortarmq_shard::{BatchBuilder, BatchTime, Catalog, Command, Effect, Outcome, PublishRun, Shard};
use mortarmq_types::{Cause, ConnectionId, Epoch, MonotonicTime, NodeId, Position, Seq};
use serde_json::value::RawValue;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tower_service::Service;

parsers::fuzz_parsers!(
    (request, || REQUESTS.map(Vec::from).into()),
    (round_trip, || [&b"\x03key{\"a\": [1.0, \"\\n\"]}"[..], b"\x01\xff\xfe", b"\0text"].map(Vec::from).into()),
    (duration, || ["1m30.5s", "+2h5ms7us"].map(Vec::from).into()),
    (receipt_handle, || vec!["1:41:9000".into()]),
);

/// Any request gets a valid response of bounded size, and none is an internal error.
///
/// Input: `METHOD URI`, lines of `NAME:VALUE`, an empty line and the body.
fn request(input: &[u8]) -> bool {
    let mut rest = input;
    let mut line = |separator: u8| {
        let line = rest.split_off(..rest.iter().position(|byte| *byte == b'\n').map_or(rest.len(), |at| at + 1))?;
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == separator)?);
        Some((name, value[1..].trim_ascii()))
    };
    let Some((method, uri)) = line(b' ') else { return false };
    let mut request = Request::builder().method(method).uri(uri);
    while let Some((name, value)) = line(b':') {
        request = request.header(name, value);
    }
    let Ok(request) = request.body(Body::from(rest.to_vec())) else { return false };
    let (status, body) = send(request);
    assert!(body.len() <= (256 << 10) + 64 * input.len(), "a response of {} bytes", body.len());
    status.is_success() || body.windows(UNSUPPORTED.len()).any(|text| text == UNSUPPORTED.as_bytes())
}

/// A consume returns the key and the payload of a produce. Input: the key's length, the key and the payload.
fn round_trip(input: &[u8]) -> bool {
    let parts = input.split_first().and_then(|(length, rest)| rest.split_at_checked(usize::from(*length)));
    let Some((key, value)) = parts.filter(|(_, value)| !value.is_empty()) else { return false };
    let escaped: String = key.iter().map(|byte| format!("%{byte:02x}")).collect();
    let produce = Request::post(format!("/v1/topics/t/produce?key={escaped}")).header("x-narad-client", "fuzz");
    assert_eq!(send(produce.body(Body::from(value.to_vec())).expect("valid")).0, StatusCode::ACCEPTED);
    let (_, body) = send(Request::get("/v1/topics/t/consume").body(Body::empty()).expect("valid"));
    let fields: std::collections::BTreeMap<&str, &RawValue> = serde_json::from_slice(&body).expect("an object");
    let bytes = |name: &str| {
        let text: String = serde_json::from_str(fields.get(name).map_or("\"\"", |raw| raw.get())).expect("a string");
        let is_base64 = fields.contains_key(format!("{name}_encoding").as_str());
        if is_base64 { STANDARD.decode(text).expect("Base64") } else { text.into_bytes() }
    };
    assert_eq!(bytes("key"), key);
    assert!(fields["payload"].get().as_bytes() == value.trim_ascii() || bytes("payload") == value);
    true
}

fn duration(input: &[u8]) -> bool {
    let Some(ms) = str::from_utf8(input).ok().and_then(duration::parse_ms) else { return false };
    // Larger values are rounded as floats.
    assert!(ms >= 1 << 53 || duration::parse_ms(&duration::format_ms(ms)) == Some(ms));
    true
}

fn receipt_handle(input: &[u8]) -> bool {
    let Some(receipt) = str::from_utf8(input).ok().and_then(handle::parse) else { return false };
    assert_eq!(handle::parse(&handle::format(receipt)), Some(receipt));
    true
}

fn send(request: Request<Body>) -> (StatusCode, Bytes) {
    static RUNTIME: LazyLock<Runtime> =
        LazyLock::new(|| Builder::new_current_thread().enable_time().build().expect("a runtime"));
    static ROUTER: LazyLock<Router> = LazyLock::new(|| {
        let queue = Arc::new(Queue::new(Arc::new(Node::new()), Access::default(), Limits::default()));
        let options = Options { max_wait_ms: 0, cross_site_guard: CrossSiteGuard::Browser };
        mortarmq_http::router(Api::new(queue, Node::new(), options), Listener::Http).0
    });
    RUNTIME.block_on(async {
        let Ok(response) = ROUTER.clone().call(request).await;
        let (head, body) = response.into_parts();
        let body = axum::body::to_bytes(body, usize::MAX).await.expect("the body is in memory");
        assert_ne!(head.status, StatusCode::INTERNAL_SERVER_ERROR, "{body:?}");
        if head.headers.get("content-type").is_some_and(|kind| kind == "application/json") && !body.is_empty() {
            serde_json::from_slice::<&RawValue>(&body).expect("the response is JSON");
        }
        (head.status, body)
    })
}

/// A node with the empty topics `t` and `u`. A consume returns the last published record, and admin calls are refused.
struct Node {
    shard: Shard,
    last: Mutex<Option<Record>>,
    stopping: (watch::Sender<bool>, watch::Receiver<bool>),
}

impl Node {
    fn new() -> Self {
        let (mut shard, mut batch) = (Shard::default(), BatchBuilder::default());
        batch.add(&Command::RaiseApplyVersion { version: 2 });
        for name in ["t", "u"].map(str::to_owned) {
            batch.add(&Command::CreateTopic(CreateTopic { name, settings: Default::default() }));
        }
        shard.apply(batch.close(BatchTime::default()), Epoch::new(1)).expect("valid commands");
        Self { shard, last: Mutex::default(), stopping: watch::channel(false) }
    }

    /// Applies a publish to a copy of the state, so that inputs do not affect each other.
    fn publish(&self, run: &PublishRun) -> Result<CallResponse, Failure> {
        run.check().expect("P11: the leader accepts what the API encodes");
        let mut batch = BatchBuilder::default();
        batch.add_run(run);
        let applied = self.shard.clone().apply(batch.close(BatchTime::default()), Epoch::new(1));
        let mut applied = applied.expect("valid commands");
        for effect in &applied.effects {
            if let Effect::Append(append) = effect {
                *self.last.lock().expect("not poisoned") = Some(open_record(&append.record).expect("a valid record"));
            }
        }
        match applied.outcomes.remove(0) {
            Outcome::Published(one) => Ok(CallResponse::Published(vec![one])),
            Outcome::PublishedBatch(all) => Ok(CallResponse::Published(all)),
            _ => Err(Failure::new(ErrorCode::MalformedPayload, "refused by the state machine")),
        }
    }
}

impl Backend for Node {
    fn submit(&self, call: Call, responder: Responder) -> u64 {
        let mut forwarded = BytesMut::new();
        ToLeader::Call { id: 0, call, is_retry: false }.encode(&mut forwarded);
        let Ok(ToLeader::Call { call, .. }) = ToLeader::decode(&forwarded) else {
            panic!("the leader cannot read the call")
        };

        let result = match call {
            Call::Publish(run) | Call::Transaction { run, .. } => self.publish(&run),
            Call::Receive(receive) => {
                let record = self.last.lock().expect("not poisoned").take();
                let messages = record.into_iter().map(delivery).collect();
                Ok(CallResponse::Received(Received::new(receive.group, messages)))
            }
            Call::Settle { items, .. } => Ok(CallResponse::Settled(vec![Settlement::Done; items.len()])),
            Call::Sync | Call::SyncTopic(_) => Ok(CallResponse::Synced),
            Call::Query(_) | Call::Admin(_) => Err(Failure::new(ErrorCode::UnknownOp, UNSUPPORTED)),
        };
        responder.send(CallReply { position: Position::default(), is_stale: false, result });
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
        Arc::new(Catalog::clone(&self.shard.state().catalog))
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime::ZERO
    }

    fn stopping(&self) -> &watch::Receiver<bool> {
        &self.stopping.1
    }
}

impl Process for Node {
    fn broker(&self) -> BrokerStatus {
        BrokerStatus::single(0, "0.1.0")
    }

    fn readiness(&self) -> Readiness {
        Readiness::default()
    }

    fn addresses(&self) -> Vec<(NodeId, NodeAddresses)> {
        Vec::new()
    }

    fn cluster_id(&self) -> [u8; 16] {
        [0; 16]
    }

    fn is_draining(&self) -> bool {
        false
    }

    fn metrics(&self, _: Caller) -> Pin<Box<dyn Future<Output = String> + Send + '_>> {
        Box::pin(async { String::new() })
    }

    fn configure_sqs(&self, _queue: &str, _change: &SqsConfig, _edit: &mut QueueEdit) -> Result<(), String> {
        Err(UNSUPPORTED.to_owned())
    }

    fn count_request(&self, _method: &'static str, _route: &str, _status: u16) {}

    fn count_publish(&self, _deduplicated: u64, _not_idempotent: u64) {}
}

fn delivery(record: Record) -> Delivery {
    let deadline = MonotonicTime::ZERO.after_ms(1000);
    Delivery {
        topic: 1.into(),
        partition: 0.into(),
        seq: Seq::FIRST,
        delivery_id: 1.into(),
        attempt: 1.into(),
        cause: Cause::First,
        previous: 0.into(),
        lease_until: deadline,
        send_before: deadline,
        published_at: 0.into(),
        position: Position::default(),
        first_received: 0,
        salt: None,
        record,
    }
}

const UNSUPPORTED: &str = "this node has no admin operations";

const REQUESTS: [&[u8]; 21] = [
    b"POST /v1/topics/t/produce?key=a%20b&partition=0\nidempotency-key:k\nmortar-ttl-ms:9\nmortar-header-a:b\n\n{}",
    b"POST /v1/topics/t/produce\nmortar-producer-id:1\nmortar-producer-seq:1\nmortar-delay-ms:5\nce-id:1\n\ntext",
    b"POST /v1/topics/t/produce/batch\n\n{\"messages\":[{\"payload\":[1],\"key\":\"k\",\"headers\":{\"a\":\"b\"}}]}",
    b"POST /v1/topics/t/produce/batch\ncontent-encoding:identity\n\n{\"messages\":[{\"payload\":\"/w==\",\
      \"payload_encoding\":\"base64\",\"partition\":0,\"delay_ms\":1,\"ttl_ms\":2,\"idempotency_key\":\"i\"}]}",
    b"POST /v1/topics/t/produce/batch\ncontent-encoding:zstd\n\n\x28\xb5\x2f\xfd\x20\x1c\xe1\0\0\
      {\"messages\":[{\"payload\":1}]}",
    b"GET /v1/topics/t/consume?wait=1m30s&max=5&group=g&lease_ms=1000\nx-narad-client:c\nauthorization:Basic YTpi",
    b"GET /v1/topics/t/consume?partition=0&offset=4\nauthorization:Bearer token",
    b"POST /v1/topics/t/ack?receipt_handle=0:0:1&settle=nack&delay_ms=5&reason=why",
    b"POST /v1/topics/t/ack?extend=true&lease_ms=2000\n\n{\"receipt_handles\":[\"0:0:1\",\"x\"]}",
    b"POST /v1/topics\norigin:null\ncontent-type:application/json; charset=utf-8\n\n{\"name\":\"v\",\"partitions\":2,\
      \"parent\":\"t\",\"fanout_delay_ms\":5,\"visibility_timeout_ms\":9,\"max_in_flight_per_partition\":3}",
    b"PATCH /v1/topics/t\n\n{\"retention_ms\":3600000,\"schema\":{\"type\":\"object\"}}",
    b"PATCH /v1/topics/t/groups/g\n\n{\"lease_ms\":5000}",
    b"POST /v1/topics/t/groups/g/seek\n\n{\"partition\":0,\"sequence\":41}",
    b"POST /v1/topics/t/children\n\n{\"child\":\"u\",\"delay_ms\":5}",
    b"POST /v1/topics/t/dlq\n\n{\"action\":\"redrive\",\"partition\":0,\"sequences\":[1],\"rate\":5,\"limit\":1}",
    b"GET /v1/topics/t/peek?partition=0&from=1&max=2",
    b"GET /v1/topics/t/trace?partition=0&sequence=1",
    b"GET /v1/topics?limit=2&page_token=t",
    b"DELETE /v1/topics/t?force=true",
    b"POST /v1/cluster/members/1/readmit\n\n{}",
    b"GET /stats?topic=t",
];
