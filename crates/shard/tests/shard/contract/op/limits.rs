//! Histories in which a group is paused and limited.

use mortarmq_shard::command::SetPaused;
use mortarmq_shard::{Command, Setting, SettingsPatch, Take};
use mortarmq_types::{Partition, TopicIncarnation};
use mortarmq_util::Rng;

use super::{HOT, Number, Op, Pick, kind, pick_group, records};
use crate::contract::model::Model;

impl Op {
    /// Limits the first group, and works on it. Each operation comes with the time that passes before it.
    pub(crate) fn limits_lifecycle(seed: u64) -> Vec<(u64, Self)> {
        let random = &mut Rng::new(seed);
        let resume = Self::SetPaused { group: 0, names_queue: false, is_paused: false };
        let start = [resume, Self::RaiseApplyVersion, Self::RaiseApplyVersion, change_limits(random)];
        let mut ops = Vec::from(start.map(|op| (0, op)));

        for _ in 0..30 {
            ops.push((*random.pick(&[0, 0, 0, 1, 299, 300]), work(random)));
        }
        ops
    }
}

/// Pauses or resumes a group, or the queue of its topic, which may not exist.
pub(super) fn set_paused(model: &Model, group: u64, names_queue: bool, is_paused: bool) -> Command {
    let group = model.groups.get(&pick_group(model, group));
    let group_name = match group {
        Some(group) if !names_queue => group.name.clone(),
        Some(_) | None => "default".to_owned(),
    };
    Command::SetPaused(SetPaused {
        topic: group.map_or(TopicIncarnation::ZERO, |group| group.topic),
        group: group_name,
        is_paused,
    })
}

fn work(random: &mut Rng) -> Op {
    match random.below(16) {
        0 => change_limits(random),
        1..3 => Op::SetPaused { group: 0, names_queue: random.one_in(4), is_paused: random.one_in(3) },
        3..6 => {
            Op::Publish { topic: 0, to: Partition::ANY, producer: 0, number: Number::None, records: records(random) }
        }
        6..9 => Op::Settle { group: 0, items: vec![(Pick::Live(random.below(9)), kind(random))] },
        9..12 => {
            let take = Take { lease_ms: random.one_in(3).then_some(0), ..Take::default() };
            Op::Take { group: 0, holder: random.between(5, 7), take, messages: 3, range: 2 }
        }
        _ => Op::Deliver { member: random.below(2), grant: HOT, messages: 5, range: 2 },
    }
}

fn change_limits(random: &mut Rng) -> Op {
    let values = vec![
        (Setting::RateLimit, *random.pick(&[0, 1, 4])),
        (Setting::RateIntervalMs, *random.pick(&[1, 300, 1000, 60_000])),
        (Setting::MaxLeases, *random.pick(&[0, 1, 3])),
    ];
    Op::ChangeGroup { group: 0, settings: SettingsPatch::of(values) }
}
