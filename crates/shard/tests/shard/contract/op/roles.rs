//! Histories in which members of two connections use one temporary queue.

use mortarmq_shard::command::members::{MemberChange, MemberCommand, QueueAction, QueueCommand};
use mortarmq_shard::{
    Command, CreateQueue, DeleteIf, Departure, Grant, MemberTerms, Role, Setting, SettingsPatch, SettleKind, Take,
};
use mortarmq_types::{MemberId, Partition};
use mortarmq_util::Rng;

use super::{HOT, Number, Op, Pick, Record};
use crate::contract::model::Model;

impl Op {
    /// The next operation. Once the queue is deleted, that is its creation.
    pub(crate) fn with_roles(model: &Model, random: &mut Rng) -> Self {
        let name = "temporary".to_owned();
        let Some(topic) = model.topic_named(&name) else { return creation(name, random) };
        let on_queue = |action| Self::Fixed(Box::new(Command::Queue(QueueCommand { topic, action })));
        let secret_hash = random.below(2);
        let member = 150 * random.below(4);

        match random.below(32) {
            0..6 => {
                let role = *random.pick(&[Role::Consumer, Role::Consumer, Role::Sole, Role::Passive]);
                let terms = MemberTerms { role, lease_ms: *random.pick(&[0, 300]), is_exempt: random.coin() };
                of_member(MemberChange::Join(name, terms), random)
            }
            6 => of_member(MemberChange::Cancel(name), random),
            7..10 => {
                let departure = *random.pick(&[Departure::Release, Departure::Nack, Departure::Lost]);
                of_member(MemberChange::Leave(name, departure), random)
            }
            10 => Self::EndMember { member, lost: true },
            11 => creation(name, random),
            12..14 => on_queue(QueueAction::Expire),
            14 => {
                let conditions = DeleteIf { unused: random.coin(), empty: random.coin() };
                on_queue(*random.pick(&[
                    QueueAction::Touch,
                    QueueAction::Purge { secret_hash },
                    QueueAction::Delete { secret_hash, conditions },
                ]))
            }
            15 => Self::Take { group: 0, holder: 7, take: Take::default(), messages: 1, range: 2 },
            16..20 => Self::Publish {
                topic: 0,
                to: Partition::ANY,
                producer: 0,
                number: Number::None,
                records: vec![Record::default()],
            },
            20..23 => {
                let kind = if random.one_in(4) {
                    SettleKind::Ack
                } else {
                    SettleKind::Nack { delay_ms: 0, error: String::new() }
                };
                Self::Settle { group: 0, items: vec![(Pick::Live(random.below(9)), kind)] }
            }
            _ => {
                let pull = Grant::Pull { node_incarnation: 1, pull_id: model.commit_index, max_bytes: 0 };
                Self::Deliver { member, grant: *random.pick(&[HOT, HOT, pull]), messages: 2, range: 2 }
            }
        }
    }
}

fn creation(name: String, random: &mut Rng) -> Op {
    let mut settings = SettingsPatch::default();
    settings.add(Setting::Partitions, 1);
    settings.add(Setting::SingleActive, random.below(2));
    settings.add(Setting::AutoDelete, random.one_in(3).into());
    settings.add(Setting::DeleteIdleMs, *random.pick(&[0, 400]));

    let queue = SettingsPatch::default();
    let create =
        CreateQueue { name, settings, queue, omits_queue: false, owner: None, schema: None, link: None, profile: None };
    if random.coin() {
        of_member(MemberChange::Lock(Box::new(create)), random)
    } else {
        Op::Fixed(Box::new(Command::CreateQueue(create)))
    }
}

fn of_member(change: MemberChange, random: &mut Rng) -> Op {
    let id = 1 + random.below(4);
    Op::Fixed(Box::new(Command::Member(MemberCommand { member: MemberId::new(id), secret_hash: id % 2, change })))
}
