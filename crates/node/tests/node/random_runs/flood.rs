//! A member that holds more leases than one command may end, so they end over several batches.

use mortarmq_node::Request;

use crate::random_runs::groups::GroupOptions;
use crate::random_runs::run::{Expect, RandomRun, options_of};
use crate::support::Crashed;
use mortarmq_types::{ConnectionId, Partition, TopicIncarnation};

/// Exceeds the step limits of one command and one batch combined.
const MESSAGES: u64 = 2200;
const BATCH: u64 = 550;

impl RandomRun {
    /// Publishes many messages and leases them all to one member, which then leaves or expires. Another member takes over.
    pub(crate) fn flood(&mut self) -> Result<(), Crashed> {
        let connection = self.connect();
        let topic = self.declare_first_topic(connection, "flood")?;
        for _ in 0..MESSAGES / BATCH {
            let messages: Vec<(u64, u64)> = (0..BATCH).map(|_| (0, self.new_message(topic, Partition::ANY))).collect();
            for (_, message) in &messages {
                // No delay, so that all messages are leased at once.
                self.record.sent.get_mut(message).expect("it was just made").delay_ms = 0;
            }
            self.send_batch(connection, (topic, Partition::ANY, 0), &messages);
        }
        let options = GroupOptions::unlimited(&mut self.random);
        let path = (topic, options.name.clone());
        let member = self.join(connection, path.clone(), 5000, &options);
        self.finish_all()?;
        self.pass(20)?;
        self.finish_all()?;
        let held = self.record.seen.keys().filter(|id| !self.record.can_have_ended(**id)).count();
        assert!(held > 2048, "a member with a large window holds {held}");
        self.record.reach("a member that held more than a batch ends is gone");
        let subscription = self.subscription_mut(member).expect("its connection is open").clone();
        if self.random.one_in(2) {
            self.leave_as(&subscription);
        } else {
            self.disconnect(connection);
            self.pass_in_turns(options.session_ms + 250)?;
        }
        let other = self.connect();
        self.join(other, path, 5000, &options);
        for _ in 0..16 {
            self.pass(250)?;
            self.finish_all()?;
            self.settle_all();
            self.finish_all()?;
        }
        let (settled, all) = (self.record.topics[&topic].paths[&options.name].acked.len() as u64, MESSAGES);
        assert_eq!(settled, all, "P4: the messages of a member that is gone go to another");
        self.record.topic_mut(topic).delete_sent = true;
        self.send(other, Request::Delete { name: "flood".to_owned() }, vec![Expect::Delete { topic }]);
        self.finish_all()
    }

    /// Creates the first topic of a run.
    pub(crate) fn declare_first_topic(
        &mut self,
        connection: ConnectionId,
        name: &str,
    ) -> Result<TopicIncarnation, Crashed> {
        let request = Request::Declare { name: name.to_owned(), partitions: 2, options: options_of(name) };
        self.send(connection, request, vec![Expect::Declare { name: name.to_owned(), partitions: 2 }]);
        self.finish_all()?;

        Ok(*self.record.topics.keys().next().expect("it was just made"))
    }

    /// Completes all in-flight work.
    pub(crate) fn finish_all(&mut self) -> Result<(), Crashed> {
        self.rig.pump()?;
        self.rig.catch_up()?;
        self.absorb();
        self.rig.pump()?;
        self.rig.catch_up()?;
        self.absorb();
        Ok(())
    }
}
