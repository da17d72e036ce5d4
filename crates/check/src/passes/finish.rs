//! The final stage, after all input is read: checks the remaining messages, runs the second pass, then the per-path rules.

use hashbrown::{HashMap, HashSet};

use crate::finding::{Found, Sink};
use crate::model::operation::{MsgId, Name, Operation};
use crate::model::pair::Case;
use crate::passes::checker::{Checker, failed_deliveries, judge_message};
use crate::passes::keys::groups;
use crate::passes::second_pass::Seen;
use crate::rules::order::Member;
use crate::rules::superseded::Superseded;
use crate::rules::{Rule, balance, going_back, order, sequence};

/// Rereads the history and passes each record about a message to the callback.
pub(crate) type Again<'r, E> = dyn FnMut(&mut dyn FnMut(MsgId, &Operation)) -> Result<(), E> + 'r;

/// The result of all checks.
pub(crate) struct Finished {
    pub sink: Sink,
    /// Pairs published ok or delivered. `backlog` counts those that are neither finished nor accounted for.
    pub pairs: u64,
    pub backlog: u64,
}

impl Checker {
    /// Runs the remaining checks after all input is read. Calls `again` to reread the history only if needed.
    ///
    /// # Errors
    /// Any error from `again`.
    pub(crate) fn finish<E>(&mut self, again: &mut Again<'_, E>) -> Result<Finished, E> {
        self.context.is_complete = true;
        self.tell_keys();
        self.want_suspects();
        let seen = self.look(again)?;
        self.learn_failed(&seen);
        let reopened = std::mem::take(&mut self.reopened);
        let came_again: HashSet<MsgId> = reopened.keys().copied().collect();
        self.books.forget(&came_again);
        self.judge_rest(&seen, &reopened);
        self.judge_shared(&seen);
        self.judge_keys(&seen);
        let mut sink = std::mem::take(&mut self.sink);
        self.priorities.judge(&self.context, &mut sink);
        self.key_leases.judge(&self.context, &mut sink);
        self.judge_superseded(again, &mut sink)?;
        for (_, epochs) in self.logs.values() {
            epochs.judge(&mut sink);
        }
        self.transactions.judge(&self.context, &self.books, &mut sink);
        going_back::judge_counters(&self.context, &mut sink);
        balance::judge(&self.context, &self.books, &mut sink);
        let (pairs, backlog) = self.close_books(&mut sink);
        keep_smallest(&mut sink);
        Ok(Finished { sink, pairs, backlog })
    }

    /// Adds every remaining message to the key pre-filter.
    fn tell_keys(&mut self) {
        let mut kept: Vec<_> = self.open.values_mut().filter(|message| !message.is_in_keys).collect();
        kept.sort_by_key(|message| message.operations.first().map(crate::model::span::Timed::location));
        for message in kept {
            message.is_in_keys = true;
            self.keys.add(&Case::new(&self.context, message.msg, &message.operations));
        }
        self.keys.finish();
    }

    fn want_suspects(&mut self) {
        self.wanted.groups.extend(self.keys.suspects.iter().copied());
        self.wanted.places.extend(self.sequences.suspects.iter().map(|(place, _, _)| *place));
        self.wanted.ids.extend(self.id_suspects.iter().map(|(id, _)| *id));
    }

    /// Collects the wanted records, and repeats while they show that more are needed.
    fn look<E>(&mut self, again: &mut Again<'_, E>) -> Result<Seen, E> {
        if self.wanted.is_empty() {
            return Ok(Seen::default());
        }
        loop {
            let seen = self.look_once(again)?;
            let mut is_enough = seen.more.is_empty();
            self.wanted.msgs.extend(&seen.more);
            for msg in self.reopened.keys() {
                let Some(operations) = seen.messages.get(msg) else { continue };
                for (group, _) in groups(&Case::new(&self.context, *msg, operations)) {
                    if self.wanted.groups.insert(group) {
                        self.keys.suspect(group);
                        is_enough = false;
                    }
                }
            }
            if is_enough {
                return Ok(seen);
            }
        }
    }

    fn look_once<E>(&self, again: &mut Again<'_, E>) -> Result<Seen, E> {
        let mut seen = Seen::default();
        self.reread(again, &mut |msg, operation| seen.take(&self.wanted, &self.context, msg, operation))?;
        if self.has_forgotten {
            seen.sort();
        }
        Ok(seen)
    }

    /// Passes every record about a message to `take`, from memory if none was evicted.
    fn reread<E>(&self, again: &mut Again<'_, E>, take: &mut dyn FnMut(MsgId, &Operation)) -> Result<(), E> {
        if self.has_forgotten {
            return again(take);
        }
        for message in self.open.values() {
            message.operations.iter().for_each(|operation| take(message.msg, operation));
        }
        Ok(())
    }

    fn judge_superseded<E>(&self, again: &mut Again<'_, E>, sink: &mut Sink) -> Result<(), E> {
        let mut superseded = Superseded::among(&self.open, &self.context);
        if !superseded.is_empty() {
            self.reread(again, &mut |msg, operation| superseded.take(&self.context, msg, operation))?;
            superseded.judge(sink);
        }
        Ok(())
    }

    fn learn_failed(&mut self, seen: &Seen) {
        let mut failed = Vec::new();
        for message in self.open.values() {
            let deliveries = failed_deliveries(&Case::new(&self.context, message.msg, &message.operations));
            failed.extend(deliveries.into_iter().map(|delivery| (message.msg, delivery)));
        }
        for msg in self.reopened.keys() {
            if let Some(operations) = seen.messages.get(msg) {
                let deliveries = failed_deliveries(&Case::new(&self.context, *msg, operations));
                failed.extend(deliveries.into_iter().map(|delivery| (*msg, delivery)));
            }
        }
        failed.iter().for_each(|(msg, (key, delivery, since))| self.context.add_failed(*key, *msg, delivery, *since));
    }

    fn judge_rest(&mut self, seen: &Seen, reopened: &HashMap<MsgId, usize>) {
        for (msg, since) in reopened {
            // Subtract the counts from before the message was reopened, because it is checked again below.
            let operations = seen.messages.get(msg).map_or(&[][..], Vec::as_slice);
            let before = &operations[..operations.len().saturating_sub(*since)];
            self.sink.take_back(&judge_message(&Case::new(&self.context, *msg, before)));
        }
        let again = reopened.keys().filter_map(|msg| Some((*msg, seen.messages.get(msg)?.as_slice())));
        let open = self.open.values().map(|message| (message.msg, message.operations.as_slice()));
        let mut rest: Vec<(MsgId, &[Operation])> = open.chain(again).collect();
        rest.sort_by_key(|(_, operations)| operations.first().map(crate::model::span::Timed::location));
        for (msg, operations) in rest {
            let case = Case::new(&self.context, msg, operations);
            self.sink.absorb(judge_message(&case));
            self.priorities.add(&case);
            self.key_leases.add(&case);
            self.books.add(&case);
            self.transactions.add(&case);
        }
    }

    /// Reports two messages that share a position or a delivery id.
    fn judge_shared(&mut self, seen: &Seen) {
        let mut places: Vec<_> = seen.places.iter().collect();
        places.sort_by_key(|(place, _)| **place);
        for (place, messages) in places {
            let Some(first) = messages.first() else { continue };
            let mut told: HashSet<MsgId> = HashSet::new();
            told.insert(first.0);
            for later in messages {
                if told.insert(later.0) {
                    self.sink.found(sequence::shared(*place, *first, *later));
                }
            }
        }
        let mut ids: Vec<_> = seen.ids.iter().collect();
        ids.sort_by_key(|(id, _)| **id);
        for ((path, id), deliveries) in ids {
            let Some(first) = deliveries.first() else { continue };
            let mut told: HashSet<MsgId> = HashSet::new();
            told.insert(first.0);
            for later in deliveries {
                if told.insert(later.0) {
                    let text = format!("Two messages were delivered to the same group with delivery_id {id}.");
                    let found = Found::new(Rule::DeliveryId, text).of(later.0).on(*path);
                    let mut found = found.by([first.1.at, later.1.at]);
                    found.other = Some(first.0);
                    self.sink.found(found);
                }
            }
        }
    }

    fn judge_keys(&mut self, seen: &Seen) {
        let mut cases: Vec<Case<'_>> =
            seen.messages.iter().map(|(msg, operations)| Case::new(&self.context, *msg, operations)).collect();
        cases.sort_by_key(|case| case.publishes.first().map(|publish| publish.at));
        let mut members: std::collections::BTreeMap<(Name, u64), Vec<Member<'_, '_>>> = Default::default();
        for case in &cases {
            for (group, pair) in groups(case).filter(|(group, _)| self.keys.suspects.contains(group)) {
                members.entry((pair.path, group)).or_default().push(Member::new(case, pair));
            }
        }
        for ((path, _), members) in members {
            order::judge(path, members, &mut self.sink);
        }
        self.sink.judged_many(Rule::Order, self.keys.judged);
    }

    /// Checks that each group's counters cover its unfinished pairs. Uncovered pairs become findings or backlog.
    fn close_books(&mut self, sink: &mut Sink) -> (u64, u64) {
        let (mut pairs, mut backlog) = (0, 0);
        let is_drained = self.context.is_drained();
        for (path, mut book) in std::mem::take(&mut self.books.paths) {
            book.copies.judge_order(path, sink);
            book.add_gaps(self.context.path(path));
            pairs += book.pairs;
            let count = if is_drained { Sink::judged_many } else { Sink::not_judged_many };
            count(sink, Rule::Loss, book.pairs);
            let covered = book.covered(&self.context, path);
            let open = book.open.len() as u64;
            if covered >= open {
                continue;
            }
            let mut left = 0;
            for one in book.open {
                match one.found {
                    Some(found) => sink.found(*found),
                    None => left += u64::from(!sink.named.contains(&one.msg) && !sink.searched.contains(&one.msg)),
                }
            }
            backlog += left.min(open - covered);
        }
        (pairs, backlog)
    }
}

/// Keeps only the smallest `no-linearization` finding among the messages that no other rule names.
fn keep_smallest(sink: &mut Sink) {
    let (searched, mut others): (Vec<Found>, Vec<Found>) =
        std::mem::take(&mut sink.findings).into_iter().partition(|found| found.rule == Rule::NoLinearization);
    let unnamed = sink.searched.difference(&sink.named).count() as u64;
    sink.set_found(Rule::NoLinearization, unnamed);
    let shown = searched.into_iter().filter(|found| found.msg.is_none_or(|msg| !sink.named.contains(&msg)));
    others.extend(shown.min_by_key(|found| (found.records.len(), found.records.first().copied())));
    sink.findings = others;
}
