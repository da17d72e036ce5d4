//! The operator pauses, resumes and limits groups. Pauses and resumes enter the history.

use std::borrow::Cow;

use mortarmq_history::{Mark, Operate, OperateKind, Outcome, Record};
use mortarmq_node::{AdminOperation, Call, CallReply, Settings};
use mortarmq_shard::Setting;
use mortarmq_types::TopicIncarnation;
use mortarmq_util::Rng;

use super::changes::settings;
use crate::history::path_name;
use crate::world::{Caller, World};

/// A pause or resume in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PauseCall {
    topic: TopicIncarnation,
    group: usize,
    mark: Mark,
    call_ns: u64,
}

impl World {
    pub(super) fn set_paused(&mut self, topic: TopicIncarnation, name: String, is_paused: bool) {
        let plan = self.topics.get(self.topics.incarnation(topic).expect("a topic of the plan").topic);
        let group = plan.groups.iter().position(|group| group.name == name).expect("a group of the plan");
        let operation = AdminOperation::SetPaused { topic: plan.name.clone(), group: name, is_paused };

        let mark = if is_paused { Mark::Pause } else { Mark::Resume };
        self.call(Caller::Pause(PauseCall { topic, group, mark, call_ns: self.now_ns() }), Call::Admin(operation));
    }

    pub(crate) fn pause_replied(&mut self, call: PauseCall, reply: &CallReply) {
        let Some(path) = path_name(&self.topics, call.topic, Some(call.group)) else { return };
        let outcome = match &reply.result {
            Ok(_) => Outcome::Ok,
            Err(failure) if failure.outcome == mortarmq_node::Outcome::Refused => Outcome::Refused,
            Err(_) => Outcome::Unknown,
        };

        let position = reply.result.is_ok().then_some(reply.position);
        let record = Record::Operate(Operate {
            client: Some(Cow::Borrowed("operator")),
            kind: OperateKind::Revoke,
            path: Cow::Owned(path),
            msg: None,
            call: call.call_ns,
            ret: Some(self.now_ns()),
            outcome,
            commit: position.map(|position| position.commit_index.get()),
            epoch: position.map(|position| position.epoch.get()),
        });
        self.histories.record_marked(call.topic, &record, Some(call.mark));
    }

    /// Resumes every group and removes its limits, so that it drains in time.
    pub(crate) fn lift_limits(&mut self) {
        let Some(state) = self.main_node().map(|node| node.shard().state()) else { return };
        let limited = state.paths.values().filter(|path| path.is_limited());
        let limited: Vec<_> = limited
            .map(|path| (path.topic, state.topics[&path.topic].name.clone(), path.group.clone(), path.is_paused))
            .collect();

        for (incarnation, topic, group, is_paused) in limited {
            if is_paused {
                self.set_paused(incarnation, group, false);
            } else {
                let settings = settings([(Setting::RateLimit, 0), (Setting::MaxLeases, 0)]);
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
