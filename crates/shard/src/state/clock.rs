//! The clocks of topics.
//!
//! Every stored time is on its topic's clocks, which run at the pace of the shard's. They differ from them only by offsets, which are
//! zero until the topic moves. A move therefore rewrites no time, neither in the state nor in the index files.
//!
//! Timers compare different topics, so they hold the shard's times.

use mortarmq_delivery::Now;
use mortarmq_types::{ClusterTime, GroupId, LeaseTime, TopicIncarnation, TopicTime};

use super::{State, Topic};

/// How far a topic's clocks are ahead of its shard's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockOffsets {
    pub(crate) cluster_ms: i64,
    pub(crate) lease_ms: i64,
    pub(crate) delay_ms: i64,
}

impl ClockOffsets {
    /// Whether offsets can express these times in any shard. Real clocks are far below the limit.
    pub(crate) fn can_reach(now: Now) -> bool {
        [now.cluster.get(), now.lease.get(), now.delay.get()].into_iter().all(|time| i64::try_from(time).is_ok())
    }

    /// The shard's cluster time at a cluster time of the topic.
    #[must_use]
    pub const fn cluster_time(self, time: TopicTime) -> ClusterTime {
        ClusterTime::new(time.get().saturating_sub_signed(self.cluster_ms))
    }

    /// The same for a time that may be absent, as a timer takes it.
    #[must_use]
    pub fn timer(self, time: Option<TopicTime>) -> Option<ClusterTime> {
        time.map(|time| self.cluster_time(time))
    }

    /// The shard's delay time at a delay time of the topic.
    pub(crate) fn delay_timer(self, time: Option<TopicTime>) -> Option<ClusterTime> {
        time.map(|time| ClusterTime::new(time.get().saturating_sub_signed(self.delay_ms)))
    }

    /// The shard's lease time at a lease time of the topic.
    pub(crate) fn lease_timer(self, time: Option<LeaseTime>) -> Option<ClusterTime> {
        time.map(|time| ClusterTime::new(time.get().saturating_sub_signed(self.lease_ms)))
    }

    /// The topic's total downtime, given the shard's.
    pub(crate) const fn gaps_ms(self, shard_ms: u64) -> u64 {
        shard_ms.saturating_add_signed(self.cluster_ms.saturating_sub(self.lease_ms))
    }

    /// The total time that the topic's cluster time has missed, given the shard's.
    pub(crate) const fn missed_ms(self, shard_ms: u64) -> u64 {
        shard_ms.saturating_add_signed(self.delay_ms.saturating_sub(self.cluster_ms))
    }

    /// Reads the topic's clocks, given the shard's cluster time, downtime and missed time.
    #[inline]
    pub(crate) const fn read(self, time: ClusterTime, gaps_ms: u64, missed_ms: u64) -> Now {
        // Few topics have moved, and a saturating sum is slow.
        if self.cluster_ms | self.lease_ms | self.delay_ms == 0 {
            let cluster = TopicTime::new(time.get());
            return Now { cluster, lease: LeaseTime::new(time.get() - gaps_ms), delay: cluster.after_ms(missed_ms) };
        }

        Now {
            cluster: TopicTime::new(time.get().saturating_add_signed(self.cluster_ms)),
            lease: LeaseTime::new((time.get() - gaps_ms).saturating_add_signed(self.lease_ms)),
            delay: TopicTime::new(time.after_ms(missed_ms).get().saturating_add_signed(self.delay_ms)),
        }
    }
}

impl State {
    /// A topic's clocks as of the last batch.
    #[must_use]
    #[inline]
    pub const fn now(&self, topic: &Topic) -> Now {
        self.read_clock(topic.clock)
    }

    /// A topic's clocks at a later cluster time, if there is no downtime until then.
    #[must_use]
    pub const fn now_at(&self, topic: &Topic, time: ClusterTime) -> Now {
        self.now(topic).after_ms(time.since_ms(self.time))
    }

    /// The clocks of a group's topic, as of the last batch.
    ///
    /// # Panics
    /// If the group does not exist.
    #[must_use]
    #[inline]
    pub fn group_now(&self, id: GroupId) -> Now {
        self.now(&self.topics[&self.groups[&id].topic])
    }

    /// The offsets of a topic's clocks; zero if it has been deleted.
    #[must_use]
    pub fn clock_of(&self, id: TopicIncarnation) -> ClockOffsets {
        self.topics.get(&id).map(|topic| topic.clock).unwrap_or_default()
    }

    /// The clocks of a topic as of the last batch, or the shard's own if it has been deleted.
    #[must_use]
    pub fn topic_now(&self, id: TopicIncarnation) -> Now {
        self.read_clock(self.clock_of(id))
    }

    /// The clocks with these offsets, as of the last batch.
    #[must_use]
    #[inline]
    pub const fn read_clock(&self, clock: ClockOffsets) -> Now {
        clock.read(self.time, self.gaps_ms, self.missed_ms)
    }

    /// The offsets with which a topic's clocks show these times now.
    pub(crate) fn offsets_to(&self, now: Now) -> ClockOffsets {
        let own = self.read_clock(ClockOffsets::default());
        let offset_ms =
            |time: u64, own: u64| time.checked_signed_diff(own).unwrap_or(if time > own { i64::MAX } else { i64::MIN });

        ClockOffsets {
            cluster_ms: offset_ms(now.cluster.get(), own.cluster.get()),
            lease_ms: offset_ms(now.lease.get(), own.lease.get()),
            delay_ms: offset_ms(now.delay.get(), own.delay.get()),
        }
    }

    /// Converts a cluster time to the shard's delay time.
    pub(crate) const fn delay_time(&self, time: ClusterTime) -> ClusterTime {
        time.after_ms(self.missed_ms)
    }
}
