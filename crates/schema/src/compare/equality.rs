//! Structural equality, which proves any subschema that has not changed.

use serde_json::Value;

use super::prover::{Failure, Outcome, Prover, Relation, require};
use crate::json::{self, canonical, members};
use crate::outline::{holds_subschemas, subschemas_of};

impl<'a> Prover<'a> {
    pub(super) fn is_equal(&mut self, old: &'a Value, new: &'a Value) -> bool {
        self.prove(&[old], new, Relation::Equal).is_ok()
    }

    pub(super) fn equal(&mut self, old: &'a Value, new: &'a Value) -> Outcome<'a> {
        self.spend(members(old).count() + members(new).count())?;
        match (self.alias(old), self.alias(new)) {
            (None, None) => {}
            (before, after) => return self.prove(&[before.unwrap_or(old)], after.unwrap_or(new), Relation::Equal),
        }

        let changed = Failure::unproven(new, "$ref", "changed");
        if !(old.is_object() && new.is_object()) {
            return require(!old.is_object() && !new.is_object() && self.is_same_json(old, new)?, changed);
        }

        let keywords = |schema| self.constraints(schema).map(|(keyword, _)| keyword);
        require(keywords(old).eq(keywords(new)), changed)?;
        for (keyword, value) in self.constraints(new) {
            require(self.is_same_keyword(keyword, &old[keyword], value)?, changed)?;
        }

        match (self.target(old), self.target(new)) {
            (Some(old), Some(new)) => self.prove(&[old], new, Relation::Equal),
            (old, new) => require(old.is_none() && new.is_none(), changed),
        }
    }

    /// Whether two values of a keyword are the same.
    pub(super) fn is_same_keyword(&mut self, keyword: &str, old: &'a Value, new: &'a Value) -> Outcome<'a, bool> {
        if !holds_subschemas(keyword) {
            return self.is_same_json(old, new);
        }

        let before = subschemas_of(keyword, old);
        let after = subschemas_of(keyword, new);
        self.spend(before.iter().chain(&after).map(|(pointer, _)| 1 + pointer.len() / 32).sum())?;

        Ok(before.len() == after.len()
            && before.iter().zip(&after).all(|(old, new)| old.0 == new.0 && self.is_equal(old.1, new.1)))
    }

    fn is_same_json(&mut self, old: &Value, new: &Value) -> Outcome<'a, bool> {
        self.spend(json::size(old) + json::size(new))?;
        Ok(canonical(old) == canonical(new))
    }
}
