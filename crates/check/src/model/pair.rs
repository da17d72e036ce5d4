//! A (message, path) pair with all its operations: the unit that the rules check.

use crate::model::context::{Context, Field, PathInfo};
use crate::model::link::Stored;
use crate::model::operation::{
    Cause, Delivery, MsgId, Name, Operate, OperateKind, Operation, Outcome, Position, Publish, Settle, SettleKind,
    is_brought_back,
};
use crate::model::span::Span;
use crate::options::Contract;

/// One message with all its records.
#[derive(Debug)]
pub(crate) struct Case<'a> {
    pub context: &'a Context,
    pub msg: MsgId,
    /// The key from the first delivery that has one, or else from the first publish.
    pub key: Option<u64>,
    pub publishes: Vec<&'a Publish>,
    pub pairs: Vec<Pair<'a>>,
    /// Whether it was published several times without one producer identity.
    pub is_ambiguous: bool,
}

/// One message in one group.
#[derive(Debug)]
pub(crate) struct Pair<'a> {
    pub context: &'a Context,
    pub msg: MsgId,
    pub key: Option<u64>,
    pub path: Name,
    pub info: &'a PathInfo,
    /// In arrival order. A delivery that was resent on resume appears once.
    pub deliveries: Vec<&'a Delivery>,
    /// In response order.
    pub settles: Vec<&'a Settle>,
    /// Whether its deliveries are certainly of one stored message.
    pub is_one: bool,
}

impl<'a> Case<'a> {
    /// Groups a message's operations into pairs. `operations` must be in response order.
    pub(crate) fn new(context: &'a Context, msg: MsgId, operations: &'a [Operation]) -> Self {
        let mut publishes = Vec::new();
        for operation in operations {
            if let Operation::Publish(publish) = operation {
                publishes.push(publish);
            }
        }
        let is_ambiguous = is_ambiguous(&publishes);
        let mut case = Self { context, msg, key: key_of(operations), publishes, pairs: Vec::new(), is_ambiguous };
        for operation in operations {
            if let Operation::Delivery(delivery) = operation {
                case.add_delivery(delivery);
            }
        }
        for operation in operations {
            if let Operation::Settle(settle) = operation {
                case.add_settle(settle);
            }
        }
        case
    }

    /// The confirmed publishes.
    pub(crate) fn ok_publishes(&self) -> impl Iterator<Item = &'a Publish> {
        self.publishes.iter().copied().filter(|publish| publish.outcome == Outcome::Ok)
    }

    /// When it was stored; `None` if every publish was rejected.
    pub(crate) fn stored(&self) -> Option<Stored> {
        Stored::of(&self.publishes, self.is_ambiguous)
    }

    /// Whether the message can reach a group only as a link's copy.
    pub(crate) fn is_copy_in(&self, info: &PathInfo) -> bool {
        !info.sources.is_empty() && self.publishes.iter().all(|publish| Some(publish.topic) != info.topic)
    }

    fn add_delivery(&mut self, delivery: &'a Delivery) {
        // A message has one dead letter per failure: in several groups, or again after a redrive.
        let is_letter = delivery.origin.is_some() || self.context.path(delivery.path).is_dead_letters;
        let may_be_several = self.is_ambiguous || is_letter;
        let found = self
            .pairs
            .iter_mut()
            .find(|pair| pair.path == delivery.path && (!may_be_several || pair.position() == delivery.position));
        let pair = match found {
            Some(pair) => pair,
            None => {
                let is_one = !may_be_several || delivery.position.is_some();
                self.push_pair(delivery.path, is_one)
            }
        };
        let is_sent_again = delivery.id.is_some() && pair.deliveries.iter().any(|known| is_same(known, delivery));
        if !is_sent_again {
            pair.deliveries.push(delivery);
        }
        // A message may be dead-lettered in a group without any delivery having arrived there.
        if let Some(origin) = delivery.origin
            && !self.pairs.iter().any(|pair| pair.path == origin)
        {
            self.push_pair(origin, !self.is_ambiguous);
        }
    }

    /// Adds a settle to the pair that has its delivery or, without an id, to every pair of its group.
    fn add_settle(&mut self, settle: &'a Settle) {
        let mut on_path = self.pairs.iter().filter(|pair| pair.path == settle.path);
        if on_path.next().is_none() {
            self.push_pair(settle.path, !self.is_ambiguous);
        }
        let holder = settle
            .delivery_id
            .and_then(|id| self.pairs.iter().position(|pair| pair.path == settle.path && pair.find(id).is_some()));
        match holder {
            Some(index) => self.pairs[index].settles.push(settle),
            None => {
                let several = self.pairs.iter().filter(|pair| pair.path == settle.path).count() > 1;
                for pair in self.pairs.iter_mut().filter(|pair| pair.path == settle.path) {
                    pair.settles.push(settle);
                    pair.is_one &= !several;
                }
            }
        }
    }

    fn push_pair(&mut self, path: Name, is_one: bool) -> &mut Pair<'a> {
        let info = self.context.path(path);
        let (context, msg, key) = (self.context, self.msg, self.key);
        self.pairs.push(Pair { context, msg, key, path, info, deliveries: Vec::new(), settles: Vec::new(), is_one });
        self.pairs.last_mut().expect("a pair was just pushed")
    }
}

impl<'a> Pair<'a> {
    /// The message's position according to the first delivery.
    pub(crate) fn position(&self) -> Option<Position> {
        self.deliveries.first().and_then(|delivery| delivery.position)
    }

    /// The delivery with this id.
    pub(crate) fn find(&self, id: u64) -> Option<&'a Delivery> {
        self.deliveries.iter().copied().find(|delivery| delivery.id == Some(id))
    }

    /// The recorded delivery that `delivery` names as `prev`.
    pub(crate) fn previous(&self, delivery: &Delivery) -> Option<&'a Delivery> {
        delivery.prev.and_then(|prev| self.find(prev)).filter(|prev| prev.at != delivery.at)
    }

    /// The latest recorded delivery that is certainly before `delivery` and is certainly not a resend of it.
    pub(crate) fn latest_before(&self, delivery: &Delivery) -> Option<&'a Delivery> {
        let before = self
            .deliveries
            .iter()
            .copied()
            .filter(|known| known.span.certainly_before(&delivery.span) && !self.may_be_one(known, delivery));
        before.max_by_key(|known| (known.id, known.span.ret))
    }

    /// The predecessor of `delivery`: the one it names as `prev`, or else the latest before it.
    pub(crate) fn followed(&self, delivery: &Delivery) -> Option<&'a Delivery> {
        match delivery.prev {
            Some(_) => self.previous(delivery),
            None => self.latest_before(delivery),
        }
    }

    /// Whether another identical settle, whose response may have been lost, may have taken effect before `before`.
    pub(crate) fn may_have_been_said(&self, settle: &Settle, before: &Span) -> bool {
        let is_same = |said: &Settle| said.kind == settle.kind && said.delivery_id == settle.delivery_id;
        self.settles
            .iter()
            .any(|said| said.at != settle.at && is_same(said) && said.may_hold() && said.span.may_precede(before))
    }

    /// The settles that name a delivery. One without an id names every delivery called before it was answered.
    pub(crate) fn settles_of<'b>(&'b self, delivery: &'b Delivery) -> impl Iterator<Item = &'a Settle> + 'b {
        self.settles.iter().copied().filter(move |settle| names(settle, delivery))
    }

    /// Whether a settle certainly names a delivery: by its id, or because it can name no other of the pair.
    pub(crate) fn certainly_names(&self, settle: &Settle, delivery: &Delivery) -> bool {
        if let (Some(named), Some(id)) = (settle.delivery_id, delivery.id) {
            return named == id;
        }
        names(settle, delivery)
            && self.deliveries.iter().all(|other| {
                let had_ended = other.span.certainly_before(&delivery.span) && delivery.span.ret < settle.span.call;
                other.at == delivery.at || had_ended || !names(settle, other)
            })
    }

    /// Whether two records may be one delivery, resent to the same client on resume. Ids decide; without them, all recorded
    /// fields must agree. Narad has no sessions to resume.
    pub(crate) fn may_be_one(&self, one: &Delivery, two: &Delivery) -> bool {
        fn agree<T: PartialEq>(one: Option<T>, two: Option<T>) -> bool {
            one.is_none() || two.is_none() || one == two
        }
        (one.id.is_none() || two.id.is_none())
            && one.client == two.client
            && agree(one.attempt, two.attempt)
            && agree(one.cause, two.cause)
            && agree(one.prev, two.prev)
            && agree(one.span.commit, two.span.commit)
            && self.context.options.contract != Contract::Narad
    }

    /// Whether a delivery that was granted but never arrived may lie between this one and its recorded predecessor.
    pub(crate) fn may_follow_unseen(&self, delivery: &Delivery) -> bool {
        match delivery.prev {
            Some(prev) => self.find(prev).is_none(),
            None => delivery.cause != Some(Cause::First) && !self.info.gives(Field::Prev),
        }
    }

    /// Whether this delivery may result from a redrive or replay: its cause says so, it follows a delivery that never
    /// arrived, or the broker reports no causes.
    pub(crate) fn may_be_brought_back(&self, delivery: &Delivery) -> bool {
        is_brought_back(delivery.cause)
            || (self.hides_return(delivery) && self.has_return(|operate| operate.may_precede(&delivery.span)))
    }

    /// Whether a delivery may result from an admin operation without reporting that cause.
    pub(crate) fn hides_return(&self, delivery: &Delivery) -> bool {
        let is_silent = delivery.cause.is_none() && !self.info.gives(Field::Cause);
        is_silent || self.may_follow_unseen(delivery)
    }

    /// Whether an operator may have redriven or replayed the pair at a time that satisfies `is_then`.
    pub(crate) fn has_return(&self, is_then: impl Fn(&Span) -> bool) -> bool {
        self.returns().any(|operate| is_then(&operate.span))
    }

    /// The redrives and replays that may concern the pair.
    pub(crate) fn returns(&self) -> impl Iterator<Item = &'a Operate> {
        let kinds = [OperateKind::Redrive, OperateKind::Replay];
        kinds.into_iter().flat_map(|kind| self.context.operates(kind, self.path, self.msg))
    }

    /// Whether an ack or a dead-letter nack, ok or unknown, finished the pair.
    pub(crate) fn is_finished(&self) -> bool {
        self.settles.iter().any(|settle| settle.may_ack() || settle.may_kill())
    }

    /// The number of deliveries caused by a redrive or replay.
    pub(crate) fn brought_back(&self) -> usize {
        self.deliveries.iter().filter(|delivery| is_brought_back(delivery.cause)).count()
    }
}

/// Whether a settle names a delivery.
pub(crate) fn names(settle: &Settle, delivery: &Delivery) -> bool {
    match (settle.delivery_id, delivery.id) {
        (Some(named), Some(id)) => named == id,
        _ => delivery.span.call < settle.span.ret,
    }
}

/// Whether a settle ends a lease: everything but an extend.
pub(crate) fn is_end(settle: &Settle) -> bool {
    !matches!(settle.kind, SettleKind::Extend(_))
}

fn key_of(operations: &[Operation]) -> Option<u64> {
    let mut published = None;
    for operation in operations {
        match operation {
            Operation::Delivery(delivery) if delivery.key.is_some() => return delivery.key,
            Operation::Publish(publish) => published = published.or(publish.key),
            Operation::Delivery(_) | Operation::Settle(_) => {}
        }
    }
    published
}

/// Whether two records are one delivery, resent to the same client.
fn is_same(known: &Delivery, delivery: &Delivery) -> bool {
    let fields = |one: &Delivery| (one.id, one.client, one.attempt, one.prev, one.hash, one.position);
    fields(known) == fields(delivery)
}

/// Whether a correct broker may store the message more than once.
fn is_ambiguous(publishes: &[&Publish]) -> bool {
    let mut taken = publishes.iter().filter(|publish| publish.outcome != Outcome::Refused);
    let Some(first) = taken.next() else { return false };
    taken.any(|publish| first.identity.is_none() || publish.identity != first.identity)
}
