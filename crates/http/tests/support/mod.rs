//! Test fixtures: a fake node with canned responses, a real HTTP server on top, and a client that exposes the raw response.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mortarmq_admin_api::{
    BalanceView, BrokerStatus, ChildView, ChildrenView, ClusterView, DeadLetterCounts, DeadLetterInfo, DefaultsView,
    GroupPartitionStats, GroupStats, GroupView, GroupsView, LeaderView, LinkBalance, MemberView, Moved, NodeView,
    Origin, PartitionStats, PathBalance, Role, StatsView, TopicPartitionView, TopicStats, TopicSummary, TopicView,
    TopicWithoutGroup, TraceEvent, TraceStanding, TraceView,
};
use mortarmq_calls::{
    AdminOperation, Call, CallReply, CallResponse, DeadLetterView, DeadLettersView, Failure, FromConnection, PeekView,
    PeekedMessage, Query, QueryReply, QueryResponse, TopicsView,
};
use mortarmq_http::{Api, CrossSiteGuard, Listener, Options, Process, Readiness};
use mortarmq_service::access::Access;
use mortarmq_service::pipeline::channel::{ConnectionReceiver, ConnectionSender};
use mortarmq_service::{Backend, Limits, Queue, Responder};
use mortarmq_shard::Catalog;
use mortarmq_shard::record::{NewRecord, open_record, write_record};
use mortarmq_types::{CommitIndex, ConnectionId, Epoch, MonotonicTime, Position, ProducerId, ProducerSeq};
use mortarmq_wire::ErrorCode;
use tokio::sync::watch;

/// A node with canned responses. Topic `orders` exists, `broken` fails as configured, and no others exist.
#[derive(Clone)]
pub(crate) struct FakeNode {
    /// The most recent query.
    pub(crate) asked: Arc<Mutex<Option<Query>>>,
    pub(crate) acted: Arc<Mutex<Option<AdminOperation>>>,
    pub(crate) moved: Moved,
    /// The state that `/readyz` and `/healthz` report.
    pub(crate) readiness: Readiness,
    /// Whether the node has lost contact with a quorum.
    pub(crate) is_stale: bool,
    /// How topic `broken` fails.
    pub(crate) failure: Failure,
    /// The access rules.
    pub(crate) access: Access,
    /// The messages that peek returns.
    pub(crate) messages: Vec<PeekedMessage>,
    pub(crate) stopping: watch::Receiver<bool>,
}

impl FakeNode {
    /// A node that is ready.
    pub(crate) fn new() -> Self {
        Self {
            asked: Arc::default(),
            acted: Arc::default(),
            moved: Moved { replayed: 5, dropped: 7, partial: false },
            readiness: Readiness { ready: true, role: Role::Leader, ..Readiness::default() },
            is_stale: false,
            failure: Failure::new(ErrorCode::Internal, "told to fail"),
            access: Access::default(),
            messages: vec![message(42, b"k1", b"{\"n\": 1}")],
            stopping: watch::channel(false).1,
        }
    }
}

impl FakeNode {
    fn query(&self, question: Query) -> Option<QueryReply> {
        *self.asked.lock().expect("no test panics while it asks") = Some(question.clone());
        if self.readiness.stopping {
            return None;
        }
        let position = Position { epoch: Epoch::new(3), commit_index: CommitIndex::new(8123) };
        Some(QueryReply { position, is_stale: self.is_stale, result: self.answer(question) })
    }

    fn act(&self, act: AdminOperation) -> Option<QueryReply> {
        *self.acted.lock().expect("no test panics while it asks") = Some(act.clone());
        if self.readiness.stopping {
            return None;
        }
        let result = act.topic().map_or(Ok(()), |topic| self.check(topic)).map(|()| match &act {
            AdminOperation::ChangeTopic { topic: name, .. } => QueryResponse::Topic(topic(name)),
            AdminOperation::ChangeGroup { .. } | AdminOperation::SetPaused { .. } => {
                QueryResponse::Group(groups().groups.remove(0))
            }
            AdminOperation::DeleteTopic { .. } | AdminOperation::Catalog(_) => QueryResponse::Done,
            AdminOperation::ChangeDefaults { .. } => QueryResponse::Defaults(defaults()),
            AdminOperation::Transfer { to } | AdminOperation::TransferShard { to, .. } => {
                QueryResponse::Leader(LeaderView { leader_id: Some(to.get()), leader_epoch: 4, quorum_state: 0 })
            }
            AdminOperation::Readmit { node } => QueryResponse::Nodes(cluster(node.get(), 77, "learner")),
            AdminOperation::Nodes(_)
            | AdminOperation::BeginBackup
            | AdminOperation::ShardBackup(..)
            | AdminOperation::Backup(..) => QueryResponse::Done,
            AdminOperation::AddShards(_) => QueryResponse::Shards(Default::default()),
            AdminOperation::MoveReplica { .. } | AdminOperation::RecoverShard { .. } => QueryResponse::Done,
            AdminOperation::MoveTopic(_) | AdminOperation::CancelMove(_) => {
                QueryResponse::TopicMove(Default::default())
            }
            AdminOperation::StartPlan(_) | AdminOperation::StopPlan => QueryResponse::Plan(Default::default()),
            AdminOperation::Placement(_) | AdminOperation::Move(..) => unreachable!("only a host places topics"),
            AdminOperation::Job(_) => unreachable!("only tests with a real node change a job"),
            AdminOperation::DeadLetters(_) => {
                let refused = [("leased".to_owned(), 1), ("unsettled".to_owned(), 2)].into();
                QueryResponse::DeadLetterCounts(DeadLetterCounts { matched: 9, done: 6, refused })
            }
            AdminOperation::Purge { .. }
            | AdminOperation::Seek { .. }
            | AdminOperation::SeekTime { .. }
            | AdminOperation::DeleteGroup { .. } => QueryResponse::Moved(self.moved),
        });
        let position = Position { epoch: Epoch::new(3), commit_index: CommitIndex::new(8124) };
        Some(QueryReply { position, is_stale: false, result })
    }
}

impl Backend for FakeNode {
    fn submit(&self, call: Call, responder: Responder) -> u64 {
        let reply = match call {
            Call::Query(query) => self.query(query),
            Call::Admin(operation) => self.act(operation),
            _ => None,
        };
        if let Some(QueryReply { position, is_stale, result }) = reply {
            let result = result.map(|response| CallResponse::Query(Box::new(response)));
            responder.send(CallReply { position, is_stale, result });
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

impl Process for FakeNode {
    fn broker(&self) -> BrokerStatus {
        BrokerStatus { uptime_s: 61, connections: 2, ..BrokerStatus::single(0, "0.1.0") }
    }

    fn readiness(&self) -> Readiness {
        self.readiness.clone()
    }

    fn addresses(&self) -> Vec<(mortarmq_types::NodeId, mortarmq_shard::NodeAddresses)> {
        Vec::new()
    }

    fn configure_sqs(
        &self,
        _queue: &str,
        _change: &mortarmq_admin_api::SqsConfig,
        _edit: &mut mortarmq_service::QueueEdit,
    ) -> Result<(), String> {
        Ok(())
    }

    fn cluster_id(&self) -> [u8; 16] {
        [7; 16]
    }

    fn is_draining(&self) -> bool {
        false
    }

    fn metrics(&self) -> std::pin::Pin<Box<dyn Future<Output = String> + Send + '_>> {
        Box::pin(async { "mortarmq_connections 2\n".to_owned() })
    }

    fn count_request(&self, _method: &'static str, _route: &str, _status: u16) {}

    fn count_publish(&self, _deduplicated: u64, _not_idempotent: u64) {}
}

impl FakeNode {
    fn check_topic_of(&self, question: &Query) -> Result<(), Failure> {
        match question {
            Query::Stats { topic: Some(name) }
            | Query::Balance { topic: Some(name) }
            | Query::Topic { name }
            | Query::Groups { topic: name }
            | Query::Children { topic: name }
            | Query::Queue { topic: name }
            | Query::Peek { topic: name, .. }
            | Query::DeadLetters { topic: name, .. }
            | Query::DeadLetterProgress { topic: name }
            | Query::Trace { topic: name, .. } => self.check(name),
            Query::Stats { topic: None }
            | Query::Balance { topic: None }
            | Query::Topics
            | Query::Job(_)
            | Query::Jobs { .. }
            | Query::Leader
            | Query::Nodes
            | Query::Summary(_)
            | Query::Schedules(_)
            | Query::Exchanges { .. }
            | Query::Metadata { .. }
            | Query::Shards
            | Query::Overview { .. }
            | Query::Loads
            | Query::Family(_)
            | Query::FamilySize(_)
            | Query::LooseTies
            | Query::Defaults => Ok(()),
        }
    }

    fn answer(&self, question: Query) -> Result<QueryResponse, Failure> {
        self.check_topic_of(&question)?;

        Ok(match question {
            Query::Stats { .. } => QueryResponse::Stats(stats()),
            Query::Schedules(_) => QueryResponse::Schedules(mortarmq_calls::ScheduleList::default()),
            Query::Exchanges { .. } => QueryResponse::Exchanges(Vec::new()),
            Query::Balance { .. } => QueryResponse::Balance(balance()),
            Query::Topics => {
                let topics = ["orders", "audit", "zoo"].map(summary).into();
                QueryResponse::Topics(TopicsView { topics })
            }
            Query::Topic { name } => QueryResponse::Topic(topic(&name)),
            Query::Groups { .. } => QueryResponse::Groups(groups()),
            Query::Children { topic: parent } => {
                let child = ChildView { name: "audit".to_owned(), delay_ms: 500, lag_messages: 7, lag_complete: true };
                QueryResponse::Children(ChildrenView {
                    parent,
                    parent_id: "00000000000000a1".to_owned(),
                    children: vec![child],
                })
            }
            Query::Peek { topic, .. } => QueryResponse::Peek(PeekView { topic, messages: self.messages.clone() }),
            Query::DeadLetters { topic, .. } => {
                let dead_letters = self.messages.iter().cloned().map(dead_letter).collect();
                QueryResponse::DeadLetters(DeadLettersView { topic: format!("$dlq.{topic}"), dead_letters })
            }
            Query::DeadLetterProgress { .. } => QueryResponse::DeadLetterProgress(Default::default()),
            Query::Trace { .. } => QueryResponse::Trace(trace()),
            Query::Queue { .. }
            | Query::Job(_)
            | Query::Jobs { .. }
            | Query::Metadata { .. }
            | Query::Overview { .. }
            | Query::Loads
            | Query::Family(_)
            | Query::FamilySize(_)
            | Query::LooseTies => {
                unreachable!("only tests with a real node make this query")
            }
            Query::Summary(_) => QueryResponse::Summary(mortarmq_admin_api::SummaryView::default()),
            Query::Shards => QueryResponse::Shards(Default::default()),
            Query::Defaults => QueryResponse::Defaults(defaults()),
            Query::Nodes => QueryResponse::Nodes(cluster(0, 1, "voter")),
            Query::Leader => QueryResponse::Leader(LeaderView { leader_id: Some(0), leader_epoch: 3, quorum_state: 0 }),
        })
    }

    fn check(&self, name: &str) -> Result<(), Failure> {
        match name {
            "orders" => Ok(()),
            "broken" => Err(self.failure.clone()),
            _ => Err(Failure::new(ErrorCode::UnknownTopic, format!("topic \"{name}\" does not exist"))),
        }
    }
}

fn summary(name: &str) -> TopicSummary {
    TopicSummary {
        max_priority: None,
        name: name.to_owned(),
        id: "00000000000000a1".to_owned(),
        partitions: 2,
        state: "active".to_owned(),
        created_epoch: 1,
        created_at: 1_700_000_000,
        retention_ms: 0,
        visibility_timeout_ms: 30_000,
        max_in_flight_per_partition: 1024,
        max_acked_ahead_per_partition: 1024,
        owner: None,
        role: "standalone".to_owned(),
        children: Vec::new(),
        parent: None,
        attach_epoch: None,
        fanout_delay_ms: None,
        attach_offsets: Vec::new(),
        shard: None,
    }
}

fn topic(name: &str) -> TopicView {
    let partition = |index| TopicPartitionView {
        index,
        leader: Some(0),
        first_seq: 1,
        last_seq: 500,
        depth: 125,
        size_bytes: 140_000,
        segments: 1,
        oldest_offset: 0,
        next_offset: 500,
        high_watermark: 500,
        owner_node: "0".to_owned(),
        status: "ok".to_owned(),
        owner_liveness: None,
    };
    TopicView {
        family: Vec::new(),
        sources: [].into(),
        preset: None,
        summary: summary(name),
        settings: [("retention_ms".to_owned(), serde_json::json!(0))].into_iter().collect(),
        partition_stats: vec![partition(0), partition(1)],
        schema_version: 0,
        schema: None,
        unread: 0,
        locked: false,
        partial: false,
    }
}

fn group_stats() -> GroupStats {
    GroupStats {
        group: "billing".to_owned(),
        produced: 2000,
        requeued: 0,
        before_start: 0,
        delivered: 1500,
        dropped: 0,
        dlq: 0,
        depth: 500,
        dropped_by: BTreeMap::new(),
        in_flight: 12,
        scheduled: 3,
        unreadable: 0,
        oldest_ready_s: 0,
        oldest_leased_s: 0,
        paused: false,
        waiting_by: BTreeMap::new(),
        retries_by: BTreeMap::from([("nacked".to_owned(), 4)]),
        consumers: None,
        state: "active".to_owned(),
        partitions: vec![GroupPartitionStats { partition: 0, floor: 376, depth: 125 }],
    }
}

fn groups() -> GroupsView {
    let settings = [("lease_ms".to_owned(), serde_json::json!(30_000))].into_iter().collect();
    let members = vec![MemberView { member: "00000000000000b2".to_owned(), held_messages: 12, held_bytes: 3000 }];
    GroupsView {
        groups: vec![GroupView {
            stats: group_stats(),
            workers: Vec::new(),
            settings,
            sources: [].into(),
            members,
            assignment: None,
            waiting: Vec::new(),
        }],
    }
}

fn stats() -> StatsView {
    let partition = PartitionStats {
        partition: 0,
        leader: Some(0),
        first_seq: 1,
        last_seq: 500,
        bytes: 140_000,
        stored_bytes: 150_000,
    };
    let topic = TopicStats {
        topic: "orders".to_owned(),
        id: "00000000000000a1".to_owned(),
        produced: 2000,
        partitions: vec![partition],
        unread: 0,
        groups: vec![group_stats()],
        schedules: Vec::new(),
        retention_holds: Vec::new(),
        shard: None,
    };
    StatsView {
        node: 0,
        shard: 0,
        epoch: 3,
        commit_index: 8123,
        quorum_state: 0,
        stale: false,
        groups_expired: 0,
        topics: vec![topic],
        links: Vec::new(),
        exchanges: Vec::new(),
        shards: Vec::new(),
    }
}

fn balance() -> BalanceView {
    let path = PathBalance {
        topic: "orders".to_owned(),
        group: "billing".to_owned(),
        produced: 2000,
        delivered: 1500,
        dropped: 0,
        dlq: 0,
        depth: 500,
        shard: None,
    };
    let without_group = vec![TopicWithoutGroup { topic: "audit".to_owned(), messages: 7 }];
    let (parent, child) = ("orders".to_owned(), "audit".to_owned());
    let link = LinkBalance { parent, child, attached: true, enqueued: 10, copied: 7, dropped: 0, lag: 3, due: 1 };
    BalanceView {
        commit_index: 8123,
        epoch: 3,
        paths: vec![path],
        links: vec![link],
        exchanges: Vec::new(),
        without_group,
        stale: false,
        shards: Vec::new(),
    }
}

fn trace() -> TraceView {
    let event = TraceEvent {
        time_ms: 1_700_000_000_123,
        commit_index: 17,
        path: "-".to_owned(),
        stage: "stored".to_owned(),
        delivery_id: None,
        attempt: None,
        member: None,
        cause: None,
        detail: "producer 9".to_owned(),
        counterpart: None,
    };
    TraceView {
        events: vec![event],
        message_id: None,
        due_at_ms: None,
        standing: vec![TraceStanding {
            path: "orders/billing".to_owned(),
            standing: "acked".to_owned(),
            waiting: None,
            due_at_ms: None,
        }],
    }
}

fn dead_letter(message: PeekedMessage) -> DeadLetterView {
    let info = DeadLetterInfo {
        origin: Origin { path: "orders/billing".to_owned(), partition: 1, sequence: 40 },
        attempts: 5,
        reason: "nacked".to_owned(),
        error: "no such \"customer\"".to_owned(),
        standing: "pending".to_owned(),
    };
    DeadLetterView { info, message }
}

/// A stored message from producer 7, whose producer sequence number equals `sequence`.
pub(crate) fn message(sequence: u64, key: &[u8], value: &[u8]) -> PeekedMessage {
    let mut bytes = BytesMut::new();
    let new = NewRecord {
        producer_id: ProducerId::new(7),
        producer_seq: ProducerSeq::new(sequence),
        key,
        has_headers: false,
        body: value,
    };
    write_record(&mut bytes, &new);
    PeekedMessage {
        partition: 1,
        sequence,
        published_at_ms: 1_700_000_000_999,
        commit_index: 17,
        epoch: 3,
        record: open_record(&bytes.freeze()).expect("what was written can be opened"),
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
        headers: Vec::new(),
    }
}

/// A test server on its own port.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    _runtime: tokio::runtime::Runtime,
}

impl Server {
    /// Serves a node until the server is dropped.
    pub(crate) fn of(node: FakeNode) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime can be made");
        let listener = runtime
            .block_on(tokio::net::TcpListener::bind(("127.0.0.1", 0)))
            .expect("the loopback address has a free port");
        let address = listener.local_addr().expect("a bound listener has an address");
        let queue = Arc::new(Queue::new(Arc::new(node.clone()), node.access.clone(), Limits::default()));
        let api = Api::new(queue, node, Options { max_wait_ms: 0, cross_site_guard: CrossSiteGuard::Standard });
        runtime.spawn(async move { axum::serve(listener, mortarmq_http::router(api, Listener::Admin)).await });
        Self { address, _runtime: runtime }
    }

    /// Sends a GET.
    pub(crate) fn get(&self, target: &str) -> HttpResponse {
        self.send("GET", target, "", b"")
    }

    /// Sends a request with a body and extra headers. Each header line must include its line ending.
    pub(crate) fn send(&self, method: &str, target: &str, headers: &str, body: &[u8]) -> HttpResponse {
        let url = format!("http://{}{target}", self.address);
        let mut request = ureq::http::Request::builder().method(method).uri(url).header("host", "broker:7190");
        for (name, value) in headers.lines().map(|line| line.split_once(": ").expect("a header line")) {
            request = request.header(name, value);
        }
        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None);
        let agent = config.timeout_global(Some(Duration::from_secs(30))).build().new_agent();
        let response = match body {
            [] if method != "POST" => agent.run(request.body(()).expect("a request")),
            _ => agent.run(request.body(body).expect("a request")),
        };
        let (head, mut body) = response.expect("the server responds").into_parts();
        let headers = head.headers.iter().map(|(name, value)| (name.to_string(), value.to_str().expect("text").into()));
        HttpResponse {
            status: head.status.as_u16(),
            headers: headers.collect(),
            body: body.read_to_string().expect("text"),
        }
    }
}

/// A parsed response.
#[derive(Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    /// Names in lower case.
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: String,
}

impl HttpResponse {
    /// A header's value, or nothing.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    /// Returns the body, asserting that it is one line of JSON of the declared length.
    pub(crate) fn line(&self) -> &str {
        assert_eq!(self.header("content-type"), "application/json", "{self:?}");
        assert_eq!(self.header("content-length"), self.body.len().to_string(), "{self:?}");
        let line = self.body.strip_suffix('\n').unwrap_or_else(|| panic!("no line end: {self:?}"));
        assert!(!line.contains('\n'), "more than one line: {self:?}");
        line
    }
}

fn defaults() -> DefaultsView {
    DefaultsView {
        sources: [].into(),
        defaults: [("partition_default_count".to_owned(), 4.into())].into_iter().collect(),
    }
}

/// A single-node cluster. The node is the leader if it is a voter.
fn cluster(id: u16, incarnation: u32, role: &'static str) -> ClusterView {
    let leads = role == "voter";
    let lag = leads.then_some(0);
    let member = NodeView {
        id,
        incarnation,
        role: role.to_owned(),
        leads,
        reached: leads,
        state: leads.then(|| "leading".to_owned()),
        lag_bytes: lag,
        lag_entries: lag,
        silent_ms: None,
    };
    ClusterView { changes: Vec::new(), members: vec![member], asking: Vec::new(), partitions: 6 }
}
