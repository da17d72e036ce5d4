//! A node without a log, for the tests of the router and for the instruction counts.

use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use mortarmq_admin_api::{BrokerStatus, Role, SqsConfig};
use mortarmq_calls::{Call, CallReply, CallResponse, Failure, FromConnection, Settlement};
use mortarmq_http::{Api, CrossSiteGuard, Listener, Options, Process, Readiness, Shortcut};
use mortarmq_service::access::Access;
use mortarmq_service::pipeline::channel::{ConnectionReceiver, ConnectionSender};
use mortarmq_service::{Backend, Limits, Queue, QueueEdit, Responder};
use mortarmq_shard::command::CreateTopic;
use mortarmq_shard::{BatchBuilder, BatchTime, Catalog, Command, NodeAddresses, Published, SettingsPatch, Shard};
use mortarmq_types::{ConnectionId, Epoch, MonotonicTime, NodeId, Partition, Position, Seq};
use tokio::sync::watch;

/// A node with the topic `orders`. It responds to every call at once, or drops it if the node is stopping.
#[derive(Clone)]
pub(crate) struct StubNode {
    pub(crate) readiness: Readiness,
    /// The response to every call. Without one, publishes and settles succeed.
    pub(crate) failure: Option<Failure>,
    catalog: Arc<Catalog>,
    stopping: watch::Receiver<bool>,
}

impl StubNode {
    pub(crate) fn new() -> Self {
        let (mut shard, mut batch) = (Shard::default(), BatchBuilder::default());
        batch.add(&Command::RaiseApplyVersion { version: 2 });
        batch.add(&Command::CreateTopic(CreateTopic { name: "orders".to_owned(), settings: SettingsPatch::default() }));
        shard.apply(batch.close(BatchTime::default()), Epoch::new(1)).expect("valid commands");

        Self {
            readiness: Readiness { ready: true, role: Role::Leader, ..Readiness::default() },
            failure: None,
            catalog: Arc::new(Catalog::clone(&shard.state().catalog)),
            stopping: watch::channel(false).1,
        }
    }

    /// The API of the node's current state.
    pub(crate) fn routes(&self) -> (Router, Shortcut) {
        let queue = Arc::new(Queue::new(Arc::new(self.clone()), Access::default(), Limits::default()));
        let api = Api::new(queue, self.clone(), Options { max_wait_ms: 0, cross_site_guard: CrossSiteGuard::Standard });
        mortarmq_http::router(api, Listener::Admin)
    }
}

/// The response to a publish of one message, or to a settle.
fn success(call: &Call) -> CallResponse {
    match call {
        Call::Settle { items, .. } => CallResponse::Settled(vec![Settlement::Done; items.len()]),
        _ => CallResponse::Published(vec![Published {
            partition: Partition::ZERO,
            seq: Seq::FIRST,
            deduplicated: false,
        }]),
    }
}

impl Backend for StubNode {
    fn submit(&self, call: Call, responder: Responder) -> u64 {
        if !self.readiness.stopping {
            let result = self.failure.clone().map_or_else(|| Ok(success(&call)), Err);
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
        Arc::clone(&self.catalog)
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime::ZERO
    }

    fn stopping(&self) -> &watch::Receiver<bool> {
        &self.stopping
    }
}

impl Process for StubNode {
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

    fn metrics(&self, _: mortarmq_service::Caller) -> Pin<Box<dyn Future<Output = String> + Send + '_>> {
        Box::pin(async { String::new() })
    }

    fn count_request(&self, _method: &'static str, _route: &str, _status: u16) {}

    fn count_publish(&self, _deduplicated: u64, _not_idempotent: u64) {}
}
