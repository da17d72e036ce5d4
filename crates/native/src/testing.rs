//! A session whose node is played by the test.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use mortarmq_calls::{Call, FromConnection, Reply, Response, StreamInput, ToConnection};
use mortarmq_pipeline::PipelineEvent;
use mortarmq_service::access::Access;
use mortarmq_service::pipeline::channel::{BacklogBudget, ConnectionReceiver, ConnectionSender, connection_channel};
use mortarmq_service::{Backend, Limits, Queue, Responder};
use mortarmq_shard::{Catalog, NodeAddresses};
use mortarmq_types::{ConnectionId, MonotonicTime, NodeId, Position, ShardId};
use mortarmq_wire::{ErrorCode, Op};
use tokio::sync::watch;

use crate::session::{Session, Stage};
use crate::{Api, Config, Process, Timeouts, responses};

pub(crate) struct FakeNode {
    pub(crate) inputs: Mutex<Vec<StreamInput>>,
    pub(crate) sender: ConnectionSender,
    receiver: Mutex<Option<ConnectionReceiver>>,
    stopping: watch::Receiver<bool>,
}

/// A session after CONNECT.
pub(crate) fn session() -> (Session, Arc<FakeNode>) {
    let (sender, receiver) = connection_channel(&Arc::new(BacklogBudget::new(usize::MAX)));
    let receiver = Mutex::new(Some(receiver));
    let node = Arc::new(FakeNode { inputs: Mutex::default(), sender, receiver, stopping: watch::channel(false).1 });
    let queue = Arc::new(Queue::new(node.clone(), Access::default(), Limits::default()));
    let config = Config {
        node_id: NodeId::ZERO,
        cluster_id: [0; 16],
        client_address: ([127, 0, 0, 1], 7188).into(),
        poll_max_wait_ms: 0,
        timeouts: Timeouts::PROTOCOL,
    };

    let registration = queue.registry().register(NodeId::ZERO, "wire", config.client_address);
    let mut session = Session::new(Api::new(queue, (), config), registration, [127, 0, 0, 1].into(), None);
    session.pipeline.login(b"");
    session.stage = Stage::Open;
    (session, node)
}

impl FakeNode {
    /// Answers the session's oldest request.
    pub(crate) fn reply(&self, session: &mut Session, response: Response) {
        session.pipeline.flush();
        let reply = Reply { position: Position::default(), result: Ok(response) };
        self.sender.send(ShardId::ZERO, ToConnection::Replies(vec![reply])).unwrap();

        let Some(PipelineEvent::Replies(mut replies)) = session.pipeline.try_event() else { panic!("no reply") };
        responses::write_reply(session, replies.remove(0), &mut bytes::BytesMut::new());
    }
}

impl Backend for FakeNode {
    fn submit(&self, _call: Call, _responder: Responder) -> u64 {
        0
    }

    fn abandon(&self, _id: u64) {}

    fn detach(&self, _call: Call) {}

    fn open_stream(&self) -> (ConnectionId, ConnectionReceiver) {
        (ConnectionId::new(1), self.receiver.lock().unwrap().take().unwrap())
    }

    fn join_host(&self, _connection: ConnectionId, _sender: ConnectionSender) {}

    fn send(&self, _connection: ConnectionId, input: FromConnection) {
        let FromConnection::Stream(_, input) = input else { unreachable!("there is one shard") };
        self.inputs.lock().unwrap().push(input);
    }

    fn close(&self, _connection: ConnectionId, _has_joined_host: bool) {
        self.inputs.lock().unwrap().push(StreamInput::Close);
    }

    fn catalog(&self) -> Arc<Catalog> {
        Arc::default()
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime::ZERO
    }

    fn stopping(&self) -> &watch::Receiver<bool> {
        &self.stopping
    }
}

impl Process for () {
    fn nodes(&self) -> Vec<(NodeId, NodeAddresses)> {
        Vec::new()
    }

    fn count_request(&self, _op: Op, _code: Option<ErrorCode>) {}

    fn count_publish(&self, _deduplicated: u64, _not_idempotent: u64) {}

    fn count_commit(&self, _waited: Duration) {}

    fn count_ack(&self, _after_publish: Duration) {}
}
