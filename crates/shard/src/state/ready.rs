//! The ready messages of a topic's queue, and the limits on them. A message is ready if it is unsettled, due and not leased.

use super::{State, Topic};
use crate::outcome::Refusal;
use crate::settings::Setting;

impl State {
    /// The number of ready messages in a topic's queue.
    #[must_use]
    pub fn ready_messages(&self, topic: &Topic) -> u64 {
        self.queue_counts(topic).visible
    }

    /// Checks that a topic can take this many more ready messages.
    ///
    /// # Errors
    /// If they would exceed a limit of a topic that rejects overflow.
    pub fn check_ready_room(&self, topic: &Topic, messages: u64, _bytes: u64) -> Result<(), Refusal> {
        let Some(limit) = topic.settings.of_queue(Setting::MaxReady) else { return Ok(()) };
        if topic.settings.get(Setting::Overflow) == 0 && self.ready_messages(topic) + messages > limit {
            return Err(Refusal::QueueFull { topic: topic.name.clone(), key: Setting::MaxReady.key(), limit });
        }
        Ok(())
    }
}
