//! A group's demand: the number of handlers that could be busy now.
//!
//! It is never 0 while a lease is live or a consumer could get a message. It can be too high, because the key and the expiry of a
//! message are unknown until the position reaches it. The work grows with the partitions, and not with the backlog.

use mortarmq_delivery::{GroupPartition, GroupRules, Now};
use mortarmq_types::{ClusterTime, mutant};

use super::{Group, PartitionState, State};
use crate::schedule::all_until;
use crate::settings::Setting;

/// The parts of a group's demand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    /// The live leases.
    pub in_flight: u64,
    /// The further messages that could be leased.
    pub runnable: u64,
}

impl Demand {
    /// Their sum.
    #[must_use]
    pub const fn total(self) -> u64 {
        self.in_flight + self.runnable
    }
}

impl State {
    /// The demand of a group at `time`, which may be later than the last batch.
    #[must_use]
    pub fn demand(&self, group: &Group, time: ClusterTime) -> Demand {
        let topic = &self.topics[&group.topic];
        let (rules, now) = (group.settings.rules(), self.now_at(topic, time));

        let mut demand = Demand::default();
        for (own, stored) in group.partitions_of(topic) {
            demand.in_flight += own.in_flight();
            demand.runnable += runnable(own, stored, &rules, now);
        }

        // The allowance that is left of the rate would stop and start the workers in each window.
        let by_rate = Some(group.settings.get(Setting::RateLimit)).filter(|limit| *limit != 0).unwrap_or(u64::MAX);
        let allowed = if group.is_paused_at(now) { 0 } else { by_rate.min(group.lease_allowance(0)) };
        Demand { runnable: demand.runnable.min(allowed), ..demand }
    }
}

fn runnable(own: &GroupPartition, stored: &PartitionState, rules: &GroupRules, now: Now) -> u64 {
    let depth = own.counters(stored.last_seq).depth;
    if depth == own.in_flight() || own.lease_limit(rules).is_some() {
        return 0;
    }

    let due = all_until(now.delay);
    let undue = stored.delayed_after(own, due) - own.deferred_entries();
    let mut unoffered = depth.saturating_sub(own.passed_over() + own.packed() + undue);
    if !own.may_offer(rules) {
        // `max_acked_ahead` stops only the position, and not the delayed messages that it has skipped.
        let fell_due = stored.schedule.count_after(own.due_position()).saturating_sub(stored.schedule.count_after(due));
        unoffered = if own.has_room(rules) { unoffered.min(own.delayed()).min(fell_due as u64) } else { 0 };
    }

    let mut offered = own.leasable() + own.resting_keys();
    mutant!(DemandOmitsRetries, offered = 0);
    let free = if rules.max_in_flight == 0 { u64::MAX } else { u64::from(rules.max_in_flight) - own.in_flight() };

    // A timer that is due has not made its message ready yet.
    let has_timer = own.next_due(now.gaps_ms()).is_some_and(|at| at <= now.cluster)
        || own.next_deferred().is_some_and(|at| at.due <= now.delay);
    (offered + unoffered).max(has_timer.into()).min(free)
}
