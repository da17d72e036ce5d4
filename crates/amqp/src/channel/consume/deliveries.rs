//! Deliveries, from their arrival until they are settled.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use mortarmq_calls::Delivery;
use mortarmq_shard::SettleKind;
use mortarmq_shard::settings::LEASE_MAX_MS;
use mortarmq_types::{Cause, MonotonicTime};

use super::member::{Lease, Member, Phase};
use super::members::{Members, Urgency};
use crate::Exception;
use crate::channel::Frames;
use crate::frame::Deliver;
use crate::message::Delivered;

#[derive(Default)]
pub(in crate::channel) struct Deliveries {
    /// The deliveries that wait for room in the writer, with their subscriptions.
    waiting: VecDeque<(u16, Delivery)>,
    waiting_bytes: usize,
    last_tag: u64,
    /// The deliveries that the client has to settle, by tag.
    unacked: BTreeMap<u64, Unacked>,
    /// The deliveries that an open transaction settles.
    staged: Vec<(u64, Unacked, Verdict)>,
    /// The no-ack deliveries that the socket has not accepted yet.
    unwritten: VecDeque<Unacked>,
    /// No delivery times out before this.
    timeout_at: Option<MonotonicTime>,
    extend_at: Option<MonotonicTime>,
}

/// An ack, nack or reject.
#[derive(Clone, Copy)]
pub(in crate::channel) struct Settle {
    pub(in crate::channel) tag: u64,
    /// Whether it covers all lower tags. With the tag 0, it covers every tag.
    pub(in crate::channel) is_multiple: bool,
    pub(in crate::channel) verdict: Verdict,
}

#[derive(Clone, Copy)]
pub(in crate::channel) enum Verdict {
    Ack,
    Requeue,
    DeadLetter,
}

/// A delivery that was passed to the writer.
#[derive(Clone, Copy)]
pub(super) struct Unacked {
    pub(super) lease: Lease,
    pub(super) timeout_at: MonotonicTime,
    /// The writer's offset after its last byte.
    pub(super) end: u64,
    pub(super) is_no_ack: bool,
}

impl Deliveries {
    pub(in crate::channel) fn awaits_writer(&self) -> bool {
        !self.waiting.is_empty() || !self.unwritten.is_empty()
    }

    pub(in crate::channel) const fn is_congested(&self) -> bool {
        self.waiting_bytes >= CONGESTED_BYTES
    }

    pub(in crate::channel) fn deadline(&self) -> Option<MonotonicTime> {
        self.timeout_at.filter(|due| *due < MonotonicTime::MAX).into_iter().chain(self.extend_at).min()
    }

    pub(in crate::channel) fn unsettled_count(&self) -> usize {
        self.unacked.len() + self.staged.len()
    }

    pub(super) const fn next_tag(&self) -> u64 {
        self.last_tag + 1
    }

    pub(super) fn push(&mut self, subscription: u16, delivery: Delivery) {
        self.waiting_bytes += held_bytes(&delivery);
        self.waiting.push_back((subscription, delivery));
    }

    /// Writes waiting deliveries until the writer is full.
    pub(in crate::channel) fn write(&mut self, now: MonotonicTime, members: &mut Members, frames: &mut Frames<'_>) {
        while !frames.writer.is_full()
            && let Some((subscription, delivery)) = self.waiting.pop_front()
        {
            self.waiting_bytes -= held_bytes(&delivery);
            let lease = Lease::new(subscription, &delivery);
            let member = members.get(subscription).expect("a member stays while it holds a delivery");

            // Failure rule 7.
            let is_sendable = now < delivery.send_before && member.phase == Phase::Joined;
            let (Some(consumer), true) = (member.consumer(), is_sendable) else {
                members.settle(lease, SettleKind::Release, Urgency::Background);
                continue;
            };

            let message = Delivered::new(&delivery, member.source());
            let deliver = Deliver {
                consumer_tag: consumer.tag.as_str(),
                delivery_tag: self.next_tag(),
                is_redelivered: delivery.cause != Cause::First,
                exchange: &message.exchange,
                routing_key: message.routing_key,
            };
            frames.writer.deliver(frames.channel, &deliver);
            frames.content(&message.properties, message.body);

            let timeout_at = member.timeout_at(now, &delivery);
            self.track(now, Unacked { lease, timeout_at, end: frames.writer.end(), is_no_ack: consumer.is_no_ack });
        }
    }

    /// Records the delivery that was written with the [next tag](Self::next_tag).
    pub(super) fn track(&mut self, now: MonotonicTime, delivery: Unacked) {
        self.last_tag += 1;
        if delivery.is_no_ack {
            return self.unwritten.push_back(delivery);
        }

        self.unacked.insert(self.last_tag, delivery);
        self.timeout_at = Some(self.timeout_at.map_or(delivery.timeout_at, |other| other.min(delivery.timeout_at)));
        self.extend_at.get_or_insert(now.after_ms(EXTEND_INTERVAL_MS));
    }

    /// Acks the no-ack deliveries that the socket has accepted.
    pub(in crate::channel) fn handle_written(&mut self, written: u64, members: &mut Members) {
        while let Some(delivery) = self.unwritten.pop_front_if(|delivery| delivery.end <= written) {
            members.settle(delivery.lease, SettleKind::Ack, Urgency::Background);
        }
    }

    pub(in crate::channel) fn settle(&mut self, settle: Settle, members: &mut Members) -> Result<(), Exception> {
        settle.remove_from(&mut self.unacked, |_, delivery| {
            members.settle(delivery.lease, settle.verdict.kind(), Urgency::Awaited);
        })
    }

    /// Adds a settle to the open transaction. Returns the number of its deliveries.
    pub(in crate::channel) fn stage(&mut self, settle: Settle) -> Result<usize, Exception> {
        let before = self.staged.len();
        settle.remove_from(&mut self.unacked, |tag, delivery| self.staged.push((tag, delivery, settle.verdict)))?;
        Ok(self.staged.len() - before)
    }

    pub(in crate::channel) fn staged(&self) -> impl Iterator<Item = (Lease, SettleKind)> {
        self.staged.iter().map(|(_, delivery, verdict)| (delivery.lease, verdict.kind()))
    }

    pub(in crate::channel) fn handle_committed(&mut self, members: &mut Members) {
        for (_, delivery, _) in take(&mut self.staged) {
            members.forget(delivery.lease);
        }
    }

    pub(in crate::channel) fn roll_back(&mut self) {
        self.unacked.extend(take(&mut self.staged).into_iter().map(|(tag, delivery, _)| (tag, delivery)));
    }

    pub(in crate::channel) fn requeue_unacked(&mut self, members: &mut Members) {
        for delivery in take(&mut self.unacked).into_values() {
            members.settle(delivery.lease, Verdict::Requeue.kind(), Urgency::Awaited);
        }
    }

    /// Releases the waiting deliveries of members that no longer consume.
    pub(super) fn release_unwanted(&mut self, members: &mut Members) {
        self.waiting.retain(|(subscription, delivery)| {
            let is_wanted = members.get(*subscription).and_then(Member::consumer).is_some();
            if !is_wanted {
                self.waiting_bytes -= held_bytes(delivery);
                members.settle(Lease::new(*subscription, delivery), SettleKind::Release, Urgency::Awaited);
            }
            is_wanted
        });
    }

    /// Releases the deliveries that a lost socket never accepted. The others end with their members.
    pub(super) fn abandon(&mut self, written: u64, members: &mut Members) {
        for delivery in take(&mut self.unacked).into_values().chain(take(&mut self.unwritten)) {
            if delivery.end > written {
                members.settle(delivery.lease, SettleKind::Release, Urgency::Awaited);
            } else {
                members.lose(delivery.lease);
            }
        }
    }

    /// Extends the leases that are shorter than their timeout, and reports a delivery that has timed out.
    pub(in crate::channel) fn handle_time(
        &mut self,
        now: MonotonicTime,
        members: &mut Members,
    ) -> Result<(), Exception> {
        if self.extend_at.take_if(|due| *due <= now).is_some() {
            let has_leases = self.unsettled().next().is_some();
            self.extend_at = has_leases.then_some(now.after_ms(EXTEND_INTERVAL_MS));

            for Unacked { lease, .. } in self.unsettled() {
                if members.get(lease.subscription).is_some_and(Member::extends_leases) {
                    members.settle(lease, SettleKind::ExtendFor { lease_ms: LEASE_MAX_MS as u32 }, Urgency::Background);
                }
            }
        }

        if self.timeout_at.take_if(|due| *due <= now).is_none() {
            return Ok(());
        }
        let Some(first) = self.unsettled().min_by_key(|delivery| delivery.timeout_at) else { return Ok(()) };
        if first.timeout_at > now {
            self.timeout_at = Some(first.timeout_at);
            return Ok(());
        }

        let member = members.get(first.lease.subscription).expect("a member stays while it holds a delivery");
        Err(Exception::precondition_failed(format_args!(
            "delivery acknowledgement timed out after {} ms; ack sooner, or raise x-consumer-timeout for queue '{}'",
            member.timeout_ms, member.name
        )))
    }

    pub(in crate::channel) fn shrink(&mut self) {
        self.waiting.shrink_to_fit();
        self.unwritten.shrink_to_fit();
    }

    fn unsettled(&self) -> impl Iterator<Item = Unacked> {
        self.unacked.values().copied().chain(self.staged.iter().map(|(_, delivery, _)| *delivery))
    }
}

impl Settle {
    /// Passes on the deliveries that it covers, in the order of their tags.
    fn remove_from(
        self,
        unacked: &mut BTreeMap<u64, Unacked>,
        mut removed: impl FnMut(u64, Unacked),
    ) -> Result<(), Exception> {
        let named = unacked.remove(&self.tag);
        let covers_all = self.is_multiple && self.tag == 0;
        if named.is_none() && !covers_all {
            let text = format!("unknown delivery tag {}; settle a delivery once, on its own channel", self.tag);
            return Err(Exception::precondition_failed(text));
        }

        while self.is_multiple
            && let Some(earlier) = unacked.first_entry()
            && (covers_all || *earlier.key() < self.tag)
        {
            removed(*earlier.key(), earlier.remove());
        }
        if let Some(delivery) = named {
            removed(self.tag, delivery);
        }
        Ok(())
    }
}

impl Verdict {
    const fn kind(self) -> SettleKind {
        match self {
            Self::Ack => SettleKind::Ack,
            Self::Requeue => SettleKind::Nack { delay_ms: 0, error: String::new() },
            Self::DeadLetter => SettleKind::DeadLetter { error: String::new() },
        }
    }
}

fn held_bytes(delivery: &Delivery) -> usize {
    size_of::<Delivery>() + delivery.record.body().len()
}

/// Enough to fill the writer once more.
const CONGESTED_BYTES: usize = 256 << 10;
/// A delivery is written with at least half of its lease left.
const EXTEND_INTERVAL_MS: u64 = LEASE_MAX_MS / 3;
