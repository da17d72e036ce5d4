//! Model of a batch's timestamp: advances the clock and processes the deadlines that are due.

use super::{Model, Stands, ends::Failure};
use mortarmq_shard::Applied;

impl Model {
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
        for (id, path) in &self.paths {
            for (number, obligation) in path.partitions.iter().enumerate() {
                for (seq, pair) in &obligation.pairs {
                    let Some(open) = &pair.open else { continue };
                    if open.job.due.is_some_and(|due| due <= now) {
                        deferrals.push((*id, number, *seq));
                    }
                    match open.stands {
                        Stands::Scheduled { latest, .. } if latest <= now => retries.push((*id, number, *seq)),
                        Stands::Leased(lease) if lease.deadline <= lease_now => {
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
            if self.paths[&id].partitions[number].pairs[&seq].lease().is_some_and(|lease| lease.delivery == delivery) {
                self.fail(id, number, seq, Failure::Expired, "");
            }
        }
    }
}
