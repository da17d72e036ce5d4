//! Model of the shard's entry limit (failure rule 9): which entries are evicted at the limit, and which requests are rejected.
//!
//! The entry count is read from the shard before and after the command, which then gets a batch of its own. The shard asserts as
//! an invariant that the count is correct; the model checks the consequences that the contract specifies.

use super::{Group, Model, Obligation, Verdict, allowed};
use mortarmq_shard::{Refusal, State};
use mortarmq_types::GroupId;
use std::collections::BTreeMap;

/// Nothing younger than these ages is evicted to free space (P3, P6).
const IDLE_LEAST_MS: u64 = 600_000;
const KEY_LEAST_MS: u64 = 60_000;
/// Producers are refiled once a minute and settles are grouped by ten seconds, so both can stay that much longer.
const FILED_EVERY_MS: u64 = 60_000;
const RUN_MS: u64 = 70_000;

/// The shard's entry usage before and after one command.
#[derive(Clone, Debug, Default)]
pub(super) struct Bound {
    /// Entry counts before and after the command.
    before: u64,
    after: u64,
    /// The part of `after` used by delayed messages and groups.
    of_groups_and_delays: u64,
    /// Group positions after the command.
    positions: BTreeMap<(GroupId, usize), u64>,
    /// Whether evicting index entries was not enough.
    is_pressed: bool,
}

impl Model {
    /// Records the shard's entry usage before and after the next command.
    pub(crate) fn observe_bound(&mut self, before: &State, after: &State) {
        let of_group = |(id, group): (&GroupId, &mortarmq_shard::Group)| {
            let all = group.partitions_of(&after.topics[&group.topic]);
            let positions: Vec<_> = all.map(|(it, _)| it.position().get()).collect();
            let id = *id;
            positions.into_iter().enumerate().map(move |(number, position)| ((id, number), position))
        };
        let groups: u64 =
            after.groups.values().flat_map(|group| group.partitions.made()).map(|(_, it)| it.kept_entries()).sum();
        let delayed: usize = after.topics.values().flat_map(|it| &it.partitions).map(|it| it.schedule.len()).sum();
        self.bound = Some(Bound {
            before: before.entries(),
            after: after.entries(),
            of_groups_and_delays: groups + delayed as u64,
            positions: after.groups.iter().flat_map(of_group).collect(),
            is_pressed: false,
        });
    }

    fn limit(&self) -> u64 {
        self.defaults().state_entries_max
    }

    /// Evicts index entries until `needed` more fit, oldest topic first, one partition at a time. If that is not enough, entries
    /// past their guaranteed lifetime can be evicted too.
    pub(super) fn make_room(&mut self, needed: u64) {
        let Some(mut bound) = self.bound.take() else { return };
        let limit = self.limit();
        let is_short = |kept: u64| kept + needed > limit;
        let mut kept = bound.before;
        let mut gone = false;
        for messages in self.topics.values_mut().flat_map(|topic| &mut topic.partitions) {
            let facts = messages.last() + 1 - messages.known_from;
            if is_short(kept) && facts > 0 {
                messages.known_from = messages.last() + 1;
                kept -= facts;
                gone = true;
            }
        }
        bound.before = kept;
        bound.is_pressed = is_short(kept);
        self.bound = Some(bound.clone());
        if gone {
            self.reach("facts that go for room");
        }
        if bound.is_pressed {
            self.allow_eviction();
        }
    }

    /// Whether a command that adds up to `added` entries, one by one, may reach the limit and evict others.
    pub(super) fn may_evict_for(&mut self, added: u64) -> bool {
        let limit = self.limit();
        let Some(bound) = self.bound.as_mut().filter(|bound| bound.before + added > limit) else { return false };
        bound.before = limit;
        self.allow_eviction();
        true
    }

    /// Marks the producers and keys that are past their guaranteed lifetime as possibly evicted.
    fn allow_eviction(&mut self) {
        let now = self.time;
        for topic in self.topics.values_mut() {
            for line in topic.lines.values_mut() {
                line.may_be_gone |= now - line.used >= IDLE_LEAST_MS;
            }
            let least_ms = topic.key_ms(KEY_LEAST_MS);
            for first in topic.keys.values_mut() {
                first.may_be_gone |= now - first.at >= least_ms;
            }
        }
    }

    /// Whether new messages may lack index entries because the shard is at capacity.
    pub(crate) fn may_lack_facts(&self, new: u64) -> bool {
        self.bound.as_ref().is_some_and(|bound| bound.before.max(bound.after) + new >= self.limit())
    }

    /// Checks a quota rejection: the request must not fit, and nothing evictable may remain.
    pub(super) fn check_quota(&mut self, refusal: &Refusal, keys: u64, delayed: u64, is_new_line: bool) -> Verdict {
        let (what, named, wants) = match refusal {
            Refusal::ProducerQuota { limit } => ("new producer refused at the bound", *limit, u64::from(is_new_line)),
            Refusal::KeyQuota { limit } => ("new key refused at the bound", *limit, keys),
            Refusal::DelayQuota { limit } => {
                ("new delay refused at the bound", *limit, if delayed > 0 { keys + delayed } else { 0 })
            }
            _ => return Ok(()),
        };
        let limit = self.limit();
        let Some(bound) = &self.bound else { return Err(format!("P2: refused for want of room, of {limit}")) };
        allowed!(named == limit, "the bound is {limit}, and not {named}");
        allowed!(
            wants > 0 && bound.after + wants > limit,
            "P2: {} entries of {limit}, {wants} more refused",
            bound.after
        );
        let facts: u64 =
            self.topics.values().flat_map(|topic| &topic.partitions).map(|it| it.last() + 1 - it.known_from).sum();
        allowed!(facts == 0, "{facts} facts stay, and {wants} entries are refused");
        let rest = bound.after - bound.of_groups_and_delays;
        let protected = self.protected();
        allowed!(
            rest <= protected,
            "{rest} publishes and keys stay, {protected} of them inside their time, and {wants} are refused"
        );
        self.reach(what);
        Ok(())
    }

    /// An upper bound on the producer publishes and keys that are too recent to evict, and on the due marks of links.
    fn protected(&self) -> u64 {
        let now = self.time;
        let lines = self.topics.values().flat_map(|topic| topic.lines.values());
        let used = lines.filter(|line| now - line.used < IDLE_LEAST_MS + FILED_EVERY_MS).map(|line| line.stored.len());
        let keys = self
            .topics
            .values()
            .flat_map(|it| it.keys.values().filter(|first| now - first.at < it.key_ms(KEY_LEAST_MS)));
        let marks = self.links.values().filter(|link| link.delay_ms > 0).map(|link| link.waiting.len());
        used.chain(marks).sum::<usize>() as u64 + keys.count() as u64
    }

    /// Checks that a stored request fit, or needed no space.
    pub(super) fn check_room_of_stored(&self, more: u64, is_new: bool) -> Verdict {
        let Some(bound) = &self.bound else { return Ok(()) };
        let limit = self.limit();
        // A known producer stream can continue: new sequence numbers push older ones out of a small window.
        let most = if is_new { limit } else { bound.before.max(limit) } + more;
        allowed!(bound.after <= most, "rule 9: {} entries of {limit}, and it was stored", bound.after);
        Ok(())
    }

    /// The number of entries that a command short of space may have evicted.
    fn forgettable(&self) -> u64 {
        let now = self.time;
        let topics = || self.topics.values();
        let lines = topics().flat_map(|it| it.lines.values()).filter(|line| now - line.used >= IDLE_LEAST_MS);
        let keys = topics().flat_map(|it| it.keys.values().filter(|first| now - first.at >= it.key_ms(KEY_LEAST_MS)));
        let obligations = || self.groups.values().flat_map(|group| &group.partitions);
        let settles = obligations().flat_map(|it| it.pairs.values()).flat_map(|pair| &pair.settles);
        let old = settles.filter(|settled| now - settled.at >= RUN_MS - 10_000).count() as u64;
        lines.map(|line| line.stored.len() as u64).sum::<u64>() + keys.count() as u64 + old
    }

    /// The valid combinations of whether a `Deliver` passes messages over in each partition it visits. At capacity it passes over
    /// none. Without a bound there is one combination.
    pub(super) fn passing_choices(&self, partitions: usize) -> Vec<Vec<bool>> {
        if self.bound.as_ref().is_none_or(|bound| bound.before + 1 + STEPS_MAX < self.limit()) {
            return vec![vec![true; partitions]];
        }
        let choice = |mask: usize| (0..partitions).map(|number| mask & (1 << number) == 0).collect();
        (0..1_usize << partitions).map(choice).collect()
    }

    /// Whether `choice` to pass messages over is valid for a partition, given the entries `added` and `gone` before its turn. Up
    /// to `due` messages may have left the schedule.
    pub(super) fn may_pass(&self, choice: bool, (added, gone): (u64, u64), due: u64) -> bool {
        let Some(bound) = &self.bound else { return choice };
        let most = (bound.before + added).saturating_sub(gone);
        let gone = due + if bound.is_pressed { self.forgettable() } else { 0 };
        if choice { most.saturating_sub(gone) < self.limit() } else { most >= self.limit() }
    }

    /// Whether a group's positions match the shard's.
    pub(super) fn stands_as_seen(&self, id: GroupId, group: &Group) -> bool {
        let is_there = |(number, it): (usize, &Obligation)| {
            self.bound.as_ref().is_none_or(|bound| bound.positions.get(&(id, number)) == Some(&it.position))
        };
        group.partitions.iter().enumerate().all(is_there)
    }
}

/// The number of entries that a group's messages use.
pub(super) fn entries_of(group: &Group) -> u64 {
    let of = |it: &Obligation| {
        let packed = it.unsettled().filter(|(_, open)| open.packed).count() as u64;
        it.passed_over() + packed.div_ceil(16)
    };
    group.partitions.iter().map(of).sum()
}

/// The most entries that one `Deliver` adds.
const STEPS_MAX: u64 = 1024;
