//! Requests of existing members: heartbeats, credit and pulls.

use mortarmq_calls::Failure;
use mortarmq_calls::refusal::failure;
use mortarmq_shard::command::EndMember;
use mortarmq_shard::{Command, Refusal, Setting};
use mortarmq_types::{Mutant, mutant};
use mortarmq_wire::ErrorCode;

use crate::api::address::{Address, ReplySlot};
use crate::api::config::Now;
use crate::api::reply::{CreditGranted, Response};
use crate::base::Base;
use crate::consume::Consumers;
use crate::consume::deadline::Deadline;
use crate::consume::pulls::Pull;
use crate::consume::sessions::SessionKey;
use crate::engine::Engine;
use crate::read::read_index::PendingQuery;
use crate::write::waiter::WaiterKind;

impl Consumers {
    /// Renews a session.
    pub(crate) fn heartbeat(&mut self, engine: &mut Engine, now: Now, to: ReplySlot, key: SessionKey) {
        let (group, member) = key;
        if !self.dispatch_mut().sessions.renew(key, now.monotonic) {
            if Mutant::HeartbeatUnconfirmed.is_on() {
                return engine.respond(to, Ok(Response::Heartbeat));
            }
            // A stalled leader may have been deposed, and the session ended elsewhere. A read index rules that out.
            return engine.reads.await_read_index(PendingQuery::Heartbeat(to));
        }
        // Its end is proposed but uncommitted. OK would confirm a session that ends with the next batch, and a
        // refusal would rely on an entry that may be lost. A second `EndMember` gets the refusal from the log.
        let command = Command::EndMember(EndMember { group, member, lost: true });
        engine.writes.add_command(&command, WaiterKind::Connection(to));
    }

    /// Ends a subscription, and proposes the end of its member.
    pub(crate) fn leave(&mut self, engine: &mut Engine, to: ReplySlot, subscription: u16, key: SessionKey) {
        let (group, member) = key;
        if Mutant::LeaveKeepsQueue.is_on() {
            self.sends.mark_fresh((to.address, subscription));
        } else {
            // Drop its queued messages: its leases are released, and the subscription id may soon belong to another member.
            self.end_subscription(engine, key);
        }
        engine.connections.unsubscribe(to.address, subscription);
        if let Some(session) = self.dispatch_mut().sessions.get_mut(key) {
            // Leases granted from now on are released with the others when the member ends.
            session.connection = None;
        }
        let command = Command::EndMember(EndMember { group, member, lost: false });
        engine.writes.add_command(&command, WaiterKind::Connection(to));
    }

    pub(crate) fn set_credit(
        &mut self,
        base: &Base,
        key: SessionKey,
        add: bool,
        messages: u16,
        bytes: u32,
    ) -> Result<Response, Failure> {
        let (group_id, member) = key;
        let state = base.state();
        let found = state.groups.get(&group_id).and_then(|group| Some((group, group.members.get(&member)?)));
        let Some((group, held)) = found else { return Err(failure(&Refusal::UnknownMember)) };
        let group_setting = |setting| group.settings.get(setting);
        let of_group = !add && messages == u16::MAX;
        let bytes_of_group = !add && bytes == u32::MAX;
        let messages = if messages == u16::MAX { group_setting(Setting::CreditCount) } else { u64::from(messages) };
        let bytes = if bytes == u32::MAX { group_setting(Setting::CreditBytes) } else { u64::from(bytes) };
        let dispatch = self.dispatch_mut();
        let session = dispatch.sessions.get_mut(key).ok_or_else(|| failure(&Refusal::UnknownMember))?;
        let (mut old_messages, old_bytes) =
            if add { (u64::from(session.window_messages), session.window_bytes) } else { (0, 0) };
        mutant!(CreditNotAdded, old_messages = 0);

        // Cap the window at what the protocol can report: 16 and 32 bits, less the values that mean "the group's setting".
        let messages = u32::try_from((old_messages + messages).min(WINDOW_MAX_MESSAGES)).expect("bounded");
        session.set_messages(messages, of_group);
        session.set_bytes(old_bytes.saturating_add(bytes).min(WINDOW_MAX_BYTES), bytes_of_group);
        session.credit_epoch += 1;
        dispatch.woken.insert(group_id);
        Ok(Response::Credit(CreditGranted {
            window_messages: u16::try_from(session.window_messages).expect("bounded above"),
            window_bytes: u32::try_from(session.window_bytes).expect("bounded above"),
            held_messages: u16::try_from(held.held_messages).unwrap_or(u16::MAX),
            held_bytes: u32::try_from(held.held_bytes).unwrap_or(u32::MAX),
            credit_epoch: session.credit_epoch,
        }))
    }

    pub(crate) fn admit_pull(&mut self, engine: &mut Engine, now: Now, address: Address, limits: &PullLimits) {
        let destination = (address, limits.subscription);
        if !engine.connections.is_open(address) || engine.connections.is_cut(address) {
            return;
        }
        let (group, member) = match engine.connections.find_member(address, limits.subscription) {
            Ok(key) => key,
            Err(failure) => return self.end_pull(engine, destination, Err(failure)),
        };
        if let Some(failure) = engine.refusal_to_serve() {
            return self.end_pull(engine, destination, Err(failure));
        }
        self.dispatch_mut().sessions.renew((group, member), now.monotonic);
        self.note_use(&engine.base, group);

        let mut wait_ms = u64::from(limits.wait_ms);
        mutant!(PullWaitsTooLong, wait_ms += 5000);
        let pull = Pull {
            destination,
            group,
            member,
            max_messages: u32::from(limits.max_messages),
            max_bytes: u64::from(limits.max_bytes),
            min_bytes: u64::from(limits.min_bytes),
            deadline: Deadline::new(now.monotonic.after_ms(wait_ms)),
            sent_messages: 0,
            leased_bytes: 0,
            proposed: None,
            unsent: 0,
            is_checked: false,
        };
        let dispatch = self.dispatch.as_mut().expect("a node that is not the leader has already rejected the pull");
        match dispatch.pulls.park(pull, &mut self.last_pull_id) {
            Some(_) => self.wake_group(group),
            None => {
                let text = "this subscription already has a pull in flight: wait for its response";
                self.end_pull(engine, destination, Err(Failure::new(ErrorCode::MaxWaitingPulls, text)));
            }
        }
    }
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
