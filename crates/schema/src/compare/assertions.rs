//! The rules for keywords without subschemas: types, listed values, bounds, divisors, patterns and formats.

use std::cmp::Ordering;

use serde_json::{Number, Value};

use super::case::{Case, Kinds};
use super::prover::{Failure, Outcome, Prover};
use crate::json::{canonical, children};
use crate::lint::is_known_format;
use crate::number;

impl<'a> Prover<'a> {
    pub(super) fn assertion(&mut self, old: &Case<'a>, new: &'a Value, keyword: &'a str) -> Outcome<'a> {
        if self.follows(old, new, keyword)? || self.holds_for_each_value(old, new, keyword)? {
            return Ok(());
        }

        let is_added = !old.has(keyword);
        let is_breaking = match keyword {
            "pattern" | "format" | "contentEncoding" | "contentMediaType" => false,
            // Other keywords can imply these, as two bounds imply a list of integers.
            "enum" | "const" => old.listed.is_some(),
            "minProperties" | "maxProperties" | "maxItems" | "uniqueItems" | "multipleOf" => !is_added,
            _ => true,
        };
        Err(if is_breaking {
            Failure::breaking(new, keyword, if is_added { "was added" } else { "became stricter" })
        } else {
            Failure::unproven(new, keyword, if is_added { "was added" } else { "changed" })
        })
    }

    /// Whether a keyword follows from the old keywords of its family.
    fn follows(&mut self, old: &Case<'a>, new: &'a Value, keyword: &str) -> Outcome<'a, bool> {
        let value = &new[keyword];
        if let Some(goal) = Bound::new(new, keyword) {
            return Ok(bounds(old, Kinds::checked_by(keyword)).iter().any(|bound| bound.implies(&goal)));
        }

        for part in &old.parts {
            // The media type decides whether the encoding is checked.
            if let Some(before) = part.get(keyword)
                && self.is_same_keyword(keyword, before, value)?
                && (keyword != "contentEncoding"
                    || self.is_same_keyword(keyword, &part["contentMediaType"], &new["contentMediaType"])?)
            {
                return Ok(true);
            }
        }

        Ok(match (keyword, value) {
            ("type", _) => old.kinds.is_within(Kinds::from_type(value)),
            // In draft 4, these are flags of `minimum` and `maximum`.
            ("exclusiveMinimum" | "exclusiveMaximum", _) | ("uniqueItems", Value::Bool(false)) => true,
            ("multipleOf", _) => {
                old.all(keyword).any(|before| is_multiple(before, value))
                    || !old.kinds.overlaps(Kinds::FRACTION) && is_multiple(&1.into(), value)
            }
            ("format", Value::String(name)) => {
                self.spend(FORMAT_STEPS + name.len())?;
                !is_known_format(self.draft, name)
            }
            _ => false,
        })
    }

    /// Whether a case has finitely many values, and a keyword accepts them all.
    fn holds_for_each_value(&mut self, old: &Case<'a>, new: &'a Value, keyword: &str) -> Outcome<'a, bool> {
        let Some(values) = self.values(old, Kinds::checked_by(keyword))? else { return Ok(false) };

        for value in values {
            let holds = match (keyword, &new[keyword], value) {
                ("enum" | "const", list, _) => self.list(keyword, list).values.contains_key(&canonical(value)),
                ("multipleOf", divisor, _) => value == 0 || is_multiple(value, divisor),
                ("pattern", Value::String(pattern), Value::String(text)) => self.is_match(pattern, text)?,
                _ => Bound::new(new, keyword).is_some_and(|bound| bound.admits(&magnitude(value))),
            };
            if !holds {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Whether the bounds of two cases leave no value for both.
pub(super) fn are_ranges_disjoint(one: &Case<'_>, other: &Case<'_>) -> bool {
    let common = one.kinds.and(other.kinds);
    let Some(kinds) = [Kinds::NUMBER, Kinds::STRING, Kinds::ARRAY].into_iter().find(|kinds| common.is_within(*kinds))
    else {
        return false;
    };

    let others = bounds(other, kinds);
    bounds(one, kinds).iter().any(|bound| others.iter().any(|other| bound.implies(&other.complement())))
}

/// A limit on a number or a length.
struct Bound {
    limit: Number,
    /// How the admitted numbers compare with the limit.
    side: Ordering,
    is_exclusive: bool,
}

impl Bound {
    fn new(schema: &Value, keyword: &str) -> Option<Self> {
        let (side, is_exclusive) = match keyword {
            "minimum" => (Ordering::Greater, schema["exclusiveMinimum"] == true),
            "maximum" => (Ordering::Less, schema["exclusiveMaximum"] == true),
            "exclusiveMinimum" => (Ordering::Greater, true),
            "exclusiveMaximum" => (Ordering::Less, true),
            "minLength" | "minItems" | "minProperties" => (Ordering::Greater, false),
            "maxLength" | "maxItems" | "maxProperties" => (Ordering::Less, false),
            _ => return None,
        };
        Some(Self { limit: schema[keyword].as_number()?.clone(), side, is_exclusive })
    }

    fn admits(&self, number: &Number) -> bool {
        number::order(number, &self.limit)
            .is_some_and(|order| order == self.side || order.is_eq() && !self.is_exclusive)
    }

    fn implies(&self, other: &Self) -> bool {
        let is_tie = number::order(&self.limit, &other.limit) == Some(Ordering::Equal);
        self.side == other.side && (other.admits(&self.limit) || is_tie && self.is_exclusive)
    }

    fn complement(&self) -> Self {
        Self { limit: self.limit.clone(), side: self.side.reverse(), is_exclusive: !self.is_exclusive }
    }

    /// Among integers, more than 0 means at least 1.
    fn for_integers(self) -> Self {
        match number::whole(&self.limit).and_then(|limit| Number::from_i128(limit + self.side as i128)) {
            Some(limit) if self.is_exclusive => Self { limit, is_exclusive: false, ..self },
            _ => self,
        }
    }
}

/// Returns the tightest bound on each side for the numbers, strings, arrays or objects of a case.
fn bounds(case: &Case<'_>, kinds: Kinds) -> Vec<Bound> {
    let keywords: &[&str] = match kinds {
        Kinds::NUMBER => &["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum"],
        Kinds::STRING => &["minLength", "maxLength"],
        Kinds::ARRAY => &["minItems", "maxItems"],
        _ => &["minProperties", "maxProperties"],
    };

    let mut bounds = Vec::new();
    if kinds != Kinds::NUMBER {
        bounds.push(Bound { limit: 0.into(), side: Ordering::Greater, is_exclusive: false });
    }
    for bound in case.parts.iter().flat_map(|part| keywords.iter().filter_map(|keyword| Bound::new(part, keyword))) {
        let bound = if case.kinds.overlaps(Kinds::FRACTION) { bound } else { bound.for_integers() };
        if !bounds.iter().any(|known| known.implies(&bound)) {
            bounds.retain(|known| known.side != bound.side);
            bounds.push(bound);
        }
    }
    bounds
}

/// The number or length that bounds apply to.
fn magnitude(value: &Value) -> Number {
    match value {
        Value::Number(number) => number.clone(),
        Value::String(text) => text.chars().count().into(),
        _ => children(value).count().into(),
    }
}

fn is_multiple(value: &Value, divisor: &Value) -> bool {
    value.as_number().zip(divisor.as_number()).and_then(|(value, divisor)| number::is_multiple(value, divisor))
        == Some(true)
}

/// Looking up a format builds a validator.
const FORMAT_STEPS: usize = 256;
