//! The headers in which RabbitMQ reports the deaths of a message.

use mortarmq_shard::deaths::{DeathEntry, DeathReason, Deaths};

use super::names::client_name;
use super::table::Writer;

/// Writes `x-death`, `x-first-death-*` and `x-last-death-*`. A message has its `expiration` only until its first death.
pub(super) fn put_deaths(headers: &mut Writer, deaths: &Deaths, names: &[&str], expiration: Option<&[u8]>) {
    let mut list = Writer::default();
    for death in deaths.entries() {
        list.table(&entry(death, names, if death.is_first { expiration } else { None }));
    }
    headers.name("x-death").array(&list);

    let first = deaths.entries().iter().find(|death| death.is_first);
    for (which, death) in [("first", first), ("last", deaths.entries().first())] {
        let Some(death) = death else { continue };
        let exchange = match &death.last_exchange {
            Some(exchange) if which == "last" => exchange,
            _ => &death.exchange,
        };

        headers.name(format!("x-{which}-death-exchange")).string(spelled(exchange, death, names));
        headers.name(format!("x-{which}-death-queue")).string(spelled(&death.topic, death, names));
        headers.name(format!("x-{which}-death-reason")).string(reason_name(death.reason));
    }
}

fn entry(death: &DeathEntry, names: &[&str], expiration: Option<&[u8]>) -> Writer {
    let mut keys = Writer::default();
    for key in &death.routing_keys {
        keys.string(key);
    }

    let mut entry = Writer::default();
    if let Some(expiration) = expiration {
        entry.name("original-expiration").string(expiration);
    }
    entry.name("count").integer(death.count);
    entry.name("reason").string(reason_name(death.reason));
    entry.name("queue").string(spelled(&death.topic, death, names));
    entry.name("time").timestamp(death.time_ms / 1000);
    entry.name("exchange").string(spelled(&death.exchange, death, names));
    entry.name("routing-keys").array(&keys);
    entry
}

/// A routing key is often the name of the queue.
fn spelled(stored: &str, death: &DeathEntry, names: &[&str]) -> String {
    client_name(stored, death.routing_keys.iter().map(String::as_str).chain(names.iter().copied())).into_owned()
}

const fn reason_name(reason: DeathReason) -> &'static str {
    match reason {
        DeathReason::Rejected => "rejected",
        DeathReason::Ttl => "expired",
        DeathReason::Overflow => "maxlen",
        DeathReason::MaxAttempts => "delivery_limit",
    }
}
