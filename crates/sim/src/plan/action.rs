//! The actions of clients and of the operator.

use super::Change;

/// A client or operator action. Clients, topics and groups are identified by number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A producer publishes.
    Publish {
        producer: u64,
        /// How many messages.
        count: u64,
        /// Their key; 0 for none.
        key: u64,
        /// Their delay.
        delay_ms: u64,
        /// Their TTL; 0 for the topic's default.
        ttl_ms: u64,
        /// Whether they are one batch.
        is_batch: bool,
    },
    /// A producer republishes a confirmed message.
    Repeat { producer: u64 },
    /// The connection of a producer breaks.
    ResetProducer {
        producer: u64,
        /// How it ends.
        end: LinkEnd,
    },
    /// The connection of a consumer breaks; it resumes.
    ResetConsumer {
        consumer: u64,
        /// How it ends.
        end: LinkEnd,
    },
    /// A consumer crashes and rejoins as a new member.
    Die { consumer: u64 },
    /// A consumer leaves and joins again.
    Leave {
        consumer: u64,
        /// Whether it rejoins immediately, before the leave is confirmed.
        is_back_at_once: bool,
    },
    /// A consumer reads nothing for a while.
    Stall {
        consumer: u64,
        /// The duration.
        ms: u64,
    },
    /// An operator reads the balances.
    Scrape,
    /// An operator redrives dead letters.
    Redrive {
        topic: u64,
        /// The number of dead letters.
        count: u64,
    },
    /// An operator purges dead letters.
    PurgeLetters {
        topic: u64,
        /// The number of dead letters.
        count: u64,
    },
    /// An operator purges a group.
    Purge { topic: u64, group: u64 },
    /// An operator seeks a group to the beginning.
    Replay { topic: u64, group: u64 },
    /// An operator seeks a group to the end.
    Skip { topic: u64, group: u64 },
    /// An operator deletes a topic; its clients re-create it.
    Delete { topic: u64 },
    /// An operator attaches a child to its parent, unless it is attached.
    Attach {
        child: u64,
        /// The link's delay.
        delay_ms: u64,
    },
    /// An operator detaches a child, if it is attached.
    Detach { child: u64 },
    /// An operator changes the configuration.
    Change {
        /// The kind of change.
        change: Change,
        topic: u64,
        /// Seeds the details: the group, the settings and their values.
        seed: u64,
    },
}

/// How a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkEnd {
    /// It breaks at once.
    Breaks,
    /// It breaks as soon as several frames are in flight to the node. Some of them arrive.
    BetweenFrames,
    /// The client stops sending and waits for its responses; then the node closes the connection.
    HalfClosed,
}
