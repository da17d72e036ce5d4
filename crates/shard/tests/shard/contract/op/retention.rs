//! Histories in which weeks pass, so that default retention and long delays matter.

use mortarmq_shard::{DefaultKey, SeekTarget, Setting, SettingsPatch, SettleKind, StartPolicy, Take, Times};
use mortarmq_types::Partition;
use mortarmq_util::Rng;

use super::{NEWEST, Number, Op, Pick, Record};

const WEEK_MS: u64 = 604_800_000;
const PARCELS: u64 = 2;

impl Op {
    /// Creates a topic, and trims it between steps of work. Each operation comes with the time that passes before it.
    pub(crate) fn retention_lifecycle(seed: u64) -> Vec<(u64, Self)> {
        let random = &mut Rng::new(seed);
        let mut settings = SettingsPatch::of(vec![(Setting::Partitions, 1)]);
        match random.below(6) {
            0 => settings.add(Setting::RetentionMs, WEEK_MS),
            1 => settings.add(Setting::KeepSettled, 0),
            2 => settings.add(Setting::TtlMs, 2 * WEEK_MS),
            _ => {}
        }

        let expire = |ms| Self::ChangeDefaults { values: vec![(DefaultKey::Setting(Setting::ExpireIdleMs), ms)] };
        let start = [
            Self::RaiseApplyVersion,
            Self::DeleteTopic { name: PARCELS },
            expire(*random.pick(&[0, 0, 1000])),
            Self::CreateTopic { name: PARCELS, settings },
            expire(0),
            create_group(0),
            publish(random),
        ];
        let mut ops = Vec::from(start.map(|op| (0, op)));

        for _ in 0..6 {
            ops.extend(work(random).into_iter().map(|op| (0, op)));
            let trim = Self::Trim { topic: NEWEST, partition: Partition::ZERO, below: u64::MAX };
            ops.push((*random.pick(&[0, 1, WEEK_MS - 1, WEEK_MS]), trim));
        }
        ops
    }
}

fn work(random: &mut Rng) -> Vec<Op> {
    let group = NEWEST;
    let take = Op::Take { group, holder: 7, take: Take::default(), messages: 2, range: 2 };
    let settle = |kind| Op::Settle { group, items: vec![(Pick::Live(0), kind)] };

    match random.below(12) {
        0 => vec![Op::Purge { group }],
        1 => vec![Op::Seek { group, target: SeekTarget::Earliest }],
        2 => vec![Op::DeleteGroup { group }],
        3 => vec![create_group(1)],
        4 => vec![take, settle(SettleKind::DeadLetter { error: String::new() })],
        5 | 6 => vec![publish(random)],
        _ => vec![take, settle(SettleKind::Ack)],
    }
}

fn create_group(group: u64) -> Op {
    Op::CreateGroup { topic: NEWEST, group, settings: SettingsPatch::default(), start: StartPolicy::Earliest }
}

fn publish(random: &mut Rng) -> Op {
    let record = |_| {
        let times =
            Times { delay_ms: *random.pick(&[0, 0, WEEK_MS, 9 * WEEK_MS]), ttl_ms: *random.pick(&[0, 0, 1000]) };
        Record { size: 2, times, ..Record::default() }
    };
    Op::Publish {
        topic: NEWEST,
        to: Partition::ZERO,
        producer: 0,
        number: Number::None,
        records: (0..3).map(record).collect(),
    }
}
