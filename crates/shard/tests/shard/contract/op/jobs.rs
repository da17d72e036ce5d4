//! Operations that cancel, reschedule or postpone one message.

use mortarmq_shard::{ChangeJob, Command, JobAction, SettleKind};
use mortarmq_types::{Partition, Seq};
use mortarmq_util::Rng;

use super::{NEWEST, Op, Pick, nth, pick_group};
use crate::contract::model::{Model, Stands};

/// A change to a message that `pick` selects, mostly an unsettled one.
#[derive(Clone, Debug)]
pub(crate) struct JobOp {
    group: u64,
    pick: u64,
    action: JobAction,
    request_id: u64,
}

impl Op {
    pub(crate) fn job(random: &mut Rng) -> Self {
        let other = random.below(1 << 20);
        let group = *random.pick(&[0, NEWEST, other]);
        let pick = random.below(1 << 20);
        let delay_ms = *random.pick(&[0, 0, 1, 300, 2000, 2_000_000_000]);

        let action = match random.below(4) {
            0 => return Self::Settle { group, items: vec![(Pick::Live(pick), SettleKind::Postpone { delay_ms })] },
            1 => JobAction::Cancel,
            _ => JobAction::Reschedule { delay_ms },
        };
        Self::Job(JobOp { group, pick, action, request_id: random.below(100) })
    }
}

impl JobOp {
    pub(super) fn command(&self, model: &Model) -> Command {
        let mut change = ChangeJob {
            topic: model.last_topic,
            group: "default".to_owned(),
            partition: Partition::new((self.pick % 3) as u16),
            seq: Seq::new(self.pick % 7),
            action: self.action,
            request_id: self.request_id,
        };
        let Some(group) = model.groups.get(&pick_group(model, self.group)) else { return Command::ChangeJob(change) };

        let mut unsettled = Vec::new();
        for (number, obligation) in group.partitions.iter().enumerate() {
            for (seq, open) in obligation.unsettled() {
                let is_rare =
                    open.source.is_some() || matches!(open.stands, Stands::Scheduled { .. } | Stands::Deferred);
                unsettled.extend(std::iter::repeat_n((number, seq), if is_rare { 5 } else { 1 }));
            }
        }

        change.topic = group.topic;
        if !self.pick.is_multiple_of(31) {
            change.group.clone_from(&group.name);
        }
        if !self.pick.is_multiple_of(10)
            && let Some((number, seq)) = nth(self.pick / 10, unsettled)
        {
            change.partition = Partition::from_index(number);
            change.seq = Seq::new(seq);
        }
        Command::ChangeJob(change)
    }
}
