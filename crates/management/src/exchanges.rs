//! Exchanges and bindings, with those that RabbitMQ has without a declaration.

use std::collections::BTreeMap;

use mortarmq_admin_api::{ExchangeRequest, ExchangeType, HeaderMatch, IncomingBinding};
use mortarmq_amqp::topology::{Declaration, STANDARD_EXCHANGES};
use mortarmq_amqp::{Vhost, as_written};
use mortarmq_service::{Caller, DefinedExchange, VisibleExchanges};
use mortarmq_shard::Catalog;
use mortarmq_shard::names::prefix_of;
use serde_json::{Value, json};

use crate::queues::{self, is_queue};

/// Whether a stored name belongs to a vhost, if one is given.
pub(crate) fn is_in(vhost: Option<&Vhost>, stored: &str) -> bool {
    vhost.is_none_or(|vhost| vhost.prefix() == prefix_of(stored))
}

/// By name, the vhosts in which the caller sees an object, and `/` if it has a grant there.
pub(crate) fn vhosts(visible: &VisibleExchanges, catalog: &Catalog, caller: &Caller) -> BTreeMap<String, Vhost> {
    let of_queues = visible_queues(catalog, caller).map(Vhost::of);
    let of_exchanges = visible.definitions().map(|exchange| Vhost::of(&exchange.settings.name));
    let default = Some(Vhost::default()).filter(|vhost| vhost.is_open_to(&caller.rights));
    of_queues.chain(of_exchanges).chain(default).map(|vhost| (vhost.to_string(), vhost)).collect()
}

/// The exchanges of all vhosts, or of one.
pub(crate) fn all(visible: &VisibleExchanges, catalog: &Catalog, caller: &Caller, vhost: Option<Vhost>) -> Vec<Value> {
    let declared = visible.definitions().filter(|exchange| is_in(vhost.as_ref(), &exchange.settings.name));
    let mut all: BTreeMap<_, _> = declared.map(|exchange| (exchange.settings.name.clone(), exchange)).collect();

    for vhost in vhost.map_or_else(|| vhosts(visible, catalog, caller).into_values().collect(), |one| vec![one]) {
        for (name, kind) in STANDARD_EXCHANGES.into_iter().chain([("", ExchangeType::Direct)]) {
            let settings = ExchangeRequest { name: vhost.qualify(name), kind, ..ExchangeRequest::default() };
            if name.is_empty() || caller.rights.may_see(&settings.name) {
                all.entry(settings.name.clone()).or_insert(DefinedExchange { settings, attributes: BTreeMap::new() });
            }
        }
    }
    all.values().map(describe).collect()
}

/// The bindings of all vhosts, or of one.
pub(crate) fn bindings(
    visible: &VisibleExchanges,
    catalog: &Catalog,
    caller: &Caller,
    vhost: Option<&Vhost>,
) -> Vec<Value> {
    let implicit = visible_queues(catalog, caller).filter(|topic| is_in(vhost, topic));
    let explicit = visible.bindings().filter(|binding| is_in(vhost, &binding.source));
    let implicit = implicit.map(|topic| default_binding(topic, catalog));
    implicit.chain(explicit.map(|binding| describe_binding(binding, catalog))).collect()
}

/// The bindings that lead to one queue.
pub(crate) fn bindings_to(visible: &VisibleExchanges, catalog: &Catalog, topic: &str) -> Vec<Value> {
    let explicit = visible.bindings_to(topic).map(|binding| describe_binding(binding, catalog));
    [default_binding(topic, catalog)].into_iter().chain(explicit).collect()
}

fn visible_queues<'a>(catalog: &'a Catalog, caller: &'a Caller) -> impl Iterator<Item = &'a str> {
    catalog.topics().map(|(name, _)| name.as_str()).filter(|name| is_queue(name) && caller.rights.may_see(name))
}

fn describe(DefinedExchange { settings, attributes }: &DefinedExchange) -> Value {
    let declared = Declaration::stored_in(attributes).unwrap_or_default().0;
    let mut exchange = json!({
        "name": Declaration::name_in(Some(attributes), &settings.name),
        "vhost": Vhost::of(&settings.name).to_string(),
        "type": settings.kind,
        "durable": declared.get("durable").unwrap_or(&Value::Bool(true)),
        "auto_delete": settings.auto_delete,
        "internal": settings.internal,
        "arguments": {},
    });

    if let Some(alternate) = &settings.alternate {
        exchange["arguments"]["alternate-exchange"] = as_written(alternate).into();
    }
    if settings.delay_header.as_deref() == Some(mortarmq_amqp::DELAY_HEADER) {
        exchange["arguments"]["x-delayed-type"] = std::mem::replace(&mut exchange["type"], "x-delayed-message".into());
    }
    exchange
}

/// The default exchange reaches every queue by its name.
fn default_binding(topic: &str, catalog: &Catalog) -> Value {
    let name = queues::name_of(topic, catalog);
    json!({
        "source": "",
        "vhost": Vhost::of(topic).to_string(),
        "destination": name,
        "destination_type": "queue",
        "routing_key": name,
        "arguments": {},
    })
}

fn describe_binding(IncomingBinding { source, binding }: IncomingBinding, catalog: &Catalog) -> Value {
    let (destination, kind) = match binding.topic {
        Some(topic) => (queues::name_of(&topic, catalog), "queue"),
        None => (exchange_name(&binding.exchange.unwrap_or_default(), catalog), "exchange"),
    };

    json!({
        "source": exchange_name(&source, catalog),
        "vhost": Vhost::of(&source).to_string(),
        "destination": destination,
        "destination_type": kind,
        "routing_key": binding.key,
        "arguments": binding.matching.map_or_else(|| json!({}), match_arguments),
    })
}

fn exchange_name(stored: &str, catalog: &Catalog) -> String {
    let attributes = catalog.exchanges.get(stored).map(|exchange| &exchange.definition.attributes);
    Declaration::name_in(attributes, stored)
}

fn match_arguments(HeaderMatch { mode, headers }: HeaderMatch) -> Value {
    let suffix = if headers.keys().any(|name| name.starts_with("x-")) { "-with-x" } else { "" };
    let mut arguments = json!(headers);
    arguments["x-match"] = format!("{mode}{suffix}").into();
    arguments
}
