//! Inputs passed with every call: the group's settings and the current time.

use mortarmq_types::{LeaseTime, Seq, TopicTime};

/// Whether messages with one key wait for one another (P8).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Order {
    /// A later message of a key never overtakes an unsettled earlier one.
    Key,
    /// Messages never wait for each other, as in the implicit queue of the HTTP API.
    None,
}

/// The group settings that affect delivery. They may change between calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupRules {
    /// Whether messages of one key keep their order.
    pub order: Order,
    /// The duration of a lease, and of an extension.
    pub lease_ms: u64,
    /// The delay before the second attempt; it doubles with each further one. 0 = none.
    pub backoff_base_ms: u64,
    /// The maximum delay before an attempt.
    pub backoff_max_ms: u64,
    /// Maximum unsettled messages below the position. At the limit, only those can be leased.
    pub max_passed_over: u32,
    /// Maximum retries in backoff that do not count toward `max_passed_over`.
    pub exempt_retries: u32,
    /// Whether a hot key is kept from holding up the others even if its messages cannot be packed. Up to `exempt_retries` waiting
    /// entries beyond the shares of their keys then do not count toward `max_passed_over`, and isolated messages take turns.
    pub caps_hot_keys: bool,
    /// Whether the messages that were received after a canceled one of their key stay hidden when its lease ends.
    pub cancel_hides_followers: bool,
    /// Maximum settled messages past the oldest unsettled one. At the limit, nothing new is offered. 0 = no limit.
    pub max_acked_ahead: u32,
    /// Maximum live leases in this partition. 0 = no limit.
    pub max_in_flight: u32,
    /// The number of attempts after which a message is dead-lettered. It is checked when a delivery ends, so a lower value takes
    /// effect at the next failure. 0 = no limit.
    pub max_attempts: u32,
    /// The partition's next sequence, before which a failing message is requeued. With `None`, every retry keeps its place.
    pub queue_end: Option<Seq>,
    /// Set if keys take turns.
    pub fair: Option<FairRules>,
}

/// The rules for each key of a fair group. They do not apply to messages without a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FairRules {
    /// Maximum live leases of a key. 0 = no limit.
    pub max_leases: u32,
    /// The least time between two leases of a key. 0 = none.
    pub interval_ms: u32,
    /// Whether a message supersedes the earlier ones of its key. It needs key order, and `max_leases` of 1.
    pub keeps_latest: bool,
    /// Whether the [`Uniqueness`](crate::Uniqueness) of a message applies. If stated, it overrides `keeps_latest`.
    pub follows_uniqueness: bool,
}

impl FairRules {
    /// Whether a key with a ready message can be kept from getting a lease.
    #[must_use]
    pub const fn is_limited(self) -> bool {
        self.max_leases != 0 || self.interval_ms != 0 || self.follows_uniqueness
    }

    /// Whether any message can supersede another.
    #[must_use]
    pub const fn supersedes(self) -> bool {
        self.keeps_latest || self.follows_uniqueness
    }
}

impl GroupRules {
    /// A copy of the rules under which a failed message is available again at once.
    #[must_use]
    pub const fn without_backoff(self) -> Self {
        Self { backoff_base_ms: 0, ..self }
    }
}

/// The timestamp of the batch being applied, on each clock of one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// For backoff, TTLs and how long a settle is remembered.
    pub cluster: TopicTime,
    /// For lease deadlines: cluster time minus the total downtime, so that no outage ends a lease.
    pub lease: LeaseTime,
    /// For delayed messages: cluster time plus the outages that only the wall clock measured.
    pub delay: TopicTime,
}

impl Now {
    /// The clocks after this much more time without downtime.
    #[must_use]
    pub const fn after_ms(self, ms: u64) -> Self {
        Self { cluster: self.cluster.after_ms(ms), lease: self.lease.after_ms(ms), delay: self.delay.after_ms(ms) }
    }

    /// The total downtime.
    #[must_use]
    pub const fn gaps_ms(self) -> u64 {
        self.cluster.get().saturating_sub(self.lease.get())
    }

    /// The cluster time of a lease time, if there is no more downtime.
    #[must_use]
    pub const fn when_lease(self, time: LeaseTime) -> TopicTime {
        TopicTime::new(time.get()).after_ms(self.gaps_ms())
    }

    /// The cluster time of a delay time, if no more time is missed.
    #[must_use]
    pub const fn when_delay(self, time: TopicTime) -> TopicTime {
        TopicTime::new(time.get().saturating_sub(self.delay.since_ms(self.cluster)))
    }
}

/// How a delivery was requested. It is reported when the delivery ends, so that a push returns its credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Grant {
    /// Within the credit of a subscription.
    Push,
    /// By a pull, which takes no credit and returns none.
    Pull,
}

/// A rate window or an interval stops for this much downtime, because deliveries from just before a failover may reach their consumers
/// only after it. It cannot stop for all of it: a restart declares the whole time since the last batch, which may be most of a day.
pub const DOWNTIME_MAX_MS: u64 = 10_000;
