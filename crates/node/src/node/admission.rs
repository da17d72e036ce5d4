//! Admission: a request becomes a command in the open batch, gets an immediate response, or is refused up front.

use mortarmq_calls::refusal::failure;
use mortarmq_calls::{Failure, Request};
use mortarmq_shard::command::{CreateTopic, ITEMS_MAX, OwnerAction, OwnerCommand};
use mortarmq_shard::{Command, Refusal, SettleItem, SettleKind};
use mortarmq_types::Mutant;
use mortarmq_wire::ErrorCode;

use crate::api::address::{Address, ReplySlot};
use crate::api::config::Now;
use crate::api::options;
use crate::api::reply::Response;
use crate::calls::serve::{LEASE_TOO_LONG, extends_too_long};
use crate::consume::notices::confirm_notice;
use crate::consume::requests::PullLimits;
use crate::consume::resume::add_auto_resume;
use crate::engine::settles::delivery_count;
use crate::node::Node;
use crate::read::read_index::PendingQuery;
use crate::write::waiter::WaiterKind;

impl Node {
    /// Admits one request.
    pub(crate) fn admit(&mut self, now: Now, address: Address, request: Request) {
        if let Request::Pull { subscription, max_messages, max_bytes, min_bytes, wait_ms } = request {
            let wanted = PullLimits { subscription, max_messages, max_bytes, min_bytes, wait_ms };
            self.consumers.admit_pull(&mut self.engine, now, address, &wanted);
            return;
        }
        let slots = request.reply_slots();
        let publishes = request.run().is_some();
        let Some(to) = self.engine.connections.take_slots(address, slots, publishes) else { return };
        self.admit_at(now, to, request);
    }

    /// Admits a request that already has a slot in its connection's response order.
    pub(crate) fn admit_at(&mut self, now: Now, to: ReplySlot, request: Request) {
        let slots = request.reply_slots();
        if let Some(failure) = self.engine.refuse_early(&request) {
            self.engine.respond_all(to, slots, &failure);
            if let (true, Request::Publish(run)) = (Mutant::RefusedAppended.is_on() && self.is_leader(), &request) {
                self.engine.writes.proposer_mut().open.add_run(run, WaiterKind::Nobody);
            }
            return;
        }

        let must_wait = self.is_leader() && (self.engine.writes.proposer().is_full() || self.lacks_placement());
        if must_wait || self.cluster.transfers.is_transferring() {
            self.engine.writes.proposer_mut().park(now.monotonic, to, request);
        } else {
            self.add_request(now, to, request);
        }
    }

    /// Moves parked requests into the new open batch, even during a transfer: streams admit nothing then, so these came before it.
    pub(crate) fn admit_overflow(&mut self, now: Now) {
        while !self.engine.writes.batch().is_full() && !self.lacks_placement() {
            let Some(parked) = self.engine.writes.proposer_mut().unpark_if(|_| true) else {
                return;
            };
            self.add_request(now, parked.to, parked.request);
        }
    }

    /// Whether this leader's state may not show yet which topics are in its shard.
    fn lacks_placement(&self) -> bool {
        !self.is_ready() && self.engine.base.state().is_sharded()
    }

    fn add_request(&mut self, now: Now, to: ReplySlot, request: Request) {
        let slots = request.reply_slots();
        if let Err(failure) = self.dispatch_request(now, to, request) {
            self.engine.respond_all(to, slots, &failure);
        }
    }

    fn dispatch_request(&mut self, now: Now, to: ReplySlot, mut request: Request) -> Result<(), Failure> {
        if self.engine.base.state().is_sharded() {
            if self.send_back(to, &request) {
                return Ok(());
            }
            self.outgoing_moves.charge(&self.engine.base, &request)?;
        }
        check_settles(&request)?;
        self.engine.fit_settles_to_disk(&mut request)?;

        let Self { engine, consumers, .. } = self;
        let member = |subscription| engine.connections.find_member(to.address, subscription);

        match request {
            Request::Ping => engine.respond(to, Ok(Response::Pong)),
            Request::Absent(keys) => {
                engine.connections.replace_absent(to.address, keys);
                engine.respond(to, Ok(Response::Pong));
            }
            Request::Refused(failure) => return Err(failure),
            Request::Publish(run) if run.is_routes() => engine.add_routes(now.monotonic, to, run)?,
            Request::Publish(run) => engine.add_publish(to, &run)?,
            Request::Transaction { source, acks, run } => engine.add_transaction(to, source, acks, &run)?,
            Request::Commit { settles, run } => engine.add_commit(to, settles, run.as_ref())?,
            Request::Declare { name, partitions, options } => {
                engine.add_declare(to, name, options::topic(&options, partitions)?)?;
            }
            Request::Delete { name } => {
                engine.writes.add_command(&Command::DeleteTopic { name }, WaiterKind::Connection(to));
            }
            Request::DeclareOwned { name, partitions, options, owner } => {
                let settings = options::topic(&options, partitions)?;
                let command = OwnerCommand { owner, action: OwnerAction::Create(CreateTopic { name, settings }) };
                engine.writes.add_command(&Command::Owner(command), WaiterKind::Connection(to));
            }
            Request::DeclareExisting { name, partitions, options, if_missing } => {
                let topic = Box::new(CreateTopic { name, settings: options::topic(&options, partitions)? });
                engine.reads.await_read_index(PendingQuery::Declare { to, topic, if_missing });
            }
            Request::DeleteOwned { name, owner } => {
                let command = OwnerCommand { owner, action: OwnerAction::Delete(name) };
                engine.writes.add_command(&Command::Owner(command), WaiterKind::Connection(to));
            }
            Request::Metadata { names } => engine.reads.await_read_index(PendingQuery::Metadata { to, names }),
            Request::Subscribe(subscribe) => consumers.add_subscribe(engine, now, to, subscribe),
            Request::Member(request) => self.add_member_request(to, request)?,
            Request::Resume(resume) => add_auto_resume(engine, to, resume),
            Request::Settle { subscription, items } => {
                let (group, holder) = member(subscription)?;
                if items.iter().any(|item| item.kind == SettleKind::Release) && engine.writes.is_resuming(holder) {
                    return Err(failure(&Refusal::UnknownMember));
                }
                engine.add_settle(to, group, items);
            }
            Request::SettleGroup { group, items } => engine.add_settle(to, group, items),
            Request::ConfirmNotice { subscription, kind, ownership_epoch } => {
                confirm_notice(engine, to, member(subscription)?, kind, ownership_epoch);
            }
            Request::Credit { subscription, add, messages, bytes } => {
                let result = consumers.set_credit(&engine.base, member(subscription)?, add, messages, bytes);
                engine.respond(to, result);
            }
            Request::Heartbeat { subscription, leave: false } => {
                consumers.heartbeat(engine, now, to, member(subscription)?);
            }
            Request::Heartbeat { subscription, leave: true } => {
                consumers.leave(engine, to, subscription, member(subscription)?);
            }
            Request::Pull { .. } => unreachable!("a pull has no response slot, and the caller parks it"),
        }
        Ok(())
    }
}

/// Rejects settles whose command could not be decoded from the log (P11).
fn check_settles(request: &Request) -> Result<(), Failure> {
    match request {
        Request::Transaction { acks, .. } if acks.is_empty() || !acks.iter().all(|it| it.kind.is_transactional()) => {
            malformed("a transaction has at least one ack, and no other settle")
        }
        Request::Settle { items, .. }
        | Request::SettleGroup { items, .. }
        | Request::Transaction { acks: items, .. } => check_items(items),
        Request::Commit { settles, .. } => settles.iter().try_for_each(|settle| check_items(&settle.items)),
        _ => Ok(()),
    }
}

fn check_items(items: &[SettleItem]) -> Result<(), Failure> {
    if delivery_count(items) > ITEMS_MAX as u64 || items.len() > ITEMS_MAX {
        return malformed(&format!("a settle request may contain at most {ITEMS_MAX} deliveries"));
    }
    if items.iter().any(|item| item.kind.saved().len() > ITEMS_MAX) {
        return malformed(&format!("a save may contain at most {ITEMS_MAX} values"));
    }
    if items.iter().any(|item| matches!(&item.kind, SettleKind::Await { jobs, .. } if jobs.len() > ITEMS_MAX)) {
        return malformed(&format!("a wait may name at most {ITEMS_MAX} runs of jobs"));
    }
    if items.iter().any(|item| extends_too_long(&item.kind)) {
        return malformed(LEASE_TOO_LONG);
    }
    Ok(())
}

fn malformed(text: &str) -> Result<(), Failure> {
    Err(Failure::new(ErrorCode::MalformedPayload, text))
}
