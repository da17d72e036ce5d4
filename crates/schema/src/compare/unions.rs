//! The rules for `anyOf` and `oneOf`, and proofs that two subschemas have no value in common.

use std::ptr;

use serde_json::Value;

use super::assertions::are_ranges_disjoint;
use super::case::{Case, Kinds};
use super::prover::{Failure, Outcome, Prover, Relation, require};
use crate::json::{canonical, children};

impl<'a> Prover<'a> {
    pub(super) fn union(
        &mut self,
        old: &Case<'a>,
        new: &'a Value,
        keyword: &'a str,
        relation: Relation,
        names: &[&'a str],
    ) -> Outcome<'a> {
        for before in old.all(keyword) {
            // An `anyOf` may also gain branches at its end. This takes linear time, unlike the search below.
            let mut branches = children(&new[keyword]);
            let is_prefix = children(before).all(|old| branches.next().is_some_and(|new| self.is_equal(old, new)));
            if is_prefix && names.is_empty() && (keyword == "anyOf" || branches.next().is_none()) {
                return Ok(());
            }
        }

        let outcome = self.find_branch(old, new, keyword, relation, names);
        if outcome.is_err() && old.unions.len() > 1 {
            // Usually one old union is enough, which spares the caller from trying every combination of branches.
            for index in 0..old.unions.len() {
                let cases = self.split_union(old, index)?;
                if cases.iter().all(|case| self.find_branch(case, new, keyword, relation, names).is_ok()) {
                    return Ok(());
                }
            }
        }
        outcome
    }

    /// Proves that one branch accepts the whole case and, for `oneOf`, that the others reject it.
    fn find_branch(
        &mut self,
        old: &Case<'a>,
        new: &'a Value,
        keyword: &'a str,
        relation: Relation,
        names: &[&'a str],
    ) -> Outcome<'a> {
        let mut candidates = Vec::new();
        for branch in children(&new[keyword]) {
            let is_other_variant = relation == Relation::Extends && self.is_other_variant(old, new, branch)?;
            if !is_other_variant && !self.is_disjoint(old, branch)? {
                candidates.push(branch);
            }
        }

        let no_branch = "has no branch for some of the earlier values";
        match candidates[..] {
            [] => return Err(Failure::breaking(new, keyword, no_branch)),
            [branch] => return self.covers(old, branch, relation, names),
            _ => {}
        }

        let mut failure = Failure::unproven(new, keyword, no_branch);
        for &branch in &candidates {
            if self.covers(old, branch, relation, names).is_err() {
                continue;
            }

            let mut others = candidates.iter().filter(|other| !ptr::eq(**other, branch));
            if keyword == "anyOf" || others.all(|other| self.is_violated(old, other)) {
                return Ok(());
            }
            failure = Failure::unproven(new, keyword, "has branches that may overlap; require a tag in each");
        }
        Err(failure)
    }

    /// Whether a value can match a branch only if it omits its tag and has a property that its own variant does not
    /// declare. pydantic leaves a tag with a default out of `required`, but names it in `discriminator`.
    fn is_other_variant(&mut self, old: &Case<'a>, union: &'a Value, branch: &'a Value) -> Outcome<'a, bool> {
        let Some(tag) = union["discriminator"]["propertyName"].as_str() else { return Ok(false) };
        if old.kinds != Kinds::OBJECT || self.requires(old, tag)? {
            return Ok(false);
        }

        let variant = self.case(&[branch])?;
        if !self.are_members_disjoint(old, &variant, tag, 0)? {
            return Ok(false);
        }

        for name in variant.all("required").flat_map(children).filter_map(Value::as_str) {
            if !self.is_declared(old, name)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) fn negation(&mut self, old: &Case<'a>, new: &'a Value) -> Outcome<'a> {
        let is_proven = self.is_violated(old, &new["not"]) || self.is_disjoint(old, &new["not"])?;
        require(is_proven, Failure::unproven(new, "not", "may reject more values"))
    }

    /// Whether a subschema is at least as strict as one that the case violates.
    fn is_violated(&mut self, old: &Case<'a>, schema: &'a Value) -> bool {
        old.violated().any(|violated| self.is_equal(violated, schema))
            || old.violated().any(|violated| self.prove(&[schema], violated, Relation::Covers).is_ok())
    }

    /// Whether a subschema provably rejects every value of a case.
    pub(super) fn is_disjoint(&mut self, old: &Case<'a>, schema: &'a Value) -> Outcome<'a, bool> {
        let other = self.case(&[schema])?;
        self.are_disjoint(old, &other, LEVELS_MAX)
    }

    fn are_disjoint(&mut self, one: &Case<'a>, other: &Case<'a>, levels: usize) -> Outcome<'a, bool> {
        self.spend(1 + one.parts.len() + other.parts.len())?;
        let common = one.kinds.and(other.kinds);
        if common == Kinds::NONE || are_ranges_disjoint(one, other) {
            return Ok(true);
        }
        if let Some(listed) = &other.listed
            && let Some(values) = self.values(one, common)?
        {
            return Ok(values.iter().all(|value| !listed.values.contains_key(&canonical(value))));
        }

        let Some(levels) = levels.checked_sub(1) else { return Ok(false) };
        if common == Kinds::OBJECT && self.has_distinct_tag(one, other, levels)? {
            return Ok(true);
        }

        // The caller splits the unions of the outermost old case.
        let (whole, split) =
            if other.unions.is_empty() && levels + 1 < LEVELS_MAX { (other, one) } else { (one, other) };
        if split.unions.is_empty() {
            return Ok(false);
        }
        for case in self.split_union(split, 0)? {
            if !self.are_disjoint(whole, &case, levels)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether one of two objects requires a property that cannot have the same value in both.
    fn has_distinct_tag(&mut self, one: &Case<'a>, other: &Case<'a>, levels: usize) -> Outcome<'a, bool> {
        if let Some(tag) = self.last_tag
            && self.requires(one, tag)?
            && self.are_members_disjoint(one, other, tag, levels)?
        {
            return Ok(true);
        }

        for name in one.all("required").chain(other.all("required")).flat_map(children).filter_map(Value::as_str) {
            if self.are_members_disjoint(one, other, name, levels)? {
                self.last_tag = Some(name);
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn are_members_disjoint(
        &mut self,
        one: &Case<'a>,
        other: &Case<'a>,
        name: &str,
        levels: usize,
    ) -> Outcome<'a, bool> {
        let one = self.member(&one.parts, name)?;
        let other = self.member(&other.parts, name)?;

        let one = self.case(&one)?;
        let other = self.case(&other)?;
        self.are_disjoint(&one, &other, levels)
    }
}

/// A tag is found under at most this many properties and unions.
const LEVELS_MAX: usize = 3;
