//! The routing client's exchanges, queues and bindings.
//!
//! Each binding has its own pattern, and is added once and removed once. The times of those calls and their replies then tell
//! which messages it must have matched, and which it cannot have.

use std::ops::Range;

use mortarmq_node::{AdminOperation, Call, CatalogChange, Outcome};
use mortarmq_shard::exchange::{Binding, Destination, ExchangeDefinition, ExchangeSettings, ExchangeType};
use mortarmq_shard::{ExchangeCommand, Setting};

use super::RouterCall;
use crate::clients::operator::changes::{new_queue, settings};
use crate::world::{Replied, World};

/// One binding, as the client has seen it.
#[derive(Debug)]
pub(super) struct BindingHistory {
    pub(super) queue: usize,
    /// From the first call to the confirmation, in microseconds; [`NEVER`] until each has happened.
    bind_us: Range<u64>,
    unbind_us: Range<u64>,
    /// Whether a bind of unknown outcome could still arrive after the unbind.
    may_return: bool,
}

impl BindingHistory {
    pub(super) fn note_reply(&mut self, replied: &Replied, now_us: u64) {
        let result = &replied.reply.result;
        let is_bind = self.unbind_us.start == NEVER;
        let is_unknown = result.as_ref().is_err_and(|failure| failure.outcome == Outcome::Unknown);
        self.may_return |= is_bind && (is_unknown || replied.may_be_retried);

        if result.is_ok() {
            let call_us = if is_bind { &mut self.bind_us } else { &mut self.unbind_us };
            call_us.end = now_us;
        }
    }

    pub(super) const fn existed_throughout(&self, route_us: &Range<u64>) -> bool {
        self.bind_us.end < route_us.start && route_us.end < self.unbind_us.start
    }

    pub(super) const fn may_have_existed(&self, route_us: &Range<u64>) -> bool {
        self.bind_us.start <= route_us.end && (self.may_return || route_us.start <= self.unbind_us.end)
    }
}

impl World {
    /// Creates whatever is missing, or learns the queues once nothing is.
    pub(super) fn declare_topology(&mut self) {
        let Some(catalog) = self.newest_state().map(|state| state.catalog.clone()) else { return };
        if self.router.rng.coin() {
            return;
        }

        let mut changes = Vec::new();
        for (queue, name) in QUEUES.into_iter().enumerate() {
            if catalog.topic(name).is_none() {
                changes.push(create_queue(queue, self.router.rng.between(1, 2)));
            }
        }
        for (name, kind) in [(EXCHANGE, ExchangeType::Topic), (DEAD_LETTER_EXCHANGE, ExchangeType::Fanout)] {
            if catalog.exchanges.get(name).is_none() {
                let settings = ExchangeSettings { kind, ..Default::default() };
                let definition = ExchangeDefinition { name: name.to_owned(), settings, ..Default::default() };
                changes.push(CatalogChange::Exchange(ExchangeCommand::Create(definition).into()));
            }
        }
        if catalog.exchanges.get(DEAD_LETTER_EXCHANGE).is_none_or(|exchange| exchange.binding_count() == 0) {
            let source = DEAD_LETTER_EXCHANGE.to_owned();
            let bind = ExchangeCommand::Bind { source, binding: binding_to(DEAD, ""), owner: None };
            changes.push(CatalogChange::Exchange(bind.into()));
        }

        if changes.is_empty() {
            self.router.topics = QUEUES.iter().filter_map(|name| Some(catalog.topic(name)?.id)).collect();
        }
        for change in changes {
            self.change_catalog(change);
        }
    }

    /// Sometimes begins a bind or an unbind, and repeats those that are unconfirmed.
    pub(super) fn change_bindings(&mut self) {
        if self.router.rng.one_in(6) {
            let queue = *self.router.rng.pick(&[PLAIN, REJECTING, EVICTING]);
            let bind_us = self.now_us..NEVER;
            self.router.bindings.push(BindingHistory { queue, bind_us, unbind_us: NEVER..NEVER, may_return: false });
        }

        for number in 0..self.router.bindings.len() {
            let history = &mut self.router.bindings[number];
            let is_bound = history.bind_us.end != NEVER && history.unbind_us.start == NEVER;
            if history.unbind_us.end != NEVER || (is_bound && !self.router.rng.one_in(40)) {
                continue;
            }

            let source = EXCHANGE.to_owned();
            let binding = binding_to(history.queue, &format!("{number}.{}", ["created", "*", "#"][number % 3]));
            let command = if history.bind_us.end == NEVER {
                ExchangeCommand::Bind { source, binding, owner: None }
            } else {
                history.unbind_us.start = history.unbind_us.start.min(self.now_us);
                ExchangeCommand::Unbind { source, binding, owner: None }
            };

            let call = Call::Admin(AdminOperation::Catalog(CatalogChange::Exchange(command.into())));
            self.router_calls(RouterCall::Change { binding: number }, call);
        }
    }
}

fn binding_to(queue: usize, key: &str) -> Binding {
    Binding::new(Destination::Topic(QUEUES[queue].to_owned()), key)
}

fn create_queue(queue: usize, partitions: u64) -> CatalogChange {
    let mut settings =
        settings([(Setting::Partitions, partitions), (Setting::MaxAttempts, 0), (Setting::RetentionMs, 0)]);
    if matches!(queue, REJECTING | EVICTING) {
        settings.insert("max_ready".to_owned(), 5.into());
    }
    if queue == EVICTING {
        settings.insert("overflow".to_owned(), "evict".into());
        settings.insert("dead_letter_exchange".to_owned(), DEAD_LETTER_EXCHANGE.into());
    }

    new_queue(QUEUES[queue], settings)
}

pub(super) const EXCHANGE: &str = "events";
pub(super) const DEAD_LETTER_EXCHANGE: &str = "events-dead";

pub(super) const QUEUES: [&str; 4] = ["routed", "routed-capped", "routed-evicting", "routed-dead"];
const PLAIN: usize = 0;
pub(super) const REJECTING: usize = 1;
pub(super) const EVICTING: usize = 2;
pub(super) const DEAD: usize = 3;

const NEVER: u64 = u64::MAX;
