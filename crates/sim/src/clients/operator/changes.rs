//! The operator's configuration changes. They are calls, and run alongside its other operations.
//!
//! A history states each group's settings once. So `max_attempts` never changes, and only a
//! [variable](GroupPlan::is_variable) group gets another `order` or a shorter `lease_ms`.

use mortarmq_node::{AdminOperation, Call, CallReply, CatalogChange, ErrorCode, GroupName, Receive, Settings};
use mortarmq_shard::settings::{LEASE_MAX_MS, LEASE_MIN_MS};
use mortarmq_shard::{ChangeUser, LeaseStyle, Setting, UserChange};
use mortarmq_types::{Partition, TopicIncarnation};
use mortarmq_util::Rng;

use super::limits::random_limits;
use crate::clients::is_transient;
use crate::plan::Change;
use crate::topics::{ADDED_PARTITIONS_MAX, GroupPlan, LATE_GROUP, TopicPlan};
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
                (of_topic(settings([(Setting::Partitions, count)]), Settings::new(), &mut rng), PARTITIONS_ADDED)
            }
            Change::ChangeGroup => {
                let group = pick_limited(plan, &mut rng);
                group.may_have_changed = true;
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
            Change::LimitKeys => {
                let group = pick_limited(plan, &mut rng).name.clone();
                return self.limit_keys(id, group, &mut rng);
            }
            Change::ChangeRules => change_rules(id, plan, &mut rng),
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
            among: Vec::new(),
            is_one_group: false,
        };
        let second = Receive { holder: self.calls.new_holder(), ..receive.clone() };
        for receive in [receive, second] {
            self.call(Caller::Nobody, Call::Receive(receive));
        }
    }

    /// Deletes the scratch groups, which nobody drains.
    pub(crate) fn delete_scratch_groups(&mut self) {
        let topics = self.main_node().into_iter().flat_map(|node| node.shard().state().topics.values());
        let mut deletes = Vec::new();
        for topic in topics {
            for group in topic.groups.keys().filter(|group| [SCRATCH_GROUP, LATE_GROUP].contains(&group.as_str())) {
                deletes.push(AdminOperation::DeleteGroup { topic: topic.name.clone(), group: group.clone() });
            }
        }

        for delete in deletes {
            self.call(Caller::Nobody, Call::Admin(delete));
        }
    }

    /// Counts a change, and checks that only a fault or another change made it fail.
    pub(crate) fn changed(&mut self, reached: &'static str, reply: &CallReply) {
        let Err(failure) = &reply.result else { return self.tally.reach(reached) };
        let keeps_order = self.settings.apply_version >= mortarmq_shard::Rule::GrowthKeepsOrder.version().into();
        let stops_growth =
            failure.code == ErrorCode::InvalidTopic || (keeps_order && failure.code == ErrorCode::QueueInUse);
        let is_conflict =
            matches!(failure.code, ErrorCode::UserExists | ErrorCode::UnknownUser | ErrorCode::LinkConflict)
                || (stops_growth && reached == PARTITIONS_ADDED);

        if !is_conflict && !is_transient(failure) {
            self.fail(format!("a valid change was rejected: {failure:?}"));
        }
    }
}

/// Chooses a group that is about to get limits.
fn pick_limited<'a>(plan: &'a mut TopicPlan, rng: &mut Rng) -> &'a mut GroupPlan {
    let number = usize::try_from(rng.below(plan.groups.len() as u64)).expect("few");
    plan.groups[number].is_unlimited = false;
    &mut plan.groups[number]
}

fn change_rules(topic: TopicIncarnation, plan: &mut TopicPlan, rng: &mut Rng) -> (AdminOperation, &'static str) {
    if let Some(group) = plan.groups.iter_mut().find(|group| group.is_variable)
        && rng.coin()
    {
        group.may_have_changed = true;
        let settings = settings([
            (Setting::Order, rng.below(2)),
            (Setting::LeaseMs, rng.between(LEASE_MIN_MS, group.lease_ms)),
            (Setting::MaxPassedOver, *rng.pick(&[1, 2, 65_536])),
            (Setting::MaxAckedAhead, *rng.pick(&[0, 2, 10])),
        ]);
        return (
            AdminOperation::ChangeGroup { topic: plan.name.clone(), group: group.name.clone(), settings },
            "order changed",
        );
    }

    // Clients go on declaring the topic with its options.
    if rng.coin() && !plan.options.contains(Setting::KeepSettled.key()) {
        let settings = settings([(Setting::KeepSettled, rng.below(2))]);
        let change =
            CatalogChange::ChangeTopic { topic, settings, queue: Settings::new(), schema: None, profile: None };
        return (AdminOperation::Catalog(change), "keep_settled changed");
    }

    let mut values = settings([(Setting::LeaseMs, rng.between(20_000, 30_000))]);
    values.insert("idempotency_window_ms".to_owned(), rng.between(240_000, 600_000).into());
    (AdminOperation::ChangeDefaults { values }, "defaults changed")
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

/// The creation of a topic with its queue.
pub(crate) fn new_queue(name: &str, settings: Settings) -> CatalogChange {
    CatalogChange::CreateTopic {
        name: name.to_owned(),
        settings,
        queue: Settings::new(),
        omits_queue: false,
        owner: None,
        schema: None,
        link: None,
        profile: None,
        is_routed: false,
    }
}

pub(crate) fn settings<const N: usize>(values: [(Setting, u64); N]) -> Settings {
    values.into_iter().map(|(setting, value)| (setting.key().to_owned(), setting.show(value))).collect()
}

const PARTITIONS_ADDED: &str = "partitions added";
const SCRATCH_GROUP: &str = "scratch";
