//! Admission control: a request becomes a command in the open batch, gets an immediate response, or is refused up front.

use mortarmq_calls::Failure;
use mortarmq_shard::command::{CreateTopic, ITEMS_MAX, OwnerAction, OwnerCommand, Settle};
use mortarmq_shard::{Command, PublishRun, Refusal, SettleCode, SettleItem, SettleKind};
use mortarmq_types::{ConnectionId, Mutant, PathId, Seq};
use mortarmq_wire::{ErrorCode, Outcome};

use crate::admin::queries::PendingQuery;
use crate::api::config::Now;
use crate::api::options;
use crate::api::refusal::{back_pressure, failure, unknown};
use crate::api::reply::{Reply, Response};
use crate::api::request::{Request, Source};
use crate::calls::serve::CALLS;
use crate::cluster::leadership::LeaderState;
use crate::consume::requests::PullLimits;
use crate::node::Node;
use crate::write::open_batch::{Waiter, WaiterKind};

impl Node {
    /// Admits one request.
    pub(crate) fn admit(&mut self, now: Now, connection: ConnectionId, request: Request) {
        if let Request::Pull { subscription, max_messages, max_bytes, min_bytes, wait_ms } = request {
            let wanted = PullLimits { subscription, max_messages, max_bytes, min_bytes, wait_ms };
            self.admit_pull(now, connection, &wanted);
            return;
        }
        let slots = request.reply_slots();
        let publishes = matches!(request, Request::Publish(_) | Request::Transaction { .. });
        let Some(slot) = self.connections.take_slots(connection, slots, publishes) else { return };
        let request = self.downgrade(request);
        let Some(request) = self.forward(now, (connection, slot), request) else { return };
        self.admit_at(now, connection, slot, request);
    }

    /// Replaces a request that an older node of the cluster could not decode.
    fn downgrade(&self, request: Request) -> Request {
        match request {
            Request::DeclareOwned { name, partitions, options, .. } if self.refusal_for_owners().is_some() => {
                Request::Declare { name, partitions, options }
            }
            // Clients would retry `UPGRADE_REQUIRED` until they time out.
            Request::DeleteOwned { .. } if self.refusal_for_owners().is_some() => {
                let text =
                    "until every node is upgraded, a delete needs the admin grant or the HTTP API; nothing was changed";
                Request::Refused(Failure::new(ErrorCode::Forbidden, text))
            }
            other => other,
        }
    }

    /// The error for an [`OwnerCommand`] before every node supports it.
    pub(crate) fn refusal_for_owners(&self) -> Option<Failure> {
        let needed = OwnerCommand::APPLY_VERSION;
        let active = self.shard.state().defaults().apply_version;

        (active < needed).then(|| failure(&Refusal::ApplyVersion { needed, active }))
    }

    /// Admits a request that already has a slot in its connection's response order.
    pub(crate) fn admit_at(&mut self, now: Now, connection: ConnectionId, slot: u64, request: Request) {
        let slots = request.reply_slots();
        if let Some(failure) = self.refuse_early(&request) {
            self.respond_all(connection, slot, slots, &failure);
            if let (true, Request::Publish(run)) = (Mutant::RefusedAppended.is_on() && self.is_leader(), &request) {
                self.proposer_mut().open.add_run(run, WaiterKind::Nobody);
            }
            return;
        }
        let is_blocked = |leader: &LeaderState| leader.proposer.has_overflow() || leader.proposer.open.is_full();
        if self.leading.as_ref().is_some_and(is_blocked) || self.is_transferring() {
            self.proposer_mut().park(now.monotonic, connection, slot, request);
        } else {
            self.add_request(now, connection, slot, request);
        }
    }

    /// Moves parked requests into the new open batch.
    pub(crate) fn admit_overflow(&mut self, now: Now) {
        while !self.batch().is_full() && !self.is_transferring() {
            let Some(parked) = self.proposer_mut().unpark_if(|_| true) else { return };
            self.add_request(now, parked.connection, parked.slot, parked.request);
        }
    }

    /// Returns the error for a request that is refused before it is proposed. Nothing is stored, so a retry is safe (P2).
    fn refuse_early(&mut self, request: &Request) -> Option<Failure> {
        // A pipeline has no timer for a retry, so its resume waits for the quorum.
        if matches!(request, Request::Resume(_)) && self.is_leader() {
            return None;
        }
        let is_local = matches!(request, Request::Ping | Request::Refused(_) | Request::Credit { .. });
        if !is_local && let Some(failure) = self.refusal_to_serve() {
            return Some(failure);
        }
        let (Request::Publish(run) | Request::Transaction { run, .. }) = request else { return None };
        if let Some(failure) = self.refusal_for_space() {
            return Some(failure);
        }
        let pending = self.leader_state().proposer.pending_bytes() + run.commands.len() as u64;
        if pending > self.config.max_pending_bytes {
            self.writes.back_pressure += u64::from(run.count);
            return Some(back_pressure("too many writes are waiting for the journal; nothing was stored: retry"));
        }
        if self.writes.segments().unwritten_bytes() > self.config.unwritten_bytes_max {
            self.writes.back_pressure += u64::from(run.count);
            return Some(back_pressure("the segment writer is lagging; nothing was stored: retry"));
        }
        None
    }

    fn add_request(&mut self, now: Now, connection: ConnectionId, slot: u64, request: Request) {
        match request {
            Request::Ping => self.respond(connection, slot, Ok(Response::Pong)),
            Request::Refused(failure) => self.respond(connection, slot, Err(failure)),
            Request::Publish(run) => match self.refusal_for_space() {
                // Disk space may have run low while the request was parked.
                Some(failure) => self.respond_all(connection, slot, u64::from(run.count), &failure),
                #[cfg(feature = "mutants")]
                None if Mutant::DedupBeforeCommit.is_on() && self.respond_from_staged(connection, slot, &run) => {}
                None => self.proposer_mut().open.add_run(&run, WaiterKind::Connection { connection, slot }),
            },
            Request::Declare { name, partitions, options } => match options::topic(&options, partitions) {
                Ok(settings) if let Err(failure) = self.check_preset(&settings) => {
                    self.respond(connection, slot, Err(failure));
                }
                Ok(settings) => {
                    let command = Command::CreateTopic(CreateTopic { name, settings });
                    match self.check_apply_version(&command) {
                        Ok(()) => self.add_command(&command, WaiterKind::Connection { connection, slot }),
                        Err(failure) => self.respond(connection, slot, Err(failure)),
                    }
                }
                Err(failure) => self.respond(connection, slot, Err(failure)),
            },
            Request::Delete { name } => {
                self.add_command(&Command::DeleteTopic { name }, WaiterKind::Connection { connection, slot });
            }
            Request::DeclareOwned { name, partitions, options, owner } => match options::topic(&options, partitions) {
                Ok(settings) => {
                    let command = OwnerCommand { owner, action: OwnerAction::Create(CreateTopic { name, settings }) };
                    self.add_command(&Command::Owner(command), WaiterKind::Connection { connection, slot });
                }
                Err(failure) => self.respond(connection, slot, Err(failure)),
            },
            Request::DeleteOwned { name, owner } => {
                let command = OwnerCommand { owner, action: OwnerAction::Delete(name) };
                self.add_command(&Command::Owner(command), WaiterKind::Connection { connection, slot });
            }
            Request::Metadata { names } => self.await_read_index(PendingQuery::Metadata { connection, slot, names }),
            Request::Subscribe(subscribe) => self.add_subscribe(now, connection, slot, subscribe),
            Request::Resume(resume) => self.add_auto_resume(connection, slot, resume),
            Request::Settle { items, .. } if deliveries(&items) > ITEMS_MAX as u64 || items.len() > ITEMS_MAX => {
                // Such a command could not be decoded from the log.
                let text = format!("a settle request may contain at most {ITEMS_MAX} deliveries");
                self.respond(connection, slot, Err(Failure::new(ErrorCode::MalformedPayload, text)));
            }
            Request::Settle { subscription, items } => {
                let Some((path, _)) = self.subscription(connection, slot, subscription) else { return };
                self.add_settle(connection, slot, path, items);
            }
            Request::SettleGroup { path, items } => self.add_settle(connection, slot, path, items),
            Request::Transaction { source, acks, run } => self.add_transaction(connection, slot, source, acks, &run),
            Request::ConfirmNotice { subscription, kind, ownership_epoch } => {
                let Some(key) = self.subscription(connection, slot, subscription) else { return };
                self.confirm_notice((connection, slot), key, kind, ownership_epoch);
            }
            Request::Credit { subscription, add, messages, bytes } => {
                let Some(key) = self.subscription(connection, slot, subscription) else { return };
                let result = self.set_credit(key, add, messages, bytes);
                self.respond(connection, slot, result);
            }
            Request::Heartbeat { subscription, leave } => {
                let Some(key) = self.subscription(connection, slot, subscription) else { return };
                self.heartbeat(now, connection, slot, subscription, key, leave);
            }
            Request::Pull { .. } => unreachable!("a pull has no response slot, and the caller parks it"),
        }
    }

    fn add_settle(&mut self, connection: ConnectionId, slot: u64, path: PathId, items: Vec<SettleItem>) {
        let mut waiter = WaiterKind::Connection { connection, slot };
        let mutant = if connection == CALLS { Mutant::CallAckBeforeCommit } else { Mutant::AckBeforeCommit };
        if mutant.is_on() && self.would_ack(path, &items) {
            let codes = vec![SettleCode::Done; deliveries(&items) as usize];
            self.respond(connection, slot, Ok(Response::Settled(codes)));
            waiter = WaiterKind::Nobody;
        }
        self.add_command(&Command::Settle(Settle { path, items }), waiter);
    }

    fn add_transaction(
        &mut self,
        connection: ConnectionId,
        slot: u64,
        source: Source,
        items: Vec<SettleItem>,
        run: &PublishRun,
    ) {
        // Disk space may have run low while the request was parked.
        if let Some(failure) = self.refusal_for_version().or_else(|| self.refusal_for_space()) {
            return self.respond(connection, slot, Err(failure));
        }
        let path = match source {
            Source::Group(path) => Some(path),
            Source::Subscription(id) => self.subscription(connection, slot, id).map(|(path, _)| path),
        };
        if let Some(path) = path {
            let waiter = WaiterKind::Connection { connection, slot };
            self.proposer_mut().open.add_transaction(&Settle { path, items }, run, waiter);
        }
    }

    /// The error for a request that needs apply version 2 while that is not in force. Older nodes could not decode its command.
    pub(crate) fn refusal_for_version(&self) -> Option<Failure> {
        let active = self.shard.state().defaults().apply_version;
        (!self.supports_calls()).then(|| failure(&Refusal::ApplyVersion { needed: 2, active }))
    }

    /// Rejects a command that an older node of the cluster could not decode.
    pub(crate) fn check_apply_version(&self, command: &Command) -> Result<(), Failure> {
        let needed = command.apply_version();
        let active = self.shard.state().defaults().apply_version;
        if needed > active { Err(failure(&Refusal::ApplyVersion { needed, active })) } else { Ok(()) }
    }

    /// Whether all items ack live leases in the current state. [`Mutant::AckBeforeCommit`] confirms those before the commit.
    fn would_ack(&self, path: PathId, items: &[SettleItem]) -> bool {
        let Some(path) = self.shard.state().paths.get(&path) else { return false };
        items.iter().all(|item| {
            let Some(partition) = path.partitions.get(item.partition.index()) else { return false };
            let is_live = |offset: u64| {
                let entry = partition.lease_of(Seq::new(item.first_seq.get() + offset));
                let wanted = item.first_delivery.get() + offset;
                entry.and_then(|entry| entry.lease()).is_some_and(|lease| lease.delivery_id.get() == wanted)
            };
            item.kind == SettleKind::Ack && (0..u64::from(item.count)).all(is_live)
        })
    }

    pub(crate) fn respond(&mut self, connection: ConnectionId, slot: u64, result: Result<Response, Failure>) {
        let reply = Reply { position: self.position(), result };
        self.connections.respond(connection, slot, reply);
    }

    pub(crate) fn respond_all(&mut self, connection: ConnectionId, slot: u64, slots: u64, failure: &Failure) {
        for offset in 0..slots {
            self.respond(connection, slot + offset, Err(failure.clone()));
        }
    }

    /// Refuses the waiters of a batch that could not be proposed: nothing was stored.
    pub(crate) fn refuse_waiters(&mut self, waiters: Vec<Waiter>) {
        let failure =
            Failure::new(ErrorCode::ReadOnlyDegraded, "this node is not the leader; nothing was stored: retry");
        self.fail_waiters(waiters, &failure);
    }

    /// Responds `unknown` to the waiters of a proposed batch whose result this node cannot report (failure rule 6).
    pub(crate) fn forget_waiters(&mut self, waiters: Vec<Waiter>) {
        let text =
            "the result is unknown; a retry with the same sequence number or idempotency key is stored at most once";
        let mut failure = unknown(ErrorCode::QuorumLost, text);
        if Mutant::TimeoutRefused.is_on() {
            failure.outcome = Outcome::Refused;
        }
        self.fail_waiters(waiters, &failure);
    }

    fn fail_waiters(&mut self, waiters: Vec<Waiter>, failure: &Failure) {
        for waiter in waiters {
            match waiter.kind {
                WaiterKind::Nobody => {}
                WaiterKind::Connection { connection, slot }
                | WaiterKind::Join { connection, slot, .. }
                | WaiterKind::Resume { connection, slot, .. } => {
                    self.respond_all(connection, slot, u64::from(waiter.commands), failure);
                }
                WaiterKind::Admin { query } | WaiterKind::Change { query, .. } => {
                    let text = "the change may or may not have been applied: check before you retry";
                    let message = if failure.outcome == Outcome::Unknown { text } else { &failure.message };
                    self.reply(query, Err(Failure { message: message.to_owned(), ..failure.clone() }));
                }
                WaiterKind::Redrive { query } => {
                    let text = "the last batch of dead letters may or may not have been processed; retry";
                    let message = if failure.outcome == Outcome::Unknown { text } else { &failure.message };
                    self.end_run(query, Failure { message: message.to_owned(), ..failure.clone() });
                }
                WaiterKind::Feed(feed) => self.leader_state_mut().feeds.end(feed),
                WaiterKind::Pull { pull_id } => self.fail_pull(pull_id, failure),
                WaiterKind::Take { slot } => self.fail_take(slot, failure.clone()),
            }
        }
    }
}

fn deliveries(items: &[SettleItem]) -> u64 {
    items.iter().map(|item| u64::from(item.count)).sum()
}
