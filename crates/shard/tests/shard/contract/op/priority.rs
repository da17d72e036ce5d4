//! Operations that give an ordinary history priorities.

use mortarmq_shard::{Setting, SettingsPatch, StartPolicy};
use mortarmq_types::Partition;
use mortarmq_util::Rng;

use super::{Op, settings};

impl Op {
    /// Replaces the first topics with ones that have priorities.
    pub(crate) fn priority_beginning(random: &mut Rng) -> Vec<Self> {
        let mut ops = vec![Self::RaiseApplyVersion; 2];
        for name in [0, 2] {
            let mut settings = settings(random, true);
            add_priorities(&mut settings, random);
            ops.extend([Self::DeleteTopic { name }, Self::CreateTopic { name, settings }]);
        }

        for member in [1, 2] {
            ops.push(Self::Join {
                topic: 0,
                group: 0,
                member,
                settings: SettingsPatch::default(),
                start: StartPolicy::Earliest,
            });
        }
        ops
    }

    /// Gives priorities to most messages and to some new topics.
    pub(crate) fn prioritize(&mut self, random: &mut Rng) {
        if let Self::Publish { records, .. } = self {
            for record in records {
                record.partition =
                    random.pick(&[None, Some(0), Some(1), Some(1), Some(1), Some(2)]).map(Partition::new);
            }
        } else if let Self::CreateTopic { settings, .. } = self {
            match random.below(3) {
                0 => add_priorities(settings, random),
                1 => settings.add(Setting::MaxPriority, 1),
                _ => {}
            }
        }
    }
}

fn add_priorities(settings: &mut SettingsPatch, random: &mut Rng) {
    settings.values.retain(|(setting, _)| *setting != Setting::Partitions);
    settings.add(Setting::MaxPriority, *random.pick(&[1, 2, 2, 2]));
}
