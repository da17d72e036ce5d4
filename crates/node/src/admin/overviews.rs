//! Serves this shard's overview to the nodes that mirror it.
//!
//! The leader keeps the last versions that it has sent, which share most of their memory. A mirror that has one of them gets only
//! the changes, and any other gets everything.

use std::collections::{BTreeMap, VecDeque};

use mortarmq_calls::{Failure, QueryResponse};
use mortarmq_shard::Overview;
use mortarmq_shard::overview::Changes;

use crate::base::Base;

/// The versions that mirrors may have, and the queries that wait for a later one.
#[derive(Debug, Default)]
pub(crate) struct Overviews {
    /// Oldest first.
    sent: VecDeque<Overview>,
    /// The version that each waiting query has.
    waiting: BTreeMap<u64, u64>,
}

impl Overviews {
    /// The changes since a version; `None` if there are none, and the query waits for some.
    pub(crate) fn serve(&mut self, base: &Base, query: u64, since: u64, waits: bool) -> Option<QueryResponse> {
        if self.is_outdated(base) {
            self.sent.push_back(Overview::of(base.state(), base.replica.applied_log_index()));
            self.sent.drain(..self.sent.len().saturating_sub(VERSIONS_KEPT));
        }
        let latest = self.sent.back()?;

        let changes = if since < latest.version {
            latest.changes_since(self.sent.iter().find(|old| old.version == since).unwrap_or(&Overview::default()))
        } else if waits {
            self.waiting.insert(query, since);
            return None;
        } else {
            Changes::none(since)
        };
        Some(QueryResponse::Overview(Box::new(changes)))
    }

    /// Answers the waiting queries if the overview has changed.
    pub(crate) fn notify(&mut self, base: &mut Base) {
        if self.waiting.is_empty() || !self.is_outdated(base) {
            return;
        }

        for (query, since) in std::mem::take(&mut self.waiting) {
            if let Some(response) = self.serve(base, query, since, true) {
                base.reply(query, Ok(response));
            }
        }
    }

    /// The number of queries that wait for a change.
    pub(crate) fn watchers(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn forget(&mut self, query: u64) {
        self.waiting.remove(&query);
    }

    pub(crate) fn end_leadership(&mut self, base: &mut Base, failure: &Failure) {
        for query in std::mem::take(self).waiting.into_keys() {
            base.reply(query, Err(failure.clone()));
        }
    }

    fn is_outdated(&self, base: &Base) -> bool {
        self.sent.back().is_none_or(|latest| !latest.is_current(base.state()))
    }
}

/// A mirror is one round trip behind, in which few batches change the overview.
const VERSIONS_KEPT: usize = 64;
