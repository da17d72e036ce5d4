//! Transactions of any settles and several routes.

use mortarmq_shard::command::{Commit, Settle};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{BatchBuilder, Command, NewRoute, RecordSizes, Route};
use mortarmq_types::ProducerId;
use mortarmq_util::Rng;

use super::{HOT, Op, Pick, item, kind, pick_group, routing};
use crate::contract::model::Model;

impl Op {
    /// Messages are leased, and commits settle some of them.
    pub(crate) fn commits(random: &mut Rng) -> Vec<Self> {
        let deliver = Self::Deliver { member: 0, grant: HOT, messages: 20, range: 2 };
        vec![deliver, Self::Commit { seed: random.next_u64() }]
    }
}

/// Adds a commit, often twice. Its routes are anonymous, or have a producer stream of their own.
pub(super) fn add(model: &Model, seed: u64, builder: &mut BatchBuilder) {
    let random = &mut Rng::new(seed);
    let producer_id = ProducerId::new(if random.one_in(4) { 0 } else { seed });
    let settles = (0..random.below(3)).map(|_| settle(model, random)).collect();
    let routes = (1..random.between(1, 4)).map(|number| route(producer_id, number, random)).collect();

    let command = Command::Commit(Box::new(Commit { settles, routes }));
    for _ in 0..random.between(1, 2) {
        builder.add(&command);
    }
}

fn settle(model: &Model, random: &mut Rng) -> Settle {
    let group = pick_group(model, if random.coin() { 0 } else { random.below(1000) });
    let first = random.below(100);

    let mut items = Vec::new();
    for offset in 0..random.between(1, 3) {
        let pick = if random.one_in(12) { Pick::Ever(random.next_u64()) } else { Pick::Live(first + offset) };
        items.push(item(model, group, pick, &kind(random)));
    }
    Settle { group, items }
}

fn route(producer_id: ProducerId, number: u64, random: &mut Rng) -> Route {
    let exchange = if random.one_in(4) { routing::exchange(random) } else { String::new() };
    let key = routing::topic(random);
    let keys = [key.as_bytes()];
    let size = if random.one_in(12) { 41 } else { 10 };

    let producer_seq = if producer_id == ProducerId::ZERO { 0 } else { number }.into();
    let record = NewRecord { producer_id, producer_seq, key: b"", has_headers: true, body: &[0; 8] };
    let route =
        NewRoute { unresolved: Some(0), ..NewRoute::new(&exchange, &keys, record, RecordSizes::of_value(size)) };
    Route::new(&route).expect("the key is short")
}
