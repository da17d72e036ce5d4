//! `Route`: stores a message in every topic that it reaches, or in none.
//!
//! `identity` recognizes a repeat. `plan` matches and checks without changing anything, so that [`store`] cannot fail.

mod identity;
mod plan;

use mortarmq_types::{TopicIncarnation, mutant};

use super::{capacity, publish};
use crate::command::{PublishRecord, Route, Times};
use crate::effect::Effect;
use crate::exchange::{COPIES_MAX, ExchangeId, MATCH_STEPS_MAX, RouteResult, Routed};
use crate::outcome::{Outcome, Refusal};
use crate::settings::Setting;
use crate::state::{State, Topic};
use identity::Identity;
pub(super) use plan::Plan;
use plan::Planner;

pub(super) fn apply(state: &mut State, route: Route, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    make_room(state, std::slice::from_ref(&route));

    let identity = Identity::new(state, &route)?;
    if let Some(result) = identity.find_number(state)? {
        mutant!(RepeatRoutedAgain, store_new(state, route, effects).ok());
        return Ok(Outcome::Routed(Routed { result, deduplicated: true }));
    }

    let first = identity.find_key(state)?;
    let result = match first {
        Some(result) => result,
        None => {
            let result = store_new(state, route, effects)?;
            identity.remember_key(state, result);
            result
        }
    };

    identity.remember_number(state, result);
    Ok(Outcome::Routed(Routed { result, deduplicated: first.is_some() }))
}

fn store_new(state: &mut State, route: Route, effects: &mut Vec<Effect>) -> Result<RouteResult, Refusal> {
    let refusal = match Planner::new(state).plan_publish(&route) {
        Ok(plan) => return Ok(store(state, route, plan, effects).result),
        Err(refusal) => refusal,
    };

    count_rejected(state, &route);
    if let Refusal::QueueFull { topic, .. } = &refusal
        && let Some(listing) = state.catalog.topic(topic)
    {
        return Ok(RouteResult::QueueFull { topic: listing.id });
    }
    Err(refusal)
}

/// Validates the sequence numbers of a transaction's routes, and returns their first results if it is a repeat. They must be
/// anonymous or consecutive in one stream, and all new or all known.
pub(super) fn find_whole(state: &mut State, routes: &[Route]) -> Result<Option<Vec<Routed>>, Refusal> {
    make_room(state, routes);

    let identities = routes.iter().map(|route| Identity::new(state, route)).collect::<Result<Vec<_>, _>>()?;
    let has_keys = routes.iter().any(|route| route.record.idempotency_key.is_some());
    if has_keys || !identities.is_sorted_by(Identity::precedes) {
        return Err(Refusal::SeqInvalid);
    }

    let mut known = Vec::new();
    for identity in &identities {
        let Some(result) = identity.find_number(state)? else { break };
        known.push(Routed { result, deduplicated: true });
    }
    match known.len() {
        0 => Ok(None),
        count if count == routes.len() => Ok(Some(known)),
        _ => Err(Refusal::SeqReused { found: routes[0].record.producer_seq }),
    }
}

/// Plans routes that [`find_whole`] found to be new. If one is refused, all count as rejected.
pub(super) fn check_all(state: &mut State, routes: &[Route]) -> Result<Vec<Plan>, Refusal> {
    let plans = Planner::new(state).plan_all(routes);
    if plans.is_err() {
        for route in routes {
            count_rejected(state, route);
        }
    }
    plans
}

/// Stores routes that have passed [`check_all`].
pub(super) fn store_all(
    state: &mut State,
    routes: Vec<Route>,
    plans: Vec<Plan>,
    effects: &mut Vec<Effect>,
) -> Vec<Routed> {
    let count = routes.len();
    let mut results = Vec::with_capacity(count);

    for (route, plan) in routes.into_iter().zip(plans) {
        let mut identity = Identity::new(state, &route).expect("it was checked, and settles delete no exchange");
        identity.window = identity.window.max(count);

        let routed = store(state, route, plan, effects);
        identity.remember_number(state, routed.result);
        results.push(routed);
    }
    results
}

/// Plans a route of the broker's own, which may enter at an internal exchange and leave out some targets.
pub(super) fn plan(state: &State, route: &Route, skip: impl Fn(&Topic) -> bool) -> Result<Plan, Refusal> {
    Planner::new(state).plan(state.entry_of(route)?, route, |id| skip(&state.topics[&id]))
}

/// Appends the copies, and counts the message at its exchange.
pub(super) fn store(state: &mut State, route: Route, mut plan: Plan, effects: &mut Vec<Effect>) -> Routed {
    let copies = u32::try_from(plan.targets.len()).expect("at most COPIES_MAX");
    let counters = &mut state.routing.traffic_mut(plan.entry).counters;
    counters.received += 1;
    if copies == 0 {
        counters.unroutable += 1;
        return Routed { result: RouteResult::Unroutable, deduplicated: false };
    }
    counters.routed += 1;
    counters.copies += u64::from(copies);

    // The default exchange has no bindings that would keep these topics together.
    if plan.entry == ExchangeId::DEFAULT {
        state.ties.tie(plan.targets.iter().copied());
    }

    mutant!(RoutePartial, plan.targets.truncate(1));
    for id in plan.targets {
        store_copy(state, id, &route, plan.delay_ms, effects);
    }
    Routed { result: RouteResult::Stored { copies }, deduplicated: false }
}

fn store_copy(state: &mut State, id: TopicIncarnation, route: &Route, delay_ms: u64, effects: &mut Vec<Effect>) {
    let topic = &state.topics[&id];

    // The TTL of a publish starts at once, so add the delay.
    let ttls_ms = [route.record.times.ttl_ms, topic.settings.get(Setting::TtlMs)];
    let shortest_ms = ttls_ms.into_iter().filter(|ttl_ms| *ttl_ms != 0).min();
    let ttl_ms = shortest_ms.map_or(0, |ttl_ms| ttl_ms.saturating_add(delay_ms));

    let record = PublishRecord { times: Times { delay_ms, ttl_ms }, ..topic.routed_record(route) };
    publish::store_checked(state, id, record, effects);
}

fn count_rejected(state: &mut State, route: &Route) {
    let Ok(entry) = state.entry_of(route) else { return };
    let id = entry.map_or(ExchangeId::DEFAULT, |exchange| exchange.id);

    let counters = &mut state.routing.traffic_mut(id).counters;
    counters.received += 1;
    counters.rejected += 1;
}

/// Evicts for the entries that the routes may need. This comes first, because it could evict their own producer stream.
pub(super) fn make_room(state: &mut State, routes: &[Route]) {
    let mut needed = ENTRIES_PER_ROUTE * routes.len();
    if state.entries() + (needed + COPIES_MAX) as u64 <= state.defaults().state_entries_max {
        return;
    }

    let mut steps = MATCH_STEPS_MAX;
    for route in routes {
        if let Ok(entry) = state.entry_of(route)
            && plan::delay_ms(entry, route) > 0
        {
            needed += state.targets_from(entry, route, &mut steps).map_or(0, |targets| targets.len());
        }
    }
    capacity::make(state, needed as u64);
}

/// One for the sequence number and one for the idempotency key. Each delayed copy needs another.
const ENTRIES_PER_ROUTE: usize = 2;
