//! Operations on exchanges, and routes. Names and words are few, so that bindings overlap and form cycles.

use mortarmq_shard::exchange::{Binding, Destination, ExchangeDefinition, ExchangeSettings, ExchangeType, MatchMode};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{Command, ExchangeCommand, IdempotencyKey, NewRoute, RecordSizes, Route, Times};
use mortarmq_types::ProducerId;
use mortarmq_util::Rng;

use super::topic_name;
use crate::contract::model::Model;

pub(super) fn command(model: &Model, seed: u64) -> Command {
    let random = &mut Rng::new(seed);
    let name = exchange(random);
    let owner = random.one_in(8).then(|| "ada".to_owned());

    let command = match random.below(40) {
        0 => ExchangeCommand::Delete { name, owner, if_unused: random.coin() },
        1..6 => ExchangeCommand::Create(ExchangeDefinition {
            name,
            owner,
            settings: settings(random),
            ..Default::default()
        }),
        6..16 => ExchangeCommand::Bind { binding: binding(model, &name, random), source: name, owner },
        16 => ExchangeCommand::Unbind { binding: binding(model, &name, random), source: name, owner },
        17..19 if let Some((source, binding)) = random.choose(&Vec::from_iter(&model.routing.bindings)) => {
            ExchangeCommand::Unbind { source: source.clone(), binding: binding.clone(), owner }
        }
        19..24 => return route(model, "", random),
        _ => return route(model, &name, random),
    };
    Command::Exchange(command.into())
}

fn settings(random: &mut Rng) -> ExchangeSettings {
    use ExchangeType::{Direct, Fanout, Headers, Topic};

    ExchangeSettings {
        kind: *random.pick(&[Direct, Fanout, Topic, Topic, Headers]),
        alternate: random.one_in(3).then(|| exchange(random)),
        internal: random.one_in(12),
        auto_delete: random.one_in(3),
        delay_header: random.one_in(5).then(|| "g".to_owned()),
    }
}

fn binding(model: &Model, source: &str, random: &mut Rng) -> Binding {
    let destination =
        if random.one_in(4) { Destination::Exchange(exchange(random)) } else { Destination::Topic(topic(random)) };
    let mut binding = Binding::new(destination, &key(&["a", "b", "", "*", "#", "#"], random));

    let kind = model.routing.exchanges.get(source).map(|found| found.settings.kind);
    if kind == Some(ExchangeType::Headers) || random.one_in(20) {
        binding.header_match.mode = *random.pick(&[MatchMode::All, MatchMode::Any]);
        for name in &HEADERS[random.below(3) as usize..] {
            binding
                .header_match
                .headers
                .insert(name.to_string(), random.coin().then(|| random.pick(&VALUES).to_string()));
        }
    }
    binding
}

fn route(model: &Model, exchange: &str, random: &mut Rng) -> Command {
    let count = *random.pick(&[1, 1, 1, 3]);
    let words = ["a", "a", "a", "b", "b", "", "*", "#"];
    let keys: Vec<_> =
        (0..count).map(|_| if exchange.is_empty() { topic(random) } else { key(&words, random) }).collect();
    let keys: Vec<_> = keys.iter().map(String::as_bytes).collect();

    let producer_id = ProducerId::new(random.below(3));
    let unresolved = (producer_id.get() == 2).then(|| random.below(6) as u16);
    let last = model.last_route_number(if unresolved.is_some() { "" } else { exchange }, producer_id);
    let number = match random.below(10) {
        _ if producer_id == ProducerId::ZERO => 0,
        0 => last + 2,
        1..4 => last.saturating_sub(random.below(6)).max(1),
        _ => last + 1,
    };

    // A repeat usually has the same content.
    let body = body(&mut Rng::new(if number == 0 || random.one_in(8) { random.next_u64() } else { number }));
    let record = NewRecord { producer_id, producer_seq: number.into(), key: b"", has_headers: true, body: &body };
    let size = if random.one_in(12) { 41 } else { 10 };

    let route = NewRoute {
        priority: random.below(4) as u8,
        unresolved,
        times: Times { delay_ms: *random.pick(&[0, 0, 0, 0, 0, 500]), ttl_ms: *random.pick(&[0, 0, 1000, 2000]) },
        idempotency_key: random.one_in(6).then(|| IdempotencyKey::of(&random.below(3).to_be_bytes())),
        ..NewRoute::new(exchange, &keys, record, RecordSizes::of_value(size))
    };
    Command::Route(Route::new(&route).expect("the keys are short"))
}

/// A body with only headers.
fn body(random: &mut Rng) -> Vec<u8> {
    let count = random.below(3) as u8;
    let mut body = vec![0, 0, 0, count];
    for name in &HEADERS[..count.into()] {
        body.extend([1, *name as u8, 0, 3]);
        body.extend(random.pick(&VALUES).bytes());
    }

    body.extend([0; 4]);
    body
}

fn key(words: &[&str], random: &mut Rng) -> String {
    let words: Vec<_> = (0..random.below(5)).map(|_| *random.pick(words)).collect();
    words.join(".")
}

/// One name is also a topic's.
pub(super) fn exchange(random: &mut Rng) -> String {
    random.pick(&["events", "Events", "orders"]).to_string()
}

pub(super) fn topic(random: &mut Rng) -> String {
    topic_name(*random.pick(&[0, 0, 0, 2, 2, 2, 1, 4, 5, 6]))
}

const HEADERS: [char; 2] = ['g', 'h'];
const VALUES: [&str; 3] = ["300", "700", "-50"];
