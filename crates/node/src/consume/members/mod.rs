//! The sessions of members that join in a role. Unlike other members, they have a name and are told of their queue's deletion.

pub(super) mod expiry;

use std::sync::Arc;

use mortarmq_calls::refusal::failure;
use mortarmq_calls::{Failure, MemberRequest};
use mortarmq_shard::{Outcome, Refusal, Setting};
use mortarmq_types::GroupId;

use crate::api::address::{Address, ReplySlot, StreamOutput};
use crate::api::config::Now;
use crate::api::reply::Response;
use crate::consume::Consumers;
use crate::consume::sends::Pending;
use crate::consume::sessions::SessionKey;
use crate::engine::Engine;
use crate::write::waiter::NewSession;

impl Consumers {
    /// Opens the session of a member whose join was applied.
    pub(crate) fn open_member(
        &mut self,
        engine: &mut Engine,
        now: Now,
        to: ReplySlot,
        group_id: GroupId,
        request: &MemberRequest,
    ) -> Result<Response, Failure> {
        // The same batch may have deleted the queue.
        let group = engine.base.state().groups.get(&group_id).ok_or_else(|| failure(&Refusal::UnknownTopic))?;
        let response = Response::Joined { topic: group.topic, session_ms: group.settings.get(Setting::SessionMs) };

        let MemberRequest { subscription, member, secret, .. } = *request;
        let (credit_messages, client) = request.new_session().expect("only such a request ends in Joined");
        let wanted = NewSession {
            subscription,
            secret,
            credit_messages,
            credit_bytes: MemberRequest::CREDIT_BYTES,
            // An earlier attempt may have been granted leases, none of which the client has seen.
            resumed: Some(Arc::default()),
            declared: None,
        };
        self.open_session(engine, now, to, &wanted, Outcome::Joined { group: group_id, member })?;

        if let Some(session) = self.dispatch_mut().sessions.get_mut((group_id, member)) {
            session.client = Some(client);
            self.dispatch_mut().sessions.set_priority((group_id, member), request.priority());
        }
        Ok(response)
    }

    /// Stops sending to a member whose end is about to be proposed.
    pub(crate) fn detach(&mut self, engine: &mut Engine, address: Address, request: &MemberRequest) {
        let found = engine.connections.member(address, request.subscription);
        let Some(key) = found.filter(|(_, member)| *member == request.member) else { return };

        // The loss of a consumer must not cost these an attempt.
        for pending in self.sends.queue_mut((address, request.subscription)).into_iter().flatten() {
            if let Pending::Messages(batch) = pending {
                engine.release_unsent(batch.group, &batch.unsent());
            }
        }

        self.end_subscription(engine, key);
        if let Some(session) = self.dispatch_mut().sessions.get_mut(key) {
            session.connection = None;
        }
    }

    /// Tells a member if it has ended because its queue is deleted. This bypasses the send queue, so that it precedes the
    /// errors of later requests even on a congested connection.
    pub(super) fn report_deletion(&self, engine: &mut Engine, key: SessionKey) {
        let Some(session) = self.dispatch().sessions.get(key) else { return };
        let Some((address, subscription)) = session.connection else { return };
        if session.client.is_none() || session.ending || engine.base.state().groups.contains_key(&key.0) {
            return;
        }

        let result = Err(failure(&Refusal::UnknownTopic));
        let position = engine.base.position();
        engine.base.outputs.send(address, StreamOutput::PullEnded { subscription, position, result });
    }
}
