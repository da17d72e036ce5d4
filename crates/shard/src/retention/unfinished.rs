//! No default deletes unfinished work, from apply version 3 on (P4).
//!
//! If nobody has set a topic's `retention_ms`, it stops at the first unsettled message of each group that has had a consumer. In a
//! partition that has received a dead letter, every group counts. An `expire_idle_ms` from the cluster defaults spares the same groups.

use mortarmq_delivery::{Delayed, Now, PathPartition};
use mortarmq_types::{PathId, Seq, TopicTime, mutant};

use super::delays::expires_first;
use super::{Kept, Stop};
use crate::rule::Rule;
use crate::settings::{Setting, Source};
use crate::state::{PartitionState, Path, State, Topic};

/// The newest messages of a partition, if all of them have a TTL. Only a delivery reads a message's own expiry, so without this
/// bound a group whose consumers have gone would keep expired messages forever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TtlRun {
    pub(crate) first_seq: Seq,
    pub(crate) longest_ms: u64,
}

impl Kept {
    /// Records the expiry of a new message; 0 means never.
    #[inline]
    pub(crate) fn note_expiry(&mut self, seq: Seq, expires_at_ms: u64, now: TopicTime) {
        if expires_at_ms == 0 {
            self.ttl_run = None;
            return;
        }

        let run = self.ttl_run.get_or_insert(TtlRun { first_seq: seq, longest_ms: 0 });
        run.longest_ms = run.longest_ms.max(expires_at_ms.saturating_sub(now.get()));
    }
}

impl State {
    /// Records that a consumer has joined a group or asked it for messages.
    pub(crate) fn note_consumer(&mut self, id: PathId) {
        mutant!(ConsumerForgotten, return);

        if self.has(Rule::EveryReadGroupWorks) && self.paths.get(&id).is_some_and(|path| path.is_unread) {
            self.add_worker(id);
        }
        if let Some(path) = self.path_mut(id) {
            path.is_unread = false;
            path.is_spared = false;
        }
    }

    /// Whether an idle group must stay, because only a default would delete it and it has unfinished work.
    pub(crate) fn outlasts_expiry(&self, path: &Path) -> bool {
        let has_work = |(own, partition): (&PathPartition, &PartitionState)| {
            is_protected(path, partition) && own.counters(partition.last_seq).depth > 0
        };

        self.has(Rule::DefaultsKeepUnfinishedWork)
            && path.settings.source(Setting::ExpireIdleMs) == Source::Cluster
            && path.partitions_of(&self.topics[&path.topic]).any(has_work)
    }

    /// Where each group stops the default retention of a partition. Dead letters in a topic without groups wait for its first.
    pub(super) fn unfinished(&self, topic: &Topic, number: usize, now: Now) -> Vec<(Option<PathId>, Stop)> {
        if !self.has_default_retention(topic) {
            return Vec::new();
        }
        let partition = &topic.partitions[number];
        if topic.paths.is_empty() && partition.kept.has_dead_letters {
            return vec![(None, Stop::Found(partition.kept.first_seq))];
        }

        let expired = partition
            .kept
            .ttl_run
            .and_then(|run| Some(run.first_seq..partition.older_than(run.longest_ms, now.cluster)?));
        let expired = expired.unwrap_or_default();

        let mut stops = Vec::new();
        for id in topic.paths.values() {
            let path = &self.paths[id];
            let forwards = self.forwards_expired(path);
            let is_expendable = |it: &Delayed| !forwards && expires_first(it, now);

            if (forwards || is_protected(path, partition))
                && let Some(stop) = first_unsettled(partition, &path.partitions[number], is_expendable)
            {
                let has_expired = !forwards && expired.contains(&stop.seq());
                stops.push((Some(*id), if has_expired { Stop::Found(expired.end) } else { stop }));
            }
        }
        stops
    }
}

/// A group's lowest unsettled message, except redriven ones and expendable delayed ones.
pub(super) fn first_unsettled(
    partition: &PartitionState,
    path: &PathPartition,
    is_expendable: impl Fn(&Delayed) -> bool,
) -> Option<Stop> {
    let schedule = &partition.schedule;
    let skipped = schedule.messages_from(path.due_start()).take_while(|it| it.at.seq < path.position());
    let skipped = skipped.map(|it| (it.at.seq, path.is_delayed(it.at.due, it.at.seq) && !is_expendable(&it)));
    let delayed = if path.delayed() == 0 { None } else { Stop::find(skipped) };

    let expires = |seq: Seq| schedule.get(seq).is_some_and(|it| is_expendable(&it) && !path.has_withdrawn(it.at));
    let ahead = (path.position().get()..=partition.last_seq.get()).map(Seq::new);
    let new = Stop::find(ahead.map(|seq| (seq, path.owes(seq, None) && !expires(seq))));

    [path.lowest_offered().map(Stop::Found), delayed, new].into_iter().flatten().min_by_key(|stop| stop.seq())
}

const fn is_protected(path: &Path, partition: &PartitionState) -> bool {
    !path.is_unread || partition.kept.has_dead_letters
}
