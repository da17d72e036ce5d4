//! A topic's queue: the consumer group that callers use when they name none.

mod settings_v2;

pub(crate) use settings_v2::complete_v2;

use crate::settings::TopicSettings;

/// The name of the group that is a topic's queue.
pub const QUEUE_GROUP: &str = "default";

/// The default `max_in_flight` of a queue with the preset `simple`.
pub const QUEUE_IN_FLIGHT: u64 = 1024;

/// The rule of a queue or of [its settings](crate::Setting::OF_QUEUE) that a command breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueueSettingError {
    /// A dead-letter topic would get one of them.
    #[error("{key} cannot be set on a dead-letter topic; to limit it, set dead_letter_retention_ms on its source")]
    DeadLetterTopic {
        /// The setting.
        key: &'static str,
    },
    /// A dead letter would be dropped in favor of another.
    #[error("keep_latest cannot be set on a group of a dead-letter topic; set it on a group of the source topic")]
    LatestDeadLetter,
    /// The routing key would have no effect.
    #[error("dead_letter_routing_key needs a dead_letter_exchange: set or unset both")]
    KeyWithoutExchange,
    /// The topic has not counted the bytes of its messages.
    #[error("max_ready_bytes can be added only when a topic is created; use max_ready, or create a new topic")]
    LateByteLimit,
    /// The queue could return to messages whose sizes apply no longer knows.
    #[error(
        "with max_ready_bytes, the group default can seek only to latest, and cannot be deleted; unset the limit first"
    )]
    PositionUnderByteLimit,
    /// The queue would return at once, and evict or dead-letter the messages that it had settled.
    #[error(
        "the group default cannot be deleted while its topic evicts overflow or has a dead_letter_exchange; unset that first"
    )]
    NeededQueue,
    /// Its next consumer would create the queue again, without the outcomes of its jobs.
    #[error(
        "the group default does this queue's work, and cannot be deleted; to empty it, run: mortarmq topics purge TOPIC --group default"
    )]
    QueueInUse,
}

impl TopicSettings {
    pub(crate) fn check_dead_letter_route(&self) -> Result<(), QueueSettingError> {
        if self.dead_letter_routing_key().is_some() && self.dead_letter_exchange().is_none() {
            return Err(QueueSettingError::KeyWithoutExchange);
        }
        Ok(())
    }
}
