//! Timestamp types for five clocks that must never be mixed. All are in milliseconds.

use crate::numbers::number;

number! {
    /// The replicated clock. The leader timestamps each batch with it, and it never goes backward.
    ///
    /// # Units
    /// Milliseconds since the shard's first batch.
    ClusterTime(u64)
}

number! {
    /// A topic's cluster time. It equals its shard's until the topic moves, and then continues from where it was.
    ///
    /// # Units
    /// Milliseconds.
    TopicTime(u64)
}

number! {
    /// A topic's cluster time minus all downtime. Leases and sessions use this clock, so they do not expire during an outage.
    ///
    /// # Units
    /// Milliseconds.
    LeaseTime(u64)
}

number! {
    /// A node's local clock. It keeps counting during a suspend and is unaffected by wall-clock jumps.
    ///
    /// # Units
    /// Milliseconds since the machine's boot.
    MonotonicTime(u64)
}

number! {
    /// Wall-clock time, used only for display and for seeking by time. No guarantee depends on it.
    ///
    /// # Units
    /// Milliseconds since 1970-01-01 UTC.
    WallTime(u64)
}

macro_rules! duration {
    ($name:ident) => {
        impl $name {
            /// Returns the time `ms` milliseconds later, saturating on overflow.
            #[must_use]
            pub const fn after_ms(self, ms: u64) -> Self {
                Self::new(self.get().saturating_add(ms))
            }

            /// Returns the milliseconds from `earlier` to this time, saturating at 0.
            #[must_use]
            pub const fn since_ms(self, earlier: Self) -> u64 {
                self.get().saturating_sub(earlier.get())
            }
        }
    };
}

duration!(ClusterTime);
duration!(TopicTime);
duration!(LeaseTime);
duration!(MonotonicTime);
duration!(WallTime);
