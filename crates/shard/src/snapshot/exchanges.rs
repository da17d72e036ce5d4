//! The section of a snapshot that holds the [exchanges](crate::exchange). It is absent without exchanges and traffic.
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | exchange count | 8 | the next two rows repeat, ordered by name | a duplicate |
//! | id, created_at | 8, 8 | the commit index and wall clock at creation | two exchanges that share their traffic |
//! | definition | 8 + n | as in its command | |
//! | bindings | | per exchange: a count (8), then each binding (8 + n) as in its command, ascending | a missing destination |
//! | variants | 1 + n × 8 | from version 4 on, after each binding | an unbind that removes more than it should |
//! | traffic count | 8 | the remaining rows repeat, ordered by id | |
//! | id | 8 | 0 for the default exchange | the traffic of a deleted exchange |
//! | routed, unroutable, rejected, copies | 4 × 8 | | |
//! | refused copies | 8 | from version 4 on | |
//! | clock offsets | 3 × 8 | as for a topic that has moved | a window that a move shortens (P3) |
//! | producers and keys | n | as for a [topic], with a result in place of each partition and sequence | a repeat routed again (P3) |
//!
//! A result is 0 and the number of copies, 1 and 1 if unroutable, 2 and the topic that was full, or 3 and the numbers of refused
//! and stored copies (4, 4).

use std::collections::BTreeSet;

use bytes::{BufMut, BytesMut};
use mortarmq_types::{CommitIndex, WallTime};

use super::head::Head;
use super::section::{self, Body, NUMBER_MAX, Reader, Section, put_sized};
use super::{SnapshotError, StateSnapshot, families, topic};
use crate::exchange::traffic::Traffic;
use crate::exchange::{Binding, Exchange, ExchangeDefinition, ExchangeId, RouteCounters, RouteResult, VARIANTS_MAX};
use crate::state::State;

pub(super) fn put(out: &mut BytesMut, snapshot: &StateSnapshot) {
    let exchanges = &snapshot.catalog.exchanges;
    if exchanges.is_empty() && snapshot.traffic.is_empty() {
        return;
    }

    section::put(out, Section::Exchanges, |out| {
        out.put_u64(exchanges.len() as u64);
        for exchange in exchanges.iter() {
            out.put_u64(exchange.id.0.get());
            out.put_u64(exchange.created_at.get());
            put_sized(out, |out| exchange.definition.encode(out));
        }

        for exchange in exchanges.iter() {
            out.put_u64(exchange.binding_count() as u64);
            for binding in exchange.bindings(None) {
                put_sized(out, |out| binding.encode(out));
                if snapshot.head.layout_version() >= 4 {
                    let variants = exchange.variants(binding);
                    out.put_u8(variants.len() as u8);
                    out.extend(variants.iter().flat_map(|variant| variant.to_be_bytes()));
                }
            }
        }

        out.put_u64(snapshot.traffic.len() as u64);
        for (id, traffic) in &snapshot.traffic {
            let RouteCounters { routed, unroutable, rejected, copies, .. } = traffic.counters;
            for field in [id.0.get(), routed, unroutable, rejected, copies] {
                out.put_u64(field);
            }
            if snapshot.head.layout_version() >= 4 {
                out.put_u64(traffic.counters.refused_copies);
            }
            families::put_clock(out, traffic.clock);
            topic::put_producers(out, &traffic.producers);
            topic::put_keys(out, &traffic.keys);
        }
    });
}

pub(super) fn take(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    let Some(mut body) = reader.optional_section(Section::Exchanges)? else { return Ok(()) };

    for source in take_exchanges(&mut body, state)? {
        take_bindings(&mut body, state, &source)?;
    }
    take_traffic(&mut body, state)?;
    body.finish()
}

/// Returns their names.
fn take_exchanges(body: &mut Body, state: &mut State) -> Result<Vec<String>, SnapshotError> {
    let mut names = Vec::new();
    let mut ids = BTreeSet::new();

    for index in 0..body.u64()? {
        let id = ExchangeId(CommitIndex::new(body.u64_in("exchange id", 1, state.commit_index.get())?));
        let created_at = WallTime::new(body.u64()?);
        let definition = ExchangeDefinition::decode(body.long_bytes("exchange")?);
        let definition = definition.ok_or_else(|| body.wrong("exchange", index))?;
        if !ids.insert(id) || names.last() >= Some(&definition.name) {
            return Err(body.wrong("exchange", index));
        }

        names.push(definition.name.clone());
        let exchange = Exchange::new(id, created_at, definition.into());
        state.add_exchange(exchange).map_err(|_| body.wrong("exchanges", index))?;
    }
    Ok(names)
}

fn take_bindings(body: &mut Body, state: &mut State, source: &str) -> Result<(), SnapshotError> {
    let has_variants = state.defaults().apply_version >= 4;
    let mut previous = None;
    for index in 0..body.u64()? {
        let binding = Binding::decode(body.long_bytes("binding")?).ok_or_else(|| body.wrong("binding", index))?;
        if previous.as_ref() >= Some(&binding) || state.bind(source, binding.clone()).is_err() {
            return Err(body.wrong("binding", index));
        }
        if has_variants {
            let count = body.u8()?;
            if usize::from(count) > VARIANTS_MAX {
                return Err(body.wrong("variants", count.into()));
            }
            let variants = (0..count).map(|_| body.u64()).collect::<Result<_, _>>()?;
            state.exchanges_mut().set_variants(source, &binding, variants);
        }
        previous = Some(binding);
    }
    Ok(())
}

fn take_traffic(body: &mut Body, state: &mut State) -> Result<(), SnapshotError> {
    let head = Head::of(state);
    let limits = RouteResult::packed_limits(state.last_topic);
    let mut ids = state.exchange_ids().into_iter();

    for _ in 0..body.u64()? {
        let id = ExchangeId(CommitIndex::new(body.u64()?));
        if !ids.any(|later| later == id) {
            return Err(body.wrong("traffic", id.0.get()));
        }

        let routed = body.u64_in("routed", 0, NUMBER_MAX)?;
        let unroutable = body.u64_in("unroutable", 0, NUMBER_MAX)?;
        let rejected = body.u64_in("rejected", 0, NUMBER_MAX)?;
        let copies = body.u64_in("copies", routed, NUMBER_MAX)?;
        let refused_copies = if head.layout_version() >= 4 { body.u64_in("refused copies", 0, NUMBER_MAX)? } else { 0 };
        let received = routed + unroutable + rejected;
        let counters = RouteCounters { received, routed, unroutable, rejected, copies, refused_copies };

        let clock = families::take_clock(body)?;
        let producers = topic::take_producers(body, &limits, head.now(clock))?;
        let keys = topic::take_keys(body, &limits, &head, head.now(clock))?;
        state.insert_traffic(id, Traffic { counters, producers, keys, clock });
    }
    Ok(())
}
