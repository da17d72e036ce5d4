//! `Deliver`: leases a group's next messages to a consumer, visiting the partitions round-robin, or from the highest priority down.
//! In a fair group, the [keys whose turn it is](super::turns) go first.

use super::isolation::{self, Share};
use super::record::{Happened, record};
use super::{delayed, ends, evict, pull_again, turns};
use crate::command::{Deliver, Grant, LeaseStyle, STEPS_MAX, Take};
use crate::effect::{DeliverEffect, Effect};
use crate::ledger::LedgerKind;
use crate::outcome::Outcome;
use crate::rule::Rule;
use crate::state::index_window::IndexView;
use crate::state::{GrantKind, Member, MemberTerms, Pulled, State, topic_of};
use mortarmq_delivery::{LeaseLimits, LeaseOutcome, LeaseRequest, LeaseStop, Leased, Now, OtherPartitions, Visibility};
use mortarmq_types::{Partition, Position, Seq, TopicIncarnation, mutant, mutants};

pub(super) fn apply(state: &mut State, deliver: &Deliver, effects: &mut Vec<Effect>) -> Outcome {
    state.refresh_activity(deliver.group);

    let nothing = Outcome::Delivered { count: 0, too_large: None };
    let Some(group) = state.groups.get(&deliver.group) else { return nothing };
    let Some(member) = group.members.get(&deliver.member) else { return nothing };
    match member.asks(&deliver.grant) {
        GrantKind::New => {}
        GrantKind::Again(granted_at) => return pull_again::apply(state, deliver, granted_at, effects),
        GrantKind::Stale => return nothing,
    }

    let is_pull = matches!(deliver.grant, Grant::Pull { .. });
    let is_served = if is_pull { group.may_pull(deliver.member) } else { group.is_active(deliver.member) };
    if !is_served {
        return nothing;
    }

    let mut budget = Budget::of(deliver, member);
    super::capacity::make(state, 1);
    match isolation::share(state, deliver, effects) {
        Share::Others => {}
        Share::Alone => budget.isolate(),
        Share::Nothing => return nothing,
    }
    lease_next(state, deliver, budget, effects)
}

/// Leases messages of an existing group until the budget is spent or no partition has more.
pub(super) fn lease_next(
    state: &mut State,
    deliver: &Deliver,
    mut budget: Budget,
    effects: &mut Vec<Effect>,
) -> Outcome {
    let group = &state.groups[&deliver.group];
    let topic = &state.topics[&group.topic];
    let allowance = group.allowance(state.now(topic), 0);
    budget.messages = budget.messages.min(u32::try_from(allowance).unwrap_or(u32::MAX));

    let pinned = deliver.grant.as_take().and_then(|take| take.partition);
    let candidates = match pinned {
        Some(partition) => std::iter::once(partition.index()).collect(),
        None => group.partitions_to_visit(topic, deliver.member),
    };
    let is_by_priority = topic.has_priorities() && pinned.is_none();
    let is_by_rank = group.settings.takes_turns() && !is_by_priority && !budget.is_isolated && !budget.is_spent();
    let cursor = group.cursor_of(deliver.member);

    let numbers: &mut dyn Iterator<Item = usize> = if is_by_priority {
        let lowest = if budget.is_isolated { state.lowest_isolating(group) } else { 0 };
        &mut candidates.descending().take_while(move |number| *number >= lowest)
    } else {
        &mut candidates.rotated(cursor)
    };

    let mut leasing = Leasing::new(state, deliver, budget, effects);
    if is_by_rank && candidates.numbers().nth(1).is_some() {
        turns::lease_by_rank(&mut leasing, candidates.rotated(cursor));
    }
    for number in numbers {
        if leasing.budget.is_spent() || (is_by_priority && leasing.budget.has_stopped_early) {
            break;
        }
        leasing.visit(number, OtherPartitions::default());
    }
    leasing.finish()
}

/// One `Deliver` on its way through the partitions.
pub(super) struct Leasing<'a> {
    pub(super) state: &'a mut State,
    pub(super) deliver: &'a Deliver,
    pub(super) budget: Budget,
    /// The leases so far.
    pub(super) count: u32,
    now: Now,
    effects: &'a mut Vec<Effect>,
}

impl<'a> Leasing<'a> {
    pub(super) fn new(
        state: &'a mut State,
        deliver: &'a Deliver,
        budget: Budget,
        effects: &'a mut Vec<Effect>,
    ) -> Self {
        Self { now: state.group_now(deliver.group), state, deliver, budget, count: 0, effects }
    }

    /// Leases the next messages of one partition.
    pub(super) fn visit(&mut self, number: usize, other_partitions: OtherPartitions) {
        let Self { state, deliver, budget, count, now, effects } = self;
        let partition = Partition::from_index(number);

        let LeaseOutcome { leased, dropped, superseded, .. } =
            lease(state, deliver, number, *now, other_partitions, budget);
        evict::report(state, deliver.group, partition, &dropped, effects);
        superseded.into_iter().for_each(|one| ends::record_superseded(state, deliver.group, partition, one, effects));
        if leased.is_empty() {
            return;
        }
        delayed::catch_up(state, state.groups[&deliver.group].topic, number, effects);
        *count += u32::try_from(leased.len()).expect("at most STEPS_MAX messages");

        let (granted_at, partitions) =
            (state.position(), state.topics[&state.groups[&deliver.group].topic].partitions.len());
        let group = state.group_mut(deliver.group).expect("looked up by the caller; leasing removes no group");
        group.count_deliveries(*now, leased.len() as u64);
        // Pinned takes leave the cursor alone, or they could starve the partitions that it keeps skipping.
        if deliver.grant.as_take().is_none_or(|take| take.partition.is_none()) {
            group.set_cursor(deliver.member, (number + 1) % partitions);
        }
        if budget.is_isolated {
            // From now on, the lease identifies the consumer that must receive nothing else.
            group.reserved = None;
        }
        if let Some(member) = group.members.get_mut(&deliver.member) {
            hold(member, deliver.grant, granted_at, &leased);
        }
        report(state, deliver, partition, leased, effects);
    }

    /// As [`Self::visit`], with only a part of the budget. Returns the steps that it took.
    pub(super) fn visit_within(&mut self, number: usize, messages: u32, steps: u32) -> u32 {
        let kept_messages = self.budget.messages.saturating_sub(messages);
        let kept_steps = self.budget.steps.saturating_sub(steps);
        let steps_before = self.budget.steps;

        self.budget.messages -= kept_messages;
        self.budget.steps -= kept_steps;
        self.visit(number, OtherPartitions::default());
        self.budget.messages += kept_messages;
        self.budget.steps += kept_steps;
        steps_before - self.budget.steps
    }

    pub(super) fn finish(self) -> Outcome {
        if self.budget.steps < STEPS_MAX {
            // Messages were leased or passed over, so more may be available for this consumer or another.
            self.effects.push(Effect::GroupProgressed(self.deliver.group));
        }
        Outcome::Delivered { count: self.count, too_large: self.budget.too_large.filter(|_| self.count == 0) }
    }
}

/// The most bytes that one `Deliver` leases, whatever the window, because they are held in memory together. Any message fits.
const DELIVER_MAX_BYTES: u64 = 16 << 20;

/// The remaining limits of one `Deliver`.
pub(super) struct Budget {
    pub(super) messages: u32,
    bytes: u64,
    steps: u32,
    /// Whether the next message may exceed `bytes`. It is then the last one.
    empty_window: bool,
    /// Whether the command leases one isolated message and nothing else.
    is_isolated: bool,
    /// The size of the smallest message that was next in its partition and did not fit.
    too_large: Option<u32>,
    /// Whether the last partition may have more to lease, and only lacked index entries, steps or bytes.
    has_stopped_early: bool,
    terms: MemberTerms,
}

impl Budget {
    pub(super) fn of(deliver: &Deliver, member: &Member) -> Self {
        let messages = deliver.max_messages.min(STEPS_MAX);
        let mut held = member.held_messages;
        mutant!(CreditExceeded, held = 0);

        let (messages, bytes, empty_window) = match deliver.grant {
            Grant::Push { window_messages, window_bytes } => (
                messages.min(window_messages.saturating_sub(held)),
                window_bytes.saturating_sub(member.held_bytes),
                member.held_messages == 0,
            ),
            Grant::Pull { max_bytes: 0, .. } | Grant::Take(Take { max_bytes: 0, .. }) => (messages, u64::MAX, true),
            Grant::Pull { max_bytes, .. } => (messages, max_bytes, false),
            Grant::Take(take) => (messages, take.max_bytes, true),
        };
        let mut bytes = bytes.min(DELIVER_MAX_BYTES);
        mutant!(PullBytesIgnored, bytes = DELIVER_MAX_BYTES);
        mutant!(ConfigInApply, bytes = bytes.min(mutants::leaked_config()));

        Self {
            messages,
            bytes,
            steps: STEPS_MAX,
            empty_window,
            is_isolated: false,
            too_large: None,
            has_stopped_early: false,
            terms: member.terms,
        }
    }

    /// Restricts the command to one isolated message.
    pub(super) fn isolate(&mut self) {
        (self.is_isolated, self.messages) = (true, self.messages.min(1));
    }

    pub(super) fn is_spent(&self) -> bool {
        self.messages == 0 || self.steps == 0 || (self.bytes == 0 && !self.empty_window)
    }

    fn limits(&self) -> LeaseLimits {
        LeaseLimits {
            messages: self.messages,
            bytes: self.bytes,
            steps: self.steps,
            first_may_exceed_bytes: self.empty_window,
        }
    }

    fn take(&mut self, leased: &[Leased]) {
        for lease in leased {
            self.messages -= 1;
            self.bytes = self.bytes.saturating_sub(u64::from(lease.size_bytes));
            self.empty_window = false;
        }
    }
}

fn lease(
    state: &mut State,
    deliver: &Deliver,
    number: usize,
    now: Now,
    other_partitions: OtherPartitions,
    budget: &mut Budget,
) -> LeaseOutcome {
    let (may_pass_over, may_look_ahead) = (state.has_room(), state.may_look_ahead());
    let group = &state.groups[&deliver.group];
    if budget.messages > 0 && !group.may_receive(deliver.member, number) {
        return LeaseOutcome::default();
    }
    let partition = &state.topics[&group.topic].partitions[number];
    let mut rules = state.rules(group, number);
    if let Some(lease_ms) = deliver.grant.as_take().and_then(|take| take.lease_ms) {
        rules.lease_ms = u64::from(lease_ms);
    } else if budget.terms.lease_ms != 0 {
        rules.lease_ms = u64::from(budget.terms.lease_ms);
    }
    let id = Partition::from_index(number);
    let range = deliver.range.as_ref().filter(|range| range.partition == id);
    let facts = IndexView { range, trusts_hashes: !state.has(Rule::KeysAreCompared), ..partition.facts() };
    if !group.partitions[number].may_lease(partition.last_seq, &rules, &facts, now) {
        budget.has_stopped_early = group.partitions[number].is_repositioning();
        return LeaseOutcome::default();
    }
    let request = LeaseRequest {
        member: deliver.member,
        grant: match deliver.grant {
            Grant::Push { .. } => mortarmq_delivery::Grant::Push,
            Grant::Pull { .. } | Grant::Take(_) => mortarmq_delivery::Grant::Pull,
        },
        limits: budget.limits(),
        may_pass_over,
        may_look_ahead,
        last_seq: partition.last_seq,
        now,
        granted_at: state.position(),
        alone: budget.is_isolated,
        heads_only: deliver.grant.as_take().is_some_and(|take| take.style == LeaseStyle::Heads),
        is_exempt: budget.terms.is_exempt,
        visibility: visibility(deliver.grant, state),
        other_partitions,
    };
    let topic = group.topic;
    let unread = partition.last_seq.next().above(group.partitions[number].position());
    let leased = Vec::with_capacity(unread.min(budget.messages.into()) as usize);
    let mut handed = LeaseOutcome { leased, ..LeaseOutcome::default() };

    let group = state.groups.get_mut(&deliver.group).expect("looked up by the caller");
    let group_partition = group.partitions.make(number);
    let before = (group_partition.position(), group_partition.due_position());
    let stop = group_partition.lease(&request, &rules, &facts, &mut state.last_delivery, &mut handed);
    budget.has_stopped_early = is_early(stop);
    if let LeaseStop::TooLarge { size_bytes } = stop {
        budget.too_large = Some(budget.too_large.map_or(size_bytes, |other| other.min(size_bytes)));
    }
    let after = (group_partition.position(), group_partition.due_position());
    budget.steps -= handed.steps;
    budget.take(&handed.leased);
    if after.0 != before.0 {
        forget_facts(state, topic, number);
    }
    if after.1 != before.1 {
        delayed::forget_passed(state, topic, number);
    }
    state.retime(deliver.group, id);
    handed
}

/// Whether a lower priority must wait after this stop. A partition at one of its limits is passed, or one retry could stop all.
fn is_early(stop: LeaseStop) -> bool {
    match stop {
        LeaseStop::FactsMissing { .. } => {
            mutant!(UncachedPriorityPassed, return false);
            true
        }
        LeaseStop::StepsSpent
        | LeaseStop::TooLarge { .. }
        | LeaseStop::LimitReached
        | LeaseStop::Outranked
        | LeaseStop::KeysUncompared => true,
        LeaseStop::NothingReady | LeaseStop::PassedOverFull | LeaseStop::AckedAheadFull | LeaseStop::InFlightFull => {
            false
        }
    }
}

fn visibility(grant: Grant, state: &State) -> Option<Visibility> {
    let style = grant.as_take()?.style;
    style.is_visibility().then_some(Visibility {
        wall: state.wall,
        is_repeatable: style == LeaseStyle::Repeatable,
        batches_by_key: state.has(Rule::BatchesByKey),
    })
}

/// Drops the index entries that every group and link has passed. Only a position that moved can have been the lowest.
pub(super) fn forget_facts(state: &mut State, incarnation: TopicIncarnation, number: usize) {
    let Some(lowest) = lowest_position(state, incarnation, number) else { return };
    if lowest > state.topics[&incarnation].partitions[number].facts.base() {
        let topic = topic_of(&mut state.topics, incarnation).expect("invariant 1: a group's topic exists");
        let facts = &mut topic.partition_mut(number).expect("a group has the partitions of its topic").facts;
        let before = facts.len();
        facts.forget_below(lowest);
        let after = facts.len();
        topic.facts = topic.facts - before as u64 + after as u64;
        state.entries.count_facts((incarnation, Partition::from_index(number)), before, after);
    }
}

/// The lowest position of any group or link of the topic. Index entries below it are no longer needed. A delay link needs none:
/// it would hold them for its whole delay, so its commands carry them instead.
fn lowest_position(state: &State, incarnation: TopicIncarnation, number: usize) -> Option<Seq> {
    let topic = state.topics.get(&incarnation)?;
    let of_links = state.links_from(topic).map(|link| match link.delay_ms {
        0 => link.partitions[number].position,
        _ => topic.partitions[number].last_seq.next(),
    });
    topic.groups.values().map(|id| state.groups[id].partitions[number].position()).chain(of_links).min()
}

fn hold(member: &mut Member, grant: Grant, granted_at: Position, leased: &[Leased]) {
    match grant {
        Grant::Push { .. } => {
            member.held_messages += u32::try_from(leased.len()).expect("at most STEPS_MAX messages");
            member.held_bytes += leased.iter().map(|lease| u64::from(lease.size_bytes)).sum::<u64>();
        }
        Grant::Pull { node_incarnation, pull_id, .. } => {
            member.pulled = Some(Pulled { node_incarnation, pull_id, granted_at });
        }
        Grant::Take(_) => unreachable!("a holder is not a member"),
    }
}

fn report(state: &mut State, deliver: &Deliver, partition: Partition, leased: Vec<Leased>, effects: &mut Vec<Effect>) {
    let happened = leased.iter().map(|lease| Happened {
        kind: LedgerKind::Leased(lease.cause),
        seq: lease.seq,
        delivery_id: lease.delivery_id,
        attempt: lease.attempt,
        member: deliver.member,
        previous: lease.previous,
        detail: "",
    });
    record(state, deliver.group, partition, happened, effects);
    let group = &state.groups[&deliver.group];
    effects.push(Effect::Deliver(DeliverEffect {
        topic: group.topic,
        group: deliver.group,
        member: deliver.member,
        grant: deliver.grant,
        partition,
        commit_index: state.commit_index,
        granted_at: state.position(),
        leases: leased,
    }));
}
