//! Describes exchanges. Their counters add up in every response (P9).

use mortarmq_admin_api::{ExchangeBalance, ExchangeCounters, ExchangeView};
use mortarmq_calls::exchange_view;
use mortarmq_shard::State;
use mortarmq_shard::exchange::{Exchange, ExchangeId, RouteCounters};

/// Describes those of the named exchanges that exist.
pub(crate) fn describe(state: &State, names: &[String]) -> Vec<ExchangeView> {
    let view = |exchange: &Exchange| ExchangeView {
        bindings: exchange.binding_count() as u64,
        counters: counters(state, exchange.id),
        ..exchange_view(&exchange.definition)
    };
    names.iter().filter_map(|name| state.catalog.exchanges.get(name)).map(view).collect()
}

pub(crate) fn balances(state: &State) -> Vec<ExchangeBalance> {
    let balance = |exchange: &Exchange| ExchangeBalance {
        exchange: exchange.definition.name.clone(),
        bindings: exchange.binding_count() as u64,
        counters: counters(state, exchange.id),
    };
    state.catalog.exchanges.iter().map(balance).collect()
}

pub(crate) fn counters(state: &State, id: ExchangeId) -> ExchangeCounters {
    let RouteCounters { received, routed, unroutable, rejected, copies, refused_copies } = state.route_counters(id);
    ExchangeCounters { received, routed, unroutable, rejected, copies, refused_copies }
}
