//! The rules for the members of an object.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use serde_json::{Value, json};

use super::case::{Case, Kinds};
use super::prover::{Failure, Outcome, Prover, Relation, require};
use crate::json::{self, children, members};
use crate::outline::subschemas_of;

impl<'a> Prover<'a> {
    pub(super) fn required(&mut self, old: &Case<'a>, new: &'a Value) -> Outcome<'a> {
        self.spend(old.all("required").chain([&new["required"]]).map(json::size).sum())?;
        let before: BTreeSet<_> = old.all("required").flat_map(children).filter_map(Value::as_str).collect();

        match children(&new["required"]).filter_map(Value::as_str).find(|name| !before.contains(name)) {
            Some(name) => Err(Failure::breaking(new, "required", "now includes").about(name)),
            None => Ok(()),
        }
    }

    pub(super) fn properties(&mut self, old: &Case<'a>, new: &'a Value, relation: Relation) -> Outcome<'a> {
        for (name, property) in members(&new["properties"]) {
            let before = self.member(&old.parts, name)?;
            let Err(failure) = self.prove(&before, property, relation) else { continue };

            // If the goal is another branch of an old union, then this branch was removed and no property was added.
            let is_added = relation == Relation::Extends
                && !self.is_declared(old, name)?
                && !old.other_branches().any(|branch| self.is_equal(branch, new));
            require(is_added, failure)?;
        }
        Ok(())
    }

    pub(super) fn pattern_properties(&mut self, old: &Case<'a>, new: &'a Value, relation: Relation) -> Outcome<'a> {
        for (pattern, property) in members(&new["patternProperties"]) {
            self.spend(old.parts.len())?;
            let before: Vec<_> = old.all("patternProperties").filter_map(|patterns| patterns.get(pattern)).collect();
            if !before.is_empty() {
                self.prove(&before, property, relation)?;
                continue;
            }

            for name in self.property_names(old)? {
                if self.is_match(pattern, name)? {
                    let before = self.member(&old.parts, name)?;
                    self.prove(&before, property, Relation::Covers)?;
                }
            }
            self.unnamed_members(old, property, &Value::Null, Relation::Covers)?;
        }
        Ok(())
    }

    pub(super) fn additional_properties(&mut self, old: &Case<'a>, new: &'a Value, relation: Relation) -> Outcome<'a> {
        let rest = &new["additionalProperties"];
        for name in self.property_names(old)? {
            if self.matching_properties(new, name)?.is_empty() {
                let before = self.member(&old.parts, name)?;
                self.prove(&before, rest, relation)?;
            }
        }

        self.unnamed_members(old, rest, &new["patternProperties"], relation)
    }

    /// Proves a subschema for the members that are in no old `properties`, and match no pattern that is a key of `exempt`.
    fn unnamed_members(&mut self, old: &Case<'a>, new: &'a Value, exempt: &Value, relation: Relation) -> Outcome<'a> {
        let mut outcome = self.prove(&[], new, relation);
        for part in &old.parts {
            if outcome.is_err()
                && let Some(rest) = part.get("additionalProperties")
            {
                self.spend(json::own_size(&part["patternProperties"]))?;
                let patterns = members(&part["patternProperties"]).filter(|(pattern, _)| exempt.get(pattern).is_none());
                let mut schemas = patterns.map(|(_, schema)| schema).chain([rest]);
                outcome = schemas.try_for_each(|before| self.prove(&[before], new, relation));
            }
        }
        outcome
    }

    pub(super) fn names(&mut self, old: &Case<'a>, new: &'a Value) -> Outcome<'a> {
        let before: Vec<_> = old.all("propertyNames").chain([&*ANY_STRING]).collect();
        self.prove(&before, &new["propertyNames"], Relation::Covers)
    }

    /// Returns the properties that a subschema must still declare. A branch of `allOf` may be dropped with its own.
    pub(super) fn names_to_keep(&mut self, old: &Case<'a>, new: &'a Value) -> Outcome<'a, Vec<&'a str>> {
        let branches = |case: &Case<'a>| case.all("allOf").filter_map(Value::as_array).map(Vec::len).sum::<usize>();

        let mut names = self.property_names(old)?;
        if branches(old) > 1 && branches(old) > branches(&self.case(&[new])?) {
            names.retain(|name| old.parts[0]["properties"].get(name).is_some());
        }
        Ok(names)
    }

    /// Checks that the goal declares `names`, and returns those that are left to the branch of its only union.
    ///
    /// A removed property could return with another type in a later version, as a new optional one.
    pub(super) fn properties_remain(&mut self, goal: &Case<'a>, names: &[&'a str]) -> Outcome<'a, Vec<&'a str>> {
        if goal.is_map() || !goal.kinds.overlaps(Kinds::OBJECT) {
            return Ok(Vec::new());
        }

        self.spend(names.len() * goal.parts.len())?;
        let mut missing = names.to_vec();
        missing.retain(|name| goal.all("properties").all(|properties| properties.get(name).is_none()));
        if goal.unions.len() == 1 {
            return Ok(missing);
        }

        for name in missing {
            let failure = Failure::breaking(goal.parts[0], "properties", "no longer has").about(name);
            require(!goal.unions.is_empty() && self.is_declared(goal, name)?, failure)?;
        }
        Ok(Vec::new())
    }

    pub(super) fn property_names(&mut self, case: &Case<'a>) -> Outcome<'a, Vec<&'a str>> {
        if !case.kinds.overlaps(Kinds::OBJECT) {
            return Ok(Vec::new());
        }

        self.spend(case.parts.len() + case.all("properties").map(json::own_size).sum::<usize>())?;
        Ok(case.all("properties").flat_map(members).map(|(name, _)| name).collect())
    }

    pub(super) fn requires(&mut self, case: &Case<'a>, name: &str) -> Outcome<'a, bool> {
        self.spend(1 + case.parts.len() + case.all("required").map(json::size).sum::<usize>() / 4)?;
        Ok(case.all("required").flat_map(children).any(|required| required == name))
    }

    /// Whether a case says anything about a member, even if only in a branch or under a condition.
    pub(super) fn is_declared(&mut self, case: &Case<'a>, name: &str) -> Outcome<'a, bool> {
        if !case.kinds.overlaps(Kinds::OBJECT) {
            return Ok(false);
        }

        let mut schemas = self.member(&case.parts, name)?;
        schemas.extend(case.all("unevaluatedProperties").filter(|rest| *rest != false));
        if case.listed.is_some()
            || case.all("properties").any(|properties| properties.get(name).is_some())
            || !self.case(&schemas)?.parts.is_empty()
            || self.requires(case, name)?
        {
            return Ok(true);
        }

        let mut branches: Vec<_> = case.unions.iter().flat_map(|union| union.branches).collect();
        for keyword in ["then", "else", "dependencies", "dependentSchemas"] {
            branches
                .extend(case.all(keyword).flat_map(|value| subschemas_of(keyword, value)).map(|(_, schema)| schema));
        }
        self.spend(branches.len())?;

        for branch in branches {
            let branch = self.case(&[branch])?;
            if self.nested(|prover| prover.is_declared(&branch, name))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the subschemas that apply to a member.
    pub(super) fn member(&mut self, parts: &[&'a Value], name: &str) -> Outcome<'a, Vec<&'a Value>> {
        let mut schemas = Vec::new();
        for part in parts {
            let matching = self.matching_properties(part, name)?;
            if matching.is_empty() {
                schemas.extend(part.get("additionalProperties"));
            }
            schemas.extend(matching);
        }
        Ok(schemas)
    }

    /// Returns the entries of `properties` and `patternProperties` for a name.
    fn matching_properties(&mut self, schema: &'a Value, name: &str) -> Outcome<'a, Vec<&'a Value>> {
        self.spend(1 + name.len() / 32)?;

        let mut schemas = Vec::from_iter(schema["properties"].get(name));
        for (pattern, property) in members(&schema["patternProperties"]) {
            if self.is_match(pattern, name)? {
                schemas.push(property);
            }
        }
        Ok(schemas)
    }
}

static ANY_STRING: LazyLock<Value> = LazyLock::new(|| json!({"type": "string"}));
