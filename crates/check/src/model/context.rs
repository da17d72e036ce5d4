//! Run-wide information: paths, faults, admin operations, scrapes and the end record.

use hashbrown::HashMap;
use mortarmq_history::Counters;
use roaring::RoaringTreemap;

use crate::model::link::Link;
use crate::model::location::Location;
use crate::model::names::join;
use crate::model::operation::{Cause, Delivery, MsgId, Name, Operate, OperateAction, OperateKind, Outcome};
use crate::model::span::{Span, Timed};
use crate::options::{Contract, Options};

/// Fields that a broker may not support. A field is expected if any delivery in the group carries it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Field {
    /// `delivery_id`
    Id,
    /// `attempt`
    Attempt,
    /// `cause`
    Cause,
    /// `prev`
    Prev,
    /// `hash`
    Hash,
    /// `partition` and `seq`
    Position,
}

const FIELDS: usize = Field::Position as usize + 1;

/// Information about a consumer group.
#[derive(Debug, Clone, Default)]
pub(crate) struct PathInfo {
    /// Whether a run record named it.
    pub is_named: bool,
    pub topic: Option<Name>,
    /// The parents of its topic.
    pub sources: Vec<Name>,
    pub link: Link,
    /// Without a run record: the topics of the messages delivered to this group.
    inferred: Vec<Name>,
    pub lease_ms: Option<u64>,
    pub max_attempts: Option<u64>,
    pub is_ordered: bool,
    pub dlq: Option<Name>,
    /// Whether its topic is another group's dead-letter topic.
    pub is_dead_letters: bool,
    /// For each field, whether a delivery carried it.
    given: [bool; FIELDS],
    /// For each field, whether a delivery that needs it lacked it.
    lacked: [bool; FIELDS],
}

impl PathInfo {
    /// Whether the group receives messages published to `topic`, its own or a parent. `None` if its own topic is
    /// unknown.
    pub(crate) fn owes(&self, topic: Name) -> Option<bool> {
        let Some(own) = self.topic else {
            return (!self.inferred.is_empty()).then(|| self.inferred.contains(&topic));
        };
        Some(own == topic || self.sources.contains(&topic))
    }

    /// Whether the broker reports this field.
    pub(crate) fn gives(&self, field: Field) -> bool {
        self.given[field as usize]
    }

    /// Remembers which fields a delivery carries. Returns whether it is the first to carry one that an earlier delivery
    /// lacked.
    pub(crate) fn learn(&mut self, delivery: &Delivery) -> bool {
        let needs_prev = !matches!(delivery.cause, None | Some(Cause::First | Cause::Replayed));
        let fields = [
            (Field::Id, delivery.id.is_some(), true),
            (Field::Attempt, delivery.attempt.is_some(), true),
            (Field::Cause, delivery.cause.is_some(), true),
            (Field::Prev, delivery.prev.is_some(), needs_prev),
            (Field::Hash, delivery.hash.is_some(), true),
            (Field::Position, delivery.position.is_some(), true),
        ];
        let mut is_late = false;
        for (field, is_carried, is_needed) in fields {
            let (given, lacked) = (&mut self.given[field as usize], &mut self.lacked[field as usize]);
            is_late |= is_carried && !*given && *lacked;
            *given |= is_carried;
            *lacked |= is_needed && !is_carried;
        }
        is_late
    }
}

/// The time window of an injected fault.
#[derive(Debug, Clone)]
pub(crate) struct Fault {
    pub kind: Box<str>,
    pub call: u64,
    /// End time, or [`NEVER`] if none was recorded.
    pub ret: u64,
}

/// A scrape of a group's counters.
#[derive(Debug, Clone)]
pub(crate) struct Scrape {
    pub span: Span,
    pub path: Name,
    pub counters: Counters,
    pub is_stale: bool,
    pub at: Location,
}

/// The end of a run.
#[derive(Debug, Clone)]
pub(crate) struct End {
    pub at: u64,
    pub is_drained: bool,
    pub balance: Vec<(Name, Counters)>,
    pub location: Location,
}

/// Run-wide information.
#[derive(Debug, Default)]
pub(crate) struct Context {
    pub options: Options,
    /// Indexed by the group's interned name.
    paths: Vec<PathInfo>,
    /// Indexed by the topic's interned name.
    by_topic: Vec<Vec<Name>>,
    /// Whether a run record was read.
    pub has_run: bool,
    operates: Vec<Operate>,
    operates_of_msg: HashMap<MsgId, Vec<usize>>,
    operates_of_all: Vec<usize>,
    has_plain_operates: bool,
    pub faults: Vec<Fault>,
    pub scrapes: Vec<Scrape>,
    pub end: Option<End>,
    /// Whether all input has been read, so no more records will arrive.
    pub is_complete: bool,
    /// The delivery ids of each group.
    ids: HashMap<Name, RoaringTreemap>,
    /// Deliveries of keyed messages that no ack ended, indexed by a hash that identifies their `Deliver`.
    failed: HashMap<u64, Vec<Failed>>,
}

/// A delivery of a keyed message that no ack ended.
#[derive(Debug, Clone, Copy)]
struct Failed {
    /// The sequence, or 0 if it is unknown.
    seq: u64,
    msg: MsgId,
    /// The earliest time at which it can have failed.
    since: u64,
}

impl Context {
    /// Creates an empty context.
    pub(crate) fn new(options: Options) -> Self {
        Self { options, ..Self::default() }
    }

    /// Returns a group's information, which is empty if no record named the group.
    pub(crate) fn path(&self, name: Name) -> &PathInfo {
        static UNKNOWN: PathInfo = PathInfo {
            is_named: false,
            topic: None,
            sources: Vec::new(),
            link: Link::NEW,
            inferred: Vec::new(),
            lease_ms: None,
            max_attempts: None,
            is_ordered: false,
            dlq: None,
            is_dead_letters: false,
            given: [false; FIELDS],
            lacked: [false; FIELDS],
        };
        self.paths.get(name as usize).unwrap_or(&UNKNOWN)
    }

    /// Returns a group's information for updating.
    pub(crate) fn path_mut(&mut self, name: Name) -> &mut PathInfo {
        let index = name as usize;
        if self.paths.len() <= index {
            self.paths.resize_with(index + 1, PathInfo::default);
        }
        &mut self.paths[index]
    }

    /// All groups named by a run record, ordered by interned name.
    pub(crate) fn named_paths(&self) -> impl Iterator<Item = (Name, &PathInfo)> {
        self.paths.iter().enumerate().filter(|(_, info)| info.is_named).map(|(name, info)| (name as Name, info))
    }

    /// The groups that must receive the messages published to a topic, if a run record named any.
    pub(crate) fn paths_of(&self, topic: Name) -> impl Iterator<Item = Name> {
        self.by_topic.get(topic as usize).map_or(&[][..], Vec::as_slice).iter().copied()
    }

    /// Without a run record, assigns a group to a topic when it receives one of the topic's messages.
    pub(crate) fn infer_path(&mut self, topic: Name, path: Name) {
        if self.has_run || self.path(path).inferred.contains(&topic) {
            return;
        }
        self.path_mut(path).inferred.push(topic);
        self.path_of_topic(topic, path);
    }

    /// Rebuilds the links between topics and groups. Called after each run record.
    pub(crate) fn connect_paths(&mut self) {
        self.by_topic.clear();
        let mut owed: Vec<(Name, Name)> = Vec::new();
        for (path, info) in self.named_paths() {
            owed.extend(info.topic.iter().chain(&info.sources).map(|topic| (*topic, path)));
        }
        owed.sort_unstable();
        owed.dedup();
        owed.into_iter().for_each(|(topic, path)| self.path_of_topic(topic, path));
        let topics: Vec<Name> = self.named_paths().filter_map(|(_, info)| info.dlq).collect();
        for info in &mut self.paths {
            info.is_dead_letters = info.topic.is_some_and(|topic| topics.contains(&topic));
        }
    }

    fn path_of_topic(&mut self, topic: Name, path: Name) {
        let index = topic as usize;
        if self.by_topic.len() <= index {
            self.by_topic.resize_with(index + 1, Vec::new);
        }
        self.by_topic[index].push(path);
    }

    /// Adds an admin operation.
    pub(crate) fn add_operate(&mut self, operate: Operate) {
        if operate.path.is_some_and(|path| self.path_mut(path).link.add(&operate)) {
            return;
        }
        let index = self.operates.len();
        match operate.msg {
            Some(msg) => self.operates_of_msg.entry(msg).or_default().push(index),
            None => self.operates_of_all.push(index),
        }
        self.has_plain_operates |= operate.action.is_none();
        self.operates.push(operate);
    }

    /// Whether the run has operate records without a mark, other than those of links.
    pub(crate) fn has_operates(&self) -> bool {
        self.has_plain_operates
    }

    /// The admin operations of a kind, without an action, that were not rejected and may affect this message in this group.
    pub(crate) fn operates(&self, kind: OperateKind, path: Name, msg: MsgId) -> impl Iterator<Item = &Operate> {
        self.affecting(path, msg).filter(move |operate| operate.kind == kind && operate.action.is_none())
    }

    /// As [`Self::operates`], for the operations with an action.
    pub(crate) fn actions(&self, action: OperateAction, path: Name, msg: MsgId) -> impl Iterator<Item = &Operate> {
        self.affecting(path, msg).filter(move |operate| operate.action == Some(action))
    }

    /// All admin operations, whatever their outcome.
    pub(crate) fn all_operates(&self) -> &[Operate] {
        &self.operates
    }

    /// All admin operations that name this message.
    pub(crate) fn operates_of(&self, msg: MsgId) -> impl Iterator<Item = &Operate> {
        self.operates_of_msg.get(&msg).into_iter().flatten().map(|index| &self.operates[*index])
    }

    /// The admin operations that were not rejected and may affect this message in this group.
    pub(crate) fn affecting(&self, path: Name, msg: MsgId) -> impl Iterator<Item = &Operate> {
        let of_all = self.operates_of_all.iter().map(|index| &self.operates[*index]);
        self.operates_of(msg).chain(of_all).filter(move |operate| {
            operate.outcome != Outcome::Refused && operate.path.is_none_or(|concerned| concerned == path)
        })
    }

    /// The time after a fault during which it still explains findings, in nanoseconds.
    pub(crate) fn grace(&self, path: Name) -> u64 {
        let lease_ms = self.path(path).lease_ms.unwrap_or(DEFAULT_LEASE_MS);
        self.options.grace_ns.unwrap_or_else(|| nanoseconds(lease_ms).saturating_add(GRACE_BEYOND_LEASE_NS))
    }

    /// The fault whose window an operation overlaps, if faults explain redeliveries in this contract.
    pub(crate) fn excuse(&self, path: Name, span: &Span) -> Option<&Fault> {
        if self.options.contract != Contract::Narad || self.options.is_strict {
            return None;
        }
        let grace = self.grace(path);
        self.faults.iter().find(|fault| fault.call <= span.ret && span.call <= fault.ret.saturating_add(grace))
    }

    /// Whether a fault overlaps this interval. Always false in strict mode.
    pub(crate) fn has_fault_between(&self, from: u64, to: u64) -> bool {
        !self.options.is_strict && self.faults.iter().any(|fault| fault.call <= to && from <= fault.ret)
    }

    /// Whether every group was drained at the end.
    pub(crate) fn is_drained(&self) -> bool {
        self.end.as_ref().is_some_and(|end| end.is_drained)
    }

    /// Records a delivery id. Returns whether the group had already used it.
    pub(crate) fn add_delivery(&mut self, path: Name, id: u64) -> bool {
        !self.ids.entry(path).or_default().insert(id)
    }

    /// Whether a group has a delivery with this id.
    pub(crate) fn has_delivery(&self, path: Name, id: u64) -> bool {
        self.ids.get(&path).is_some_and(|ids| ids.contains(id))
    }

    /// Records a delivery of a keyed message that may have failed, no earlier than `since`.
    pub(crate) fn add_failed(&mut self, key: u64, msg: MsgId, delivery: &Delivery, since: u64) {
        let seq = delivery.position.map_or(0, |(_, seq)| seq);
        for deliver in same_deliver_as_known(key, delivery) {
            let known = self.failed.entry(deliver).or_insert_with(|| Vec::with_capacity(1));
            // Pushes share their call time, so a list can span a whole run. An entry adds nothing if two other
            // messages are no later in both sequence and time.
            let mut covering = known.iter().filter(|other| other.seq <= seq && other.since <= since);
            let first = covering.next().map(|other| other.msg);
            if !covering.any(|other| Some(other.msg) != first) {
                known.push(Failed { seq, msg, since });
            }
        }
    }

    /// The earliest time at which an earlier message of the key in the same `Deliver` can have failed. Without
    /// sequences, any other one counts.
    pub(crate) fn failure_before(&self, key: u64, msg: MsgId, delivery: &Delivery) -> Option<u64> {
        let lists = same_deliver_as_asked(key, delivery).into_iter().filter_map(|deliver| self.failed.get(&deliver));
        let is_earlier = |failed: &&Failed| match delivery.position {
            Some((_, seq)) => failed.seq < seq,
            None => failed.msg != msg,
        };
        lists.flatten().filter(is_earlier).map(|failed| failed.since).min()
    }

    /// A group's final counters, if the end record has them.
    pub(crate) fn end_counters(&self, path: Name) -> Option<&Counters> {
        let end = self.end.as_ref()?;
        end.balance.iter().find(|(name, _)| *name == path).map(|(_, counters)| counters)
    }
}

/// Hashes that identify a `Deliver`: client and commit index, or client and call time if either delivery has no index.
///
/// A delivery is stored under these hashes and looked up under those of [`same_deliver_as_asked`].
fn same_deliver_as_known(key: u64, delivery: &Delivery) -> [u64; 2] {
    let base = join(join(u64::from(delivery.path), key), u64::from(delivery.client));
    let by_call = join(base, delivery.span.call);
    match delivery.span.commit {
        Some(commit) => [join(join(base, commit), BY_INDEX), join(by_call, BY_CALL)],
        None => [join(by_call, BY_CALL), join(by_call, BY_CALL_WITHOUT_INDEX)],
    }
}

fn same_deliver_as_asked(key: u64, delivery: &Delivery) -> [u64; 2] {
    let [first, second] = same_deliver_as_known(key, delivery);
    match delivery.span.commit {
        Some(_) => {
            let base = join(join(u64::from(delivery.path), key), u64::from(delivery.client));
            [first, join(join(base, delivery.span.call), BY_CALL_WITHOUT_INDEX)]
        }
        None => [first, second],
    }
}

const BY_INDEX: u64 = 1;
const BY_CALL: u64 = 2;
const BY_CALL_WITHOUT_INDEX: u64 = 3;

/// Converts milliseconds to nanoseconds, saturating on overflow.
pub(crate) fn nanoseconds(milliseconds: u64) -> u64 {
    milliseconds.saturating_mul(1_000_000)
}

/// A broker's clock counts whole milliseconds, and the time that a restart adds is rounded again.
pub(crate) const ROUNDING_MS: u64 = 3;
/// Lease duration if neither the delivery nor the group has one. Used only for the default grace period.
const DEFAULT_LEASE_MS: u64 = 30_000;
/// The default grace period is one lease plus this, which covers a failover and a client's reconnect.
const GRACE_BEYOND_LEASE_NS: u64 = 20_000_000_000;

impl Timed for Scrape {
    fn span(&self) -> &Span {
        &self.span
    }
    fn location(&self) -> Location {
        self.at
    }
}
