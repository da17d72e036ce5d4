//! Model of a batch's timestamp: advances the clock and processes the deadlines that are due.

use super::{Model, Stands, ends::Failure};
use mortarmq_shard::Applied;
use mortarmq_types::{GroupId, TopicIncarnation};

impl Model {
    /// Requeues messages behind a new dead letter if their timer runs after that of the group in which it died.
    pub(super) fn requeue_behind(&mut self, died_in: (GroupId, usize), topic: TopicIncarnation, partition: usize) {
        let mut due = self.due_now.clone();
        due.sort_by_key(|(at, id, ..)| (*at, self.groups[id].topic));
        let timer = |owner| due.iter().position(|(_, id, number, _)| (*id, *number) == owner);
        let end = self.topics[&topic].partitions[partition].last() + 1;

        for &(_, id, number, seq) in &due {
            let is_later =
                (self.groups[&id].topic, number) == (topic, partition) && timer((id, number)) > timer(died_in);
            if is_later && let Some(open) = self.pair_mut(id, number, seq).open.as_mut().filter(|open| open.behind > 0)
            {
                open.behind = end;
            }
        }
    }

    /// Advances both clocks and ends every expired lease, in deadline order.
    ///
    /// Uses the timestamp as applied. The caller checks that it never goes back.
    pub(super) fn stamp(&mut self, applied: &Applied) {
        let stamp = applied.stamp;
        self.time = stamp.time.get();
        self.wall = stamp.wall;
        self.gaps += stamp.gap_ms;
        self.expired_now.clear();
        self.group_went = false;
        let (now, lease_now) = (self.time, self.lease_time());
        let mut retries = Vec::new();
        let mut deferrals = Vec::new();
        let mut over = Vec::new();
        for (id, group) in &self.groups {
            for (number, obligation) in group.partitions.iter().enumerate() {
                for (seq, pair) in &obligation.pairs {
                    let Some(open) = &pair.open else { continue };
                    if let Some(due) = open.job.due.filter(|due| *due <= now) {
                        self.due_now.push((due, *id, number, *seq));
                        deferrals.push((*id, number, *seq));
                    }
                    match open.stands {
                        Stands::Scheduled { latest, .. } if latest <= now => {
                            self.due_now.push((latest, *id, number, *seq));
                            retries.push((*id, number, *seq));
                        }
                        Stands::Leased(lease) if lease.deadline <= lease_now => {
                            self.due_now.push((lease.deadline + self.gaps, *id, number, *seq));
                            over.push((lease.deadline, *id, number, *seq, lease.delivery));
                        }
                        Stands::Waiting
                        | Stands::Scheduled { .. }
                        | Stands::Leased(_)
                        | Stands::Deferred
                        | Stands::Held => {}
                    }
                }
            }
        }
        for (id, number, seq) in retries {
            self.retry(id, number, seq);
        }
        for place in deferrals {
            self.end_deferral(place);
        }
        over.sort_unstable();
        for (_, id, number, seq, delivery) in over {
            self.expired_now.insert(delivery);
            // The lease may have ended with an earlier one of its key.
            if self.groups[&id].partitions[number].pairs[&seq].lease().is_some_and(|lease| lease.delivery == delivery) {
                self.fail(id, number, seq, Failure::Expired, "");
            }
        }
    }
}
