//! The `pattern` keyword, with its matching time charged to the step budget.
//!
//! Matching is linear in the input, but each byte can cost one step per active state. `a[ab]{3000}c` is small enough to
//! compile and would still take minutes on a large string.

use std::sync::Arc;

use jsonschema::json::Node;
use jsonschema::{Keyword, PatternOptions, Regex, ValidationError, Validator};
use serde_json::{Value, json};

use crate::metered::{Metered, View, charge};

/// A compiled pattern.
#[derive(Clone)]
pub(crate) struct Pattern {
    validator: Arc<Validator>,
    width: Width,
}

impl Pattern {
    pub(crate) fn compile(pattern: &str) -> Option<Self> {
        let validator =
            jsonschema::options().with_pattern_options(options()).build(&json!({"pattern": pattern})).ok()?;
        Some(Self { validator: Arc::new(validator), width: Width::of(pattern) })
    }
}

impl<'a> Keyword<'a, Metered> for Pattern {
    fn validate(&self, value: View<&'a Value>) -> Result<(), ValidationError<'a>> {
        if self.is_valid(value) { Ok(()) } else { Err(ValidationError::custom("no match")) }
    }

    fn is_valid(&self, value: View<&'a Value>) -> bool {
        value.as_string().is_none_or(|text| charge(self.width.steps(text.len())) && self.validator.is_valid(value.0))
    }
}

/// An estimate of the states of a pattern that can be active at once.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Width {
    /// The number of characters and classes, with repeated groups expanded.
    atoms: usize,
    /// The number of atoms with a count, such as `a{9}`. Each gains at most one active state per input byte.
    counters: usize,
    /// The sum of their counts.
    counted: usize,
}

impl Width {
    pub(crate) const ZERO: Self = Self { atoms: 0, counters: 0, counted: 0 };
    const ATOM: Self = Self { atoms: 1, ..Self::ZERO };

    pub(crate) fn of(pattern: &str) -> Self {
        // Until its first group or variable repetition, an anchored pattern is at a single position.
        let mut is_fixed = pattern.starts_with('^') && !pattern.contains('|');
        let (mut enclosing, mut total, mut last) = (Vec::new(), Self::ZERO, Self::ZERO);
        let mut is_group = false;
        let mut chars = pattern.chars();
        while let Some(char) = chars.next() {
            match char {
                '(' => enclosing.push(std::mem::take(&mut total)),
                ')' => {
                    (last, is_group) = (total, true);
                    total = total.plus(enclosing.pop().unwrap_or_default());
                }
                '*' | '+' | '?' => (is_fixed, is_group) = (false, true),
                '{' => {
                    let bounds: String = chars.by_ref().take_while(|char| *char != '}').collect();
                    let count =
                        bounds.split(',').filter_map(|bound| bound.trim().parse().ok()).max().unwrap_or(1_usize);
                    let extra = match (is_group, is_fixed) {
                        (true, _) => last.times(count.saturating_sub(1)),
                        (false, true) => Self::ZERO,
                        (false, false) => Self { atoms: 0, counters: 1, counted: count },
                    };
                    (total, last, is_group) = (total.plus(extra), last.plus(extra), true);
                    is_fixed &= !bounds.contains(',');
                }
                '|' | '^' | '$' => {}
                _ => {
                    skip_atom(char, &mut chars);
                    (total, last, is_group) = (total.plus(Self::ATOM), Self::ATOM, false);
                }
            }
            is_fixed &= enclosing.is_empty();
        }
        enclosing.into_iter().fold(total, Self::plus)
    }

    /// Returns the charge for matching a string.
    pub(crate) fn steps(self, bytes: usize) -> usize {
        let states = self.atoms.saturating_add(self.counted.min(self.counters.saturating_mul(bytes)));
        states.saturating_mul(bytes + 1) / STATES_PER_STEP
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            atoms: self.atoms.saturating_add(other.atoms),
            counters: self.counters.saturating_add(other.counters),
            counted: self.counted.saturating_add(other.counted),
        }
    }

    fn times(self, factor: usize) -> Self {
        let [atoms, counters, counted] = [self.atoms, self.counters, self.counted].map(|n| n.saturating_mul(factor));
        Self { atoms, counters, counted }
    }
}

/// Selects the linear-time engine.
pub(crate) fn options() -> PatternOptions<Regex> {
    PatternOptions::regex().size_limit(COMPILED_BYTES_MAX).dfa_size_limit(COMPILED_BYTES_MAX)
}

/// Returns the check for `"format": "regex"`. The library's own is quadratic, so this one limits the length.
pub(crate) fn regex_format() -> impl Fn(&str) -> bool + Send + Sync + 'static {
    let validator = jsonschema::options().should_validate_formats(true).build(&json!({"format": "regex"}));
    let validator = validator.expect("the schema is a valid constant");
    move |text| text.len() <= FORMAT_BYTES_MAX && validator.is_valid(&Value::from(text))
}

/// Skips the rest of an escape or a class.
fn skip_atom(first: char, chars: &mut std::str::Chars<'_>) {
    match first {
        '\\' if matches!(chars.next(), Some('p' | 'P' | 'u' | 'x')) && chars.as_str().starts_with('{') => {
            chars.find(|char| *char == '}');
        }
        '[' => {
            while let Some(char) = chars.next().filter(|char| *char != ']') {
                if char == '\\' {
                    chars.next();
                }
            }
        }
        _ => {}
    }
}

const COMPILED_BYTES_MAX: usize = 256 << 10;
const FORMAT_BYTES_MAX: usize = 4096;

/// The estimate is a worst case that few patterns reach, so it is discounted.
const STATES_PER_STEP: usize = 4;
