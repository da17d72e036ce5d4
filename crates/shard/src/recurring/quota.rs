//! The limits on schedules. Each applies to one topic or one app, so that no app can use up those of another.

use std::ops::{Add, Sub};

use imbl::OrdMap;

use super::{Recurring, RecurringError};
use crate::declaration::TASK_SCHEDULE;
use crate::outcome::Refusal;
use crate::rule::Rule;
use crate::state::State;
use crate::state::quota::Quota;

/// The schedules that count toward a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub count: usize,
    /// The size of their messages.
    pub bytes: usize,
}

/// The usage of each topic and app that has any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usages {
    of_topics: OrdMap<String, Usage>,
    of_apps: OrdMap<String, Usage>,
}

impl Usage {
    /// The schedule of a task's code is exempt, so that no number of others can displace it.
    pub(super) fn of(schedule: &Recurring) -> Self {
        if schedule.name == TASK_SCHEDULE {
            Self::default()
        } else {
            Self { count: 1, bytes: schedule.definition.bytes() }
        }
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { count: self.count + other.count, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { count: self.count - other.count, bytes: self.bytes - other.bytes }
    }
}

impl Usages {
    /// The usage of a topic, and that of its app.
    #[must_use]
    pub fn around(&self, topic: &str) -> [Usage; 2] {
        [self.of_topics.get(topic), self.of_apps.get(app_of(topic))].map(|usage| usage.copied().unwrap_or_default())
    }

    pub(super) fn replace(&mut self, topic: &str, old: Usage, new: Usage) {
        if old == new {
            return;
        }
        for (table, name) in [(&mut self.of_topics, topic), (&mut self.of_apps, app_of(topic))] {
            let usage = table.remove(name).unwrap_or_default() + new - old;
            if usage.count > 0 {
                table.insert(name.to_owned(), usage);
            }
        }
    }
}

impl State {
    /// Checks that a schedule can be added or replaced within the limits.
    ///
    /// # Errors
    /// The limit that it would exceed.
    pub fn check_schedule_room(&self, new: &Recurring) -> Result<(), Refusal> {
        let old = self.recurring.get(&new.topic, &new.name);
        if !self.has(Rule::SchedulesPerApp) {
            return self.check_schedule_room_v5(old.map(|old| &**old), new);
        }

        let (old, added) = (old.map(|old| Usage::of(old)).unwrap_or_default(), Usage::of(new));
        let [of_topic, of_app] = self.recurring.usages.around(&new.topic);
        for (scope, before, most) in [("topic", of_topic, TOPIC_MAX), ("app", of_app, APP_MAX)] {
            // A move can take an app beyond its limits, and its schedules must then still be able to change.
            let after = before + added - old;
            if after.count > most.count.max(before.count) {
                return Err(RecurringError::Full { scope, limit: most.count, what: "schedules" }.into());
            }
            if after.bytes > most.bytes.max(before.bytes) {
                return Err(
                    RecurringError::Full { scope, limit: most.bytes, what: "bytes of schedules' messages" }.into()
                );
            }
        }
        Ok(())
    }

    fn check_schedule_room_v5(&self, old: Option<&Recurring>, new: &Recurring) -> Result<(), Refusal> {
        let added = usize::from(old.is_none());
        let added_bytes = new.definition.bytes().saturating_sub(old.map_or(0, |old| old.definition.bytes()));

        let of_topic = || self.recurring.of_topic(&new.topic);
        let topic_bytes: usize = of_topic().map(|found| found.definition.bytes()).sum();
        for (needed, limit, what) in [
            (of_topic().count() + added, TOPIC_MAX_V5.count, "schedules per topic"),
            (topic_bytes + added_bytes, TOPIC_MAX_V5.bytes, "bytes of schedules' messages per topic"),
        ] {
            if needed > limit {
                return Err(Refusal::CatalogQuota { what, limit });
            }
        }

        self.check_quota(Quota::Schedules, added)?;
        self.check_quota(Quota::ScheduleBytes, added_bytes)
    }
}

/// The app of a topic: its name up to the first dot, which is what a grant such as `staging.*` fixes.
pub(crate) fn app_of(topic: &str) -> &str {
    topic.split_once('.').map_or(topic, |(app, _)| app)
}

/// Deleting a topic takes a step for each of its schedules.
pub const TOPIC_MAX: Usage = Usage { count: 100_000, bytes: 64 << 20 };
/// Every checkpoint contains all schedules.
const APP_MAX: Usage = Usage { count: 250_000, bytes: 128 << 20 };
/// The limits before [`Rule::SchedulesPerApp`].
const TOPIC_MAX_V5: Usage = Usage { count: 1000, bytes: 4 << 20 };
pub(crate) const SHARD_MAX_V5: Usage = Usage { count: 10_000, bytes: 16 << 20 };
