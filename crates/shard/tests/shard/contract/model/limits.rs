//! Model of a group's pause, `rate_limit` and `max_leases`. It remembers every delivery, which the shard must match exactly for a
//! rate of up to 64.

use mortarmq_shard::command::SetPaused;
use mortarmq_shard::{CreateGroup, Outcome, Refusal, Setting, SettingsPatch, StartPolicy};

use super::{Group, Model, Seen, Verdict};

impl Model {
    pub(super) fn set_paused(&mut self, command: &SetPaused, seen: &Seen<'_>) -> Verdict {
        let SetPaused { topic, group: ref group_name, is_paused } = *command;
        let active = self.defaults().apply_version;
        if active < 3 {
            return seen.expect(&Outcome::Refused(Refusal::ApplyVersion { needed: 3, active }));
        }
        if !self.topics.contains_key(&topic) {
            return seen.expect(&Outcome::Refused(Refusal::UnknownTopic));
        }
        if self.group_of(topic, group_name).is_none() && !(is_paused && group_name == "default") {
            return seen.expect(&Outcome::Refused(Refusal::UnknownGroup));
        }

        let settings = SettingsPatch::default();
        self.create_group(
            &CreateGroup { topic, group: group_name.clone(), settings, start: StartPolicy::Earliest },
            seen,
        )?;

        let id = self.group_of(topic, group_name).expect("found or created above");
        let group = self.groups.get_mut(&id).expect("found or created above");
        if group.is_paused != is_paused {
            group.is_paused = is_paused;
            group.idle_since = self.time;
        }
        Ok(())
    }

    /// The number of messages that a group may lease now.
    pub(super) fn allowance(&self, group: &Group) -> u64 {
        self.allowances(group).into_iter().map(|(left, _)| left).min().expect("three limits")
    }

    /// Records the new leases of one command.
    pub(super) fn count_deliveries(&mut self, group: &mut Group, count: usize) {
        if count > 0 && group.get(Setting::RateLimit) != 0 {
            group.rated = self.in_window(group).chain(std::iter::repeat_n((self.time, self.gaps), count)).collect();
        }

        for (left, case) in self.allowances(group) {
            if left == 0 {
                self.reach(case);
            }
        }
    }

    fn allowances(&self, group: &Group) -> [(u64, &'static str); 3] {
        let left = |setting, used: usize| match group.get(setting) {
            0 => u64::MAX,
            limit => limit.saturating_sub(used as u64),
        };
        let leases = group.partitions.iter().map(|partition| partition.leases().count()).sum();

        [
            (if group.is_paused { 0 } else { u64::MAX }, "deliver to a paused group"),
            (left(Setting::RateLimit, self.in_window(group).count()), "rate_limit reached"),
            (left(Setting::MaxLeases, leases), "max_leases reached"),
        ]
    }

    /// A delivery counts for one interval, plus up to ten seconds of the downtime since.
    fn in_window(&self, group: &Group) -> impl Iterator<Item = (u64, u64)> {
        let interval_ms = group.get(Setting::RateIntervalMs);
        group
            .rated
            .iter()
            .copied()
            .filter(move |(time, gaps)| self.time < time + interval_ms + (self.gaps - gaps).min(10_000))
    }
}
