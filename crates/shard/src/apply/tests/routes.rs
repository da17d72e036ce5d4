//! The limits and formats of routing, which the contract model's small histories do not reach.

use bytes::BytesMut;
use mortarmq_types::{ProducerId, TopicIncarnation};
use std::assert_matches;

use super::{Bench, Shard, run, run_to};
use crate::command::{
    Batch, BatchBuilder, BatchTime, Command, CreateTopic, ExchangeCommand, NewRoute, PublishRun, PublishRunBuilder,
    RecordSizes, Route, Times,
};
use crate::exchange::{
    Binding, COPIES_MAX, Destination, EXCHANGES_MAX, ExchangeDefinition, ExchangeError, ExchangeId, ExchangeSettings,
    ExchangeType, MATCH_STEPS_MAX, MatchMode, OMITTED_HEADER, RouteCounters, RouteResult, Routed, header_digest,
};
use crate::record::NewRecord;
use crate::settings::{Defaults, Setting, SettingsPatch};
use crate::state::PRIORITIES_MAX;
use crate::{IdempotencyKey, Outcome, Refusal};

impl Bench {
    /// The exchange `x`, and the topics `a` and `b`.
    fn with_exchange(kind: ExchangeType, defaults: Defaults) -> Self {
        let mut bench = Self { shard: Shard::default(), time_ms: 0 };
        bench.run(&[Command::SetDefaults(defaults.into()), Command::RaiseApplyVersion { version: 3 }]);
        bench.run(&[exchange("x", kind), topic("a", &[]), topic("b", &[])]);
        bench
    }

    pub(super) fn at_version_4(mut self) -> Self {
        self.run(&[Command::RaiseApplyVersion { version: 4 }]);
        self
    }

    fn fanout(defaults: Defaults) -> Self {
        let mut bench = Self::with_exchange(ExchangeType::Fanout, defaults);
        bench.run(&[bind("a", ""), bind("b", "")]);
        bench
    }

    fn send_route(&mut self, route: NewRoute<'_>) -> Outcome {
        let mut applied = self.run(&[Command::Route(Route::new(&route).unwrap())]);
        let mut outcome = applied.outcomes.remove(0);
        // The model checks the names.
        if let Outcome::Routed(routed) = &mut outcome {
            routed.stored_in.clear();
        }

        let copies = match outcome {
            Outcome::Routed(Routed { result, deduplicated: false, .. }) => result.copies(),
            _ => 0,
        };
        assert_eq!(applied.effects.len(), copies as usize, "{outcome:?}");
        outcome
    }

    /// The number of targets of a key, and the steps that finding them takes.
    fn match_cost(&self, key: &str) -> (usize, u32) {
        let route = Route::new(&NewRoute { keys: &[key.as_bytes()], ..message(0, 0) }).unwrap();
        let mut steps = MATCH_STEPS_MAX;
        let targets = self.shard.state().route_targets(&route, &mut steps).unwrap();
        (targets.len(), MATCH_STEPS_MAX - steps)
    }
}

pub(super) fn exchange(name: &str, kind: ExchangeType) -> Command {
    let settings = ExchangeSettings { kind, ..Default::default() };
    let definition = ExchangeDefinition { name: name.into(), settings, ..Default::default() };
    Command::Exchange(ExchangeCommand::Create(definition).into())
}

pub(super) fn topic(name: &str, settings: &[(Setting, u64)]) -> Command {
    let mut settings = SettingsPatch::of(settings.to_vec());
    settings.add(Setting::Partitions, 1);
    Command::CreateTopic(CreateTopic { name: name.into(), settings })
}

pub(super) fn bind(topic: &str, key: &str) -> Command {
    bind_to(Binding::new(Destination::Topic(topic.into()), key))
}

fn bind_to(binding: Binding) -> Command {
    Command::Exchange(ExchangeCommand::Bind { source: "x".into(), binding, owner: None }.into())
}

fn message(producer: u64, number: u64) -> NewRoute<'static> {
    let producer_id = ProducerId::new(producer);
    let record = NewRecord { producer_id, producer_seq: number.into(), key: b"", has_headers: false, body: b"v" };
    NewRoute::new("x", &[b"k"], record, RecordSizes::of_value(1))
}

pub(super) fn keyed(key: u128) -> NewRoute<'static> {
    NewRoute { idempotency_key: Some(IdempotencyKey::new(key)), ..message(0, 0) }
}

const fn first(result: RouteResult) -> Outcome {
    Outcome::Routed(Routed::first(result))
}

const fn repeat(result: RouteResult) -> Outcome {
    Outcome::Routed(Routed::repeat(result))
}

fn too_large(what: &'static str, limit: u64) -> Outcome {
    Outcome::Refused(ExchangeError::TooLarge { what, limit }.into())
}

fn snapshot(shard: &Shard) -> BytesMut {
    let mut bytes = BytesMut::new();
    shard.snapshot().encode(&mut bytes);
    bytes
}

const BOTH: RouteResult = RouteResult::Stored { copies: 2 };

#[test]
fn p3_full_queue_uses_number_but_not_key() {
    let mut bench = Bench::fanout(Defaults::BUILD);
    bench.run(&[topic("small", &[(Setting::MaxReady, 1)]), bind("small", "")]);
    let full = RouteResult::QueueFull { topic: TopicIncarnation::new(3) };

    assert_eq!(bench.send_route(message(9, 1)), first(RouteResult::Stored { copies: 3 }));
    assert_eq!(bench.send_route(message(9, 2)), first(full));
    assert_eq!(bench.send_route(keyed(1)), first(full));

    bench.run(&[Command::DeleteTopic { name: "small".into() }]);
    bench.shard = Shard::from_snapshot(snapshot(&bench.shard).freeze()).unwrap();
    assert_eq!(bench.send_route(message(9, 2)), repeat(full));
    assert_eq!(bench.send_route(message(9, 3)), first(BOTH));
    assert_eq!(bench.send_route(keyed(1)), first(BOTH));

    let counters = RouteCounters { received: 5, routed: 3, unroutable: 0, rejected: 2, copies: 7, refused_copies: 0 };
    assert_eq!(bench.shard.state().route_counters(ExchangeId(3.into())), counters);
}

#[test]
fn p3_session_outlives_its_topic() {
    let mut bench = Bench::fanout(Defaults::BUILD);
    let named = |number| NewRoute { exchange: "", unresolved: Some(9), ..message(9, number) };
    let stored = RouteResult::Stored { copies: 1 };

    assert_eq!(bench.send_route(named(1)), first(RouteResult::Unroutable));
    bench.run(&[topic("k", &[])]);
    assert_eq!(bench.send_route(named(2)), first(stored));

    bench.run(&[Command::DeleteTopic { name: "k".into() }, topic("k", &[])]);
    assert_eq!(bench.send_route(named(1)), repeat(RouteResult::Unroutable));
    assert_eq!(bench.send_route(named(2)), repeat(stored));
    assert_eq!(bench.send_route(named(3)), first(stored));
}

#[test]
fn sessions_leave_little_state() {
    let mut bench = Bench::fanout(Defaults::BUILD);
    for producer in 1..=100 {
        bench.time_ms += 60_000;
        for number in 1..=5 {
            assert_eq!(bench.send_route(NewRoute { unresolved: Some(0), ..message(producer, number) }), first(BOTH));
        }
    }

    assert_eq!(bench.shard.state().entries(), 11, "one for each session of the last eleven minutes");
}

#[test]
fn full_shard_evicts_only_old_routes() {
    let mut bench = Bench::fanout(Defaults { state_entries_max: 2, ..Defaults::BUILD });
    assert_eq!(bench.send_route(message(1, 1)), first(BOTH));
    assert_eq!(bench.send_route(keyed(1)), first(BOTH));

    bench.time_ms = 59_999;
    assert_eq!(bench.send_route(message(2, 1)), Outcome::Refused(Refusal::ProducerQuota { limit: 2 }));
    assert_eq!(bench.send_route(keyed(2 << 32)), Outcome::Refused(Refusal::KeyQuota { limit: 2 }));
    assert_eq!(bench.send_route(keyed(1)), repeat(BOTH));

    bench.time_ms = 600_000;
    let delayed = NewRoute { times: Times { delay_ms: 5, ttl_ms: 0 }, ..message(0, 0) };
    assert_eq!(bench.send_route(delayed), Outcome::Refused(Refusal::DelayQuota { limit: 2 }));
    assert_eq!(bench.send_route(message(1, 1)), repeat(BOTH));

    bench.time_ms = 660_000;
    assert_eq!(bench.send_route(delayed), first(BOTH));
}

#[test]
fn full_schedule_refuses_all_copies() {
    let mut bench = Bench::fanout(Defaults { max_delayed_per_partition: 1, ..Defaults::BUILD });
    let delayed = NewRoute { times: Times { delay_ms: 5, ttl_ms: 0 }, ..message(0, 0) };
    bench.send_route(NewRoute { exchange: "", keys: &[b"b"], ..delayed });

    assert_eq!(bench.send_route(delayed), Outcome::Refused(Refusal::DelayedFull { partition: 0.into(), limit: 1 }));
}

#[test]
fn other_bindings_take_no_steps() {
    for (kind, suffix) in [(ExchangeType::Direct, "eu"), (ExchangeType::Topic, "*"), (ExchangeType::Topic, "#")] {
        let mut bench = Bench::with_exchange(kind, Defaults::BUILD);
        let bindings: Vec<_> = (0..1000).map(|index| bind("a", &format!("orders.{index}.{suffix}"))).collect();

        bench.run(&bindings[..10]);
        let (_, steps) = bench.match_cost("orders.7.eu");
        bench.run(&bindings[10..]);
        assert_eq!(bench.match_cost("orders.7.eu"), (1, steps), "{suffix}");
    }
}

#[test]
fn wildcards_take_bounded_steps() {
    let mut bench = Bench::with_exchange(ExchangeType::Topic, Defaults::BUILD);
    bench.run(&[bind("a", &["#"; 128].join(".")), bind("b", &("#.a.".repeat(63) + "b"))]);
    let key = ["a"; 128].join(".");

    let (targets, steps) = bench.match_cost(&key);
    assert_eq!(targets, 1);
    assert!(steps <= 128 * 128, "{steps} steps");

    let many_keys = NewRoute { keys: &[key.as_bytes(); 64], ..message(0, 0) };
    assert_eq!(bench.send_route(many_keys), too_large("matching steps", 65_536));
}

#[test]
#[ignore = "slow"]
fn copies_are_limited() {
    let mut bench = Bench::fanout(Defaults::BUILD);
    let sized = |bytes| NewRoute { sizes: RecordSizes { payload_bytes: bytes, value_bytes: 1 }, ..message(0, 0) };
    assert_eq!(bench.send_route(sized(128 << 20)), first(BOTH));
    assert_eq!(bench.send_route(sized((128 << 20) + 1)), too_large("bytes of copies", 256 << 20));

    let bound_topic = |index: usize| [topic(&index.to_string(), &[]), bind(&index.to_string(), "")];
    let mut commands = Vec::new();
    for indexes in [2..COPIES_MAX, 0..1] {
        commands.extend(indexes.flat_map(bound_topic));
        commands.push(Command::Route(Route::new(&message(0, 0)).unwrap()));
    }

    let outcomes = bench.run(&commands).outcomes;
    let stored_in = ["a", "b"].map(String::from).into_iter().chain((2..100).map(|index| index.to_string())).collect();
    assert!(
        outcomes
            .contains(&Outcome::Routed(Routed { stored_in, ..Routed::first(RouteResult::Stored { copies: 4096 }) }))
    );
    assert_eq!(outcomes.last(), Some(&too_large("copies", 4096)));
}

#[test]
fn p2_subscriber_refuses_only_its_own_copy() {
    let in_session = |number| NewRoute { unresolved: Some(9), ..message(9, number) };
    let named = |routed| Outcome::Routed(Routed { refused_by: vec!["full".into(), "tiny".into()], ..routed });
    let mut bench = Bench::fanout(Defaults::BUILD);
    bench.run(&[topic("full", &[(Setting::MaxReady, 0)]), bind("full", "")]);
    assert_eq!(bench.send_route(in_session(1)), first(RouteResult::QueueFull { topic: TopicIncarnation::new(3) }));

    let mut bench = bench.at_version_4();
    bench.run(&[topic("tiny", &[(Setting::MaxMessageBytes, 1)]), bind("tiny", "")]);
    let large = |route| NewRoute { sizes: RecordSizes::of_value(2), ..route };
    let partial = RouteResult::Partial { copies: 2, refused: 2 };
    assert_eq!(bench.send_route(large(in_session(2))), first(partial));
    assert_eq!(bench.send_route(large(NewRoute { is_partial: true, ..keyed(1) })), named(Routed::first(partial)));

    let cause = Box::new(Refusal::TooLarge { found: 2, limit: 1 });
    let atomic = Refusal::Targets { cause, topics: vec!["full".into(), "tiny".into()] };
    assert_eq!(bench.send_route(large(message(0, 0))), Outcome::Refused(atomic));

    bench.shard = Shard::from_snapshot(snapshot(&bench.shard).freeze()).unwrap();
    assert_eq!(bench.send_route(large(in_session(2))), repeat(partial));
    assert_eq!(bench.send_route(large(NewRoute { is_partial: true, ..keyed(1) })), repeat(partial));

    bench.run(&["a", "b"].map(|name| Command::DeleteTopic { name: name.into() }));
    assert_eq!(bench.send_route(large(in_session(3))), first(RouteResult::Partial { copies: 0, refused: 2 }));

    let counters = RouteCounters { received: 5, routed: 2, unroutable: 0, rejected: 3, copies: 4, refused_copies: 8 };
    assert_eq!(bench.shard.state().route_counters(ExchangeId(3.into())), counters);
}

#[test]
#[ignore = "slow"]
fn one_message_has_any_width() {
    let mut bench = Bench::fanout(Defaults::BUILD).at_version_4();
    let names: Vec<_> = (0..COPIES_MAX).map(|index| index.to_string()).collect();
    bench.run(&names.iter().flat_map(|name| [topic(name, &[]), bind(name, "")]).collect::<Vec<_>>());

    let large = NewRoute { sizes: RecordSizes::of_value(1 << 20), ..message(0, 0) };
    assert_eq!(bench.send_route(large), first(RouteResult::Stored { copies: 4098 }));
}

#[test]
#[ignore = "slow"]
fn many_keys_have_any_width() {
    let names: Vec<_> = (0..2000).map(|index| index.to_string()).collect();
    let keys: Vec<_> = names[..64].iter().map(String::as_bytes).collect();

    let mut bench = Bench::with_exchange(ExchangeType::Topic, Defaults::BUILD).at_version_4();
    bench.run(&names.iter().flat_map(|name| [topic(name, &[]), bind(name, "#")]).collect::<Vec<_>>());
    assert_eq!(
        bench.send_route(NewRoute { keys: &keys, ..message(0, 0) }),
        first(RouteResult::Stored { copies: 2000 })
    );

    let mut bench = Bench::with_exchange(ExchangeType::Direct, Defaults::BUILD).at_version_4();
    bench.run(&names.iter().map(|name| topic(name, &[])).collect::<Vec<_>>());
    for key in &names[..40] {
        bench.run(&names.iter().map(|name| bind(name, key)).collect::<Vec<_>>());
    }
    assert_eq!(
        bench.send_route(NewRoute { keys: &keys, ..message(0, 0) }),
        first(RouteResult::Stored { copies: 2000 })
    );
}

#[test]
fn no_accepted_patterns_fail_a_message() {
    let patterns: [fn(usize) -> String; 3] = [
        |index| format!("#{}", ".*".repeat(index + 1)),
        |index| (0..6).map(|bit| ["a.", "*."][index >> bit & 1]).collect::<String>() + "#.a",
        |index| format!("{}#.a.#", "*.".repeat(index)),
    ];
    // Equal words keep every pattern alive, and different ones must each be looked up.
    let equal = ["a"; 128].join(".").into_bytes();
    let different: Vec<_> = (0..122_u8).flat_map(|word| [b'.', 128 + word]).collect();
    let different = [&equal[..11], &different].concat();

    for pattern in patterns {
        let mut bench = Bench::with_exchange(ExchangeType::Topic, Defaults::BUILD).at_version_4();
        bench.run(&[bind("a", "#")]);
        let accepted =
            (0..).take_while(|index| !matches!(bench.outcome(bind("a", &pattern(*index))), Outcome::Refused(_)));
        assert!(accepted.count() > 5);

        for key in [&equal, &different] {
            let outcome = bench.send_route(NewRoute { keys: &[key.as_slice(); 64], ..message(0, 0) });
            assert_eq!(outcome, first(RouteResult::Stored { copies: 1 }), "{}", pattern(1));
        }
    }
}

#[test]
#[ignore = "slow"]
fn patterns_match_as_in_version_3() {
    let join = |words: &[&str], mut number: usize| {
        let mut text = Vec::new();
        while number > 0 {
            text.push(words[(number - 1) % words.len()]);
            number = (number - 1) / words.len();
        }
        text.join(".")
    };
    let short = (0..341).map(|number| join(&["a", "b", "", "*"], number));
    let long = [62, 63, 64, 127].map(|words| "b.".repeat(words) + "a");
    let keys: Vec<_> = short.chain(long).chain([".".repeat(255)]).collect();

    for pattern in (0..341).map(|number| join(&["a", "", "*", "#"], number)) {
        let mut bench = Bench::with_exchange(ExchangeType::Topic, Defaults::BUILD);
        bench.run(&[bind("a", &pattern), bind("b", "#.b.a")]);

        let targets = |bench: &Bench| keys.iter().map(|key| bench.match_cost(key).0).collect::<Vec<_>>();
        assert_eq!(targets(&bench), targets(&bench.at_version_4()), "{pattern}");
    }
}

#[test]
#[ignore = "slow"]
fn unused_priorities_leave_room_for_others() {
    let mut bench = Bench::fanout(Defaults::BUILD).at_version_4();
    let queue = |name: String, max_priority| {
        let settings = SettingsPatch::of(vec![(Setting::MaxPriority, max_priority), (Setting::MaxReadyBytes, 100)]);
        Command::CreateTopic(CreateTopic { name, settings })
    };

    let queues = (0..2000).map(|index| queue(index.to_string(), 255)).chain([queue("plain".into(), 0)]);
    let outcomes = bench.run(&queues.collect::<Vec<_>>()).outcomes;
    assert_eq!(outcomes.iter().position(|outcome| matches!(outcome, Outcome::Refused(_))), Some(PRIORITIES_MAX / 255));
    assert_matches!(outcomes[2000], Outcome::TopicDeclared { .. });

    bench.run(&[bind("0", "")]);
    bench.send_route(NewRoute { priority: 200, ..message(0, 0) });
    let bytes = snapshot(&bench.shard).freeze();
    assert!(bytes.len() < 4 << 20, "{} bytes", bytes.len());
    assert!(Shard::from_snapshot(bytes).unwrap().state() == bench.shard.state());
}

#[test]
fn omitted_header_matches_by_its_digest() {
    for (name, value, copies) in [("trace", "x", 2), ("trace", "y", 1), ("other", "x", 0)] {
        let mut bench = Bench::with_exchange(ExchangeType::Headers, Defaults::BUILD).at_version_4();
        for (topic, value) in [("a", None), ("b", Some("x".to_owned()))] {
            let mut binding = Binding::new(Destination::Topic(topic.into()), "");
            binding.header_match.headers.insert("trace".into(), value);
            bench.run(&[bind_to(binding)]);
        }

        let digests = [header_digest(b"z", b""), header_digest(name.as_bytes(), value.as_bytes())];
        let body = with_header(OMITTED_HEADER, digests.as_flattened());
        let record = NewRecord { has_headers: true, body: &body, ..message(0, 0).record };
        let expected = if copies == 0 { RouteResult::Unroutable } else { RouteResult::Stored { copies } };
        assert_eq!(bench.send_route(NewRoute { record, ..message(0, 0) }), first(expected));
    }
}

#[test]
fn fraction_of_a_delay_is_cut_off() {
    let mut bench = Bench::fanout(Defaults::BUILD);
    let settings =
        ExchangeSettings { kind: ExchangeType::Fanout, delay_header: Some("d".into()), ..Default::default() };
    let definition = ExchangeDefinition { name: "x".into(), settings, ..Default::default() };
    let delete = ExchangeCommand::Delete { name: "x".into(), owner: None, if_unused: false };
    bench.run(&[delete, ExchangeCommand::Create(definition)].map(|command| Command::Exchange(command.into())));
    bench.run(&[bind("a", "")]);

    let body = with_header("d", b"600.37");
    let record = NewRecord { has_headers: true, body: &body, ..message(0, 0).record };
    bench.send_route(NewRoute { record, ..message(0, 0) });
    assert_eq!(bench.shard.state().next_due(), None, "old log entries replay as they did");

    let mut bench = bench.at_version_4();
    bench.send_route(NewRoute { record, ..message(0, 0) });
    assert_eq!(bench.shard.state().next_due(), Some(600.into()));
}

/// The body of a record with one header, and neither key nor value.
fn with_header(name: &str, value: &[u8]) -> Vec<u8> {
    [&[0, 0, 0, 1, name.len() as u8], name.as_bytes(), &[0, value.len() as u8], value, &[0; 4]].concat()
}

#[test]
#[ignore = "slow"]
fn accepted_bindings_bound_the_steps() {
    let keys = [["a"; 128].join("."), (0..80).map(|word| word.to_string()).collect::<Vec<_>>().join(".")];
    let patterns: [fn(usize) -> String; 4] = [
        |index| (0..20).map(|bit| ["a.", "*."][index >> bit & 1]).collect::<String>() + "#",
        |index| format!("#.a.#.a.#.{index}"),
        |index| (0..10).fold("#".to_owned(), |key, bit| key + [".a", ".*"][index >> bit & 1]),
        |index| format!("{}#.a", "*.".repeat(index % 100)) + &".a".repeat(index / 100),
    ];

    for pattern in patterns {
        let mut bench = Bench::with_exchange(ExchangeType::Topic, Defaults::BUILD).at_version_4();
        let outcomes = bench.run(&(0..1000).map(|index| bind("a", &pattern(index))).collect::<Vec<_>>()).outcomes;
        assert_eq!(outcomes[0], Outcome::Exchange { existed: false });
        assert_eq!(outcomes[999], Outcome::Refused(ExchangeError::TooCostly { limit: 16_384 }.into()));

        for key in &keys {
            let (_, steps) = bench.match_cost(key);
            assert!(steps <= 16_384, "{steps} steps for {}", pattern(0));
        }
    }
}

#[test]
#[ignore = "slow"]
fn keys_of_one_shape_cost_as_much_as_one() {
    let mut bench = Bench::with_exchange(ExchangeType::Topic, Defaults::BUILD).at_version_4();
    let keys = (0..10_000).flat_map(|user| [format!("user.{user}.#"), format!("#.{user}.#")]);
    let outcomes = bench.run(&keys.map(|key| bind("a", &key)).collect::<Vec<_>>()).outcomes;
    assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Exchange { existed: false }));
}

#[test]
fn cost_adds_up_across_exchanges() {
    let mut bench = Bench::with_exchange(ExchangeType::Headers, Defaults::BUILD).at_version_4();
    let matching = |source: &str, key: usize| {
        let mut binding = Binding::new(Destination::Topic("a".into()), &key.to_string());
        binding.header_match.headers = (0..250).map(|index| (index.to_string(), None)).collect();
        Command::Exchange(ExchangeCommand::Bind { source: source.into(), binding, owner: None }.into())
    };
    bench.run(&[exchange("y", ExchangeType::Headers), bind_to(Binding::new(Destination::Exchange("y".into()), ""))]);

    let commands: Vec<_> = (0..40).flat_map(|key| [matching("x", key), matching("y", key)]).collect();
    bench.run(&commands);
    assert_eq!(bench.shard.state().catalog.exchanges.binding_count(), 1 + 16_384 / (7 * 250));
}

#[test]
fn cost_adds_up_through_alternates() {
    let mut bench = Bench::with_exchange(ExchangeType::Headers, Defaults::BUILD).at_version_4();
    let create = |name: &str, alternate: &str| {
        let settings =
            ExchangeSettings { kind: ExchangeType::Headers, alternate: Some(alternate.into()), ..Default::default() };
        Command::Exchange(
            ExchangeCommand::Create(ExchangeDefinition { name: name.into(), settings, ..Default::default() }).into(),
        )
    };
    let mut accepted = |source: &str, count: usize| {
        bench.run(&[create("one", "x"), create("other", "x"), create("third", "missing")]);
        let binds = (0..count).map(|key| {
            let mut binding = Binding::new(Destination::Topic("a".into()), &key.to_string());
            binding.header_match.headers = (0..250).map(|index| (index.to_string(), None)).collect();
            Command::Exchange(ExchangeCommand::Bind { source: source.into(), binding, owner: None }.into())
        });
        let outcomes = bench.run(&binds.collect::<Vec<_>>()).outcomes;
        outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Exchange { .. })).count()
    };

    let counts = ["one", "other", "third", "x"].map(|source| accepted(source, 7));
    assert_eq!(counts, [7, 7, 7, 2], "no message passes both `one` and `other`");
    assert_matches!(bench.run(&[create("missing", "one")]).outcomes[0], Outcome::Refused(_));
}

#[test]
fn binding_outlasts_all_but_its_last_variant() {
    let mut bench = Bench::with_exchange(ExchangeType::Fanout, Defaults::BUILD).at_version_4();
    let steps = [(1, true, 1), (2, true, 1), (2, true, 1), (3, false, 1), (2, false, 1), (1, false, 0)];

    for (variant, is_bound, expected) in steps {
        let binding = Binding::new(Destination::Topic("a".into()), "");
        let command = ExchangeCommand::Variant { source: "x".into(), binding, owner: None, variant, is_bound };
        bench.run(&[Command::Exchange(command.into())]);

        bench.shard = Shard::from_snapshot(snapshot(&bench.shard).freeze()).unwrap();
        assert_eq!(bench.shard.state().catalog.exchanges.binding_count(), expected, "{variant} {is_bound}");
    }

    let binding = Binding::new(Destination::Topic("a".into()), "");
    let bind = |variant| ExchangeCommand::Variant {
        source: "x".into(),
        binding: binding.clone(),
        owner: None,
        variant,
        is_bound: true,
    };
    let outcomes =
        bench.run(&(0..33).map(|variant| Command::Exchange(bind(variant).into())).collect::<Vec<_>>()).outcomes;
    assert_eq!(outcomes.iter().position(|outcome| matches!(outcome, Outcome::Refused(_))), Some(32));
}

#[test]
fn vhosts_that_differ_in_case_share_no_names() {
    let mut bench = Bench::with_exchange(ExchangeType::Fanout, Defaults::BUILD);
    let created = |bench: &mut Bench| {
        let outcomes = bench.run(&["@Shop:a", "@shop:a", "@shoP:a", "@Shop:A"].map(|name| topic(name, &[]))).outcomes;
        outcomes.iter().map(|outcome| matches!(outcome, Outcome::TopicDeclared { .. })).collect::<Vec<_>>()
    };
    assert_eq!(created(&mut bench), [true, false, false, false], "old log entries replay as they did");

    let mut bench = bench.at_version_4();
    assert_eq!(created(&mut bench), [true, true, true, false]);
    assert!(Shard::from_snapshot(snapshot(&bench.shard).freeze()).unwrap().state() == bench.shard.state());
}

#[test]
fn long_match_values_need_version_5() {
    let bind_values = |lengths: &[usize]| {
        let mut binding = Binding::new(Destination::Topic("a".into()), "");
        let values = lengths.iter().map(|length| Some("v".repeat(*length)));
        binding.header_match.headers = (0..).map(|index: u8| index.to_string()).zip(values).collect();
        bind_to(binding)
    };
    let too_long = |what, found, limit| Outcome::Refused(ExchangeError::TooLong { what, found, limit }.into());

    let mut bench = Bench::with_exchange(ExchangeType::Headers, Defaults::BUILD).at_version_4();
    let early = Outcome::Refused(Refusal::ApplyVersion { needed: 5, active: 4 });
    assert_eq!(bench.run(&[bind_values(&[256])]).outcomes, [early]);

    bench.run(&[Command::RaiseApplyVersion { version: 5 }]);
    let commands = [bind_values(&[65_000, 65_000]), bind_values(&[65_001]), bind_values(&[50_000; 3])];
    let expected = [
        Outcome::Exchange { existed: false },
        too_long("bytes in a match value", 65_001, 65_000),
        too_long("bytes in the values of a match", 150_000, 128 << 10),
    ];
    assert_eq!(bench.run(&commands).outcomes, expected);
}

#[test]
#[ignore = "slow"]
fn table_is_limited() {
    let mut bench = Bench::with_exchange(ExchangeType::Headers, Defaults::BUILD);
    let mut large = Binding::new(Destination::Topic("a".into()), "");
    large.header_match.headers = (0..255).map(|index| (format!("{index:255}"), Some("v".repeat(255)))).collect();

    let mut commands = vec![bind("a", &"k".repeat(255)), bind("a", &"k".repeat(256))];
    commands.extend((0..236).map(|key| bind_to(Binding { key: key.to_string(), ..large.clone() })));
    commands.extend((0..EXCHANGES_MAX).map(|name| exchange(&name.to_string(), ExchangeType::Direct)));

    let mut outcomes = bench.run(&commands).outcomes;
    outcomes.retain(|outcome| *outcome != Outcome::Exchange { existed: false });
    let refusals = [
        ExchangeError::TooLong { what: "bytes in a binding key", found: 256, limit: 255 }.into(),
        Refusal::CatalogQuota { what: "bytes of bindings and exchanges", limit: 32 << 20 },
        Refusal::CatalogQuota { what: "exchanges", limit: 16_384 },
    ];
    assert_eq!(outcomes, refusals.map(Outcome::Refused));
}

#[test]
fn run_holds_only_valid_routes() {
    let mut builder = PublishRunBuilder::default();
    assert!(builder.add_route(&NewRoute { keys: &[&[0; 256]], ..message(9, 1) }).is_err());
    assert!(builder.add_route(&NewRoute { keys: &[&b"k"[..]; 65], ..message(9, 1) }).is_err());
    builder.add_route(&NewRoute { keys: &[b"a", b"b"], schema_versions: &[0, 7], ..message(9, 1) }).unwrap();

    let routes = builder.take().unwrap();
    assert_eq!(routes.check(), Ok(true));
    assert_eq!(routes.routes().map(|route| route.schema_version("b")).collect::<Vec<_>>(), [7]);

    // Admission would take this run for publishes, and not check the apply version.
    let publish = run_to(TopicIncarnation::ZERO, 1..2, b"", b"v").take().unwrap();
    let mixed = PublishRun { count: 2, commands: [publish.commands, routes.commands].concat().into(), ..routes };
    assert!(mixed.check().is_err());
}

#[test]
fn golden_commands() {
    let settings = ExchangeSettings {
        kind: ExchangeType::Headers,
        alternate: Some("y".into()),
        internal: true,
        auto_delete: false,
        delay_header: Some("d".into()),
    };
    let attributes = [("n".into(), "v".into())].into();
    let create = ExchangeCommand::Create(ExchangeDefinition { name: "x".into(), owner: None, settings, attributes });
    let delete = ExchangeCommand::Delete { name: "x".into(), owner: Some("o".into()), if_unused: true };

    let mut binding = Binding::new(Destination::Exchange("y".into()), "");
    binding.header_match.mode = MatchMode::Any;
    binding.header_match.headers = [("g".into(), None), ("h".into(), Some("v".into()))].into();
    let unbind = ExchangeCommand::Unbind { source: "x".into(), binding, owner: None };

    // The record follows as in a publish, after its length, kind, topic, partition and producer.
    let route = NewRoute {
        schema_versions: &[7],
        priority: 5,
        unresolved: Some(3),
        unrelated: 2,
        sizes: RecordSizes::of_value(10),
        ..message(9, 1)
    };
    let publish = run(1..2, b"", b"v").take().unwrap().commands;
    let route_bytes = [b"\x34\x01x\x01\x01k\0\0\0\x07\x05\0\0\0\0\0\0\0\x09\x01\0\x03\0\x02", &publish[23..]].concat();

    let cases: [(_, &[u8]); 5] = [
        (Command::Exchange(create.into()), b"\x33\0\0\x01x\0\x03\x01\0\x01y\x01\0\x01\0\x01d\0\x01\0\x01n\0\x01v"),
        (Command::Exchange(delete.into()), b"\x33\x01\0\x01x\x01\0\x01o\x01"),
        (bind("a", "k"), b"\x33\x02\0\x01x\0\0\x01a\0\x01k\0\0\0\0"),
        (Command::Exchange(unbind.into()), b"\x33\x03\0\x01x\x01\0\x01y\0\0\x01\0\x02\0\x01g\0\0\x01h\x01\0\x01v\0"),
        (Command::Route(Route::new(&route).unwrap()), &route_bytes),
    ];
    for (command, golden) in cases {
        let mut builder = BatchBuilder::default();
        let header_bytes = builder.len();
        builder.add(&command);
        let batch = builder.close(BatchTime::default());
        assert_eq!(&batch[header_bytes + 4..], golden);

        let decode = |end: usize| {
            let bytes = [&batch[..header_bytes], &(end as u32).to_be_bytes(), &golden[..end]].concat();
            Batch::open(bytes.into()).unwrap().next_command()
        };
        assert_eq!(decode(golden.len()), Ok(Some(command)));
        assert!((0..golden.len()).all(|end| decode(end).is_err()));
    }
}

#[test]
fn p11_golden_section_is_validated() {
    let mut bench = Bench::with_exchange(ExchangeType::Topic, Defaults::BUILD);
    bench.run(&[bind("a", "*")]);
    bench.send_route(keyed(9));

    let numbers = |numbers: &[u64]| numbers.iter().flat_map(|number| number.to_be_bytes()).collect::<Vec<_>>();
    let golden: [&[u8]; 7] = [
        b"\x14\0\0\0\0\0\0\0\0\0\0",
        &numbers(&[201, 1, 3, 0, 11]),
        b"\0\x01x\0\x02\0\0\0\0\0\0",
        &numbers(&[1, 10]),
        b"\0\0\x01a\0\x01*\0\0\0",
        &numbers(&[1, 3, 1, 0, 0, 1, 0, 0, 0, 0, 1, 0, 9]),
        b"\0\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\0\0\0",
    ];
    let golden = golden.concat();
    let bytes = snapshot(&bench.shard);
    let start = bytes.windows(golden.len()).position(|section| section == golden).expect("the section's bytes");
    let end = start + golden.len();

    // With a matching checksum, a changed section is either refused or safe to use.
    for bit in start * 8..end * 8 {
        let mut changed = bytes.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        let checksum = crc32c::crc32c(&changed[start..end]);
        changed[end..end + 4].copy_from_slice(&checksum.to_be_bytes());

        if let Ok(shard) = Shard::from_snapshot(changed.freeze()) {
            Bench { shard, time_ms: 0 }.send_route(keyed(9));
        }
    }
}
