//! Operations on a group that holds packed messages.

use mortarmq_shard::{Setting, SettingsPatch, SettleKind};
use mortarmq_types::Partition;
use mortarmq_util::Rng;

use super::{HOT, Number, Op, Pick, Record, kind, target};

impl Op {
    /// Queues more messages of one key than the first group keeps as entries, then acts on that group.
    pub(crate) fn on_packed_messages(random: &mut Rng) -> Vec<Self> {
        // These limits allow one to three entries per key.
        let limit = (Setting::MaxPassedOver, *random.pick(&[64, 130, 200]));
        let settings = SettingsPatch::of(vec![(Setting::Order, 1), limit]);
        let records = vec![Record { key: b"a", size: 2, ..Record::default() }; 6];
        let mut ops = vec![
            Self::ChangeGroup { group: 0, settings },
            Self::Publish { topic: 0, to: Partition::ZERO, producer: 1, number: Number::None, records },
            Self::Deliver { member: 0, grant: HOT, messages: 1, range: 2 },
            Self::Deliver { member: 0, grant: HOT, messages: 20, range: 2 },
        ];

        match random.below(8) {
            0 => ops.push(Self::Purge { group: 0 }),
            1 | 2 => ops.push(Self::Seek { group: 0, target: target(random) }),
            3 => ops.push(Self::ChangeGroup { group: 0, settings: SettingsPatch::of(vec![(Setting::Order, 0)]) }),
            4 => ops.extend((0..4).map(|_| Self::job(random))),
            5 => ops.push(Self::Settle { group: 0, items: vec![(Pick::FirstOfKey(0), SettleKind::Ack)] }),
            6 => ops.push(Self::Settle { group: 0, items: vec![(Pick::Live(random.below(9)), kind(random))] }),
            _ => {
                let settings = SettingsPatch::of(vec![(Setting::RetentionBytes, 60)]);
                ops.push(Self::ChangeTopic { topic: 0, settings, more: false });
                ops.push(Self::Trim { topic: 0, partition: Partition::ZERO, below: u64::MAX });
            }
        }
        ops
    }
}
