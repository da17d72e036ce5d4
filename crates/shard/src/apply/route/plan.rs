//! Decides where a route's copies go and whether every target takes one, without changing anything.

use std::collections::BTreeMap;

use mortarmq_types::{Partition, TopicIncarnation};

use crate::command::{PublishRecord, Route};
use crate::exchange::{COPIES_MAX, COPY_BYTES_MAX, Exchange, ExchangeError, ExchangeId, MATCH_STEPS_MAX};
use crate::outcome::Refusal;
use crate::record;
use crate::settings::AGE_MAX_MS;
use crate::state::{State, Topic};

/// A route that has passed every check.
pub(in crate::apply) struct Plan {
    /// The topics that get a copy.
    pub(in crate::apply) targets: Vec<TopicIncarnation>,
    pub(super) entry: ExchangeId,
    pub(super) delay_ms: u64,
}

/// Plans the routes of one command, which share its limits.
pub(super) struct Planner<'a> {
    state: &'a State,
    steps_left: u32,
    copies: usize,
    copy_bytes: u64,
    delayed_copies: u64,
    planned: BTreeMap<TopicIncarnation, Planned>,
}

/// The copies that the command's earlier routes add to a topic.
#[derive(Clone, Copy, Default)]
struct Planned {
    ready: u64,
    ready_bytes: u64,
    delayed: u64,
}

impl<'a> Planner<'a> {
    pub(super) const fn new(state: &'a State) -> Self {
        Self {
            state,
            steps_left: MATCH_STEPS_MAX,
            copies: 0,
            copy_bytes: 0,
            delayed_copies: 0,
            planned: BTreeMap::new(),
        }
    }

    /// Plans a client's routes, each as if the earlier ones were stored.
    pub(super) fn plan_all(mut self, routes: &[Route]) -> Result<Vec<Plan>, Refusal> {
        let mut plans = Vec::with_capacity(routes.len());
        for route in routes {
            let plan = self.plan_publish(route)?;

            for id in &plan.targets {
                let planned = self.planned.entry(*id).or_default();
                if plan.delay_ms > 0 {
                    planned.delayed += 1;
                } else {
                    planned.ready += 1;
                    planned.ready_bytes += u64::from(route.record.payload_bytes);
                }
            }
            plans.push(plan);
        }
        Ok(plans)
    }

    /// Plans a client's route.
    pub(super) fn plan_publish(&mut self, route: &Route) -> Result<Plan, Refusal> {
        let entry = self.state.entry_of(route)?;
        if entry.is_some_and(|exchange| exchange.definition.settings.internal) {
            return Err(ExchangeError::Internal.into());
        }

        self.plan(entry, route, |_| false)
    }

    pub(super) fn plan(
        &mut self,
        entry: Option<&Exchange>,
        route: &Route,
        skip: impl Fn(TopicIncarnation) -> bool,
    ) -> Result<Plan, Refusal> {
        let mut targets = self.state.targets_from(entry, route, &mut self.steps_left)?;
        targets.retain(|id| !skip(*id));
        self.charge(targets.len(), route)?;

        // A lack of room is reported last, so that nobody waits for room only to be refused for good.
        let delay_ms = delay_ms(entry, route);
        let mut room = Ok(());
        for id in &targets {
            let topic = &self.state.topics[id];
            let schema_version = if entry.is_none() { route.schema_version(&topic.name) } else { 0 };
            topic.check_publishable()?;
            topic.check_value(route.record.value_bytes, schema_version)?;

            if room.is_ok() {
                room = self.check_room(*id, topic, route, delay_ms);
            }
        }
        room?;

        Ok(Plan { targets, entry: entry.map_or(ExchangeId::DEFAULT, |exchange| exchange.id), delay_ms })
    }

    fn charge(&mut self, copies: usize, route: &Route) -> Result<(), ExchangeError> {
        self.copies += copies;
        if self.copies > COPIES_MAX {
            return Err(ExchangeError::TooLarge { what: "copies", limit: COPIES_MAX as u64 });
        }

        self.copy_bytes += copies as u64 * u64::from(route.record.payload_bytes);
        if self.copy_bytes > COPY_BYTES_MAX {
            return Err(ExchangeError::TooLarge { what: "bytes of copies", limit: COPY_BYTES_MAX });
        }
        Ok(())
    }

    fn check_room(&mut self, id: TopicIncarnation, topic: &Topic, route: &Route, delay_ms: u64) -> Result<(), Refusal> {
        let planned = self.planned.get(&id).copied().unwrap_or_default();
        if delay_ms == 0 {
            let bytes = planned.ready_bytes + u64::from(route.record.payload_bytes);
            return self.state.check_ready_room(topic, planned.ready + 1, bytes);
        }

        // The earlier delayed copies count as if they all went to the same partition.
        let mut round_robin = topic.round_robin + planned.ready + planned.delayed;
        let partition = topic.place(Partition::ANY, &topic.routed_record(route), &mut round_robin);
        let limit = self.state.defaults().max_delayed_per_partition;
        if topic.partitions[partition.index()].schedule.len() as u64 + planned.delayed >= limit {
            return Err(Refusal::DelayedFull { partition, limit });
        }

        self.delayed_copies += 1;
        let limit = self.state.defaults().state_entries_max;
        if self.state.entries() + self.delayed_copies > limit { Err(Refusal::DelayQuota { limit }) } else { Ok(()) }
    }
}

impl Topic {
    /// A route's message as a publish to this topic.
    pub(in crate::apply) fn routed_record(&self, route: &Route) -> PublishRecord {
        let priority = route.priority.min(self.settings.max_priority());
        let partition = self.has_priorities().then_some(Partition::new(priority.into()));
        PublishRecord { partition, idempotency_key: None, ..route.record.clone() }
    }
}

/// The longer of the message's own delay and the one in its exchange's `delay_header`. A header that is not a whole number of
/// milliseconds means no delay, as in RabbitMQ.
pub(super) fn delay_ms(entry: Option<&Exchange>, route: &Route) -> u64 {
    let from_header = || {
        let name = entry?.definition.settings.delay_header.as_ref()?;
        let (_, value) = record::headers(&route.record.record).find(|(found, _)| *found == name.as_bytes())?;
        str::from_utf8(value).ok()?.parse::<u64>().ok()
    };

    route.record.times.delay_ms.max(from_header().unwrap_or(0)).min(AGE_MAX_MS)
}
