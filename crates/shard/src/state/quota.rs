//! The limits on a shard's catalog as a whole. Every checkpoint contains all of it.

use super::{GROUP_PARTITIONS_MAX, GROUPS_MAX, PARTITIONS_MAX, PRIORITIES_MAX, State};
use crate::catalog::SCHEMA_BYTES_MAX;
use crate::exchange::{BINDINGS_MAX, EXCHANGES_MAX, TABLE_BYTES_MAX};
use crate::move_task::RUNNING_MAX;
use crate::outcome::Refusal;
use crate::profile::PROFILES_BYTES_MAX;
use crate::recurring::quota::SHARD_MAX_V5;
use crate::rule::Rule;

/// A quantity that is limited per shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::VariantArray)]
pub(crate) enum Quota {
    Partitions,
    Priorities,
    /// Groups and links.
    Groups,
    GroupPartitions,
    SchemaBytes,
    ProfileBytes,
    Exchanges,
    Bindings,
    TableBytes,
    Schedules,
    ScheduleBytes,
    MoveTasks,
}

impl Quota {
    /// Checks that a total is within the limit.
    pub(crate) const fn check(self, total: usize) -> Result<(), Refusal> {
        let (limit, what) = match self {
            Self::Partitions => (PARTITIONS_MAX, "partitions"),
            Self::Priorities => (PRIORITIES_MAX, "priorities of all topics together"),
            Self::Groups => (GROUPS_MAX, "groups"),
            Self::GroupPartitions => (GROUP_PARTITIONS_MAX, "group partitions"),
            Self::SchemaBytes => (SCHEMA_BYTES_MAX, "bytes of schemas in the shard"),
            Self::ProfileBytes => (PROFILES_BYTES_MAX, "bytes of attributes and tags"),
            Self::Exchanges => (EXCHANGES_MAX, "exchanges"),
            Self::Bindings => (BINDINGS_MAX, "bindings"),
            Self::TableBytes => (TABLE_BYTES_MAX, "bytes of bindings and exchanges"),
            Self::Schedules => (SHARD_MAX_V5.count, "schedules"),
            Self::ScheduleBytes => (SHARD_MAX_V5.bytes, "bytes of schedules' messages"),
            Self::MoveTasks => (RUNNING_MAX, "running move tasks"),
        };

        match self {
            _ if total <= limit => Ok(()),
            Self::SchemaBytes => Err(Refusal::SchemaQuota { what, limit }),
            _ => Err(Refusal::CatalogQuota { what, limit }),
        }
    }
}

impl State {
    /// Checks that the shard can take this much more.
    pub(crate) fn check_quota(&self, quota: Quota, added: usize) -> Result<(), Refusal> {
        quota.check(self.used(quota) + added)
    }

    /// The amount that counts toward a limit. It includes the images of moves, whose adoption must not fail.
    pub(crate) fn used(&self, quota: Quota) -> usize {
        self.images().chain([self]).map(|state| state.live_usage(quota)).sum()
    }

    /// How many of this many priorities count toward [`Quota::Priorities`] instead of the limits on partitions.
    pub(crate) fn counted_apart(&self, priorities: usize) -> usize {
        if self.has(Rule::PrioritiesHaveOwnQuota) { priorities } else { 0 }
    }

    pub(crate) fn live_usage(&self, quota: Quota) -> usize {
        let priorities = self.counted_apart(self.priorities_total);
        match quota {
            Quota::Partitions => self.partitions_total - priorities,
            Quota::Priorities => priorities,
            Quota::Groups => self.groups_total,
            Quota::GroupPartitions => self.group_partitions_total.saturating_sub(priorities),
            Quota::SchemaBytes => self.catalog.schema_bytes,
            Quota::ProfileBytes => self.catalog.profile_bytes,
            Quota::Exchanges => self.catalog.exchanges.len(),
            Quota::Bindings => self.catalog.exchanges.binding_count(),
            Quota::TableBytes => self.catalog.exchanges.bytes,
            Quota::Schedules | Quota::ScheduleBytes if self.has(Rule::SchedulesPerApp) => 0,
            Quota::Schedules => self.recurring.all().len(),
            Quota::ScheduleBytes => self.recurring.bytes,
            Quota::MoveTasks => self.move_tasks.running().len(),
        }
    }
}
