//! Deterministic election timeouts: a pure function of the node's rank among the members' ids and the epoch.

/// Ticks between two heartbeats of a leader.
pub(crate) const HEARTBEAT_TICKS: usize = 2;
/// The shortest election timeout: 500 ms, at 50 ms per tick.
pub(crate) const ELECTION_TICKS: usize = 10;
/// The exclusive upper bound on election timeouts, which the library requires.
pub(crate) const MAX_ELECTION_TICKS: usize = 2 * ELECTION_TICKS;

/// The election timeout: the number of ticks without a leader after which a replica starts an election.
///
/// Positions rotate with the epoch, so no node is always preferred. Two nodes never share a timeout in one epoch, so
/// votes do not split (up to ten voters; beyond that, neighbors may share one).
///
/// The raft library picks a random timeout whenever a replica changes state. That value is overwritten after every
/// call, before it is read.
pub(crate) fn election_ticks(place: usize, voters: usize, term: u64) -> usize {
    debug_assert!(place < voters, "position {place} is out of range for {voters} voters");
    let rotation = (place as u64 + term % voters as u64) % voters as u64;
    let ticks = ELECTION_TICKS + ELECTION_TICKS * rotation as usize / voters;
    assert!((ELECTION_TICKS..MAX_ELECTION_TICKS).contains(&ticks), "election timeout of {ticks} ticks is out of range");
    ticks
}

const _: () = assert!(HEARTBEAT_TICKS < ELECTION_TICKS);

#[cfg(test)]
mod tests {
    use super::election_ticks;

    #[test]
    fn three_voters_wait_500_650_and_800_ms_in_turn() {
        let ms = |place, term| election_ticks(place, 3, term) * 50;
        assert_eq!([ms(0, 0), ms(1, 0), ms(2, 0)], [500, 650, 800]);
        assert_eq!([ms(0, 1), ms(1, 1), ms(2, 1)], [650, 800, 500]);
        assert_eq!([ms(0, 2), ms(1, 2), ms(2, 2)], [800, 500, 650]);
        assert_eq!(election_ticks(0, 1, u64::MAX), 10);
    }

    #[test]
    fn voters_never_share_a_time_out() {
        for voters in 1..=10 {
            for term in [0, 1, 2, 7, u64::MAX] {
                let mut ticks: Vec<usize> = (0..voters).map(|place| election_ticks(place, voters, term)).collect();
                ticks.sort_unstable();
                ticks.dedup();
                assert_eq!(ticks.len(), voters, "{voters} voters, term {term}");
            }
        }
    }
}
