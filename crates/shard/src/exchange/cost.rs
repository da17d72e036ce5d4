//! An upper bound on the matching steps of one routing key, which a bind checks so that no publish has to.
//!
//! Binding keys have the same **shape** if they differ only in their literal words. A routing key can follow only one of them up
//! to the first `#`, so a queue for each of many users costs no more than one. Only a `#` that is followed by further words lets
//! several paths match at once.
//!
//! A step here is the time that it takes to reach one topic. Other work counts as several, so that no kind of binding makes matching
//! take more than about 2 ms.

use std::collections::BTreeSet;

use imbl::OrdMap;

use super::index::{ANY_WORDS, ONE_WORD};
use super::{BINDING_STEPS_MAX, Exchange, ExchangeError, ExchangeType, Exchanges, KEY_BYTES_MAX};

/// The bindings of one exchange, as far as their cost goes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Cost {
    shapes: OrdMap<Shape, Keys>,
    /// The sum over all shapes, or over all bindings of a headers exchange.
    steps: u64,
}

/// The words of a pattern. The keys of other exchanges have none.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shape(Vec<Word>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Word {
    Literal,
    One,
    Any,
}

/// The distinct binding keys of one shape.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Keys {
    /// How many keys have each number of bindings.
    by_width: OrdMap<u64, u64>,
    count: u64,
    bindings: u64,
}

/// The exchanges that messages can reach.
struct Reached {
    exchanges: usize,
    steps: u64,
}

impl Cost {
    /// Records that the number of bindings with one key has changed.
    pub(super) fn change_key(&mut self, shape: Shape, before: u64, after: u64) {
        let mut keys = self.shapes.remove(&shape).unwrap_or_default();
        self.steps -= shape.steps(&keys);

        if before > 0 {
            match keys.by_width[&before] - 1 {
                0 => keys.by_width.remove(&before),
                others => keys.by_width.insert(before, others),
            };
        }
        if after > 0 {
            *keys.by_width.entry(after).or_default() += 1;
        }
        keys.count = keys.count + u64::from(after > 0) - u64::from(before > 0);
        keys.bindings = keys.bindings + after - before;

        self.steps += shape.steps(&keys);
        if keys.count > 0 {
            self.shapes.insert(shape, keys);
        }
    }

    /// Adds or removes a binding of a headers exchange. Every publish tests all of them.
    pub(super) fn change_match(&mut self, pairs: usize, change: i32) {
        let steps = 1 + pairs.max(1) as u64 * HEADER_STEPS;
        self.steps = if change > 0 { self.steps + steps } else { self.steps - steps };
    }
}

impl Shape {
    pub(super) fn of(words: &[&[u8]]) -> Self {
        let kind = |word: &&[u8]| match *word {
            ONE_WORD => Word::One,
            ANY_WORDS => Word::Any,
            _ => Word::Literal,
        };
        Self(words.iter().map(kind).collect())
    }

    /// The most steps that a routing key can take among these keys, and to their targets.
    fn steps(&self, keys: &Keys) -> u64 {
        let Some(&(widest, _)) = keys.by_width.get_max() else { return 0 };

        // A last `#` matches at once.
        let words = self.0.strip_suffix(&[Word::Any]).unwrap_or(&self.0);
        let Some(first) = words.iter().position(|word| *word == Word::Any) else {
            return words.len() as u64 * WORD_STEPS + widest;
        };

        let rest = &words[first + 1..];
        let groups = if rest.contains(&Word::Any) { keys.count } else { 1 };
        let matches = if rest.contains(&Word::Any) { keys.count } else { WORDS_MAX };
        first as u64 * WORD_STEPS
            + groups * rest.len() as u64 * FLOATING_WORD_STEPS
            + keys.bindings.min(matches * widest)
    }
}

impl Exchanges {
    /// Checks the steps of a message that passes through an exchange, wherever it enters.
    pub(crate) fn check_cost(&self, name: &str) -> Result<(), ExchangeError> {
        let entries = reach(BTreeSet::from([name]), |name| self.sources_of(name).collect());
        if self.cost_from(entries.clone()).steps <= BINDING_STEPS_MAX {
            return Ok(());
        }

        // A message enters at only one of them. If they are too entangled to check each, their sum decides.
        let mut exchanges = 0;
        let is_cheap = |entry: &&str| {
            let found = self.cost_from(BTreeSet::from([*entry]));
            exchanges += found.exchanges;
            found.steps <= BINDING_STEPS_MAX && exchanges <= CHECKED_EXCHANGES_MAX
        };
        if entries.iter().all(is_cheap) { Ok(()) } else { Err(ExchangeError::TooCostly { limit: BINDING_STEPS_MAX }) }
    }

    fn cost_from(&self, entries: BTreeSet<&str>) -> Reached {
        let visited = reach(entries, |name| self.get(name).into_iter().flat_map(Exchange::next_exchanges).collect());
        let steps_of = |exchange: &Exchange| match exchange.definition.settings.kind {
            ExchangeType::Headers => HEADERS_EXCHANGE_STEPS + exchange.index.cost.steps,
            ExchangeType::Direct | ExchangeType::Fanout | ExchangeType::Topic => {
                EXCHANGE_STEPS + exchange.index.cost.steps
            }
        };
        let steps = visited.iter().filter_map(|name| self.get(name)).map(steps_of).sum();
        Reached { exchanges: visited.len(), steps }
    }
}

/// These exchanges, and all that `next` leads to from them.
fn reach<'a>(mut found: BTreeSet<&'a str>, next: impl Fn(&'a str) -> Vec<&'a str>) -> BTreeSet<&'a str> {
    let mut pending: Vec<_> = found.iter().copied().collect();
    while let Some(name) = pending.pop() {
        pending.extend(next(name).into_iter().filter(|name| found.insert(name)));
    }
    found
}

const EXCHANGE_STEPS: u64 = 20;
/// Such an exchange first sorts the message's headers.
const HEADERS_EXCHANGE_STEPS: u64 = 100;
const HEADER_STEPS: u64 = 7;
const WORD_STEPS: u64 = 4;
/// A word after a `#` is tried at every word of the routing key.
const FLOATING_WORD_STEPS: u64 = 2 * WORDS_MAX;
/// The most exchanges that the check of one bind visits.
const CHECKED_EXCHANGES_MAX: usize = 8192;
/// The words of the longest routing key, unless it has empty ones.
const WORDS_MAX: u64 = KEY_BYTES_MAX.div_ceil(2) as u64;
