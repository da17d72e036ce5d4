//! Waiting for capacity. Each redriven message takes an entry of its group, so a redrive can only stay `max_passed_over`
//! messages ahead of the consumers. It pauses there instead of skipping dead letters, which keeps their order (P8).

use mortarmq_shard::state::ready::Volume;
use mortarmq_shard::{DeadLetterCode, Group, State};
use mortarmq_types::{MonotonicTime, TopicIncarnation};

use super::run::{Found, Run, count};

impl Run {
    /// The code that a command would now return for a dead letter; `None` if its topic is gone.
    pub(super) fn code_of(&self, state: &State, found: &Found) -> Option<DeadLetterCode> {
        match &found.dead_letter {
            Some(dead_letter) => state.redrive_code(self.dead_letters, found.partition, dead_letter).ok(),
            None => state.drop_code(self.dead_letters, found.partition, found.seq).ok(),
        }
    }

    /// Whether a dead letter with this code is retried later instead of being counted as refused.
    pub(super) fn is_retryable(&self, state: &State, found: &Found, code: DeadLetterCode) -> bool {
        // The dead-letter topic can be full too, of marks behind a dead letter that stays. Waiting would not free those.
        let can_leave = || state.drop_code(self.dead_letters, found.partition, found.seq) != Ok(DeadLetterCode::Full);
        self.may_wait && (code == DeadLetterCode::Repositioning || (code == DeadLetterCode::Full && can_leave()))
    }

    /// How many of the next dead letters are worth proposing now. Starts and ends the wait.
    pub(super) fn capacity(&mut self, state: &State, now: MonotonicTime) -> usize {
        self.forget_returned(state);
        let room = self.tightest_target(state).map_or(usize::MAX, |(room, _)| room);

        let Some(next) = self.found.front() else { return 0 };
        if (room == 0 && self.may_wait)
            || self.code_of(state, next).is_some_and(|code| self.is_retryable(state, next, code))
        {
            self.waiting_since.get_or_insert(now);
            if self.wait_deadline().is_none_or(|at| now < at) {
                return 0;
            }
            self.may_wait = false;
        }
        self.waiting_since = None;
        if room == 0 {
            self.found.drain(..).for_each(|_| count(&mut self.view, DeadLetterCode::Full));
        }

        let free = self.free_entries(state).filter(|_| self.may_wait);
        free.map_or(usize::MAX, |free| usize::try_from(free).unwrap_or(usize::MAX).max(1)).min(room)
    }

    /// When the current wait reaches the request's limit.
    pub(super) fn wait_deadline(&self) -> Option<MonotonicTime> {
        Some(self.waiting_since?.after_ms(self.operation.wait_ms?))
    }

    /// The group whose consumers the run waits for.
    pub(super) fn waiting_for(&self, state: &State) -> Option<String> {
        let next = self.found.front().filter(|_| self.waiting_since.is_some())?;
        if let Some((0, target)) = self.tightest_target(state) {
            return Some(format!("of topic {}", target.name));
        }

        let is_full = self.code_of(state, next) == Some(DeadLetterCode::Full);
        self.next_group(state).filter(|_| is_full).map(|group| group.name.clone())
    }

    /// The dead letters that only a length limit can keep from returning now.
    pub(super) fn wanted_room(&self, state: &State) -> Option<(TopicIncarnation, Volume)> {
        let group = self.next_group(state).filter(|group| self.may_wait && state.is_length_limited(group))?;
        let next = self.found.front()?;
        let own = &group.partitions[next.partition.index()];
        let bytes_of = |found: &Found| Some(state.returning_bytes(group, &found.dead_letter?));
        let fits = state.topics[&self.topic].can_hold(bytes_of(next)?);
        if !fits || own.is_repositioning() || !own.has_room(&group.settings.rules()) {
            return None;
        }

        let sizes = self.found.iter().filter_map(bytes_of).map(Volume::one);
        Some((self.topic, sizes.fold(Volume::default(), Volume::plus)))
    }

    /// The group that the next dead letter returns to.
    fn next_group<'a>(&self, state: &'a State) -> Option<&'a Group> {
        state.groups.get(&self.found.front()?.dead_letter?.group).filter(|group| group.topic == self.topic)
    }

    fn free_entries(&self, state: &State) -> Option<u64> {
        let group = self.next_group(state)?;
        let rules = group.settings.rules();
        let used = group.partitions[self.found.front()?.partition.index()].limited_entries(&rules);
        Some(u64::from(rules.max_passed_over).saturating_sub(used))
    }
}
