//! Per-path counts of pairs: acked (and when), dead-lettered and unfinished.
//!
//! A per-message rule cannot tell whether a path's counters account for a message that was not seen again. That is decided
//! here, after the whole history has been read.

use std::collections::BTreeMap;
use std::ops::Range;

use hashbrown::{HashMap, HashSet};

use crate::finding::Found;
use crate::model::context::{Context, PathInfo};
use crate::model::operation::{MsgId, Name, OperateKind, Settle, is_brought_back};
use crate::model::pair::{Case, Pair};
use crate::model::span::{NEVER, Span};
use crate::passes::copies::{Copies, Original};
use crate::rules::dead_letter::{DeadLetter, exhausted, is_certainly_of, is_of, letters, places};
use crate::rules::{Rule, loss};

/// The pair counts of all groups.
#[derive(Debug, Default)]
pub(crate) struct PairCounts {
    /// Indexed by group.
    pub paths: BTreeMap<Name, PathCounts>,
}

/// The pair counts of one group.
#[derive(Debug, Default)]
pub(crate) struct PathCounts {
    /// Pairs published ok or delivered.
    pub pairs: u64,
    /// Ack times of the pairs that may have been acked.
    pub acks: Acks,
    /// Dead letters seen, and pairs certainly dead-lettered. After an unanswered dead-letter nack, a pair may still be acked.
    dead: u64,
    /// Each message's share of `dead`. A message is counted again for each stored copy, and when a late record reopens it.
    dead_by_message: HashMap<MsgId, u64>,
    /// Unfinished pairs.
    pub open: Vec<Open>,
    pub copies: Copies,
    /// Undelivered messages of the parent that a link need not have copied, unless a later copy proves that it did.
    unproven: Vec<(Original, Open)>,
}

/// A group's acks. There are many, so they are stored in chunks to avoid copying on growth.
#[derive(Debug, Default)]
pub(crate) struct Acks {
    pieces: Vec<Vec<Acked>>,
}

impl Acks {
    /// Iterates over all acks.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Acked> {
        self.pieces.iter().flatten()
    }

    /// Removes the acks of these messages.
    fn forget(&mut self, msgs: &HashSet<MsgId>) {
        self.pieces.iter_mut().for_each(|piece| piece.retain(|acked| !msgs.contains(&acked.msg)));
    }

    /// Returns the chunk that will hold all acks of the next pair.
    fn room(&mut self) -> &mut Vec<Acked> {
        if self.pieces.last().is_none_or(|last| last.len() >= PIECE) {
            // Most groups have few acks, but one that filled a chunk is likely to fill another.
            let room = if self.pieces.is_empty() { 0 } else { PIECE };
            self.pieces.push(Vec::with_capacity(room));
        }
        self.pieces.last_mut().expect("a chunk was just pushed")
    }
}

/// Acks per chunk, which makes a chunk a few megabytes.
const PIECE: usize = 65_536;

/// The ack times of a pair, [`NEVER`] where there is no such ack.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Acked {
    pub msg: MsgId,
    /// The earliest call time of a confirmed ack.
    pub ok_call: u64,
    pub ok_ret: u64,
    pub ok_commit: u64,
    /// Whether the pair was acked before and then redriven or replayed.
    pub is_again: bool,
    /// Whether an ack of the message was confirmed. It may have found the message dead-lettered or dropped.
    pub may_be_void: bool,
    /// Call time of the first ack with an unknown outcome.
    pub open_call: u64,
}

impl Acked {
    fn new(msg: MsgId, is_again: bool) -> Self {
        Self { msg, is_again, may_be_void: false, ok_call: NEVER, ok_ret: NEVER, ok_commit: NEVER, open_call: NEVER }
    }

    fn take(&mut self, settle: &Settle) {
        if !settle.is_ok_ack() {
            self.open_call = self.open_call.min(settle.span.call);
            return;
        }
        self.may_be_void |= settle.is_message_ack();
        // Of several confirmed acks, any may be the one that took effect, and it did so before the first response.
        let commit = settle.span.commit.unwrap_or(NEVER);
        let is_first = self.ok_ret == NEVER;
        let is_known = commit != NEVER && (is_first || self.ok_commit != NEVER);
        self.ok_commit = if is_known { self.ok_commit.min(commit) } else { NEVER };
        self.ok_call = self.ok_call.min(settle.span.call);
        self.ok_ret = self.ok_ret.min(settle.span.ret);
    }

    /// The span of the confirmed ack, if any.
    pub(crate) fn ok(&self) -> Option<Span> {
        let commit = Some(self.ok_commit).filter(|commit| *commit != NEVER);
        (self.ok_ret != NEVER).then_some(Span { call: self.ok_call, ret: self.ok_ret, commit })
    }
}

/// An unfinished pair.
#[derive(Debug)]
pub(crate) struct Open {
    pub msg: MsgId,
    /// The finding to report if the group's counters do not cover the pair. With `None`, the pair is backlog.
    pub found: Option<Box<Found>>,
}

impl PairCounts {
    /// Counts the pairs of a message.
    pub(crate) fn add(&mut self, case: &Case<'_>) {
        let letters: Vec<DeadLetter<'_>> = letters(case).collect();
        for pair in &case.pairs {
            self.add_pair(case, pair, &letters);
        }
        let Some(publish) = case.ok_publishes().next() else { return };
        for path in case.context.paths_of(publish.topic) {
            if !case.pairs.iter().any(|pair| pair.path == path) {
                self.add_unseen(case, path, &letters);
            }
        }
    }

    /// Removes the counts of messages that will be checked again.
    pub(crate) fn forget(&mut self, msgs: &HashSet<MsgId>) {
        for book in self.paths.values_mut() {
            // Until all input is read, only messages whose pairs are all acked are counted.
            let is_pair = |acked: &&Acked| !acked.is_again && msgs.contains(&acked.msg);
            book.pairs -= book.acks.iter().filter(is_pair).count() as u64;
            book.acks.forget(msgs);
        }
    }

    fn add_pair(&mut self, case: &Case<'_>, pair: &Pair<'_>, letters: &[DeadLetter<'_>]) {
        let book = self.paths.entry(pair.path).or_default();
        let is_published = case.ok_publishes().any(|publish| pair.info.owes(publish.topic) == Some(true));
        if pair.deliveries.is_empty() && pair.settles.is_empty() && !is_published {
            return;
        }
        book.pairs += 1;
        book.add_acks(case, pair);
        book.copies.add(case, pair);
        let mine: Vec<&DeadLetter<'_>> = letters.iter().filter(|letter| is_of(case, letter, pair.path)).collect();
        let is_dead = !mine.is_empty();
        book.set_dead(case.msg, times_dead(case, pair, mine));
        if !pair.is_finished() && !is_dead && !is_taken_back(case, pair) && !loss::is_canceled(case, pair.path) {
            let found = match exhausted(pair) {
                Some(last) if can_tell(pair.context, pair.path, pair.info) => {
                    let text =
                        "The last attempt ended, but the message was neither dead-lettered nor counted as dropped.";
                    let found = Found::new(Rule::DeadLetter, text.to_owned()).of(pair.msg).on(pair.path);
                    let settles = pair.settles_of(last).map(|settle| settle.at);
                    Some(Box::new(found.by([last.at]).by(settles)))
                }
                _ if pair.deliveries.is_empty() => loss::candidate(case, pair.path).map(Box::new),
                _ => None,
            };
            book.open.push(Open { msg: pair.msg, found });
        }
    }

    fn add_unseen(&mut self, case: &Case<'_>, path: Name, letters: &[DeadLetter<'_>]) {
        let (book, info) = (self.paths.entry(path).or_default(), case.context.path(path));
        let open = || Open { msg: case.msg, found: loss::candidate(case, path).map(Box::new) };
        let is_dead = letters.iter().any(|letter| is_of(case, letter, path));
        let is_open = !is_dead && !loss::is_purged(case, path) && !loss::is_canceled(case, path);
        if case.is_copy_in(info) && !case.stored().is_some_and(|stored| info.link.must_copy(&stored)) {
            book.unproven.extend(Original::of(case, path).filter(|_| is_open).map(|original| (original, open())));
            return;
        }
        book.pairs += 1;
        book.set_dead(case.msg, u64::from(is_dead));
        book.open.extend(is_open.then(open));
    }
}

impl PathCounts {
    fn set_dead(&mut self, msg: MsgId, times: u64) {
        let before =
            if times == 0 { self.dead_by_message.remove(&msg) } else { self.dead_by_message.insert(msg, times) };
        self.dead = self.dead + times - before.unwrap_or(0);
    }

    /// Adds one entry for the pair, and one more for each ack after a redrive or replay.
    fn add_acks(&mut self, case: &Case<'_>, pair: &Pair<'_>) {
        // A redriven or replayed delivery may be granted but never arrive; the next one then has a different cause.
        let asked = pair.returns().count();
        let limit = if pair.is_one { 1 + pair.brought_back().max(asked) } else { usize::MAX };
        let mut ids: Vec<Option<u64>> = Vec::new();
        let acks = self.acks.room();
        let start = acks.len();
        // With an ack of the message, the ids do not tell which acks were separate.
        let has_message_ack = pair.settles.iter().any(|settle| settle.is_message_ack() && settle.may_hold());
        for settle in pair.settles.iter().filter(|settle| settle.may_ack()) {
            if (settle.delivery_id.is_none() || has_message_ack) && limit > 1 {
                add_nameless_ack(case, pair, settle, acks, start..start.saturating_add(limit));
                continue;
            }
            let known = ids.iter().position(|id| *id == settle.delivery_id);
            let index = known.unwrap_or_else(|| ids.len().min(limit - 1));
            if index == ids.len() {
                ids.push(settle.delivery_id);
                acks.push(Acked::new(pair.msg, acks.len() > start));
            }
            acks[start + index].take(settle);
        }
    }

    /// Counts the gaps among a link's copies as open pairs.
    pub(crate) fn add_gaps(&mut self, info: &PathInfo) {
        for (original, Open { msg, found }) in std::mem::take(&mut self.unproven) {
            let Some(proof) = self.copies.proof(&info.link, &original) else { continue };
            self.pairs += 1;
            self.open.push(Open { msg, found: found.map(|found| Box::new(found.by(proof))) });
        }
    }

    /// The number of open pairs that the final counters can account for.
    pub(crate) fn covered(&self, context: &Context, path: Name) -> u64 {
        let Some(counters) = context.end_counters(path) else { return 0 };
        counters.dlq.saturating_add(counters.dropped).saturating_sub(self.dead)
    }
}

/// How much of a group's `dlq` and `dropped` the stored copies of a message certainly account for. `letters` may be the group's.
fn times_dead(case: &Case<'_>, pair: &Pair<'_>, mut letters: Vec<&DeadLetter<'_>>) -> u64 {
    let copies = || case.pairs.iter().filter(|copy| copy.path == pair.path);

    // A nack that names no delivery is listed in every copy.
    let has_own_nack = |copy: &&Pair<'_>| {
        copy.settles
            .iter()
            .any(|settle| settle.is_ok_kill() && settle.delivery_id.is_some_and(|id| copy.find(id).is_some()))
    };
    let is_nacked = copies().flat_map(|copy| &copy.settles).any(|settle| settle.is_ok_kill());
    let nacked = copies().filter(has_own_nack).count().max(usize::from(is_nacked));
    if letters.is_empty() {
        return nacked as u64;
    }

    // These are not counted as open, so the counters must account for them here, whichever group the dead letters are from.
    let is_unacked = |copy: &Pair<'_>| !copy.settles.iter().any(|settle| settle.may_ack());
    let unacked =
        copies().filter(|copy| copy.is_one && is_unacked(copy)).count().max(usize::from(copies().all(is_unacked)));

    letters.retain(|letter| is_certainly_of(letter, pair));
    let seen = places(&letters).len().max(usize::from(!letters.is_empty()));

    nacked.max(unacked).max(seen) as u64
}

/// Adds an ack without a delivery id when several deliveries can be acked. Each such ack may be distinct, and one
/// certainly counts if the message occurs only once in the group.
fn add_nameless_ack(case: &Case<'_>, pair: &Pair<'_>, settle: &Settle, acks: &mut Vec<Acked>, room: Range<usize>) {
    let is_again = acks.len() > room.start;
    let is_shared = case.pairs.iter().filter(|other| other.path == pair.path).count() > 1;
    if acks.len() < room.end {
        let open_call = if is_again || is_shared { settle.span.call } else { NEVER };
        acks.push(Acked { open_call, ..Acked::new(pair.msg, is_again) });
    }
    if !is_shared {
        acks[room.start].take(settle);
    }
}

/// Whether the history can show that a message was dead-lettered in this group.
fn can_tell(context: &Context, path: Name, info: &PathInfo) -> bool {
    info.dlq.is_some() || context.end_counters(path).is_some()
}

/// Whether a dead letter left its topic because it was redriven.
fn is_taken_back(case: &Case<'_>, pair: &Pair<'_>) -> bool {
    let is_letter = pair.info.is_dead_letters || pair.deliveries.iter().any(|delivery| delivery.origin.is_some());
    if !is_letter {
        return loss::is_purged(case, pair.path) && pair.deliveries.is_empty();
    }
    case.pairs.iter().any(|origin| {
        origin.path != pair.path
            && (origin.deliveries.iter().any(|delivery| is_brought_back(delivery.cause))
                || case.context.operates(OperateKind::Redrive, origin.path, case.msg).next().is_some())
    })
}
