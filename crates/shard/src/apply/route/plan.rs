//! Decides where a route's copies go and which targets refuse one, without changing anything.

use std::collections::BTreeMap;

use mortarmq_types::{Partition, TopicIncarnation};

use crate::command::{PublishRecord, Route};
use crate::exchange::{COPIES_MAX, COPY_BYTES_MAX, Exchange, ExchangeError, ExchangeId, MATCH_STEPS_MAX};
use crate::outcome::Refusal;
use crate::record;
use crate::rule::Rule;
use crate::settings::AGE_MAX_MS;
use crate::state::ready::Volume;
use crate::state::{State, Topic};

/// The targets of a route.
pub(in crate::apply) struct Plan {
    /// The topics that accept a copy.
    pub(in crate::apply) targets: Vec<TopicIncarnation>,
    /// The others.
    pub(super) refusals: Vec<(TopicIncarnation, Refusal)>,
    pub(super) entry: ExchangeId,
    pub(super) delay_ms: u64,
    pub(super) is_dead_letter: bool,
}

/// Plans the routes of one command, which share its limits.
pub(super) struct Planner<'a> {
    state: &'a State,
    is_dead_letter: bool,
    steps_left: u32,
    copies: usize,
    copy_bytes: u64,
    delayed_copies: u64,
    planned: BTreeMap<TopicIncarnation, Planned>,
}

/// The copies that the command's earlier routes add to a topic.
#[derive(Clone, Copy, Default)]
struct Planned {
    ready: Volume,
    delayed: u64,
}

impl Plan {
    /// The refusal to report. A lack of room comes last, so that nobody waits for room only to be refused for good.
    pub(in crate::apply) fn first_refusal(&self) -> Option<&(TopicIncarnation, Refusal)> {
        let lacks_room = |refusal: &Refusal| {
            matches!(refusal, Refusal::QueueFull { .. } | Refusal::DelayedFull { .. } | Refusal::DelayQuota { .. })
        };
        self.refusals.iter().min_by_key(|(_, refusal)| lacks_room(refusal))
    }

    /// The names of the first topics that get a copy.
    pub(super) fn stored_in(&self, state: &State) -> Vec<String> {
        self.targets.iter().take(TOPICS_NAMED_MAX).map(|id| state.topics[id].name.clone()).collect()
    }

    /// The names of the first topics that refuse a copy, from apply version 4 on.
    pub(super) fn refused_by(&self, state: &State) -> Vec<String> {
        let most = if state.has(Rule::RefusalsNameTargets) { TOPICS_NAMED_MAX } else { 0 };
        self.refusals.iter().take(most).map(|(id, _)| state.topics[id].name.clone()).collect()
    }
}

impl<'a> Planner<'a> {
    pub(super) const fn new(state: &'a State) -> Self {
        Self {
            state,
            is_dead_letter: false,
            steps_left: MATCH_STEPS_MAX,
            copies: 0,
            copy_bytes: 0,
            delayed_copies: 0,
            planned: BTreeMap::new(),
        }
    }

    pub(super) fn for_dead_letter(state: &'a State) -> Self {
        Self { is_dead_letter: true, ..Self::new(state) }
    }

    /// Plans the routes of a transaction, each as if the earlier ones were stored. One refusal stops them all.
    pub(super) fn plan_all(mut self, routes: &[Route]) -> Result<Vec<Plan>, Refusal> {
        let mut plans = Vec::with_capacity(routes.len());
        for route in routes {
            let plan = self.plan_publish(route)?;
            if let Some((_, refusal)) = plan.first_refusal() {
                return Err(refusal.clone());
            }

            for id in &plan.targets {
                let planned = self.planned.entry(*id).or_default();
                if plan.delay_ms > 0 {
                    planned.delayed += 1;
                } else {
                    planned.ready = planned.ready.plus(self.state.counted_volume(*id, route));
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

        let delay_ms = delay_ms(self.state, entry, route);
        let mut refusals = Vec::new();
        targets.retain(|id| {
            let checked = self.check_target(*id, entry.is_none(), route, delay_ms);
            checked.map_err(|refusal| refusals.push((*id, refusal))).is_ok()
        });

        // The shard's memory is no limit of one target.
        if self.state.has(Rule::DelayQuotaRefusesRoute)
            && let Some((_, refusal)) = refusals.iter().find(|(_, it)| matches!(it, Refusal::DelayQuota { .. }))
        {
            return Err(refusal.clone());
        }
        let entry = entry.map_or(ExchangeId::DEFAULT, |exchange| exchange.id);
        Ok(Plan { targets, refusals, entry, delay_ms, is_dead_letter: self.is_dead_letter })
    }

    /// Limits the copies of a command. From apply version 4 on, its first message may have any number, which only the
    /// bindings decide.
    fn charge(&mut self, copies: usize, route: &Route) -> Result<(), ExchangeError> {
        let is_free = copies == 0 || (self.copies == 0 && self.state.has(Rule::FirstMessageHasAnyCopies));
        self.copies += copies;
        self.copy_bytes += copies as u64 * u64::from(route.record.payload_bytes);

        if is_free {
            Ok(())
        } else if self.copies > COPIES_MAX {
            Err(ExchangeError::TooLarge { what: "copies", limit: COPIES_MAX as u64 })
        } else if self.copy_bytes > COPY_BYTES_MAX {
            Err(ExchangeError::TooLarge { what: "bytes of copies", limit: COPY_BYTES_MAX })
        } else {
            Ok(())
        }
    }

    fn check_target(
        &mut self,
        id: TopicIncarnation,
        is_named: bool,
        route: &Route,
        delay_ms: u64,
    ) -> Result<(), Refusal> {
        let topic = &self.state.topics[&id];
        let schema_version = if is_named { route.schema_version(&topic.name) } else { 0 };
        topic.check_publishable()?;
        topic.check_value(route.record.value_bytes, schema_version)?;

        // Length limits admit new messages only.
        let limits_length = !self.is_dead_letter || !self.state.has(Rule::DeadLettersPassLimits);
        let planned = self.planned.get(&id).copied().unwrap_or_default();
        if delay_ms > 0 {
            self.check_delay_room(topic, route, planned)
        } else if limits_length && topic.limits_ready() {
            self.state.check_ready_room(id, planned.ready.plus(self.state.counted_volume(id, route)))
        } else {
            Ok(())
        }
    }

    fn check_delay_room(&mut self, topic: &Topic, route: &Route, planned: Planned) -> Result<(), Refusal> {
        // The earlier delayed copies count as if they all went to the same partition.
        let mut round_robin = topic.round_robin + planned.ready.messages + planned.delayed;
        let partition = topic.place(Partition::ANY, &topic.routed_record(route), &mut round_robin);
        let limits = self.state.defaults();
        let added = (partition.index(), planned.delayed + 1);
        if !topic.has_delay_room(&self.state.groups, limits, self.state.entries(), added, self.state.now(topic).cluster)
        {
            return Err(Refusal::DelayedFull { partition, limit: limits.max_delayed_per_partition });
        }

        self.delayed_copies += 1;
        let limit = limits.state_entries_max;
        if self.state.entries() + self.delayed_copies > limit { Err(Refusal::DelayQuota { limit }) } else { Ok(()) }
    }
}

impl State {
    fn counted_volume(&self, id: TopicIncarnation, route: &Route) -> Volume {
        Volume::one(self.topics[&id].counted_bytes(route.record.sizes(), self.defaults().apply_version))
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

/// The longer of the message's own delay and the one in its exchange's `delay_header`. As in RabbitMQ, a header that is no number
/// of milliseconds means no delay. From apply version 4 on, a fraction is cut off.
pub(super) fn delay_ms(state: &State, entry: Option<&Exchange>, route: &Route) -> u64 {
    let from_header = || {
        let name = entry?.definition.settings.delay_header.as_ref()?;
        let (_, value) = record::headers(&route.record.record).find(|(found, _)| *found == name.as_bytes())?;
        let text = str::from_utf8(value).ok()?;

        let fractional = || text.parse::<f64>().ok().filter(|ms| ms.is_finite() && state.has(Rule::FractionalDelay));
        text.parse::<u64>().ok().or_else(|| Some(fractional()? as u64))
    };

    route.record.times.delay_ms.max(from_header().unwrap_or(0)).min(AGE_MAX_MS)
}

/// The most topics that a response names.
const TOPICS_NAMED_MAX: usize = 100;
