//! A consumer that uses visibility timeouts: it repeats receives, and acks or hides messages during and after their leases.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_history::Outcome;
use mortarmq_node::{Delivery, Receive, Received};
use mortarmq_shard::{LeaseStyle, Setting};
use mortarmq_types::{Cause, LeaseTime, Partition, Seq, TopicIncarnation};

use super::checks::ROUNDING_MS;
use super::{Consumer, Held, PendingSettle, What};
use crate::world::{Client, Event, World};

/// A consumer's visibility timeouts.
#[derive(Default)]
pub(super) struct Timeouts {
    /// The latest receive, if it asked for visibility timeouts.
    receive: Option<Receive>,
    /// When that receive was last sent, on the history's clock and in lease time.
    sent: (u64, LeaseTime),
    /// The deliveries that it has returned, by id.
    returned: BTreeMap<u64, Held>,
    /// If the next receive repeats it: the pause before that.
    repeat_after_us: Option<u64>,
    /// Per delivery, the earliest deadline that the consumer has asked for.
    deadlines_us: BTreeMap<(TopicIncarnation, u64), u64>,
    /// The messages for which it has sent an `AckMessage`.
    acked: BTreeSet<(TopicIncarnation, Partition, Seq)>,
}

/// The state of a delivery when its settle is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Handle {
    /// It is live, or its message is settled.
    Other,
    /// Its lease has ended, and its message is not leased.
    Ended,
    /// A later delivery holds the lease.
    Followed,
}

impl Consumer {
    /// Chooses the style of a new receive, or replaces it with a repeat of the last one.
    pub(super) fn restyle(&mut self, mut receive: Receive, percent: u64, sent: (u64, LeaseTime)) -> Receive {
        let timeouts = &mut self.timeouts;
        timeouts.sent = sent;
        let is_repeated = timeouts.repeat_after_us.take().is_some();
        if let Some(last) = timeouts.receive.as_ref().filter(|last| is_repeated && last.group == receive.group) {
            return last.clone();
        }
        if percent > 0 && self.rng.percent(percent) {
            receive.style = *self.rng.pick(&[LeaseStyle::Visibility, LeaseStyle::Repeatable]);
        }
        timeouts.receive = (receive.style != LeaseStyle::Plain).then(|| receive.clone());
        timeouts.returned.clear();
        receive
    }

    /// Whether the latest receive can be repeated.
    pub(super) fn may_repeat(&self) -> bool {
        self.timeouts.receive.as_ref().is_some_and(|receive| receive.style == LeaseStyle::Repeatable)
    }

    /// Sometimes plans a repeat of the latest receive, and returns the pause before it. A long one may span a failover.
    pub(super) fn plan_repeat(&mut self) -> Option<u64> {
        let is_repeated = self.may_repeat() && self.rng.coin();
        self.timeouts.repeat_after_us = is_repeated.then(|| *self.rng.pick(&[500, 500, 500, 30_000, 30_000, 700_000]));
        self.timeouts.repeat_after_us
    }

    /// Chooses the actions on a delivery, each with the pause before it.
    fn choose_actions(&mut self, lease_ms: u64, work_us: u64) -> Vec<(u64, What)> {
        let rng = &mut self.rng;
        let ack = if rng.coin() { What::AckMessage } else { What::AckHidden };
        let (soon_us, then_us) = (rng.delay(10, work_us), *rng.pick(&[100, 5_000, 100_000, 400_000]));
        let late_us = lease_ms * 1000 + rng.delay(1_000, 100_000);
        let hide = What::Hide { for_ms: *rng.pick(&[0, 20, 300, 6_000]) };
        let show = What::Hide { for_ms: 0 };
        match rng.below(50) {
            0 | 1 => vec![(soon_us, show)],
            2 | 3 => vec![(soon_us, show), (then_us, ack)],
            4 => vec![(soon_us, show), (then_us, hide), (then_us, ack)],
            5..8 => vec![(soon_us, hide), (then_us, ack)],
            8 => vec![(late_us, ack)],
            9 => vec![(late_us, hide), (then_us, ack)],
            _ => vec![(soon_us, ack)],
        }
    }
}

impl World {
    /// Plans the actions on a delivery if its lease is a visibility timeout, and returns whether it is.
    pub(super) fn decide_timeout(&mut self, number: usize, delivery: &Delivery, lease_ms: u64) -> bool {
        let (consumer, id) = (&mut self.consumers[number], delivery.delivery_id.get());
        if consumer.timeouts.receive.is_none() {
            return false;
        }
        let deadline_us = self.samples.before(delivery) + lease_ms * 1000;
        consumer.timeouts.deadlines_us.entry((delivery.topic, id)).or_insert(deadline_us);
        consumer.timeouts.returned.insert(id, consumer.held[&id].clone());
        // Any settle makes the repeat a new receive, or gets it rejected.
        let wait_us = consumer.timeouts.repeat_after_us.filter(|_| !consumer.rng.one_in(20));
        let mut at_us = self.now_us + wait_us.map_or(0, |wait_us| wait_us + wait_us / 2 + 5_000);
        let actions = match self.is_healing {
            true => vec![(10, What::AckHidden)],
            false => consumer.choose_actions(lease_ms, self.settings.work_us),
        };
        for (pause_us, what) in actions {
            at_us += pause_us;
            let token = self.consumers[number].plan(id, what);
            self.at(at_us, Event::Act { client: Client::Consumer(number), token });
        }
        true
    }

    /// Records and checks the restart of a lease if a repeat has returned the delivery again. Returns whether it has.
    pub(super) fn repeated(&mut self, number: usize, received: &Received, delivery: &Delivery, lease_ms: u64) -> bool {
        let (timeouts, delivery_id) = (&self.consumers[number].timeouts, delivery.delivery_id.get());
        let (Some(held), Some(receive)) = (timeouts.returned.get(&delivery_id).cloned(), &timeouts.receive) else {
            return false;
        };
        let (call, lease_time) = timeouts.sent;
        let is_too_short = self.group_of(number, received.group.topic).is_some_and(|(_, group)| {
            // The group's duration may have grown since.
            let planned_ms =
                self.plan_of(number).map_or(0, |plan| plan.lease_ms).min(group.settings.get(Setting::LeaseMs));
            let least = lease_time.after_ms(receive.lease_ms.map_or(planned_ms, u64::from));
            let entry = group.partitions.get(held.partition.index()).and_then(|found| found.lease_of(held.seq));
            let lease = entry.and_then(|entry| entry.lease()).filter(|lease| lease.delivery_id == delivery.delivery_id);
            lease.is_some_and(|lease| lease.is_repeatable() && lease.deadline < least)
        });
        // The node that applied the repeat may have crashed since.
        if is_too_short && self.newest_state().is_some_and(|state| state.commit_index >= self.told().1) {
            self.fail(format!("P5: a repeated receive did not restart the lease of delivery {delivery_id}"));
        }
        self.tally.reach("repeated receive restarted a lease");
        if held.life != self.era() {
            self.reach_across("receive repeated after a restart", "receive repeated after a failover");
        }
        let said =
            PendingSettle { delivery_id, held, what: What::Extend, call, lease_time, handle: Handle::Other, txn: None };
        self.record_repeat(number, &said, lease_ms);
        true
    }

    /// Notes a settle that is about to be sent, and returns the state of its delivery.
    pub(super) fn note_handle(&mut self, number: usize, id: u64, held: &Held, what: &What) -> Handle {
        let timeouts = &mut self.consumers[number].timeouts;
        match *what {
            What::AckMessage => _ = timeouts.acked.insert((held.topic, held.partition, held.seq)),
            What::Hide { for_ms } => {
                let asked_us = self.now_us + u64::from(for_ms) * 1000;
                timeouts.deadlines_us.entry((held.topic, id)).and_modify(|at_us| *at_us = asked_us.min(*at_us));
            }
            What::AckHidden => {}
            _ => return Handle::Other,
        }
        let group = self.group_of(number, held.topic).map(|(_, group)| group);
        let entry = group.and_then(|group| group.partitions.get(held.partition.index())?.lease_of(held.seq));
        match entry.map(|entry| entry.lease()) {
            Some(None) => Handle::Ended,
            Some(Some(lease)) if lease.delivery_id.get() > id => Handle::Followed,
            Some(Some(_)) | None => Handle::Other,
        }
    }

    /// Checks that an old handle changed no later delivery, and counts the rare results of a settle.
    pub(super) fn check_handle(&mut self, said: &PendingSettle, outcome: Outcome) {
        let reached = match (&said.what, said.handle, outcome) {
            (What::AckMessage, Handle::Ended, Outcome::Ok) => "message acked after its lease",
            (What::AckMessage, Handle::Followed, Outcome::Ok) => "message acked during a later lease",
            (What::AckHidden, Handle::Ended, Outcome::Ok) => "hidden message acked",
            (What::Hide { .. }, Handle::Ended, Outcome::Ok) => "message hidden after its lease",
            (What::AckHidden | What::Hide { .. }, Handle::Followed, Outcome::Refused) => "old handle rejected",
            // A retried ack may have succeeded before a replay.
            (What::AckHidden | What::Hide { .. }, Handle::Followed, Outcome::Ok) if !said.held.was_retried => {
                return self.fail(format!("P5: the handle of delivery {} changed a later delivery", said.delivery_id));
            }
            _ => return,
        };
        self.tally.reach(reached);
    }

    /// Whether any consumer has sent an `AckMessage` for this message, which may have ended another's lease.
    pub(super) fn may_be_acked(&self, held: &Held) -> bool {
        self.consumers.iter().any(|consumer| consumer.timeouts.acked.contains(&(held.topic, held.partition, held.seq)))
    }

    /// Checks that a message whose lease ended with an earlier one of its key stayed hidden until its own deadline.
    pub(super) fn check_follower(&mut self, number: usize, delivery: &Delivery) {
        let (topic, group) = (self.consumers[number].topic, self.consumers[number].group);
        let previous = (delivery.topic, delivery.previous.get());
        let mut of_group = self.consumers.iter_mut().filter(|other| (other.topic, other.group) == (topic, group));
        let Some(deadline_us) = of_group.find_map(|other| other.timeouts.deadlines_us.remove(&previous)) else {
            return;
        };
        // If the earlier message is unreadable or dropped, its followers are released at once.
        if delivery.cause != Cause::Released
            || self.has_corruption()
            || self.operator.may_move(topic, 0)
            || self.is_rescheduled(number, delivery)
            || self.follows_releasing_cancel(number, delivery)
        {
            return;
        }
        self.tally.reach("follower hidden until its deadline");
        if let Some(early_us @ 1..) = deadline_us.checked_sub(self.now_us + ROUNDING_MS * 1000) {
            self.fail(format!("the hidden message of delivery {} came back {early_us} us early", delivery.previous));
        }
    }
}
