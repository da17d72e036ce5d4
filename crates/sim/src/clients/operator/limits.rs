//! The operator pauses, resumes and limits groups. Pauses, resumes and limits per key enter the history.

use std::borrow::Cow;

use mortarmq_history::{Operate, OperateAction, Outcome, Record};
use mortarmq_node::{AdminOperation, Call, Settings};
use mortarmq_shard::Setting;
use mortarmq_types::TopicIncarnation;
use mortarmq_util::Rng;

use super::changes::settings;
use crate::history::path_name;
use crate::world::{Caller, Replied, World};

/// A pause, a resume or a change of the limits per key, in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupCall {
    topic: TopicIncarnation,
    group: usize,
    action: OperateAction,
    call_ns: u64,
}

impl World {
    pub(super) fn set_paused(&mut self, topic: TopicIncarnation, group: String, is_paused: bool) {
        let action = if is_paused { OperateAction::Pause } else { OperateAction::Resume };
        self.change_group(topic, group, action, |topic, group| AdminOperation::SetPaused { topic, group, is_paused });
    }

    pub(super) fn limit_keys(&mut self, topic: TopicIncarnation, group: String, rng: &mut Rng) {
        let max_leases = *rng.pick(&[0, 0, 0, 1, 3]);
        let settings = settings([
            (Setting::Fair, rng.below(4).min(1)),
            (Setting::MaxLeasesPerKey, max_leases.into()),
            (Setting::KeyIntervalMs, *rng.pick(&[0, 0, 0, 20, 200])),
            (Setting::KeepLatest, rng.one_in(4).into()),
        ]);

        let operation = |topic, group| AdminOperation::ChangeGroup { topic, group, settings };
        self.change_group(topic, group, OperateAction::LimitKeys(max_leases), operation);
    }

    fn change_group(
        &mut self,
        topic: TopicIncarnation,
        name: String,
        action: OperateAction,
        operation: impl FnOnce(String, String) -> AdminOperation,
    ) {
        let plan = self.topics.get(self.topics.incarnation(topic).expect("a topic of the plan").topic);
        let group = plan.groups.iter().position(|group| group.name == name).expect("a group of the plan");

        let call = Call::Admin(operation(plan.name.clone(), name));
        self.call(Caller::Group(GroupCall { topic, group, action, call_ns: self.now_ns() }), call);
    }

    pub(crate) fn group_changed(&mut self, call: GroupCall, replied: &Replied) {
        let reply = &replied.reply;
        let limits_keys = matches!(call.action, OperateAction::LimitKeys(_));
        if limits_keys {
            self.changed("keys limited", reply);
        }

        let Some(path) = path_name(&self.topics, call.topic, Some(call.group)) else { return };
        let outcome = match &reply.result {
            Ok(_) => Outcome::Ok,
            Err(failure) if failure.outcome == mortarmq_node::Outcome::Refused => Outcome::Refused,
            Err(_) => Outcome::Unknown,
        };

        // The first attempt of a retried call may have set the limit before the reply's position.
        let position = (reply.result.is_ok() && !(limits_keys && replied.may_be_retried)).then_some(reply.position);
        let record = Record::Operate(Operate {
            client: Some(Cow::Borrowed("operator")),
            kind: call.action.kind(),
            path: Cow::Owned(path),
            msg: None,
            call: call.call_ns,
            ret: Some(self.now_ns()),
            outcome,
            commit: position.map(|position| position.commit_index.get()),
            epoch: position.map(|position| position.epoch.get()),
            action: Some(call.action),
        });
        self.histories.record(call.topic, &record);
    }

    /// Resumes every group and removes its limits, so that it drains in time.
    pub(crate) fn lift_limits(&mut self) {
        let Some(state) = self.main_node().map(|node| node.shard().state()) else { return };
        let has_intervals = state.defaults().supports(Setting::KeyIntervalMs);
        let limited =
            state.groups.values().filter(|group| group.is_limited() || group.settings.get(Setting::KeyIntervalMs) != 0);
        let limited: Vec<_> = limited
            .map(|group| (group.topic, state.topics[&group.topic].name.clone(), group.name.clone(), group.is_paused))
            .collect();

        for (incarnation, topic, group, is_paused) in limited {
            if is_paused {
                self.set_paused(incarnation, group, false);
            } else {
                let mut settings = settings([(Setting::RateLimit, 0), (Setting::MaxLeases, 0)]);
                if has_intervals {
                    settings.insert(Setting::KeyIntervalMs.key().to_owned(), 0.into());
                }
                self.call(Caller::Nobody, Call::Admin(AdminOperation::ChangeGroup { topic, group, settings }));
            }
        }
    }
}

pub(super) fn random_limits(rng: &mut Rng) -> Settings {
    settings([
        (Setting::RateLimit, *rng.pick(&[0, 5, 20, 70])),
        (Setting::RateIntervalMs, rng.between(100, 2000)),
        (Setting::MaxLeases, *rng.pick(&[0, 0, 2, 10])),
    ])
}
