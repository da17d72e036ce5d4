//! The headers in which RabbitMQ reports the deaths of a message.

use mortarmq_shard::deaths::{DeathEntry, DeathReason, Deaths};

use super::deliver::client_name;
use super::table::Writer;

/// Writes `x-death`, `x-first-death-*` and `x-last-death-*`. A message has its `expiration` only until its first death.
pub(super) fn put_deaths(headers: &mut Writer, deaths: &Deaths, expiration: Option<&[u8]>) {
    let mut list = Writer::default();
    for death in deaths.entries() {
        list.table(&entry(death, if death.is_first { expiration } else { None }));
    }
    headers.name("x-death").array(&list);

    let first = deaths.entries().iter().find(|death| death.is_first);
    for (which, death) in [("first", first), ("last", deaths.entries().first())] {
        let Some(death) = death else { continue };
        let exchange = match &death.last_exchange {
            Some(exchange) if which == "last" => exchange,
            _ => &death.exchange,
        };

        headers.name(format!("x-{which}-death-exchange")).string(&*client_name(exchange));
        headers.name(format!("x-{which}-death-queue")).string(&*client_name(&death.topic));
        headers.name(format!("x-{which}-death-reason")).string(reason_name(death.reason));
    }
}

fn entry(death: &DeathEntry, expiration: Option<&[u8]>) -> Writer {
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
    entry.name("queue").string(&*client_name(&death.topic));
    entry.name("time").timestamp(death.time_ms / 1000);
    entry.name("exchange").string(&*client_name(&death.exchange));
    entry.name("routing-keys").array(&keys);
    entry
}

const fn reason_name(reason: DeathReason) -> &'static str {
    match reason {
        DeathReason::Rejected => "rejected",
        DeathReason::Ttl => "expired",
        DeathReason::Overflow => "maxlen",
        DeathReason::MaxAttempts => "delivery_limit",
    }
}
