//! A member's pulls. Each must keep its limits, report how many messages it sent, and end in time.

use mortarmq_node::{Delivery, ErrorCode, Failure, Request};
use mortarmq_wire::RecordBody;

use super::SUBSCRIPTION;
use crate::clients::is_transient;
use crate::topics::GroupPlan;
use crate::world::World;

/// A pull in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pull {
    max_messages: u16,
    max_bytes: u32,
    sent_us: u64,
    wait_ms: u16,
    /// The deliveries that have arrived since, and the bytes of their keys, headers and values.
    messages: u64,
    bytes: usize,
    /// [`World::unsent_count`] when it was sent.
    unsent_before: u64,
}

impl World {
    /// Sends the next pull, if the consumer's group pulls.
    pub(super) fn pull(&mut self, number: usize) {
        if self.plan_of(number).is_some_and(GroupPlan::pulls) {
            self.send_pull(number);
        }
    }

    pub(super) fn send_pull(&mut self, number: usize) {
        let unsent_before = self.unsent_count();
        let consumer = &mut self.consumers[number];
        let (Some(connection), true, None) = (consumer.connection, consumer.is_joined, consumer.pull) else { return };

        let max_messages = *consumer.rng.pick(&[1, 5, 50]);
        let wait_ms = *consumer.rng.pick(&[0, 20, 300]);
        let limits = [(0, 1), (0, 0), (0, 200), (300, 1), (20, 200)];
        let (max_bytes, min_bytes) = if self.settings.probes > 0 { *consumer.rng.pick(&limits) } else { limits[0] };

        consumer.pull =
            Some(Pull { max_messages, max_bytes, sent_us: self.now_us, wait_ms, messages: 0, bytes: 0, unsent_before });
        self.send(
            connection,
            vec![Request::Pull { subscription: SUBSCRIPTION, max_messages, max_bytes, min_bytes, wait_ms }],
        );
    }

    /// Counts a delivery on a member's connection, and checks that it is of the member's topic and not held already.
    pub(super) fn count_delivery(&mut self, number: usize, delivery: &Delivery) {
        let consumer = &mut self.consumers[number];
        if let Some(pull) = &mut consumer.pull {
            pull.messages += 1;
            let (body, _) = RecordBody::parse_stored(delivery.record.body(), delivery.record.has_headers)
                .expect("a delivered record is verified");
            pull.bytes += body.payload_len();
        }

        if consumer.is_joined && consumer.member.is_some_and(|member| member.topic != delivery.topic) {
            self.fail(format!("P4: consumer {number} received a message of another topic"));
        } else if consumer.held.contains_key(&delivery.delivery_id.get()) {
            self.fail(format!("P7: delivery {} was resent to the member that holds it", delivery.delivery_id));
        }
    }

    pub(super) fn end_pull(&mut self, number: usize, result: &Result<u16, Failure>) {
        let Some(pull) = self.consumers[number].pull.take() else {
            return self.fail(format!("a pull of consumer {number} ended twice"));
        };

        if result.as_ref().is_err_and(|failure| failure.outcome == mortarmq_node::Outcome::Unknown) {
            // Its leases may still be granted, and arrive during a later pull.
            self.consumers[number].joined_era = None;
        }

        // Pushed and resent messages arrive among those of a pull, and one whose lease is half spent never arrives.
        let is_alone =
            self.plan_of(number).is_some_and(GroupPlan::pulls) && self.consumers[number].joined_era == Some(self.era());
        let is_complete = self.unsent_count() == pull.unsent_before;

        let fault = match result {
            Ok(count) if *count > pull.max_messages => "exceeded max_messages",
            Ok(count) if is_complete && u64::from(*count) > pull.messages => "reported too many messages",
            Ok(count) if is_alone && u64::from(*count) < pull.messages => "reported too few messages",
            Ok(_) if is_alone && (1..pull.bytes).contains(&(pull.max_bytes as usize)) => "exceeded max_bytes",
            Ok(_) => return,
            Err(failure) if is_transient(failure) || failure.code == ErrorCode::UnknownMember => return,
            Err(failure)
                if failure.code == ErrorCode::MessageExceedsCredit
                    && pull.max_bytes > 0
                    && !(is_alone && pull.messages > 0) =>
            {
                return self.tally.reach("pull too small");
            }
            Err(_) => "was rejected",
        };
        self.fail(format!("a pull {fault}: {pull:?}, {result:?}"));
    }

    /// Checks that no pull was overdue when a heartbeat that has now succeeded was sent, unless a fault can have delayed it.
    pub(super) fn check_pull_deadline(&mut self, number: usize, heartbeat_us: u64) {
        let consumer = &self.consumers[number];
        let (Some(pull), Some(connection)) = (consumer.pull, consumer.connection) else { return };

        let is_healthy = !self.has_peers()
            && self.nodes[0].troubled_until_us.max(self.nodes[0].slow_until_us) < pull.sent_us
            && self.links[&connection].stalled_until_us < pull.sent_us;
        if is_healthy && heartbeat_us > pull.sent_us + u64::from(pull.wait_ms) * 1000 + GRACE_US {
            self.fail(format!("P12: a pull outlasted its wait: {pull:?}"));
        }
    }

    /// How often a connection has released deliveries instead of sending them.
    fn unsent_count(&self) -> u64 {
        self.tally.reached.get("lease half expired before sending").copied().unwrap_or(0)
    }
}

/// A leader may search for a second after the wait, and then has to read and send what it has found.
const GRACE_US: u64 = 1_500_000;
