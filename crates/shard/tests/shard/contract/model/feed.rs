//! Model of `Feed`. Each message has its own due time. The shard may copy it from then on, and must an interval later.

use super::links::{Link, LinkRow};
use super::{Message, Model, Seen, Verdict, allowed};
use mortarmq_delivery::MessageMeta;
use mortarmq_shard::link_event::LinkEventKind;
use mortarmq_shard::record::RECORD_OVERHEAD_BYTES;
use mortarmq_shard::{Effect, Feed, Outcome, PlacedCopy, Refusal, Setting};
use mortarmq_types::{GroupId, TopicIncarnation};

/// The most messages that one command copies.
const COPIES_MAX: u32 = 1024;

/// Whether something is the case, where the contract leaves the shard a choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Answer {
    No,
    Perhaps,
    Yes,
}

impl Answer {
    const fn of(is_possible: bool, is_certain: bool) -> Self {
        match (is_possible, is_certain) {
            (false, _) => Self::No,
            (true, false) => Self::Perhaps,
            (true, true) => Self::Yes,
        }
    }

    pub(crate) fn allows(self, found: bool) -> bool {
        self != if found { Self::No } else { Self::Yes }
    }
}

impl Model {
    /// Visits the partitions round-robin. Checks each copy, and that the shard had a reason to stop where it did.
    pub(super) fn feed(&mut self, feed: &Feed, seen: &Seen<'_>) -> Verdict {
        let Some(&Link { parent, child, turn, .. }) = self.links.get(&feed.link) else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownLink));
        };
        let &Outcome::Fed { copied, is_blocked } = seen.outcome else { return Err("expected a count".to_owned()) };
        // Each copy needs an index entry and perhaps a place in the schedule.
        let is_short = self.may_evict_for(2 * u64::from(copied) + 1);
        let runs = seen.effects.iter().filter_map(|it| if let Effect::Feed(run) = it { Some(run) } else { None });
        let (mut runs, partitions) = (runs.peekable(), self.topics[&parent].partitions.len());
        let (most, mut count, mut blocked) = (feed.max_messages.min(COPIES_MAX), 0, Answer::No);
        let order = (turn..turn + partitions).map(|number| number % partitions);
        for number in order.filter(|number| feed.range.as_ref().is_none_or(|it| it.partition.index() == *number)) {
            if let Some(run) = runs.next_if(|run| run.from.partition.index() == number) {
                let found = (run.from.topic, Some(run.from.seq.get()), run.child);
                let expected = (parent, self.links[&feed.link].next(number), child);
                allowed!(found == expected && !run.copies.is_empty(), "P4: copied {run:?}, expected {expected:?}");
                for copy in &run.copies {
                    self.copy(feed.link, number, copy)?;
                    count += 1;
                }
                self.links.get_mut(&feed.link).expect("looked up above").turn = (number + 1) % partitions;
                self.forget_passed_facts(parent, number);
            }
            if count < most {
                blocked = blocked.max(self.check_stop(feed, number, is_short)?);
            }
        }
        allowed!(runs.peek().is_none(), "copied out of turn: {:?}", runs.peek());
        allowed!(count == copied && count <= most, "{count} copies");
        allowed!(blocked.allows(is_blocked), "blocked: {blocked:?}");
        if count == most && !self.links[&feed.link].waiting.is_empty() {
            self.reach("feed that stops at max_messages");
        }
        if is_blocked {
            self.reach(if is_short { "feed blocked near the entry limit" } else { "feed blocked by a full schedule" });
        }
        Ok(())
    }

    /// Checks the copy of a partition's next waiting message, and stores it.
    fn copy(&mut self, id: GroupId, number: usize, copy: &PlacedCopy) -> Verdict {
        let link = &self.links[&id];
        let (parent, child) = (link.parent, link.child);
        let seq = link.next(number).ok_or("P4: a copy of nothing")?;
        let original = self.topics[&parent].partitions[number].get(seq);
        allowed!(self.is_due(link, original) != Answer::No, "message {seq} is copied early: {original:?}");
        let fact = MessageMeta { key_hash: original.key, size_bytes: original.size, expires_at_ms: original.expiry };
        allowed!(copy.fact == fact, "{copy:?} is no copy of {original:?}");
        let (fixed, target) = (self.fixed_place(link, number, original), copy.partition.index());
        allowed!(self.places(link, fixed).contains(&target), "P8: {original:?} is placed in {target}");
        let due = if original.due > self.time { original.due } else { 0 };
        allowed!(due == 0 || self.is_full(child, target) != Answer::Yes, "rule 9: {copy:?} enters a full schedule");
        let cases = [
            (link.delay_ms > 0, "copy by a delay link"),
            (seq < self.topics[&parent].partitions[number].known_from, "copy with an index range"),
            (link.delay_ms == 0 && original.stored_at == self.time, "copy at the time of its publish"),
            (due != 0, "copy that enters the schedule"),
            (original.expiry != 0, "copy with a TTL"),
            (fixed.is_none(), "copy placed round-robin"),
        ];
        cases.into_iter().filter(|(is_met, _)| *is_met).for_each(|(_, what)| self.reach(what));
        if fixed.is_none() {
            self.topics.get_mut(&child).expect("it is linked").last_turn = Some(target as u64);
        }
        let bytes = u64::from(original.size) + RECORD_OVERHEAD_BYTES as u64;
        let stored = self.store(
            child,
            copy.partition,
            Message { due, stored_at: self.time, ages_from: due.max(self.time), bytes, ..original },
        );
        allowed!(copy.seq.get() == stored, "P10: {copy:?}, expected sequence {stored}");
        let link = self.links.get_mut(&id).expect("looked up above");
        link.waiting.remove(&(number, seq));
        link.copied += 1;
        let row = |kind: LinkEventKind, (topic, message), (other, counterpart)| LinkRow {
            topic,
            message,
            kind: kind as u8,
            other,
            counterpart: Some(counterpart),
        };
        let (from, to) = ((parent, (number, seq)), (child, (target, stored)));
        self.link_rows.extend([row(LinkEventKind::CopiedTo, from, to), row(LinkEventKind::CopiedFrom, to, from)]);
        Ok(())
    }

    /// Checks that a partition's next message may stay uncopied. Returns whether the child's schedule is the reason.
    fn check_stop(&mut self, feed: &Feed, number: usize, is_short: bool) -> Verdict<Answer> {
        let link = &self.links[&feed.link];
        let Some(seq) = link.next(number) else { return Ok(Answer::No) };
        let messages = &self.topics[&link.parent].partitions[number];
        let message = messages.get(seq);
        let is_brought = feed
            .range
            .as_ref()
            .is_some_and(|it| (it.first.get()..it.first.get() + it.facts.len() as u64).contains(&seq));
        let is_cached = seq >= messages.known_from;
        let known = Answer::of(is_brought || is_cached, is_brought || !is_short);
        let due = self.is_due(link, message);
        let places = self.places(link, self.fixed_place(link, number, message));
        let full = || places.iter().map(|place| self.is_full(link.child, *place));
        let may_be_full = is_short || full().any(|it| it != Answer::No);
        let blocked = Answer::of(message.due > self.time && may_be_full, full().all(|it| it == Answer::Yes));
        let ready = due.min(known);
        allowed!(
            ready != Answer::Yes || blocked != Answer::No,
            "P4: message {seq} of partition {number} is not copied"
        );
        match (due, known) {
            (Answer::No, _) => self.reach("feed before the delay is over"),
            (Answer::Perhaps, Answer::Yes) => self.reach("copy that is late by less than an interval"),
            (Answer::Yes, Answer::No) => self.reach("feed without the index entry"),
            _ => {}
        }
        Ok(if ready == Answer::Yes { ready } else { ready.min(blocked) })
    }

    /// Whether a link has a message to copy.
    pub(crate) fn has_due(&self, link: &Link) -> Answer {
        let message = |(number, seq): &(usize, u64)| self.topics[&link.parent].partitions[*number].get(*seq);
        link.waiting.iter().map(|it| self.is_due(link, message(it))).max().unwrap_or(Answer::No)
    }

    fn is_due(&self, link: &Link, message: Message) -> Answer {
        // A shard at its entry limit uses longer intervals.
        let intervals = if self.bound.is_some() { 16 } else { 16_384 };
        let late_ms = if link.delay_ms == 0 { 0 } else { (link.delay_ms / intervals).max(10) };
        let due = message.stored_at + link.delay_ms;
        Answer::of(self.time >= due, self.time >= due + late_ms)
    }

    /// The child's partition for a message: by its priority or key, else that of the original if the counts are equal.
    fn fixed_place(&self, link: &Link, number: usize, message: Message) -> Option<usize> {
        if let Some(priority) = self.copied_priority(link.parent, number, link.child) {
            return Some(priority);
        }

        let count = |topic| self.topics[&topic].settings.get(Setting::Partitions);
        if message.key.is_some() {
            return usize::try_from((message.key.get() & 0xFFFF_FFFF) % count(link.child)).ok();
        }
        (count(link.parent) == count(link.child)).then_some(number)
    }

    /// The partitions that may get the next copy. Round-robin can begin anywhere.
    fn places(&self, link: &Link, fixed: Option<usize>) -> Vec<usize> {
        let child = &self.topics[&link.child];
        let next = child.last_turn.map(|last| usize::try_from(last + 1).expect("small") % child.partitions.len());
        fixed.or(next).map_or_else(|| (0..child.partitions.len()).collect(), |place| vec![place])
    }

    /// A schedule holds at least the messages that are not due yet, and at most all that were ever delayed.
    fn is_full(&self, topic: TopicIncarnation, number: usize) -> Answer {
        let messages = &self.topics[&topic].partitions[number];
        let after = |time| (messages.kept_from..=messages.last()).filter(|seq| messages.get(*seq).due > time).count();
        let is_full = |time| after(time) as u64 >= self.defaults().max_delayed_per_partition;
        Answer::of(is_full(0), is_full(self.time))
    }
}
