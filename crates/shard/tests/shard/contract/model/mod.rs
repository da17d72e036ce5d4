//! Reference model of the contract, in plain maps and lists. It is written from the guarantees in `docs/guarantees.md` and
//! `docs/reference/wire-protocol.md`, not from the implementation.
//!
//! A group has a `Pair` for every message of its topic. A pair keeps its full history: the outcome of each finished enqueue and
//! the state of the open one. Counters are computed, never stored. Where the contract leaves a choice (the backoff within its
//! range, how soon an idle producer or an expired idempotency key is forgotten, how soon retention removes eligible messages, the
//! order of dead letters created at one timestamp), the model checks that the shard's choice is allowed and adopts it.
//!
//! Each command has one file and one arm of [`Model::run`].

mod capacity;
mod catalog;
mod changes;
mod cluster;
mod deliver;
mod effects;
mod ends;
mod exchanges;
mod exclusive;
mod feed;
mod groups;
mod jobs;
mod limits;
mod links;
mod move_tasks;
mod priority;
mod profiles;
mod publish;
mod pulls;
mod recurring;
mod redrive;
mod reposition;
mod retention;
mod roles;
mod routes;
mod settle;
mod take;
mod time;
mod topics;
mod transaction;
mod visibility;

use mortarmq_delivery::DropReason;
use mortarmq_shard::state::links::EndedLink;
use mortarmq_shard::{
    Applied, Command, Defaults, Effect, GroupSettings, IdempotencyKey, MoveTask, NodeTable, Outcome, Profile, Refusal,
    Setting, State, StoredUser, TopicSettings,
};
use mortarmq_types::{
    Cause, ClusterTime, GroupId, KeyHash, MemberId, Partition, ProducerId, TopicIncarnation, WallTime,
};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) use effects::LedgerRow;
pub(crate) use links::Link;

/// The result of a check. The error describes why a response is not allowed.
pub(crate) type Verdict<T = ()> = Result<T, String>;

/// Returns an error with this message unless the condition holds.
macro_rules! allowed {
    ($condition:expr, $($text:tt)+) => {
        if !$condition {
            return Err(format!($($text)+));
        }
    };
}
pub(crate) use allowed;

/// All state that the contract refers to.
#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    pub(crate) time: u64,
    pub(crate) gaps: u64,
    wall: WallTime,
    pub(crate) commit_index: u64,
    pub(crate) last_delivery: u64,
    pub(crate) last_topic: TopicIncarnation,
    pub(crate) last_group_id: GroupId,
    pub(crate) defaults: Option<Defaults>,
    pub(crate) topics: BTreeMap<TopicIncarnation, Topic>,
    pub(crate) groups: BTreeMap<GroupId, Group>,
    pub(crate) links: BTreeMap<GroupId, Link>,
    /// The final counters of each former child.
    pub(crate) ended_links: BTreeMap<TopicIncarnation, EndedLink>,
    pub(crate) routing: exchanges::Routing,
    pub(crate) users: BTreeMap<String, StoredUser>,
    pub(crate) nodes: NodeTable,
    /// The request ids of changes to jobs, by group and partition.
    job_requests: BTreeSet<(GroupId, usize, u64)>,
    /// The names of deleted topics.
    deleted: BTreeMap<TopicIncarnation, String>,
    roles: roles::Roles,
    /// Each member's last nonempty pull.
    pulled: BTreeMap<(GroupId, MemberId), pulls::Pulled>,
    /// The commit index of each member's latest SUB.
    pub(crate) subscribed_at: BTreeMap<(GroupId, MemberId), u64>,
    /// The deliveries of each holder's last repeatable take.
    repeatable: BTreeMap<(GroupId, MemberId), visibility::Deliveries>,
    /// The shard's running move tasks after this batch. It may start a task at any settled message.
    tasks_after: BTreeMap<TopicIncarnation, MoveTask>,
    /// For each task that ran before this batch, the time and sequence of its queue's due position afterwards.
    due_after_move_task: BTreeMap<TopicIncarnation, (u64, u64)>,
    /// The ledger events expected from the current command.
    told: Vec<LedgerRow>,
    link_rows: Vec<links::LinkRow>,
    /// The notices expected from the current batch.
    notices: Vec<exclusive::Told>,
    /// Messages that the current command dead-lettered and that have no dead letter yet.
    deaths: Vec<ends::DeadMessage>,
    /// Deliveries that expired at this batch's timestamp.
    expired_now: BTreeSet<u64>,
    /// The deadlines that the timestamp has reached, while its dead letters are stored.
    due_now: Vec<(u64, GroupId, usize, u64)>,
    /// The shortest producer idle timeout ever in effect.
    idle_least_ms: Option<u64>,
    /// The shard's first sequence per partition after this batch. Retention may trim later than it could.
    kept_after: BTreeMap<(TopicIncarnation, usize), u64>,
    /// When the apply version was raised to 3.
    version_3_at: u64,
    /// The shard's entry usage, if it is near capacity.
    bound: Option<capacity::Bound>,
    /// Whether this batch deleted a group.
    pub(crate) group_went: bool,
    /// Hit counts of the important cases.
    pub(crate) reached: BTreeMap<&'static str, u64>,
}

/// One incarnation of a topic.
#[derive(Clone, Debug)]
pub(crate) struct Topic {
    pub(crate) name: String,
    pub(crate) settings: TopicSettings,
    pub(crate) owner: Option<String>,
    /// Every version of its schema, oldest first.
    pub(crate) schemas: Vec<String>,
    pub(crate) profile: Profile,
    /// Its move tasks, newest first.
    pub(crate) tasks: Vec<MoveTask>,
    pub(crate) schedules: BTreeMap<String, mortarmq_shard::recurring::Recurring>,
    pub(crate) partitions: Vec<Messages>,
    lines: BTreeMap<(Partition, ProducerId), ProducerStream>,
    keys: BTreeMap<IdempotencyKey, FirstUse>,
    /// Whether the retention settings are unchanged since the topic was created.
    is_steady: bool,
    /// The partition of the last message placed round-robin.
    last_turn: Option<u64>,
}

/// The messages of a partition; the first has sequence 1.
#[derive(Clone, Debug, Default)]
pub(crate) struct Messages {
    pub(crate) list: Vec<Message>,
    /// The origin of each dead letter.
    pub(crate) origins: BTreeMap<u64, redrive::Origin>,
    /// Every group has passed the messages below this, so `Deliver` must supply their index entries.
    pub(crate) known_from: u64,
    /// The first message that retention keeps.
    pub(crate) kept_from: u64,
    /// The end of the partition when a group was last deleted, from apply version 3 on.
    abandoned_below: u64,
    /// Whether it has received a dead letter, from apply version 3 on.
    has_dead_letters: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Message {
    pub(crate) key: KeyHash,
    pub(crate) size: u32,
    /// 0 without delay.
    pub(crate) due: u64,
    /// 0 = never.
    pub(crate) expiry: u64,
    pub(crate) stored_at: u64,
    /// The earliest time from which retention may count its age.
    pub(crate) ages_from: u64,
    /// The size of its record.
    pub(crate) bytes: u64,
}

/// A producer stream with its full publish history.
#[derive(Clone, Debug, Default)]
struct ProducerStream {
    stored: BTreeMap<u64, Stored>,
    /// Sequence numbers up to this one are out of the window.
    forgotten: u64,
    used: u64,
    /// Whether it was idle long enough to be evicted when space was short.
    may_be_gone: bool,
}

#[derive(Clone, Copy, Debug)]
struct Stored {
    partition: Partition,
    seq: u64,
    content: u64,
}

/// The position of the first publish with an idempotency key.
#[derive(Clone, Copy, Debug)]
struct FirstUse {
    partition: Partition,
    seq: u64,
    at: u64,
    /// Whether its window had ended when another key was stored. It may then be evicted, even if the window is longer now.
    may_be_gone: bool,
    /// Whether a purge has cleared it.
    is_cleared: bool,
}

/// One consumer group.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub(crate) topic: TopicIncarnation,
    pub(crate) name: String,
    pub(crate) settings: GroupSettings,
    pub(crate) partitions: Vec<Obligation>,
    /// The partition that `Deliver` begins with.
    turn: usize,
    /// Members with the hash of their secret.
    pub(crate) members: BTreeMap<MemberId, u64>,
    /// The member draining for an isolated message, and since when, in cluster time minus downtime.
    reserved: Option<(MemberId, u64)>,
    /// When its last member left, or its last take ran.
    idle_since: u64,
    /// Whether it is known never to have had a consumer.
    is_unread: bool,
    /// Whether it would have expired but for its unsettled messages.
    is_spared: bool,
    pub(crate) is_paused: bool,
    /// The cluster time of each delivery that may count toward its rate, and the downtime until then.
    rated: Vec<(u64, u64)>,
    pub(crate) owners: exclusive::Owners,
}

/// A group's delivery state in one partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct Obligation {
    pub(crate) pairs: BTreeMap<u64, Pair>,
    /// Every message below this was offered, or skipped because it is delayed.
    pub(crate) position: u64,
    /// The highest position reached. A message offered below it is a replay.
    pub(crate) offered_to: u64,
    /// Messages below this are before the group's start, or an operator has skipped them.
    skipped_below: u64,
}

/// One message in one group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pair {
    pub(crate) past: Vec<Fate>,
    pub(crate) open: Option<Open>,
    /// Every delivery of it, with its cause.
    pub(crate) deliveries: Vec<(u64, Cause)>,
    settles: Vec<Settled>,
    /// Whether it was canceled or rescheduled while it was delayed.
    is_withdrawn: bool,
}

/// The outcome of one enqueue of a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Acked,
    Dead,
    Dropped(DropReason),
}

/// A pair that is not settled.
#[derive(Clone, Debug)]
pub(crate) struct Open {
    /// Whether the group has reached the message and added it to its key's queue.
    pub(crate) offered: bool,
    /// When it fell due, if it joined late and was not delivered since.
    pub(crate) due: u64,
    pub(crate) attempt: u32,
    pub(crate) cause: Cause,
    pub(crate) previous: u64,
    given_back: u64,
    /// If it is waiting and requeued, the messages below this sequence go first; otherwise 0.
    pub(crate) behind: u64,
    /// Whether it is isolated (wire rule 6).
    pub(crate) alone: bool,
    /// The wall time of its first lease with a visibility timeout; 0 if it has had none.
    pub(crate) first_received: u32,
    /// Whether it is packed after the entries of a hot key. It then does not count toward `max_passed_over`.
    pub(crate) packed: bool,
    /// The dead letter that holds its bytes, if it was redriven.
    pub(crate) source: Option<u64>,
    pub(crate) stands: Stands,
    pub(crate) job: jobs::Job,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stands {
    Waiting,
    /// Waits until some time in this inclusive range. Comparing with the shard reveals the exact time.
    Scheduled {
        earliest: u64,
        latest: u64,
    },
    Leased(Lease),
    /// Rescheduled or postponed.
    Deferred,
    Held,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) delivery: u64,
    pub(crate) member: MemberId,
    pub(crate) pull: bool,
    /// In cluster time minus downtime.
    pub(crate) deadline: u64,
    /// The command that granted it.
    pub(crate) granted_at: u64,
    /// Whether it was granted under key ordering.
    pub(crate) ordered: bool,
}

/// A consumer's settle of a delivery.
#[derive(Clone, Copy, Debug)]
struct Settled {
    delivery: u64,
    word: SettleVerb,
    at: u64,
    /// Whether the shard must remember it.
    is_certain: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SettleVerb {
    Ack,
    Nack,
    Release,
    DeadLetter,
}

/// The observed outcome and effects of one command.
pub(crate) struct Seen<'a> {
    outcome: &'a Outcome,
    effects: Vec<&'a Effect>,
}

impl Model {
    /// Applies a batch of commands and checks every response.
    pub(crate) fn apply(&mut self, commands: &[Command], applied: &Applied) -> Verdict {
        allowed!(applied.first_index.get() == self.commit_index + 1, "P10: commands begin at {}", applied.first_index);
        allowed!(
            applied.outcomes.len() == commands.len(),
            "{} outcomes for {} commands",
            applied.outcomes.len(),
            commands.len()
        );
        let effects = |index| effects::of_command(&applied.effects, index);
        self.stamp(applied);
        self.hand_over_due();
        self.account(&effects(self.commit_index)).map_err(|text| format!("at the stamp: {text}"))?;
        self.due_now.clear();
        self.release_delays();
        self.expire_idle(applied)?;
        self.release_delays();
        for (command, outcome) in commands.iter().zip(&applied.outcomes) {
            self.commit_index += 1;
            let seen = Seen { outcome, effects: effects(self.commit_index) };
            self.run(command, &seen)
                .and_then(|()| self.account(&seen.effects))
                .and_then(|()| self.follow_lifetimes())
                .map_err(|text| format!("{command:?}\n  was answered {outcome:?}: {text}"))?;
            self.release_delays();
        }
        self.compare_notices(&applied.effects)?;
        for effect in &applied.effects {
            let (topic, partition) = match effect {
                Effect::Append(append) => (append.topic, append.partition),
                Effect::Copy(copy) => (copy.to.topic, copy.to.partition),
                _ => continue,
            };
            if self.links_from(topic).next().is_some() {
                self.forget_passed_facts(topic, partition.index());
            }
        }
        Ok(())
    }

    fn run(&mut self, command: &Command, seen: &Seen<'_>) -> Verdict {
        let active = self.defaults().apply_version;
        if matches!(command, Command::CreateQueue(create) if create.omits_queue) && active < 3 {
            return seen.expect(&Outcome::Refused(Refusal::ApplyVersion { needed: 3, active }));
        }
        if jobs::is_job_command(command) && active < 3 {
            return seen.expect(&Outcome::Refused(Refusal::ApplyVersion { needed: 3, active }));
        }
        let is_link = matches!(command, Command::Attach { .. } | Command::Detach { .. } | Command::Feed(_));
        if (is_link || take::is_of_version_2(command)) && active < 2 {
            self.reach("command of a later apply version");
            return seen.expect(&Outcome::Refused(Refusal::ApplyVersion { needed: 2, active }));
        }
        if let Some(outcome) = self.outcome_by_role(command) {
            return seen.expect(&outcome);
        }
        self.dispatch(command, seen)
    }

    fn dispatch(&mut self, command: &Command, seen: &Seen<'_>) -> Verdict {
        match command {
            Command::SetDefaults(defaults) => {
                self.defaults.get_or_insert_with(|| defaults.as_ref().clone());
                self.note_idle_ms();
                seen.expect(&Outcome::Done)
            }
            Command::CreateTopic(create) => self.create_topic(create, seen),
            Command::DeleteTopic { name } => self.delete_topic(name, seen),
            Command::Publish(publish) => self.publish(publish, seen),
            Command::PublishBatch(batch) => self.publish_batch(batch, seen),
            Command::Route(route) => self.run_route(route, seen),
            Command::Exchange(command) => self.change_exchange(command, seen),
            Command::JoinGroup(join) => self.join(join, seen),
            Command::EndMember(end) => self.end_member(end, seen),
            Command::Member(command) => self.run_member(command, seen),
            Command::Queue(command) => self.run_queue(*command, seen),
            Command::Deliver(deliver) => self.deliver(deliver, seen),
            Command::Settle(settle) => self.settle(settle, seen),
            Command::PurgeGroup { group } => self.purge(*group, seen),
            Command::SeekGroup { group, target } => self.seek(*group, target, seen),
            Command::DeleteGroup { group } => self.delete_group(*group, seen),
            Command::ResumeMember(resume) => self.resume(resume, seen),
            Command::Redrive(redrive) => self.redrive(redrive, seen),
            Command::DropDead(drop) => self.drop_dead(drop, seen),
            Command::ChangeJob(change) => self.change_job(change, seen),
            Command::Trim(trim) => self.trim(trim, seen),
            Command::LookAhead(_) | Command::ComparedKeys(_) => {
                unreachable!("`contract::eviction` has the histories with fair groups")
            }
            Command::Evict(_) | Command::EvictGroup { .. } | Command::SetRoom { .. } | Command::Forward(_) => {
                unreachable!("`contract::eviction` has the histories with queue limits")
            }
            Command::ChangeTopic(change) => self.change_topic(change, seen),
            Command::ChangeGroup(change) => self.change_group(change, seen),
            Command::SetPaused(command) => self.set_paused(command, seen),
            Command::ChangeDefaults(patch) => self.change_defaults(patch, seen),
            Command::RaiseApplyVersion { version } => {
                self.raise_apply_version(*version);
                seen.expect(&Outcome::Done)
            }
            Command::CreateQueue(create) => self.create_queue(create, seen),
            Command::ChangeQueue(change) => self.change_queue(change, seen),
            Command::DeleteIncarnation { topic } => self.delete_incarnation(*topic, seen),
            Command::Owner(command) => self.run_as_owner(command, seen),
            Command::ChangeUser(change) => self.change_user(change, seen),
            Command::CreateGroup(create) => self.create_group(create, seen),
            Command::Attach { child, link } => self.attach(*child, *link, seen),
            Command::Detach { parent, child } => self.detach(*parent, *child, seen),
            Command::Feed(feed) => self.feed(feed, seen),
            Command::StartMoveTask(start) => self.start_move_task(start, seen),
            Command::MoveTaskPage(next) => self.continue_move_task(next, seen),
            Command::EndMoveTask(end) => self.end_move_task(end, seen),
            Command::Recurring(command) => self.run_recurring(command, seen),
            Command::SetNodes(table) => self.set_nodes(table, seen),
            Command::Restored => self.restored(seen),
            Command::PauseFor(_)
            | Command::RedriveFromStep(_)
            | Command::Declare(_)
            | Command::Wake(_)
            | Command::SignalJob(_)
            | Command::PurgeTopic { .. }
            | Command::CancelTree(_)
            | Command::CloseCancel(_) => too_new(),
            Command::SetClusterId(_) | Command::SetIdKey(_) => unreachable!("no history sets a cluster id"),
            Command::Placement(_) => unreachable!("no history adds a shard"),
            Command::Family(_) => unreachable!("`contract::families` moves topics without the model"),
            Command::Commit(commit) => self.commit(commit, seen),
            Command::Transaction(both) => self.transact(both, seen),
            Command::EndRevocation(end) => self.end_revocation(end, seen),
        }
    }

    fn raise_apply_version(&mut self, version: u32) {
        let active = self.defaults().apply_version;
        if let Some(defaults) = &mut self.defaults {
            defaults.apply_version = active.max(version);
            if active < 2 && version >= 2 {
                self.retain_until_due();
            }
            if active < 3 {
                self.version_3_at = self.time;
            }
        }
    }

    /// Records the first sequence of each of the shard's partitions after the next batch.
    pub(crate) fn observe(&mut self, after: &State) {
        let of_topic = |(id, topic): (&TopicIncarnation, &std::sync::Arc<mortarmq_shard::Topic>)| {
            let firsts: Vec<_> = topic.partitions.iter().map(|partition| partition.kept.first_seq.get()).collect();
            let id = *id;
            firsts.into_iter().enumerate().map(move |(number, first)| ((id, number), first))
        };
        self.kept_after = after.topics.iter().flat_map(of_topic).collect();
        let due_position = |(id, task): (&TopicIncarnation, &MoveTask)| {
            let queue = &after.groups[after.topics.get(id)?.groups.get("default")?];
            let at = queue.partitions[task.ranges[0].0.index()].due_position();
            Some((*id, (at.due.get(), at.seq.get())))
        };
        self.due_after_move_task = self.tasks_after.iter().filter_map(due_position).collect();
        let running = |id| Some((id, after.move_tasks.running_of(id)?.clone()));
        self.tasks_after = after.move_tasks.running().filter_map(running).collect();
    }

    /// The current defaults.
    pub(crate) fn defaults(&self) -> &Defaults {
        self.defaults.as_ref().unwrap_or(&Defaults::BUILD)
    }

    /// Counts a hit of an important case.
    pub(crate) fn reach(&mut self, what: &'static str) {
        *self.reached.entry(what).or_default() += 1;
    }

    /// The last sequence number of a producer stream; 0 if there is none.
    pub(crate) fn last_number(&self, topic: TopicIncarnation, to: Partition, producer: ProducerId) -> u64 {
        let line = self.topics.get(&topic).and_then(|topic| topic.lines.get(&(to, producer)));
        line.and_then(|line| line.stored.keys().next_back().copied()).unwrap_or(0)
    }

    /// The lease clock: cluster time minus downtime.
    pub(crate) fn lease_time(&self) -> u64 {
        self.time - self.gaps
    }

    /// Settles an unsettled message with `fate`.
    fn end_life(&mut self, id: GroupId, number: usize, seq: u64, fate: Fate) {
        let group = self.groups.get_mut(&id).expect("the caller knows it");
        let in_order = group.keeps_order();
        let messages = &self.topics[&group.topic].partitions[number];
        group.partitions[number].end(seq, fate, in_order, messages);
    }

    fn pair_mut(&mut self, group: GroupId, number: usize, seq: u64) -> &mut Pair {
        let group = self.groups.get_mut(&group).expect("the caller knows it");
        group.partitions[number].pairs.get_mut(&seq).expect("the caller knows it")
    }

    pub(crate) fn topic_of(&self, group: GroupId) -> &Topic {
        &self.topics[&self.groups[&group].topic]
    }
}

impl Seen<'_> {
    fn expect(&self, outcome: &Outcome) -> Verdict {
        allowed!(self.outcome == outcome, "expected {outcome:?}");
        Ok(())
    }
}

impl Topic {
    pub(crate) fn holds_dead_letters(&self) -> bool {
        self.name.starts_with("$dlq.")
    }
}

impl Message {
    pub(crate) fn has_expired(&self, now: u64) -> bool {
        self.expiry != 0 && self.expiry <= now
    }
}

impl Group {
    pub(crate) fn get(&self, setting: Setting) -> u64 {
        self.settings.get(setting)
    }

    pub(crate) fn keeps_order(&self) -> bool {
        self.get(Setting::Order) == 1
    }

    /// The messages and bytes pushed to a member and still leased.
    pub(crate) fn pushed_to(&self, member: MemberId, topic: &Topic) -> (u64, u64) {
        let mut held = (0, 0);
        for (obligation, messages) in self.partitions.iter().zip(&topic.partitions) {
            for (seq, pair) in &obligation.pairs {
                if pair.lease().is_some_and(|lease| lease.member == member && !lease.pull) {
                    held.0 += 1;
                    held.1 += u64::from(messages.get(*seq).size);
                }
            }
        }
        held
    }
}

impl Messages {
    pub(crate) fn get(&self, seq: u64) -> Message {
        self.list[usize::try_from(seq - 1).expect("small")]
    }

    pub(crate) fn last(&self) -> u64 {
        self.list.len() as u64
    }
}

impl Obligation {
    /// A new group's state for the existing messages.
    pub(crate) fn new(start: u64, last: u64) -> Self {
        let pair = |seq| if seq < start { Pair::default() } else { Pair::owed() };
        Self {
            pairs: (1..=last).map(|seq| (seq, pair(seq))).collect(),
            position: start,
            offered_to: start,
            skipped_below: start,
        }
    }

    pub(crate) fn open(&self, seq: u64) -> Option<&Open> {
        self.pairs.get(&seq)?.open.as_ref()
    }

    /// Every pair that is not settled.
    pub(crate) fn unsettled(&self) -> impl Iterator<Item = (u64, &Open)> {
        self.pairs.iter().filter_map(|(seq, pair)| Some((*seq, pair.open.as_ref()?)))
    }

    pub(crate) fn leases(&self) -> impl Iterator<Item = (u64, Lease)> {
        self.pairs.iter().filter_map(|(seq, pair)| Some((*seq, pair.lease()?)))
    }

    pub(crate) fn advance(&mut self, position: u64) {
        self.position = position;
        self.offered_to = self.offered_to.max(position);
    }

    /// Counts offered, unsettled messages, except packed ones.
    pub(crate) fn passed_over(&self) -> u64 {
        self.unsettled().filter(|(_, open)| open.offered && !open.packed).count() as u64
    }

    /// Settles an unsettled message with `fate`.
    fn end(&mut self, seq: u64, fate: Fate, in_order: bool, messages: &Messages) {
        let pair = self.pairs.get_mut(&seq).expect("the caller knows it");
        let open = pair.open.take().expect("it is not settled");
        pair.past.push(fate);
        self.leave_queue(seq, &open, in_order, messages);
    }

    /// Removes a message from its key's queue and unpacks the next packed message.
    fn leave_queue(&mut self, seq: u64, was: &Open, in_order: bool, messages: &Messages) {
        let key = messages.get(seq).key;
        if !in_order || !key.is_some() || !was.is_queued() || was.packed {
            return;
        }
        let is_next = |seq: u64, open: &Open| open.packed && messages.get(seq).key == key;
        let next = self.unsettled().find(|(seq, open)| is_next(*seq, open)).map(|(seq, _)| seq);
        if let Some(open) = next.and_then(|next| self.pairs.get_mut(&next)?.open.as_mut()) {
            open.packed = false;
        }
    }

    /// Counts the enqueues that ended with `fate`.
    pub(crate) fn count(&self, fate: Fate) -> u64 {
        self.pairs.values().flat_map(|pair| &pair.past).filter(|past| **past == fate).count() as u64
    }

    /// Counts all enqueues, including unsettled ones.
    pub(crate) fn lives(&self) -> u64 {
        self.pairs.values().map(|pair| pair.past.len() as u64 + u64::from(pair.open.is_some())).sum()
    }
}

impl Pair {
    fn was_acked_by(&self, delivery: u64) -> bool {
        self.settles.iter().any(|settled| (settled.delivery, settled.word) == (delivery, SettleVerb::Ack))
    }

    pub(crate) fn owed() -> Self {
        Self { open: Some(Open::new()), ..Self::default() }
    }

    pub(crate) fn lease(&self) -> Option<Lease> {
        match self.open.as_ref()?.stands {
            Stands::Leased(lease) => Some(lease),
            Stands::Waiting | Stands::Scheduled { .. } | Stands::Deferred | Stands::Held => None,
        }
    }

    /// Settles the pair with `fate`.
    fn end(&mut self, fate: Fate) {
        self.open = None;
        self.past.push(fate);
    }
}

impl Open {
    pub(crate) fn new() -> Self {
        Self {
            offered: false,
            due: 0,
            attempt: 1,
            cause: Cause::First,
            previous: 0,
            given_back: 0,
            behind: 0,
            alone: false,
            first_received: 0,
            packed: false,
            source: None,
            stands: Stands::Waiting,
            job: jobs::Job::default(),
        }
    }
}

/// When a message that is published now with this delay falls due; 0 without delay.
fn due_after(now: u64, delay_ms: u64) -> u64 {
    if delay_ms == 0 { 0 } else { ClusterTime::new(now).after_ms(delay_ms).get() }
}

fn too_new() -> ! {
    unreachable!("no history reaches apply version 5")
}
