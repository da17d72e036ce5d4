//! `Route`: stores a message in every topic that it reaches, or in none. A partial route stores it in those that accept it.
//!
//! `identity` recognizes a repeat. `plan` matches and checks without changing anything, so that [`store`] cannot fail.

mod identity;
mod plan;

use mortarmq_types::{TopicIncarnation, mutant};

use super::{capacity, publish};
use crate::command::{PublishRecord, Route, Times};
use crate::effect::Effect;
use crate::exchange::{COPIES_MAX, ExchangeId, MATCH_STEPS_MAX, RouteResult, Routed};
use crate::outcome::{Outcome, Published, Refusal};
use crate::rule::Rule;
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
        return Ok(Outcome::Routed(Routed::repeat(result)));
    }

    let routed = match identity.find_key(state)? {
        Some(result) => Routed::repeat(result),
        None => {
            let routed = store_new(state, route, effects)?;
            identity.remember_key(state, routed.result);
            routed
        }
    };

    identity.remember_number(state, routed.result);
    Ok(Outcome::Routed(routed))
}

fn store_new(state: &mut State, route: Route, effects: &mut Vec<Effect>) -> Result<Routed, Refusal> {
    let plan = Planner::new(state).plan_publish(&route).inspect_err(|_| count_rejected(state, &route))?;
    let is_session = route.unresolved.is_some();
    let stored_in = if is_session { Vec::new() } else { plan.stored_in(state) };
    let Some(cause) = plan.first_refusal() else {
        return Ok(Routed { stored_in, ..store(state, route, plan, effects) });
    };

    let refused_by = if is_session { Vec::new() } else { plan.refused_by(state) };
    if is_partial(state, &route, &plan) {
        return Ok(Routed { refused_by, stored_in, ..store(state, route, plan, effects) });
    }

    count_rejected(state, &route);
    count_refused(state, &plan);
    match cause {
        (topic, Refusal::QueueFull { .. }) => {
            Ok(Routed { refused_by, ..Routed::first(RouteResult::QueueFull { topic: *topic }) })
        }
        (_, cause) if refused_by.is_empty() => Err(cause.clone()),
        (_, cause) => Err(Refusal::Targets { cause: Box::new(cause.clone()), topics: refused_by }),
    }
}

/// Whether a route goes ahead although some of its targets refuse it. No subscriber may refuse for the others.
fn is_partial(state: &State, route: &Route, plan: &Plan) -> bool {
    if !state.has(Rule::PartialRoutes) || !(route.is_partial || route.unresolved.is_some()) {
        return false;
    }

    match plan.first_refusal() {
        _ if !plan.targets.is_empty() => true,
        // Nothing is stored. A session may wait for room, or get an error from a queue that it has named. But an error closes
        // its channel, which a mere subscriber must not bring about.
        Some((_, Refusal::TooLarge { .. })) => route.unresolved.is_some() && plan.entry != ExchangeId::DEFAULT,
        Some(_) | None => false,
    }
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
        known.push(Routed::repeat(result));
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

/// Plans the route of a dead letter, which may enter at an internal exchange and leave out some targets.
pub(super) fn plan_forward(state: &State, route: &Route, skip: impl Fn(&Topic) -> bool) -> Result<Plan, Refusal> {
    Planner::for_dead_letter(state).plan(state.entry_of(route)?, route, |id| skip(&state.topics[&id]))
}

/// Appends the copies, and counts the message at its exchange.
pub(super) fn store(state: &mut State, route: Route, mut plan: Plan, effects: &mut Vec<Effect>) -> Routed {
    let [copies, refused] = [plan.targets.len(), plan.refusals.len()].map(|count| count as u32);
    count_refused(state, &plan);

    let counters = &mut state.routing.traffic_mut(plan.entry).counters;
    counters.received += 1;
    let (counter, result) = match (copies, refused) {
        (0, 0) => (&mut counters.unroutable, RouteResult::Unroutable),
        (0, _) => (&mut counters.rejected, RouteResult::Partial { copies, refused }),
        (_, 0) => (&mut counters.routed, RouteResult::Stored { copies }),
        (_, _) => (&mut counters.routed, RouteResult::Partial { copies, refused }),
    };
    *counter += 1;
    counters.copies += u64::from(copies);

    // The default exchange has no bindings that would keep these topics together.
    if plan.entry == ExchangeId::DEFAULT && copies > 0 {
        state.ties.tie(plan.targets.iter().copied());
    }

    mutant!(RoutePartial, plan.targets.truncate(1));
    for id in plan.targets {
        let copy = store_copy(state, id, &route, plan.delay_ms, effects);
        if plan.is_dead_letter {
            state.note_returned(id, copy.partition, route.record.key_hash);
        }
    }
    Routed::first(result)
}

fn store_copy(
    state: &mut State,
    id: TopicIncarnation,
    route: &Route,
    delay_ms: u64,
    effects: &mut Vec<Effect>,
) -> Published {
    let topic = &state.topics[&id];

    // The TTL of a publish starts at once, so add the delay.
    let ttls_ms = [route.record.times.ttl_ms, topic.settings.get(Setting::TtlMs)];
    let shortest_ms = ttls_ms.into_iter().filter(|ttl_ms| *ttl_ms != 0).min();
    let ttl_ms = shortest_ms.map_or(0, |ttl_ms| ttl_ms.saturating_add(delay_ms));

    let record = PublishRecord { times: Times { delay_ms, ttl_ms }, ..topic.routed_record(route) };
    publish::store_checked(state, id, record, effects)
}

fn count_refused(state: &mut State, plan: &Plan) {
    if !plan.refusals.is_empty() && state.has(Rule::RefusedCopiesAreCounted) {
        state.routing.traffic_mut(plan.entry).counters.refused_copies += plan.refusals.len() as u64;
    }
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
    let copies_max =
        if state.has(Rule::FirstMessageHasAnyCopies) { state.topics.len().max(COPIES_MAX) } else { COPIES_MAX };
    if state.entries() + (needed + copies_max) as u64 <= state.defaults().state_entries_max {
        return;
    }

    let mut steps = MATCH_STEPS_MAX;
    for route in routes {
        if let Ok(entry) = state.entry_of(route)
            && plan::delay_ms(state, entry, route) > 0
        {
            needed += state.targets_from(entry, route, &mut steps).map_or(0, |targets| targets.len());
        }
    }
    capacity::make(state, needed as u64);
}

/// One for the sequence number and one for the idempotency key. Each delayed copy needs another.
const ENTRIES_PER_ROUTE: usize = 2;
