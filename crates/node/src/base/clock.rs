//! Cluster time: the leader's batch timestamps, and the downtime (`gap_ms`) they declare, during which leases do not run.
//!
//! # Invariants
//! 1. Timestamps never decrease.
//! 2. Declared downtime is never too short. It may exceed the time since the previous timestamp: `apply` caps it at the
//!    time since the last applied one, because only `apply` knows whether a timestamp in between was lost.

use std::collections::VecDeque;

use mortarmq_shard::BatchTime;
use mortarmq_types::{ClusterTime, Epoch, MonotonicTime, Mutant, WallTime};

use crate::api::config::Now;

/// The longest turn of the driver's loop that still lets members settle and renew. Any excess counts as downtime.
pub(crate) const STALL_MS: u64 = 1000;

/// Maps the node's own clock to cluster time.
#[derive(Clone, Debug)]
pub(crate) struct ClusterClock {
    anchor_cluster: ClusterTime,
    anchor_monotonic: MonotonicTime,
    last_timestamp: ClusterTime,
    last_turn: MonotonicTime,
    downtime_ms: u64,
    /// The last time at which members are known to have been able to settle and renew: this node was the leader, or
    /// heard from a leader that had logged a timestamp.
    contact: MonotonicTime,
    /// The latest epoch with a timestamp in the log.
    timestamped_epoch: Epoch,
    /// Messages received before this time may have been queued while this node was stalled, so they do not prove contact.
    ignore_contact_until: MonotonicTime,
    /// Timestamped log entries that are not known to be committed. No client has had a confirmation since the first of
    /// them arrived. The replica holds the same entries in memory, so its limits bound these too.
    uncommitted: VecDeque<Uncommitted>,
    /// Whether this node has become leader and has not issued a timestamp yet.
    is_new: bool,
    /// The wall time of the last timestamp, if the machine has rebooted since.
    unmeasured_since: Option<WallTime>,
}

/// A timestamped entry that another leader may still overwrite.
#[derive(Clone, Copy, Debug)]
struct Uncommitted {
    log_index: u64,
    received_at: MonotonicTime,
    /// The anchor and last timestamp before this entry, restored if it is overwritten.
    before: (ClusterTime, MonotonicTime, ClusterTime),
}

impl ClusterClock {
    /// Creates a clock that continues from the highest timestamp in the log, which the leader of epoch `timestamped_epoch` issued
    /// and this node received at `received`. The time since then is downtime.
    pub(crate) fn after(
        (last_timestamp, timestamped_epoch): (ClusterTime, Epoch),
        received: MonotonicTime,
        now: MonotonicTime,
    ) -> Self {
        let outage_ms = if Mutant::LeaseShortened.is_on() { 0 } else { now.since_ms(received) };
        Self {
            anchor_cluster: last_timestamp,
            anchor_monotonic: received.min(now),
            last_timestamp,
            last_turn: now,
            downtime_ms: outage_ms,
            contact: received.min(now),
            timestamped_epoch,
            ignore_contact_until: MonotonicTime::ZERO,
            uncommitted: VecDeque::new(),
            is_new: false,
            unmeasured_since: None,
        }
    }

    /// Records that the machine has rebooted since the last timestamp, so only the wall clock can tell how long ago that was.
    pub(crate) const fn rebooted(&mut self, last_wall: WallTime) {
        self.unmeasured_since = Some(last_wall);
    }

    /// Records contact with an epoch's leader. This only counts after its first timestamp: until then it accepts nothing,
    /// and the downtime since its predecessor is undeclared. If that timestamp never comes, the next leader declares it.
    pub(crate) fn note_contact(&mut self, epoch: Epoch, now: MonotonicTime) {
        if epoch <= self.timestamped_epoch && now >= self.ignore_contact_until {
            self.contact = self.contact.max(now);
        }
    }

    /// Records a received log entry, with its timestamp and the epoch of the leader that issued it.
    pub(crate) fn received(&mut self, log_index: u64, timestamp: ClusterTime, epoch: Epoch, now: MonotonicTime) {
        self.timestamped_epoch = self.timestamped_epoch.max(epoch);
        self.unmeasured_since = None;
        self.note_uncommitted(log_index, timestamp, now);
        self.note_contact(epoch, now);
    }

    /// Rolls back the timestamps of the entries from this index on, which were overwritten. Time that only they
    /// reported must not count as elapsed, or it would expire leases.
    pub(crate) fn replaced(&mut self, log_index: u64) {
        while let Some(gone) = self.uncommitted.pop_back_if(|last| last.log_index >= log_index) {
            (self.anchor_cluster, self.anchor_monotonic, self.last_timestamp) = gone.before;
        }
    }

    /// Continues from an installed snapshot, whose last timestamp was issued before `offered`. This node acknowledged
    /// nothing while it lacked the log, so contact with the leader since then proves nothing: all of that time is downtime.
    pub(crate) fn resume_from_snapshot(&mut self, (timestamp, epoch): (ClusterTime, Epoch), offered: MonotonicTime) {
        self.replaced(0);
        self.timestamped_epoch = self.timestamped_epoch.max(epoch);
        (self.contact, self.unmeasured_since) = (offered, None);
        if timestamp >= self.last_timestamp {
            (self.anchor_cluster, self.anchor_monotonic, self.last_timestamp) = (timestamp, offered, timestamp);
        }
    }

    /// Records an entry that arrived at `received_at` and is not known to be committed. Later timestamps continue from its own.
    pub(crate) fn note_uncommitted(&mut self, log_index: u64, timestamp: ClusterTime, received_at: MonotonicTime) {
        self.replaced(log_index);
        let before = (self.anchor_cluster, self.anchor_monotonic, self.last_timestamp);
        self.uncommitted.push_back(Uncommitted { log_index, received_at, before });
        (self.anchor_cluster, self.anchor_monotonic, self.last_timestamp) = (timestamp, received_at, timestamp);
    }

    /// Records that all entries up to this index are committed.
    pub(crate) fn committed(&mut self, log_index: u64) {
        while self.uncommitted.pop_front_if(|first| first.log_index <= log_index).is_some() {}
    }

    /// Called when this node becomes leader. Downtime runs from the last contact with a leader or from the arrival of
    /// the oldest uncommitted entry, whichever is earlier.
    pub(crate) fn begin_leadership(&mut self) {
        if let Some(first) = self.uncommitted.front() {
            self.contact = self.contact.min(first.received_at);
        }
        (self.is_new, self.downtime_ms) = (true, 0);
        if Mutant::LeaseShortenedOnFailover.is_on() {
            self.anchor_cluster = self.anchor_cluster.after_ms(3000);
        }
    }

    /// Called when this node stops leading. Members could settle and renew until `contact`, less any downtime that no applied
    /// timestamp declared. If this node is also the next leader, it declares the rest of its old leadership as downtime too.
    pub(crate) fn end_leadership(&mut self, contact: MonotonicTime, undeclared_ms: u64) {
        let downtime_ms = std::mem::take(&mut self.downtime_ms) + undeclared_ms;
        self.contact = self.contact.max(MonotonicTime::new(contact.get().saturating_sub(downtime_ms)));
    }

    /// Records a turn of the loop, and returns the downtime since the previous turn: the whole interval if commits are
    /// stalled (`is_halted`), otherwise the part above `STALL_MS`.
    pub(crate) fn turn(&mut self, now: MonotonicTime, is_halted: bool) -> u64 {
        let bearable_ms = if is_halted { 0 } else { STALL_MS };
        let stalled_ms = now.since_ms(self.last_turn).saturating_sub(bearable_ms);
        self.downtime_ms += stalled_ms;
        if stalled_ms > 0 && !is_halted {
            self.ignore_contact_until = now.after_ms(IGNORE_CONTACT_MS);
        }
        self.last_turn = self.last_turn.max(now);
        stalled_ms
    }

    /// Whether the loop has stalled since its last turn. That downtime is not recorded yet.
    pub(crate) fn has_stalled(&self, now: MonotonicTime) -> bool {
        now.since_ms(self.last_turn) > STALL_MS
    }

    /// The time of the loop's last turn.
    pub(crate) const fn last_turn(&self) -> MonotonicTime {
        self.last_turn
    }

    /// The last timestamp.
    pub(crate) const fn last_timestamp(&self) -> ClusterTime {
        self.last_timestamp
    }

    /// Records how long a journal write took. A loop stall during the write may be counted twice, which is safe: excess
    /// downtime lengthens leases and never shortens them.
    pub(crate) fn note_journal_latency(&mut self, took_ms: u64) {
        self.downtime_ms += took_ms.saturating_sub(STALL_MS);
    }

    /// Issues the timestamp for the batch that is being closed.
    pub(crate) fn timestamp(&mut self, now: Now) -> BatchTime {
        let time = self.time(now.monotonic).max(self.last_timestamp);
        if std::mem::take(&mut self.is_new) {
            self.downtime_ms = self.downtime_ms.max(now.monotonic.since_ms(self.contact));
        }
        if let Some(since) = self.unmeasured_since.take() {
            // Leases gain at most the cluster time since the last timestamp. Delays count the rest.
            self.downtime_ms = self.downtime_ms.max(now.wall.get().saturating_sub(since.get()));
        }
        let downtime_ms = std::mem::take(&mut self.downtime_ms);
        assert!(time >= self.last_timestamp, "invariant 1: {time:?} is before {:?}", self.last_timestamp);
        self.last_timestamp = time;
        BatchTime { time, gap_ms: downtime_ms, wall: now.wall }
    }

    /// The current cluster time.
    pub(crate) fn time(&self, now: MonotonicTime) -> ClusterTime {
        self.anchor_cluster.after_ms(now.since_ms(self.anchor_monotonic))
    }

    /// Converts a cluster time to this node's monotonic time.
    pub(crate) fn monotonic(&self, time: ClusterTime) -> MonotonicTime {
        self.anchor_monotonic.after_ms(time.since_ms(self.anchor_cluster))
    }
}

/// The times of recent ticks, for converting tick counts to time. Multiplying would be wrong, because a stall skips ticks.
#[derive(Debug, Default)]
pub(crate) struct Ticks {
    last: VecDeque<MonotonicTime>,
}

impl Ticks {
    pub(crate) fn note(&mut self, now: MonotonicTime) {
        self.last.push_front(now);
        self.last.truncate(TICKS_MAX);
    }

    /// The earliest time that can be described as `ticks` ticks ago.
    pub(crate) fn ago(&self, ticks: u64) -> MonotonicTime {
        let position = usize::try_from(ticks).unwrap_or(usize::MAX);
        self.last.get(position).copied().unwrap_or(MonotonicTime::ZERO)
    }
}

/// After a stall, the messages that queued up during it are processed within this time.
const IGNORE_CONTACT_MS: u64 = 500;
/// A leader steps down after at most twenty ticks without hearing from a majority.
const TICKS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::ClusterClock;
    use crate::api::config::Now;
    use mortarmq_types::{ClusterTime, Epoch, MonotonicTime, WallTime};

    fn fresh() -> ClusterClock {
        ClusterClock::after((ClusterTime::ZERO, Epoch::ZERO), MonotonicTime::ZERO, MonotonicTime::ZERO)
    }

    fn at(ms: u64) -> Now {
        Now { monotonic: MonotonicTime::new(ms), wall: WallTime::ZERO }
    }

    #[test]
    fn p5_time_since_snapshot_offer_is_downtime() {
        let mut clock = fresh();
        clock.received(5, ClusterTime::new(10_000), Epoch::new(1), MonotonicTime::new(1000));
        clock.note_uncommitted(6, ClusterTime::new(10_050), MonotonicTime::new(1100));
        // The leader stays in contact, but this node does not count toward its quorum.
        clock.note_contact(Epoch::new(1), MonotonicTime::new(8000));
        clock.resume_from_snapshot((ClusterTime::new(15_000), Epoch::new(2)), MonotonicTime::new(5000));
        clock.begin_leadership();
        let timestamp = clock.timestamp(at(9000));
        assert_eq!((timestamp.time, timestamp.gap_ms), (ClusterTime::new(19_000), 4000));
        // Contact after the install counts again, because this node is back in the quorum.
        let mut clock = fresh();
        clock.resume_from_snapshot((ClusterTime::new(15_000), Epoch::new(2)), MonotonicTime::new(5000));
        clock.note_contact(Epoch::new(2), MonotonicTime::new(8000));
        clock.begin_leadership();
        assert_eq!(clock.timestamp(at(9000)).gap_ms, 1000);
    }

    #[test]
    fn new_leader_continues_after_all_uncommitted_timestamps() {
        let mut clock = fresh();
        for log_index in 1..=10_000 {
            clock.received(log_index, ClusterTime::new(log_index), Epoch::new(1), MonotonicTime::new(50));
        }
        clock.begin_leadership();
        assert_eq!(clock.timestamp(at(60)).time.get(), 10_010);
    }

    #[test]
    fn p5_outage_is_downtime_and_advances_cluster_time() {
        let mut clock = ClusterClock::after(
            (ClusterTime::new(500), Epoch::ZERO),
            MonotonicTime::new(10_000),
            MonotonicTime::new(17_000),
        );
        let timestamp = clock.timestamp(at(17_040));
        assert_eq!((timestamp.time.get(), timestamp.gap_ms), (7540, 7000));
        let next = clock.timestamp(at(17_050));
        assert_eq!((next.time.get(), next.gap_ms), (7550, 0));
    }

    #[test]
    fn p5_long_stall_is_downtime() {
        let mut clock = fresh();
        assert_eq!(clock.turn(MonotonicTime::new(900), false), 0);
        assert_eq!(clock.timestamp(at(900)).gap_ms, 0);
        assert_eq!(clock.turn(MonotonicTime::new(5900), false), 4000);
        let timestamp = clock.timestamp(at(5900));
        assert_eq!((timestamp.time.get(), timestamp.gap_ms), (5900, 4000));
    }

    #[test]
    fn p5_slow_journal_write_is_downtime() {
        let mut clock = fresh();
        assert_eq!(clock.timestamp(at(100)).gap_ms, 0);
        clock.note_journal_latency(900);
        assert_eq!(clock.timestamp(at(1000)).gap_ms, 0);
        clock.note_journal_latency(60_000);
        assert_eq!(clock.timestamp(at(61_000)).gap_ms, 59_000);
    }

    #[test]
    fn p5_leaderless_time_is_downtime() {
        let mut clock = fresh();
        clock.received(5, ClusterTime::new(70_000), Epoch::new(1), MonotonicTime::new(1000));
        clock.committed(5);
        clock.note_contact(Epoch::new(1), MonotonicTime::new(1500));
        clock.turn(MonotonicTime::new(2400), false);
        clock.begin_leadership();
        let timestamp = clock.timestamp(at(2600));
        assert_eq!(
            (timestamp.time.get(), timestamp.gap_ms),
            (71_600, 1100),
            "600 ms are over, of 1700 since the stamp"
        );
        assert_eq!(clock.timestamp(at(2700)).gap_ms, 0);
        // The node is partitioned at 3000, and is then re-elected.
        clock.end_leadership(MonotonicTime::new(3000), 0);
        clock.begin_leadership();
        let timestamp = clock.timestamp(at(4000));
        assert_eq!((timestamp.time.get(), timestamp.gap_ms), (73_000, 1000));
    }

    #[test]
    fn p5_leader_without_timestamp_ends_no_outage() {
        let mut clock = fresh();
        clock.received(5, ClusterTime::new(70_000), Epoch::new(1), MonotonicTime::new(1000));
        clock.committed(5);
        clock.note_contact(Epoch::new(2), MonotonicTime::new(21_000));
        clock.begin_leadership();
        assert_eq!(clock.timestamp(at(21_500)).gap_ms, 20_500);
    }

    #[test]
    fn p5_messages_queued_in_stall_are_not_contact() {
        let mut clock = fresh();
        clock.received(5, ClusterTime::new(70_000), Epoch::new(1), MonotonicTime::new(1000));
        clock.committed(5);
        clock.turn(MonotonicTime::new(1000), false);
        clock.turn(MonotonicTime::new(11_000), false);
        clock.note_contact(Epoch::new(1), MonotonicTime::new(11_000));
        clock.begin_leadership();
        assert_eq!(clock.timestamp(at(11_400)).gap_ms, 10_400);
    }

    #[test]
    fn p5_leader_without_commit_ends_no_outage() {
        let mut clock = fresh();
        for (log_index, at) in [(5, 1000), (6, 1500), (7, 2000)] {
            clock.received(log_index, ClusterTime::new(at), Epoch::new(1), MonotonicTime::new(at));
        }
        clock.committed(5);
        // Another leader overwrites the last entry.
        clock.received(7, ClusterTime::new(3000), Epoch::new(2), MonotonicTime::new(3000));
        clock.note_contact(Epoch::new(2), MonotonicTime::new(21_000));
        clock.begin_leadership();
        assert_eq!(clock.timestamp(at(21_500)).gap_ms, 20_000);
    }

    #[test]
    fn p5_overwritten_timestamp_is_rolled_back() {
        // The leader of epoch 1 stalled. The timestamp that reports this reached only this node, and another leader took over.
        let begin = |replace: &dyn Fn(&mut ClusterClock)| {
            let mut clock = fresh();
            clock.received(5, ClusterTime::new(1000), Epoch::new(1), MonotonicTime::new(1000));
            clock.committed(5);
            clock.received(6, ClusterTime::new(1500), Epoch::new(1), MonotonicTime::new(1500));
            clock.received(7, ClusterTime::new(9000), Epoch::new(1), MonotonicTime::new(1600));
            replace(&mut clock);
            clock.begin_leadership();
            let timestamp = clock.timestamp(at(3000));
            (timestamp.time.get(), timestamp.gap_ms)
        };
        // Overwritten by an earlier timestamp.
        let by_timestamp = |clock: &mut ClusterClock| {
            clock.received(6, ClusterTime::new(1400), Epoch::new(2), MonotonicTime::new(2000));
            clock.committed(6);
        };
        assert_eq!(begin(&by_timestamp), (2400, 1000));
        // Overwritten by an entry without a timestamp: the preceding entries count.
        assert_eq!(begin(&|clock| clock.replaced(7)), (3000, 1500));
        assert_eq!(begin(&|clock| clock.replaced(6)), (3000, 1400));
        // The same holds if this node led in between and none of its timestamps reached a majority.
        let after_an_leadership = |clock: &mut ClusterClock| {
            clock.begin_leadership();
            assert_eq!(clock.timestamp(at(1700)).time.get(), 9100);
            clock.end_leadership(MonotonicTime::new(1700), 0);
            clock.replaced(6);
        };
        assert_eq!(begin(&after_an_leadership).0, 3000);
    }

    #[test]
    fn p5_undeclared_stall_counts_in_next_epoch() {
        // In one case no timestamp declares the stall; in the other, the timestamp that does is lost.
        for is_timestamped in [false, true] {
            let mut clock = fresh();
            clock.turn(MonotonicTime::new(1000), false);
            clock.turn(MonotonicTime::new(11_000), false);
            let undeclared_ms = if is_timestamped { clock.timestamp(at(11_000)).gap_ms } else { 0 };
            clock.end_leadership(MonotonicTime::new(11_000), undeclared_ms);
            clock.begin_leadership();
            assert_eq!(clock.timestamp(at(11_500)).gap_ms, 9500, "stamped: {is_timestamped}");
        }
    }

    #[test]
    fn tick_ages_include_stalls() {
        let mut ticks = super::Ticks::default();
        [100, 150, 10_150, 10_200].map(MonotonicTime::new).into_iter().for_each(|at| ticks.note(at));
        assert_eq!([0, 1, 2, 3, 4].map(|count| ticks.ago(count).get()), [10_200, 10_150, 150, 100, 0]);
    }

    #[test]
    fn p5_time_without_commits_is_downtime() {
        let mut clock = fresh();
        let mut downtime_ms = 0;
        for turn in 1..=100 {
            let is_halted = turn > 20;
            assert_eq!(clock.turn(MonotonicTime::new(turn * 50), is_halted), if is_halted { 50 } else { 0 });
            downtime_ms += clock.timestamp(at(turn * 50)).gap_ms;
        }
        assert_eq!(downtime_ms, 4000, "however often it is stamped meanwhile");
    }

    #[test]
    fn p10_timestamps_are_monotonic() {
        let mut clock = fresh();
        assert_eq!(clock.timestamp(at(50)).time.get(), 50);
        assert_eq!(clock.timestamp(at(20)).time.get(), 50);
    }
}
