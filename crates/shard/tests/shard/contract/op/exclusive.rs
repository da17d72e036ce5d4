//! Operations on exclusive groups, and transactions.

use super::{HOT, NEWEST, Number, Op, Pick, Record, item, nth, pick_group, pick_topic, publish_run, records};
use crate::contract::model::Model;
use mortarmq_shard::command::{EndRevocation, Settle};
use mortarmq_shard::{BatchBuilder, Command, Setting, SettingsPatch, SettleKind, StartPolicy};
use mortarmq_types::{MemberId, Partition};
use mortarmq_util::Rng;

/// Acks and a publish in one command.
#[derive(Clone, Debug)]
pub(crate) struct TransactionOp {
    acks: Vec<Pick>,
    topic: u64,
    number: Number,
    records: Vec<Record>,
    /// How often the same command is sent.
    times: u64,
}

impl TransactionOp {
    pub(super) fn of(random: &mut Rng) -> Self {
        let ack = |random: &mut Rng| {
            if random.one_in(8) { Pick::Ever(random.next_u64()) } else { Pick::Live(random.next_u64()) }
        };
        let acks = (0..*random.pick(&[1, 1, 1, 2])).map(|_| ack(random)).collect();
        let number = *random.pick(&[
            Number::None,
            Number::None,
            Number::Next,
            Number::Next,
            Number::Next,
            Number::Back(0),
            Number::Ahead,
        ]);
        Self { acks, topic: random.below(1 << 20), number, records: records(random), times: random.between(1, 2) }
    }

    pub(super) fn add(&self, model: &Model, builder: &mut BatchBuilder, may_repeat: bool) {
        let group = pick_group(model, 0);
        let acks =
            Settle { group, items: self.acks.iter().map(|pick| item(model, group, *pick, &SettleKind::Ack)).collect() };
        let run =
            publish_run(model, (pick_topic(model, self.topic), Partition::ANY, 1), self.number, &self.records, true);
        (0..if may_repeat { self.times } else { 1 }).for_each(|_| builder.add_transaction(&acks, &run));
    }
}

impl Op {
    /// Messages are leased, and some of them are acked by transactions.
    pub(crate) fn transactions(seed: u64) -> Vec<Self> {
        let random = &mut Rng::new(seed);
        let deliver = Self::Deliver { member: 0, grant: HOT, messages: 20, range: 2 };
        [deliver].into_iter().chain((0..3).map(|_| Self::Transact(TransactionOp::of(random)))).collect()
    }

    /// Members join and leave an exclusive group while they hold leases. Each operation follows a pause, in milliseconds.
    pub(crate) fn exclusive_lifecycle(seed: u64) -> Vec<(u64, Self)> {
        let random = &mut Rng::new(seed);
        let values = vec![
            (Setting::LeaseMs, 1500),
            (Setting::RetryBackoffBaseMs, 0),
            (Setting::SessionMs, 1000),
            (Setting::Type, 1),
        ];
        let join = |member| Self::Join {
            topic: 0,
            group: 2,
            member,
            settings: SettingsPatch::of(values.clone()),
            start: StartPolicy::Earliest,
        };
        let more = Self::ChangeTopic { topic: 0, settings: SettingsPatch::default(), more: true };
        let mut ops = vec![(0, more), (0, join(1))];
        if random.coin() {
            let deliver = |range| Self::Deliver { member: EXCLUSIVE, grant: HOT, messages: 5, range };
            let publish = |to| Self::Publish {
                topic: 0,
                to: Partition::new(to),
                producer: 0,
                number: Number::None,
                records: records(random),
            };
            ops.extend([1, 2].map(publish).map(|op| (0, op)));
            ops.extend([deliver(13), deliver(14), join(2)].map(|op| (0, op)));
        }
        for _ in 0..12 {
            let member = EXCLUSIVE + 150 * random.below(4);
            let op = match random.below(10) {
                0..2 => join(random.between(1, 4)),
                2..7 => Self::Deliver { member, grant: HOT, messages: 5, range: random.between(12, 17) },
                7..9 => Self::EndRevocation { pick: random.next_u64() },
                _ => Self::EndMember { member, lost: random.coin() },
            };
            ops.push((*random.pick(&[0, 0, 0, 0, 999, 1000, 1500]), op));
        }
        ops
    }
}

/// Usually confirms a current revocation.
pub(super) fn end_revocation(model: &Model, pick: u64) -> Command {
    let group = pick_group(model, EXCLUSIVE);
    let owners = model.groups.get(&group).into_iter().flat_map(|group| group.owners.by_partition.values());
    let owner = nth(pick / 4, owners.filter(|owner| owner.ends_at.is_some() || pick.is_multiple_of(4)));
    let (member, ownership_epoch) = owner.map_or((MemberId::new(1), 1), |owner| (owner.member, owner.epoch));
    Command::EndRevocation(EndRevocation { group, member, ownership_epoch })
}

/// This number and the 600 after it pick the first exclusive group.
pub(super) const EXCLUSIVE: u64 = NEWEST - 1000;
