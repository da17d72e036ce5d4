//! Model of a group's pause, `rate_limit` and `max_leases`. It remembers every delivery, which the shard must match exactly for a
//! rate of up to 64.

use mortarmq_shard::command::SetPaused;
use mortarmq_shard::{CreateGroup, Outcome, Refusal, Setting, SettingsPatch, StartPolicy};

use super::{Model, Path, Seen, Verdict};

impl Model {
    pub(super) fn set_paused(&mut self, command: &SetPaused, seen: &Seen<'_>) -> Verdict {
        let SetPaused { topic, ref group, is_paused } = *command;
        let active = self.defaults().apply_version;
        if active < 3 {
            return seen.expect(&Outcome::Refused(Refusal::ApplyVersion { needed: 3, active }));
        }
        if !self.topics.contains_key(&topic) {
            return seen.expect(&Outcome::Refused(Refusal::UnknownTopic));
        }
        if self.path_of(topic, group).is_none() && !(is_paused && group == "default") {
            return seen.expect(&Outcome::Refused(Refusal::UnknownGroup));
        }

        let settings = SettingsPatch::default();
        self.create_group(&CreateGroup { topic, group: group.clone(), settings, start: StartPolicy::Earliest }, seen)?;

        let id = self.path_of(topic, group).expect("found or created above");
        let path = self.paths.get_mut(&id).expect("found or created above");
        if path.is_paused != is_paused {
            path.is_paused = is_paused;
            path.idle_since = self.time;
        }
        Ok(())
    }

    /// The number of messages that a group may lease now.
    pub(super) fn allowance(&self, path: &Path) -> u64 {
        self.allowances(path).into_iter().map(|(left, _)| left).min().expect("three limits")
    }

    /// Records the new leases of one command.
    pub(super) fn count_deliveries(&mut self, path: &mut Path, count: usize) {
        if count > 0 && path.get(Setting::RateLimit) != 0 {
            path.rated = self.in_window(path).chain(std::iter::repeat_n((self.time, self.gaps), count)).collect();
        }

        for (left, case) in self.allowances(path) {
            if left == 0 {
                self.reach(case);
            }
        }
    }

    fn allowances(&self, path: &Path) -> [(u64, &'static str); 3] {
        let left = |setting, used: usize| match path.get(setting) {
            0 => u64::MAX,
            limit => limit.saturating_sub(used as u64),
        };
        let leases = path.partitions.iter().map(|partition| partition.leases().count()).sum();

        [
            (if path.is_paused { 0 } else { u64::MAX }, "deliver to a paused group"),
            (left(Setting::RateLimit, self.in_window(path).count()), "rate_limit reached"),
            (left(Setting::MaxLeases, leases), "max_leases reached"),
        ]
    }

    /// A delivery counts for one interval, plus up to ten seconds of the downtime since.
    fn in_window(&self, path: &Path) -> impl Iterator<Item = (u64, u64)> {
        let interval_ms = path.get(Setting::RateIntervalMs);
        path.rated
            .iter()
            .copied()
            .filter(move |(time, gaps)| self.time < time + interval_ms + (self.gaps - gaps).min(10_000))
    }
}
