//! The `pattern` keyword, with its matching time charged to the step budget.
//!
//! Matching is linear in the input, but each byte can cost one step per active state. `a[ab]{3000}c` is small enough to
//! compile and would still take minutes on a large string.

use std::collections::BTreeMap;
use std::sync::Arc;

use jsonschema::json::Node;
use jsonschema::{Keyword, PatternOptions, Regex, ValidationError, Validator};
use regex_syntax::ast::ErrorKind;
use serde_json::{Value, json};

use crate::explain::match_of;
use crate::metered::{Metered, View, charge};

/// The compiled patterns of a schema.
///
/// The engine repeats the automaton of a Unicode class for each count, so even `\p{L}{1,9}` exceeds [`SMALL_BYTES`].
/// Patterns that do so share one budget.
#[derive(Default)]
pub(crate) struct Patterns {
    compiled: BTreeMap<String, Pattern>,
    large_bytes: usize,
}

/// A compiled pattern.
#[derive(Clone)]
pub(crate) struct Pattern {
    validator: Arc<Validator>,
    width: Width,
    error: Arc<str>,
    /// The size limit under which it compiled.
    pub(crate) limit_bytes: usize,
}

impl Patterns {
    /// Compiles a pattern once. The error is a predicate, for the caller to put a subject before.
    pub(crate) fn compile(&mut self, source: &str) -> Result<Pattern, String> {
        if let Some(pattern) = self.get(source) {
            return Ok(pattern);
        }

        let pattern = Pattern::compile(source, SMALL_BYTES).map_or_else(|| self.compile_large(source), Ok)?;
        self.compiled.insert(source.to_owned(), pattern.clone());
        Ok(pattern)
    }

    pub(crate) fn get(&self, source: &str) -> Option<Pattern> {
        self.compiled.get(source).cloned()
    }

    /// The library does not report the size of a pattern, so this doubles the limit until it fits.
    fn compile_large(&mut self, source: &str) -> Result<Pattern, String> {
        // While it matches, the engine may keep the positions of every capturing group for every state.
        let weight = 1 + count_groups(source)? / 4;

        let mut limit_bytes = 2 * SMALL_BYTES;
        while limit_bytes * weight <= LARGE_BYTES_MAX {
            let total_bytes = self.large_bytes + limit_bytes * weight;
            if total_bytes > TOTAL_BYTES_MAX {
                return Err(format!(
                    "is too large: all patterns may compile to {} MiB; {REMEDY}",
                    TOTAL_BYTES_MAX >> 20
                ));
            }

            if let Some(pattern) = Pattern::compile(source, limit_bytes) {
                self.large_bytes = total_bytes;
                return Ok(pattern);
            }
            limit_bytes *= 2;
        }
        Err(format!("is too large: it compiles to more than {} MiB; {REMEDY}", LARGE_BYTES_MAX >> 20))
    }
}

impl Pattern {
    fn compile(source: &str, limit_bytes: usize) -> Option<Self> {
        let builder = jsonschema::options().with_pattern_options(options(limit_bytes));
        let validator = builder.build(&json!({"pattern": source})).ok()?;
        Some(Self {
            validator: Arc::new(validator),
            width: Width::of(source),
            error: match_of(source).into(),
            limit_bytes,
        })
    }

    /// Returns the charge for matching a string.
    pub(crate) fn steps(&self, text: &str) -> usize {
        self.width.steps(text.len())
    }

    pub(crate) fn is_match(&self, text: &Value) -> bool {
        self.validator.is_valid(text)
    }
}

impl<'a> Keyword<'a, Metered> for Pattern {
    fn validate(&self, value: View<&'a Value>) -> Result<(), ValidationError<'a>> {
        if self.is_valid(value) { Ok(()) } else { Err(ValidationError::custom(&*self.error)) }
    }

    fn is_valid(&self, value: View<&'a Value>) -> bool {
        value.as_string().is_none_or(|text| charge(self.steps(&text)) && self.is_match(value.0))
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
pub(crate) fn options(limit_bytes: usize) -> PatternOptions<Regex> {
    PatternOptions::regex().size_limit(limit_bytes).dfa_size_limit(SMALL_BYTES)
}

/// Returns the check for `"format": "regex"`. The library's own is quadratic, so this one limits the length.
pub(crate) fn regex_format() -> impl Fn(&str) -> bool + Send + Sync + 'static {
    let validator = jsonschema::options().should_validate_formats(true).build(&json!({"format": "regex"}));
    let validator = validator.expect("the schema is a valid constant");
    move |text| text.len() <= FORMAT_BYTES_MAX && validator.is_valid(&Value::from(text))
}

/// Returns the number of capturing groups, or the reason why the engine cannot run a pattern at any size.
fn count_groups(source: &str) -> Result<usize, String> {
    let translated = jsonschema_regex::to_standard_regex(source).ok();
    if let Some(Ok(parsed)) = translated.as_deref().map(regex_syntax::parse) {
        return Ok(parsed.properties().explicit_captures_len());
    }

    // The translation rewrites a back-reference, so only the source shows that cause.
    Err(match regex_syntax::parse(source) {
        Err(regex_syntax::Error::Parse(error)) => match error.kind() {
            ErrorKind::UnsupportedLookAround => "uses look-around, which is not supported".to_owned(),
            kind if *kind == ErrorKind::UnsupportedBackreference || source.contains(r"\k<") => {
                "uses a back-reference, which is not supported".to_owned()
            }
            kind => format!("{INVALID}: {kind}"),
        },
        Err(regex_syntax::Error::Translate(error)) => format!("{INVALID}: {}", error.kind()),
        Ok(_) | Err(_) => INVALID.to_owned(),
    })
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

pub(crate) const INVALID: &str = "is not a valid regular expression";
const REMEDY: &str = "replace a count such as {1,500} with + and 'maxLength'";

/// Every pattern may have this compiled size.
pub(crate) const SMALL_BYTES: usize = 256 << 10;
/// Enough for `\p{L}{1,255}`.
const LARGE_BYTES_MAX: usize = 16 << 20;
const TOTAL_BYTES_MAX: usize = 64 << 20;
const FORMAT_BYTES_MAX: usize = 4096;

/// The estimate is a worst case that few patterns reach, so it is discounted.
const STATES_PER_STEP: usize = 4;
