//! The estimator for group commit linger: a moving average of the share of connections that publish again between their
//! acknowledgement and the next applied batch. It predicts whether holding a batch open for them pays off.
//!
//! # Invariants
//! 1. `returned <= answered`, and `expected <= answered`.

/// Counts acknowledged and returning connections per round. Each applied batch with waiters starts a round.
#[derive(Debug)]
pub(crate) struct ReturningProducers {
    /// The id of the current round; 0 means no round.
    round: u64,
    /// Connections with a publish acknowledged in this round.
    acked: u64,
    /// How many of those have published again.
    returned: u64,
    /// Calls acknowledged in this round that no new call has matched yet. Calls have no connection that identifies them.
    calls_awaited: u64,
    /// The share that is expected to return, out of [`FULL_SHARE`], estimated from earlier rounds.
    share: u64,
}

impl Default for ReturningProducers {
    fn default() -> Self {
        Self { round: 1, acked: 0, returned: 0, calls_awaited: 0, share: 0 }
    }
}

impl ReturningProducers {
    /// Starts a round, before the responses of an applied batch. The last round enters the exponential moving average
    /// with a weight of 1/4, so that one outlier changes little.
    pub(crate) const fn begin_round(&mut self) {
        if let Some(share) = (self.returned * FULL_SHARE).checked_div(self.acked) {
            // Round up, so that the average reaches a constant share.
            self.share = (self.share * 3 + share).div_ceil(4);
            assert!(self.share <= FULL_SHARE, "invariant 1: more connections are expected than got a response");
        }
        self.round += 1;
        self.acked = 0;
        self.returned = 0;
        self.calls_awaited = 0;
    }

    /// Records an acknowledged publish. `acked_round` is the connection's round marker.
    pub(crate) const fn note_acked(&mut self, acked_round: &mut u64) {
        if *acked_round != self.round {
            *acked_round = self.round;
            self.acked += 1;
        }
    }

    /// Records that a connection publishes.
    pub(crate) const fn note_published(&mut self, acked_round: &mut u64) {
        if *acked_round == self.round {
            *acked_round = 0;
            self.returned += 1;
            assert!(self.returned <= self.acked, "invariant 1: more connections returned than got a response");
        }
    }

    /// Records a call that a batch has answered: a publish, a settle or a receive.
    pub(crate) const fn note_call_acked(&mut self) {
        self.acked += 1;
        self.calls_awaited += 1;
    }

    /// Records a new call of one of those kinds, which counts as the return of an answered one.
    pub(crate) const fn note_call_arrived(&mut self) {
        if self.calls_awaited > 0 {
            self.calls_awaited -= 1;
            self.returned += 1;
        }
    }

    /// Records that a connection closed, so it is no longer expected.
    pub(crate) const fn note_closed(&mut self, acked_round: u64) {
        if acked_round == self.round {
            self.acked -= 1;
            assert!(self.returned <= self.acked, "invariant 1: a connection that had returned was counted as closed");
        }
    }

    /// How many connections are still expected in this round.
    pub(crate) const fn awaited(&self) -> u64 {
        (self.acked * self.share / FULL_SHARE).saturating_sub(self.returned)
    }
}

/// The fixed-point value of a 100% share.
const FULL_SHARE: u64 = 256;

#[cfg(test)]
mod tests {
    use super::ReturningProducers;

    /// Runs a round in which all connections are acknowledged and the first `back` return. Returns how many were expected.
    fn round(returns: &mut ReturningProducers, marks: &mut [u64], back: usize) -> u64 {
        returns.begin_round();
        marks.iter_mut().for_each(|acked_round| returns.note_acked(acked_round));
        let expected = returns.awaited();
        marks[..back].iter_mut().for_each(|acked_round| returns.note_published(acked_round));
        expected
    }

    #[test]
    fn returning_producers_are_awaited() {
        let (mut returns, mut marks) = (ReturningProducers::default(), [0; 40]);
        assert_eq!(round(&mut returns, &mut marks, 40), 0, "nothing is known yet");
        (0..20).for_each(|_| _ = round(&mut returns, &mut marks, 40));
        assert_eq!(round(&mut returns, &mut marks, 40), 40);
        assert_eq!(returns.awaited(), 0);
    }

    #[test]
    fn one_shot_producers_are_not_awaited() {
        let (mut returns, mut marks) = (ReturningProducers::default(), [0; 40]);
        (0..20).for_each(|_| _ = round(&mut returns, &mut marks, 40));
        (0..20).for_each(|_| _ = round(&mut returns, &mut marks, 0));
        assert!(round(&mut returns, &mut marks, 0) < 2);
    }

    #[test]
    fn only_returning_share_is_awaited() {
        let (mut returns, mut marks) = (ReturningProducers::default(), [0; 40]);
        (0..30).for_each(|_| _ = round(&mut returns, &mut marks, 30));
        assert_eq!(round(&mut returns, &mut marks, 30), 30);
        assert_eq!(returns.awaited(), 0, "nobody waits for the others");
    }

    #[test]
    fn a_connection_counts_once_and_only_in_its_round() {
        let mut returns = ReturningProducers { share: 256, ..ReturningProducers::default() };
        let mut acked_round = 0;
        returns.note_published(&mut acked_round);
        returns.note_acked(&mut acked_round);
        returns.note_acked(&mut acked_round);
        assert_eq!(returns.awaited(), 1);
        returns.note_closed(acked_round);
        assert_eq!(returns.awaited(), 0, "nobody waits for who is gone");
        returns.note_acked(&mut 0);
        returns.begin_round();
        returns.note_published(&mut acked_round);
        assert_eq!((returns.returned, returns.awaited()), (0, 0), "it was answered in an earlier round");
    }
}
