//! Tracks when a consumer's session was last known to be alive, so that a history can bound when it silently expired.

use std::collections::VecDeque;

use mortarmq_wire::Outcome;

use super::Subscription;
use crate::engine::effects::Effects;

/// Tracks the requests that renew a session (SUB and HEARTBEAT), and the send time of the last one that succeeded.
///
/// # Units
/// Nanoseconds on the history's clock. Nothing is tracked if recording is off.
#[derive(Debug, Default)]
pub(super) struct Alive {
    /// The send times of the requests that await a response, oldest first.
    sent: VecDeque<u64>,
    known_ns: u64,
}

impl Alive {
    /// Records that a SUB or a heartbeat was sent.
    pub(super) fn sends(&mut self, now_ns: u64) {
        self.sent.push_back(now_ns);
    }

    /// Records the response to the oldest request. Success proves that the session had not ended at the send time; it
    /// may have ended before the response arrived.
    pub(super) fn answered(&mut self, is_taken: bool) {
        if let Some(sent_ns) = self.sent.pop_front()
            && is_taken
        {
            self.known_ns = sent_ns;
        }
    }

    /// Forgets the outstanding requests, which will get no response.
    pub(super) fn disconnected(&mut self) {
        self.sent.clear();
    }

    /// The latest time at which the session had certainly not ended.
    pub(super) const fn known_ns(&self) -> u64 {
        self.known_ns
    }
}

impl Subscription {
    /// Records that a SUB or a heartbeat was sent.
    pub(super) fn asks_to_live(&mut self) {
        if let Some(event_builder) = &self.event_builder {
            self.alive.sends(event_builder.now_ns());
        }
    }

    /// Records a successful heartbeat.
    pub(crate) fn heard(&mut self) {
        self.alive.answered(true);
    }

    /// Records that the SUB in flight, unless it resumes a session, may have created one that nobody will use.
    pub(super) fn abandon_join(&mut self, effects: &mut Effects) {
        if std::mem::take(&mut self.is_requested)
            && self.identity.is_none()
            && let (Some(event_builder), Some(sent_ns)) = (&self.event_builder, self.alive.sent.back())
        {
            effects.tell([event_builder.abandoned_join(*sent_ns)]);
        }
    }

    /// Forgets the session and records that it ended, or will expire, at some point after it was last known to be
    /// alive.
    ///
    /// # Source
    /// docs/reference/history-format.md: a history with operate records must record the end of every consumer. A lost
    /// session is a `leave` without `ret`.
    pub(super) fn lose_session(&mut self, effects: &mut Effects) {
        if self.identity.take().is_some()
            && let Some(event_builder) = &self.event_builder
        {
            effects.tell([event_builder.left(self.alive.known_ns(), None, Err(Outcome::Unknown))]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Alive;

    #[test]
    fn a_session_is_known_from_when_the_last_word_that_was_taken_was_sent() {
        let mut alive = Alive::default();
        (1..=4).for_each(|now_ns| alive.sends(now_ns));
        alive.answered(true);
        alive.answered(true);
        alive.answered(false);
        assert_eq!(alive.known_ns(), 2);
        alive.disconnected();
        alive.sends(9);
        alive.answered(true);
        assert_eq!(alive.known_ns(), 9);
    }
}
