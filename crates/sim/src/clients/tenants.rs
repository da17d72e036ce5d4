//! Workers of a task with a topic of its own, which a producer has created. They deploy versions of the task at any time, and their
//! jobs pause their keys or the whole task.
//!
//! A confirmed pause allows no lease until it ends, and a key that stays paused leaves the queue undrained, which fails the run. In
//! every committed state, the topic has exactly what the declarations in force say.

use mortarmq_delivery::Entry;
use mortarmq_node::{
    AdminOperation, Call, CallResponse, DeclareTask, DeclarerRights, Delivery, GroupName, NewDeclaration, Receive,
    Settlement,
};
use mortarmq_shard::declaration::TASK_SCHEDULE;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::recurring::{Definition, Timing};
use mortarmq_shard::settings::Preset;
use mortarmq_shard::{PublishRunBuilder, RecordSizes, Rule, Setting, SettleKind, State, Times, Topic};
use mortarmq_types::{ClusterTime, DeliveryId, KeyHash, Partition, TopicIncarnation};
use mortarmq_util::Rng;

use super::is_transient;
use super::operator::changes::{new_queue, settings};
use super::value::body_of;
use crate::world::{Caller, Event, Replied, World};

/// The workers' state.
pub(crate) struct Tenants {
    rng: Rng,
    /// The confirmed pauses, each with the last delivery that can have preceded it.
    pauses: Vec<(Pause, DeliveryId)>,
}

/// A call of these workers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TenantCall {
    Receive,
    Pause(Pause),
    Declare,
}

/// A pause that was asked for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause {
    /// `None` for the whole task.
    key: Option<KeyHash>,
    /// The earliest time at which it can end.
    until: ClusterTime,
}

impl World {
    /// Polls the queue. Until the faults end, it also enqueues jobs, and sometimes deploys or pauses the task.
    pub(crate) fn tenants_act(&mut self) {
        let pause_us = if self.is_healing { 100_000 } else { self.settings.work_ms * 1000 / TURNS };
        let at_us = self.now_us + self.tenants.rng.between(pause_us / 2, pause_us * 3 / 2);
        self.at(at_us, Event::Tenants);

        let state = self.newest_state().filter(|state| state.has(Rule::KeysPause) && !self.calls.are_paused);
        let Some(state) = state else { return };
        let Some((id, topic)) = state.topic_by_name(TOPIC) else { return self.create_tenants() };
        let (now, max_priority) = (state.time, topic.settings.max_priority());

        match self.tenants.rng.below(30) {
            _ if self.is_healing => {}
            0 => self.deploy_task(),
            1..6 if max_priority == 0 => self.deploy_task(),
            1 => {
                let duration_ms = self.tenants.rng.between(1, 300);
                let pause = AdminOperation::PauseFor { topic: TOPIC.into(), group: QUEUE_GROUP.into(), duration_ms };
                let purpose = TenantCall::Pause(Pause { key: None, until: now.after_ms(duration_ms) });
                self.call(Caller::Tenants(purpose), Call::Admin(pause));
            }
            _ => self.enqueue_for_tenant(id, max_priority),
        }

        let lease_ms = Some(if self.is_healing { 10_000 } else { 700 });
        let receive = Receive { max_messages: 8, lease_ms, ..self.plain_receive(id) };
        self.call(Caller::Tenants(TenantCall::Receive), Call::Receive(receive));
    }

    pub(crate) fn tenants_replied(&mut self, call: TenantCall, replied: Replied) {
        match (call, replied.reply.result) {
            (_, Err(failure)) if is_transient(&failure) => {}
            (TenantCall::Receive, Ok(CallResponse::Received(received))) => {
                received.messages.iter().for_each(|job| self.run_for_tenant(&received.group, job));
            }
            (TenantCall::Pause(_), Ok(CallResponse::Settled(results))) if results != [Settlement::Done] => {}
            (TenantCall::Pause(pause), Ok(_)) => {
                self.tally.reach(if pause.key.is_some() { "key paused" } else { "group paused for a time" });
                self.tenants.pauses.push((pause, self.limit_watch.last_delivery));
            }
            (TenantCall::Declare, Ok(_)) => self.tally.reach("task declared"),
            (_, other) => self.fail(format!("unexpected response to {call:?}: {other:?}")),
        }
    }

    fn create_tenants(&mut self) {
        let jobs = (Setting::Preset, Preset::Jobs as u64);
        let values = [jobs, (Setting::Partitions, 1), (Setting::MaxAttempts, 0), (Setting::RetryBackoffBaseMs, 0)];
        self.change_catalog(new_queue(TOPIC, settings(values)));
    }

    fn deploy_task(&mut self) {
        let version = self.tenants.rng.below(3);
        let timing = Timing { interval_ms: Some(version * 3_600_000), ..Timing::default() };
        let declaration = NewDeclaration {
            settings: settings([(Setting::MaxLeases, 20 + version), (Setting::InlineBytes, version)]),
            schedule: (version > 0).then(|| Definition { timing, value: "{}".into(), ..Definition::default() }.into()),
            terms: format!(r#"{{"version":{version}}}"#),
            ..NewDeclaration::default()
        };
        let request = DeclareTask {
            topic: TOPIC.to_owned(),
            app: "shop".to_owned(),
            declaration: Some(declaration),
            rights: DeclarerRights { may_create: true, may_schedule: true, ..DeclarerRights::default() },
            max_priority: Some(MAX_PRIORITY),
            ..DeclareTask::default()
        };
        self.call(Caller::Tenants(TenantCall::Declare), Call::Admin(AdminOperation::Declare(request.into())));
    }

    fn enqueue_for_tenant(&mut self, topic: TopicIncarnation, max_priority: u8) {
        let key = *self.tenants.rng.pick(&[b"a", b"b", b"c"]);
        let priority = Partition::from_index(self.tenants.rng.between(0, max_priority.into()) as usize);
        let body = body_of(key, b"1");
        let record = NewRecord { producer_id: 0.into(), producer_seq: 0.into(), key, has_headers: false, body: &body };

        let mut run = PublishRunBuilder::default();
        run.add_timed(topic, priority, RecordSizes { payload_bytes: 2, value_bytes: 1 }, &record, Times::default());
        self.call(Caller::Nobody, Call::Publish(run.take().expect("one job")));
    }

    fn run_for_tenant(&mut self, group: &GroupName, job: &Delivery) {
        let delay_ms = self.tenants.rng.between(1, 600);
        let is_throttled = !self.is_healing && self.tenants.rng.one_in(6);
        let pause = self.newest_state().filter(|_| is_throttled).and_then(|state| {
            let own = state.topics.get(&group.topic)?.groups.get(QUEUE_GROUP)?;
            let key = state.groups[own].partitions[job.partition.index()].leased_key(job.seq, job.delivery_id)?;
            Some(Pause { key: Some(key), until: state.time.after_ms(delay_ms) })
        });

        let (caller, kind) = match pause {
            Some(pause) => (Caller::Tenants(TenantCall::Pause(pause)), SettleKind::PostponeKey { delay_ms }),
            None => (Caller::Nobody, SettleKind::Ack),
        };
        self.call(
            caller,
            Call::Settle { group: group.clone(), items: vec![(group.receipt(job), kind)], renewer: None },
        );
    }
}

impl Tenants {
    pub(crate) const fn new(rng: Rng) -> Self {
        Self { rng, pauses: Vec::new() }
    }

    /// Describes a rule that the newest committed state breaks.
    pub(crate) fn check(&mut self, state: &State) -> Option<String> {
        let (_, topic) = state.topic_by_name(TOPIC)?;
        self.pauses.retain(|(pause, _)| state.time < pause.until);

        let partitions = topic.groups.get(QUEUE_GROUP).into_iter().flat_map(|id| state.groups[id].partitions.made());
        let broken_pause = |entry: Entry| {
            let delivery = entry.lease()?.delivery_id;
            let covers = |pause: &Pause| pause.key.is_none_or(|key| key == entry.key_hash);
            let (pause, _) = self.pauses.iter().find(|(pause, before)| *before < delivery && covers(pause))?;
            Some(format!("delivery {delivery} was leased during a pause: {pause:?}"))
        };
        let mut entries = partitions.flat_map(|(_, partition)| partition.unsettled()).map(|(_, entry)| entry);
        entries.find_map(broken_pause).or_else(|| check_declared(state, topic))
    }
}

fn check_declared(state: &State, topic: &Topic) -> Option<String> {
    let declarations = &topic.declarations;
    let newest = declarations.0.last()?;
    let schedule = state.recurring.get(TOPIC, TASK_SCHEDULE).map(|stored| &stored.definition);

    let is_in_force = newest.settings.values.iter().all(|(setting, value)| topic.settings.get(*setting) == *value)
        && declarations.terms() == Some(&newest.terms)
        && schedule == declarations.schedule().map(|(definition, _)| definition)
        && topic.settings.max_priority() == MAX_PRIORITY;
    (!is_in_force).then(|| format!("a topic with {:?} and {schedule:?} differs from {declarations:?}", topic.settings))
}

const TOPIC: &str = "tenants";
const MAX_PRIORITY: u8 = 2;
/// The approximate number of polls in the workload.
const TURNS: u64 = 150;
