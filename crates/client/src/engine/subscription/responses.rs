//! Applies the broker's responses to a subscription.

use mortarmq_types::{Position, TopicIncarnation};
use mortarmq_wire::ops::{ItemCode, PositionOk, SettleKind, SettleOk, SubscribeOk};
use mortarmq_wire::{ErrorCode, Op, Outcome};
use tokio::time::Instant;

use super::super::effects::{DoneResult, Effect, Effects};
use super::super::settles::Item;
use super::resume::Identity;
use super::{Member, Subscription};
use crate::errors::{ClientError, ServerError, SettleError};

impl Subscription {
    /// Applies the result of a topic lookup.
    pub(crate) fn resolved(&mut self, found: Option<(u16, TopicIncarnation)>, effects: &mut Effects) {
        if let Err(error) = self.topic.resolved(found) {
            self.end(&error, effects);
        }
    }

    pub(crate) fn subscribed(&mut self, result: &[u8], now: Instant, effects: &mut Effects) {
        self.is_requested = false;
        self.alive.answered(true);
        match SubscribeOk::decode(result) {
            Ok(ok) => {
                self.identity = Some(Identity::of(&ok));
                self.joined_at = ok.position.commit_index;
                self.member = Some(Member {
                    subscription_id: ok.subscription_id,
                    member_id: ok.member_id,
                    membership_epoch: ok.membership_epoch,
                    assignment_epoch: ok.assignment_epoch,
                    is_pushed_to: self.is_credit_asked,
                });
                self.heartbeat_at = Some(now + self.settings.heartbeat_every);
                self.backoff.reset();
                if let Some(opened) = self.opened.take() {
                    effects.push(Effect::Done(opened, Ok(())));
                }
            }
            Err(reason) => self.end(&ClientError::BadAnswer { op: Op::Subscribe, reason }, effects),
        }
    }

    pub(crate) fn subscribe_failed(&mut self, error: ServerError, now: Instant, effects: &mut Effects) {
        if error.outcome == Outcome::Unknown {
            self.abandon_join(effects);
        }
        self.is_requested = false;
        self.alive.answered(false);
        if self.is_retried(&error, now) {
            return;
        }
        if self.identity.is_some() {
            self.lose_session(effects);
            if error.known_code() == Some(ErrorCode::UnknownMember) {
                self.lose_deliveries(effects);
            }
            // The session and its leases are lost. If the error has another cause, the fresh SUB fails with it too.
            tracing::warn!(group = %self.settings.group, %error, "cannot resume the session; rejoining the group");
        } else {
            self.end(&ClientError::from(Box::new(error)), effects);
        }
    }

    /// Handles a rejected heartbeat.
    pub(crate) fn heartbeat_refused(&mut self, error: &ServerError, now: Instant, effects: &mut Effects) {
        self.alive.answered(false);
        self.word_refused(error, now, effects);
    }

    /// Handles a rejected HEARTBEAT, CREDIT or CONTROL_ACK.
    pub(crate) fn word_refused(&mut self, error: &ServerError, now: Instant, effects: &mut Effects) {
        if error.known_code() == Some(ErrorCode::UnknownMember) {
            self.join_again(now, effects);
        } else if error.known_code() != Some(ErrorCode::StaleGeneration) {
            tracing::warn!(group = %self.settings.group, %error, "the broker rejected a request of the session");
        }
    }

    /// Handles the confirmation that the consumer has left the group.
    pub(crate) fn left(&mut self, result: &[u8], effects: &mut Effects) {
        if let (Some(event_builder), Some(closing)) = (&self.event_builder, &self.closing) {
            let position = PositionOk::decode(result).ok().map(|ok| ok.position);
            effects.tell([event_builder.left(closing.call_ns, position, Ok(()))]);
        }
        self.identity = None;
        self.finish(effects);
    }

    pub(crate) fn leave_failed(&mut self, error: &ServerError, now: Instant, effects: &mut Effects) {
        match &mut self.closing {
            Some(closing) if !self.backoff.has_errors() && error.retry_helps() => {
                closing.is_leave_sent = false;
                self.is_retried(error, now);
            }
            // The session has already ended, or will expire on its own.
            _ => self.finish(effects),
        }
    }

    pub(crate) fn pulled(&mut self, result: DoneResult, effects: &mut Effects) {
        if let Some(pull) = self.pull.take() {
            effects.push(Effect::Done(pull.reply, result));
        }
    }

    pub(crate) fn pull_failed(&mut self, error: ServerError, now: Instant, effects: &mut Effects) {
        if let Some(pull) = &mut self.pull {
            pull.is_sent = false;
        }
        if error.known_code() == Some(ErrorCode::UnknownMember) {
            self.join_again(now, effects);
        } else if !self.is_retried(&error, now) {
            self.pulled(Err(ClientError::from(Box::new(error))), effects);
        }
    }

    pub(crate) fn settled(&mut self, result: &[u8], now: Instant, effects: &mut Effects) {
        let items = self.settles.take_frame();
        let ok = match SettleOk::decode(result, items.len()) {
            Ok(ok) => ok,
            Err(reason) => {
                let error = ClientError::BadAnswer { op: Op::Settle, reason };
                return items.into_iter().for_each(|item| self.settle_failed(item, error.clone(), now, effects));
            }
        };
        let (mut refused, mut open) = (Vec::new(), Vec::new());
        for (item, code) in items.into_iter().zip(ok.codes) {
            let again = if code.error().is_some_and(|code| code.outcome() == Outcome::Unknown) {
                &mut open
            } else {
                &mut refused
            };
            again.extend(self.item_answered(item, code, ok.position, now, effects));
        }
        if refused.is_empty() && open.is_empty() {
            self.backoff.reset();
        }
        self.settles.put_back(refused.into_iter());
        self.settles.put_back_open(open, effects);
    }

    /// Handles an error for a whole SETTLE frame.
    pub(crate) fn settles_failed(&mut self, error: ServerError, now: Instant, effects: &mut Effects) {
        let items = self.settles.take_frame();
        let is_member_lost = error.known_code() == Some(ErrorCode::UnknownMember);
        if is_member_lost || self.is_retried(&error, now) {
            match error.outcome {
                Outcome::Refused => self.settles.put_back(items.into_iter()),
                Outcome::Unknown => self.settles.put_back_open(items, effects),
            }
            if is_member_lost {
                self.join_again(now, effects);
            }
        } else {
            let error = ClientError::from(Box::new(error));
            items.into_iter().for_each(|item| self.settle_failed(item, error.clone(), now, effects));
        }
    }

    /// Handles the result of one settle. Returns the item if it should be retried.
    fn item_answered(
        &mut self,
        item: Item,
        code: ItemCode,
        position: Position,
        now: Instant,
        effects: &mut Effects,
    ) -> Option<Item> {
        let result = match code.error() {
            None if code.is_ok() => Ok(()),
            Some(ErrorCode::StaleOwner) => Err(SettleError::LeaseLost),
            Some(ErrorCode::UnknownDelivery) => Err(SettleError::UnknownDelivery),
            _ => {
                let error = ServerError::from_code(code.number(), Op::Settle, String::new(), position);
                if self.is_retried(&error, now) {
                    return Some(item);
                }
                self.settle_failed(item, ClientError::from(Box::new(error)), now, effects);
                return None;
            }
        };
        let (id, delivery_id) = (item.message, item.delivery_id);
        match (&result, item.kind) {
            (Ok(()), SettleKind::Progress) => self.hand_over.renewed(id, delivery_id, true, now),
            (Ok(()), SettleKind::Ack) => self.hand_over.settled(id, delivery_id, false),
            // Any settle other than an ack also ends the later deliveries of the same key in that run.
            (Ok(()), SettleKind::Nack | SettleKind::DeadLetter | SettleKind::Release) => {
                self.hand_over.settled(id, delivery_id, true);
            }
            (Err(_), _) => self.hand_over.lost(id, delivery_id),
        }
        self.answer(item, Some(position), result, effects);
        None
    }

    /// Reports the final result of a settle.
    pub(super) fn answer(
        &self,
        item: Item,
        position: Option<Position>,
        result: Result<(), SettleError>,
        effects: &mut Effects,
    ) {
        if let Some(event_builder) = &self.event_builder {
            // A rejected retry may follow an attempt that succeeded.
            let outcome = |error: &SettleError| if item.is_repeat { Outcome::Unknown } else { error.outcome() };
            effects.tell(event_builder.settled(&item, position, result.as_ref().copied().map_err(outcome)));
        }
        if let Some(reply) = item.reply {
            effects.push(Effect::Settled(reply, result));
        }
    }

    fn settle_failed(&mut self, item: Item, error: ClientError, now: Instant, effects: &mut Effects) {
        if item.kind == SettleKind::Progress {
            self.hand_over.renewed(item.message, item.delivery_id, false, now);
        } else {
            self.hand_over.set_settling(item.message, item.delivery_id, false);
        }
        self.answer(item, None, Err(error.into()), effects);
    }

    /// Handles a subscription handle that the broker no longer knows. Handles end with the connection or with a change
    /// of leader, but the session may survive. The consumer resumes it after a backoff, and rejoins if that fails.
    pub(super) fn join_again(&mut self, now: Instant, effects: &mut Effects) {
        if self.closing.as_ref().is_some_and(|closing| closing.is_leave_sent) {
            // The consumer is leaving: an open pull fails with this error before the response to the leave arrives.
            return;
        }
        if self.member.take().is_some() {
            self.heartbeat_at = None;
            self.lose_partitions(effects);
            let wait = self.backoff.next_wait();
            self.pause_until(now + wait);
        }
        if let Some(pull) = &mut self.pull {
            pull.is_sent = false;
        }
    }

    /// Returns whether the failed request should be retried, and if so starts the backoff.
    fn is_retried(&mut self, error: &ServerError, now: Instant) -> bool {
        let is_time_up = self.backoff.is_time_up(now);
        if !error.retry_helps() || is_time_up {
            return false;
        }
        let wait = self.backoff.wait_after(error);
        self.pause_until(now + wait);
        true
    }

    fn pause_until(&mut self, until: Instant) {
        self.retry_at = self.retry_at.max(Some(until));
    }
}
