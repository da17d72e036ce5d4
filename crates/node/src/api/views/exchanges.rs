//! Describes exchanges. Their counters add up in every response (P9).

use mortarmq_admin_api::{self as api, ExchangeBalance, ExchangeCounters, ExchangeView};
use mortarmq_shard::State;
use mortarmq_shard::exchange::{Exchange, ExchangeDefinition, ExchangeSettings, ExchangeType, RouteCounters};

/// Describes an exchange without bindings or messages.
#[must_use]
pub fn exchange_view(definition: &ExchangeDefinition) -> ExchangeView {
    let ExchangeSettings { kind, alternate, internal, auto_delete, delay_header } = definition.settings.clone();
    let kind = match kind {
        ExchangeType::Direct => api::ExchangeType::Direct,
        ExchangeType::Fanout => api::ExchangeType::Fanout,
        ExchangeType::Topic => api::ExchangeType::Topic,
        ExchangeType::Headers => api::ExchangeType::Headers,
    };

    let name = definition.name.clone();
    let owner = definition.owner.clone();
    ExchangeView { name, kind, alternate, internal, auto_delete, delay_header, owner, ..ExchangeView::default() }
}

/// Describes those of the named exchanges that exist.
pub(crate) fn describe(state: &State, names: &[String]) -> Vec<ExchangeView> {
    let view = |exchange: &Exchange| ExchangeView {
        bindings: exchange.binding_count() as u64,
        counters: counters(state, exchange),
        ..exchange_view(&exchange.definition)
    };
    names.iter().filter_map(|name| state.catalog.exchanges.get(name)).map(view).collect()
}

pub(crate) fn balances(state: &State) -> Vec<ExchangeBalance> {
    let balance = |exchange: &Exchange| ExchangeBalance {
        exchange: exchange.definition.name.clone(),
        bindings: exchange.binding_count() as u64,
        counters: counters(state, exchange),
    };
    state.catalog.exchanges.iter().map(balance).collect()
}

fn counters(state: &State, exchange: &Exchange) -> ExchangeCounters {
    let RouteCounters { received, routed, unroutable, rejected, copies } = state.route_counters(exchange.id);
    ExchangeCounters { received, routed, unroutable, rejected, copies }
}
