//! Placement is invisible: one random history of calls gives the same results on one shard as on three whose families keep moving.

use std::collections::BTreeMap;

use mortarmq_node::{
    AdminOperation, Call, CallResponse, CatalogChange, Failure, GroupName, Outcome, Query, QueryResponse, Receive,
};
use mortarmq_shard::exchange::{Binding, Destination, ExchangeDefinition, ExchangeSettings, ExchangeType};
use mortarmq_shard::idempotency::IdempotencyKey;
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{
    ExchangeCommand, LeaseStyle, NewRoute, PublishExtras, PublishRunBuilder, RecordSizes, SettleKind, Times,
};
use mortarmq_sim::fleet::{Fleet, MoveStage};
use mortarmq_types::{Mutant, Partition, TopicIncarnation};
use mortarmq_util::Rng;
use mortarmq_util::testing::Sample;

use super::routes::change;
use super::shards::{assert_catches, five_nodes};

const TOPICS: [&str; 5] = ["a", "b", "c", "d", "e"];
const EXCHANGES: [&str; 3] = ["x", "y", "z"];

#[test]
fn clients_cannot_tell_where_their_topics_are() {
    let first = std::env::var("MORTARMQ_SEED").map_or(1, |seed| seed.parse().unwrap());
    Sample::one_in(10).of(first..first + 40).for_each(compare);
}

#[test]
fn moved_topic_that_seems_deleted_is_noticed() {
    assert_catches(Mutant::MovedMeansGone, || (1..=3).for_each(compare), "differs");
}

#[test]
fn dead_letters_wait_for_a_target_in_another_shard() {
    // The second queue sends each dead letter to the topic that its routing key names.
    for exchange in ["x", ""] {
        let mut client = Client::new(1, 3);
        client.create("a", Some(exchange));
        client.declare("y", None);
        client.bind("y", "a");
        let id = client.fleet.begin_move(0, client.topics["a"], 2);
        client.fleet.finish_move(id);

        (0..10).for_each(|_| client.route("y", "b", None));
        client.receive("a", 10);
        client.create("b", None);
        client.declare("x", None);
        client.bind("x", "b");
        let [source, target] = ["a", "b"].map(|name| client.fleet.table().topic(name).unwrap().shard.get());
        assert!(source == 2 && (target != 2 || exchange == "x"), "the topics are in shards {source} and {target}");

        (0..10).for_each(|_| client.settle(0, SettleKind::DeadLetter { error: String::new() }));
        client.receive("b", 20);
        assert_eq!(client.leases.len(), 10, "{:#?}", client.results);
    }
}

fn compare(seed: u64) {
    let [one, several] = [1, 3].map(|shards| {
        let mut client = Client::new(seed, shards);
        let mut rng = Rng::new(seed);
        for _ in 0..150 {
            client.maybe_move();
            client.take_step(&mut rng);
        }

        client.count();
        TOPICS.iter().for_each(|topic| client.receive(topic, 1000));
        assert!(shards == 1 || client.fleet.table().moves().len() > 5, "too few moves");
        client.results
    });

    let first = one.iter().zip(&several).position(|(one, several)| one != several);
    assert!(
        first.is_none(),
        "seed {seed} differs: {:#?} {:#?}",
        first.map(|at| &one[..=at]),
        first.map(|at| &several[at])
    );
}

/// Makes one call at a time, and records each result without its timing, ids and positions.
struct Client {
    fleet: Fleet,
    /// Chooses the nodes and the moves, which take no part in the history.
    placement: Rng,
    topics: BTreeMap<&'static str, TopicIncarnation>,
    leases: Vec<(GroupName, mortarmq_node::Receipt)>,
    results: Vec<String>,
}

impl Client {
    fn new(seed: u64, shards: usize) -> Self {
        let mut fleet = five_nodes(seed);
        for nodes in [[2, 3, 4], [0, 1, 4]].iter().take(shards - 1) {
            fleet.add_shard(nodes);
        }
        Self { fleet, placement: Rng::new(!seed), topics: BTreeMap::new(), leases: Vec::new(), results: Vec::new() }
    }

    /// Begins a move, which then runs beside the next calls. Often, the next call comes before the hosts know of the pause.
    fn maybe_move(&mut self) {
        let shards = self.fleet.shards().len() as u64;
        if let Some(&topic) = self.topics.get(self.placement.pick(&TOPICS)).filter(|_| self.placement.one_in(3)) {
            let id = self.fleet.begin_move(0, topic, self.placement.below(shards) as usize);
            if self.placement.coin() {
                self.fleet.run_to_stage(100, id, MoveStage::Exported);
            } else {
                self.fleet.run_for(self.placement.below(20));
            }
        }
    }

    fn take_step(&mut self, rng: &mut Rng) {
        let (topic, other) = (*rng.pick(&TOPICS), *rng.pick(&TOPICS));
        let (exchange, other_exchange) = (*rng.pick(&EXCHANGES), *rng.pick(&EXCHANGES));
        let key = rng.coin().then(|| rng.below(6));
        let error = String::new();

        match rng.below(40) {
            0..5 => self.create(topic, *rng.pick(&[None, Some(exchange), Some(exchange), Some("")])),
            5 => {
                self.change(format!("delete {topic}"), Call::Admin(AdminOperation::DeleteTopic { name: topic.into() }))
            }
            6 | 7 => self.declare(exchange, (rng.coin() && other_exchange != exchange).then_some(other_exchange)),
            8 | 9 => self.bind(exchange, topic),
            10 => {
                let deletion = ExchangeCommand::Delete { name: exchange.into(), owner: None, if_unused: false };
                self.change(format!("delete {exchange}"), change(deletion));
            }
            11..19 => self.publish(topic, key, *rng.pick(&[0, 0, 0, 86_400_000])),
            19..23 => self.route(exchange, other, key),
            23 | 24 => self.route("", other, None),
            25..31 => self.receive(topic, rng.range(1, 3) as u32),
            31..39 => {
                let kinds = [SettleKind::Ack, SettleKind::Nack { delay_ms: 0, error: error.clone() }];
                let kind = if rng.coin() { SettleKind::DeadLetter { error } } else { rng.pick(&kinds).clone() };
                self.settle(rng.below(100) as usize, kind);
            }
            _ => self.count(),
        }
    }

    /// Repeats a call after a temporary refusal, as every client does.
    fn ask(&mut self, call: &Call) -> Result<CallResponse, Failure> {
        for _ in 0..100 {
            match self.fleet.ask(self.placement.below(5) as usize, call.clone()) {
                Err(failure) if failure.is_temporary() && failure.outcome == Outcome::Refused => self.fleet.run_for(20),
                result => return result,
            }
        }
        panic!("{call:?} is refused for good");
    }

    fn record(&mut self, what: String, call: &Call, describe: impl FnOnce(&mut Self, CallResponse) -> String) {
        let result = self.ask(call).map(|response| describe(self, response));
        self.results.push(format!("{what}: {:?}", result.map_err(|failure| (failure.code, failure.outcome))));
    }

    fn change(&mut self, what: String, call: Call) {
        self.record(what, &call, |_, _| String::new());
    }

    fn create(&mut self, name: &'static str, dead_letter_exchange: Option<&str>) {
        let mut call = Fleet::creation(name);
        let Call::Admin(AdminOperation::Catalog(CatalogChange::CreateTopic { settings, .. })) = &mut call else {
            return;
        };
        let numbers = [("partitions", 1), ("lease_ms", 3_600_000), ("retry_backoff_base_ms", 0)];
        settings.extend(numbers.map(|(key, value)| (key.to_owned(), value.into())));
        settings.extend(dead_letter_exchange.map(|name| ("dead_letter_exchange".to_owned(), name.into())));

        self.record(format!("create {name} {dead_letter_exchange:?}"), &call, |client, response| {
            let CallResponse::Query(response) = response else { panic!("{response:?}") };
            let QueryResponse::Topic(view) = *response else { panic!("{response:?}") };
            client.topics.insert(name, u64::from_str_radix(&view.summary.id, 16).unwrap().into());
            String::new()
        });
    }

    fn declare(&mut self, name: &str, alternate: Option<&str>) {
        let settings =
            ExchangeSettings { kind: ExchangeType::Fanout, alternate: alternate.map(Into::into), ..Default::default() };
        let definition = ExchangeDefinition { name: name.into(), settings, ..ExchangeDefinition::default() };
        self.change(format!("declare {name} {alternate:?}"), change(ExchangeCommand::Create(definition)));
    }

    fn bind(&mut self, exchange: &str, topic: &str) {
        let binding = Binding::new(Destination::Topic(topic.into()), "");
        let command = ExchangeCommand::Bind { source: exchange.into(), binding, owner: None };
        self.change(format!("bind {exchange} {topic}"), change(command));
    }

    /// The body of the next message: its routing key as a header, and a value that no other has.
    fn body(&self, routing_key: &str) -> (Vec<u8>, RecordSizes) {
        let value = format!("<{}>", self.results.len());
        let headers = [(mortarmq_shard::exchange::ROUTING_KEY_HEADER.as_bytes(), routing_key.as_bytes())];
        let mut body = bytes::BytesMut::new();
        mortarmq_wire::write_body(&mut body, b"", Some(&headers[..]), value.as_bytes()).unwrap();

        let payload_bytes = mortarmq_wire::RecordBody::parse(&body, true).unwrap().0.payload_len() as u32;
        (body.to_vec(), RecordSizes { payload_bytes, value_bytes: value.len() as u32 })
    }

    fn publish(&mut self, name: &str, key: Option<u64>, delay_ms: u64) {
        let Some(&topic) = self.topics.get(name) else { return };
        let (body, sizes) = self.body(name);
        let times = Times { delay_ms, ttl_ms: 0 };
        let extras = PublishExtras { times, idempotency_key: key.map(idempotency_key), ..PublishExtras::default() };

        let mut run = PublishRunBuilder::default();
        run.add_asked(topic, Partition::ANY, sizes, &record(&body), extras);
        self.record(format!("publish {name} {key:?}"), &Call::Publish(run.take().unwrap()), |_, response| {
            let CallResponse::Published(stored) = response else { panic!("{response:?}") };
            format!("{} {}", stored[0].seq, stored[0].deduplicated)
        });
    }

    fn route(&mut self, exchange: &str, routing_key: &str, key: Option<u64>) {
        let (body, sizes) = self.body(routing_key);
        let keys = [routing_key.as_bytes()];
        let route = NewRoute::new(exchange, &keys, record(&body), sizes);

        let mut run = PublishRunBuilder::default();
        run.add_route(&NewRoute { idempotency_key: key.map(idempotency_key), ..route }).unwrap();
        let what = format!("route {exchange} {routing_key} {key:?}");
        self.record(what, &Call::Publish(run.take().unwrap()), |_, response| format!("{response:?}"));
    }

    /// Receives singly, because the size of a batch depends on what the leader has cached.
    fn receive(&mut self, name: &str, max_messages: u32) {
        for _ in 0..max_messages {
            let held = self.leases.len();
            self.receive_one(name);
            if self.leases.len() == held {
                return;
            }
        }
    }

    fn receive_one(&mut self, name: &str) {
        let Some(&topic) = self.topics.get(name) else { return };
        let receive = Receive {
            group: GroupName { topic, name: "default".to_owned() },
            holder: (self.results.len() as u64 + 1).into(),
            max_messages: 1,
            max_bytes: 0,
            wait_ms: 0,
            lease_ms: None,
            partition: None,
            keeps_order: false,
            style: LeaseStyle::Plain,
            worker: None,
            among: Vec::new(),
            is_one_group: false,
        };

        self.record(format!("receive {name}"), &Call::Receive(receive), |client, response| {
            let CallResponse::Received(received) = response else { panic!("{response:?}") };
            let mut seen = Vec::new();
            for message in &received.messages {
                client.leases.push((received.group.clone(), received.group.receipt(message)));
                let body = message.record.body().to_vec();
                let value = String::from_utf8_lossy(body.rsplit(|byte| *byte == b'<').next().unwrap()).into_owned();
                seen.push((message.seq.get(), message.attempt.get(), value));
            }
            format!("{seen:?}")
        });
    }

    /// Settles one of the leases, and waits until its dead letter has been forwarded or passed.
    fn settle(&mut self, number: usize, kind: SettleKind) {
        let Some(index) = number.checked_rem(self.leases.len()) else { return };
        let (group, receipt) = self.leases.remove(index);
        let what = format!("settle {index} {kind:?}");
        self.record(what, &Call::Settle { group, items: vec![(receipt, kind)], renewer: None }, |_, response| {
            format!("{response:?}")
        });

        self.fleet.expect_within(20_000, |fleet| {
            fleet.shards().iter().all(|shard| {
                let state = shard.leader().map(|leader| shard.node(leader).shard().state());
                state.is_some_and(|state| state.forwarding.is_empty() && state.moves.is_empty())
            })
        });
    }

    fn count(&mut self) {
        self.record("balance".to_owned(), &Call::Query(Query::Balance { topic: None }), |_, response| {
            let CallResponse::Query(response) = response else { panic!("{response:?}") };
            let QueryResponse::Balance(mut view) = *response else { panic!("{response:?}") };

            view.paths.iter_mut().for_each(|path| path.shard = None);
            view.paths.sort_by(|one, other| one.topic.cmp(&other.topic));
            format!("{:?}", view.paths)
        });
    }
}

fn record(body: &[u8]) -> NewRecord<'_> {
    NewRecord { producer_id: 0.into(), producer_seq: 0.into(), key: b"", has_headers: true, body }
}

fn idempotency_key(number: u64) -> IdempotencyKey {
    IdempotencyKey::of(&number.to_be_bytes())
}
