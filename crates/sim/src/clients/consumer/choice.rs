//! Receives among several topics, as a task worker makes them.
//!
//! A simulated consumer has one topic. So its receive also names those of its colleagues, whose groups have the same name, and it
//! passes their messages on to them.

use mortarmq_node::{Candidate, Receive, Received};
use mortarmq_types::TopicIncarnation;

use crate::world::World;

impl World {
    /// Sometimes makes a plain receive one among several topics.
    pub(super) fn widen(&mut self, number: usize, receive: &mut Receive) {
        let is_supported = self.newest_state().is_some_and(|state| !state.is_outdated());
        let percent =
            if is_supported && self.settings.visibility_percent == 0 { self.settings.workers_percent } else { 0 };
        if percent == 0 || !self.consumers[number].rng.percent(percent) {
            return;
        }

        let mut topics: Vec<_> = self.colleagues(number).map(|(_, topic)| topic).collect();
        topics.dedup();
        let rng = &mut self.consumers[number].rng;
        let candidate = |topic| {
            // A worker leases ahead only of a task that it has run.
            let running = rng.below(2) as u32;
            Candidate { topic, running, ahead: 3 * running }
        };
        receive.among = topics.into_iter().map(candidate).collect();
        (receive.partition, receive.lease_ms) = (None, None);
    }

    /// The consumer that handles a reply to a receive, if there still is one.
    pub(super) fn recipient(&mut self, number: usize, received: &Received) -> Option<usize> {
        let topic = received.group.topic;
        if received.skipped.iter().any(|(skipped, _)| *skipped == topic) {
            return None;
        }
        if self.consumers[number].incarnation == Some(topic) {
            return Some(number);
        }

        self.tally.reach("receive chose another topic");
        self.colleagues(number).find(|(_, other)| *other == topic).map(|(colleague, _)| colleague)
    }

    /// The consumers, including this one, that poll a group of the same name in a current topic.
    fn colleagues(&self, number: usize) -> impl Iterator<Item = (usize, TopicIncarnation)> {
        let name_of = |number: usize| {
            let consumer = &self.consumers[number];
            consumer.group.map(|group| &self.topics.get(consumer.topic).groups[group].name)
        };

        self.consumers.iter().enumerate().filter_map(move |(other, consumer)| {
            let topic = consumer.incarnation.filter(|topic| self.topics.get(consumer.topic).current == Some(*topic))?;
            (consumer.calls.is_some() && name_of(other) == name_of(number)).then_some((other, topic))
        })
    }
}
