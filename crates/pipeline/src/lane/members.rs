//! The subscriptions of members that join in a role.

use mortarmq_calls::{MemberAction, MemberRequest, Reply, Request, Response, Resume};
use mortarmq_shard::queue::QUEUE_GROUP;

use super::subscription::Subscription;
use super::{Lane, PipelineEvent};

impl Lane {
    /// Forgets a member that is leaving, so that no resume or heartbeat reports its session as lost.
    pub(super) fn forget_if_leaving(&mut self, request: &MemberRequest) {
        if matches!(request.action, MemberAction::Leave(_)) {
            self.subscriptions.remove(&request.subscription);
        }
    }

    pub(super) fn finish_member_request(&mut self, request: &MemberRequest, reply: &Reply) {
        let MemberRequest { subscription, member, secret, .. } = *request;
        let Some((credit_messages, client)) = request.new_session() else { return self.forget_if_leaving(request) };

        let is_deleted = self.deleted_while_joining.remove(&subscription);
        let Ok(Response::Joined { topic, .. }) = reply.result else { return };
        if is_deleted {
            return self.events.push_back(PipelineEvent::Deleted(subscription));
        }

        let resume = Resume {
            subscription,
            topic,
            group: QUEUE_GROUP.to_owned(),
            member,
            secret,
            subscribed_at: reply.position.commit_index,
            credit_messages,
            credit_bytes: MemberRequest::CREDIT_BYTES,
            client: Some(client),
            priority: request.priority(),
            ..Resume::default()
        };
        self.subscriptions.insert(subscription, Subscription::resumable(Box::new(resume), self.sent));
    }

    /// Handles the notice that a subscription's queue is deleted, which can overtake the reply to its join.
    pub(super) fn handle_deletion(&mut self, subscription: u16) {
        if self.subscriptions.remove(&subscription).is_some() {
            self.events.push_back(PipelineEvent::Deleted(subscription));
        } else if self.is_joining(subscription) {
            self.deleted_while_joining.insert(subscription);
        }
    }

    fn is_joining(&self, subscription: u16) -> bool {
        self.in_flight.iter().any(|pending| {
            let Request::Member(request) = &pending.request else { return false };
            request.subscription == subscription && request.new_session().is_some()
        })
    }
}
