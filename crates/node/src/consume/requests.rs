//! Requests of existing members: heartbeats, credit, pulls, and leases that could not be sent.

use mortarmq_calls::Failure;
use mortarmq_shard::command::{EndMember, ITEMS_MAX, Settle};
use mortarmq_shard::{Command, Setting, SettleItem, SettleKind};
use mortarmq_types::{ConnectionId, MemberId, Mutant, PathId};
use mortarmq_wire::ErrorCode;

use crate::admin::queries::PendingQuery;
use crate::api::config::Now;
use crate::api::refusal::failure;
use crate::api::reply::{CreditGranted, Response};
use crate::api::request::Unsent;
use crate::consume::pulls::Pull;
use crate::node::Node;
use crate::write::open_batch::WaiterKind;

impl Node {
    /// Releases leases that a connection could not send. They do not count as attempts (failure rule 7).
    pub fn handle_unsent(&mut self, now: Now, connection: ConnectionId, subscription: u16, unsent: Vec<Unsent>) {
        self.turn(now);
        let Some((path, _)) = self.connections.member(connection, subscription) else { return };
        self.release_unsent(path, &unsent);
    }

    pub(crate) fn release_unsent(&mut self, path: PathId, unsent: &[Unsent]) {
        self.add_broker_settles(path, unsent.iter().map(|lease| (*lease, SettleKind::Release)));
    }

    /// Adds settles that the broker itself issues for deliveries of a path.
    pub(crate) fn add_broker_settles(&mut self, path: PathId, settles: impl Iterator<Item = (Unsent, SettleKind)>) {
        let item = |(lease, kind): (Unsent, SettleKind)| SettleItem {
            partition: lease.partition,
            first_seq: lease.seq,
            first_delivery: lease.delivery_id,
            count: 1,
            kind,
        };
        if !self.is_leader() {
            // The next leader does not learn of these settles, so the leases run until they expire.
            return;
        }
        let mut settles = settles.map(item).peekable();
        while settles.peek().is_some() {
            let items = settles.by_ref().take(ITEMS_MAX).collect();
            self.add_command(&Command::Settle(Settle { path, items }), WaiterKind::Nobody);
        }
    }

    pub(crate) fn heartbeat(
        &mut self,
        now: Now,
        connection: ConnectionId,
        slot: u64,
        subscription: u16,
        key: (PathId, MemberId),
        leave: bool,
    ) {
        let (path, member) = key;
        if !leave {
            if !self.dispatch_mut().sessions.renew(key, now.monotonic) {
                if Mutant::HeartbeatUnconfirmed.is_on() {
                    return self.respond(connection, slot, Ok(Response::Heartbeat));
                }
                // A stalled leader may have been deposed, and the session ended elsewhere. A read index rules that out.
                return self.await_read_index(PendingQuery::Heartbeat { connection, slot });
            }
            // Its end is proposed but uncommitted. OK would confirm a session that ends with the next batch, and a
            // refusal would rely on an entry that may be lost. A second `EndMember` gets the refusal from the log.
            let command = Command::EndMember(EndMember { path, member, lost: true });
            return self.add_command(&command, WaiterKind::Connection { connection, slot });
        }
        if Mutant::LeaveKeepsQueue.is_on() {
            self.consumers.sends.mark_fresh((connection, subscription));
        } else {
            // Drop its queued messages: its leases are released, and the subscription id may soon belong to another member.
            self.end_subscription(key);
        }
        self.connections.unsubscribe(connection, subscription);
        if let Some(session) = self.dispatch_mut().sessions.get_mut(key) {
            // Leases granted from now on are released with the others when the member ends.
            session.connection = None;
        }
        let command = Command::EndMember(EndMember { path, member, lost: false });
        self.add_command(&command, WaiterKind::Connection { connection, slot });
    }

    /// Returns the path and member of a subscription. If it is unknown, responds with an error.
    pub(crate) fn subscription(
        &mut self,
        connection: ConnectionId,
        slot: u64,
        subscription: u16,
    ) -> Option<(PathId, MemberId)> {
        let found = self.connections.member(connection, subscription);
        if found.is_none() {
            self.respond(connection, slot, Err(unknown_member(subscription)));
        }
        found
    }

    pub(crate) fn set_credit(
        &mut self,
        key: (PathId, MemberId),
        add: bool,
        messages: u16,
        bytes: u32,
    ) -> Result<Response, Failure> {
        let (path, member) = key;
        let state = self.shard.state();
        let found = state.paths.get(&path).and_then(|path| Some((path, path.members.get(&member)?)));
        let Some((of_path, held)) = found else { return Err(failure(&mortarmq_shard::Refusal::UnknownMember)) };
        let group = |setting| of_path.settings.get(setting);
        let of_group = !add && messages == u16::MAX;
        let bytes_of_group = !add && bytes == u32::MAX;
        let messages = if messages == u16::MAX { group(Setting::CreditCount) } else { u64::from(messages) };
        let bytes = if bytes == u32::MAX { group(Setting::CreditBytes) } else { u64::from(bytes) };
        let dispatch = &mut self.leading.as_mut().expect("only a leader has subscriptions").dispatch;
        let Some(session) = dispatch.sessions.get_mut(key) else {
            return Err(failure(&mortarmq_shard::Refusal::UnknownMember));
        };
        let (old_messages, old_bytes) =
            if add { (u64::from(session.window_messages), session.window_bytes) } else { (0, 0) };
        // Cap the window at what the protocol can report: 16 and 32 bits, less the values that mean "the group's setting".
        let messages = u32::try_from((old_messages + messages).min(WINDOW_MAX_MESSAGES)).expect("bounded");
        session.set_messages(messages, of_group);
        session.set_bytes(old_bytes.saturating_add(bytes).min(WINDOW_MAX_BYTES), bytes_of_group);
        session.credit_epoch += 1;
        dispatch.woken.insert(path);
        Ok(Response::Credit(CreditGranted {
            window_messages: u16::try_from(session.window_messages).expect("bounded above"),
            window_bytes: u32::try_from(session.window_bytes).expect("bounded above"),
            held_messages: u16::try_from(held.held_messages).unwrap_or(u16::MAX),
            held_bytes: u32::try_from(held.held_bytes).unwrap_or(u32::MAX),
            credit_epoch: session.credit_epoch,
        }))
    }

    pub(crate) fn admit_pull(&mut self, now: Now, connection: ConnectionId, limits: &PullLimits) {
        let subscription = limits.subscription;
        if !self.connections.is_open(connection) {
            return;
        }
        let Some((path, member)) = self.connections.member(connection, subscription) else {
            return self.end_pull(connection, subscription, Err(unknown_member(subscription)));
        };
        if let Some(failure) = self.refusal_to_serve() {
            return self.end_pull(connection, subscription, Err(failure));
        }
        self.dispatch_mut().sessions.renew((path, member), now.monotonic);
        let pull = Pull {
            connection,
            subscription,
            path,
            member,
            max_messages: u32::from(limits.max_messages),
            max_bytes: u64::from(limits.max_bytes),
            min_bytes: u64::from(limits.min_bytes),
            deadline: now.monotonic.after_ms(u64::from(limits.wait_ms)),
            sent_messages: 0,
            leased_bytes: 0,
            proposed: None,
            unsent: 0,
            is_checked: false,
            awaits_read_index: false,
        };
        let leader = self.leading.as_mut().expect("a node that is not the leader has already rejected the pull");
        match leader.dispatch.pulls.park(pull, &mut self.consumers.last_pull_id) {
            Some(_) => {
                self.wake_path(path);
            }
            None => {
                let text = "this subscription already has a pull in flight: wait for its response";
                self.end_pull(connection, subscription, Err(Failure::new(ErrorCode::MaxWaitingPulls, text)));
            }
        }
    }
}

fn unknown_member(subscription: u16) -> Failure {
    let text = format!("subscription {subscription} does not exist on this connection, or has ended: subscribe again");
    Failure::new(ErrorCode::UnknownMember, text)
}

/// The limits of a pull request.
pub(crate) struct PullLimits {
    pub(crate) subscription: u16,
    pub(crate) max_messages: u16,
    pub(crate) max_bytes: u32,
    pub(crate) min_bytes: u32,
    pub(crate) wait_ms: u16,
}

/// The wire protocol reports credit in 16 and 32 bits, and reserves the largest values for "the group's setting".
const WINDOW_MAX_MESSAGES: u64 = u16::MAX as u64 - 1;
const WINDOW_MAX_BYTES: u64 = u32::MAX as u64 - 1;
