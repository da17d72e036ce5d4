//! The requests of members with roles, and their conflicts with other members.
//!
//! A request that must wait is answered with `BACKPRESSURE`, and its sender repeats it. Parking it here would hold up the replies
//! behind it, and would not survive a failover.

use mortarmq_calls::refusal::{back_pressure, failure};
use mortarmq_calls::{Failure, MemberAction, MemberRequest, NewQueue, QueryResponse, QueueOperation};
use mortarmq_shard::command::members::{MemberChange, MemberCommand};
use mortarmq_shard::names::is_reply_queue;
use mortarmq_shard::settings::LEASE_MAX_MS;
use mortarmq_shard::{Command, CreateQueue, Outcome, Refusal, SettingsPatch};
use mortarmq_wire::ErrorCode;

use crate::admin::catalog::new_topic_settings;
use crate::api::address::{Address, ReplySlot};
use crate::api::config::Now;
use crate::api::reply::Response;
use crate::api::views::queue::queue_status;
use crate::calls::serve::LEASE_TOO_LONG;
use crate::consume::resume::secret_hash;
use crate::node::Node;
use crate::write::waiter::WaiterKind;

impl Node {
    pub(super) fn add_member_request(&mut self, to: ReplySlot, request: Box<MemberRequest>) -> Result<(), Failure> {
        let name = request.topic.clone();
        let change = match &request.action {
            MemberAction::Join { terms, .. } if u64::from(terms.lease_ms) > LEASE_MAX_MS => {
                return Err(Failure::new(ErrorCode::MalformedPayload, LEASE_TOO_LONG));
            }
            MemberAction::Join { terms, .. } => MemberChange::Join(name, *terms),
            MemberAction::Lock(queue) => MemberChange::Lock(Box::new(creation(name, queue.clone())?)),
            MemberAction::Cancel => MemberChange::Cancel(name),
            MemberAction::Leave(departure) => {
                self.consumers.detach(&mut self.engine, to.address, &request);
                MemberChange::Leave(name, *departure)
            }
            MemberAction::CountReady => {
                let state = self.engine.base.state();
                let ready = state.topic_by_name(&name).map_or(0, |(_, topic)| state.ready_messages(topic));
                self.engine.respond(to, Ok(Response::Ready(ready)));
                return Ok(());
            }
        };

        let secret_hash = secret_hash(request.secret);
        let command = Command::Member(MemberCommand { member: request.member, secret_hash, change });
        self.engine.base.check_apply_version(&command)?;
        self.engine.writes.add_command(&command, WaiterKind::Member { to, request });
        Ok(())
    }

    pub(super) fn member_applied(
        &mut self,
        now: Now,
        to: ReplySlot,
        request: &MemberRequest,
        outcome: Outcome,
    ) -> Result<Response, Failure> {
        if let Outcome::Refused(refusal) = &outcome {
            return Err(self.refuse_or_defer(request.secret, refusal));
        }
        if let Outcome::Joined { group, .. } = outcome {
            return self.consumers.open_member(&mut self.engine, now, to, group, request);
        }

        let topic = self.engine.base.state().topic_by_name(&request.topic);
        if topic.is_some_and(|(_, topic)| topic.lifetime.ended_at.is_some()) {
            return Err(Failure { outcome: mortarmq_wire::Outcome::Unknown, ..deferred(DELETING) });
        }
        Ok(Response::Heartbeat)
    }

    /// Answers an operation whose read index is confirmed; `None` if it has to be proposed.
    pub(super) fn answer_without_command(
        &mut self,
        secret: u64,
        operation: &QueueOperation,
    ) -> Result<Option<QueryResponse>, Failure> {
        let state = self.engine.base.state();
        let found = match operation {
            QueueOperation::Status(name) => state.topic_by_name(name),
            QueueOperation::Purge(id) | QueueOperation::Delete(id, _) => {
                state.topics.get(id).map(|topic| (*id, &**topic))
            }
        };
        let Some((id, topic)) = found else { return Ok(None) };
        if topic.lifetime.ended_at.is_some() {
            return Err(deferred(DELETING));
        }

        let is_status = matches!(operation, QueueOperation::Status(_));
        let is_public = is_status && is_reply_queue(&topic.name);
        if !is_public && let Err(refusal) = topic.check_lock(Some(secret_hash(secret))) {
            return Err(self.refuse_or_defer(secret, &refusal));
        }

        if !is_status || state.needs_touch(topic, self.engine.base.topic_now(id).lease) {
            return Ok(None);
        }
        queue_status(state, id).map(Some)
    }

    /// The error for a refusal. A conflict is final only with a connected member: any other may be the sender's own former
    /// connection, and will soon resume or end.
    fn refuse_or_defer(&mut self, secret: u64, refusal: &Refusal) -> Failure {
        let (Refusal::Locked { group, member } | Refusal::ConsumerConflict { group, member }) = *refusal else {
            return failure(refusal);
        };

        let is_connected = match self.consumers.session_of(group, member).and_then(|session| session.connection) {
            Some((Address::Stream(stream), _)) => {
                self.calls.followers.probe(self.engine.base.clock.last_turn(), stream, secret)
            }
            other => other.is_some(),
        };
        if is_connected {
            failure(refusal)
        } else {
            deferred("the queue is held by a connection that may be gone: retry")
        }
    }
}

fn creation(name: String, NewQueue { settings, profile, owner }: NewQueue) -> Result<CreateQueue, Failure> {
    Ok(CreateQueue {
        name,
        settings: new_topic_settings(settings, profile.as_ref())?,
        queue: SettingsPatch::default(),
        omits_queue: false,
        owner,
        schema: None,
        link: None,
        profile: profile.map(Box::new),
    })
}

fn deferred(text: &str) -> Failure {
    Failure { retry_after_ms: RETRY_AFTER_MS, ..back_pressure(text) }
}

const DELETING: &str = "the queue will be deleted once its messages have reached their other topics: retry";
/// A follower with streams sends a frame this often.
const RETRY_AFTER_MS: u32 = 50;
