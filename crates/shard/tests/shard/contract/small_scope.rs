//! Goal: P3 to P9 hold in every history of a small configuration, in any command order. Method: bounded model checking (crate
//! `stateright`) of the real shard. From each state it tries every possible command, including repeated, late and out-of-order
//! ones, up to a depth limit. Two checkers validate each step: the contract model, and a witness that sees only responses,
//! deliveries and reported events and states each guarantee in a few lines.
//!
//! Each configuration is searched exhaustively, with two members and up to 10 commands, and prints its state count: three
//! messages, two with the same key, acked, nacked and lost (10 commands, 5 deliveries); the first of three delayed (10, 4); purge
//! and seek (8, 3); three messages of one key released, extended, unreadable and retried, including the middle one (9, 5); dead
//! letters redriven or dropped (10, 4); retention overtaking the group, including an hour in which lease time is paused (9, 4).
//!
//! `MORTARMQ_STEPS=12` searches histories of 12 commands; each extra command roughly triples the run time.
//!
//! Two states are equal if their snapshots are. A command that changes nothing is checked but not explored further.

use crate::contract::compare::compare;
use crate::contract::histories::{commands, from_environment};
use crate::contract::model::Model;
use bytes::BytesMut;
use mortarmq_delivery::DropReason;
use mortarmq_shard::command::{CreateTopic, Deliver, DropDead, EndMember, Redrive, Settle, Trim};
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{
    Applied, BatchBuilder, BatchTime, Command, DeadLetterCode, Effect, Grant, JoinGroup, Outcome, PublishRunBuilder,
    RecordSizes, SeekTarget, Setting, SettingsPatch, SettleCode, SettleItem, SettleKind, Shard, StartPolicy, State,
    Times,
};
use mortarmq_types::{
    Cause, ClusterTime, DeliveryId, Epoch, GroupId, KeyHash, MemberId, Partition, ProducerId, ProducerSeq, Seq,
    TopicIncarnation, WallTime,
};
use mortarmq_util::testing::is_full_search;
use stateright::{Checker as _, Property};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Mutex;

/// A small search space: the messages to publish and the number of steps.
struct World {
    /// Key and delay of each message, in the order in which they are published.
    messages: &'static [(&'static [u8], u64)],
    settings: &'static [(Setting, u64)],
    steps: u64,
    deliveries: u64,
    /// The settle verbs that consumers and the broker may use.
    words: &'static [SettleVerb],
    /// How many messages a `Deliver` may ask for.
    asks: &'static [u32],
    /// Additional actions to explore.
    also: &'static [Also],
    /// Hit counts of important cases. A search that misses them proves little.
    met: Mutex<BTreeMap<&'static str, u64>>,
}

/// An action of an operator or a background task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Also {
    /// Purge and seek the group.
    Move,
    /// Redrive or drop dead letters.
    Redrive,
    /// Trim messages that are an hour old.
    Trim,
}

/// A possible next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    /// Publishes the next message, or retries the last one.
    Publish {
        again: bool,
    },
    Deliver {
        member: u64,
        messages: u32,
    },
    Settle {
        seq: u64,
        delivery: u64,
        word: SettleVerb,
    },
    /// Advances to the shard's next wakeup.
    Wait,
    Lose {
        member: u64,
    },
    Join {
        member: u64,
    },
    Purge,
    Seek {
        to: u64,
    },
    /// Redrives one dead letter, even if it is already gone.
    Redrive {
        letter: u64,
    },
    DropDead {
        letter: u64,
    },
    /// An hour of downtime, which does not count against leases.
    Hour,
    Trim,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SettleVerb {
    Ack,
    Nack,
    Reject,
    Release,
    Extend,
    /// Its record cannot be read.
    Hold,
    /// A held message is retried.
    Resume,
}

#[derive(Clone, Debug)]
struct Moment {
    shard: Shard,
    model: Model,
    witness: Witness,
    snapshot: Vec<u8>,
    steps: u64,
    fault: Option<String>,
}

/// An outside observer's view: responses, deliveries and ledger events.
#[derive(Clone, Debug, Default)]
struct Witness {
    /// Keys of the stored messages; the first has sequence 1.
    keys: Vec<KeyHash>,
    numbers: BTreeMap<u64, u64>,
    deliveries: BTreeMap<u64, Vec<Seen>>,
    /// Settled messages.
    settled: BTreeSet<u64>,
    acked: u64,
    dead: u64,
    dropped: u64,
    /// The number of messages that an operator enqueued again.
    again: u64,
    delayed: BTreeSet<u64>,
    /// Unreadable messages, each with the delivery that detected it.
    held: BTreeMap<u64, u64>,
    /// The source message of each dead letter, in order, and the dead letters that were removed.
    letters: Vec<u64>,
    taken: BTreeSet<u64>,
    last_delivery: u64,
    broken: BTreeSet<&'static str>,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    id: u64,
    command: u64,
    ended: Option<End>,
    settled: Option<SettleVerb>,
}

/// The reason that a delivery ended, according to the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Acked,
    Dead,
    Failed(Cause),
    /// An operator moved the group back, so the message starts over.
    Replayed,
    /// An operator redrove it.
    Redriven,
}

impl PartialEq for Moment {
    fn eq(&self, other: &Self) -> bool {
        self.snapshot == other.snapshot && self.fault == other.fault
    }
}

impl Hash for Moment {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.snapshot.hash(hasher);
        self.fault.hash(hasher);
    }
}

const GROUP: GroupId = GroupId::new(1);

/// The dead-letter topic and its group, each the second to be created.
const DEAD_LETTERS: TopicIncarnation = TopicIncarnation::new(2);
const BOOK: GroupId = GroupId::new(2);

const LEASE_MS: u64 = 1000;
const HOUR_MS: u64 = 3_600_000;

impl World {
    fn command(&self, moment: &Moment, action: Action) -> BatchBuilder {
        let mut builder = BatchBuilder::default();
        match action {
            Action::Publish { again } => {
                let number = moment.witness.keys.len() as u64 + u64::from(!again);
                let (key, delay_ms) = self.messages[usize::try_from(number - 1).expect("small")];
                let body = number.to_be_bytes();
                let (producer_id, producer_seq) = (ProducerId::new(1), ProducerSeq::new(number));
                let record = NewRecord { producer_id, producer_seq, key, has_headers: false, body: &body };
                let mut run = PublishRunBuilder::default();
                let times = Times { delay_ms, ttl_ms: 0 };
                run.add_timed(TopicIncarnation::new(1), Partition::ANY, RecordSizes::of_value(8), &record, times);
                builder.add_run(&run.take().expect("one was added"));
            }
            Action::Deliver { member, messages } => {
                let grant = Grant::Push { window_messages: 9, window_bytes: 1000 };
                let member = MemberId::new(member);
                builder.add(&Command::Deliver(Deliver {
                    group: GROUP,
                    member,
                    grant,
                    max_messages: messages,
                    range: None,
                }));
            }
            Action::Settle { seq, delivery, word } => {
                let kind = word.kind();
                let (first_seq, first_delivery) = (Seq::new(seq), DeliveryId::new(delivery));
                let item = SettleItem { partition: Partition::ZERO, first_seq, first_delivery, count: 1, kind };
                builder.add(&Command::Settle(Settle { group: GROUP, items: vec![item] }));
            }
            Action::Wait => {}
            Action::Lose { member } => {
                builder.add(&Command::EndMember(EndMember { group: GROUP, member: MemberId::new(member), lost: true }));
            }
            Action::Join { member } => builder.add(&join(member)),
            Action::Purge => builder.add(&Command::PurgeGroup { group: GROUP }),
            Action::Seek { to } => {
                let target = SeekTarget::At(vec![(Partition::ZERO, Seq::new(to))]);
                builder.add(&Command::SeekGroup { group: GROUP, target });
            }
            Action::Redrive { letter } => {
                if let Ok(letter) = moment.model.letter(DEAD_LETTERS, Partition::ZERO, letter) {
                    let (topic, partition) = (DEAD_LETTERS, Partition::ZERO);
                    builder.add(&Command::Redrive(Redrive { topic, partition, letters: vec![letter] }));
                }
            }
            Action::DropDead { letter } => {
                let (topic, partition, seqs) = (DEAD_LETTERS, Partition::ZERO, vec![Seq::new(letter)]);
                builder.add(&Command::DropDead(DropDead { topic, partition, seqs }));
            }
            Action::Hour => {}
            Action::Trim => {
                let topic = TopicIncarnation::new(1);
                builder.add(&Command::Trim(Trim { topic, partition: Partition::ZERO, below: Seq::MAX }));
            }
        }
        builder
    }

    fn meet(&self, what: &'static str) {
        *self.met.lock().expect("nobody panics with it").entry(what).or_default() += 1;
    }

    /// Applies one step and checks it with both the model and the witness.
    fn live(&self, before: &Moment, action: Action) -> Moment {
        let mut moment = before.clone();
        let time = match action {
            Action::Wait => moment.shard.state().next_due().expect("it is offered only then"),
            Action::Hour => moment.shard.state().time.after_ms(HOUR_MS),
            _ => moment.shard.state().time,
        };
        let gap_ms = if action == Action::Hour { HOUR_MS } else { 0 };
        let bytes = self.command(before, action).close(BatchTime { time, gap_ms, wall: WallTime::ZERO });
        let commands = commands(bytes.clone());
        let applied = moment.shard.apply(bytes, Epoch::new(1)).expect("it was encoded just now");
        moment.steps += 1;
        moment.model.observe(moment.shard.state());
        moment.fault = moment
            .model
            .apply(&commands, &applied)
            .and_then(|()| compare(&mut moment.model, moment.shard.state(), moment.shard.state()))
            .err();
        moment.shard.check();
        moment.witness.hear(&applied, self);
        moment.witness.judge_answer(action, &applied, self);
        moment.witness.judge_leases(action, before.shard.state(), moment.shard.state());
        moment.witness.judge_counters(&moment.shard);
        let mut snapshot = BytesMut::new();
        moment.shard.snapshot().encode(&mut snapshot);
        moment.snapshot = snapshot.to_vec();
        moment
    }
}

impl Witness {
    /// Records the ledger events, then the deliveries.
    fn hear(&mut self, applied: &Applied, world: &World) {
        for effect in &applied.effects {
            match effect {
                Effect::Ledger(ledger) if ledger.event.group == GROUP => {
                    for place in 0..u64::from(ledger.event.count) {
                        let event = &ledger.event;
                        let previous = event.previous.get();
                        let (seq, id) = (event.first_seq.get() + place, event.first_delivery.get() + place);
                        self.hear_event(seq, id, previous, event.kind, world);
                    }
                }
                Effect::Deliver(deliver) => {
                    for lease in &deliver.leases {
                        self.judge_delivery(lease.seq.get(), lease, deliver.commit_index.get());
                    }
                }
                Effect::Copy(copy) => {
                    self.letters.push(copy.envelope.seq.get());
                    if copy.to.seq.get() != self.letters.len() as u64 {
                        self.broken.insert("P10 monotonic");
                    }
                }
                _ => {}
            }
        }
    }

    fn hear_event(&mut self, seq: u64, id: u64, previous: u64, kind: LedgerKind, world: &World) {
        let end = match kind {
            LedgerKind::LeaseEnded(cause) => End::Failed(cause),
            LedgerKind::Acked => End::Acked,
            LedgerKind::Dead(_) => End::Dead,
            LedgerKind::Dropped(reason) => {
                // Only an operator's purge may drop a leased message.
                if reason != DropReason::Purge && self.live(seq).is_some() {
                    self.broken.insert("P4 delivery");
                }
                if reason == DropReason::Retention {
                    world.meet(if previous == 0 {
                        "a message that retention drops"
                    } else {
                        "a message that goes with its lease"
                    });
                }
                self.dropped += 1;
                return self.end_life(seq);
            }
            LedgerKind::Replayed => return self.begin_life(seq, 0, End::Replayed, world),
            LedgerKind::Redriven => return self.begin_life(seq, previous, End::Redriven, world),
            LedgerKind::Leased(_)
            | LedgerKind::Extended
            | LedgerKind::Rescheduled
            | LedgerKind::Postponed
            | LedgerKind::Saved
            | LedgerKind::Signaled
            | LedgerKind::Canceled => return,
        };
        if self.live(seq).map(|seen| seen.id) != Some(id) {
            self.broken.insert("P6 settled is final");
        }
        match end {
            End::Acked => self.acked += 1,
            End::Dead => {
                world.meet("a dead letter");
                // Its dead letter was recorded just before this event.
                if self.letters.iter().filter(|letter| **letter == seq).count() > 1 {
                    world.meet("a message that died twice");
                }
                self.dead += 1;
            }
            End::Failed(Cause::Released) => {
                world.meet("a message that is given back with its key");
                let key = self.key(seq);
                let is_out = |other: u64| self.key(other) == key && self.live(other).is_some();
                // This event ends this delivery. If its neighbors are still leased, it is the command's first event.
                if (1..seq).any(is_out) && (seq + 1..=self.keys.len() as u64).any(is_out) {
                    world.meet("a message that is given back from the middle of its key");
                }
            }
            End::Failed(_) | End::Replayed | End::Redriven => {}
        }
        if matches!(end, End::Acked | End::Dead) {
            self.end_life(seq);
        }
        if let Some(seen) = self.deliveries.get_mut(&seq).and_then(|seen| seen.last_mut()) {
            seen.ended = Some(end);
        }
    }

    fn end_life(&mut self, seq: u64) {
        self.held.remove(&seq);
        if !self.settled.insert(seq) {
            self.broken.insert("P6 settled is final");
        }
    }

    fn begin_life(&mut self, seq: u64, previous: u64, how: End, world: &World) {
        world.meet(if how == End::Redriven {
            "a dead letter that comes back"
        } else {
            "a message that is owed once more"
        });
        self.again += 1;
        if !self.settled.remove(&seq) {
            self.broken.insert("P9 balance");
        }
        // A replayed message follows no delivery (ID 0). A redriven one follows the delivery that dead-lettered it.
        let marker = Seen { id: previous, command: 0, ended: Some(how), settled: None };
        self.deliveries.entry(seq).or_default().push(marker);
    }

    fn live(&self, seq: u64) -> Option<Seen> {
        self.deliveries.get(&seq)?.last().copied().filter(|seen| seen.ended.is_none())
    }

    fn is_settled(&self, seq: u64) -> bool {
        self.settled.contains(&seq)
    }

    fn judge_delivery(&mut self, seq: u64, lease: &mortarmq_delivery::Leased, command: u64) {
        let id = lease.delivery_id.get();
        let mut broken = Vec::new();
        if self.live(seq).is_some() {
            broken.push("P5 one lease");
        }
        if self.is_settled(seq) || self.held.contains_key(&seq) {
            broken.push("P6 settled is final");
        }
        let before = self.deliveries.get(&seq).and_then(|seen| seen.last());
        let expected = match before.map(|seen| (seen.ended, seen.id)) {
            None => Some((Cause::First, 0)),
            Some((Some(End::Failed(cause)), id)) => Some((cause, id)),
            Some((Some(End::Replayed), _)) => Some((Cause::Replayed, 0)),
            Some((Some(End::Redriven), id)) => Some((Cause::Redriven, id)),
            Some((Some(End::Acked | End::Dead) | None, _)) => None,
        };
        if expected != Some((lease.cause, lease.previous.get())) {
            broken.push("P7 explained");
        }
        let key = self.key(seq);
        let others =
            (1..=self.keys.len() as u64).filter(|other| *other != seq && key.is_some() && self.key(*other) == key);
        for other in others {
            let out_with_it = self.live(other).is_some_and(|seen| seen.command == command);
            let waits = other > seq && self.live(other).is_none();
            let never_was = !self.deliveries.contains_key(&other) && self.is_delayed(other);
            if !(self.is_settled(other) || (out_with_it && other < seq) || waits || never_was) {
                broken.push("P8 order");
            }
        }
        if id <= self.last_delivery {
            broken.push("P10 monotonic");
        }
        self.last_delivery = id;
        self.deliveries.entry(seq).or_default().push(Seen { id, command, ended: None, settled: None });
        self.broken.extend(broken);
    }

    fn key(&self, seq: u64) -> KeyHash {
        self.keys[usize::try_from(seq - 1).expect("small")]
    }

    /// Whether a message may not have been due yet, so that later ones with its key need not wait for it.
    fn is_delayed(&self, seq: u64) -> bool {
        self.delayed.contains(&seq)
    }

    fn judge_answer(&mut self, action: Action, applied: &Applied, world: &World) {
        match (action, &applied.outcomes[..]) {
            (Action::Publish { .. }, [Outcome::Published(answer)]) => {
                let number = self.keys.len() as u64 + u64::from(!matches!(action, Action::Publish { again: true }));
                let stored = applied.effects.iter().find_map(|effect| match effect {
                    Effect::Append(append) => Some(append.key_hash),
                    _ => None,
                });
                self.judge_publish(number, answer.seq.get(), answer.deduplicated, stored, world);
            }
            (Action::Settle { seq, delivery, word }, [Outcome::Settled(codes)]) => {
                self.judge_settle(seq, delivery, word, codes[0], world);
            }
            (Action::Redrive { letter } | Action::DropDead { letter }, [Outcome::Letters(codes)]) => {
                self.judge_letter(letter, matches!(action, Action::Redrive { .. }), codes[0]);
            }
            _ => {}
        }
    }

    fn judge_publish(&mut self, number: u64, seq: u64, again: bool, stored: Option<KeyHash>, world: &World) {
        let first = *self.numbers.entry(number).or_insert(seq);
        if first != seq || again == stored.is_some() {
            self.broken.insert("P3 idempotent publish");
        }
        if let Some(key) = stored {
            self.keys.push(key);
            let (_, delay_ms) = world.messages[self.keys.len() - 1];
            self.delayed.extend((delay_ms > 0).then_some(self.keys.len() as u64));
        } else {
            world.meet("a publish that was stored before");
        }
    }

    /// Checks that a dead letter is removed only once: redriven, if its message is settled in the source group, or dropped.
    fn judge_letter(&mut self, letter: u64, is_redrive: bool, code: DeadLetterCode) {
        let origin = self.letters[usize::try_from(letter - 1).expect("small")];
        let is_done = code == DeadLetterCode::Done;
        if is_done && !self.taken.insert(letter) {
            self.broken.insert("P6 settled is final");
        }
        let is_owed = !self.is_settled(origin);
        let may_stay = self.taken.contains(&letter) || (is_redrive && is_owed);
        if !is_done && !may_stay {
            self.broken.insert("P4 delivery");
        }
    }

    /// Checks that no lease is shortened, and that an extended lease runs its full duration from now.
    fn judge_leases(&mut self, action: Action, before: &State, after: &State) {
        let lease = |state: &State, seq: u64| {
            let entry = state.groups.get(&GROUP)?.partitions[0].lease_of(Seq::new(seq))?;
            entry.lease().map(|lease| (lease.delivery_id, lease.deadline.get() + state.gaps_ms))
        };
        for seq in 1..=self.keys.len() as u64 {
            let (Some((was, then)), Some((id, now))) = (lease(before, seq), lease(after, seq)) else { continue };
            let is_extended = matches!(action, Action::Settle { seq: of, delivery, word: SettleVerb::Extend }
                if of == seq && delivery == id.get());
            let expected = match action {
                _ if is_extended => after.time.get() + LEASE_MS,
                Action::Hour => then + HOUR_MS,
                _ => then,
            };
            if was == id && (now != expected || now < then) {
                self.broken.insert("P5 one lease");
            }
        }
    }

    /// Checks that a settle succeeds only if it ends the delivery now or repeats the verb that ended it.
    fn judge_settle(&mut self, seq: u64, delivery: u64, word: SettleVerb, code: SettleCode, world: &World) {
        let seen = self.deliveries.get_mut(&seq).and_then(|all| all.iter_mut().find(|seen| seen.id == delivery));
        let Some(seen) = seen else { return };
        let ended_so = match word {
            SettleVerb::Ack => seen.ended == Some(End::Acked),
            SettleVerb::Nack => matches!(seen.ended, Some(End::Dead | End::Failed(Cause::Nacked))),
            SettleVerb::Reject => seen.ended == Some(End::Dead),
            SettleVerb::Release | SettleVerb::Hold => seen.ended == Some(End::Failed(Cause::Released)),
            SettleVerb::Extend => seen.ended.is_none(),
            SettleVerb::Resume => self.held.get(&seq) == Some(&delivery),
        };
        match (word, code) {
            // These settle nothing, and are not remembered.
            (SettleVerb::Extend | SettleVerb::Hold | SettleVerb::Resume, SettleCode::Done) => {
                if !ended_so {
                    self.broken.insert("P6 settled is final");
                }
                match word {
                    SettleVerb::Hold => _ = self.held.insert(seq, delivery),
                    SettleVerb::Resume => _ = self.held.remove(&seq),
                    _ => {}
                }
                return world.meet(match word {
                    SettleVerb::Extend => "a lease that is extended",
                    SettleVerb::Hold => "a message that cannot be read",
                    _ => "a message that is tried again",
                });
            }
            (SettleVerb::Extend | SettleVerb::Hold | SettleVerb::Resume, _) => {
                if ended_so && word != SettleVerb::Hold {
                    self.broken.insert("P5 one lease");
                }
                return;
            }
            _ => {}
        }
        match code {
            SettleCode::Again if seen.settled == Some(word) => world.meet("a settle that is repeated"),
            SettleCode::Done if ended_so && seen.settled.is_none() => seen.settled = Some(word),
            SettleCode::Done | SettleCode::Again => _ = self.broken.insert("P6 settled is final"),
            SettleCode::Stale => world.meet("a settle of an older delivery"),
            SettleCode::Unknown => world.meet("a settle that comes too late"),
            SettleCode::Canceled => unreachable!("these histories cancel no leased message"),
        }
    }

    fn judge_counters(&mut self, shard: &Shard) {
        let state = shard.state();
        let Some(group) = state.groups.get(&GROUP) else { return };
        let counters = state.counters(group);
        let stored = self.keys.len() as u64;
        let depth = (stored + self.again) - (self.acked + self.dead + self.dropped);
        let expected = (stored + self.again, self.acked, self.dropped, self.dead, depth);
        if (counters.produced, counters.delivered, counters.dropped, counters.dlq, counters.depth) != expected {
            self.broken.insert("P9 balance");
        }
        if let Some(book) = state.groups.get(&BOOK) {
            let (counters, taken) = (state.counters(book), self.taken.len() as u64);
            let expected = (self.dead, taken, self.dead - taken);
            if (counters.produced, counters.dropped, counters.depth) != expected
                || self.letters.len() as u64 != self.dead
            {
                self.broken.insert("P9 balance");
            }
        }
        let partition = &state.topics[&TopicIncarnation::new(1)].partitions[0];
        let owes = |seq: u64| group.partitions[0].owes(Seq::new(seq), partition.schedule.due_of(Seq::new(seq)));
        if (1..=stored).any(|seq| owes(seq) == self.is_settled(seq)) {
            self.broken.insert("P4 delivery");
        }
    }
}

impl SettleVerb {
    fn kind(self) -> SettleKind {
        match self {
            Self::Ack => SettleKind::Ack,
            Self::Nack => SettleKind::Nack { delay_ms: 0, error: String::new() },
            Self::Reject => SettleKind::DeadLetter { error: String::new() },
            Self::Release => SettleKind::Release,
            Self::Extend => SettleKind::Extend,
            Self::Hold => SettleKind::Hold { error: String::new() },
            Self::Resume => SettleKind::Resume,
        }
    }
}

impl stateright::Model for World {
    type State = Moment;
    type Action = Action;

    fn init_states(&self) -> Vec<Moment> {
        let mut builder = BatchBuilder::default();
        let mut settings = SettingsPatch::of(self.settings.to_vec());
        settings.add(Setting::Partitions, 1);
        settings.values.sort_unstable_by_key(|(setting, _)| *setting);
        builder.add(&Command::CreateTopic(CreateTopic { name: "orders".to_owned(), settings }));
        builder.add(&join(1));
        builder.add(&join(2));
        let bytes = builder.close(BatchTime { time: ClusterTime::new(1), gap_ms: 0, wall: WallTime::ZERO });
        let (mut shard, mut model) = (Shard::default(), Model::default());
        let commands = commands(bytes.clone());
        let applied = shard.apply(bytes, Epoch::new(1)).expect("it was encoded just now");
        let fault = model.apply(&commands, &applied).err();
        vec![Moment { shard, model, witness: Witness::default(), snapshot: Vec::new(), steps: 0, fault }]
    }

    fn actions(&self, moment: &Moment, actions: &mut Vec<Action>) {
        if moment.steps >= self.steps {
            return;
        }
        let stored = moment.witness.keys.len();
        if stored < self.messages.len() {
            actions.push(Action::Publish { again: false });
        }
        if stored > 0 {
            actions.push(Action::Publish { again: true });
        }
        for (seq, seen) in &moment.witness.deliveries {
            let all = seen.iter().flat_map(|seen| self.words.iter().map(|word| (seen.id, *word)));
            let of_broker = |word: SettleVerb| matches!(word, SettleVerb::Hold | SettleVerb::Resume);
            // The broker holds only live deliveries and resumes only held messages.
            let is_apt = |delivery: u64, word: SettleVerb| match word {
                SettleVerb::Hold => moment.witness.live(*seq).is_some_and(|seen| seen.id == delivery),
                SettleVerb::Resume => moment.witness.held.contains_key(seq),
                _ => !of_broker(word),
            };
            let apt = all.filter(|(delivery, word)| is_apt(*delivery, *word));
            actions.extend(apt.map(|(delivery, word)| Action::Settle { seq: *seq, delivery, word }));
        }
        if moment.shard.state().next_due().is_some() {
            actions.push(Action::Wait);
        }
        for also in self.also {
            match also {
                Also::Move => {
                    actions.push(Action::Purge);
                    actions.extend((1..=stored as u64 + 1).map(|to| Action::Seek { to }));
                }
                Also::Redrive => {
                    let letters = 1..=moment.witness.letters.len() as u64;
                    actions.extend(letters.clone().map(|letter| Action::Redrive { letter }));
                    actions.extend(letters.map(|letter| Action::DropDead { letter }));
                }
                Also::Trim => {
                    actions.push(Action::Trim);
                    let is_first = moment.shard.state().time.get() < HOUR_MS;
                    actions.extend(is_first.then_some(Action::Hour));
                }
            }
        }
        for member in [1, 2] {
            if !moment.shard.state().groups[&GROUP].members.contains_key(&MemberId::new(member)) {
                actions.push(Action::Join { member });
                continue;
            }
            actions.push(Action::Lose { member });
            if moment.witness.last_delivery < self.deliveries {
                actions.extend(self.asks.iter().map(|messages| Action::Deliver { member, messages: *messages }));
            }
        }
    }

    fn next_state(&self, before: &Moment, action: Action) -> Option<Moment> {
        let after = self.live(before, action);
        let is_right = after.fault.is_none() && after.witness.broken.is_empty();
        let mut same = after.shard.state().clone();
        same.commit_index = before.shard.state().commit_index;
        (!is_right || same != *before.shard.state()).then_some(after)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        macro_rules! promise {
            ($name:literal) => {
                Property::<Self>::always($name, |_, moment| !moment.witness.broken.contains($name))
            };
        }
        vec![
            promise!("P3 idempotent publish"),
            promise!("P4 delivery"),
            promise!("P5 one lease"),
            promise!("P6 settled is final"),
            promise!("P7 explained"),
            promise!("P8 order"),
            promise!("P9 balance"),
            promise!("P10 monotonic"),
            Property::<Self>::always("the model agrees", |_, moment| moment.fault.is_none()),
            Property::<Self>::sometimes("both members hold something, unless all is of one key", |world, moment| {
                let partition = &moment.shard.state().groups[&GROUP].partitions[0];
                let is_one_key = world.messages.iter().all(|(key, _)| !key.is_empty() && *key == world.messages[0].0);
                is_one_key || (partition.holds(MemberId::new(1)) && partition.holds(MemberId::new(2)))
            }),
            Property::<Self>::sometimes("a message waits for its key", |_, moment| {
                let partition = &moment.shard.state().groups[&GROUP].partitions[0];
                let stirs = partition.in_flight() + partition.scheduled() + partition.ready_messages();
                partition.passed_over() > stirs && partition.in_flight() > 0
            }),
            Property::<Self>::sometimes("all messages are acked", |world, moment| {
                moment.witness.acked == world.messages.len() as u64
            }),
        ]
    }
}

fn join(member: u64) -> Command {
    Command::JoinGroup(JoinGroup {
        topic: TopicIncarnation::new(1),
        group: "a".to_owned(),
        settings: SettingsPatch::default(),
        start: StartPolicy::Earliest,
        member: MemberId::new(member),
        secret_hash: 1,
    })
}

/// The most commands in a history. The default run has two fewer than the full search.
fn steps() -> u64 {
    from_environment("MORTARMQ_STEPS", if is_full_search() { 10 } else { 8 })
}

/// Searches a world exhaustively and prints its size.
fn search(name: &str, world: World, must_meet: &[&'static str]) {
    use stateright::Model as _;
    let (steps, deliveries) = (world.steps, world.deliveries);
    let checker = world.checker().threads(2).spawn_bfs().join();
    println!(
        "{name}: {} states, {} of them different, every history of {steps} steps and {deliveries} deliveries",
        checker.state_count(),
        checker.unique_state_count()
    );
    for (property, group) in checker.discoveries() {
        if let Some(text) = group.last_state().fault.as_ref().filter(|_| property == "the model agrees") {
            println!("{property}: {text}");
        }
    }
    checker.assert_properties();
    let met = checker.model().met.lock().expect("nobody panics with it");
    met.iter().for_each(|(what, times)| println!("{times:>8}  {what}"));
    let missed: Vec<_> = must_meet.iter().filter(|what| !met.contains_key(**what)).collect();
    assert!(missed.is_empty(), "never met, a search of nothing: {missed:?}");
}

#[test]
#[ignore = "slow"]
fn p3_to_p9_hold_in_every_history_of_three_messages_and_two_members() {
    let world = World {
        messages: &[(b"a", 0), (b"a", 0), (b"", 0)],
        settings: &[(Setting::LeaseMs, LEASE_MS), (Setting::MaxAttempts, 2), (Setting::RetryBackoffBaseMs, 0)],
        steps: steps(),
        deliveries: 5,
        words: &[SettleVerb::Ack, SettleVerb::Nack],
        asks: &[1, 2],
        also: &[],
        met: Mutex::default(),
    };
    let must_meet = [
        "a dead letter",
        "a message that is given back with its key",
        "a publish that was stored before",
        "a settle that is repeated",
        "a settle of an older delivery",
        "a settle that comes too late",
    ];
    search("three messages, two of one key", world, &must_meet);
}

#[test]
#[ignore = "slow"]
fn p8_holds_in_every_history_in_which_a_message_is_delayed() {
    let world = World {
        messages: &[(b"a", 500), (b"a", 0), (b"b", 0)],
        settings: &[(Setting::LeaseMs, LEASE_MS), (Setting::MaxAttempts, 0), (Setting::RetryBackoffBaseMs, 300)],
        // No shorter history acks all three messages.
        steps: steps().max(9),
        deliveries: 4,
        words: &[SettleVerb::Ack, SettleVerb::Nack],
        asks: &[1, 2],
        also: &[],
        met: Mutex::default(),
    };
    search("three messages, the first delayed", world, &["a message that is given back with its key"]);
}

#[test]
#[ignore = "slow"]
fn p4_to_p9_hold_in_every_history_in_which_an_operator_moves_the_group() {
    let world = World {
        messages: &[(b"a", 0), (b"a", 0), (b"", 0)],
        settings: &[(Setting::LeaseMs, LEASE_MS), (Setting::MaxAttempts, 2), (Setting::RetryBackoffBaseMs, 0)],
        // Shorter histories do not reach the cases that this search must meet.
        steps: (steps() - 2).max(8),
        deliveries: 3,
        words: &[SettleVerb::Ack, SettleVerb::Nack],
        asks: &[1, 2],
        also: &[Also::Move],
        met: Mutex::default(),
    };
    search("three messages, purged and moved", world, &["a dead letter", "a message that is owed once more"]);
}

#[test]
#[ignore = "slow"]
fn p4_to_p8_hold_in_every_history_in_which_deliveries_are_given_back_extended_and_unreadable() {
    // Of several leased messages with one key, the middle one is also released, held and retried.
    let world = World {
        messages: &[(b"a", 0), (b"a", 0), (b"a", 0)],
        settings: &[(Setting::LeaseMs, LEASE_MS), (Setting::MaxAttempts, 2), (Setting::RetryBackoffBaseMs, 0)],
        steps: steps() - 1,
        deliveries: 5,
        words: &[SettleVerb::Ack, SettleVerb::Release, SettleVerb::Extend, SettleVerb::Hold, SettleVerb::Resume],
        asks: &[1, 3],
        also: &[],
        met: Mutex::default(),
    };
    let must_meet = [
        "a lease that is extended",
        "a message that cannot be read",
        "a message that is tried again",
        "a message that is given back from the middle of its key",
        "a settle of an older delivery",
    ];
    search("three messages of one key, given back, extended and unreadable", world, &must_meet);
}

#[test]
#[ignore = "slow"]
fn p4_p6_p7_p9_hold_in_every_history_in_which_dead_letters_come_back_or_are_dropped() {
    let world = World {
        messages: &[(b"a", 0), (b"a", 0)],
        settings: &[(Setting::LeaseMs, LEASE_MS), (Setting::MaxAttempts, 0), (Setting::RetryBackoffBaseMs, 0)],
        steps: steps(),
        deliveries: 4,
        words: &[SettleVerb::Ack, SettleVerb::Reject],
        asks: &[2],
        also: &[Also::Redrive],
        met: Mutex::default(),
    };
    let must_meet = ["a dead letter", "a dead letter that comes back", "a message that died twice"];
    search("two messages of one key, rejected and redriven", world, &must_meet);
}

#[test]
#[ignore = "slow"]
fn p4_p5_p9_p10_hold_in_every_history_in_which_retention_passes_the_group() {
    let world = World {
        messages: &[(b"a", 0), (b"a", 500)],
        settings: &[
            (Setting::RetentionMs, HOUR_MS),
            (Setting::LeaseMs, LEASE_MS),
            (Setting::MaxAttempts, 2),
            (Setting::RetryBackoffBaseMs, 0),
        ],
        steps: steps() - 1,
        deliveries: 4,
        words: &[SettleVerb::Ack, SettleVerb::Nack, SettleVerb::Extend],
        asks: &[1, 2],
        also: &[Also::Trim],
        met: Mutex::default(),
    };
    let must_meet = ["a message that retention drops", "a message that goes with its lease", "a dead letter"];
    search("two messages of one key, one delayed, and retention", world, &must_meet);
}
