//! Queries and operations of the admin API.

pub(crate) mod ages;
pub(crate) mod backups;
pub(crate) mod catalog;
pub(crate) mod changes;
pub(crate) mod declarations;
pub(crate) mod findings;
pub(crate) mod group_load;
pub(crate) mod group_view;
pub(crate) mod groups;
pub(crate) mod jobs;
pub(crate) mod oldest_leases;
pub(crate) mod operations;
pub(crate) mod overviews;
pub(crate) mod queries;
pub(crate) mod summary;
pub(crate) mod tasks;
pub(crate) mod traces;

use std::collections::BTreeMap;

use mortarmq_shard::LedgerEffect;
use mortarmq_types::GroupId;

use crate::admin::ages::Ages;
use crate::admin::oldest_leases::OldestLeases;
use crate::admin::queries::PendingRead;
use crate::admin::tasks::TaskRecords;
use crate::base::Base;
use crate::history::Histories;

/// Admin state that outlives a leadership.
#[derive(Debug, Default)]
pub(crate) struct Admin {
    /// Peeks and traces that wait for a disk read, by read ticket.
    reading: BTreeMap<u64, PendingRead>,
    /// Responses about a job that wait for its history, by read ticket.
    jobs: BTreeMap<u64, jobs::PendingJob>,
    dead_jobs: jobs::DeadJobs,
    histories: Histories,
    /// Queries for a job's saved values, signals or events, by read ticket.
    history_reads: BTreeMap<u64, jobs::PendingHistory>,
    /// Lists of jobs that wait for index entries, by read ticket.
    lists: BTreeMap<u64, jobs::PendingList>,
    /// Steps of searches, by read ticket.
    searches: BTreeMap<u64, jobs::PendingSearch>,
    /// Seeks by time that wait for a disk read: the query and the group, by read ticket.
    seeking: BTreeMap<u64, (u64, GroupId)>,
    pub(crate) waiters: jobs::JobWaiters,
    pub(crate) recent_events: jobs::RecentEvents,
    pub(crate) ages: Ages,
    pub(crate) oldest_leases: OldestLeases,
    pub(crate) tasks: TaskRecords,
}

impl Admin {
    /// Notes a ledger event of the batch that was just applied.
    #[inline]
    pub(crate) fn note_event(&mut self, base: &Base, effect: &LedgerEffect) {
        self.waiters.note_event(effect);
        self.tasks.note_event(base.state(), effect);
        for search in self.searches.values_mut() {
            search.note_event(base.state(), effect);
        }
        if base.is_leader() {
            self.recent_events.add(effect);
        }
    }
}
