//! A producer's handling of publish responses.

use mortarmq_history::Outcome;
use mortarmq_node::{ErrorCode, Failure, Reply, Response};
use mortarmq_shard::Published;
use mortarmq_types::{Partition, Position};

use super::{Confirmed, Identity, REMEMBERED, Sent};
use crate::world::{Retry, Window, World};

impl World {
    pub(super) fn producer_published(&mut self, number: usize, messages: &[u64], reply: Reply) {
        let position = reply.position;
        match reply.result {
            Ok(Response::Published(published)) if messages.len() == 1 => {
                self.confirmed(number, messages[0], published, position);
            }
            Ok(Response::PublishedBatch(all)) if all.len() == messages.len() => {
                let overlaps = all.array_windows().any(|[this, next]| this.deduplicated && !next.deduplicated);
                self.tally.reach_times("batch overlapped its window", u64::from(overlaps));
                for (message, published) in messages.iter().zip(all) {
                    self.confirmed(number, *message, published, position);
                }
            }
            Ok(other) => self.fail(format!("unexpected response to {} publishes: {other:?}", messages.len())),
            Err(failure) => {
                for message in messages {
                    self.refused(number, *message, &failure);
                }
            }
        }
    }

    pub(super) fn confirmed(&mut self, number: usize, message: u64, published: Published, position: Position) {
        let life = self.era();
        self.note_confirmed(position);
        self.tally.reach("publish confirmed");
        self.tally.reach_times("publish deduplicated", published.deduplicated.into());
        let producer = &mut self.producers[number];
        let Some(place) = producer.open.iter().position(|sent| sent.message == message) else { return };
        let sent = producer.open.remove(place).expect("just found");
        let is_across = published.deduplicated && sent.first_life != life + 1;
        if is_across {
            self.reach_across("dedup hit after a restart", "dedup hit after a failover");
        }
        let producer = &mut self.producers[number];
        if published.deduplicated && !sent.may_be_stored {
            return self.fail(format!("P3: message {message} was sent once but reported as a duplicate"));
        }
        let plan = self.topics.get(producer.topic);
        let asked = producer
            .partition_of(&sent, plan)
            .or((plan.has_priorities || producer.requested == Partition::ZERO).then_some(Partition::ZERO));
        if let Some(asked) = asked.filter(|asked| *asked != published.partition) {
            return self.fail(format!("message {message} asked for partition {asked}, but is at {published:?}"));
        }
        let Sent { message, seq, key, times, .. } = sent;
        producer.confirmed.push_back(Confirmed { message, seq, key, times, published });
        if producer.confirmed.len() > REMEMBERED {
            producer.confirmed.pop_front();
        }
        self.originals.partitions.insert(message, published.partition);
        self.keep_publish(number, &sent, published);
        self.record_publish(number, &sent, Some((published, position)), Outcome::Ok);
        if let Some(topic) = self.producers[number].confirmed_of {
            self.consider_job(topic, message, published);
        }
    }

    /// Keeps the attempt that stored a message, for a retry at the end of its window.
    fn keep_publish(&mut self, number: usize, sent: &Sent, published: Published) {
        let producer = &self.producers[number];
        let window = match producer.identity {
            Identity::Numbered => Window::Producer,
            Identity::Keyed => Window::Key,
            Identity::Plain => return,
        };

        if let (Some(topic), Some(call_ns), false) = (producer.confirmed_of, sent.call, published.deduplicated) {
            let run = producer.run(topic, std::slice::from_ref(sent), false, self.topics.get(producer.topic));
            self.retries.keep(window, call_ns / 1000, Retry::Publish(run, published));
        }
    }

    pub(super) fn refused(&mut self, number: usize, message: u64, failure: &Failure) {
        let is_unknown = failure.outcome == mortarmq_node::Outcome::Unknown;
        self.tally.reach(if is_unknown { "publish unknown" } else { "publish refused" });
        self.tally.reach(failure.code.name());

        let is_elsewhere = self.sends_elsewhere(failure);
        if is_elsewhere {
            let connection = self.producers[number].connection;
            self.go_elsewhere(connection);
        }
        let producer = &mut self.producers[number];
        let Some(place) = producer.open.iter().position(|sent| sent.message == message) else { return };
        producer.open[place].is_asked = false;
        producer.open[place].may_be_stored |= is_unknown;
        match failure.code {
            ErrorCode::UnknownTopic => {
                producer.incarnation = None;
            }
            // All earlier messages were confirmed recently.
            ErrorCode::SeqGap | ErrorCode::SeqExpired if place == 0 => {
                return self.fail(format!(
                    "P1, P3: the sequence numbers before message {message} were lost: {}",
                    failure.message
                ));
            }
            ErrorCode::SeqGap | ErrorCode::Backpressure | ErrorCode::StorageHighWatermark | ErrorCode::QuorumLost => {}
            _ if is_unknown || is_elsewhere => {}
            _ => return self.fail(format!("P3: message {message} of producer {number} was rejected: {failure:?}")),
        }
        if failure.code == ErrorCode::StorageHighWatermark {
            self.tally.reach("publish rejected for disk space");
        }
        let outcome = if is_unknown { Outcome::Unknown } else { Outcome::Refused };
        let sent = self.producers[number].open[place].clone();
        self.record_publish(number, &sent, None, outcome);
        let producer = &mut self.producers[number];
        producer.open[place].call = None;
        let is_last = place + 1 == producer.open.len();
        let has_no_number = producer.identity != Identity::Numbered;
        // Sometimes give up: a rejected message is never stored (P2). The next message reuses its sequence number.
        let gives_up = !sent.may_be_stored && (has_no_number || is_last) && producer.rng.one_in(3);
        if gives_up || producer.identity == Identity::Plain {
            producer.open.remove(place);
            if is_last && !has_no_number {
                producer.last_seq = sent.seq - 1;
            }
        }
    }

    pub(super) fn producer_repeated(&mut self, number: usize, message: u64, call: u64, reply: Reply) {
        match reply.result {
            Ok(Response::Published(published)) => {
                let first = self.producers[number].confirmed.iter().find(|known| known.message == message);
                if let Some(first) = first
                    && (!published.deduplicated
                        || (published.partition, published.seq) != (first.published.partition, first.published.seq))
                {
                    let first = first.published;
                    return self.fail(format!("P3: {message} was stored at {first:?} and then at {published:?}"));
                }
                self.record_repeated(number, message, call, Some((published, reply.position)));
            }
            Ok(other) => self.fail(format!("unexpected response to a publish: {other:?}")),
            Err(failure) => {
                let is_gone = failure.code == ErrorCode::UnknownTopic;
                if is_gone {
                    self.producers[number].incarnation = None;
                }
                let is_elsewhere = self.sends_elsewhere(&failure);
                if is_elsewhere {
                    let connection = self.producers[number].connection;
                    self.go_elsewhere(connection);
                }
                let is_fine = is_gone
                    || is_elsewhere
                    || failure.outcome == mortarmq_node::Outcome::Unknown
                    || matches!(failure.code, ErrorCode::Backpressure | ErrorCode::StorageHighWatermark);
                if !is_fine {
                    self.fail(format!("P3: the retry of message {message} was rejected: {failure:?}"));
                }
            }
        }
    }
}
