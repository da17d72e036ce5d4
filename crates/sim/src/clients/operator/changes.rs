//! The operator's configuration changes. They are calls, and run alongside its other operations.
//!
//! A history states each group's settings once. So `order` and `max_attempts` never change, and `lease_ms` only grows.

use mortarmq_node::{AdminOperation, Call, CatalogChange, GroupName, Receive, Settings};
use mortarmq_shard::settings::LEASE_MAX_MS;
use mortarmq_shard::{ChangeUser, LeaseStyle, Setting, UserChange};
use mortarmq_types::{Partition, TopicIncarnation};
use mortarmq_util::Rng;

use super::limits::random_limits;
use crate::plan::Change;
use crate::topics::{ADDED_PARTITIONS_MAX, GroupPlan};
use crate::world::{Caller, World};

impl World {
    /// Starts a change, unless the topic or one of its groups does not exist yet.
    pub(super) fn change(&mut self, change: Change, topic: usize, seed: u64) {
        let (mut rng, topic) = (Rng::new(seed), topic.min(self.topics.len() - 1));
        let plan = self.topics.get_mut(topic);
        let is_made = |id: &TopicIncarnation| plan.groups.iter().all(|group| group.made_in == Some(*id));
        let Some(id) = plan.current.filter(is_made) else { return };
        let name = plan.name.clone();
        let of_topic = |settings, queue, rng: &mut Rng| match rng.coin() {
            true => AdminOperation::Catalog(CatalogChange::ChangeTopic {
                topic: id,
                settings,
                queue,
                schema: None,
                profile: None,
            }),
            false => AdminOperation::ChangeTopic { topic: name.clone(), settings },
        };
        let (operation, reached) = match change {
            Change::ChangeTopic => {
                for group in &mut plan.groups {
                    group.is_unlimited = false;
                }
                let queue = plan.groups.iter().find(|group| group.is_queue());
                let queue = queue.map(|queue| group_settings(queue, &mut rng)).unwrap_or_default();
                (of_topic(topic_settings(&mut rng), queue, &mut rng), "topic settings changed")
            }
            Change::AddPartitions => {
                plan.may_have_grown = true;
                let count = u64::from(plan.partitions) + rng.between(1, ADDED_PARTITIONS_MAX);
                (of_topic(settings([(Setting::Partitions, count)]), Settings::new(), &mut rng), "partitions added")
            }
            Change::ChangeGroup => {
                let group = usize::try_from(rng.below(plan.groups.len() as u64)).expect("few");
                let group = &mut plan.groups[group];
                group.may_have_changed = true;
                group.is_unlimited = false;
                let (settings, group) = (group_settings(group, &mut rng), group.name.clone());
                (AdminOperation::ChangeGroup { topic: name, group, settings }, "group settings changed")
            }
            Change::PauseGroup | Change::ResumeGroup => {
                let group = rng.pick(&plan.groups).name.clone();
                return self.set_paused(id, group, change == Change::PauseGroup);
            }
            Change::LimitGroup => {
                let group = rng.pick(&plan.groups).name.clone();
                (AdminOperation::ChangeGroup { topic: name, group, settings: random_limits(&mut rng) }, "group limited")
            }
            Change::SetSchedules => return self.set_schedules(),
            Change::CreateGroup => return self.receive_scratch(id, &mut rng),
            Change::DeleteGroup => (delete_scratch(name), "group deleted"),
            Change::ChangeUser => (change_user(&mut rng), "user changed"),
        };
        self.tally.operations += 1;
        self.call(Caller::Change { reached }, Call::Admin(operation));
    }

    /// Leases messages of the scratch group for longer than any run, so that it never has dead letters.
    fn receive_scratch(&mut self, topic: TopicIncarnation, rng: &mut Rng) {
        let receive = Receive {
            group: GroupName { topic, name: SCRATCH_GROUP.to_owned() },
            holder: self.calls.new_holder(),
            max_messages: *rng.pick(&[1, 1000]),
            max_bytes: 0,
            wait_ms: 3_000,
            lease_ms: u32::try_from(LEASE_MAX_MS).ok(),
            partition: rng.coin().then_some(Partition::ZERO),
            keeps_order: false,
            style: LeaseStyle::Plain,
            worker: None,
        };
        let second = Receive { holder: self.calls.new_holder(), ..receive.clone() };
        for receive in [receive, second] {
            self.call(Caller::Nobody, Call::Receive(receive));
        }
    }

    /// Deletes the scratch groups, which nobody drains.
    pub(crate) fn delete_scratch_groups(&mut self) {
        let topics = self.main_node().into_iter().flat_map(|node| node.shard().state().topics.values());
        let names: Vec<_> =
            topics.filter(|topic| topic.paths.contains_key(SCRATCH_GROUP)).map(|topic| topic.name.clone()).collect();
        for name in names {
            self.call(Caller::Nobody, Call::Admin(delete_scratch(name)));
        }
    }
}

fn delete_scratch(topic: String) -> AdminOperation {
    AdminOperation::DeleteGroup { topic, group: SCRATCH_GROUP.to_owned() }
}

fn change_user(rng: &mut Rng) -> AdminOperation {
    let create = UserChange::Create { hash: "hash".to_owned(), grants: "[]".to_owned() };
    let change = if rng.one_in(3) { UserChange::Delete } else { create };
    AdminOperation::Catalog(CatalogChange::User(ChangeUser { name: format!("user-{}", rng.below(2)), change }))
}

fn topic_settings(rng: &mut Rng) -> Settings {
    settings([
        (Setting::TtlMs, *rng.pick(&[0, 0, 4_000])),
        (Setting::RetentionMs, *rng.pick(&[0, 3_600_000])),
        (Setting::MaxMessageBytes, rng.between(10_000, 1 << 20)),
        // From apply version 3 on, this reaches the topic's groups.
        (Setting::MaxAckedAhead, *rng.pick(&[0, 1024])),
    ])
}

fn group_settings(group: &GroupPlan, rng: &mut Rng) -> Settings {
    settings([
        (Setting::LeaseMs, group.lease_ms + 500),
        (Setting::MaxInFlight, *rng.pick(&[0, 3, 20])),
        (Setting::MaxPassedOver, *rng.pick(&[8, 65_536])),
        (Setting::MaxAckedAhead, *rng.pick(&[0, 50, 1024])),
        (Setting::RetryBackoffBaseMs, *rng.pick(&[0, 20, 200])),
    ])
}

pub(crate) fn settings<const N: usize>(values: [(Setting, u64); N]) -> Settings {
    values.into_iter().map(|(setting, value)| (setting.key().to_owned(), setting.show(value))).collect()
}

const SCRATCH_GROUP: &str = "scratch";
